//! Injects faults while no session writes and the vgroups are quiescent.

use std::sync::Arc;

use model::VgroupId;
use rand::RngExt;

use super::{DNODES, Driver, SimResult, Simulation};
use crate::raft::group::Group;
use crate::tests::simulation::system;

/// The longest failover: a lease, the longest election timeout, and one more for an election that fails.
const FAILOVER_MS: u64 = 3_000;

/// After this time without Raft's own heartbeats, all of openraft's leases and election timeouts have passed.
const EXPIRED_MS: u64 = 2_000;

/// A follower that was partitioned this recently does not count as unreachable yet.
const UNNOTICED_MS: u64 = 400;

/// The number of random faults in a pause of the sessions.
const RANDOM_FAULTS: usize = 3;

/// A quiescent vgroup, with the indexes of the dnodes of its leader and of one follower.
#[derive(Clone, Copy)]
struct QuiescentVgroup {
    id: VgroupId,
    term: u64,
    leader: usize,
    follower: usize,
}

impl Simulation {
    /// Injects one fault into a healthy, quiescent cluster, and checks the reaction. No request helps the replicas to
    /// notice the fault.
    pub(super) fn test_quiescent_vgroup(&mut self) -> SimResult {
        if self.replicas == 2 {
            let vgroup = self.await_quiescence()?;
            self.wake_without_follower(vgroup)?;
        }
        let vgroup = self.await_quiescence()?;
        let QuiescentVgroup { id, leader, follower, .. } = vgroup;
        match self.rng.random_range(0..6) {
            fault @ (0 | 1) => {
                self.crash_for(leader, false, if fault == 0 { FAILOVER_MS } else { 10 });
                self.expect_failover(vgroup)?;
            }
            2 => {
                self.note(leader, format!("stops its replica of vgroup {}", id.0));
                let group = self.group(leader, id).expect("it leads");
                self.dnodes[leader].spawn(async move { group.stop().await });
                self.expect_failover(vgroup)?;
            }
            3 => {
                self.partition(leader, &(0..DNODES).filter(|other| *other != leader).collect::<Vec<_>>());
                self.expect_failover(vgroup)?;
                let group = self.group(leader, id).expect("it runs");
                if self.run_on(leader, "a read ends", |_| async move { group.read_barrier().await.is_ok() })? {
                    return Err(format!("the replaced leader of quiet vgroup {} still serves reads", id.0));
                }
            }
            4 => {
                self.partition_one_way(leader, follower);
                self.expect_same_leader(vgroup)?;
            }
            _ => {
                self.crash_for(follower, true, 10);
                self.expect_same_leader(vgroup)?;
            }
        }
        self.network.heal();
        self.run_until("all dnodes are back", |run| run.restarts.is_empty())?;
        self.run_until("all vgroups are quiet again", Self::is_quiescent)?;
        self.ledger.set_paused(false);
        self.run_for(1_000)
    }

    /// Pauses the sessions, injects random faults, and then resumes the sessions.
    pub(super) fn inject_idle_faults(&mut self) -> SimResult {
        self.network.heal();
        self.ledger.set_paused(true);
        self.run_for(FAILOVER_MS + EXPIRED_MS)?;
        for _ in 0..RANDOM_FAULTS {
            self.counts.quiescent_faults +=
                u64::from(self.groups().iter().flatten().any(|group| group.quiescence.is_quiescent()));
            self.inject_fault();
            let pause = self.rng.random_range(0..1_000);
            self.run_for(pause)?;
        }
        self.ledger.set_paused(false);
        self.run_for(1_000)
    }

    /// Pauses the sessions until all vgroups are quiescent, checks that they stay so, and returns one of them.
    fn await_quiescence(&mut self) -> SimResult<QuiescentVgroup> {
        self.ledger.set_paused(true);
        self.run_until("all vgroups are quiet", Self::is_quiescent)?;
        self.run_for(EXPIRED_MS)?;
        if !self.is_quiescent() {
            return Err("a quiet vgroup has woken without a reason".to_owned());
        }
        self.trace.note("vgroups", "are quiet");
        self.counts.quiescent_faults += 1;
        let (id, places) = self.vgroups().pop_first().expect("a database has vgroups");
        let leader = *places.iter().find(|at| self.is_leader(**at, id)).ok_or("a quiet vgroup has no leader")?;
        let follower = *places.iter().find(|at| **at != leader).expect("there are several replicas");
        Ok(QuiescentVgroup { id, term: self.group(leader, id).expect("it leads").term(), leader, follower })
    }

    /// Wakes a leader that only the witness can answer. The two must not commit while the other replica still counts as
    /// alive.
    fn wake_without_follower(&mut self, QuiescentVgroup { id, leader, follower, .. }: QuiescentVgroup) -> SimResult {
        let before = self.last_applied(leader, id);
        self.partition_one_way(leader, follower);
        self.ledger.set_paused(false);
        self.run_for(UNNOTICED_MS)?;
        if self.last_applied(leader, id) != before {
            return Err(format!("vgroup {} woke and committed a write on one of its two replicas", id.0));
        }
        self.network.heal();
        self.run_for(FAILOVER_MS)
    }

    fn expect_failover(&mut self, QuiescentVgroup { id, term, .. }: QuiescentVgroup) -> SimResult {
        let begun = system::now_ms();
        self.run_until("a quiet vgroup has a new leader", |run| {
            (0..DNODES).filter_map(|at| run.group(at, id)).any(|group| group.leading_term() > Some(term))
        })?;
        let elapsed = system::now_ms() - begun;
        let outcome = format!("the failover of quiet vgroup {} took {elapsed} ms", id.0);
        self.trace.note("vgroups", &outcome);
        if elapsed > FAILOVER_MS { Err(outcome) } else { Ok(()) }
    }

    fn expect_same_leader(&mut self, QuiescentVgroup { id, term, leader, .. }: QuiescentVgroup) -> SimResult {
        self.run_for(FAILOVER_MS)?;
        if self.group(leader, id).and_then(|group| group.leading_term()) != Some(term) {
            return Err(format!("one follower has deposed the leader of quiet vgroup {}", id.0));
        }
        Ok(())
    }

    fn group(&self, at: usize, vgroup: VgroupId) -> Option<Arc<Group>> {
        Some(Arc::clone(&self.dnodes[at].node()?.replica(vgroup)?.group))
    }

    /// Returns all replicas of the database, with None for each that is not open.
    pub(super) fn groups(&self) -> Vec<Option<Arc<Group>>> {
        let vgroups = self.vgroups().into_iter();
        vgroups.flat_map(|(id, places)| places.into_iter().map(move |at| self.group(at, id))).collect()
    }

    fn is_quiescent(&self) -> bool {
        self.groups().into_iter().all(|group| group.is_some_and(|group| group.quiescence.is_quiescent()))
    }
}
