//! A vnode: one replica of the tables and rows of one vgroup. Its state is a deterministic function of its log.
//!
//! Start reading at [`Vnode`]. Writes enter through [`Vnode::apply`] and collect in the memtable (see [`write`]).
//! [`Vnode::flush`] writes them to disk as runs of columnar blocks, which are compacted later (see [`runs`]).
//! [`Vnode::scan`] merges memtables and runs, and the newest version wins (see [`read`]). Everything other than rows
//! (tables, tags, tombstones, outcomes for retries) is kept in [`state`] and persisted by [`meta`]. [`pair`] adds
//! active-active replication with another cluster.

mod aliases;
mod bookmarks;
mod bounds;
mod chunks;
mod cold;
mod erase;
mod export;
mod inspect;
mod keys;
mod meta;
mod open_reads;
mod opening;
mod options;
mod pair;
mod read;
mod runs;
mod series;
mod snapshot;
mod split;
mod state;
mod table_export;
mod tombstones;
mod values;
mod watchers;
mod write;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use arrow::array::RecordBatch;
use bytes::Bytes;
use model::command::{ApplyOutcome, Entry, Operation, Rejection};
use model::scan::ScanRequest;
use model::types::Value;
use model::{ColumnId, Sid, Suid};

use crate::halt::Halt;
use crate::kv::BlockStore;
use crate::vnode::read::aggregate::window_cache::VnodeWindows;
use crate::vnode::read::last_cache::LastCache;
use crate::vnode::read::layers::VersionGaps;
pub use crate::vnode::read::parts::ScanParts;
pub use crate::vnode::read::resolve::{ResolvedKeys, ResolvedRange};
pub use crate::vnode::read::snapshots::{ReadPoint, ReadSnapshots};
pub use crate::vnode::runs::compaction::{Compaction, Progress};
use crate::vnode::runs::flush::FrozenMemtable;
use crate::vnode::runs::index::RunIndex;
use crate::vnode::runs::reservations::Reservations;
use crate::vnode::runs::run::Run;
use crate::vnode::runs::scheduler::BackgroundWork;
use crate::vnode::runs::throttle::Requester;
use crate::vnode::runs::write_stats::WriteMetrics;
pub use crate::vnode::runs::write_stats::WriteStats;
pub use crate::vnode::series::expiry::TableExpiry;
pub use crate::vnode::series::memory::SeriesMemory;
use crate::vnode::series::memory::SeriesUsage;
use crate::vnode::state::State;
use crate::vnode::tombstones::TombstoneUsers;
use crate::vnode::write::apply::{self, EntryDecision};
use crate::vnode::write::backpressure::Backpressure;
pub use crate::vnode::write::backpressure::Slowdown;
use crate::vnode::write::budget::BudgetUsage;
pub use crate::vnode::write::budget::MemtableBudget;
use crate::vnode::write::memtable::Memtable;
#[cfg(test)]
pub(crate) use crate::vnode::write::memtable::{as_type, if_any_set};
use crate::vnode::write::retry::RetryLookup;
use crate::wal::Position;
pub use bookmarks::Bookmarks;
pub use cold::{ColdAccess, ColdCache, ColdCacheOptions, ColdPolicy, ColdStep, ColdStore, ColdUsage, UploadPlan};
pub use erase::{Holder, erase_remains};
pub use export::{Export, ExportedRun, IdRemap};
pub use inspect::{inspect, inspect_runs};
pub use open_reads::{OpenReads, QueuedBatch, READ_GRACE, ReadAhead, StoredBatch};
pub use options::{ColumnOptions, EnvOptions, StorageEnv, VnodeOptions};
pub use pair::{Cursor, ExportedPage, PullRequest, ReplicationState, VnodeLink};
use parking_lot::{Condvar, Mutex, RwLock};
pub use snapshot::{REPLACED, exists};
pub use table_export::TableExport;
use tokio::sync::watch;

