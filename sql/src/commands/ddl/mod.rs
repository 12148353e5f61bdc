//! DDL for databases, tables and views. A statement takes effect immediately, unless its transaction defers it.

pub(crate) mod alter;
pub(crate) mod column_types;
mod composite_key;
pub(crate) mod create_as;
pub(crate) mod dump;
mod lifetime;
pub(crate) mod plain;
pub(crate) mod rename;
pub(crate) mod series_columns;
pub(crate) mod tags;

use std::collections::{BTreeMap, BTreeSet};

use model::access::{AccessChange, Object, Privileges};
use model::catalog::attributes::Attribute;
use model::catalog::{CatalogChange, CatalogOutcome, Database};
use model::options::DatabaseOptions;
use model::schema::{Relation, RelationKind, Table};
use model::write::{Change, NewTable, WriteBatch};
use model::{Result, SqlState, error, fail};

use super::admin::backup::{await_cluster_archive, check_archive, set_archive};
use super::admin::remote_wal::{await_remote_wal, check_remote_wal, set_remote_wal};
use super::objects::dependents::{DropSet, drop_relation};
use super::objects::{self, SchemaObject};
use crate::statement::resolve::{self, ResolvedObject, TableOrView};
use crate::statement::stream_checks::{check_database_drop, check_final_windows};
use crate::statement::txn::series_drops::{check_after_drops, drop_children, free_names};
use crate::statement::txn::writes::free_child_names_of;
use crate::statement::{StatementContext, notice_skipped};
use crate::values::Notice;
use column_types::{relation_kind, resolve_column_types};
use lifetime::set_lifetime;
use sql_context::access::Need;
use syntax::statement::{Constraint, CreateChild, CreateTable, DatabaseOption, DropBehavior, TableName};
use tags::{hidden_tags, tag_values};

/// Runs CREATE DATABASE, and then applies its leader zone, WAL archive and remote WAL options.
pub(super) async fn create_database(
    context: &mut StatementContext,
    name: &str,
    given: &[DatabaseOption],
    if_not_exists: bool,
) -> Result<String> {
    let (options, awaits_replicas) = choose_options(context, given);
    check_options(context, &options, given)?;
    super::admin::attributes::check_cardinality_options(context, given)?;
    check_leader_zone(context, given).await?;
    let cold = super::admin::cold::ColdSettings::check(context, given, None).await?;
    check_remote_wal(context, given, &options, None).await?;
    check_archive(context, given, context.plane().catalog().archival.cluster.is_some()).await?;
    let owner = super::admin::grants::owners::choose_database_owner(context, given).await?;

    let change = CatalogChange::CreateDatabase { name: name.to_owned(), options, if_not_exists };
    let defined = context.create_objects(change.for_new_database()).await?;
    if let CatalogOutcome::NotReady(reason) = &defined {
        let message = format!("database \"{name}\" was created, but is not ready yet: {reason}");
        context.notices.push(Notice { severity: "WARNING", code: "01000", message });
    }

    if defined == CatalogOutcome::Existed {
        notice_skipped(context, "42P04", &format!("database \"{name}\" already exists"));
    } else {
        if awaits_replicas {
            context.engine.plane.change_catalog(Attribute::AwaitsReplicas.set_for_database(name, 1)).await?;
        }
        if let Some(owner) = owner {
            let change =
                AccessChange::Owner(resolve::database(context.plane(), name).await?.id, Object::Database, owner);
            context.engine.plane.change_catalog(CatalogChange::Access(vec![change])).await?;
        }
        super::admin::attributes::set_database_attributes(context, name, given).await?;
        set_leader_zone(context, name, given).await?;
        cold.apply(context, name).await?;
        set_archive(context, name, given).await?;
        set_remote_wal(context, name, given).await?;
        await_cluster_archive(context, name, given).await?;
    }
    Ok("CREATE DATABASE".to_owned())
}

