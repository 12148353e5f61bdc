//! The log writer. It takes the queued operations, writes them in batches, syncs when required, and returns unused
//! segments to the pool.
//!
//! It is a state machine without its own thread or clock. Its owner calls [`Writer::step`] with the current time
//! whenever there is work or a sync is due. The owner is [`run`] on a dedicated thread in production, and a [`Stepper`]
//! in simulations. Start reading at [`Writer::process_queue`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use model::VgroupId;
use model::options::FsyncPolicy;
use parking_lot::Mutex;

use super::format::{
    BATCH_GROUPS_MAX, BatchRecord, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader, put_record,
    record_bytes, segment_name,
};
use super::group::{Group, RecordLocation};
use super::group_state::{WriterGroupState, encode_opening};
use super::queue::{Op, SharedState};
use super::segment::{FreeFile, Segment, SegmentPool};
use super::types::{Completion, Record};
use crate::files::LogFiles;
use crate::halt::Halt;

/// The event after which an operation may be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AckAfter {
    Write,
    Sync,
}

/// An entry in the batch that is being built.
struct BatchEntry {
    group: Arc<Group>,
    index: u64,
    serial: u64,
    length: usize,
    /// The offset of the entry within the batch.
    at: usize,
}

/// The batch that is being built.
#[derive(Default)]
struct PendingBatch {
    bytes: Vec<u8>,
    /// The number of Raft group ids that fit into the batch's leading record, which lists the groups in the batch.
    group_slots: usize,
    groups: BTreeSet<VgroupId>,
    entries: Vec<BatchEntry>,
    completions: Vec<(AckAfter, Completion)>,
    permits: u32,
}

/// The number of zero bytes written past the end of the log to preallocate disk blocks, which makes the following syncs
/// cheaper.
const ZEROS_AHEAD: usize = 1 << 20;

/// The duration from which a write counts as slow, in milliseconds.
const SLOW_WRITE_MS: u64 = 10;
/// The time after a slow write for which callers do not write themselves, in milliseconds.
const SLOW_WRITE_PAUSE_MS: u64 = 1000;

/// The segment being written.
struct ActiveSegment {
    segment: Arc<Segment>,
    /// The offset of the next batch.
    end: u64,
    /// The offset up to which the segment is synced.
    synced: u64,
    /// The offset up to which the file's blocks are known to be allocated.
    allocated: u64,
}

/// A cached payload, which is evicted when newer ones need the memory.
struct CachedPayload {
    group: Arc<Group>,
    index: u64,
    serial: u64,
    length: usize,
}

/// The state machine that writes queued operations to the active segment, syncs it, and rotates segments.
pub(crate) struct Writer {
    shared: Arc<SharedState>,
    files: Arc<dyn LogFiles>,
    pool: Arc<SegmentPool>,
    /// Whether segment files may be created in advance on a background thread.
    threads: bool,
    groups: BTreeMap<VgroupId, WriterGroupState>,
    active: ActiveSegment,
    ops: VecDeque<Op>,
    batch: PendingBatch,
    /// The groups that have written but unsynced records.
    unsynced: BTreeMap<VgroupId, Arc<Group>>,
    /// The callbacks to invoke after the next sync.
    awaiting: Vec<Completion>,
    sync_wanted: bool,
    /// The earliest time at which a periodic sync is due for unsynced records.
    sync_due_ms: Option<u64>,
    release_wanted: bool,
    /// Whether an append was left to the thread only because its disk blocks were not allocated.
    allocation_wanted: bool,
    /// The time before which all writes are left to the thread, because one was slow.
    inline_from_ms: u64,
    stopped: bool,
    cache: VecDeque<CachedPayload>,
    cache_bytes: usize,
}

impl Writer {
    /// Creates a writer with a new segment. `previous` holds the sequence number and end offset of the last existing
    /// segment, which must be synced.
    pub(crate) fn start(
        shared: Arc<SharedState>,
        files: Arc<dyn LogFiles>,
        pool: Arc<SegmentPool>,
        groups: BTreeMap<VgroupId, WriterGroupState>,
        previous: (u64, u64),
        threads: bool,
    ) -> Result<Self, Halt> {
        let active = new_segment(&*files, &pool, &groups, previous, 0, &shared.settings)?;
        shared.segments.lock().insert(active.segment.sequence, Arc::clone(&active.segment));
        let mut writer = Self {
            shared,
            files,
            pool,
            threads,
            groups,
            active,
            ops: VecDeque::new(),
            batch: PendingBatch::default(),
            unsynced: BTreeMap::new(),
            awaiting: Vec::new(),
            sync_wanted: false,
            sync_due_ms: None,
            release_wanted: false,
            allocation_wanted: false,
            inline_from_ms: 0,
            stopped: false,
            cache: VecDeque::new(),
            cache_bytes: 0,
        };
        writer.release_segments()?;
        writer.prepare_ahead();
        Ok(writer)
    }

