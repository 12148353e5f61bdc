//! A vgroup's replica on this dnode, which proposes writes and serves reads.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::stream;
use model::catalog::Vgroup;
use model::command::{Applied, COUNTER_BITS, Heard, Operation, Rejection, Stamp};
use model::presets::Ttl;
use model::scan::{RowStream, ScanRequest, cell_bytes};
use model::{DatabaseId, Suid, VgroupId};
use storage::Halt;
use storage::entry::{Item, encode_items};
use storage::vnode::{Batches, Compaction, SeriesInfo, Vnode};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Shard;
use super::part::Part;
use super::removals::Removals;
use super::resolve::{self, Resolved, failed};
use crate::catalog::split::EPOCHS;
use crate::hlc::{Hlc, Uids};
use crate::peers::FoundTable;
use crate::raft::group::{Group, Lost, Pending};
use crate::raft::log_store::NORMAL;
use crate::raft::types::Answer;
use crate::world::{Clock, blocking};

/// The number of rows that one blocking task of a scan produces, so that the thread switch is worth its cost.
const VISIT_ROWS: usize = 4096;
/// The byte limit for one blocking task of a scan. Each scan holds this much in memory, and prefetches as much again.
const VISIT_BYTES: usize = 1 << 20;
/// The output size of a blocking task above which a scan stops prefetching.
const WIDE_BYTES: usize = 4 * VISIT_BYTES;

/// The bytes that a vgroup with a replication link leaves free in each log entry. The partner cluster needs this space
/// to log a row together with its table and version.
const PAGE_HEAD_BYTES: usize = 2048;

/// The replica of one vgroup on this dnode: its Raft group and its vnode.
pub(crate) struct Replica {
    pub(crate) group: Arc<Group>,
    pub(crate) shard: Arc<Shard>,
    pub(crate) start_ms: i64,
    /// The last log index when the replica was opened. The replica counts as restored once that index is applied.
    pub(crate) start_index: u64,
    clock: Arc<dyn Clock>,
    uids: Arc<Uids>,
    /// The clock that timestamps entries. Its lock is held until the entry is proposed, so that timestamps are in log
    /// order.
    order: Mutex<Hlc>,
    removals: Removals,
    /// The term for which all entries of earlier terms are known to be applied. Names cannot be resolved before that.
    ready_term: AtomicU64,
    /// The epoch of the vgroup's hash range, according to the catalog.
    epoch: AtomicU64,
    /// The split transaction that is blocking writers, and the time since which it has done so.
    splitting: parking_lot::Mutex<Option<(u64, Instant)>>,
}

/// The reason why a replica did not propose a write or serve a read.
#[derive(Debug)]
pub(crate) enum NotWritten {
    /// This replica is not the leader or has stopped, so the request may succeed elsewhere.
    Lost(Lost),
    /// The request was rejected with an error for the client.
    Refused(model::Error),
}

impl From<Halt> for NotWritten {
    /// Converts a storage failure. `Halt::Closed` becomes a retryable error, because a closed vnode has moved or is
    /// being reopened.
    fn from(halt: Halt) -> Self {
        match halt {
            Halt::Closed => Self::Lost(Lost::Stopped(halt.to_string())),
            other => Self::Refused(failed(other)),
        }
    }
}

impl Replica {
    /// Creates a replica from its started Raft group and its vnode.
    pub(crate) fn new(group: Arc<Group>, shard: Arc<Shard>, clock: Arc<dyn Clock>, uids: Arc<Uids>) -> Arc<Self> {
        let start_ms = clock.now_ms();
        group.role_changed(start_ms);
        let start_index = group.last().map_or(0, |last| last.index);
        let (order, removals) = (Mutex::new(Hlc::default()), Removals::default());
        let (ready_term, epoch) = (AtomicU64::new(0), AtomicU64::new(0));
        let splitting = parking_lot::Mutex::default();
        Arc::new(Self {
            group,
            shard,
            start_ms,
            start_index,
            clock,
            uids,
            order,
            removals,
            ready_term,
            epoch,
            splitting,
        })
    }

