//! Injects faults while no session writes and the vgroups are quiescent.

use std::sync::Arc;

use model::VgroupId;
use rand::Rng;

use super::{Checked, DNODES, Driver, Simulation};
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
struct QuietVgroup {
    id: VgroupId,
    term: u64,
    leader: usize,
    follower: usize,
}

impl Simulation {
    /// Injects one fault into a healthy, quiescent cluster, and checks the reaction. No request helps the replicas to
    /// notice the fault.
    pub(super) fn test_quiet_vgroup(&mut self) -> Checked {
        if self.replicas == 2 {
            let vgroup = self.await_quiet()?;
            self.wake_without_follower(vgroup)?;
        }
        let vgroup = self.await_quiet()?;
        let QuietVgroup { id, leader, follower, .. } = vgroup;
        match self.chance.random_range(0..6) {
            fault @ (0 | 1) => {
                self.lose(leader, false, if fault == 0 { FAILOVER_MS } else { 10 });
                self.expect_failover(vgroup)?;
            }
            2 => {
                self.note(leader, format!("stops its replica of vgroup {}", id.0));
                let group = self.group(leader, id).expect("it leads");
                self.dnodes[leader].spawn(async move { group.stop().await });
                self.expect_failover(vgroup)?;
            }
            3 => {
                self.cut_off(leader, &(0..DNODES).filter(|other| *other != leader).collect::<Vec<_>>());
                self.expect_failover(vgroup)?;
                let group = self.group(leader, id).expect("it runs");
                if self.ask(leader, "a read ends", |_| async move { group.barrier().await.is_ok() })? {
                    return Err(format!("the replaced leader of quiet vgroup {} still serves reads", id.0));
                }
            }
            4 => {
                self.cut(leader, follower);
                self.expect_same_leader(vgroup)?;
            }
            _ => {
                self.lose(follower, true, 10);
                self.expect_same_leader(vgroup)?;
            }
        }
        self.post.heal();
        self.until("all dnodes are back", |own| own.restarts.is_empty())?;
        self.until("all vgroups are quiet again", Self::is_quiet)?;
        self.ledger.set_paused(false);
        self.go_on(1_000)
    }

    /// Pauses the sessions, injects random faults, and then resumes the sessions.
    pub(super) fn disturb_while_idle(&mut self) -> Checked {
        self.post.heal();
        self.ledger.set_paused(true);
        self.go_on(FAILOVER_MS + EXPIRED_MS)?;
        for _ in 0..RANDOM_FAULTS {
            self.counts.quiet_faults +=
                u64::from(self.groups().iter().flatten().any(|group| group.quiescence.is_quiet()));
            self.disturb_once();
            let pause = self.chance.random_range(0..1_000);
            self.go_on(pause)?;
        }
        self.ledger.set_paused(false);
        self.go_on(1_000)
    }

    /// Pauses the sessions until all vgroups are quiescent, checks that they stay so, and returns one of them.
    fn await_quiet(&mut self) -> Checked<QuietVgroup> {
        self.ledger.set_paused(true);
        self.until("all vgroups are quiet", Self::is_quiet)?;
        self.go_on(EXPIRED_MS)?;
        if !self.is_quiet() {
            return Err("a quiet vgroup has woken without a reason".to_owned());
        }
        self.trace.note("vgroups", "are quiet");
        self.counts.quiet_faults += 1;
        let (id, places) = self.vgroups().pop_first().expect("a database has vgroups");
        let leader = *places.iter().find(|at| self.leads(**at, id)).ok_or("a quiet vgroup has no leader")?;
        let follower = *places.iter().find(|at| **at != leader).expect("there are several replicas");
        Ok(QuietVgroup { id, term: self.group(leader, id).expect("it leads").term(), leader, follower })
    }

    /// Wakes a leader that only the witness can answer. The two must not commit while the other replica still counts as
    /// alive.
    fn wake_without_follower(&mut self, QuietVgroup { id, leader, follower, .. }: QuietVgroup) -> Checked {
        let before = self.applied(leader, id);
        self.cut(leader, follower);
        self.ledger.set_paused(false);
        self.go_on(UNNOTICED_MS)?;
        if self.applied(leader, id) != before {
            return Err(format!("vgroup {} woke and committed a write on one of its two replicas", id.0));
        }
        self.post.heal();
        self.go_on(FAILOVER_MS)
    }

    fn expect_failover(&mut self, QuietVgroup { id, term, .. }: QuietVgroup) -> Checked {
        let begun = system::now_ms();
        self.until("a quiet vgroup has a new leader", |own| {
            (0..DNODES).filter_map(|at| own.group(at, id)).any(|group| group.leading_term() > Some(term))
        })?;
        let elapsed = system::now_ms() - begun;
        let outcome = format!("the failover of quiet vgroup {} took {elapsed} ms", id.0);
        self.trace.note("vgroups", &outcome);
        if elapsed > FAILOVER_MS { Err(outcome) } else { Ok(()) }
    }

    fn expect_same_leader(&mut self, QuietVgroup { id, term, leader, .. }: QuietVgroup) -> Checked {
        self.go_on(FAILOVER_MS)?;
        if self.group(leader, id).and_then(|group| group.leading_term()) != Some(term) {
            return Err(format!("one follower has deposed the leader of quiet vgroup {}", id.0));
        }
        Ok(())
    }

    fn group(&self, at: usize, vgroup: VgroupId) -> Option<Arc<Group>> {
        Some(Arc::clone(&self.dnodes[at].node()?.replica(vgroup)?.group))
    }

    /// Returns all replicas of the database, with None for each that is not open.
    fn groups(&self) -> Vec<Option<Arc<Group>>> {
        let vgroups = self.vgroups().into_iter();
        vgroups.flat_map(|(id, places)| places.into_iter().map(move |at| self.group(at, id))).collect()
    }

    fn is_quiet(&self) -> bool {
        self.groups().into_iter().all(|group| group.is_some_and(|group| group.quiescence.is_quiet()))
    }
}
