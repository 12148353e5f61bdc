//! Forces a new membership on a Raft group by writing directly to its log while the group is not running.
//!
//! This makes one replica the only voter when no other replica is left, so no agreement is needed. The replica gets a
//! new term that is higher than any in its log. All existing entries are kept, because this log holds all committed
//! entries that still exist.

use std::collections::BTreeMap;
use std::io;

use model::options::FsyncPolicy;
use openraft::storage::RaftLogStorage;
use storage::Halt;
use storage::wal::{Position, Record};

use super::log_store::{LogStore, MEMBERSHIP};
use super::types::{Entry, Member, Vote, encode_initial_membership};

impl LogStore {
    /// Appends a membership entry that makes `replica` the only member of the group. `applied` is the last entry in the
    /// state machine, which may be after the end of the log.
    pub(crate) async fn force_single_voter(
        &self,
        replica: u64,
        member: Member,
        applied: Option<Position>,
    ) -> io::Result<()> {
        let position = self.next_term_position(replica, applied)?;
        self.save_vote_for(position).await?;
        if let Some(applied) =
            applied.filter(|applied| self.last_position().is_none_or(|end| end.index < applied.index))
        {
            self.log().purge(applied)?;
        }

        let payload = encode_initial_membership(BTreeMap::from([(replica, member)]));
        let records = vec![Record { position, kind: MEMBERSHIP, payload }];
        let (sender, written) = tokio::sync::oneshot::channel();
        let on_persisted = Box::new(move |result| drop(sender.send(result)));
        self.log().append(records, FsyncPolicy::Always, on_persisted).await;
        Ok(written.await.unwrap_or(Err(Halt::Closed))?)
    }

    /// Saves a Raft vote for the term and node of `position`. Call this before appending an entry at that position,
    /// because the log must never contain a term above that of the saved vote.
    pub(crate) async fn save_vote_for(&self, position: Position) -> io::Result<()> {
        self.clone().save_vote(&Vote::new(position.term, position.node)).await
    }

    /// Purges the log through `position`, which a snapshot covers, and syncs.
    pub(crate) async fn purge_through(&self, position: Position) -> io::Result<()> {
        self.log().purge(position)?;
        self.sync().await
    }

    /// Returns the position for a forced log entry: the index after both the end of the log and `applied`, in a new
    /// term with `replica` as the leader.
    pub(crate) fn next_term_position(&self, replica: u64, applied: Option<Position>) -> io::Result<Position> {
        let last = self.last_position().into_iter().chain(applied).max_by_key(|position| position.index);
        let voted = self.vote()?.map_or(0, |vote| vote.leader_id.term);
        let term = voted.max(last.map_or(0, |last| last.term)) + 1;
        Ok(Position { term, node: replica, index: last.map_or(0, |last| last.index + 1) })
    }

    /// Reads all entries after `applied`. Fails if some of them have been purged.
    pub(crate) fn entries_after(&self, applied: Option<Position>) -> io::Result<Vec<Entry>> {
        let from = applied.map_or(0, |applied| applied.index + 1);
        if self.log().state().purged.is_some_and(|purged| purged.index >= from) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("log entry {from} is still needed but has been purged"),
            ));
        }
        self.read(from, u64::MAX, usize::MAX)
    }

    /// Returns the position of the last entry, even if it has been purged.
    pub(crate) fn last_position(&self) -> Option<Position> {
        let state = self.log().state();
        state.last.or(state.purged)
    }
}
