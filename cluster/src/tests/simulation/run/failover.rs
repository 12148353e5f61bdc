//! Checks that a leader that refuses connections is replaced quickly, and that no replaced leader serves a read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::VgroupId;
use parking_lot::Mutex;
use rand::RngExt;

use super::{DNODES, Driver, SimResult, Simulation};
use crate::Node;
use crate::tests::simulation::ledger::Ledger;
use crate::tests::simulation::system;

/// The limit for a failover with the simulated latencies. The election timeout takes at least 1,200 ms.
const FAILOVER_MS: u64 = 600;

const READ_INTERVAL: Duration = Duration::from_millis(40);

/// The newest leader of each group that has served a read, as its term and replica id.
#[derive(Clone, Default)]
pub(super) struct ReadChecker(Arc<Mutex<BTreeMap<VgroupId, (u64, u64)>>>);

impl ReadChecker {
    /// Reads from every new or replaced leader on a dnode. A read from a replaced one would be stale, and must fail.
    pub(super) async fn keep_reading(self, node: Arc<Node>, ledger: Ledger) {
        loop {
            tokio::time::sleep(READ_INTERVAL).await;
            let vgroups = node.vnodes.replicas().into_iter().map(|replica| replica.group.clone());
            for group in vgroups.chain([node.context.mnode.clone()]).collect::<Vec<_>>() {
                let Some(term) = group.leading_term() else { continue };
                let leadership = (term, group.replica);
                let newest = self.0.lock().get(&group.id).copied();
                let read = tokio::time::timeout(READ_INTERVAL, group.read_barrier());
                if newest == Some(leadership) || !matches!(read.await, Ok(Ok(_))) || group.term() != term {
                    continue;
                }
                if newest > Some(leadership) {
                    ledger.record_violation(format!(
                        "a stale read of {} from {leadership:?}, after {newest:?}",
                        group.id
                    ));
                }
                self.0
                    .lock()
                    .entry(group.id)
                    .and_modify(|newest| *newest = leadership.max(*newest))
                    .or_insert(leadership);
            }
        }
    }
}

impl Simulation {
    /// Puts a living leader behind a firewall, after a false alarm of one follower.
    pub(super) fn test_fast_failover(&mut self) -> SimResult {
        let (vgroup, places) = self.vgroups().pop_first().expect("a database has vgroups");
        self.await_known_leaders()?;
        let (leaders, followers): (Vec<_>, Vec<_>) = places.into_iter().partition(|at| self.is_leader(*at, vgroup));
        let leader = *leaders.first().ok_or("a new vgroup has no leader")?;
        if self.rng.random() && followers.len() > 1 {
            self.refuse(leader, &followers[..1]);
            self.run_for(FAILOVER_MS)?;
            self.network.heal();
            self.run_for(FAILOVER_MS)?;
            if !self.is_leader(leader, vgroup) {
                return Err(format!("one refused follower has deposed the leader of {vgroup}"));
            }
        }
        let started = system::now_ms();
        self.refuse(leader, &(0..DNODES).filter(|at| *at != leader).collect::<Vec<_>>());
        self.run_until("another replica leads", |run| followers.iter().any(|at| run.is_leader(*at, vgroup)))?;
        let took = system::now_ms() - started;
        self.note(leader, format!("is replaced after {took} ms"));
        self.run_for(FAILOVER_MS)?;
        self.network.heal();
        if took > FAILOVER_MS { Err(format!("the failover of {vgroup} took {took} ms")) } else { Ok(()) }
    }

    /// Runs until all replicas and witnesses know their leaders. A new witness gets the members' addresses with its
    /// first entries, which the leader holds back for a second.
    pub(super) fn await_known_leaders(&mut self) -> SimResult {
        self.run_until("all replicas and witnesses know their leaders", |run| {
            let nodes: Vec<_> = run.dnodes.iter().filter_map(|dnode| dnode.node()).collect();
            let find_witnesses = |vgroup| nodes.iter().filter_map(move |node| node.vnodes.witness(vgroup));
            let witnesses = run.vgroups().into_keys().flat_map(find_witnesses).map(|witness| witness.group.clone());
            let mut groups = run.groups().into_iter().flatten().chain(witnesses);
            groups.all(|group| group.is_leader() || group.leader_id().is_some())
        })
    }

    /// Refuses the connections between dnode `at` and `others`.
    pub(super) fn refuse(&mut self, at: usize, others: &[usize]) {
        self.counts.partitions += 1;
        for other in others {
            self.note(at, format!("refuses d{}", other + 1));
            self.network.refuse(at + 1, other + 1);
            self.network.refuse(other + 1, at + 1);
        }
    }
}
