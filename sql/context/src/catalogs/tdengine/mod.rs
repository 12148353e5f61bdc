//! Generates the rows of TDengine's system tables: `information_schema.ins_*` and `performance_schema.perf_*`.

pub(crate) mod children;
pub(crate) mod grants;
pub(crate) mod monitoring;
pub(crate) mod replicas;
mod risks;
pub mod stream_status;
pub(crate) mod streams;

use std::sync::Arc;

use model::access::{Object, Privileges, SIGNAL_BACKEND};
use model::catalog::{Database, Vgroup};
use model::connection::{Connection, State};
use model::plane::{Command, Reply, Status};
use model::schema::{Relation, RelationKind};
use model::{DataPlane, DataType, Error, Result, VgroupId};

use super::relations::{self, SystemRelation};
use super::rows::{Cell, RowsBuilder, timestamp_cell};
use super::{CatalogContext, pg, visibility};
use syntax::kill;

/// The maximum number of mnodes in a cluster.
const MNODES_MAX: usize = 3;

/// Generates the contents of one TDengine system table into `rows`. `rows.relation()` selects the table.
pub(super) async fn add_rows(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    match rows.relation().name {
        "ins_databases" => databases(context, rows).await?,
        "ins_stables" => stables(context, rows),
        "ins_cardinality" => children::add_cardinality(context, rows).await?,
        "ins_columns" => columns(context, rows),
        "ins_views" => views(context, rows),
        "ins_streams" => streams::add_streams(context, rows).await,
        "ins_topics" => streams::add_topics(context, rows),
        "ins_subscriptions" => streams::add_subscriptions(context, rows).await?,
        "ins_users" => users(context, rows),
        "ins_user_privileges" => grants::add_user_privileges(context, rows),
        "ins_user_limits" => grants::add_user_limits(context, rows),
        "ins_vgroups" => vgroups(context, rows).await?,
        "ins_vnodes" => vnodes(context, rows).await?,
        "ins_dnodes" => dnodes(context, rows).await?,
        "ins_mnodes" => mnodes(context, rows).await?,
        "ins_cluster" => cluster(context, rows),
        "ins_disk_usage" => disk_usage(context, rows).await?,
        "ins_compacts" => compacts(context, rows).await?,
        "ins_compact_details" => compact_details(context, rows).await?,
        "ins_transactions" | "perf_trans" => {
            monitoring::transactions(context, rows, &fetch_status(context.plane.as_ref()).await?).await?
        }
        "ins_alerts" => monitoring::alerts(context, rows, &fetch_status(context.plane.as_ref()).await?),
        "ins_replicas" => replicas::add_link_rows(context, rows),
        "ins_replica_vgroups" => replicas::add_vgroup_rows(context, rows).await?,
        "ins_versions" => monitoring::versions(context, rows).await?,
        "ins_health" => monitoring::add_health(context, rows).await?,
        "ins_cold_storage" => monitoring::add_cold_storage(context, rows).await?,
        "ins_redundancy" => monitoring::add_redundancy(context, rows).await?,
        "ins_configs" => variables(context, rows),
        "ins_dnode_variables" => dnode_variables(context, rows),
        "ins_arbgroups" => arbgroups(context, rows).await?,
        "perf_connections" => connections(context, rows).await?,
        "perf_slow_queries" => super::statements::add_slow(context, rows).await?,
        "ins_backups" => risks::add_last_backups(context, rows).await?,
        "ins_risks" => risks::add_risks(context, rows).await?,
        "perf_keywords" => keywords(rows),
        "perf_queries" => queries(context, rows).await?,
        _ => {}
    }
    Ok(())
}

/// Fetches the status of all vnodes, mnodes and dnodes.
pub async fn fetch_status(plane: &dyn DataPlane) -> Result<Status> {
    match plane.admin(Command::Status).await? {
        Reply::Status(status) => Ok(status),
        other => Err(Error::internal(format!("unexpected reply to a request for the cluster status: {other:?}"))),
    }
}

