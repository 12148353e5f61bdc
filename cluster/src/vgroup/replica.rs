//! A vgroup's replica on this dnode: proposing writes and reading, both as its leader.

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

/// Rows that are worth a visit to a thread that may block.
const VISIT_ROWS: usize = 4096;
/// The same in bytes: each scan has so much in memory, and as much again ahead.
const VISIT_BYTES: usize = 1 << 20;
/// Bytes of a visit beside which no other is made.
const WIDE_BYTES: usize = 4 * VISIT_BYTES;

/// Bytes of a log entry that a paired vgroup leaves free: the other cluster needs them for a row's table and version.
const PAGE_HEAD_BYTES: usize = 2048;

/// The replica of one vgroup on this dnode.
pub(crate) struct Replica {
    pub(crate) group: Arc<Group>,
    pub(crate) shard: Arc<Shard>,
    pub(crate) start_ms: i64,
    /// Entries of the log when it was opened; it is restored when they are applied.
    pub(crate) start_index: u64,
    clock: Arc<dyn Clock>,
    uids: Arc<Uids>,
    /// Held while an entry is stamped and proposed, so that stamps and log have one order.
    order: Mutex<Hlc>,
    removals: Removals,
    /// The term in which everything older is known to be applied: before, names cannot be resolved.
    ready_term: AtomicU64,
    /// The epoch of the vgroup's hash range by the catalog.
    epoch: AtomicU64,
    /// The split that writers wait for, and since when.
    splitting: parking_lot::Mutex<Option<(u64, Instant)>>,
}

/// Why a part of a write was not applied.
#[derive(Debug)]
pub(crate) enum NotWritten {
    /// Not proposed: this replica does not lead.
    Lost(Lost),
    /// Not proposed: it can never be applied.
    Refused(model::Error),
}

impl From<Halt> for NotWritten {
    /// One that is closed is elsewhere, or opened again.
    fn from(halt: Halt) -> Self {
        match halt {
            Halt::Closed => Self::Lost(Lost::Stopped(halt.to_string())),
            other => Self::Refused(failed(other)),
        }
    }
}

impl Replica {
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

    pub(crate) fn id(&self) -> VgroupId {
        self.group.id
    }

    /// Waits, once for each term, until all that earlier leaders committed is applied here. Gives the term.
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

    /// Waits until all that was acknowledged before the call is applied here. Nobody but a sole voter acknowledges
    /// anything, and it has applied it by then: it need not ask itself.
    pub(crate) async fn current(&self) -> Result<(), NotWritten> {
        let current =
            if self.group.alone() { self.ready().await.map(drop) } else { self.group.barrier().await.map(drop) };
        current.map_err(NotWritten::Lost)?;
        // Its parts take its place, or the catalog that says that it stays whole is on its way.
        let left = self.shard.vnode().is_ok_and(|vnode| vnode.epoch() >= self.epoch.load(Ordering::Acquire) + EPOCHS);
        if left { Err(NotWritten::Lost(Lost::NotLeader(None))) } else { Ok(()) }
    }

    /// Takes up the epoch that the catalog gives the vgroup.
    pub(crate) fn follow_epoch(&self, epoch: u64) {
        self.epoch.store(epoch, Ordering::Release);
    }

    /// How long writers have waited for the split of this transaction, to the knowledge of this replica.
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

    /// Begins an epoch of the vgroup's hash range: what was meant for an older one is refused from there on.
    pub(crate) async fn begin_epoch(&self, vgroup: &Vgroup, epoch: u64, deadline: Instant) -> io::Result<()> {
        let said = self.say(vgroup.database, epoch, &[], self.clock.now_ms(), deadline).await;
        said.map(drop).map_err(|lost| io::Error::other(format!("{lost:?}")))
    }

