//! Checks the invariants of a history: replicas must match each other and the ledger.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::VgroupId;
use storage::wal::Position;

use super::{DNODES, Driver, SimResult, Simulation};
use crate::Node;
use crate::tests::dnode::read_vnode;
use crate::tests::simulation::definitions::find_version;
use crate::tests::simulation::dnode::Dnode;
use crate::tests::simulation::ledger::{DATABASE, METERS, Row};

impl Simulation {
    /// Returns whether exactly the catalog's replicas exist, and each has applied its leader's whole log. A leader is
    /// required, because replicas without one may agree on an old state.
    pub(super) fn has_converged(&self) -> bool {
        let wanted: usize = self.newest_catalog().vgroups.values().map(|vgroup| vgroup.replicas.len()).sum();
        let open = self.dnodes.iter().filter_map(Dnode::node).map(|node| node.status.local_status().vnodes.len());
        open.sum::<usize>() == wanted
            && self.vgroups().iter().all(|(vgroup, places)| {
                let mut applied = places.iter().map(|at| self.last_applied(*at, *vgroup));
                let first = applied.next().flatten();
                first.is_some() && applied.all(|other| other == first) && self.leader_log_end(*vgroup, places) == first
            })
    }

    /// Returns the last log entry of a vgroup's leader.
    fn leader_log_end(&self, vgroup: VgroupId, places: &[usize]) -> Option<Position> {
        let leader = places.iter().find(|at| self.is_leader(**at, vgroup))?;
        self.dnodes[*leader].node()?.replica(vgroup)?.group.last_position()
    }

    /// Returns the last entry that a dnode's replica has applied.
    pub(super) fn last_applied(&self, at: usize, vgroup: VgroupId) -> Option<Position> {
        self.dnodes[at].node()?.replica(vgroup)?.shard.vnode().ok()?.applied()
    }

    /// Checks that replicas which have applied the same entries hold the same rows.
    pub(super) fn compare_replicas(&mut self) -> SimResult {
        for (vgroup, places) in self.vgroups() {
            let mut seen: BTreeMap<Position, (usize, Vec<Row>)> = BTreeMap::new();
            for at in places {
                let Some(applied) = self.last_applied(at, vgroup) else { continue };
                let found = self.replica_rows(at, vgroup)?;
                self.counts.compared_rows += found.len() as u64;
                match seen.get(&applied) {
                    Some((other, rows)) if *rows != found => {
                        let at = at + 1;
                        let other = other + 1;
                        return Err(format!("vgroup {} differs between d{at} and d{other} at {applied}", vgroup.0));
                    }
                    Some(_) => {}
                    None => drop(seen.insert(applied, (at, found))),
                }
            }
        }
        Ok(())
    }

    /// Reads the rows of one replica.
    fn replica_rows(&self, at: usize, vgroup: VgroupId) -> SimResult<Vec<Row>> {
        let Some(node) = self.dnodes[at].node() else { return Ok(Vec::new()) };
        let catalog = node.catalog();
        let relation = catalog.database(DATABASE).and_then(|database| database.relations.get(METERS));
        let (Some(relation), Some(replica)) = (relation, node.replica(vgroup)) else { return Ok(Vec::new()) };
        let vnode = replica.shard.vnode().map_err(|halt| halt.to_string())?;
        read_vnode(&vnode, relation)
            .map_err(|halt| format!("vgroup {} on d{} cannot be read: {halt}", vgroup.0, at + 1))
    }

    /// Runs DDL through each dnode, and checks that all dnodes have it when it is acknowledged. No fault may be active.
    pub(super) fn check_ddl_holds_everywhere(&mut self) -> SimResult {
        for at in 0..DNODES {
            let definitions = self.definitions.clone();
            let replace = |node: Arc<Node>| async move { definitions.replace_view(at + 1, &node).await };
            let version = self.run_on(at, "a view is replaced", replace)?.map_err(|error| error.to_string())?;

            let lacks_view =
                |dnode: &&Dnode| dnode.node().is_some_and(|node| find_version(&node.catalog(), at + 1) < version);
            if let Some(dnode) = self.dnodes.iter().find(lacks_view) {
                return Err(format!("d{} lacks DDL that d{} has acknowledged", dnode.number, at + 1));
            }
        }
        Ok(())
    }

    /// Checks every replica, and reads through every dnode, against the ledger.
    pub(super) fn check_invariants(&mut self) -> SimResult {
        self.compare_replicas()?;
        let vgroups = self.vgroups();
        for copy in 0..usize::from(self.replicas) {
            let mut found = Vec::new();
            for (vgroup, places) in &vgroups {
                found.extend(self.replica_rows(places[copy], *vgroup)?);
            }
            self.ledger.compare(&format!("replica {copy} of each vgroup"), &found)?;
        }
        for at in 0..DNODES {
            let found = self.read_all(at, DATABASE)?;
            self.ledger.compare(&format!("whoever asks d{}", at + 1), &found)?;
            let definitions = self.definitions.clone();
            self.run_on(at, "the views are read", |node| definitions.compare(node))??;
        }
        let ledger = self.ledger.clone();
        let increments =
            self.run_on(0, "the plain table is read", |node| super::transactions::count_increments(node, ledger))?;
        self.counts.increments = increments.map_err(|error| error.to_string())? as u64;
        Ok(())
    }
}