    /// Returns the id of the vgroup.
    pub(crate) fn id(&self) -> VgroupId {
        self.group.id
    }

    /// Waits, once per term, until all entries that earlier leaders committed are applied here. Returns the term. Fails
    /// unless this replica is the leader.
    pub(crate) async fn ready(&self) -> Result<u64, Lost> {
        let Some(term) = self.group.leading_term() else {
            return Err(Lost::NotLeader(self.group.leader()));
        };
        if self.ready_term.load(Ordering::Acquire) != term {
            self.group.barrier().await?;
            self.ready_term.store(term, Ordering::Release);
        }
        Ok(term)
    }

    /// Waits until all writes acknowledged before the call are applied here. A sole voter needs no read barrier,
    /// because it applies every write before acknowledging it.
    pub(crate) async fn current(&self) -> Result<(), NotWritten> {
        let current =
            if self.group.alone() { self.ready().await.map(drop) } else { self.group.barrier().await.map(drop) };
        current.map_err(NotWritten::Lost)?;
        // A split has closed the vgroup for reads. Either its two halves replace it, or a catalog change that aborts
        // the split is about to arrive.
        let left = self.shard.vnode().is_ok_and(|vnode| vnode.epoch() >= self.epoch.load(Ordering::Acquire) + EPOCHS);
        if left { Err(NotWritten::Lost(Lost::NotLeader(None))) } else { Ok(()) }
    }

