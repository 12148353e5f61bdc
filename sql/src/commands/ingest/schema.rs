//! Checks the privileges for the tables of a round, and commits their drafts to the catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::access::{Object, Permission, Privileges};
use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, Database};
use model::schema::namespace::PUBLIC;
use model::schema::{Relation, RelationKind, Table};
use model::write::{NewTable, TableRef};
use model::{ColumnId, DataType, Error, Result, SqlState, Suid, Value, error, fail};

use super::stage::{Refusals, Round, foreign_child_error, has_other_tags};
use super::table::TableStage;
use crate::commands::ddl::series_columns::{store_widened, widen_column};
use crate::commands::objects;
use crate::statement::StatementContext;
use crate::statement::resolve::{ResolvedObject, TableOrView};
use crate::statement::stream_checks::check_final_windows;
use sql_context::access::{Need, tags};

/// The size of a database's definitions at which schemaless writes stop adding to them. BACKUP refuses 15 MiB.
const DEFINITION_BYTES_MAX: usize = 12 << 20;
/// The most child tables that are looked up at once.
const LOOKUP_TABLES_MAX: usize = 1024;

/// The child tables that do not exist yet and whose names a tag has given, by their super table.
pub(super) type MissingChildren = BTreeMap<Suid, Vec<NewTable>>;

impl Refusals {
    /// Records that a table cannot be created or extended.
    pub(super) fn refuse_change(&mut self, table: &TableStage, error: Error) {
        let name = table.draft.name.clone();
        match table.stored {
            Some(_) => self.changes.insert(name, error),
            None => {
                let message = format!("cannot create table \"{name}\": {error}");
                self.tables.insert(name, Error::new(error.state(), message))
            }
        };
    }

    /// Records the tables that the user may not write, create or extend. Returns whether there is none.
    pub(super) async fn check_tables(&mut self, context: &StatementContext, round: &Round) -> Result<bool> {
        let authorizer = context.authorizer();
        let database = &round.database;
        let admit = |need, stored: &Arc<Relation>| {
            // The results of a stream can be written only in a transaction.
            check_final_windows(&context.plane().catalog(), stored.suid, None)?;
            let object = TableOrView::Table(Table::Relation(Arc::clone(stored)));
            authorizer
                .admit(need, ResolvedObject { database: Arc::clone(database), object, conditions: Vec::new() })
                .map(drop)
        };
        let may_insert = |table: &TableStage| {
            table.stored.iter().try_for_each(|stored| admit(Need::Any(Privileges::INSERT), stored))
        };
        if round.tables.iter().all(|table| !table.is_changed() && may_insert(table).is_ok()) {
            return Ok(true);
        }

        // A privilege may just have been granted through another dnode.
        context.plane().refresh().await?;
        let may_create = match round.tables.iter().any(|table| table.stored.is_none()) {
            true => objects::authorize_creation(context, database, PUBLIC).await,
            false => Ok(()),
        };

        let mut room = DefinitionRoom::measure(database);
        let known = self.tables.len() + self.changes.len();
        for table in &round.tables {
            if let Err(error) = may_insert(table) {
                context.note_implied_objects([table.draft.name.clone()]);
                self.tables.insert(table.draft.name.clone(), error);
            } else if table.is_changed() {
                let allowed =
                    table.stored.as_ref().map_or_else(|| may_create.clone(), |stored| admit(Need::Alter, stored));
                if let Err(error) = allowed.and_then(|()| room.take(table)) {
                    context.note_implied_objects([table.draft.name.clone()]);
                    self.refuse_change(table, error);
                }
            }
        }
        Ok(self.tables.len() + self.changes.len() == known)
    }

    /// Makes DOUBLE of the integer columns that have rejected a float, where that is allowed and changes no value.
    /// Returns whether the round must be repeated.
    pub(super) async fn widen_columns(&mut self, context: &StatementContext, round: &Round) -> Result<bool> {
        let mut has_changed = false;
        for (table, ids) in &round.narrow_columns {
            for id in ids {
                if self.fixed_columns.contains(&(table.suid, *id)) {
                    continue;
                }
                match widen_to_double(context, table.suid, *id).await {
                    Err(error) if error.state() == SqlState::SerializationFailure => has_changed = true,
                    Err(error) if ["22", "2B", "42", "55"].contains(&&error.state().code()[..2]) => {
                        self.fixed_columns.insert((table.suid, *id));
                    }
                    outcome => has_changed |= outcome?,
                }
            }
        }
        Ok(has_changed)
    }