/// Formats a duration as minutes (`2880m`). With `in_largest_unit`, uses days or hours if they divide it evenly (`2d`),
/// as TDengine 3.3 does.
pub(super) fn format_minutes(minutes: u32, in_largest_unit: bool) -> String {
    let larger =
        [(1440, 'd'), (60, 'h')].into_iter().find(|(unit, _)| in_largest_unit && minutes.is_multiple_of(*unit));
    let (unit, letter) = larger.unwrap_or((1, 'm'));
    format!("{}{letter}", minutes / unit)
}

/// Returns the `ins_*` and `perf_*` tables.
pub(super) fn system_tables() -> impl Iterator<Item = &'static SystemRelation> {
    relations::all().iter().filter(|table| table.name.starts_with("ins_") || table.name.starts_with("perf_"))
}

async fn databases(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let status = fetch_status(context.plane.as_ref()).await?;
    let tdengine_results = context.settings.snapshot().tdengine_results();
    // TDengine lists its two system schemas as databases.
    if tdengine_results {
        for name in ["information_schema", "performance_schema"] {
            let tables = system_tables().filter(|table| table.schema == name).count();
            rows.add([("name", name.into()), ("ntables", count_cell(tables as u64)), ("status", "ready".into())]);
        }
    }

    let minutes = |minutes| format_minutes(minutes, tdengine_results);
    for database in
        context.catalog.databases.values().filter(|database| visibility::is_database_listed(context, database))
    {
        let options = &database.options;
        let tables: u64 = database.vgroups.iter().map(|id| count_tables(&status, *id)).sum();
        rows.add([
            ("name", (&database.name).into()),
            ("create_time", timestamp_cell(database.created_ms)),
            ("vgroups", options.vgroups.into()),
            ("ntables", visibility::can_measure_database(context, database).then(|| count_cell(tables)).into()),
            ("replica", options.replica.into()),
            ("strict", "on".into()),
            ("duration", minutes(options.duration_minutes).into()),
            ("keep", options.keep_minutes.map(minutes).join(",").into()),
            ("buffer", options.buffer_mb.into()),
            ("pagesize", options.pagesize_kb.into()),
            ("pages", options.pages.into()),
            ("minrows", options.minrows.into()),
            ("maxrows", options.maxrows.into()),
            ("comp", options.comp.into()),
            ("precision", options.precision.name().into()),
            ("status", "ready".into()),
            ("single_stable", options.single_stable.into()),
            ("cachemodel", options.cachemodel.name().into()),
            ("cachesize", options.cachesize_mb.into()),
            ("wal_level", options.wal_level.into()),
            ("wal_fsync_period", options.wal_fsync_period_ms.into()),
            ("wal_retention_period", options.wal_retention_period_s.into()),
            ("wal_retention_size", options.wal_retention_size_kb.into()),
            ("stt_trigger", options.stt_trigger.into()),
            ("table_prefix", 0.into()),
            ("table_suffix", 0.into()),
            ("with_arbitrator", i64::from(options.replica.is_multiple_of(2)).into()),
            ("encrypt_algorithm", "none".into()),
        ]);
    }
    Ok(())
}

pub(super) fn count_cell(n: u64) -> Cell {
    Cell::Int(i64::try_from(n).unwrap_or(i64::MAX))
}

/// Returns the number of tables in a vgroup, as reported by its leader, or else by the replica that has the most.
fn count_tables(status: &Status, vgroup: VgroupId) -> u64 {
    let vnodes = status.vnodes.iter().filter(|vnode| vnode.vgroup == vgroup);
    vnodes.max_by_key(|vnode| (vnode.role == "leader", vnode.tables)).map_or(0, |vnode| vnode.tables)
}

/// Returns the relations of all databases on which the user has a right, each with its database.
pub(super) fn all_relations(context: &CatalogContext) -> impl Iterator<Item = (&Arc<Database>, &Arc<Relation>)> {
    let databases = context.catalog.databases.values();
    let principal = context.principal();
    let relations = databases.flat_map(|database| {
        database
            .tables()
            .filter(|relation| !context.search_path.is_foreign_temporary(relation.schema_name()))
            .map(move |relation| (database, relation))
    });
    relations
        .filter(move |(database, table)| principal.has_any(Privileges::ALL, database.id, &Object::Relation(table.suid)))
}

