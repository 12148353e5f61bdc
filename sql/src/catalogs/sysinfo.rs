//! Hides the cluster's dnodes, replicas, configuration and users from a user with SYSINFO 0.

use model::{Result, error};

use super::CatalogContext;
use super::relations::SystemRelation;

/// Checks that the user may read these columns of a system table. `None` means all columns.
pub(super) fn check_access(
    context: &CatalogContext,
    relation: &SystemRelation,
    columns: Option<&Vec<usize>>,
) -> Result<()> {
    if context.catalog.users.get(&context.user).is_none_or(|user| user.sysinfo || user.superuser) {
        return Ok(());
    }
    // Connection pools test connections with SERVER_STATUS() and SHOW ALIVE, which read only these columns.
    let tells_health = |at: &usize| matches!(&**relation.arrow.field(*at).name(), "status" | "vgroup_id" | "db_name");
    let hidden = match relation.name {
        "ins_dnodes" | "ins_vnodes" | "ins_vgroups" => !columns.is_some_and(|columns| columns.iter().all(tells_health)),
        "ins_mnodes" | "ins_arbgroups" | "ins_cluster" | "ins_versions" | "ins_alerts" | "ins_disk_usage" => true,
        "ins_transactions" | "perf_trans" | "ins_compact_details" | "ins_replicas" | "ins_replica_vgroups" => true,
        "ins_users" | "ins_user_privileges" | "ins_configs" | "ins_dnode_variables" => true,
        _ => false,
    };
    if hidden {
        return Err(error!(InsufficientPrivilege, "permission denied for {}", relation.name)
            .with_hint("A superuser can grant access with ALTER USER … SYSINFO 1."));
    }
    Ok(())
}
