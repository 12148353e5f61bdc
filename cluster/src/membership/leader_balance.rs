//! Spreads the vgroup leaders evenly over the dnodes, for BALANCE VGROUP LEADER and after a join.

use std::collections::BTreeMap;

use model::plane::Reply;
use model::{Catalog, DatabaseId, DnodeId, Result, VgroupId};

use super::MembershipService;
use crate::context::Fitness;
use crate::peers::Request;
use crate::status::survey::Survey;

/// The leader of one vgroup, and the other dnodes that could lead it.
struct Leadership {
    vgroup: VgroupId,
    leader: DnodeId,
    candidates: Vec<DnodeId>,
}

impl MembershipService {
    /// Runs BALANCE VGROUP LEADER: moves vgroup leaders from dnodes that lead many vgroups to dnodes that lead few. If
    /// `only` is set, other databases are ignored.
    pub(crate) async fn balance_leaders(&self, only: Option<DatabaseId>) -> Result<Reply> {
        let catalog = self.context.catalog();
        let groups = list_leaderships(&catalog, &self.status.survey().await, only);
        let changes = groups.iter().zip(plan_leaders(&groups)).filter(|(group, leader)| group.leader != *leader);

        // One transfer that fails does not keep the others from being tried.
        let mut outcome = Ok(());
        for (group, leader) in changes {
            let Some(heir) = catalog.replica_at(&catalog.vgroups[&group.vgroup], leader) else { continue };
            let transferred = if group.leader == self.context.dnode() {
                self.mover.transfer_leadership(group.vgroup, heir.id).await
            } else {
                let request = Request::HandOver { vgroup: group.vgroup, replica: heir.id };
                self.context.request_maintenance(&catalog, group.leader, request).await
            };
            outcome = outcome.and(transferred);
        }
        outcome.map(|()| Reply::Done)
    }
}

/// Lists the vgroups that have a leader.
fn list_leaderships(catalog: &Catalog, survey: &Survey, only: Option<DatabaseId>) -> Vec<Leadership> {
    let leaders = survey.status.vnodes.iter().filter(|vnode| vnode.role == "leader");
    let leaders: BTreeMap<VgroupId, DnodeId> = leaders.map(|vnode| (vnode.vgroup, vnode.dnode)).collect();

    let mut groups = Vec::new();
    for vgroup in catalog.vgroups.values().filter(|vgroup| only.is_none_or(|only| only == vgroup.database)) {
        let Some(&leader) = leaders.get(&vgroup.id) else { continue };
        let is_elsewhere = |dnode| catalog.is_outside_leader_zone(vgroup.database, dnode);
        let is_candidate = |dnode: &DnodeId| {
            survey.assess_fitness(*dnode, vgroup.id) == Fitness::Fit && (!is_elsewhere(*dnode) || is_elsewhere(leader))
        };
        let candidates = vgroup.vnodes().map(|replica| replica.dnode).filter(is_candidate).collect();
        groups.push(Leadership { vgroup: vgroup.id, leader, candidates });
    }
    groups
}

/// Returns a leader for each of `groups`, such that no candidate leads two vgroups fewer than that leader.
fn plan_leaders(groups: &[Leadership]) -> Vec<DnodeId> {
    let mut leaders: Vec<DnodeId> = groups.iter().map(|group| group.leader).collect();
    let mut counts: BTreeMap<DnodeId, usize> = BTreeMap::new();
    leaders.iter().for_each(|leader| *counts.entry(*leader).or_default() += 1);

    // Every change makes the counts more even, so this ends.
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (group, leader) in groups.iter().zip(&mut leaders) {
            let count = |dnode: &DnodeId| (counts.get(dnode).copied().unwrap_or(0), *dnode);
            let Some((fewest, heir)) = group.candidates.iter().map(count).min() else { continue };
            if fewest + 2 <= counts[leader] {
                counts.entry(std::mem::replace(leader, heir)).and_modify(|count| *count -= 1);
                *counts.entry(heir).or_default() += 1;
                has_changed = true;
            }
        }
    }
    leaders
}
