//! Exchanges the heartbeats of quiescent vgroups, batched into one request per peer dnode and heartbeat interval.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::VgroupId;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use super::VnodeManager;
use crate::peers::{Network, QuiescentHeartbeat, Request, Response};
use crate::raft::group::Group;
use crate::raft::quiescence::Quiescence;

/// The heartbeats of quiescent groups that go to one dnode.
#[derive(Default)]
struct HeartbeatBatch {
    heartbeats: Vec<QuiescentHeartbeat>,
    /// For each element of `heartbeats`, the state of the idle Raft leader that sends it and must be told the response.
    leaders: Vec<Arc<Quiescence>>,
}

impl HeartbeatBatch {
    /// Sends the batched heartbeats to one dnode, and tells each local Raft leader whether its heartbeat was accepted.
    /// A failed request is ignored here, because each leader's periodic check notices missing responses.
    async fn send(self, network: Arc<dyn Network>, endpoint: String) {
        let sent = Instant::now();
        let request = Request::QuietHeartbeats(self.heartbeats.clone());
        let Ok(Response::QuietHeartbeats(answers)) = network.call(&endpoint, request).await else { return };
        for ((leader, heartbeat), accepted) in self.leaders.iter().zip(self.heartbeats).zip(answers) {
            if accepted {
                leader.record_acceptance(heartbeat.replica, sent);
            } else {
                leader.wake_leader();
            }
        }
    }
}

impl VnodeManager {
    /// Sends the heartbeats of quiescent groups until shutdown.
    pub(crate) async fn send_heartbeats(self: Arc<Self>) {
        let mut round = tokio::time::interval(Duration::from_millis(self.context.settings.heartbeat_ms.max(1)));
        round.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut requests = JoinSet::new();
        while self.context.unless_stopping(round.tick()).await.is_some() {
            while requests.try_join_next().is_some() {}
            for (endpoint, batch) in self.poll_groups() {
                let request = batch.send(self.context.world.network.clone(), endpoint);
                requests.spawn(supervisor::run_critical("heartbeats", request));
            }
        }
        requests.shutdown().await;
    }

    /// Runs the periodic idleness check of every Raft group on this dnode. Returns the heartbeats that leaders of idle
    /// (quiescent) groups must send, grouped by destination endpoint.
    fn poll_groups(&self) -> BTreeMap<String, HeartbeatBatch> {
        let now = Instant::now();
        let mut batches: BTreeMap<String, HeartbeatBatch> = BTreeMap::new();
        let mut poll = |group: &Group| {
            // The mnode group never becomes quiescent, because its heartbeats show which dnodes are online.
            let allowed = group.id != VgroupId::MNODE;
            group.quiescence.poll(now, allowed, |replica, member, last| {
                let batch = batches.entry(member.endpoint.clone()).or_default();
                batch.heartbeats.push(QuiescentHeartbeat { group: group.id, replica, last });
                batch.leaders.push(Arc::clone(&group.quiescence));
            });
        };
        poll(&self.context.mnode);
        self.replicas.read().values().for_each(|replica| poll(&replica.group));
        self.witnesses.read().values().for_each(|witness| poll(&witness.group));
        batches
    }

    /// Responds to another dnode's heartbeats for quiescent groups, reporting for each whether it was accepted.
    pub(crate) fn handle_heartbeats(&self, heartbeats: &[QuiescentHeartbeat]) -> Response {
        let answer = |heartbeat: &QuiescentHeartbeat| {
            let accepts =
                |group: &Group| group.replica == heartbeat.replica && group.accept_quiescent_heartbeat(heartbeat.last);
            self.replica(heartbeat.group).is_some_and(|replica| accepts(&replica.group))
                || self.witness(heartbeat.group).is_some_and(|witness| accepts(&witness.group))
        };
        Response::QuietHeartbeats(heartbeats.iter().map(answer).collect())
    }
}
