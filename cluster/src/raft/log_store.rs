//! Implements openraft's log storage on one [`GroupLog`] of the shared write-ahead log.
//!
//! An entry counts as persisted according to the database's sync policy: after the write at WAL_LEVEL 1, and after the
//! sync at WAL_LEVEL 2 with period 0. Votes are always synced. `crate::unsynced_marker` handles the entries that
//! a power loss can remove.
//!
//! Entries that openraft has purged may be retained for readers of the log; see [`LogStore::trim`].

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{Stream, StreamExt};
use model::VgroupId;
use model::options::FsyncPolicy;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, RwLock};
use storage::Halt;
use storage::wal::{GroupLog, Position, Record, Wal};

use super::messages::Encoded;
use super::types::{Command, Entry, LogId, Membership, Types, Vote, log_id, position};

/// The maximum payload bytes that one read of the log loads into memory.
const READ_BYTES_MAX: usize = 8 << 20;

/// The maximum payload bytes in one replication message, unless a single entry is larger. Smaller messages mean that
/// less is resent after a broken connection.
const SEND_BYTES_MAX: usize = 1 << 20;

/// The [`Record::kind`] of an entry without a payload, such as the one that a new leader appends.
const BLANK: u8 = 0;
/// The [`Record::kind`] of an entry that holds a command for the state machine.
pub(crate) const NORMAL: u8 = 1;
/// The [`Record::kind`] of an entry that changes the Raft group's membership.
pub(super) const MEMBERSHIP: u8 = 2;

/// The Raft log of one group. Clones share the same log.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    wal: Wal,
    log: GroupLog,
    policy: Arc<RwLock<FsyncPolicy>>,
    /// The index of the last entry that all log consumers, such as the WAL archiver, have processed. Later entries are
    /// retained for them.
    reader_watermark: Arc<AtomicU64>,
    retention: Arc<Mutex<LogRetention>>,
}

/// Tracks the entries that are retained although Raft no longer needs them.
#[derive(Debug, Default)]
struct LogRetention {
    /// The last entry that openraft has asked to purge. Entries up to it may still be on disk for consumers such as the
    /// WAL archiver.
    raft_purged: Option<Position>,
    /// The reference count for the guards of [`LogStore::block_purge`]. Nothing is purged while a guard exists.
    holds: Arc<()>,
}

impl LogStore {
    /// Opens the log of group `id`. `policy` determines when an entry counts as persisted.
    pub(crate) fn open(wal: &Wal, id: VgroupId, policy: FsyncPolicy) -> Result<Self, Halt> {
        let policy = Arc::new(RwLock::new(policy));
        let reader_watermark = Arc::new(AtomicU64::new(u64::MAX));
        Ok(Self { wal: wal.clone(), log: wal.group(id)?, policy, reader_watermark, retention: Arc::default() })
    }

    /// Makes the log retain the entries that consumers such as the WAL archiver still need. `reader_watermark` is the
    /// shared index of the last entry that all of them have processed.
    pub(crate) fn with_reader_watermark(self, reader_watermark: Arc<AtomicU64>) -> Self {
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::LogIsKeptForReaders.is_broken() {
            return self;
        }
        Self { reader_watermark, ..self }
    }

    /// Prevents purging until the returned guard is dropped.
    pub(crate) fn block_purge(&self) -> Arc<()> {
        Arc::clone(&self.retention.lock().holds)
    }

    /// Purges the entries that neither Raft nor a log consumer, such as the WAL archiver, needs. Returns the number of
    /// entries that remain only for such consumers.
    pub(crate) fn trim(&self) -> Result<u64, Halt> {
        let retention = self.retention.lock();
        let Some(unneeded) = retention.raft_purged else { return Ok(0) };
        let upto = match self.log.position_at(unneeded.index) {
            // A snapshot has replaced this log. Purge regardless of readers, so that the log has no gap.
            found if found != Some(unneeded) => Some(unneeded),
            _ if Arc::strong_count(&retention.holds) > 1 => None,
            _ => self.log.position_at(self.reader_watermark.load(Ordering::Acquire).min(unneeded.index)),
        };

        let purged = || self.log.state().purged.map(|purged| purged.index);
        if let Some(upto) = upto.filter(|upto| Some(upto.index) > purged()) {
            self.log.purge(upto)?;
        }
        Ok(unneeded.index.saturating_sub(purged().unwrap_or(0)))
    }

    /// Purges all entries that Raft no longer needs, even those that a consumer such as the WAL archiver has not read
    /// yet.
    pub(crate) fn purge_retained(&self) -> Result<(), Halt> {
        self.retention.lock().raft_purged.map_or(Ok(()), |unneeded| self.log.purge(unneeded))
    }