    /// Records the children that belong to other tables, have other tags, or are outside the user's conditions on tags.
    /// Returns `None` if there are any.
    pub(super) async fn check_children(
        &mut self,
        context: &StatementContext,
        round: &Round,
    ) -> Result<Option<MissingChildren>> {
        let mut missing = MissingChildren::new();
        let checks_all = self.checks_children;
        let known = self.children.len() + self.stored_tags.len();
        // After an ALTER, an existing child may lack the tags that its name was derived from.
        let is_doubtful = |table: &TableStage| {
            checks_all || !table.named_children.is_empty() || (table.draft.version > 1 && !table.new_series.is_empty())
        };
        for table in round.tables.iter().filter(|table| table.draft.kind == RelationKind::Super && is_doubtful(table)) {
            let catalog = context.plane().catalog();
            let user = context.current_user();
            let uncached: Vec<_> = table.children.iter().filter(|child| child.create.is_some()).collect();
            let stable = &table.draft;
            let object = Object::Relation(table.draft.suid);
            let permission = catalog.principal(&user).permission(Privileges::INSERT, round.database.id, &object);
            for children in uncached.chunks(LOOKUP_TABLES_MAX) {
                let names: Vec<String> = children.iter().map(|child| child.name.to_string()).collect();
                for (found, child) in context.plane().lookup(round.database.id, &names).await?.into_iter().zip(children)
                {
                    // A user with a condition must not learn whether it has guessed the tags of another user's table.
                    if let Some(Table::Child(stored)) = &found
                        && stored.parent.suid == stable.suid
                        && table.named_children.contains(&child.name)
                        && !matches!(&permission, Permission::Conditional(condition)
                            if !tags::matches(condition, stable, &stored.tags))
                    {
                        let tags: Vec<_> =
                            stored.parent.tags.iter().map(|tag| tag.id).zip(stored.tags.iter().cloned()).collect();
                        if has_other_tags(child.create.as_deref().unwrap_or_default(), &tags) {
                            self.stored_tags.insert(child.name.clone(), tags);
                            continue;
                        }
                    }
                    if found.is_none() && table.named_children.contains(&child.name) {
                        let tags = child.create.clone().unwrap_or_default();
                        missing.entry(stable.suid).or_default().push(NewTable { name: child.name.to_string(), tags });
                    }
                    let checked = match (&self.table_limit, &found) {
                        (Some((state, reason)), None) => {
                            Err(model::cardinality::refuse_table(*state, &child.name, reason))
                        }
                        _ => check_child(&round.database, stable, &permission, child, found),
                    };
                    if let Err(error) = checked {
                        self.children.insert((stable.suid, child.name.clone()), error);
                    }
                }
            }
        }
        Ok((self.children.len() + self.stored_tags.len() == known).then_some(missing))
    }
}

/// Returns whether the column is DOUBLE afterwards.
async fn widen_to_double(context: &StatementContext, suid: Suid, id: ColumnId) -> Result<bool> {
    let catalog = context.plane().refresh().await?;
    let Some((database, table)) = catalog.relation(suid) else { return Ok(false) };
    let Some(column) = table.column_by_id(id) else { return Ok(false) };
    if column.data_type == DataType::Double {
        return Ok(true);
    }
    let object = TableOrView::Table(Table::Relation(Arc::clone(table)));
    context
        .authorizer()
        .admit(Need::Alter, ResolvedObject { database: Arc::clone(database), object, conditions: Vec::new() })?;
    let mut widened = Relation::clone(table);
    widen_column(&mut widened, column, DataType::Double)?;
    let names = vec![format!("{}.{}", database.name, table.name)];
    audit_change(context, names, store_widened(context, database, table, widened)).await.map(|()| true)
}