fn stables(context: &CatalogContext, rows: &mut RowsBuilder) {
    for (database, relation) in all_relations(context).filter(|(_, relation)| relation.kind == RelationKind::Super) {
        rows.add([
            ("stable_name", (&relation.name).into()),
            ("db_name", (&database.name).into()),
            ("create_time", timestamp_cell(relation.created_ms)),
            ("columns", (relation.columns.len() as i64).into()),
            ("tags", (relation.tags.len() as i64).into()),
            ("last_update", timestamp_cell(relation.altered_ms)),
            ("table_comment", relation.comment.clone().into()),
            ("uid", relation.suid.0.into()),
        ]);
    }
}

/// Formats the type of a column or tag as TDengine's system tables print it, such as `VARCHAR(16)`.
pub(super) fn type_name(data_type: DataType) -> String {
    match data_type {
        DataType::Varchar(_)
        | DataType::NChar(_)
        | DataType::Varbinary(_)
        | DataType::Decimal(..)
        | DataType::CharacterVarying(_)
        | DataType::Array(_)
        | DataType::Char(_) => data_type.to_string(),
        _ => data_type.name().to_owned(),
    }
}

fn columns(context: &CatalogContext, rows: &mut RowsBuilder) {
    for (database, relation) in all_relations(context) {
        let kind = if relation.kind == RelationKind::Super { "SUPER_TABLE" } else { "NORMAL_TABLE" };
        for column in &relation.columns {
            let decimal = match column.data_type {
                DataType::Decimal(precision, scale) => Some((precision, scale)),
                _ => None,
            };
            rows.add([
                ("table_name", (&relation.name).into()),
                ("db_name", (&database.name).into()),
                ("table_type", kind.into()),
                ("col_name", (&column.name).into()),
                ("col_type", type_name(column.data_type).into()),
                ("col_length", column.data_type.length().into()),
                ("col_precision", decimal.map(|(precision, _)| precision).into()),
                ("col_scale", decimal.map(|(_, scale)| scale).into()),
                ("col_nullable", i64::from(column.nullable).into()),
            ]);
        }
    }
}

fn views(context: &CatalogContext, rows: &mut RowsBuilder) {
    for database in context.catalog.databases.values() {
        for view in database.views.values() {
            let object = Object::Relation(view.suid);
            if !context.principal().has_any(Privileges::ALL, database.id, &object) {
                continue;
            }
            rows.add([
                ("view_name", (&view.name).into()),
                ("db_name", (&database.name).into()),
                ("effective_user", context.catalog.access.owner(database.id, &object).into()),
                ("create_time", timestamp_cell(view.created_ms)),
                ("type", "view".into()),
                ("query_sql", (&view.query).into()),
            ]);
        }
    }
}

fn users(context: &CatalogContext, rows: &mut RowsBuilder) {
    for user in context.catalog.users.values() {
        let open = user.password.is_some();
        rows.add([
            ("name", (&user.name).into()),
            ("super", i64::from(user.superuser).into()),
            ("enable", i64::from(user.enabled).into()),
            ("sysinfo", i64::from(user.sysinfo).into()),
            ("createdb", i64::from(user.createdb || user.superuser).into()),
            ("create_time", timestamp_cell(user.created_ms)),
            ("allowed_host", if open { "0.0.0.0/0" } else { "127.0.0.1/32" }.into()),
        ]);
    }
}

fn database_name(context: &CatalogContext, vgroup: &Vgroup) -> Cell {
    context.catalog.database_by_id(vgroup.database).map(|database| database.name.clone()).into()
}