/// The identifiers of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableId {
    /// The relation that the table belongs to.
    pub suid: Suid,
    /// The cluster-wide id of the table.
    pub uid: u64,
    /// The series id of the table within this vnode.
    pub sid: Sid,
}

/// The batches that a scan returns. Dropping the iterator ends the scan.
pub type Batches = Box<dyn Iterator<Item = Result<RecordBatch, Halt>> + Send>;

/// The maximum number of rows in a batch of a scan.
pub const BATCH_ROWS_MAX: usize = 8192;

/// The failpoints at which a test can kill the process. For example, `FAILPOINTS="flush.ingested=return"` aborts at
/// that point.
pub const FAILPOINTS: &[&str] = &[
    "flush.start",
    "flush.sst_written",
    "flush.ingested",
    "flush.meta_written",
    "merge.start",
    "merge.ingested",
    "merge.removed",
    "drop.relation",
];

/// One replica of the tables and rows of one vgroup.
///
/// The `apply*` methods must be called by one task at a time, in log order. All other methods may be called from any
/// thread, but they block on the disk, so do not call them from async tasks.
pub struct Vnode {
    dir: PathBuf,
    options: VnodeOptions,
    env: Arc<StorageEnv>,
    store: Arc<dyn BlockStore>,
    inner: RwLock<Inner>,
    /// The part of the dnode's memtable budget that this vnode uses.
    budget_usage: BudgetUsage,
    series_usage: SeriesUsage,
    /// Serializes flushes and checkpoints. If a flush finds the disk full, its memtable is kept here for the next try.
    flushing: Mutex<Option<FrozenMemtable>>,
    /// Held shared by all but flushes while they add or remove runs, so that [`Vnode::close`] can wait for them.
    changing_runs: RwLock<()>,
    backpressure: Backpressure,
    metrics: WriteMetrics,
    /// Wakes an apply that is stalled because the memtable is full.
    memtable_freed: Condvar,
    halted: Mutex<Option<Halt>>,
    durable: watch::Sender<Option<Position>>,
    last_cache: LastCache,
    windows: VnodeWindows,
    snapshots: ReadSnapshots,
    weak_self: Weak<Self>,
}

/// The mutable state of an open vnode.
struct Inner {
    state: State,
    /// The memtable that receives new rows.
    active: Memtable,
    /// The memtable that is being flushed.
    frozen: Option<Arc<Memtable>>,
    /// The sids of each relation's tables whose drop will become durable with the flush in progress.
    frozen_drops: BTreeMap<Suid, Vec<u32>>,
    /// The local runs of each bucket, from oldest to newest.
    runs: BTreeMap<i32, Vec<Arc<Run>>>,
    cold: cold::OpenColdRuns,
    /// Caches, for each relation, the index that finds its run files by time. It is cleared whenever `runs` changes.
    run_indexes: Mutex<HashMap<Suid, Arc<RunIndex>>>,
    /// The runs that a compaction replaced, but that a scan may still be reading.
    retired: Vec<Arc<Run>>,
    next_run: u32,
    reservations: Reservations,
    /// Counts the calls of [`Vnode::schedule_compactions`]. It is the clock that measures how long a time bucket has
    /// received no rows.
    rounds: u64,
    touched: BTreeMap<i32, u64>,
    /// The round in which each bucket last received a bulk update.
    updated: BTreeMap<i32, u64>,
    /// The round from which the dead rows of further runs may be counted.
    next_count_round: u64,
    /// The version (hybrid logical clock timestamp) of the last log entry that has been flushed.
    durable_clock: u64,
    /// The value of [`State::horizon`] at the last flush. All changes up to this version are on disk. Any change that
    /// still arrives from the partner cluster has a higher version.
    durable_horizon: u64,
    /// The Raft membership as of the last flush.
    durable_membership: Option<(Position, Bytes)>,
}