/// Returns the options of a new database, and whether it must get more replicas once there are enough dnodes.
fn choose_options(context: &mut StatementContext, given: &[DatabaseOption]) -> (DatabaseOptions, bool) {
    let mut options = DatabaseOptions::recommended();
    if !context.settings().is_tdengine_dialect() {
        options = options.with_default_precision(context.plane().catalog().level);
    }
    let mut awaits_replicas = false;
    if !given.iter().any(super::admin::attributes::decides_replicas) {
        (options.replica, awaits_replicas) = context.plane().catalog().choose_replicas();
    }
    apply_options(context, &mut options, given);
    if allows_short_keep(context) && !has_duration(given) {
        // Files expire by whole buckets, so a short KEEP gets short buckets, of whole days or hours.
        let third = options.keep_minutes[0] / 3;
        options.duration_minutes = options.duration_minutes.min(third - third % if third < 1440 { 60 } else { 1440 });
    }
    (options, awaits_replicas)
}

/// Returns whether KEEP may be less than three times a DURATION that the statement does not give.
fn allows_short_keep(context: &StatementContext) -> bool {
    !context.settings().is_tdengine_dialect()
}

fn has_duration(given: &[DatabaseOption]) -> bool {
    given.iter().any(|option| matches!(option, DatabaseOption::DurationMinutes(_)))
}

/// Runs ALTER DATABASE. Rejects options that are fixed at creation.
pub(super) async fn alter_database(
    context: &mut StatementContext,
    name: &str,
    given: &[DatabaseOption],
) -> Result<String> {
    let database = resolve::database(context.plane(), name).await?;
    for option in given {
        let fixed_option = match option {
            DatabaseOption::Vgroups(_) => Some("VGROUPS"),
            DatabaseOption::Precision(_) => Some("PRECISION"),
            DatabaseOption::DurationMinutes(_) => Some("DURATION"),
            DatabaseOption::MaxRows(_) => Some("MAXROWS"),
            DatabaseOption::Comp(_) => Some("COMP"),
            DatabaseOption::PageSizeKb(_) => Some("PAGESIZE"),
            DatabaseOption::SingleStable(_) => Some("SINGLE_STABLE"),
            _ => None,
        };
        if let Some(option) = fixed_option {
            fail!(FeatureNotSupported, "{option} cannot be changed after CREATE DATABASE");
        }
    }

    // Check all options before the first of them is stored.
    let mut options = database.options.clone();
    apply_options(context, &mut options, given);
    check_options(context, &options, given)?;
    super::admin::attributes::check_cardinality_options(context, given)?;
    check_leader_zone(context, given).await?;
    let cold = super::admin::cold::ColdSettings::check(context, given, Some(database.id)).await?;
    check_remote_wal(context, given, &options, Some(database.id)).await?;
    check_archive(context, given, context.plane().catalog().recovery.archives.contains_key(&database.id)).await?;

    if options.keep_minutes[2] < database.options.keep_minutes[2] {
        let tables = database.tables().filter(|table| table.is_time_series()).cloned().collect();
        Box::pin(lifetime::warn_of_expired_rows(context, &database, tables, options.keep_minutes[2])).await;
    }

    if !super::admin::remote_wal::sets_only_remote_wal(given) {
        context.engine.plane.change_catalog(CatalogChange::AlterDatabase { database: database.id, options }).await?;
    }
    super::admin::attributes::set_database_attributes(context, name, given).await?;
    set_leader_zone(context, name, given).await?;
    cold.apply(context, name).await?;
    set_archive(context, name, given).await?;
    set_remote_wal(context, name, given).await?;
    Ok("ALTER DATABASE".to_owned())
}

/// Rejects a LEADER_ZONE that contains no dnode, before anything is changed.
async fn check_leader_zone(context: &StatementContext, given: &[DatabaseOption]) -> Result<()> {
    match leader_zone(given) {
        Some(zone) => context.engine.plane.refresh().await?.check_zone(zone),
        None => Ok(()),
    }
}

/// Applies the LEADER_ZONE option, if it was given.
async fn set_leader_zone(context: &StatementContext, name: &str, given: &[DatabaseOption]) -> Result<()> {
    let Some(zone) = leader_zone(given).cloned() else { return Ok(()) };
    let database = resolve::database(context.plane(), name).await?.id;
    context.engine.plane.change_catalog(CatalogChange::LeaderZone { database, zone }).await.map(drop)
}