    /// Deletes whole buckets of time below tick `floor`, if this replica leads. By the log: all replicas lose the same, and what
    /// is written there later stays.
    /// Of all relations, or `only` of one.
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
        tracing::info!(vgroup = %self.id(), floor, relations = deletes.len(), "deleting what KEEP has left behind");
        let items: Vec<Item<'_>> = deletes.iter().map(Item::Other).collect();
        let epoch = self.epoch.load(Ordering::Acquire);
        self.say(database, epoch, &items, self.clock.now_ms(), deadline).await.map(drop).map_err(lost)
    }

    /// Returns the children whose TTL has ended at `now_ms`, if this replica leads.
    pub(crate) async fn ended_children(&self, now_ms: i64) -> Result<Vec<String>, model::Error> {
        if self.group.leading_term().is_none() {
            return Ok(Vec::new());
        }
        let vnode = self.shard.vnode().map_err(failed)?;
        blocking(move || vnode.ended(now_ms)).await.map_err(model::Error::internal)
    }

    /// Drops those of some children whose TTL has still ended at `now_ms`, if this replica leads. Each entry gets a writer and its
    /// number from `next_seq`, as a client's does, so that the drop reaches the other cluster of a pair.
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
            // A name may get another table or more time. So nothing is let into the log between the last look and the drop.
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
            tracing::info!(vgroup = %self.id(), tables = drops.len(), "dropping tables whose TTL has ended");
            say(&drops).await.map_err(|lost| self.changing(&lost))?;
        }
        Ok(())
    }

    /// What a client hears of a leader that is lost.
    pub(crate) fn changing(&self, lost: &Lost) -> model::Error {
        model::error!(CannotConnectNow, "the leader of vgroup {} is changing", self.id().0)
            .with_detail(format!("{lost:?}"))
    }

    /// Tells all replicas how far a reader of the log has come. That needs no time, and so spreads no wrong one.
    pub(crate) async fn hear(&self, heard: Heard, deadline: Instant) -> Result<(), Lost> {
        self.say(DatabaseId::default(), 0, &[Item::Other(&Operation::Heard(heard))], 0, deadline).await.map(drop)
    }

    /// Puts what concerns the other cluster of a pair into the log, and waits until it is applied. The entry is stamped no later
    /// than the other cluster's version `latest`: only the writes of clients let a wrong clock into a vgroup's versions.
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
                "the two clusters disagree about \"{name}\": it belongs to another table there"
            )
            .with_hint("Drop it on one side")),
            Applied::Rejected(_) => {
                Err(model::error!(SerializationFailure, "vgroup {} has changed meanwhile", vgroup.id.0))
            }
        }
    }

    /// Puts an entry into the log that no client has asked for, and waits until it is applied.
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
                return Err(Lost::Stopped(format!("a log entry of {} bytes is too long", bytes.len())));
            }
            self.group.propose(bytes).await?
        };
        self.group.answer_to(proposed, deadline).await
    }

    /// Why this replica cannot serve, if nobody else can either: a sole voter whose vnode has stopped.
    pub(crate) fn broken(&self) -> Option<model::Error> {
        if !self.group.alone() {
            return None;
        }
        self.halt().map(failed)
    }

    /// Why this replica has stopped by itself, if it has.
    pub(crate) fn stopped(&self) -> Option<String> {
        let halted = self.halt().map(|halt| halt.to_string());
        halted.or_else(|| self.group.fatal().map(|(why, _)| format!("its Raft replica has stopped: {why}")))
    }

    /// Whether opening it again will not do: its files are damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self.halt(), Some(Halt::Corrupt { .. }))
    }

    /// Whether the vnode has stopped, which the group may not know yet: it must be opened again.
    pub(crate) fn has_halted(&self) -> bool {
        self.halt().is_some()
    }

    fn halt(&self) -> Option<Halt> {
        let sound = self.shard.vnode().and_then(|vnode| vnode.check());
        sound.err().filter(|halt| !matches!(halt, Halt::Closed))
    }

    /// Returns the stamp of the last entry, if there was any. After a crash that entry may be in the log and not applied yet.
    pub(crate) fn last_stamp(&self) -> Option<u64> {
        /// Raft's own entries have no stamp, so several are looked at.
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

    /// Turns names into sids, stamps and proposes. Parts that one caller proposes one after the other stand in the
    /// log in that order. A range delete counts no row below the key that `keep_floors` has for its relation.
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
                "one row or definition makes a log entry of {} bytes, at most {most} are possible",
                bytes.len()
            )));
        }
        for delete in resolved.iter().filter_map(|one| one.delete(&vnode)) {
            self.removals.add(term, stamp.hlc, delete, self.shard.hlc());
        }
        // A quiet leader waits for its lease, and a snapshot must not have to wait for that.
        drop(vnode);
        self.group.propose(bytes).await.map_err(NotWritten::Lost)
    }

    /// `reads`: it blocks on the disk.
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

    /// What these names are, after everything that was acknowledged before the call.
    pub(crate) async fn lookup(&self, names: &[String]) -> Result<Vec<Option<FoundTable>>, NotWritten> {
        self.current().await?;
        self.lookup_applied(names)
    }

    /// The same by what is applied here.
    pub(crate) fn lookup_applied(&self, names: &[String]) -> Result<Vec<Option<FoundTable>>, NotWritten> {
        let vnode = self.shard.vnode().map_err(NotWritten::from)?;
        Ok(vnode.lookup(names).into_iter().map(|found| found.map(table)).collect())
    }

    /// Reads, after everything that was acknowledged before the call. Batches are made one visit ahead of the reader, on
    /// a thread that may block; no thread is held while nobody reads.
    pub(crate) async fn scan(&self, request: ScanRequest) -> Result<RowStream, NotWritten> {
        self.current().await?;
        self.scan_applied(request).await
    }

    /// The same of what is applied here.
    pub(crate) async fn scan_applied(&self, request: ScanRequest) -> Result<RowStream, NotWritten> {
        let vnode = self.shard.vnode().map_err(NotWritten::from)?;
        let opened = blocking(move || vnode.scan(request).map(make)).await;
        let opened = opened.map_err(|error| NotWritten::Refused(model::Error::internal(error)))?;
        let made = opened.map_err(NotWritten::from)?;
        Ok(Box::pin(stream::unfold(Reading::new(made), Reading::next)))
    }

    /// Brings all that is applied to disk.
    pub(crate) async fn flush(&self) -> Result<(), model::Error> {
        let vnode = self.shard.vnode().map_err(failed)?;
        let done = blocking(move || vnode.flush().map(drop));
        done.await.map_err(model::Error::internal)?.map_err(failed)
    }

    /// COMPACT, which somebody else may watch and stop.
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

/// What one visit to a thread that may block has made.
struct Made {
    batches: VecDeque<Result<RecordBatch, Halt>>,
    /// None at the end.
    rest: Option<Batches>,
}

/// Makes some batches: one, or as many small ones as are worth a visit. A small answer is whole after the first.
fn make(mut rest: Batches) -> Made {
    let mut batches = VecDeque::new();
    let (mut rows, mut bytes) = (0, 0);
    loop {
        match rest.next() {
            None => return Made { batches, rest: None },
            Some(batch) => {
                // An empty batch stands for much work: the reader may have gone meanwhile.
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

/// A scan on its way to the reader, with a visit ahead.
struct Reading {
    made: VecDeque<Result<RecordBatch, Halt>>,
    ahead: Option<tokio::task::JoinHandle<Made>>,
    /// What is left behind rows so wide that two visits at once would take much memory.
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

/// The answer to an entry of a vgroup.
pub(crate) fn applied(answer: Answer) -> model::Result<Applied> {
    match answer {
        Answer::Applied(applied) => Ok(applied),
        other => Err(model::Error::internal(format!("a vgroup answered {other:?}"))),
    }
}
