//! Proposes entries to a Raft group and waits for their results.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::leader_id_adv::LeaderId;
use tokio::time::Instant;

use super::{Group, PendingProposal, ProposeError};
use crate::raft::types::{ApplyResult, Command, GuardingResponder};

impl Group {
    /// Proposes a log entry. The proposals of one caller keep their order. An error means that nothing was proposed.
    pub(crate) async fn propose(&self, command: Bytes) -> Result<PendingProposal, ProposeError> {
        self.wake_for_write().await?;
        let (responder, answer) = GuardingResponder::new(());
        match self.raft.client_write_ff(Command(command), Some(responder)).await {
            Ok(()) => Ok(PendingProposal(answer)),
            Err(fatal) => Err(ProposeError::Stopped(fatal.to_string())),
        }
    }

    /// Proposes an entry that is appended only if this replica still leads in `term`. `guard` is dropped when the entry
    /// has been applied or abandoned, even if nobody waits for it.
    pub(crate) async fn propose_in_term(
        &self,
        command: Bytes,
        term: u64,
        guard: impl Send + 'static,
    ) -> Result<PendingProposal, ProposeError> {
        self.wake_for_write().await?;
        let (responder, answer) = GuardingResponder::new(guard);
        let leader = LeaderId { term, node_id: self.replica };
        let request = self.raft.write(Command(command)).responder(responder).with_leader(leader);
        request.await.map_err(|fatal| ProposeError::Stopped(fatal.to_string()))?;
        Ok(PendingProposal(answer))
    }

    /// Waits for the result of a proposal, and returns its log index and the state machine's answer.
    ///
    /// A slow proposal is awaited past `deadline` as long as a quorum responds. Without a quorum the wait could last
    /// forever, so after `deadline` it fails with [`ProposeError::Unknown`].
    pub(crate) async fn await_proposal(
        &self,
        pending: PendingProposal,
        deadline: Instant,
    ) -> Result<(u64, ApplyResult), ProposeError> {
        let mut answer = std::pin::pin!(pending.wait());
        let mut next_check = deadline;
        loop {
            match tokio::time::timeout_at(next_check, &mut answer).await {
                // Do not acknowledge: the final archive segment contains only what was applied before the shutdown
                // began.
                Ok(Ok(_)) if self.stopping.load(Ordering::Acquire) => {
                    return Err(ProposeError::Unknown("the replica has stopped".to_owned()));
                }
                Ok(answer) => return answer,
                Err(_) if self.has_quorum_contact() => next_check = Instant::now() + self.lease,
                Err(_) => return Err(ProposeError::Unknown("no quorum of the replicas is reachable".to_owned())),
            }
        }
    }

    /// Returns whether this replica is the leader and a quorum has responded recently.
    fn has_quorum_contact(&self) -> bool {
        let metrics = self.raft.metrics();
        let acked = metrics.borrow_watched().last_quorum_acked;
        self.is_sole_voter() || acked.is_some_and(|acked| openraft::Instant::elapsed(&*acked) < self.lease * 2)
    }
}

impl PendingProposal {
    /// Waits for the proposal's log index and the state machine's answer.
    pub(crate) async fn wait(self) -> Result<(u64, ApplyResult), ProposeError> {
        match self.0.await {
            Ok(Ok(response)) => Ok((response.log_id.index, response.data)),
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Err(ProposeError::NotLeader(forward.leader_node)),
            Ok(Err(error)) => Err(ProposeError::Unknown(error.to_string())),
            Err(_) => Err(ProposeError::Unknown("the replica stopped before the entry was applied".to_owned())),
        }
    }
}