fn apply_options(context: &mut StatementContext, options: &mut DatabaseOptions, given: &[DatabaseOption]) {
    for option in given {
        option.apply(options);
        if let DatabaseOption::Ignored(name) = option {
            context.notice("00000", format!("option {name} is accepted but has no effect"));
        }
    }
}

/// Runs DROP DATABASE. The database `postgres` cannot be dropped.
pub(super) async fn drop_database(context: &mut StatementContext, name: &str, if_exists: bool) -> Result<String> {
    let tag = "DROP DATABASE".to_owned();
    if name == "postgres" {
        fail!(ObjectInUse, "database \"postgres\" cannot be dropped: clients connect to it by default");
    }
    let database = match resolve::database(context.plane(), name).await {
        Ok(database) => database,
        Err(error) if if_exists && error.state() == SqlState::InvalidCatalogName => {
            notice_skipped(context, "00000", &format!("database \"{name}\" does not exist"));
            return Ok(tag);
        }
        Err(error) => return Err(error),
    };
    if !context.plane().catalog().principal(&context.current_user()).owns(database.id, &Object::Database) {
        fail!(InsufficientPrivilege, "must be owner of database {name}");
    }
    check_database_drop(&context.plane().catalog(), &database)?;
    context.engine.plane.change_catalog(CatalogChange::DropDatabase { database: database.id }).await?;
    Ok(tag)
}

/// Runs CREATE TABLE or CREATE STABLE, for any table but a child table.
pub(super) async fn create_table(context: &mut StatementContext, mut create: CreateTable) -> Result<String> {
    objects::place_table(context, &mut create).await?;
    composite_key::resolve(context, &mut create)?;
    composite_key::reject_unresolved(&create.constraints)?;
    create_table_in(context, create, None).await
}

/// Creates a table. `series` is the series name of a plain table whose rows are already staged.
async fn create_table_in(
    context: &mut StatementContext,
    mut create: CreateTable,
    series: Option<String>,
) -> Result<String> {
    let tag = if create.stable { "CREATE STABLE" } else { "CREATE TABLE" };
    let kind = relation_kind(context, &create)?;

    let with_default = create.columns.iter().find(|column| column.default.is_some() && !column.is_serial_key());
    if let (true, Some(column)) = (kind != RelationKind::Plain, with_default) {
        return Err(error!(
            FeatureNotSupported,
            "DEFAULT is not supported for column \"{}\" of a time series", column.name
        )
        .with_hint(
            "A column that an INSERT omits keeps its old value, or is NULL. Only plain tables have \
                     defaults.",
        )
        .at(create.table.position));
    }

    let database = resolve::database_of(context.plane(), &context.name_scope(), &create.table).await?;
    if skip_if_exists(context, &create.table, create.if_not_exists).await? {
        return Ok(tag.to_owned());
    }

    check_enum_columns(context, &database, kind, &create.constraints)?;
    create
        .expiries
        .iter()
        .try_for_each(|expiry| lifetime::check_expiry(&database, kind == RelationKind::Super, *expiry))?;
    if create.placement == model::shard::Placement::Sharded && (!create.is_hypertable || kind != RelationKind::Plain) {
        return Err(error!(InvalidTableDefinition, "only a hypertable can be sharded")
            .with_hint("Add the options tsdb.hypertable and tsdb.segmentby."));
    }
    if kind != RelationKind::Plain && !create.chunk_options.is_empty() {
        create.ignored.push("for chunks".to_owned());
    }
    if create.is_hypertable && kind != RelationKind::Plain {
        fail!(InvalidTableDefinition, "a time series is not a hypertable: it merges rows with equal times");
    }

    for option in &create.ignored {
        context.notice("00000", format!("option {option} is accepted but has no effect"));
    }

    resolve_column_types(context, kind, &mut create.columns)?;
    for tag in create.tags.iter_mut().flatten() {
        tag.data_type = column_types::type_rules(context, kind).resolve_tag(tag.data_type)?;
    }

    let name = create.table.name.clone();
    let expiries = std::mem::take(&mut create.expiries);
    let on_commit = create.on_commit;
    let outcome = match series.or_else(|| plain::create::choose_series(context, database.id, &create, kind)) {
        Some(series) => Box::pin(plain::create::create_table(context, &database, create, series)).await?,
        None => create_relation(context, &database, kind, create).await?,
    };

    if let CatalogOutcome::Relation(suid) = outcome {
        context.temporary.register(suid, on_commit);
        for expiry in expiries {
            set_lifetime(context, &database, suid, kind, expiry).await?;
        }
    } else {
        notice_skipped(context, "42P07", &format!("relation \"{name}\" already exists"));
    }
    Ok(tag.to_owned())
}