/// The description of a table, as returned by a lookup by name.
#[derive(Clone, Debug, PartialEq)]
pub struct SeriesInfo {
    /// The relation that the table belongs to.
    pub suid: Suid,
    /// The cluster-wide id of the table.
    pub uid: u64,
    /// The series id of the table within this vnode.
    pub sid: Sid,
    /// The name of the table.
    pub name: String,
    /// Tags that are not NULL, by ascending id.
    pub tags: Vec<(ColumnId, Value)>,
    /// The creation time in milliseconds since the Unix epoch, from the stamp of the entry that created the table.
    pub created_ms: i64,
}

impl Vnode {
    /// Returns the position of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> Option<Position> {
        self.inner.read().state.applied
    }

    /// Returns the version that the last applied entry gave its changes, or 0 if none was applied. A version is the
    /// entry's hybrid logical clock timestamp, raised if necessary to exceed the previous version.
    #[must_use]
    pub fn clock(&self) -> u64 {
        self.inner.read().state.clock
    }

    /// Returns the highest epoch of any applied entry. The epoch rises when the vgroup's range of table name hashes
    /// changes, as in a split, and entries with an older epoch are rejected as misrouted.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.inner.read().state.epoch
    }

    /// Returns how far each consumer (such as a WAL archive) has read this vnode's log, and how far this vnode has
    /// replayed the logs of others (for example as a standby).
    #[must_use]
    pub fn bookmarks(&self) -> Bookmarks {
        self.inner.read().state.bookmarks.clone()
    }

    /// Returns the state of active-active replication with the partner cluster, if there is one.
    #[must_use]
    pub fn pairing(&self) -> Option<ReplicationState> {
        self.inner.read().state.pairing.clone()
    }

    /// Returns the last applied Raft membership, as the caller encoded it, and its log position.
    #[must_use]
    pub fn membership(&self) -> Option<(Position, Bytes)> {
        self.inner.read().state.membership.clone()
    }

    /// Returns the position of the last entry whose effects are on disk. This vnode no longer needs the log up to that
    /// entry.
    #[must_use]
    pub fn durable(&self) -> Option<Position> {
        *self.durable.borrow()
    }

    /// Returns a receiver that is notified whenever [`Vnode::durable`] changes.
    #[must_use]
    pub fn watch_durable(&self) -> tokio::sync::watch::Receiver<Option<Position>> {
        self.durable.subscribe()
    }

    /// Applies an entry atomically. A rejected entry changes no table or row. An entry at or below [`Vnode::applied`]
    /// is skipped.
    ///
    /// # Errors
    ///
    /// If this replica cannot continue, including after an earlier failure in the background.
    pub fn apply(&self, position: Position, entry: &Entry) -> Result<ApplyOutcome, Halt> {
        self.wait_while_stalled()?;
        if let [Operation::Cold(operation)] = &entry.operations[..] {
            return self.halt_on_error(self.apply_cold(position, entry, operation));
        }

        // Validating the entry and reading the tables that it changes need only the read lock, so that scans can start
        // meanwhile. An entry that is copied from another log and arrives out of order gets no decision.
        let (decision, changed_tables) = {
            let inner = self.inner.read();
            if inner.state.applied.is_some_and(|applied| position.index <= applied.index) {
                return Ok(inner.outcome_of(entry));
            }
            let decision =
                inner.state.bookmarks.is_in_sequence(entry).then(|| apply::plan(&inner.state, &self.options, entry));
            let tables =
                decision.as_ref().map_or(Ok(Vec::new()), |decision| decision.read_changed_tables(&inner.state));
            (decision, tables)
        };
        let changed_tables = self.halt_on_error(changed_tables)?;

        // Bookmarks advance even if the rest of the entry is rejected.
        let mut inner = self.inner.write();
        for bookmark in entry.operations.iter().filter(|operation| decision.is_some() && operation.is_bookmark()) {
            inner.state.bookmarks.update(bookmark);
            inner.state.dirty.bookmarks = true;
        }

        // Do not advance the clock: a standby has different bookmarks, but must assign the same versions.
        let Some(decision) = decision.filter(|_| !entry.is_bookkeeping()) else {
            inner.state.applied = Some(position);
            return Ok(ApplyOutcome::Done(model::write::Effect::default()));
        };

        let version = apply::next_version(&inner.state, entry);
        let memtable_bytes = inner.active.bytes;
        let (outcome, is_remembered) = match decision {
            EntryDecision::Duplicate(outcome) => (outcome, false),
            // Record nothing but the position. A split uses a new epoch to freeze the vnode's state, so that each
            // replica can copy it at its own pace.
            EntryDecision::Misrouted => {
                inner.state.applied = Some(position);
                return Ok(ApplyOutcome::Rejected(Rejection::WrongVgroup));
            }
            EntryDecision::Rejected(outcome) => (outcome, true),
            EntryDecision::Execute(plan) => {
                inner.state.epoch = inner.state.epoch.max(entry.epoch);
                let bytes_before = inner.state.series.resident_bytes;
                inner.state.series.make_resident(changed_tables);
                let outcome = inner.execute_plan(plan, &self.options);
                let tombstone_bytes = inner.state.tombstones.take_added_bytes();
                inner.active.add_tombstones(tombstone_bytes);
                self.series_usage.update(&inner.state.series);
                // Tables that the next flush moves to pages count as part of the memtable.
                if self.env.series().paging_threshold(&inner.state.series, &self.options).is_some() {
                    inner.active.bytes += inner.state.series.resident_bytes.saturating_sub(bytes_before);
                }
                (outcome, true)
            }
        };

        if is_remembered && entry.stamp.writer != 0 {
            let retries_max = self.options.retries_max;
            let window_ms = self.options.retry_window_ms;
            inner.state.retries.put(entry.stamp, version, outcome.clone(), retries_max, window_ms);
        }
        inner.state.clock = inner.state.clock.max(version);
        inner.state.applied = Some(position);

        self.backpressure.record_write(inner.active.bytes.saturating_sub(memtable_bytes), std::time::Instant::now());
        let is_full = self.needs_flush(&inner.active);
        self.budget_usage.set(inner.memtable_size().1);
        drop(inner);
        if is_full {
            self.env.scheduler().request_flush(self.work_handle());
        }
        Ok(outcome)
    }

    /// Applies a Raft membership change. The vnode stores the membership without interpreting it.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::apply`].
    pub fn apply_membership(&self, position: Position, membership: Bytes) -> Result<(), Halt> {
        self.check_running()?;
        let state = &mut self.inner.write().state;
        if state.applied.is_none_or(|applied| position.index > applied.index) {
            state.membership = Some((position, membership));
            state.applied = Some(position);
        }
        Ok(())
    }

    /// Applies an empty entry, which only advances the applied position.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::apply`].
    pub fn apply_blank(&self, position: Position) -> Result<(), Halt> {
        self.check_running()?;
        let state = &mut self.inner.write().state;
        if state.applied.is_none_or(|applied| position.index > applied.index) {
            state.applied = Some(position);
        }
        Ok(())
    }

    /// Writes everything applied so far to disk, and returns the new [`Vnode::durable`] position. Blocks.
    ///
    /// # Errors
    ///
    /// If the disk fails. The vnode must then be reopened.
    pub fn flush(&self) -> Result<Option<Position>, Halt> {
        self.flush_memtable()
    }

    /// Compacts the buckets that have too many runs, and deletes replaced runs that no scan reads any more. Returns the
    /// number of compactions. Blocks.
    ///
    /// # Errors
    ///
    /// If the disk fails or a run is damaged.
    pub fn run_due_compactions(&self) -> Result<usize, Halt> {
        self.compact_until_settled()
    }

    /// Flushes, then compacts every bucket into one run, which frees the space of deleted rows. Blocks.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::run_due_compactions`].
    pub fn compact(&self) -> Result<(), Halt> {
        self.flush_memtable()?;
        self.compact_buckets(model::TimeRange::ALL, &Requester::Caller)
    }

    /// Compacts the time buckets that overlap the range of `compaction`. That handle also reports progress and allows
    /// cancellation. Plain (relational) tables are included only if the range is unbounded. The call obeys the
    /// compaction rate limit, and blocks until done.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::run_due_compactions`], or [`Halt::Closed`] if the compaction was cancelled.
    pub fn compact_with_progress(&self, compaction: &Arc<Compaction>) -> Result<(), Halt> {
        self.run_compact_command(compaction)
    }

    /// Queues the background compactions that become due as time passes. Call it about once a second: a time bucket
    /// gets its final compaction after [`VnodeOptions::cold_rounds`] calls during which it received no rows.
    pub fn schedule_compactions(&self) {
        self.request_due_compaction();
    }

    /// Returns statistics of the flushes and compactions since the vnode was opened.
    #[must_use]
    pub fn write_stats(&self) -> WriteStats {
        self.metrics.totals()
    }

    /// Returns whether a flush would let disk space be freed, or many updates be compacted.
    #[must_use]
    pub fn needs_early_flush(&self) -> bool {
        let inner = self.inner.read();
        let dirty = &inner.state.dirty;
        let has_drops = !(dirty.dropped_tables.is_empty() && dirty.dropped.is_empty());
        has_drops || inner.state.has_deletes_to_flush() || inner.active.has_many_updates()
    }

    /// Starts a scan of a consistent snapshot, which includes everything applied before the call and nothing after it.
    ///
    /// # Errors
    ///
    /// If the disk fails or a run is damaged. The iterator ends after its first error.
    pub fn scan(&self, request: ScanRequest) -> Result<Batches, Halt> {
        self.scan_at(request, &ReadPoint::default())
    }

    /// Returns the log position and membership that a checkpoint taken now would have.
    #[must_use]
    pub fn durable_snapshot(&self) -> Snapshot {
        let inner = self.inner.read();
        Snapshot { position: self.durable(), membership: inner.durable_membership.clone() }
    }

    /// Copies the on-disk state into the new directory `dir`, mostly as hard links, and returns its log position and
    /// membership. Flushes are blocked meanwhile.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn checkpoint(&self, dir: &Path) -> Result<Snapshot, Halt> {
        // A compaction may continue: opening the copy finds its output run and drops the runs that it replaces.
        let _paused = self.flushing.lock();
        self.check_running()?;
        self.store.checkpoint(dir)?;
        Ok(self.durable_snapshot())
    }

    /// Replaces the vnode directory `to`, which must not be open, with the checkpoint in `from`. Syncs the files, moves
    /// the old directory aside, renames the new one, and removes the old one. Open `to` afterwards.
    ///
    /// # Errors
    ///
    /// If the disk fails. `to` then holds either the old or the new state.
    pub fn install(from: &Path, to: &Path, env: &StorageEnv) -> Result<(), Halt> {
        env.install_store(from, to)
    }

    /// Creates a vnode in `to` from the checkpoint `from` of another vnode of the same database, replacing anything in
    /// `to`.
    ///
    /// The new vnode keeps the tables whose names are in the hash range of `options`, and all outcomes remembered for
    /// retries. It starts a new log, in which it has applied only `begin`: a membership and its position.
    ///
    /// # Errors
    ///
    /// If the disk fails or the checkpoint is damaged. The contents of `to` are then unusable.
    pub fn split_off(
        from: &Path,
        to: &Path,
        options: &VnodeOptions,
        begin: (Position, Bytes),
        env: &StorageEnv,
    ) -> Result<(), Halt> {
        env.install_store(from, to)?;
        split::convert_to_split(to, options, begin, env)
    }

    /// Stops the vnode: waits for a running flush or compaction, and rejects all further operations. The files are
    /// released when the last reference to the vnode and its last scan are dropped. Unflushed entries must be replayed
    /// from the log.
    pub fn close(&self) {
        self.begin_close();
        drop((self.flushing.lock(), self.changing_runs.write()));
    }

    /// Stops the vnode like [`Vnode::close`], but does not wait. A running compaction is aborted, and a running flush
    /// completes.
    pub fn begin_close(&self) {
        self.halted.lock().get_or_insert(Halt::Closed);
        self.memtable_freed.notify_all();
    }

    /// Returns the size of the vnode on disk in bytes.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.store.bytes()
    }

    /// Returns the number of rows that have not been flushed.
    #[must_use]
    pub fn memtable_rows(&self) -> u64 {
        self.inner.read().memtable_size().0 as u64
    }

    /// Returns the size in bytes of the rows that have not been flushed.
    #[must_use]
    pub fn memtable_bytes(&self) -> u64 {
        self.inner.read().memtable_size().1 as u64
    }

    /// Returns the directory of the vnode.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

