//! Another replica leads instead of this one: because this one stops, or because somebody wants it so.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use model::catalog::is_witness;
use openraft::raft::VoteRequest;

use super::group::Group;
use super::types::{Types, Vote, log_id};

/// Entries that a voter may lack and still be handed the leadership.
const LAG_ENTRIES_MAX: u64 = 64;

/// Between two attempts to step down.
const STEP_DOWN_AGAIN: Duration = Duration::from_millis(50);

impl Group {
    /// Before this replica stops: if it leads, has another voter lead, so that nobody waits for an election. Gives up after
    /// `limit`; then they elect one.
    pub(crate) async fn hand_over(&self, limit: Duration) {
        if self.alone() || !self.is_leader() {
            return;
        }
        let ready = self.caught_up(LAG_ENTRIES_MAX);
        let able = |voter: &u64| *voter != self.replica && !is_witness(*voter) && ready.contains(voter);
        let Some(heir) = self.voters().into_iter().find(able) else { return };
        if self.transfer(heir).await.is_ok() {
            let follows = |metrics: &openraft::RaftMetrics<Types>| metrics.current_leader != Some(self.replica);
            let _ = self.raft.wait(Some(limit)).metrics(follows, "hand over").await;
        }
    }

    /// Asks another replica to lead. From then on this one refuses everything.
    pub(crate) async fn transfer(&self, to: u64) -> io::Result<()> {
        self.quiescence.wake_leader();
        self.raft.trigger().transfer_leader(to).await.map_err(io::Error::other)
    }

    /// Has another replica lead that stays in the group. Fails if it does not within a lease: then the others may elect one, and
    /// this one stands for election too. That goes on if the caller does not wait for it.
    pub(crate) async fn lead_instead(self: &Arc<Self>, heir: u64) -> io::Result<()> {
        let Some(term) = self.leading_term() else { return Err(io::Error::other("this replica does not lead")) };
        let group = Arc::clone(self);
        let handing_over = tokio::spawn(async move {
            group.transfer(heir).await?;
            let leads = |metrics: &openraft::RaftMetrics<Types>| metrics.current_leader == Some(heir);
            if group.raft.wait(Some(group.lease)).metrics(leads, "hand over").await.is_ok() {
                return Ok(());
            }
            group.take_back(term, heir).await?;
            let what = format!("replica {heir} of {} does not take over the leadership", group.id);
            Err(io::Error::new(io::ErrorKind::TimedOut, what))
        });
        handing_over.await.map_err(io::Error::other)?
    }

    /// Ends a hand-over that has come to nothing. openraft lets a leader that hands over do nothing else until it is deposed,
    /// and a leader does not stand for election. So this one votes for the heir, as it would if it were asked to, which deposes
    /// it, and then campaigns like any follower. Should the heir have been elected unheard, that is refused as it must be.
    async fn take_back(&self, term: u64, heir: u64) -> io::Result<()> {
        #[cfg(test)]
        if crate::tests::simulation::rules::Rule::HandOversEnd.is_broken() {
            return Ok(());
        }
        while self.leading_term() == Some(term) {
            let last_log_id = self.last().map(log_id);
            let asked = VoteRequest { vote: Vote::new(term + 1, heir), last_log_id, leadership_transfer: true };
            self.raft.vote(asked).await.map_err(io::Error::other)?;
            self.campaign().await?;
            tokio::time::sleep(STEP_DOWN_AGAIN).await;
        }
        Ok(())
    }
}
