//! Who leads a vgroup that has no replica on this dnode. Nobody tells it: it remembers whom it asked last, and asks the others
//! while that one is slow. A dnode that has vanished without a word would else be waited for until it counts as silent.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use model::{DnodeId, VgroupId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{LOOK_AFTER_LEADER, Plane};
use crate::peers::{Request, Response};
use crate::raft::types::Member;

/// How long an answer takes before the other replicas are asked whether they lead, and between two such rounds.
const ASK_AROUND: Duration = Duration::from_millis(200);

/// What is known of the leader of one vgroup.
#[derive(Default)]
struct Known {
    /// Who was asked last: whoever is refused goes on to the next, so in the end the leader.
    asked: Option<DnodeId>,
    /// Who has last proved that it leads, and when it was asked to.
    proved: Option<(DnodeId, Instant)>,
    /// When the last round began: all who wait share one.
    round: Option<Instant>,
}

/// What is known of the leaders of vgroups.
#[derive(Default)]
pub(crate) struct Leaders(Mutex<BTreeMap<VgroupId, Known>>);

impl Plane {
    fn known<T>(&self, vgroup: VgroupId, work: impl FnOnce(&mut Known) -> T) -> T {
        let mut all = self.node.leaders.0.lock();
        if !all.contains_key(&vgroup) {
            let catalog = self.node.catalog();
            all.retain(|known, _| catalog.vgroups.contains_key(known));
        }
        work(all.entry(vgroup).or_default())
    }

    /// Which of the `dnodes` of a vgroup to ask, after so many were `tried`.
    pub(super) fn guess(&self, vgroup: VgroupId, dnodes: &[DnodeId], tried: usize) -> Option<DnodeId> {
        let in_turn = *dnodes.get(tried % dnodes.len().max(1))?;
        self.known(vgroup, |known| {
            let proved = known.proved.filter(|(_, at)| at.elapsed() < 2 * ASK_AROUND).map(|(dnode, _)| dnode);
            let likely = proved.or(known.asked.filter(|_| tried == 0)).filter(|dnode| dnodes.contains(dnode));
            known.asked = likely.or(Some(in_turn));
            known.asked
        })
    }

    /// Returns when another dnode than `asked` has proved since the call that it leads a vgroup which has no replica here.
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
                let others = self.node.carriers(vgroup).into_values().filter(|other| other.dnode != asked.dnode);
                questions.extend(others.map(|other| self.prove(vgroup, other)));
            }
            tokio::select! {
                biased;
                Some(()) = questions.next() => {}
                () = tokio::time::sleep(LOOK_AFTER_LEADER) => {}
            }
        }
    }

    /// Notes it if `member` leads a vgroup.
    async fn prove(&self, vgroup: VgroupId, member: Member) {
        let asked = Instant::now();
        if let Ok(Response::Index(_)) = self.node.world.network.call(&member.endpoint, Request::Barrier(vgroup)).await {
            self.known(vgroup, |known| (known.asked, known.proved) = (Some(member.dnode), Some((member.dnode, asked))));
        }
    }
}