impl Vnode {
    fn display_name(&self) -> String {
        options::display_name(&self.dir)
    }

    /// Fails if the vnode has stopped.
    ///
    /// # Errors
    ///
    /// The failure that stopped the vnode, most often a disk error in the background.
    pub fn check_running(&self) -> Result<(), Halt> {
        self.halted.lock().as_ref().map_or(Ok(()), |halt| Err(halt.clone()))
    }

    /// Stops the vnode permanently, because after a failed flush the state on disk is unknown.
    fn halt(&self, halt: &Halt) {
        tracing::error!(vnode = %self.display_name(), %halt, "vnode stopped after a storage failure");
        self.halted.lock().get_or_insert_with(|| halt.clone());
        self.memtable_freed.notify_all();
    }

    fn work_handle(&self) -> Weak<dyn BackgroundWork> {
        let me: Weak<Self> = self.weak_self.clone();
        me
    }
}

impl BackgroundWork for Vnode {
    fn flush_due(&self) {
        let full = self.needs_flush(&self.inner.read().active) || self.is_overfull();
        // A failure has already stopped the vnode and been logged.
        let _ = full.then(|| self.flush_memtable());
    }

    fn compact_due(&self, requester: &Requester, bytes_max: u64) -> Option<u64> {
        let bytes = self.compact_due_runs(requester, bytes_max).ok().flatten()?;
        self.env.scheduler().request_compaction(self.work_handle());
        Some(bytes)
    }
}

