//! Detects the Raft groups that have lost their quorum. The `offline` alerts cannot report this, because they are
//! stored in the catalog, which itself needs a quorum.

use std::collections::BTreeSet;

use model::plane::Status;
use model::redundancy::name_groups;
use model::{DnodeId, VgroupId};

use crate::context::DnodeContext;

/// Returns the dnodes that vote in the mnode group. Of two mnodes, only one does.
pub(super) fn list_voting_mnodes(context: &DnodeContext) -> Vec<DnodeId> {
    let members = context.mnode.members();
    context.mnode.voters().iter().filter_map(|voter| Some(members.get(voter)?.dnode)).collect()
}

/// Changes a leader's displayed role to `candidate` if its group has lost the quorum. Such a replica still believes
/// that it leads, but can serve neither reads nor writes.
pub(super) fn mark_leaders_without_quorum(status: &mut Status, context: &DnodeContext) {
    for vgroup in context.catalog().vgroups.values() {
        let vnodes = status.vnodes.iter_mut().filter(|vnode| vnode.vgroup == vgroup.id);
        mark_leader(vnodes.map(|vnode| &mut vnode.role).collect(), vgroup.replicas.len());
    }
    let voters = list_voting_mnodes(context);
    let mnodes = status.mnodes.iter_mut().filter(|mnode| voters.contains(&mnode.dnode));
    mark_leader(mnodes.map(|mnode| &mut mnode.role).collect(), voters.len());
}

/// Does the same for one group, given the roles of the members that have responded.
fn mark_leader(roles: Vec<&mut String>, members: usize) {
    if 2 * roles.iter().filter(|role| role.as_str() != "offline").count() <= members {
        roles.into_iter().filter(|role| *role == "leader").for_each(|role| "candidate".clone_into(role));
    }
}

/// Returns the message of an alert if any group has no quorum without the `unreachable` dnodes.
pub(super) fn describe_lost_quorums(context: &DnodeContext, unreachable: &BTreeSet<DnodeId>) -> Option<String> {
    if unreachable.is_empty() {
        return None;
    }
    let mnodes = lacks_quorum(list_voting_mnodes(context).into_iter(), unreachable).then_some(VgroupId::MNODE);
    let catalog = context.catalog();
    let vgroups = catalog
        .vgroups
        .values()
        .filter(|vgroup| lacks_quorum(vgroup.replicas.iter().map(|replica| replica.dnode), unreachable));
    let groups = name_groups(mnodes.into_iter().chain(vgroups.map(|vgroup| vgroup.id)));
    let dnodes: Vec<String> = unreachable.iter().map(|dnode| format!("dnode {}", dnode.0)).collect();
    groups.map(|groups| {
        format!(
            "no quorum is reachable for {}, because there is no response from {}. Restart or reconnect them. If they \
             are permanently lost, see \"Recover from permanent quorum loss\" in the manual",
            groups,
            dnodes.join(", ")
        )
    })
}

fn lacks_quorum(members: impl ExactSizeIterator<Item = DnodeId>, unreachable: &BTreeSet<DnodeId>) -> bool {
    members.len() <= 2 * members.filter(|dnode| unreachable.contains(dnode)).count()
}
