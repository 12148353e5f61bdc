//! Transfers leadership to another replica, either before this replica stops or on request.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::is_witness;
use openraft::raft::VoteRequest;

use super::group::Group;
use super::types::{Types, Vote, log_id};
use crate::world::spawn_task;

/// The maximum lag, in entries, of a voter that may receive the leadership.
const LAG_ENTRIES_MAX: u64 = 64;

/// The interval between a leader's attempts to step down after a failed leader transfer.
const STEP_DOWN_RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Group {
    /// Transfers leadership to a caught-up voter before this replica stops, so that the group does not wait for an
    /// election. Gives up after `limit`, in which case the group elects a leader as usual.
    pub(crate) async fn transfer_before_stop(&self, limit: Duration) {
        if self.is_sole_voter() || !self.is_leader() {
            return;
        }
        let ready = self.caught_up_replicas(LAG_ENTRIES_MAX);
        let able = |voter: &u64| *voter != self.replica && !is_witness(*voter) && ready.contains(voter);
        let Some(heir) = self.voters().into_iter().find(able) else { return };
        if self.start_transfer(heir).await.is_ok() {
            let follows = |metrics: &openraft::RaftMetrics<Types>| metrics.current_leader != Some(self.replica);
            let _ = self.raft.wait(Some(limit)).metrics(follows, "leader transfer").await;
        }
    }

    /// Starts a leader transfer to replica `to`. From then on, this replica rejects all requests.
    pub(crate) async fn start_transfer(&self, to: u64) -> io::Result<()> {
        self.quiescence.wake_leader();
        self.raft.trigger().transfer_leader(to).await.map_err(io::Error::other)
    }

    /// Transfers leadership to replica `heir` and waits for it to take over. `heir` must stay in the group.
    ///
    /// If that takes longer than one leader lease, aborts the transfer and fails. Any replica, including this one, may
    /// then campaign. The work runs in its own task, so it finishes even if the caller stops waiting.
    pub(crate) async fn transfer_leadership(self: &Arc<Self>, heir: u64) -> io::Result<()> {
        let Some(term) = self.leading_term() else { return Err(io::Error::other("this replica is not the leader")) };
        let group = Arc::clone(self);
        let handing_over = spawn_task(async move {
            group.start_transfer(heir).await?;
            let leads = |metrics: &openraft::RaftMetrics<Types>| metrics.current_leader == Some(heir);
            if group.raft.wait(Some(group.lease)).metrics(leads, "leader transfer").await.is_ok() {
                return Ok(());
            }
            group.abort_transfer(term, heir).await?;
            let what = format!("leader transfer to replica {heir} of {} timed out", group.id);
            Err(io::Error::new(io::ErrorKind::TimedOut, what))
        });
        handing_over.await.map_err(io::Error::other)?
    }

    /// Aborts a leader transfer that has failed.
    ///
    /// In openraft, a leader that has started a transfer is stuck until it steps down. It cannot even campaign. So this
    /// replica sends itself a vote request in the name of `heir`. Granting that vote makes it a follower, and it then
    /// campaigns. If `heir` was in fact elected, the campaign fails.
    async fn abort_transfer(&self, term: u64, heir: u64) -> io::Result<()> {
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::FailedTransfersAbort.is_broken() {
            return Ok(());
        }
        while self.leading_term() == Some(term) {
            let last_log_id = self.last_position().map(log_id);
            let asked = VoteRequest { vote: Vote::new(term + 1, heir), last_log_id, leadership_transfer: true };
            self.raft.vote(asked).await.map_err(io::Error::other)?;
            self.campaign().await?;
            tokio::time::sleep(STEP_DOWN_RETRY_INTERVAL).await;
        }
        Ok(())
    }
}