    /// Sets the epoch that the catalog has for the vgroup.
    pub(crate) fn follow_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Ordering::Release);
    }

    /// Returns how long writers have been blocked by the split `transaction`, measured from the first call for it.
    pub(crate) fn waited_for(&self, transaction: u64) -> Duration {
        let mut splitting = self.splitting.lock();
        match *splitting {
            Some((of, since)) if of == transaction => since.elapsed(),
            _ => {
                *splitting = Some((transaction, Instant::now()));
                Duration::ZERO
            }
        }
    }

    /// Starts a new epoch of the vgroup's hash range in the log. Later entries for an older epoch are rejected.
    pub(crate) async fn begin_epoch(&self, vgroup: &Vgroup, epoch: u64, deadline: Instant) -> io::Result<()> {
        let said = self.say(vgroup.database, epoch, &[], self.clock.now_ms(), deadline).await;
        said.map(drop).map_err(|lost| io::Error::other(format!("{lost:?}")))
    }

    /// Deletes whole time buckets before the retention cutoff `floor`, in all relations or `only` in one. Does nothing
    /// if another replica is the leader.
    ///
    /// The deletes go through the log, so that all replicas delete the same rows, and rows written to those buckets
    /// later are kept.
    pub(crate) async fn expire(
        &self,
        database: DatabaseId,
        only: Option<Suid>,
        floor: i64,
        deadline: Instant,
    ) -> Result<(), model::Error> {
        let lost = |lost: Lost| self.changing(&lost);
        match self.ready().await {
            Ok(_) => {}
            Err(Lost::NotLeader(Some(_))) => return Ok(()),
            Err(other) => return Err(lost(other)),
        }
        let mut deletes = self.shard.vnode().map_err(failed)?.expired(floor);
        deletes.retain(|delete| {
            only.is_none_or(|only| matches!(delete, Operation::DeleteRange { suid, .. } if *suid == only))
        });
        if deletes.is_empty() {
            return Ok(());
        }
        tracing::info!(vgroup = %self.id(), floor, relations = deletes.len(), "deleting data older than KEEP");
        let items: Vec<Item<'_>> = deletes.iter().map(Item::Other).collect();
        let epoch = self.epoch.load(Ordering::Acquire);
        self.say(database, epoch, &items, self.clock.now_ms(), deadline).await.map(drop).map_err(lost)
    }

    /// Returns the child tables whose TTL has expired at `now_ms`. Returns none unless this replica is the leader.
    pub(crate) async fn ended_children(&self, now_ms: i64) -> Result<Vec<String>, model::Error> {
        if self.group.leading_term().is_none() {
            return Ok(Vec::new());
        }
        let vnode = self.shard.vnode().map_err(failed)?;
        blocking(move || vnode.ended(now_ms)).await.map_err(model::Error::internal)
    }

    /// Drops the child tables in `names` whose TTL is still expired at `now_ms`, if this replica is the leader.
    ///
    /// Each entry gets a writer id and sequence number from `next_seq`, like a client's write, so that the drop is
    /// replicated to a partner cluster.
    pub(crate) async fn drop_ended(
        &self,
        database: DatabaseId,
        names: &[String],
        now_ms: i64,
        next_seq: &(dyn Fn() -> (u128, u64) + Sync),
        deadline: Instant,
    ) -> Result<(), model::Error> {
        const AT_ONCE: usize = 4096;
        let Some(term) = self.group.leading_term() else { return Ok(()) };
        for names in names.chunks(AT_ONCE) {
            // A table could be recreated or get a longer TTL, so no other entry may be proposed between the final check
            // and the drop.
            let mut hlc = self.order.lock().await;
            let mut say = |operations: &[Operation]| {
                let (writer, seq) = next_seq();
                let stamp = Stamp { hlc: hlc.next(self.clock.now_ms(), self.shard.hlc()), origin: 0, writer, seq };
                let items: Vec<Item<'_>> = operations.iter().map(Item::Other).collect();
                let bytes = encode_items(stamp, database, self.epoch.load(Ordering::Acquire), &items);
                async move { self.group.answer_to(self.group.propose(bytes).await?, deadline).await }
            };
            say(&[]).await.map_err(|lost| self.changing(&lost))?;
            let mut tables: Vec<SeriesInfo> =
                self.shard.vnode().map_err(failed)?.lookup(names).into_iter().flatten().collect();
            tables.retain(|of| Ttl::among(&of.tags).is_some_and(|ttl| ttl.has_ended(of.created_ms, now_ms)));
            let drops: Vec<_> =
                tables.into_iter().map(|of| Operation::DropTables { suid: of.suid, names: vec![of.name] }).collect();
            if self.group.leading_term() != Some(term) {
                break;
            }
            tracing::info!(vgroup = %self.id(), tables = drops.len(), "dropping tables whose TTL has expired");
            say(&drops).await.map_err(|lost| self.changing(&lost))?;
        }
        Ok(())
    }

    /// Returns the error that a client receives when this replica has lost the leadership.
    pub(crate) fn changing(&self, lost: &Lost) -> model::Error {
        model::error!(CannotConnectNow, "the leader of vgroup {} is changing", self.id().0)
            .with_detail(format!("{lost:?}"))
    }

    /// Records the progress of a log reader on all replicas. The entry does not use the wall clock, so it cannot spread
    /// a wrong time.
    pub(crate) async fn hear(&self, heard: Heard, deadline: Instant) -> Result<(), Lost> {
        self.say(DatabaseId::default(), 0, &[Item::Other(&Operation::Heard(heard))], 0, deadline).await.map(drop)
    }

    /// Proposes an entry for replication with the partner cluster, and waits until it is applied.
    ///
    /// The wall clock is capped at the partner's version `latest`, so that only client writes can bring a wrong clock
    /// into a vgroup's versions.
    pub(crate) async fn say_for_pair(
        &self,
        vgroup: &Vgroup,
        items: &[Item<'_>],
        latest: u64,
        deadline: Instant,
    ) -> model::Result<()> {
        let time_ms = self.clock.now_ms().min((latest >> COUNTER_BITS) as i64);
        let said = self.say(vgroup.database, vgroup.epoch, items, time_ms, deadline).await;
        match applied(said.map_err(|lost| self.changing(&lost))?.1)? {
            Applied::Done(_) => Ok(()),
            Applied::Rejected(Rejection::OtherRelation(name)) => Err(model::error!(
                DuplicateTable,
                "schema conflict between the two clusters on \"{name}\": it belongs to a different table on \
                     the source"
            )
            .with_hint("Drop the table on one of the clusters")),
            Applied::Rejected(_) => {
                Err(model::error!(SerializationFailure, "vgroup {} was changed concurrently", vgroup.id.0))
            }
        }
    }

    /// Proposes an internal entry, which no client has requested, and waits until it is applied.
    async fn say(
        &self,
        database: DatabaseId,
        epoch: u64,
        items: &[Item<'_>],
        time_ms: i64,
        deadline: Instant,
    ) -> Result<(u64, Answer), Lost> {
        let proposed = {
            let mut hlc = self.order.lock().await;
            let stamp = Stamp { hlc: hlc.next(time_ms, self.shard.hlc()), ..Stamp::default() };
            let bytes = encode_items(stamp, database, epoch, items);
            if bytes.len() > storage::wal::RECORD_PAYLOAD_BYTES_MAX {
                return Err(Lost::Stopped(format!("log entry of {} bytes is too large", bytes.len())));
            }
            self.group.propose(bytes).await?
        };
        self.group.answer_to(proposed, deadline).await
    }

    /// Returns the error of a halted vnode if this replica is the sole voter, in which case no other replica can serve
    /// the vgroup either.
    pub(crate) fn broken(&self) -> Option<model::Error> {
        if !self.group.alone() {
            return None;
        }
        self.halt().map(failed)
    }

    /// Returns the reason why this replica has stopped on an error, if it has.
    pub(crate) fn stopped(&self) -> Option<String> {
        let halted = self.halt().map(|halt| halt.to_string());
        halted.or_else(|| self.group.fatal().map(|(why, _)| format!("its Raft replica has stopped: {why}")))
    }

    /// Returns whether the vnode has halted on corrupt files, which reopening does not fix.
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self.halt(), Some(Halt::Corrupt { .. }))
    }

    /// Returns whether the vnode has halted and must be reopened. The Raft group may not have noticed yet.
    pub(crate) fn has_halted(&self) -> bool {
        self.halt().is_some()
    }

    fn halt(&self) -> Option<Halt> {
        let sound = self.shard.vnode().and_then(|vnode| vnode.check());
        sound.err().filter(|halt| !matches!(halt, Halt::Closed))
    }

    /// Returns the timestamp of the last entry, if there is one. After a crash, that entry may be in the log but not
    /// applied yet.
    pub(crate) fn last_stamp(&self) -> Option<u64> {
        /// The number of trailing entries to inspect, because Raft's own entries have no timestamp.
        const LOOK_BACK: usize = 16;
        let (vnode, log) = (self.shard.vnode().ok()?, self.group.store.log());
        let pending =
            vnode.applied().map_or(0, |applied| applied.index + 1)..=self.group.last().map_or(0, |last| last.index);
        let stamp = |index: u64| {
            log.position_at(index)?;
            let record = log.read(index..index + 1, usize::MAX).ok()?.pop().filter(|record| record.kind == NORMAL)?;
            storage::entry::stamp(&record.payload).map(|stamp| stamp.hlc)
        };
        pending.rev().take(LOOK_BACK).find_map(stamp).max(Some(vnode.clock())).filter(|stamp| *stamp > 0)
    }

    /// Resolves the table names of an entry batch, timestamps it and proposes it. Batches that one caller proposes in
    /// sequence keep that order in the log.
    ///
    /// A range delete does not count the rows before its relation's retention cutoff in `keep_floors`.
    pub(crate) async fn propose(&self, part: &Part, keep_floors: BTreeMap<Suid, i64>) -> Result<Pending, NotWritten> {
        let term = self.ready().await.map_err(NotWritten::Lost)?;
        let vnode = self.shard.vnode().map_err(NotWritten::from)?;
        let (updates, deletes) = (resolve::updates_rows(&vnode, part), resolve::deletes_rows(part));
        let reader = updates.then(|| self.removals.reader(term, || self.shard.hlc()));
        let mut resolved = self.resolve(&vnode, part, updates || deletes, keep_floors).await?;
        let mut hlc = self.order.lock().await;
        let stamp = Stamp { hlc: hlc.next(self.clock.now_ms(), self.shard.hlc()), ..part.stamp };
        if let Some(reader) = &reader {
            if self.group.leading_term() != Some(reader.term()) {
                return Err(NotWritten::Lost(Lost::NotLeader(None)));
            }
            resolved.iter_mut().zip(&part.steps).for_each(|(one, step)| one.without_deleted(step, reader));
        }
        let items: Vec<Item<'_>> = resolved.iter().zip(&part.steps).map(|(one, step)| one.item(step)).collect();
        let bytes = encode_items(stamp, part.database, part.epoch, &items);
        let mut most = storage::wal::RECORD_PAYLOAD_BYTES_MAX;
        if bytes.len() > most - PAGE_HEAD_BYTES && vnode.pairing().is_some() {
            most -= PAGE_HEAD_BYTES;
        }
        if bytes.len() > most {
            return Err(NotWritten::Refused(model::error!(
                StatementTooComplex,
                "row or definition is too large: its log entry has {} bytes, the maximum is {most}",
                bytes.len()
            )));
        }
        for delete in resolved.iter().filter_map(|one| one.delete(&vnode)) {
            self.removals.add(term, stamp.hlc, delete, self.shard.hlc());
        }
        // A quiescent leader may wait for its lease, and must not block a snapshot installation meanwhile.
        drop(vnode);
        self.group.propose(bytes).await.map_err(NotWritten::Lost)
    }

    /// Resolves the names in an entry batch. Runs on a blocking thread if that `reads` rows from disk.
    async fn resolve(
        &self,
        vnode: &Arc<Vnode>,
        part: &Part,
        reads: bool,
        keep_floors: BTreeMap<Suid, i64>,
    ) -> Result<Vec<Resolved>, NotWritten> {
        if !reads {
            return resolve::resolve(vnode, part, &self.uids, &keep_floors).map_err(NotWritten::Refused);
        }
        let (vnode, part, uids) = (Arc::clone(vnode), part.clone(), self.uids.clone());
        let resolved = blocking(move || resolve::resolve(&vnode, &part, &uids, &keep_floors)).await;
        resolved.map_err(|error| NotWritten::Refused(model::Error::internal(error)))?.map_err(NotWritten::Refused)
    }

    /// Looks up tables by name. The result reflects all writes acknowledged before the call.
    pub(crate) async fn lookup(&self, names: &[String]) -> Result<Vec<Option<FoundTable>>, NotWritten> {
        self.current().await?;
        self.lookup_applied(names)
    }

    /// Looks up tables by name in this replica's applied state, which may be stale.
    pub(crate) fn lookup_applied(&self, names: &[String]) -> Result<Vec<Option<FoundTable>>, NotWritten> {
        let vnode = self.shard.vnode().map_err(NotWritten::from)?;
        Ok(vnode.lookup(names).into_iter().map(|found| found.map(table)).collect())
    }

    /// Starts a scan that sees all writes acknowledged before the call. Blocking tasks produce the batches one task
    /// ahead of the consumer, so an idle scan occupies no thread.
    pub(crate) async fn scan(&self, request: ScanRequest) -> Result<RowStream, NotWritten> {
        self.current().await?;
        self.scan_applied(request).await
    }

    /// Starts a scan of this replica's applied state, which may be stale.
    pub(crate) async fn scan_applied(&self, request: ScanRequest) -> Result<RowStream, NotWritten> {
        let vnode = self.shard.vnode().map_err(NotWritten::from)?;
        let opened = blocking(move || vnode.scan(request).map(make)).await;
        let opened = opened.map_err(|error| NotWritten::Refused(model::Error::internal(error)))?;
        let made = opened.map_err(NotWritten::from)?;
        Ok(Box::pin(stream::unfold(Reading::new(made), Reading::next)))
    }

    /// Flushes all applied data to disk.
    pub(crate) async fn flush(&self) -> Result<(), model::Error> {
        let vnode = self.shard.vnode().map_err(failed)?;
        let done = blocking(move || vnode.flush().map(drop));
        done.await.map_err(model::Error::internal)?.map_err(failed)
    }

    /// Runs COMPACT on the vnode. Other tasks can observe and cancel it through `compaction`.
    pub(crate) async fn compact(&self, compaction: Arc<Compaction>) -> Result<(), model::Error> {
        let vnode = self.shard.vnode().map_err(failed)?;
        let done = blocking(move || vnode.compact_watched(&compaction));
        done.await.map_err(model::Error::internal)?.map_err(failed)
    }

    /// Stops the replica and closes its vnode.
    pub(crate) async fn stop(&self) {
        self.group.stop().await;
        self.shard.close();
    }
}