async fn vgroups(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    const REPLICAS: [(&str, &str); 4] =
        [("v1_dnode", "v1_status"), ("v2_dnode", "v2_status"), ("v3_dnode", "v3_status"), ("v4_dnode", "v4_status")];
    let status = fetch_status(context.plane.as_ref()).await?;
    for vgroup in context.catalog.vgroups.values() {
        let mut cells = vec![
            ("vgroup_id", vgroup.id.0.into()),
            ("db_name", database_name(context, vgroup)),
            ("tables", count_cell(count_tables(&status, vgroup.id))),
            ("cacheload", 0.into()),
            ("cacheelements", 0.into()),
            ("tsma", 0.into()),
        ];
        for (replica, (dnode, role)) in vgroup.replicas.iter().zip(REPLICAS) {
            // While replicas are moving, a dnode may host both a vnode and the witness.
            let hosted = status.vnodes.iter().filter(|vnode| vnode.vgroup == vgroup.id && vnode.dnode == replica.dnode);
            let vnode = hosted.max_by_key(|vnode| (vnode.role == "arb") == replica.is_witness());
            cells.push((dnode, replica.dnode.0.into()));
            cells.push((role, vnode.map_or("offline".into(), |vnode| (&vnode.role).into())));
        }
        rows.add(cells);
    }
    Ok(())
}

async fn vnodes(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    for vnode in fetch_status(context.plane.as_ref()).await?.vnodes {
        let vgroup = context.catalog.vgroups.get(&vnode.vgroup);
        rows.add([
            ("dnode_id", vnode.dnode.0.into()),
            ("vgroup_id", vnode.vgroup.0.into()),
            ("db_name", vgroup.map_or(Cell::Null, |vgroup| database_name(context, vgroup))),
            ("status", vnode.role.into()),
            ("role_time", timestamp_cell(vnode.role_ms)),
            ("start_time", timestamp_cell(vnode.start_ms)),
            ("restored", vnode.restored.into()),
        ]);
    }
    Ok(())
}

async fn dnodes(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let status = fetch_status(context.plane.as_ref()).await?;
    for dnode in context.catalog.dnodes.values() {
        let report = status.dnodes.iter().find(|report| report.dnode == dnode.id);
        let carried = context.catalog.vgroups.values();
        let carried = carried.filter(|vgroup| vgroup.vnodes().any(|vnode| vnode.dnode == dnode.id)).count();
        rows.add([
            ("id", dnode.id.0.into()),
            ("endpoint", (&dnode.endpoint).into()),
            ("vnodes", (carried as i64).into()),
            ("support_vnodes", dnode.support_vnodes.into()),
            ("status", report.map_or("offline".into(), |report| (&report.status).into())),
            ("create_time", timestamp_cell(dnode.created_ms)),
            (
                "reboot_time",
                report
                    .filter(|report| report.reboot_ms > 0)
                    .map_or(Cell::Null, |report| timestamp_cell(report.reboot_ms)),
            ),
            ("note", report.map_or("".into(), |report| (&report.note).into())),
            ("role", if dnode.is_arbitrator() { "arb" } else { "any" }.into()),
            ("zone", context.catalog.work.zones.get(&dnode.id).map_or("", String::as_str).into()),
        ]);
    }
    Ok(())
}

async fn mnodes(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let status = fetch_status(context.plane.as_ref()).await?;
    for (dnode, mnode) in &context.catalog.mnodes {
        let report = status.mnodes.iter().find(|report| report.dnode == *dnode);
        rows.add([
            ("id", dnode.0.into()),
            ("endpoint", context.catalog.dnodes.get(dnode).map(|record| record.endpoint.clone()).into()),
            ("role", report.map_or("offline".into(), |report| (&report.role).into())),
            ("status", report.map_or("offline".into(), |report| (&report.status).into())),
            ("create_time", timestamp_cell(mnode.created_ms)),
            ("role_time", report.map_or(Cell::Null, |report| timestamp_cell(report.role_ms))),
        ]);
    }
    if context.catalog.mnodes.len() < MNODES_MAX {
        add_learners(context, &status, rows);
    }
    Ok(())
}

/// Adds a row to `ins_mnodes` for each learner, a dnode that replicates the catalog without voting. Its status is
/// `exempt` if DROP MNODE has excluded it from becoming an mnode. These rows appear only while the cluster has fewer
/// mnodes than the maximum.
fn add_learners(context: &CatalogContext, status: &Status, rows: &mut RowsBuilder) {
    let catalog = &context.catalog;
    for report in status.mnodes.iter().filter(|report| !catalog.mnodes.contains_key(&report.dnode)) {
        let Some(dnode) = catalog.dnodes.get(&report.dnode) else { continue };
        let exempt = catalog.work.without_mnode.contains(&report.dnode);
        rows.add([
            ("id", report.dnode.0.into()),
            ("endpoint", (&dnode.endpoint).into()),
            ("role", (&report.role).into()),
            ("status", if exempt { "exempt".into() } else { (&report.status).into() }),
            ("create_time", timestamp_cell(dnode.created_ms)),
            ("role_time", timestamp_cell(report.role_ms)),
        ]);
    }
}