    /// Processes all queued operations and due syncs, and returns the time of the next due sync. `now_ms` must come
    /// from a monotonic clock. On an error, the log halts and all waiting callbacks fail.
    pub(crate) fn step(&mut self, now_ms: u64) -> Option<u64> {
        self.ops.append(&mut self.shared.take());
        let outcome = self.process_queue(now_ms);
        self.end_round(outcome);
        self.sync_due_ms
    }

    fn end_round(&mut self, outcome: Result<(), Halt>) {
        self.shared.end_round();
        if let Err(halt) = outcome {
            tracing::error!(%halt, "write-ahead log halted: this dnode cannot write until the log is reopened");
            self.fail(&halt);
        }
    }

    /// Returns whether `op` is a small append that needs no sync, no new timer, no new segment and no free disk space.
    fn can_write_inline(&mut self, op: &Op, now_ms: u64) -> bool {
        let Op::Append { permits: bytes, policy, .. } = op else { return false };
        let needs_thread = match policy {
            FsyncPolicy::Never => false,
            FsyncPolicy::Every { period_ms } => self.sync_due_ms.is_none_or(|due| due > now_ms + u64::from(*period_ms)),
            FsyncPolicy::Always => true,
        };
        if needs_thread || *bytes > self.shared.settings.inline_bytes_max || now_ms < self.inline_from_ms {
            return false;
        }
        let end = self.active.end + u64::from(*bytes) + BatchRecord::record_bytes(1) as u64;
        self.allocation_wanted = end > self.active.allocated.min(self.active.segment.length);
        !self.allocation_wanted
    }