impl Inner {
    fn new(state: State, next_run: u32) -> Self {
        Self {
            durable_clock: state.clock,
            durable_horizon: state.horizon(),
            durable_membership: state.membership.clone(),
            state,
            active: Memtable::default(),
            frozen: None,
            frozen_drops: BTreeMap::new(),
            runs: BTreeMap::new(),
            cold: cold::OpenColdRuns::default(),
            run_indexes: Mutex::default(),
            retired: Vec::new(),
            next_run,
            reservations: Reservations::default(),
            rounds: 0,
            touched: BTreeMap::new(),
            updated: BTreeMap::new(),
            next_count_round: 0,
        }
    }

    fn add_run(&mut self, run: Arc<Run>) {
        let runs = self.runs.entry(run.bucket).or_default();
        let at = runs.partition_point(|other| other.header.version_max <= run.header.version_max);
        runs.insert(at, run);
        self.run_indexes.get_mut().clear();
    }

    /// Returns the cold runs, and then the local ones.
    fn all_runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.cold.buckets.values().chain(self.runs.values()).flatten()
    }

    /// Returns the cold runs of a bucket, and then its local ones.
    fn bucket_runs(&self, bucket: i32) -> impl Iterator<Item = &Arc<Run>> {
        self.cold.buckets.get(&bucket).into_iter().chain(self.runs.get(&bucket)).flatten()
    }

    /// Returns a relation's rows in the memtables, oldest first.
    fn unflushed_chunks(&self, suid: Suid) -> Vec<Arc<write::memtable::MemChunk>> {
        self.frozen.iter().flat_map(|frozen| frozen.chunks(suid)).chain(self.active.chunks(suid)).cloned().collect()
    }

    fn run_index(&self, suid: Suid) -> Arc<RunIndex> {
        // A deleted cold run is left out, because its objects may be lost.
        let is_needed = |run: &&Arc<Run>| run.cold().is_none() || !self.is_fully_deleted(run, suid, u64::MAX);
        let build = || Arc::new(RunIndex::new(suid, self.all_runs().filter(is_needed)));
        Arc::clone(self.run_indexes.lock().entry(suid).or_insert_with(build))
    }

    /// Returns the number of unflushed rows and their size in bytes.
    fn memtable_size(&self) -> (usize, usize) {
        let frozen = self.frozen.as_ref().map_or((0, 0), |frozen| (frozen.rows, frozen.bytes));
        (self.active.rows + frozen.0, self.active.bytes + frozen.1)
    }

    /// Returns the outcome of an already applied entry, or an empty success if it is no longer remembered.
    fn outcome_of(&self, entry: &Entry) -> ApplyOutcome {
        match self.state.retries.find((entry.stamp.writer, entry.stamp.seq)) {
            RetryLookup::Outcome(applied) => applied,
            _ => ApplyOutcome::Done(model::write::Effect::default()),
        }
    }

    /// Returns the ranges of row versions that a flush or compaction of `bucket` must not merge across. They cover the
    /// runs that it does not read, and all versions above `horizon`, which may still arrive. `merged` lists the runs
    /// that it does read, and is empty for a flush.
    fn version_gaps(&self, bucket: i32, merged: &[Arc<Run>], horizon: u64) -> VersionGaps {
        let others = self.bucket_runs(bucket).filter(|run| !merged.iter().any(|input| Arc::ptr_eq(input, run)));
        VersionGaps::above(horizon).with_ranges(others.map(|run| (run.header.version_min, run.header.version_max)))
    }

    /// Returns what needs the tombstones of a relation once everything up to the version `horizon` is flushed.
    fn find_tombstone_users(&self, suid: Suid, horizon: u64) -> TombstoneUsers {
        let runs = self.all_runs().chain(&self.retired).filter(|run| run.has_relation(suid));
        TombstoneUsers {
            horizon: horizon.min(self.state.cold.upload.map_or(u64::MAX, |upload| upload.horizon)),
            runs: runs.map(|run| (run.header.key_range, run.unaffected_up_to())).collect(),
        }
    }

    /// Drops the tombstones that no longer affect any run and that neither replication nor an upload needs.
    fn drop_obsolete_tombstones(&mut self) {
        for suid in self.state.tombstones.iter().map(|(suid, _)| suid).collect::<Vec<_>>() {
            let users = self.find_tombstone_users(suid, self.durable_horizon);
            self.state.tombstones.drop_obsolete(suid, &users);
        }
    }

    /// Returns whether a run may hold rows that are deleted or belong to dropped tables.
    fn has_dead_rows(&self, run: &Run) -> bool {
        let deleted = || {
            let mut tombstones = run.header.relations.iter().filter_map(|(suid, ..)| self.state.tombstones.get(*suid));
            tombstones.any(|tombstones| tombstones.may_hide_any_of_run(run.header.key_range, run.unaffected_up_to()))
        };
        let gaps = || run.header.relations.iter().any(|(suid, ..)| self.state.has_dropped_tables(*suid));
        run.header.deletes_applied < self.durable_clock && (gaps() || deleted())
    }

    /// Returns the series ids of the relation's dropped tables whose drop has not been flushed yet. Compaction must
    /// keep their rows until then.
    fn unflushed_drops(&self, suid: Suid) -> impl Iterator<Item = u32> {
        self.frozen_drops.get(&suid).into_iter().chain(self.state.dirty.dropped_tables.get(&suid)).flatten().copied()
    }
}

/// The log position and Raft membership of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry included in the checkpoint. `None` if the vnode has never flushed.
    pub position: Option<Position>,
    /// The membership in the checkpoint, and the position at which it was applied.
    pub membership: Option<(Position, Bytes)>,
}
