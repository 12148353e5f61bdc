//! Runs BALANCE VGROUP LEADER, which spreads the vgroup leaders evenly over the dnodes.

use std::collections::BTreeMap;

use model::plane::Reply;
use model::{DatabaseId, DnodeId, Result};

use super::MembershipService;
use crate::peers::Request;

impl MembershipService {
    /// Runs BALANCE VGROUP LEADER: moves vgroup leaders from dnodes that lead many vgroups to dnodes that lead few. If
    /// `only` is set, other databases are ignored.
    pub(crate) async fn balance_leaders(&self, only: Option<DatabaseId>) -> Result<Reply> {
        let catalog = self.context.catalog();
        let status = self.status.cluster_status().await;
        let mut leads: BTreeMap<DnodeId, usize> = BTreeMap::new();
        let mut leaders = BTreeMap::new();
        let is_asked = |id| catalog.vgroups.get(&id).is_some_and(|of| only.is_none_or(|only| only == of.database));
        for vnode in status.vnodes.iter().filter(|vnode| vnode.role == "leader" && is_asked(vnode.vgroup)) {
            leaders.insert(vnode.vgroup, vnode.dnode);
            *leads.entry(vnode.dnode).or_default() += 1;
        }
        let follows = |vgroup, dnode| {
            let of = status.vnodes.iter().find(|of| of.vgroup == vgroup && of.dnode == dnode);
            of.is_some_and(|of| of.role == "follower")
        };
        for vgroup in catalog.vgroups.values() {
            let Some(leader) = leaders.get(&vgroup.id) else { continue };
            let count = |dnode: DnodeId| leads.get(&dnode).copied().unwrap_or(0);
            let elsewhere = |dnode| catalog.is_outside_leader_zone(vgroup.database, dnode);
            let may = |dnode| follows(vgroup.id, dnode) && (!elsewhere(dnode) || elsewhere(*leader));
            let others = vgroup.replicas.iter().filter(|replica| may(replica.dnode));
            let Some(heir) = others.min_by_key(|replica| (count(replica.dnode), replica.dnode)) else { continue };
            if count(heir.dnode) + 2 > count(*leader) {
                continue;
            }
            let request = Request::HandOver { vgroup: vgroup.id, replica: heir.id };
            if *leader == self.context.dnode() {
                self.mover.transfer_leadership(vgroup.id, heir.id).await?;
            } else {
                self.context.request_maintenance(&catalog, *leader, request).await?;
            }
            *leads.entry(*leader).or_default() -= 1;
            *leads.entry(heir.dnode).or_default() += 1;
        }
        Ok(Reply::Done)
    }
}