fn cluster(context: &CatalogContext, rows: &mut RowsBuilder) {
    let id = context.catalog.cluster_id;
    let uptime_s = (context.now_us / 1000 - context.started_ms).max(0) / 1000;
    rows.add([
        // The id is 64 random bits and the column is signed, so reinterpret the bits.
        ("id", Cell::Int(i64::from_ne_bytes(id.to_ne_bytes()))),
        ("name", format!("{id:016x}").into()),
        ("uptime", uptime_s.into()),
        ("create_time", timestamp_cell(context.catalog.created_ms)),
        ("version", env!("CARGO_PKG_VERSION").into()),
    ]);
}

async fn disk_usage(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    for vnode in fetch_status(context.plane.as_ref()).await?.vnodes {
        let vgroup = context.catalog.vgroups.get(&vnode.vgroup);
        rows.add([
            ("db_name", vgroup.map_or(Cell::Null, |vgroup| database_name(context, vgroup))),
            ("vgroup_id", vnode.vgroup.0.into()),
            ("data1", count_cell(vnode.disk_bytes)),
        ]);
    }
    Ok(())
}

/// Adds one row for each running COMPACT DATABASE.
async fn compacts(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let mut compactions = fetch_status(context.plane.as_ref()).await?.compacts;
    compactions.sort_by_key(|compaction| compaction.id);
    compactions.dedup_by_key(|compaction| compaction.id);
    for compaction in compactions {
        let database = context.catalog.database_by_id(compaction.database);
        if database.is_some_and(|database| !visibility::is_database_listed(context, database)) {
            continue;
        }
        rows.add([
            ("compact_id", count_cell(compaction.id)),
            ("db_name", database.map(|database| &database.name).into()),
            ("start_time", timestamp_cell(compaction.start_ms)),
        ]);
    }
    Ok(())
}

/// Adds one row to `ins_compact_details` for each vnode of each running COMPACT DATABASE. The column `number_fileset`,
/// named as in TDengine, counts the time buckets to compact.
async fn compact_details(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    for compaction in fetch_status(context.plane.as_ref()).await?.compacts {
        let percent = compaction
            .done
            .saturating_mul(100)
            .checked_div(compaction.bytes)
            .unwrap_or(if compaction.started { 100 } else { 0 });
        let elapsed_s = (context.now_us / 1000 - compaction.start_ms).max(0) as u64 / 1000;
        let left = compaction.bytes.saturating_sub(compaction.done);
        let remaining = (u128::from(elapsed_s) * u128::from(left)).checked_div(u128::from(compaction.done));
        rows.add([
            ("compact_id", count_cell(compaction.id)),
            ("vgroup_id", compaction.vgroup.0.into()),
            ("dnode_id", compaction.dnode.0.into()),
            ("number_fileset", count_cell(compaction.buckets)),
            ("finished", count_cell(compaction.finished)),
            ("start_time", timestamp_cell(compaction.start_ms)),
            ("progress(%)", count_cell(percent.min(100))),
            ("remain_time(s)", remaining.map_or(Cell::Null, |seconds| Cell::Int(seconds.min(1 << 40) as i64))),
            ("bytes", count_cell(compaction.bytes)),
            ("bytes_done", count_cell(compaction.done.min(compaction.bytes))),
        ]);
    }
    Ok(())
}

/// Adds one row to `ins_configs` for each configuration value of this server process and each setting of the session.
fn variables(context: &CatalogContext, rows: &mut RowsBuilder) {
    for (name, value) in context.variables.as_deref().unwrap_or_default() {
        rows.add([("name", (*name).into()), ("value", value.into())]);
    }
    for (name, value, _) in context.settings.snapshot().all() {
        rows.add([("name", name.into()), ("value", value.into())]);
    }
}

