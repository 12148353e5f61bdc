//! Moves all leaders away from a dnode that is about to stop, is too slow or has a full disk, and from an arbitrator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::{DnodeId, Result, error};
use tokio::time::timeout;

use crate::context::{DnodeContext, DnodeState, Fitness};
use crate::local_storage::LocalStorage;
use crate::locks::LockService;
use crate::peers::{DnodeReport, PeerStatus};
use crate::raft::group::Group;
use crate::raft::types::Member;
use crate::vnodes::VnodeManager;

/// The time after which a dnode that has not reported its status becomes the last choice for a leader.
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);
/// The same for a dnode that is slow itself, and may be late to read the responses.
const SLOW_STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for transferring one group and its locks. After it, the group elects a leader as usual.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Transfers the leadership of this dnode's groups, and spreads it evenly over the other dnodes.
pub(crate) struct LeaderHandoff {
    pub(crate) locks: Arc<LockService>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) storage: Arc<LocalStorage>,
    pub(crate) context: Arc<DnodeContext>,
}

/// Why a dnode hands over its groups, which decides who may take them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// It stops or has stalled, so even an arbitrator or a dnode that is slow to respond is better.
    Leaving,
    /// It still serves reads and deletes, so it yields only to a dnode that is known to have space.
    FullDisk,
    /// It yields only to a dnode that is sound, because all of them may be overloaded.
    Slow,
    /// It cannot run the jobs of the mnodes' leader, which even a dnode with a full disk can.
    Arbitrator,
}

/// A dnode that could take over groups.
struct Successor {
    response: Result<(PeerStatus, DnodeReport)>,
    leaders: usize,
}

impl LeaderHandoff {
    /// Transfers every group that this dnode leads and that has a caught-up voter elsewhere.
    pub(crate) async fn transfer_all(&self) {
        self.transfer_groups(Reason::Leaving).await;
    }

    /// Transfers every group that has a caught-up voter on a dnode that `reason` accepts.
    async fn transfer_groups(&self, reason: Reason) {
        let vgroups = self.vnodes.replicas().into_iter().map(|replica| replica.group.clone());
        let groups: Vec<Arc<Group>> = vgroups.chain([self.context.mnode.clone()]).collect();
        let candidates = groups.iter().flat_map(|group| group.list_successors().into_values());
        let candidates: BTreeMap<DnodeId, Member> = candidates.map(|member| (member.dnode, member)).collect();
        let requests: Vec<_> = candidates.values().map(|member| self.ask_successor(member, reason)).collect();
        let mut successors = join_all(requests).await.into_iter().collect();

        let mut transfers = Vec::new();
        for group in &groups {
            let chosen = self.choose_successor(group, reason, &mut successors);
            transfers.extend(chosen.map(|replica| timeout(TRANSFER_TIMEOUT, self.transfer(group, replica))));
        }
        join_all(transfers).await;
    }

    async fn ask_successor(&self, member: &Member, reason: Reason) -> (DnodeId, Successor) {
        let limit = if reason == Reason::Slow { SLOW_STATUS_TIMEOUT } else { STATUS_TIMEOUT };
        let response = timeout(limit, self.context.fetch_report(&member.endpoint)).await;
        let response = response.unwrap_or_else(|_| Err(error!(CannotConnectNow, "{member} is slow to respond")));
        let vnodes = response.iter().flat_map(|(status, _)| &status.vnodes);
        let leaders = vnodes.filter(|vnode| vnode.role == "leader").count();
        (member.dnode, Successor { response, leaders })
    }

    /// Returns the replica on the dnode with the fewest leaders, preferably in the database's leader zone.
    fn choose_successor(
        &self,
        group: &Group,
        reason: Reason,
        successors: &mut BTreeMap<DnodeId, Successor>,
    ) -> Option<u64> {
        let catalog = self.context.catalog();
        let database = catalog.vgroups.get(&group.id).map(|vgroup| vgroup.database);
        let rank = |(replica, Member { dnode, .. })| {
            let Successor { response, leaders } = successors.get(&dnode)?;
            let is_remote = database.is_some_and(|database| catalog.is_outside_leader_zone(database, dnode));
            let fitness = Fitness::assess(response, group.id);
            let is_arbitrator = catalog.dnodes.get(&dnode).is_some_and(|dnode| dnode.is_arbitrator());
            let is_accepted = match reason {
                Reason::Leaving => fitness <= Fitness::Unknown,
                _ if is_arbitrator => false,
                Reason::FullDisk => fitness <= Fitness::Recovering,
                Reason::Slow => fitness == Fitness::Fit,
                Reason::Arbitrator => response.as_ref().is_ok_and(|(status, _)| status.can_lead(group.id)),
            };
            is_accepted.then_some((fitness, is_arbitrator, is_remote, *leaders, dnode, replica))
        };
        let (.., dnode, replica) = group.list_successors().into_iter().filter_map(rank).min()?;
        successors.get_mut(&dnode)?.leaders += 1;
        Some(replica)
    }

    async fn transfer(&self, group: &Group, successor: u64) {
        let has_locks = self.vnodes.replica(group.id).is_some_and(|replica| replica.current_locks().is_some());
        if let Err(error) = group.transfer_leadership(successor).await {
            tracing::info!(group = %group.id, %error, "could not transfer the leadership");
        } else if has_locks && let Err(error) = self.locks.prompt_handover(group.id).await {
            tracing::info!(group = %group.id, %error, "could not hand over the locks");
        }
    }

    /// Keeps leaders away from this dnode whenever another is better suited to lead, until shutdown.
    pub(crate) async fn step_down_while_unfit(self: Arc<Self>) {
        while self.context.sleep_unless_stopping(self.context.job_interval() / 2).await {
            let reason = match () {
                () if self.context.state() == DnodeState::Stalled => Reason::Leaving,
                () if self.context.is_arbitrator() => Reason::Arbitrator,
                () if self.storage.space.is_full() => Reason::FullDisk,
                () if self.context.describe_slowness().is_some() => Reason::Slow,
                () => continue,
            };
            if reason != Reason::Arbitrator {
                self.context.give_way();
            }
            self.transfer_groups(reason).await;
        }
    }
}