/// Creates a time series.
async fn create_relation(
    context: &mut StatementContext,
    database: &Database,
    kind: RelationKind,
    create: CreateTable,
) -> Result<CatalogOutcome> {
    let name = create.table.name;
    if !create.likes.is_empty() || !create.constraints.iter().all(Constraint::is_simple_primary_key) {
        plain::check_editable(context, database, &Relation::new(&name, kind))?;
    }
    let change = CatalogChange::CreateRelation {
        database: database.id,
        name: name.clone(),
        kind,
        columns: create.columns,
        tags: create.tags.unwrap_or_default(),
        primary_key: create.primary_key,
        comment: create.comment,
        if_not_exists: create.if_not_exists,
    };
    check_after_drops(context, &change)?;
    free_names(context, database.id, vec![name.clone()]).await?;
    let start = supervisor::UndoPoint::now();
    let defined = context.create_objects(change).await?;
    if let CatalogOutcome::Relation(suid) = defined
        && kind != RelationKind::Super
    {
        let tables = vec![NewTable { name, tags: Vec::new() }];
        let change = Change::CreateTables { suid, tables, if_not_exists: false };
        let batch = WriteBatch { database: database.id, changes: vec![change] };
        let written = context.engine.plane.write(batch).await.and_then(|outcome| outcome.total());
        if let Err(error) = written {
            // A child table has taken the name in the meantime. Do not leave the relation behind without its
            // series.
            context.engine.plane.change_catalog(CatalogChange::DropRelation { suid }).await?;
            start.record_undo();
            return Err(error);
        }
    }
    Ok(defined)
}

/// Returns whether CREATE should be skipped because the table exists and IF NOT EXISTS was given. Fails if the
/// table exists and IF NOT EXISTS was not given.
async fn skip_if_exists(context: &mut StatementContext, table: &TableName, if_not_exists: bool) -> Result<bool> {
    let found = resolve::tables(context.plane(), &context.name_scope(), std::slice::from_ref(table), Need::Nothing)
        .await?
        .pop()
        .flatten();
    match found {
        None => Ok(false),
        Some(_) if if_not_exists => {
            await_remote_wal(context, table).await?;
            notice_skipped(context, "42P07", &format!("relation \"{}\" already exists", table.name));
            Ok(true)
        }
        Some(_) => Err(error!(DuplicateTable, "relation \"{}\" already exists", table.name).at(table.position)),
    }
}

/// Runs CREATE TABLE … USING for one or more child tables.
pub(super) async fn create_children(context: &mut StatementContext, children: Vec<CreateChild>) -> Result<String> {
    // Check all child tables and collect them in one batch for each database, before any is created.
    let mut batches: Vec<WriteBatch> = Vec::new();
    for child in children {
        let database = resolve::database_of(context.plane(), &context.name_scope(), &child.table).await?;
        objects::check_child_name(context, &child.table)?;
        let stable = resolve_stable(context, &child.using.stable).await?;
        if stable.database.id != database.id {
            let child = &child.table.name;
            let database = &stable.database.name;
            fail!(InvalidTableDefinition, "table \"{child}\" must be in its super table's database, \"{database}\"");
        }

        if database.relations.contains_key(&child.table.name) {
            if child.if_not_exists {
                notice_skipped(context, "42P07", &format!("relation \"{}\" already exists", child.table.name));
                continue;
            }
            return Err(
                error!(DuplicateTable, "relation \"{}\" already exists", child.table.name).at(child.table.position)
            );
        }

        let mut tags = tag_values(context, stable.relation()?, &child.using, database.options.precision).await?;
        tags.extend(hidden_tags(context, &child.using)?);
        let table = NewTable { name: child.table.name, tags };
        let suid = stable.relation()?.suid;
        let change = Change::CreateTables { suid, tables: vec![table], if_not_exists: child.if_not_exists };
        match batches.iter_mut().find(|batch| batch.database == database.id) {
            Some(batch) => push_create(batch, change),
            None => batches.push(WriteBatch { database: database.id, changes: vec![change] }),
        }
    }

    for batch in &batches {
        batch
            .changes
            .iter()
            .try_for_each(|change| check_final_windows(&context.plane().catalog(), change.suid(), None))?;
        sql_context::access::tags::check_write(
            context.plane(),
            &context.current_user(),
            batch,
            context.authorizer().tables_max(),
        )
        .await?;
    }

    for batch in batches {
        free_child_names_of(context, &batch).await?;
        context.snapshot.iter().for_each(|snapshot| snapshot.note_own_children(&batch));
        context.engine.plane.write(batch).await?.total()?;
    }
    Ok("CREATE TABLE".to_owned())
}