/// Adds the rows of `ins_dnode_variables`: each dnode's host, port and vnode limit. The session's settings are also
/// listed, under the lowest dnode id.
fn dnode_variables(context: &CatalogContext, rows: &mut RowsBuilder) {
    let mut add = |dnode: u32, name: &str, value: &str, scope: &str| {
        rows.add([("dnode_id", dnode.into()), ("name", name.into()), ("value", value.into()), ("scope", scope.into())]);
    };
    for (id, dnode) in &context.catalog.dnodes {
        let (host, port) = dnode.endpoint.rsplit_once(':').unwrap_or((&dnode.endpoint, ""));
        add(id.0, "fqdn", host, "server");
        add(id.0, "serverPort", port, "server");
        add(id.0, "supportVnodes", &dnode.support_vnodes.to_string(), "server");
    }
    let first = context.catalog.dnodes.keys().next().map_or(0, |id| id.0);
    context.settings.snapshot().all().iter().for_each(|(name, value, _)| add(first, name, value, "session"));
}

/// Adds one row to `ins_arbgroups` for each vgroup with two replicas. As in TDengine, the column `assigned_dnode` names
/// the leader only while it runs without the other replica.
async fn arbgroups(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let status = fetch_status(context.plane.as_ref()).await?;
    for vgroup in context.catalog.vgroups.values() {
        let [first, second] = vgroup.vnodes().collect::<Vec<_>>()[..] else { continue };
        let who = |role: &str| status.vnodes.iter().find(|vnode| vnode.vgroup == vgroup.id && vnode.role == role);
        let synced = who("leader").and(who("follower")).is_some();
        rows.add([
            ("db_name", database_name(context, vgroup)),
            ("vgroup_id", vgroup.id.0.into()),
            ("v1_dnode", first.dnode.0.into()),
            ("v2_dnode", second.dnode.0.into()),
            ("is_sync", i64::from(synced).into()),
            ("assigned_dnode", who("leader").filter(|_| !synced).map(|vnode| vnode.dnode.0).into()),
        ]);
    }
    Ok(())
}

/// Returns the client sessions of all dnodes. If the cluster reports none, falls back to this server's sessions, which
/// include the current one.
async fn fetch_sessions(context: &CatalogContext) -> Result<Vec<Connection>> {
    let mut sessions = match context.plane.admin(Command::Connections).await? {
        Reply::Connections(connections) if !connections.is_empty() => connections,
        _ => pg::connections(context),
    };
    let principal = context.principal();
    if !visibility::can_monitor(context) && !principal.is_member_of(SIGNAL_BACKEND) {
        sessions.retain(|session| principal.is_member_of(&session.user));
    }
    Ok(sessions)
}

async fn connections(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    for connection in fetch_sessions(context).await? {
        rows.add([
            ("conn_id", kill::connection_id(&connection).into()),
            ("user", (&connection.user).into()),
            ("app", (&connection.application).into()),
            ("pid", connection.backend.into()),
            ("end_point", (&connection.address).into()),
            ("login_time", timestamp_cell(connection.login_ms)),
            ("last_access", timestamp_cell(connection.query_ms)),
        ]);
    }
    Ok(())
}

/// Adds the reserved words, as `pg_get_keywords()` returns them.
fn keywords(rows: &mut RowsBuilder) {
    for word in super::names::RESERVED {
        rows.add([("word", (*word).into()), ("catcode", "R".into()), ("catdesc", "reserved".into())]);
    }
}

async fn queries(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    for connection in fetch_sessions(context).await?.into_iter().filter(|connection| connection.state == State::Active)
    {
        rows.add([
            ("kill_id", kill::query_id(&connection).into()),
            ("query_id", count_cell(connection.statement)),
            ("conn_id", kill::connection_id(&connection).into()),
            ("app", (&connection.application).into()),
            ("pid", connection.backend.into()),
            ("user", (&connection.user).into()),
            ("end_point", (&connection.address).into()),
            ("create_time", timestamp_cell(connection.query_ms)),
            ("exec_usec", (context.now_us - connection.query_ms.saturating_mul(1000)).max(0).into()),
            ("sql", kill::visible_query(&context.catalog, &context.user, &connection).into()),
        ]);
    }
    Ok(())
}
