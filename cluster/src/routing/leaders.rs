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

use super::{LOOK_AFTER_LEADER, Router};
use crate::peers::{Request, Response};
use crate::raft::types::Member;

/// The maximum time that a response may take before the other replicas are probed for leadership. This is also the
/// interval between probes.
const ASK_AROUND: Duration = Duration::from_millis(200);

/// The cached information about the leader of one vgroup.
#[derive(Default)]
struct Known {
    /// The dnode that was contacted last. A rejected request moves on to the next dnode, so this ends up being the
    /// leader.
    asked: Option<DnodeId>,
    /// The dnode that last confirmed its leadership, and the time at which it was probed.
    proved: Option<(DnodeId, Instant)>,
    /// The start of the last round of probes, which all waiting requests share.
    round: Option<Instant>,
}

/// A cache of the likely leader of each vgroup that has no replica on this dnode.
#[derive(Default)]
pub(super) struct Leaders(Mutex<BTreeMap<VgroupId, Known>>);

impl Router {
    fn known<T>(&self, vgroup: VgroupId, work: impl FnOnce(&mut Known) -> T) -> T {
        let mut all = self.leaders.0.lock();
        if !all.contains_key(&vgroup) {
            let catalog = self.context.catalog();
            all.retain(|known, _| catalog.vgroups.contains_key(known));
        }
        work(all.entry(vgroup).or_default())
    }

    /// Chooses which of a vgroup's `dnodes` to contact, after `tried` earlier attempts.
    pub(super) fn guess(&self, vgroup: VgroupId, dnodes: &[DnodeId], tried: usize) -> Option<DnodeId> {
        let in_turn = *dnodes.get(tried % dnodes.len().max(1))?;
        self.known(vgroup, |known| {
            let proved = known.proved.filter(|(_, at)| at.elapsed() < 2 * ASK_AROUND).map(|(dnode, _)| dnode);
            let likely = proved.or(known.asked.filter(|_| tried == 0)).filter(|dnode| dnodes.contains(dnode));
            known.asked = likely.or(Some(in_turn));
            known.asked
        })
    }

    /// Waits until a dnode other than `asked` confirms, after this call, that it leads a vgroup without a local
    /// replica.
    pub(super) async fn led_by_another(&self, vgroup: VgroupId, asked: &Member) {
        let begun = Instant::now();
        tokio::time::sleep(ASK_AROUND).await;
        let mut questions = FuturesUnordered::new();
        loop {
            let (proved, due) = self.known(vgroup, |known| {
                let due = known.round.is_none_or(|round| round.elapsed() >= ASK_AROUND);
                known.round = if due { Some(Instant::now()) } else { known.round };
                (known.proved, due)
            });
            if proved.is_some_and(|(dnode, at)| dnode != asked.dnode && at >= begun) {
                return;
            }
            if due {
                let others = self.context.carriers(vgroup).into_values().filter(|other| other.dnode != asked.dnode);
                questions.extend(others.map(|other| self.prove(vgroup, other)));
            }
            tokio::select! {
                biased;
                Some(()) = questions.next() => {}
                () = tokio::time::sleep(LOOK_AFTER_LEADER) => {}
            }
        }
    }

    /// Asks `member` to confirm that it leads a vgroup, and caches a positive result.
    async fn prove(&self, vgroup: VgroupId, member: Member) {
        let asked = Instant::now();
        if let Ok(Response::Index(_)) =
            self.context.world.network.call(&member.endpoint, Request::Barrier(vgroup)).await
        {
            self.known(vgroup, |known| (known.asked, known.proved) = (Some(member.dnode), Some((member.dnode, asked))));
        }
    }

    /// Waits until every vgroup of a database has a reachable leader. Each vgroup gets the full timeout, because a
    /// dnode opens its vnodes one at a time.
    pub(crate) async fn wait_for_leaders(&self, name: &str) -> Result<()> {
        let catalog = self.context.catalog();
        let Some(database) = catalog.database(name) else { return Ok(()) };
        for vgroup in &database.vgroups {
            let deadline = self.context.deadline();
            while !self.led(*vgroup).await {
                if Instant::now() > deadline || self.vnodes.broken(*vgroup).is_some() {
                    return Err(self.no_leader(*vgroup).await);
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }

    async fn led(&self, vgroup: VgroupId) -> bool {
        if let Some(replica) = self.vnodes.replica(vgroup) {
            return replica.group.leader().is_some();
        }
        let Some(member) = self.leader_of(vgroup, 0) else { return false };
        let asked = self.context.world.network.call(&member.endpoint, Request::Barrier(vgroup)).await;
        matches!(asked, Ok(Response::Index(_) | Response::NotLeader(Some(_))))
    }
}
