//! The scripted failure that starts each history. Each scenario targets one safety rule, so that many seeds detect a
//! violation of that rule.

use std::time::Duration;

use model::VgroupId;
use rand::RngExt;

use super::{Driver, SimResult, Simulation, TIMEOUT_MS};
use crate::tests::simulation::system;

/// The parameters of the witness scenario: the maximum latency of the slow replica, and the time within which that
/// replica must become the leader after the other is killed.
const SLOW_LATENCY_MS: u64 = 200;
const FAILOVER_TIMEOUT_MS: u64 = 8_000;

impl Simulation {
    /// Runs one of the scenarios.
    pub(super) fn run_scenario(&mut self) -> SimResult {
        let Some((vgroup, places)) = self.vgroups().pop_first() else { return Ok(()) };
        let leader = places.iter().copied().find(|at| self.is_leader(*at, vgroup)).unwrap_or(places[0]);
        let others: Vec<usize> = places.into_iter().filter(|at| *at != leader).collect();
        let rarely = self.rng.random_ratio(1, 4);
        match others[..] {
            [heir] if rarely => self.run_transfer_scenario(vgroup, leader, heir),
            [other] => self.run_witness_scenario(vgroup, leader, other),
            [away, _] if rarely => self.run_low_bandwidth_scenario(leader, away),
            _ => self.run_unsynced_scenario(leader, &others),
        }
    }

    /// Kills the target of a leader transfer during the transfer. With two replicas, only the old leader can then lead.
    fn run_transfer_scenario(&mut self, vgroup: VgroupId, leader: usize, heir: usize) -> SimResult {
        let Some(node) = self.dnodes[leader].node() else { return Ok(()) };
        let replica = node.catalog().vgroups[&vgroup]
            .vnodes()
            .find(|replica| replica.dnode.0 as usize == heir + 1)
            .map(|replica| replica.id);
        let replica = replica.expect("it has one");
        self.note(leader, format!("is to hand vgroup {} over to d{}", vgroup.0, heir + 1));
        self.dnodes[leader].spawn(async move { node.mover.transfer_leadership(vgroup, replica).await });
        self.step()?;
        self.crash_for(heir, false, 2 * TIMEOUT_MS);
        self.run_on(leader, "a leader whose heir has died goes on", move |node| async move {
            while node.replica(vgroup).expect("it carries one").group.read_barrier().await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })?;
        self.note(leader, format!("leads vgroup {} again", vgroup.0));
        self.restarts.insert(heir, system::now_ms());
        Ok(())
    }

    /// Lets two replicas get entries that the third lacks. One of them then loses the entries in a power loss, and the
    /// other is partitioned. The remaining two must not elect a leader.
    fn run_unsynced_scenario(&mut self, leader: usize, others: &[usize]) -> SimResult {
        self.isolate(others[0]);
        self.run_for(1_000)?;
        self.network.heal();
        self.isolate(leader);
        self.crash_for(others[1], true, 20);
        self.run_for(4_000)?;
        self.network.heal();
        self.trace.note("network", "is healed");
        Ok(())
    }

    /// Slows one of two replicas and kills the other. The entries that the witness has must not prevent the survivor
    /// from becoming the leader.
    fn run_witness_scenario(&mut self, vgroup: VgroupId, leader: usize, other: usize) -> SimResult {
        self.network.set_latency(leader + 1, other + 1, SLOW_LATENCY_MS);
        self.run_for(2_000)?;
        self.crash_for(leader, false, 2 * FAILOVER_TIMEOUT_MS);
        self.network.heal();
        let end = system::now_ms() + FAILOVER_TIMEOUT_MS;
        while !self.is_leader(other, vgroup) {
            if system::now_ms() > end {
                return Err(format!(
                    "vgroup {} has no leader {FAILOVER_TIMEOUT_MS} ms after one of two died",
                    vgroup.0
                ));
            }
            self.step()?;
        }
        self.note(other, format!("leads vgroup {} alone", vgroup.0));
        Ok(())
    }

    /// Returns whether dnode `at` leads a vgroup.
    pub(super) fn is_leader(&self, at: usize, vgroup: VgroupId) -> bool {
        let replica = self.dnodes[at].node().and_then(|node| node.replica(vgroup));
        replica.is_some_and(|replica| replica.group.is_leader())
    }
}
