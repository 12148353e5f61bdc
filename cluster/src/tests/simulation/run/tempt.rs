//! The scripted failure that starts each history. Each scenario targets one safety rule, so that many seeds detect a
//! violation of that rule.

use std::time::Duration;

use model::VgroupId;
use rand::Rng;

use super::{Checked, Driver, PATIENCE_MS, Simulation};
use crate::tests::simulation::system;

/// The parameters of the witness scenario: the maximum latency of the slow replica, and the time within which that
/// replica must become the leader after the other is killed.
const LATE_MS: u64 = 200;
const ALONE_MS: u64 = 8_000;

impl Simulation {
    /// Runs one of the scenarios.
    pub(super) fn tempt(&mut self) -> Checked {
        let Some((vgroup, places)) = self.vgroups().pop_first() else { return Ok(()) };
        let leader = places.iter().copied().find(|at| self.leads(*at, vgroup)).unwrap_or(places[0]);
        let others: Vec<usize> = places.into_iter().filter(|at| *at != leader).collect();
        let rarely = self.chance.random_ratio(1, 4);
        match others[..] {
            [heir] if rarely => self.tempt_heir(vgroup, leader, heir),
            [other] => self.tempt_witness(vgroup, leader, other),
            [away, _] if rarely => self.tempt_narrow(leader, away),
            _ => self.tempt_suspect(leader, &others),
        }
    }

    /// Kills the target of a leader transfer during the transfer. With two replicas, only the old leader can then lead.
    fn tempt_heir(&mut self, vgroup: VgroupId, leader: usize, heir: usize) -> Checked {
        let Some(node) = self.dnodes[leader].node() else { return Ok(()) };
        let replica =
            node.catalog().vgroups[&vgroup].vnodes().find(|of| of.dnode.0 as usize == heir + 1).map(|of| of.id);
        let replica = replica.expect("it has one");
        self.note(leader, format!("is to hand vgroup {} over to d{}", vgroup.0, heir + 1));
        self.dnodes[leader].spawn(async move { node.mover.hand_over(vgroup, replica).await });
        self.step()?;
        self.lose(heir, false, 2 * PATIENCE_MS);
        self.ask(leader, "a leader whose heir has died goes on", move |node| async move {
            while node.replica(vgroup).expect("it carries one").group.barrier().await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })?;
        self.note(leader, format!("leads vgroup {} again", vgroup.0));
        self.restarts.insert(heir, system::now_ms());
        Ok(())
    }

    /// Lets two replicas get entries that the third lacks. One of them then loses the entries in a power loss, and the
    /// other is partitioned. The remaining two must not elect a leader.
    fn tempt_suspect(&mut self, leader: usize, others: &[usize]) -> Checked {
        self.cut_off(leader, &others[..1]);
        self.go_on(1_000)?;
        self.post.heal();
        self.cut_off(leader, others);
        self.lose(others[1], true, 20);
        self.go_on(4_000)?;
        self.post.heal();
        self.trace.note("network", "is healed");
        Ok(())
    }

    /// Slows one of two replicas and kills the other. The entries that the witness has must not prevent the survivor
    /// from becoming the leader.
    fn tempt_witness(&mut self, vgroup: VgroupId, leader: usize, other: usize) -> Checked {
        self.post.slow(leader + 1, other + 1, LATE_MS);
        self.go_on(2_000)?;
        self.lose(leader, false, 2 * ALONE_MS);
        self.post.heal();
        let end = system::now_ms() + ALONE_MS;
        while !self.leads(other, vgroup) {
            if system::now_ms() > end {
                return Err(format!("vgroup {} has no leader {ALONE_MS} ms after one of two died", vgroup.0));
            }
            self.step()?;
        }
        self.note(other, format!("leads vgroup {} alone", vgroup.0));
        Ok(())
    }

    /// Returns whether dnode `at` leads a vgroup.
    pub(super) fn leads(&self, at: usize, vgroup: VgroupId) -> bool {
        let replica = self.dnodes[at].node().and_then(|node| node.replica(vgroup));
        replica.is_some_and(|replica| replica.group.is_leader())
    }
}