/// Resolves `name` to a super table.
///
/// # Errors
///
/// `UndefinedTable`, or `WrongObjectType` if it is not a super table.
async fn resolve_stable(context: &StatementContext, name: &TableName) -> Result<ResolvedObject> {
    let found = resolve::table(context.plane(), &context.name_scope(), name, Need::Any(Privileges::INSERT)).await?;
    match &found.object {
        TableOrView::Table(Table::Relation(relation)) if relation.kind == RelationKind::Super => Ok(found),
        TableOrView::Table(Table::Child(_)) => {
            Err(error!(WrongObjectType, "\"{}\" is a child table, not a super table", name.name).at(name.position))
        }
        _ => Err(error!(WrongObjectType, "\"{}\" is not a super table", name.name)
            .with_hint("Create one with CREATE STABLE … TAGS (…).")
            .at(name.position)),
    }
}

/// Runs DROP TABLE or DROP STABLE.
pub(super) async fn drop_tables(
    context: &mut StatementContext,
    names: &[TableName],
    if_exists: bool,
    stable: bool,
    behavior: Option<DropBehavior>,
) -> Result<String> {
    let tag = if stable { "DROP STABLE" } else { "DROP TABLE" };
    let found = resolve::tables(context.plane(), &context.name_scope(), names, Need::Drop).await?;
    // Check all names before dropping the first table.
    for (name, found) in names.iter().zip(&found) {
        match found {
            None if !if_exists => return Err(resolve::undefined_table(name)),
            Some(ResolvedObject { object: TableOrView::View(_), .. }) => {
                return Err(error!(WrongObjectType, "\"{}\" is a view", name.name).with_hint("Use DROP VIEW."));
            }
            Some(found) if stable && !found.is_super_table() => {
                return Err(error!(WrongObjectType, "\"{}\" is not a super table", name.name).at(name.position));
            }
            _ => {}
        }
    }

    // A `DropSet` handles the dependents of all tables, but drops only the plain ones.
    let plain: Vec<_> = found
        .iter()
        .flatten()
        .filter_map(|found| found.relation().ok())
        .filter(|table| !table.is_time_series())
        .cloned()
        .collect();
    let mut dropped = DropSet::default();
    for (name, found) in names.iter().zip(&found) {
        let Some(found) = found else { continue };
        match found.relation()? {
            table if plain.iter().any(|other| other.suid == table.suid) => {
                super::timescale::declarations::check_not_aggregate(context, table)?;
                dropped.add(&found.database, &SchemaObject::Table(table.clone()))
            }
            _ => dropped.add_name(&found.database, &name.name),
        }
    }

    if let Err(error) = dropped.execute(context, behavior).await {
        // Start again if another session has dropped or renamed a table while this one waited for its lock.
        let catalog = context.plane().catalog();
        let is_gone = |old: &Relation| catalog.relation(old.suid).is_none_or(|(_, current)| current.name != old.name);
        if error.state() == SqlState::UndefinedTable && plain.iter().any(|old| is_gone(old)) {
            return Box::pin(drop_tables(context, names, if_exists, stable, behavior)).await;
        }
        return Err(error);
    }

    for (name, _) in names.iter().zip(&found).filter(|(_, found)| found.is_none()) {
        await_remote_wal(context, name).await?;
        notice_skipped(context, "00000", &format!("table \"{}\" does not exist", name.name));
    }

    // Drop the other relations, and then the child tables whose super table stays.
    let mut children = BTreeMap::<_, BTreeMap<String, u64>>::new();
    let mut parents = BTreeSet::new();
    for found in found.iter().flatten() {
        match &found.object {
            TableOrView::Table(Table::Child(child)) => {
                children
                    .entry((found.database.id, child.parent.suid))
                    .or_default()
                    .insert(child.name.clone(), child.uid);
            }
            TableOrView::Table(Table::Relation(relation))
                if plain.iter().all(|table| table.suid != relation.suid) && parents.insert(relation.suid) =>
            {
                drop_relation(context, found.database.id, relation.suid).await?;
            }
            _ => {}
        }
    }
    children.retain(|(_, suid), _| !parents.contains(suid));
    for (parent, uids) in children {
        drop_children(context, parent, uids, if_exists).await?;
    }
    Ok(tag.to_owned())
}