/// The output of one blocking task of a scan.
struct Made {
    batches: VecDeque<Result<RecordBatch, Halt>>,
    /// The remainder of the scan, or `None` if it is complete.
    rest: Option<Batches>,
}

/// Reads batches until the row or byte limit of one blocking task is reached. A small scan completes in the first call.
fn make(mut rest: Batches) -> Made {
    let mut batches = VecDeque::new();
    let (mut rows, mut bytes) = (0, 0);
    loop {
        match rest.next() {
            None => return Made { batches, rest: None },
            Some(batch) => {
                // An empty batch follows a lot of work without output. Return, because the consumer may be gone.
                let enough = batch.as_ref().map_or(true, |batch| batch.num_rows() == 0);
                rows += batch.as_ref().map_or(0, RecordBatch::num_rows);
                bytes += batch.as_ref().map_or(0, RecordBatch::get_array_memory_size);
                batches.push_back(batch);
                if enough || rows >= VISIT_ROWS || bytes >= VISIT_BYTES {
                    return Made { batches, rest: Some(rest) };
                }
            }
        }
    }
}

/// The state of a running scan, which prefetches one blocking task ahead of its consumer.
struct Reading {
    made: VecDeque<Result<RecordBatch, Halt>>,
    ahead: Option<tokio::task::JoinHandle<Made>>,
    /// The remainder of the scan if prefetching is off, because the rows are so wide that it would take too much
    /// memory.
    rest: Option<Batches>,
}