    /// Returns whether the writer has stopped permanently.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped
    }

    fn process_queue(&mut self, now_ms: u64) -> Result<(), Halt> {
        while let Some(op) = self.ops.pop_front() {
            self.encode(op, now_ms)?;
        }
        self.flush()?;

        // One sync serves all operations that were queued.
        if self.sync_wanted || self.sync_due_ms.is_some_and(|due| due <= now_ms) {
            self.sync()?;
        }

        if std::mem::take(&mut self.allocation_wanted) && !self.stopped {
            self.allocate_ahead()?;
        }
        if self.release_wanted {
            self.release_segments()?;
        }
        Ok(())
    }

    /// Puts the records of `op` into the batch.
    fn encode(&mut self, op: Op, now_ms: u64) -> Result<(), Halt> {
        match op {
            Op::Append { group, serial, records, policy, permits, done } => {
                self.batch.permits += permits;
                for (serial, record) in (serial..).zip(&records) {
                    if let Err(halt) = self.encode_entry(&group, serial, record) {
                        done(Err(halt.clone()));
                        return Err(halt);
                    }
                }

                // Only `Always` waits for the sync. A period merely limits how long the next sync may be put off.
                let ack_after = if policy == FsyncPolicy::Always { AckAfter::Sync } else { AckAfter::Write };
                self.sync_wanted |= policy == FsyncPolicy::Always;
                if let FsyncPolicy::Every { period_ms } = policy {
                    let due = now_ms.saturating_add(u64::from(period_ms));
                    self.sync_due_ms = Some(self.sync_due_ms.map_or(due, |earlier| earlier.min(due)));
                }
                self.batch.completions.push((ack_after, done));
            }
            Op::Vote { group, serial, vote, done } => {
                let header = RecordHeader::new(RecordKind::Vote, group.id, serial);
                self.encode_control_record(&group, header, &vote, Some(done))?.state.vote = Some(vote.to_vec());
            }
            Op::Purge { group, serial, position } => {
                let header = RecordHeader::new(RecordKind::Purge, group.id, serial).with_position(position);
                self.encode_control_record(&group, header, &[], None)?.purge(position);
                self.release_wanted = true;
            }
            Op::Truncate { group, serial, index } => {
                let mut header =
                    RecordHeader::new(RecordKind::Truncate, group.id, serial).with_tag(u8::from(index.is_none()));
                header.position.index = index.unwrap_or(0);
                self.encode_control_record(&group, header, &[], None)?.truncate_after(index);
                self.release_wanted = true;
            }
            Op::Drop { group, serial, done } => {
                let header = RecordHeader::new(RecordKind::Drop, group.id, serial);
                self.encode_control_record(&group, header, &[], Some(done))?;
                self.groups.remove(&group.id);
                self.release_wanted = true;
            }
            Op::Sync { done } => {
                self.sync_wanted = true;
                self.batch.completions.push((AckAfter::Sync, done));
            }
            Op::StartClean { done } => {
                let started = self.start_clean_segment();
                done(started.clone());
                started?;
            }
            Op::Stop { done } => self.stop(done)?,
        }
        Ok(())
    }

    fn encode_entry(&mut self, group: &Arc<Group>, serial: u64, record: &Record) -> Result<(), Halt> {
        self.reserve_batch_space(group.id, record_bytes(record.payload.len()))?;

        let is_first = !self.groups.contains_key(&group.id);
        let header = RecordHeader::new(RecordKind::Entry, group.id, serial).with_first(is_first);
        let header = header.with_position(record.position).with_tag(record.kind);
        let at = self.batch.bytes.len();
        let length = record.payload.len();
        let index = record.position.index;
        put_record(&mut self.batch.bytes, self.active.segment.seed, header, &record.payload);

        self.batch.entries.push(BatchEntry { group: Arc::clone(group), index, serial, length, at });
        self.batch.groups.insert(group.id);

        let group_state = self.groups.entry(group.id).or_default();
        group_state.serial = serial;
        group_state.record_entry(self.active.segment.sequence, index);
        Ok(())
    }

    /// Adds a record other than an entry to the batch. `done` is called after it is synced.
    fn encode_control_record(
        &mut self,
        group: &Arc<Group>,
        header: RecordHeader,
        payload: &[u8],
        done: Option<Completion>,
    ) -> Result<&mut WriterGroupState, Halt> {
        if let Err(halt) = self.reserve_batch_space(group.id, record_bytes(payload.len())) {
            if let Some(done) = done {
                done(Err(halt.clone()));
            }
            return Err(halt);
        }

        let header = header.with_first(!self.groups.contains_key(&group.id));
        put_record(&mut self.batch.bytes, self.active.segment.seed, header, payload);
        self.batch.groups.insert(group.id);
        self.unsynced.entry(group.id).or_insert_with(|| Arc::clone(group));
        if let Some(done) = done {
            self.sync_wanted = true;
            self.batch.completions.push((AckAfter::Sync, done));
        }

        let group_state = self.groups.entry(group.id).or_default();
        group_state.serial = header.serial;
        Ok(group_state)
    }

    /// Ensures that a record of `group` with `bytes` bytes fits into the current batch. Writes the batch and starts a
    /// new segment if necessary.
    fn reserve_batch_space(&mut self, group: VgroupId, bytes: usize) -> Result<(), Halt> {
        if !self.batch.bytes.is_empty() {
            let batch_bytes = self.batch.bytes.len() + bytes;
            let is_full = self.active.end + batch_bytes as u64 > self.active.segment.length;
            if !is_full && batch_bytes <= self.shared.settings.batch_bytes_max {
                return Ok(());
            }
            self.flush()?;
        }

        // A new batch starts with a placeholder for its leading record, which `write_batch` fills in.
        let groups = self.count_queued_groups(group);
        let needed = BatchRecord::record_bytes(groups) + bytes;
        if self.active.end + needed as u64 > self.active.segment.length {
            self.rotate(needed)?;
        }
        self.batch.group_slots = groups;
        self.batch.bytes.resize(BatchRecord::record_bytes(groups), 0);
        Ok(())
    }

    /// Returns the number of distinct Raft groups among `group` and the queued operations. A new write batch reserves
    /// space for that many ids in its leading record.
    fn count_queued_groups(&self, group: VgroupId) -> usize {
        let mut ahead: BTreeSet<VgroupId> = self.ops.iter().filter_map(Op::group).take(BATCH_GROUPS_MAX - 1).collect();
        ahead.insert(group);
        ahead.len()
    }

    /// Writes the batch, and acknowledges the operations that need no sync.
    fn flush(&mut self) -> Result<(), Halt> {
        if !self.batch.bytes.is_empty() {
            self.write_batch()?;
        }
        for (after, done) in std::mem::take(&mut self.batch.completions) {
            match after {
                AckAfter::Write => done(Ok(())),
                AckAfter::Sync => self.awaiting.push(done),
            }
        }
        self.shared.capacity.add_permits(std::mem::take(&mut self.batch.permits) as usize);
        Ok(())
    }

    fn write_batch(&mut self) -> Result<(), Halt> {
        // Fill in the leading record, now that the size and the groups of the batch are known.
        let segment = Arc::clone(&self.active.segment);
        let groups = std::mem::take(&mut self.batch.groups);
        let batch = BatchRecord {
            synced: self.active.synced,
            bytes: self.batch.bytes.len() as u64,
            groups: Some(groups.iter().copied().collect()),
        };
        let head = batch.encode(segment.seed, self.batch.group_slots);
        self.batch.bytes[..head.len()].copy_from_slice(&head);

        let written = segment.file.write_at(self.active.end, &self.batch.bytes);
        written.map_err(Halt::disk_at(format!("write {}", segment.name())))?;
        metrics::counter!("wal_written_bytes").increment(self.batch.bytes.len() as u64);
        metrics::counter!("wal_writes").increment(1);
        metrics::counter!("marigraph_wal_entries_total").increment(self.batch.entries.len() as u64);

        let start = self.active.end;
        self.active.end += self.batch.bytes.len() as u64;
        self.batch.bytes.clear();
        // Do not keep the buffer of a huge record forever.
        self.batch.bytes.shrink_to(2 * self.shared.settings.batch_bytes_max);
        self.record_locations(start, segment.sequence);
        Ok(())
    }

    /// Records the disk locations of the written entries in their groups, and evicts payloads that exceed the cache
    /// limit.
    fn record_locations(&mut self, start: u64, sequence: u64) {
        let entries = std::mem::take(&mut self.batch.entries);
        for group_entries in entries.chunk_by(|a, b| Arc::ptr_eq(&a.group, &b.group)) {
            let group = &group_entries[0].group;
            let mut core = group.core.lock();
            for entry in group_entries {
                let location = RecordLocation { sequence, offset: start + entry.at as u64 };
                if core.mark_written(entry.index, entry.serial, location) {
                    let index = entry.index;
                    let serial = entry.serial;
                    let length = record_bytes(entry.length);
                    self.cache_bytes += length;
                    self.cache.push_back(CachedPayload { group: Arc::clone(group), index, serial, length });
                }
            }
            drop(core);
            self.unsynced.insert(group.id, Arc::clone(group));
        }

        while self.cache_bytes > self.shared.settings.cache_bytes_max {
            let Some(oldest) = self.cache.pop_front() else { break };
            self.cache_bytes -= oldest.length;
            oldest.group.core.lock().evict_payload(oldest.index, oldest.serial);
        }
        self.shared.cached.store(self.cache_bytes, Ordering::Relaxed);
    }

    /// Syncs everything written, and acknowledges the operations that waited for it.
    fn sync(&mut self) -> Result<(), Halt> {
        #[cfg(feature = "failpoints")]
        while fail::eval("wal_stall", |file| file.is_some_and(|file| std::path::Path::new(&file).exists()))
            == Some(true)
        {
            std::thread::park_timeout(Duration::from_millis(10));
        }

        if self.active.synced < self.active.end {
            self.allocate_ahead()?;
            let started = Instant::now();
            let segment = &self.active.segment;
            segment.file.sync().map_err(Halt::disk_at(format!("sync {}", segment.name())))?;
            metrics::histogram!("wal_sync_seconds").record(started.elapsed().as_secs_f64());
            self.active.synced = self.active.end;
        }

        for group in std::mem::take(&mut self.unsynced).into_values() {
            group.core.lock().mark_synced();
        }
        self.sync_wanted = false;
        self.sync_due_ms = None;
        for done in std::mem::take(&mut self.awaiting) {
            done(Ok(()));
        }
        Ok(())
    }

    /// Preallocates disk blocks by writing zeros past the end of the log. It does so only when the log has outgrown the
    /// allocated part of the file. The next sync must then allocate blocks anyway, and allocating extra ones makes
    /// later syncs cheaper.
    fn allocate_ahead(&mut self) -> Result<(), Halt> {
        let ActiveSegment { segment, end, allocated, .. } = &mut self.active;
        let ahead = ZEROS_AHEAD.min(usize::try_from(segment.length.saturating_sub(*end)).unwrap_or(ZEROS_AHEAD));
        if *allocated < *end && ahead > 0 {
            let written = segment.file.write_at(*end, &vec![0; ahead]);
            written.map_err(Halt::disk_at(format!("write {}", segment.name())))?;
            *allocated = *end + ahead as u64;
        }
        Ok(())
    }

    /// Switches to a new segment file with space for at least `bytes` of records. The old segment is synced first,
    /// whatever the sync policies, so that a crash can leave incomplete writes only in the newest segment.
    fn rotate(&mut self, bytes: usize) -> Result<(), Halt> {
        self.sync()?;
        fail::fail_point!("wal_rotate");
        let previous = (self.active.segment.sequence, self.active.end);
        self.active = new_segment(&*self.files, &self.pool, &self.groups, previous, bytes, &self.shared.settings)?;
        let segment = &self.active.segment;
        self.shared.segments.lock().insert(segment.sequence, Arc::clone(segment));
        self.release_wanted = true;
        self.prepare_ahead();
        Ok(())
    }

    fn start_clean_segment(&mut self) -> Result<(), Halt> {
        self.flush()?;
        self.pool.clear()?;
        self.rotate(0)?;
        self.shared.first_clean.store(self.active.segment.sequence, Ordering::Relaxed);
        Ok(())
    }

    fn prepare_ahead(&self) {
        if self.threads {
            self.pool.prepare_ahead();
        }
    }

    /// Returns the oldest segments to the pool, up to the first one that a group still needs.
    fn release_segments(&mut self) -> Result<(), Halt> {
        self.release_wanted = false;
        let active = self.active.segment.sequence;
        let needed = self.groups.values().filter_map(WriterGroupState::oldest_needed_segment).fold(active, u64::min);
        let old: Vec<u64> = self.shared.segments.lock().range(..needed).map(|(sequence, _)| *sequence).collect();
        if !old.is_empty() {
            // The records that made these segments obsolete must be durable before the segments are removed.
            self.sync()?;
        }

        for sequence in old {
            fail::fail_point!("wal_release");
            let segment = self.shared.segments.lock().remove(&sequence).expect("the segment was just listed");
            let name = segment.name();
            let disk = || Halt::disk_at(format!("release {name}"));
            match Arc::try_unwrap(segment) {
                Ok(segment) if sequence >= self.shared.first_clean.load(Ordering::Relaxed) => {
                    let free = format!("{sequence:016x}.free");
                    self.files.rename(&name, &free).map_err(disk())?;
                    let Segment { file, length, .. } = segment;
                    self.pool.recycle(FreeFile { name: free, file, length, allocated: length })?;
                }
                // The records are to be erased, or a reader still uses them. Its handle stays valid.
                _ => self.files.remove(&name).map_err(disk())?,
            }
            // Sync after each segment, so that a crash cannot leave a gap among the remaining ones.
            self.files.sync_directory().map_err(disk())?;
            metrics::counter!("wal_segments_released").increment(1);
        }
        metrics::gauge!("wal_segments").set(self.shared.segments.lock().len() as f64);
        Ok(())
    }

    /// Stops the writer permanently. It syncs first if `done` is set. Otherwise it stops without a sync, like a process
    /// that dies.
    fn stop(&mut self, done: Option<Completion>) -> Result<(), Halt> {
        let synced = self.flush().and_then(|()| if done.is_some() { self.sync() } else { Ok(()) });
        if synced.is_ok() {
            self.fail(&Halt::Closed);
        }
        if let Some(done) = done {
            done(synced.clone());
        }
        synced
    }

    /// Fails all waiting operations with `halt`, and stops the writer.
    fn fail(&mut self, halt: &Halt) {
        let queued = self.shared.halt(halt.clone());
        for (_, done) in std::mem::take(&mut self.batch).completions {
            done(Err(halt.clone()));
        }
        for done in std::mem::take(&mut self.awaiting) {
            done(Err(halt.clone()));
        }
        for op in std::mem::take(&mut self.ops).into_iter().chain(queued) {
            op.fail(halt);
        }
        self.sync_due_ms = None;
        self.sync_wanted = false;
        self.release_wanted = false;
        self.stopped = true;
    }
}