/// Appends a change to the batch, merging it into the previous one if both create tables of the same relation.
fn push_create(batch: &mut WriteBatch, change: Change) {
    if let (
        Some(Change::CreateTables { suid, tables, if_not_exists }),
        Change::CreateTables { suid: next_suid, tables: next, if_not_exists: next_if },
    ) = (batch.changes.last_mut(), &change)
        && *suid == *next_suid
        && *if_not_exists == *next_if
    {
        tables.extend(next.iter().cloned());
        return;
    }
    batch.changes.push(change);
}

fn undefined_column(relation: &Relation, what: &str, name: &str) -> model::Error {
    error!(UndefinedColumn, "{what} \"{name}\" of relation \"{}\" does not exist", relation.name)
}

/// Returns the last LEADER_ZONE among the options.
fn leader_zone(given: &[DatabaseOption]) -> Option<&String> {
    given.iter().rev().find_map(|option| match option {
        DatabaseOption::LeaderZone(zone) => Some(zone),
        _ => None,
    })
}

/// Checks the constraints between database options.
fn check_options(context: &StatementContext, options: &DatabaseOptions, given: &[DatabaseOption]) -> Result<()> {
    let [tier0, tier1, tier2] = options.keep_minutes;
    if tier0 > tier1 || tier1 > tier2 {
        fail!(InvalidParameterValue, "each duration in the KEEP list must be at least as long as the one before it");
    }
    let has_keep = given.iter().any(|option| matches!(option, DatabaseOption::KeepMinutes(_)));
    let needs_three_buckets = has_duration(given) || has_keep && !allows_short_keep(context);
    if needs_three_buckets && tier0 < options.duration_minutes.saturating_mul(3) {
        return Err(error!(
            InvalidParameterValue,
            "KEEP ({} minutes) must be at least three times DURATION ({} minutes)", tier0, options.duration_minutes
        )
        .with_hint("Lower DURATION or raise KEEP."));
    }
    if options.level() > context.plane().catalog().level {
        return Err(model::feature_level::upgrade_required("cannot store this PRECISION"));
    }
    if options.precision == model::Precision::Nano && u64::from(tier2) > 365 * 292 * 1440 {
        fail!(InvalidParameterValue, "KEEP must be at most 106580 days in a database with nanosecond precision");
    }
    if options.minrows > options.maxrows {
        fail!(InvalidParameterValue, "MINROWS must not be larger than MAXROWS");
    }
    Ok(())
}

/// Checks that the types that are not built in exist, and that the table can have them.
fn check_enum_columns(
    context: &StatementContext,
    database: &Database,
    kind: RelationKind,
    constraints: &[Constraint],
) -> Result<()> {
    for constraint in constraints {
        let syntax::statement::ConstraintKind::EnumType(_, name) = &constraint.kind else { continue };
        objects::definitions::find_enum(context, database, name)?;
        if kind != RelationKind::Plain {
            return Err(error!(FeatureNotSupported, "a time series cannot have an enum")
                .with_hint("Use VARCHAR.")
                .at(name.position));
        }
    }
    Ok(())
}
