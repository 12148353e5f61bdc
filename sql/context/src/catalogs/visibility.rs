//! Decides which system tables a user may read, and which objects they list for that user.

use std::sync::Arc;

use model::access::{MONITOR, Object, Permission, Privileges};
use model::catalog::Database;
use model::scan::Series;
use model::schema::Relation;
use model::{Result, VgroupId, error};

use super::CatalogContext;
use super::relations::SystemRelation;
use crate::access::tags;

/// The `ins_*` and `perf_*` tables that every user may read. Each must filter its rows by the user's rights.
const FILTERED_TABLES: [&str; 16] = [
    "ins_cardinality",
    "ins_databases",
    "ins_stables",
    "ins_tables",
    "ins_tags",
    "ins_columns",
    "ins_views",
    "ins_indexes",
    "ins_compacts",
    "ins_topics",
    "ins_subscriptions",
    "ins_streams",
    "perf_connections",
    "perf_queries",
    "perf_slow_queries",
    "perf_keywords",
];

/// Checks that `user` may read these columns of a system table. `None` means all columns.
pub fn check_access(
    catalog: &model::Catalog,
    user: &str,
    relation: &SystemRelation,
    columns: Option<&Vec<usize>>,
) -> Result<()> {
    // Connection pools test connections with SERVER_STATUS() and SHOW ALIVE, which read only these columns.
    let tells_health = |at: &usize| matches!(relation.columns[*at].name, "status" | "vgroup_id" | "db_name");
    let is_open = match relation.name {
        "ins_dnodes" | "ins_vnodes" | "ins_vgroups" => columns.is_some_and(|columns| columns.iter().all(tells_health)),
        "pg_authid" | "pg_shadow" => false,
        _ if relation.schema == super::hypertables::SCHEMA => true,
        name => relation.oid < super::relations::TDENGINE_OID || FILTERED_TABLES.contains(&name),
    };
    if is_open || catalog.principal(user).is_member_of(MONITOR) {
        return Ok(());
    }
    let hint = if relation.name != "ins_user_privileges" {
        "A superuser can grant access with GRANT pg_monitor TO …."
    } else if catalog.users.get(user).is_some_and(|user| user.sysinfo) {
        return Ok(());
    } else {
        "A superuser can grant access with ALTER USER … SYSINFO 1."
    };
    Err(error!(InsufficientPrivilege, "permission denied for {}", relation.name).with_hint(hint))
}

/// Returns whether the user may see URLs, all sizes, and the sessions and grants of other users.
pub fn can_monitor(context: &CatalogContext) -> bool {
    context.principal().is_member_of(MONITOR)
}

/// Returns whether the user has any right on an object of the current database.
pub(super) fn is_listed(context: &CatalogContext, object: &Object) -> bool {
    has_privilege(context, Privileges::ALL, object)
}

/// Returns whether the user has one of `privileges` on an object of the current database.
pub(super) fn has_privilege(context: &CatalogContext, privileges: Privileges, object: &Object) -> bool {
    context.current_database().is_some_and(|database| context.principal().has_any(privileges, database.id, object))
}

/// Returns whether the user monitors the cluster, or has any right on a database or on something in it.
pub fn is_database_listed(context: &CatalogContext, database: &Database) -> bool {
    let principal = context.principal();
    let has_right = |object: &Object| principal.has_any(Privileges::ALL, database.id, object);
    let access = context.catalog.access.databases.get(&database.id);
    can_monitor(context)
        || has_right(&Object::Database)
        || access.is_some_and(|access| access.acls.keys().any(has_right))
}

/// Returns the extent to which the user may read a table.
pub(super) fn read_permission(context: &CatalogContext, database: &Database, table: &Relation) -> Permission {
    if !context.principal().may_enter(Privileges::CONNECT, database.id, &Object::Database) {
        return Permission::Denied;
    }
    context.principal().permission(Privileges::SELECT, database.id, &Object::Relation(table.suid))
}

/// Returns whether the user may know the size and the row count of a table.
pub(super) fn can_measure_table(context: &CatalogContext, database: &Database, table: &Relation) -> bool {
    can_monitor(context) || read_permission(context, database, table) == Permission::Full
}

/// Returns whether the user may know the size of a database and the number of its tables.
pub(super) fn can_measure_database(context: &CatalogContext, database: &Database) -> bool {
    can_monitor(context) || database.tables().all(|table| can_measure_table(context, database, table))
}

/// Narrows `series` to the child tables in a vgroup that the user may read.
pub(super) async fn select_readable(
    context: &CatalogContext,
    database: &Database,
    table: &Arc<Relation>,
    vgroup: VgroupId,
    series: Series,
) -> Result<Series> {
    match read_permission(context, database, table) {
        Permission::Full => Ok(series),
        Permission::Conditional(condition) => {
            tags::select_series(context.plane.as_ref(), vgroup, table, database.options.precision, series, &condition)
                .await
        }
        Permission::Denied => Err(error!(InsufficientPrivilege, "permission denied for table {}", table.local_name())),
    }
}