    /// Syncs the log. Fails if the synced log does not reach `position`.
    pub(crate) async fn sync_until(&self, position: Position) -> io::Result<()> {
        self.wal.sync().await?;
        if self.log.synced() < Some(position) {
            return Err(io::Error::other(format!("cannot sync the Raft log up to entry {position}: it ends earlier")));
        }
        Ok(())
    }

    /// Makes all log writes so far durable.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        Ok(self.wal.sync().await?)
    }

    /// Sets the sync policy for later appends, after ALTER DATABASE has changed WAL_LEVEL or WAL_FSYNC_PERIOD.
    pub(crate) fn set_policy(&self, policy: FsyncPolicy) {
        *self.policy.write() = policy;
    }

    /// Durably saves an encoded vote, in the form that [`GroupState::vote`] returns.
    ///
    /// [`GroupState::vote`]: storage::wal::GroupState::vote
    pub(crate) async fn save_encoded_vote(&self, vote: bytes::Bytes) -> io::Result<()> {
        let (sender, saved) = tokio::sync::oneshot::channel();
        self.log.save_vote(vote, Box::new(move |result| drop(sender.send(result))));
        saved.await.unwrap_or(Err(Halt::Closed)).map_err(io::Error::from)
    }

    /// Returns the underlying group log.
    pub(crate) fn log(&self) -> &GroupLog {
        &self.log
    }

    /// Returns the saved vote, if there is one.
    pub(super) fn vote(&self) -> io::Result<Option<Vote>> {
        self.log.state().vote.map(|bytes| Vote::decode(&bytes)).transpose()
    }

    /// Reads the entries in `from..to`, up to about `bytes_max` bytes of payload.
    pub(super) fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let records = self.log.read(from..to, bytes_max).map_err(io::Error::from)?;
        records.into_iter().map(record_to_entry).collect()
    }
}

fn entry_to_record(entry: Entry) -> Record {
    let (kind, payload) = match entry.payload {
        EntryPayload::Blank => (BLANK, bytes::Bytes::new()),
        EntryPayload::Normal(Command(payload)) => (NORMAL, payload),
        EntryPayload::Membership(membership) => (MEMBERSHIP, membership.encode().into()),
    };
    Record { position: position(&entry.log_id), kind, payload }
}

fn record_to_entry(record: Record) -> io::Result<Entry> {
    let payload = match record.kind {
        BLANK => EntryPayload::Blank,
        NORMAL => EntryPayload::Normal(Command(record.payload)),
        MEMBERSHIP => EntryPayload::Membership(Membership::decode(&record.payload)?),
        kind => {
            let message = format!("log entry {} has kind {kind}, which this version does not support", record.position);
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
    };
    Ok(Entry { log_id: log_id(record.position), payload })
}

/// Converts a range to its inclusive start and exclusive end.
fn half_open_bounds<RB: RangeBounds<u64>>(range: &RB) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (from, to) = half_open_bounds(&range);
        self.read(from, to, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.vote()
    }

    /// Reads entries to send to a follower.
    ///
    /// Returns an empty list if the entry at `start` has been purged. Sending only the later entries would leave a gap
    /// in the follower's log. `ReplicaConnection` detects this case and ends the openraft task that asked for them.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read(start, end, SEND_BYTES_MAX)?;
        let has_start = entries.first().is_some_and(|first| first.index() == start);
        Ok(if has_start { entries } else { Vec::new() })
    }

    /// Streams entries in chunks, so that replaying the whole log needs only the memory of one read.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = half_open_bounds(&range);
        let store = self.clone();
        futures::stream::unfold((from, false), move |(next, failed)| {
            let chunk = if failed || next >= to { Ok(Vec::new()) } else { store.read(next, to, READ_BYTES_MAX) };
            std::future::ready(match chunk {
                Err(error) => Some((vec![Err(error)], (next, true))),
                Ok(entries) => entries.last().map(Entry::index).map(|last| {
                    let items = entries.into_iter().map(Ok).collect::<Vec<_>>();
                    (items, (last + 1, false))
                }),
            })
        })
        .flat_map(futures::stream::iter)
        .boxed()
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(log_id),
            last_log_id: state.last.or(state.purged).map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.save_encoded_vote(vote.encode().into()).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records: Vec<Record> = entries.into_iter().map(entry_to_record).collect();
        if records.is_empty() {
            callback.io_completed(Ok(()));
            return Ok(());
        }
        let policy = *self.policy.read();
        let on_persisted =
            Box::new(move |result: Result<(), Halt>| callback.io_completed(result.map_err(io::Error::from)));
        self.log.append(records, policy, on_persisted).await;
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.log.truncate_after(last.map(|id| id.index)).map_err(io::Error::from)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.retention.lock().raft_purged = Some(position(&upto));
        self.trim().map(drop).map_err(io::Error::from)
    }
}
