//! Simulates a disk that loses synced data: a vnode restarts with older metadata and newer rows.

use model::VgroupId;
use model::options::FsyncPolicy;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::Simulation;
use crate::tests::simulation::dnode::Dnode;

impl Simulation {
    /// Returns the vgroups whose replica on this dnode can be lost safely: the other replicas have all of its entries,
    /// and no move is in progress.
    fn redundant_vgroups(&self, at: usize) -> Vec<VgroupId> {
        if !self.dnodes.iter().all(Dnode::is_alive) || !self.newest_catalog().work.transactions.is_empty() {
            return Vec::new();
        }
        // An unsynced replica does not vote, so losing a second replica would leave no quorum.
        let votes = |vgroup: VgroupId, other: usize| {
            self.dnodes[other].node().is_some_and(|node| {
                !node
                    .status
                    .local_status()
                    .vnodes
                    .iter()
                    .any(|vnode| vnode.vgroup == vgroup && vnode.role == "unsynced")
            })
        };
        let has_all = |vgroup: VgroupId, other: usize| {
            let applied = self.last_applied(at, vgroup);
            let other_applied = self.last_applied(other, vgroup);
            applied.is_some()
                && other_applied >= applied
                && (self.policy == FsyncPolicy::Always || votes(vgroup, other))
        };
        let vgroups = self.vgroups().into_iter().filter(|(vgroup, places)| {
            places.contains(&at) && places.iter().all(|other| *other == at || has_all(*vgroup, *other))
        });
        vgroups.map(|(vgroup, _)| vgroup).collect()
    }

    /// Returns whether a dnode has a replica that can be corrupted safely.
    pub(super) fn can_corrupt(&self, at: usize) -> bool {
        !self.redundant_vgroups(at).is_empty()
    }

    /// Kills a dnode, and makes its disk lose metadata of one of its vnodes.
    pub(super) fn corrupt_vnode(&mut self, at: usize) {
        let vgroup = *self.redundant_vgroups(at).choose(&mut self.rng).expect("there is one");
        let after_ms = self.rng.random_range(0..2_000);
        self.crash_for(at, false, after_ms);
        if self.dnodes[at].lose_metadata(vgroup) {
            self.counts.corruptions += 1;
            self.note(at, format!("has lost what was new in the meta of vgroup {}", vgroup.0));
        }
    }
}