fn check_child(
    database: &Database,
    stable: &Relation,
    permission: &Permission,
    child: &TableRef,
    found: Option<Table>,
) -> Result<()> {
    let name = child.name.as_str();
    let values = match found {
        Some(Table::Child(stored)) if stored.parent.suid == stable.suid => {
            let unset = stored.parent.tags.iter().zip(&stored.tags).filter(|(_, value)| **value == Value::Null);
            if let Some(tag) =
                unset.map(|(tag, _)| tag).find(|tag| child.create.iter().flatten().any(|(id, _)| *id == tag.id))
            {
                fail!(
                    DuplicateTable,
                    "table \"{name}\" exists without the tag \"{}\": set it with ALTER TABLE",
                    tag.name
                );
            }
            stored.tags
        }
        None if !database.views.contains_key(name)
            && !database.relations.contains_key(name)
            && database.relations.get_by_series(name).is_none() =>
        {
            let given = |id| child.create.iter().flatten().find(|(tag_id, _)| *tag_id == id);
            stable.tags.iter().map(|tag| given(tag.id).map_or(Value::Null, |(_, value)| value.clone())).collect()
        }
        _ => return Err(foreign_child_error(name)),
    };
    if matches!(permission, Permission::Conditional(condition) if !tags::matches(condition, stable, &values)) {
        fail!(InsufficientPrivilege, "permission denied: the grants on \"{}\" do not cover these tags", stable.name);
    }
    Ok(())
}

/// The remaining room of a database for new tables and columns.
struct DefinitionRoom<'a> {
    database: &'a Database,
    bytes: usize,
    has_super_table: bool,
}

impl<'a> DefinitionRoom<'a> {
    fn measure(database: &'a Database) -> Self {
        let used: usize = database.relations.values().map(|relation| estimate_bytes(relation)).sum();
        let has_super_table = database.relations.values().any(|relation| relation.kind == RelationKind::Super);
        Self { database, bytes: DEFINITION_BYTES_MAX.saturating_sub(used), has_super_table }
    }

    fn take(&mut self, table: &TableStage) -> Result<()> {
        if table.stored.is_none() {
            if self.database.relations.get_by_series(&table.draft.name).is_some() {
                fail!(DuplicateTable, "the rows of a renamed table are still stored under this name");
            }
            if std::mem::replace(&mut self.has_super_table, true) && self.database.options.single_stable {
                fail!(InvalidTableDefinition, "SINGLE_STABLE 1 allows only one super table");
            }
        }
        let added = estimate_bytes(&table.draft) - table.stored.as_deref().map_or(0, estimate_bytes);
        self.bytes = self.bytes.checked_sub(added).ok_or_else(|| {
            error!(
                ProgramLimitExceeded,
                "the table definitions of the database have reached {DEFINITION_BYTES_MAX} bytes"
            )
        })?;
        Ok(())
    }
}

/// Estimates the encoded size of a table's definition.
fn estimate_bytes(relation: &Relation) -> usize {
    let columns = relation.columns.iter().chain(&relation.tags);
    let sent_names = relation.stored_sent_names().into_iter().flat_map(|names| names.columns.values());
    2 * relation.name.len()
        + 40
        + columns.map(|column| column.name.len() + 12 + column.comment.as_ref().map_or(0, String::len)).sum::<usize>()
        + sent_names.map(|name| name.len() + 4).sum::<usize>()
}

/// Returns whether one of `tables` has been created, changed or dropped since its draft was made.
pub(super) fn is_outdated(context: &StatementContext, database: &Database, tables: &[&TableStage]) -> bool {
    let catalog = context.plane().catalog();
    let identify = |relation: &Arc<Relation>| (relation.suid, relation.version);
    catalog.database_by_id(database.id).is_none_or(|newest| {
        tables
            .iter()
            .any(|table| newest.relations.get(&table.draft.name).map(identify) != table.stored.as_ref().map(identify))
    })
}

/// Commits the drafts of `tables` in one catalog change.
pub(super) async fn commit_drafts(
    context: &StatementContext,
    database: &Database,
    tables: &[&TableStage],
) -> Result<()> {
    let relations = tables.iter().map(|table| Relation::clone(&table.draft)).collect();
    let change =
        CatalogChange::PutRelations { database: database.id, edit: RelationEdit { relations, ..Default::default() } };
    let names: Vec<_> = tables.iter().map(|table| format!("{}.{}", database.name, table.draft.name)).collect();
    audit_change(context, names, async { context.create_objects(change).await.map(drop) }).await
}

async fn audit_change(
    context: &StatementContext,
    names: Vec<String>,
    change: impl Future<Output = Result<()>>,
) -> Result<()> {
    if let Some(auditor) = context.schema_auditor.get() {
        auditor.announce_change(context, names.clone()).await?;
    }
    let failure = change.await.err();
    if let Some(auditor) = context.schema_auditor.get() {
        auditor.record_change(context, names, failure.as_ref().map(Error::state));
    }
    failure.map_or(Ok(()), Err)
}