impl Drop for Writer {
    /// Fails all waiting operations if the writer panics, so that no caller waits forever.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fail(&Halt::disk("write to the write-ahead log", std::io::Error::other("the writer thread panicked")));
        }
    }
}

/// Durably creates the next segment file, which starts with the state of all `groups` and has space for at least
/// `bytes` of further records. `previous` holds the sequence number and end offset of the preceding segment.
fn new_segment(
    files: &dyn LogFiles,
    pool: &SegmentPool,
    groups: &BTreeMap<VgroupId, WriterGroupState>,
    previous: (u64, u64),
    bytes: usize,
    settings: &super::WalSettings,
) -> Result<ActiveSegment, Halt> {
    let sequence = previous.0 + 1;
    let mut header = SegmentHeader {
        sequence,
        salt: rand::random(),
        previous_end: previous.1,
        opening_end: SEGMENT_HEADER_BYTES as u64,
        groups: u32::try_from(groups.len()).expect("group ids have 32 bits"),
    };
    let seed = header.seed();
    let opening = encode_opening(groups, seed);
    header.opening_end += opening.len() as u64;
    let mut start = header.encode().to_vec();
    start.extend_from_slice(&opening);

    let needed = (start.len() + bytes) as u64;
    let free = match pool.take() {
        Some(free) if needed <= free.length => free,
        other => {
            other.map_or(Ok(()), |unfit| pool.recycle(unfit))?;
            pool.create(needed.max(settings.segment_bytes))?
        }
    };

    // The file gets a segment's name only after its opening is durable, so recovery never sees a partial one.
    let name = segment_name(sequence);
    let disk = || Halt::disk_at(format!("create {name}"));
    free.file.write_at(0, &start).map_err(disk())?;
    free.file.sync().map_err(disk())?;
    files.rename(&free.name, &name).map_err(disk())?;
    files.sync_directory().map_err(disk())?;

    let segment = Segment { sequence, seed, file: free.file, length: free.length };
    let end = header.opening_end;
    Ok(ActiveSegment { segment: Arc::new(segment), end, synced: end, allocated: free.allocated })
}

