//! Finds and caches the leaders of vgroups that have no replica on this dnode.
//!
//! No Raft messages tell this dnode about those leaders. It remembers the dnode that it contacted last, and probes the
//! other replicas while that one is slow. Otherwise a request to a dnode that has vanished would wait until it is
//! detected as unreachable.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use model::{DnodeId, Result, VgroupId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{LEADER_CHECK_INTERVAL, Router};
use crate::peers::{Request, Response};
use crate::raft::types::Member;

/// The time that to wait for the presumed leader's response before asking the other replicas whether one of them leads.
/// They are then asked again at this interval.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// The cached information about the leader of one vgroup.
#[derive(Default)]
struct LeaderHint {
    /// The dnode that was contacted last. A rejected request moves on to the next dnode, so this ends up being the
    /// leader.
    last_tried: Option<DnodeId>,
    /// The dnode that last confirmed its leadership, and the time at which it was probed.
    confirmed: Option<(DnodeId, Instant)>,
    /// When the vgroup's replicas were last asked which of them leads. It keeps concurrent requests from each sending
    /// their own probes.
    probed_at: Option<Instant>,
}

/// A cache of the likely leader of each vgroup that has no replica on this dnode.
#[derive(Default)]
pub(super) struct LeaderCache(Mutex<BTreeMap<VgroupId, LeaderHint>>);

impl Router {
    fn with_leader_hint<T>(&self, vgroup: VgroupId, work: impl FnOnce(&mut LeaderHint) -> T) -> T {
        let mut hints = self.leaders.0.lock();
        if !hints.contains_key(&vgroup) {
            let catalog = self.context.catalog();
            hints.retain(|id, _| catalog.vgroups.contains_key(id));
        }
        work(hints.entry(vgroup).or_default())
    }

    /// Chooses which of a vgroup's `dnodes` to contact, after `tried` earlier attempts.
    pub(super) fn guess_leader(&self, vgroup: VgroupId, dnodes: &[DnodeId], tried: usize) -> Option<DnodeId> {
        let in_turn = *dnodes.get(tried % dnodes.len().max(1))?;
        self.with_leader_hint(vgroup, |known| {
            let proved = known.confirmed.filter(|(_, at)| at.elapsed() < 2 * PROBE_INTERVAL).map(|(dnode, _)| dnode);
            let likely = proved.or(known.last_tried.filter(|_| tried == 0)).filter(|dnode| dnodes.contains(dnode));
            known.last_tried = likely.or(Some(in_turn));
            known.last_tried
        })
    }

    /// Waits until a dnode other than `recipient` confirms that it leads the vgroup. The caller can then give up on its
    /// request to `recipient`. Confirmations from before this call do not count.
    ///
    /// This dnode has no replica of the vgroup, so it must poll the other dnodes to learn of a new leader.
    pub(super) async fn wait_for_other_leader(&self, vgroup: VgroupId, recipient: &Member) {
        let started_at = Instant::now();
        tokio::time::sleep(PROBE_INTERVAL).await;

        let mut probes = FuturesUnordered::new();
        loop {
            let (confirmed, is_due) = self.with_leader_hint(vgroup, |hint| {
                let is_due = hint.probed_at.is_none_or(|round| round.elapsed() >= PROBE_INTERVAL);
                hint.probed_at = if is_due { Some(Instant::now()) } else { hint.probed_at };
                (hint.confirmed, is_due)
            });
            if confirmed.is_some_and(|(dnode, at)| dnode != recipient.dnode && at >= started_at) {
                return;
            }

            if is_due {
                let others =
                    self.context.replica_hosts(vgroup).into_values().filter(|other| other.dnode != recipient.dnode);
                probes.extend(others.map(|other| self.probe_leader(vgroup, other)));
            }
            tokio::select! {
                biased;
                Some(()) = probes.next() => {}
                () = tokio::time::sleep(LEADER_CHECK_INTERVAL) => {}
            }
        }
    }

    /// Asks `member` to confirm that it leads a vgroup, and caches a positive result.
    async fn probe_leader(&self, vgroup: VgroupId, member: Member) {
        let probed_at = Instant::now();
        if let Ok(Response::Index(_)) =
            self.context.world.network.call(&member.endpoint, Request::Barrier(vgroup)).await
        {
            self.with_leader_hint(vgroup, |hint| {
                (hint.last_tried, hint.confirmed) = (Some(member.dnode), Some((member.dnode, probed_at)))
            });
        }
    }

    /// Returns the dnode that leads a vgroup, or `None` if the local replica knows of none.
    pub(crate) async fn find_leader(&self, vgroup: VgroupId) -> Result<Option<DnodeId>> {
        // Only a request corrects a guess among several replicas.
        if self.vnodes.replica(vgroup).is_none() && self.context.replica_hosts(vgroup).len() > 1 {
            self.call_leader(vgroup, &Request::Barrier(vgroup), self.context.deadline()).await?;
        }
        Ok(match self.vnodes.replica(vgroup) {
            Some(replica) => replica.group.leader(),
            None => self.leader_of(vgroup, 0),
        }
        .map(|leader| leader.dnode))
    }

    /// Waits until every vgroup of a database has a reachable leader. Each vgroup gets the full timeout, because a
    /// dnode opens its vnodes one at a time.
    pub(crate) async fn wait_for_leaders(&self, name: &str) -> Result<()> {
        let catalog = self.context.catalog();
        let Some(database) = catalog.database(name) else { return Ok(()) };
        for vgroup in &database.vgroups {
            let deadline = self.context.deadline();
            while !self.has_leader(*vgroup).await {
                if Instant::now() > deadline || self.vnodes.vnode_fault(*vgroup).is_some() {
                    return Err(self.no_leader_error(*vgroup).await);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }

    async fn has_leader(&self, vgroup: VgroupId) -> bool {
        if self.vnodes.replica(vgroup).is_some_and(|replica| replica.group.leader().is_some()) {
            return true;
        }
        let Some(member) = self.leader_of(vgroup, 0) else { return false };
        let response = self.context.world.network.call(&member.endpoint, Request::Barrier(vgroup)).await;
        matches!(response, Ok(Response::Index(_) | Response::NotLeader(Some(_))))
    }
}
