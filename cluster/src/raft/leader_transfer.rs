//! Transfers leadership to another replica.

use std::collections::BTreeMap;
use std::io;

use model::catalog::is_witness;

use super::group::Group;
use super::types::{Member, Types};

/// The maximum lag, in entries, of a voter that may receive the leadership.
const LAG_ENTRIES_MAX: u64 = 64;

impl Group {
    /// Returns the caught-up voters to which this replica can transfer the leadership, if it has it.
    pub(crate) fn list_successors(&self) -> BTreeMap<u64, Member> {
        let ready = &self.caught_up_replicas(LAG_ENTRIES_MAX) & &self.voters();
        let mut members = self.members();
        members.retain(|replica, _| *replica != self.replica && !is_witness(*replica) && ready.contains(replica));
        members
    }

    /// Starts a leader transfer to replica `to`. From then on, this replica rejects all requests.
    pub(crate) async fn start_transfer(&self, to: u64) -> io::Result<()> {
        if self.is_unsynced() {
            // It may not campaign, so it could not recover from a failed transfer.
            return Err(io::Error::other("the leader is still recovering from a power failure"));
        }
        self.quiescence.wake_leader();
        self.raft.trigger().transfer_leader(to).await.map_err(io::Error::other)
    }

    /// Transfers leadership to replica `heir` and waits for it to take over. `heir` must stay in the group.
    ///
    /// Fails if that takes longer than one leader lease. This replica then campaigns after its election timeout.
    pub(crate) async fn transfer_leadership(&self, heir: u64) -> io::Result<()> {
        if !self.is_leader() {
            return Err(io::Error::other("this replica is not the leader"));
        }
        self.start_transfer(heir).await?;
        let leads = |metrics: &openraft::RaftMetrics<Types>| metrics.current_leader == Some(heir);
        self.raft.wait(Some(self.lease)).metrics(leads, "leader transfer").await.map(drop).map_err(|_| {
            let what = format!("leader transfer to replica {heir} of {} timed out", self.id);
            io::Error::new(io::ErrorKind::TimedOut, what)
        })
    }
}