impl Reading {
    fn new(made: Made) -> Self {
        let wide = made.batches.iter().flatten().map(cell_bytes).sum::<usize>() > WIDE_BYTES;
        let (ahead, rest) = if wide { (None, made.rest) } else { (made.rest, None) };
        Self { made: made.batches, ahead: ahead.map(|rest| blocking(move || make(rest))), rest }
    }

    async fn next(mut self) -> Option<(model::Result<RecordBatch>, Self)> {
        loop {
            if let Some(batch) = self.made.pop_front() {
                if batch.is_err() {
                    self = Self { made: VecDeque::new(), ahead: None, rest: None };
                }
                return Some((batch.map_err(failed), self));
            }
            let next = self.ahead.take().or_else(|| self.rest.take().map(|rest| blocking(move || make(rest))));
            match next?.await {
                Ok(made) => self = Self::new(made),
                Err(error) => return Some((Err(model::Error::internal(error)), self)),
            }
        }
    }
}

fn table(found: SeriesInfo) -> FoundTable {
    FoundTable { suid: found.suid, uid: found.uid, tags: found.tags, created_ms: found.created_ms }
}

/// Extracts the result of a vgroup entry from the state machine's answer.
pub(crate) fn applied(answer: Answer) -> model::Result<Applied> {
    match answer {
        Answer::Applied(applied) => Ok(applied),
        other => Err(model::Error::internal(format!("unexpected result from a vgroup: {other:?}"))),
    }
}