/// A writer that its thread shares with the log's callers.
pub(crate) struct SharedWriter {
    writer: Mutex<Writer>,
    started: Instant,
}

impl SharedWriter {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Writes a queued append on the calling thread, which saves two thread switches. Returns whether it did.
    pub(crate) fn try_write_inline(&self) -> bool {
        let Some(mut writer) = self.writer.try_lock() else { return false };
        let shared = Arc::clone(&writer.shared);
        let now_ms = self.now_ms();
        let Some(op) = shared.take_single(|op| writer.can_write_inline(op, now_ms)) else { return false };
        let _critical = supervisor::CriticalSection::enter("WAL writer");
        let outcome = writer.encode(op, now_ms).and_then(|()| writer.flush());
        writer.end_round(outcome);
        if let end_ms = self.now_ms()
            && end_ms >= now_ms + SLOW_WRITE_MS
        {
            writer.inline_from_ms = end_ms + SLOW_WRITE_PAUSE_MS;
        }
        true
    }
}

/// Runs the writer on the current thread until it stops.
pub(crate) fn run(writer: Writer) {
    let state = Arc::clone(&writer.shared);
    let shared = Arc::new(SharedWriter { writer: Mutex::new(writer), started: Instant::now() });
    state.writer.get_or_init(|| Arc::downgrade(&shared));
    loop {
        let mut writer = shared.writer.lock();
        let _critical = supervisor::CriticalSection::enter("WAL writer");
        let due = writer.step(shared.now_ms());
        if writer.is_stopped() {
            return;
        }
        drop(writer);
        state.wait(due.map(|due| shared.started + Duration::from_millis(due)));
    }
}

/// Drives the log writer manually, for simulations and tests. Nothing is written unless [`Stepper::step`] is called.
pub struct Stepper(pub(crate) Writer);

impl std::fmt::Debug for Stepper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stepper").finish_non_exhaustive()
    }
}

impl Stepper {
    /// Processes all queued operations, and the syncs that are due at `now_ms` on any monotonic clock. Returns the time
    /// at which the next sync is due.
    pub fn step(&mut self, now_ms: u64) -> Option<u64> {
        self.0.step(now_ms)
    }

    /// Waits until an operation may have been queued since the last call of [`Stepper::step`].
    pub async fn wait_for_work(&mut self) {
        self.0.shared.filled_async.notified().await;
    }
}
