//! A disk that has lost what it had synced: a vnode comes back with the meta that it had at an earlier time, and newer rows.

use model::VgroupId;
use model::options::FsyncPolicy;
use rand::Rng;
use rand::seq::IndexedRandom;

use super::Simulation;
use crate::tests::simulation::dnode::Dnode;

impl Simulation {
    /// Vgroups whose replica at this dnode is of no use to anybody but itself: the others have all that it has, and nothing moves.
    fn spare(&self, at: usize) -> Vec<VgroupId> {
        if !self.dnodes.iter().all(Dnode::is_alive) || !self.newest().work.transactions.is_empty() {
            return Vec::new();
        }
        // One that is suspect after a power loss has no vote: with a second one lost, no majority is left.
        let votes = |vgroup: VgroupId, other: usize| {
            self.dnodes[other].node().is_some_and(|node| {
                !node.own_status().vnodes.iter().any(|vnode| vnode.vgroup == vgroup && vnode.role == "unsynced")
            })
        };
        let has_all = |vgroup: VgroupId, other: usize| {
            let (own, theirs) = (self.applied(at, vgroup), self.applied(other, vgroup));
            own.is_some() && theirs >= own && (self.policy == FsyncPolicy::Always || votes(vgroup, other))
        };
        let vgroups = self.vgroups().into_iter().filter(|(vgroup, places)| {
            places.contains(&at) && places.iter().all(|other| *other == at || has_all(*vgroup, *other))
        });
        vgroups.map(|(vgroup, _)| vgroup).collect()
    }

    pub(super) fn may_rot(&self, at: usize) -> bool {
        !self.spare(at).is_empty()
    }

    /// A process ends, and its disk has lost something of one of its vnodes.
    pub(super) fn rot(&mut self, at: usize) {
        let vgroup = *self.spare(at).choose(&mut self.chance).expect("there is one");
        let after_ms = self.chance.random_range(0..2_000);
        self.lose(at, false, after_ms);
        if self.dnodes[at].forget(vgroup) {
            self.counts.rotten += 1;
            self.note(at, format!("has lost what was new in the meta of vgroup {}", vgroup.0));
        }
    }
}
