//! The write-ahead log of a dnode. A single [`Wal`] serves all vgroups and the mnode group.
//!
//! One writer takes the records that all groups have queued, writes them with one write, and syncs once if any of them
//! requires it (group commit). Each group sees only its own log, through a [`GroupLog`].
//!
//! [`GroupLog::append`] waits for space in the queue, adds the entries to the group's in-memory state, and queues them.
//! The writer encodes everything queued as one batch, writes it to the last segment, syncs if required, and invokes the
//! callbacks. On startup, recovery reads all segments, and a new segment is always started. [`inspect`] prints a log in
//! human-readable form.
//!
//! Guarantees:
//!
//! - Once acknowledged, every vote and every append under [`FsyncPolicy::Always`] survives a machine crash. Under the
//!   other policies, an append survives a process crash, and also a machine crash after the next sync by any group.
//! - After a failed write or sync, every operation fails until the log is reopened. Nothing is retried.
//! - A group never sees entries that it did not append, and never sees a gap.
//! - Segments are reused oldest first, once no group has an entry in them. All other state of a group is copied into
//!   the opening records of each new segment.

mod format;
mod group;
mod group_state;
mod inspect;
mod queue;
mod recovery;
mod scan;
mod segment;
#[cfg(test)]
mod tests;
mod types;
mod writer;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use bytes::Bytes;
use model::VgroupId;
use model::options::FsyncPolicy;
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub use inspect::{inspect, inspect_files};
pub use types::{
    Backlog, Completion, GroupRecovery, GroupState, Position, RECORD_PAYLOAD_BYTES_MAX, Record, Recovery, WalSettings,
};
pub use writer::Stepper;

use crate::files::LogFiles;
use crate::halt::Halt;
use group::{Group, GroupCore, Slot};
use queue::{Op, SharedState};
use segment::SegmentPool;
use writer::Writer;

/// The write-ahead log of a dnode. It is cheap to clone. Dropping the last clone writes the queued records without
/// syncing them, and joins the writer thread. Use [`Wal::close`] for a clean shutdown.
#[derive(Clone, Debug)]
pub struct Wal(Arc<WriterThread>);

/// Owns the writer thread, and stops it when the last [`Wal`] clone is dropped.
#[derive(Debug)]
struct WriterThread {
    shared: Arc<SharedState>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        // This fails if the log has halted, in which case the writer has already stopped.
        let _ = self.shared.push(Op::Stop { done: None });
        self.join();
    }
}

impl WriterThread {
    fn join(&self) {
        if let Some(thread) = self.thread.lock().take()
            && thread.thread().id() != std::thread::current().id()
            && thread.join().is_err()
        {
            tracing::error!("the write-ahead log writer thread panicked: this is a bug in the server");
        }
    }
}

/// The handle of one group's log within the shared [`Wal`]. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct GroupLog {
    group: Arc<Group>,
    shared: Arc<SharedState>,
}

impl Wal {
    /// Recovers the existing segments, starts a new segment, and starts the writer thread.
    ///
    /// # Errors
    ///
    /// - [`Halt::Corrupt`] if damage cannot be attributed to individual groups: a segment is missing, a segment header
    ///   is damaged, or the opening of the oldest segment no longer shows which groups exist.
    /// - [`Halt::Newer`] if a newer program wrote the log.
    /// - [`Halt::Disk`] if the disk fails.
    pub fn open(files: Arc<dyn LogFiles>, settings: WalSettings) -> Result<(Self, Recovery), Halt> {
        let (shared, writer, recovery) = start(files, settings, true)?;
        let thread = std::thread::Builder::new()
            .name("wal-writer".into())
            .spawn(move || writer::run(writer))
            .map_err(Halt::disk_at("start the write-ahead log writer thread"))?;
        Ok((Self(Arc::new(WriterThread { shared, thread: Mutex::new(Some(thread)) })), recovery))
    }

    /// Opens the log without a writer thread, for simulations and tests. Nothing is written until the returned
    /// [`Stepper`] is run.
    ///
    /// # Errors
    ///
    /// The same as for [`Wal::open`].
    pub fn open_stepped(files: Arc<dyn LogFiles>, settings: WalSettings) -> Result<(Self, Recovery, Stepper), Halt> {
        let (shared, writer, recovery) = start(files, settings, false)?;
        Ok((Self(Arc::new(WriterThread { shared, thread: Mutex::default() })), recovery, Stepper(writer)))
    }

    /// Returns the log of one group, which is empty if nothing was ever written to it.
    ///
    /// # Errors
    ///
    /// [`Halt::Corrupt`] if recovery found the group's log damaged. After [`Wal::drop_group`], a new log can be
    /// created.
    pub fn group(&self, id: VgroupId) -> Result<GroupLog, Halt> {
        let mut groups = self.0.shared.groups.lock();
        let group = groups.entry(id).or_insert_with(|| {
            Arc::new(Group { id, core: Mutex::new(GroupCore::new(self.0.shared.serial_before(id))) })
        });
        if let Some(halt) = &group.core.lock().halted {
            return Err(halt.clone());
        }
        Ok(GroupLog { group: Arc::clone(group), shared: Arc::clone(&self.0.shared) })
    }

    /// Deletes the log of one group and closes its [`GroupLog`]s. `done` is called once the deletion is durable.
    pub fn drop_group(&self, id: VgroupId, done: Completion) {
        let shared = &self.0.shared;
        let mut groups = shared.groups.lock();
        let Some(group) = groups.remove(&id) else {
            drop(groups);
            return self.enqueue(Op::Sync { done });
        };
        let pushed = {
            let mut core = group.core.lock();
            core.halted = Some(Halt::Closed);
            core.slots.clear();
            let serial = core.next_serial();
            shared.dropped.lock().insert(id, serial);
            shared.push(Op::Drop { group: Arc::clone(&group), serial, done })
        };
        drop(groups);
        fail_if_rejected(pushed);
    }

    /// Returns the groups that have records in the log, including damaged groups.
    #[must_use]
    pub fn groups(&self) -> Vec<VgroupId> {
        let groups = self.0.shared.groups.lock();
        groups.iter().filter(|(_, group)| group.core.lock().used).map(|(id, _)| *id).collect()
    }

    /// Returns the groups that prevent old segments from being reused, each with the number of such segments, largest
    /// first. The caller should flush and purge these groups. A damaged group is included until it is dropped.
    #[must_use]
    pub fn pinning_groups(&self) -> Vec<(VgroupId, u64)> {
        let (oldest, active) = {
            let segments = self.0.shared.segments.lock();
            let ends = (segments.keys().next().copied(), segments.keys().next_back().copied());
            let (Some(oldest), Some(active)) = ends else { return Vec::new() };
            (oldest, active)
        };
        let groups: Vec<_> = self.0.shared.groups.lock().values().cloned().collect();
        let mut pinning: Vec<(VgroupId, u64)> = Vec::new();
        for group in groups {
            let core = group.core.lock();
            let first = core.slots.front().and_then(|slot| slot.location).map(|place| place.sequence);
            let needs = if core.halted.is_some() { Some(oldest) } else { first };
            pinning.extend(needs.filter(|needs| *needs < active).map(|needs| (group.id, active - needs)));
        }
        pinning.sort_by_key(|(id, segments)| (std::cmp::Reverse(*segments), *id));
        pinning
    }

    /// Returns the payload bytes in memory: those queued for the writer, and the recently written ones in the cache.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.0.shared.memory_bytes() as u64
    }

    /// Returns the total size of the segment files in use.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.0.shared.segments.lock().values().map(|segment| segment.length).sum()
    }

    /// Returns a number for the writes and syncs that are pending, or `None` if there are none. It changes as soon as
    /// they complete, so a number that stays the same shows a stalled disk.
    #[must_use]
    pub fn pending_round(&self) -> Option<u64> {
        self.0.shared.pending_round()
    }

    /// Returns the error that halted the log, if there was one.
    #[must_use]
    pub fn halted(&self) -> Option<Halt> {
        self.0.shared.halted()
    }

    /// Waits until everything queued before this call is synced.
    ///
    /// # Errors
    ///
    /// The error that halted the log.
    pub async fn sync(&self) -> Result<(), Halt> {
        self.submit_and_wait(|done| Op::Sync { done }).await
    }

    /// Continues the log in a file of zeros, and deletes the free files. Each older segment is deleted instead of
    /// reused, once no group has an entry in it.
    ///
    /// # Errors
    ///
    /// The error that halted the log.
    pub async fn start_clean_segment(&self) -> Result<(), Halt> {
        self.submit_and_wait(|done| Op::StartClean { done }).await
    }

    /// Returns whether a segment from before the last [`Wal::start_clean_segment`] is still in use. If none is, their
    /// files are gone after the next [`Wal::sync`].
    #[must_use]
    pub fn has_segments_to_erase(&self) -> bool {
        let shared = &self.0.shared;
        shared.segments.lock().range(..shared.first_clean.load(Ordering::Relaxed)).next().is_some()
    }

    /// Writes and syncs all queued records, then stops the writer. Later calls fail with [`Halt::Closed`].
    ///
    /// # Errors
    ///
    /// The error that halted the log. The caller must then assume that data is unsynced, and must not write the clean
    /// shutdown marker.
    pub async fn close(&self) -> Result<(), Halt> {
        let closed = self.submit_and_wait(|done| Op::Stop { done: Some(done) }).await;
        self.0.join();
        closed
    }

    async fn submit_and_wait(&self, op: impl FnOnce(Completion) -> Op) -> Result<(), Halt> {
        let (sender, receiver) = oneshot::channel();
        self.enqueue(op(Box::new(move |result| {
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        })));
        receiver.await.unwrap_or(Err(Halt::Closed))
    }

    fn enqueue(&self, op: Op) {
        fail_if_rejected(self.0.shared.push(op));
    }
}

/// Fails the callback of an operation that could not be queued. Must not be called with a lock held.
fn fail_if_rejected(pushed: Result<(), (Op, Halt)>) {
    if let Err((op, halt)) = pushed {
        op.fail(&halt);
    }
}

fn start(
    files: Arc<dyn LogFiles>,
    settings: WalSettings,
    threads: bool,
) -> Result<(Arc<SharedState>, Writer, Recovery), Halt> {
    let found = recovery::recover(&*files, settings.same_boot)?;
    let pool = Arc::new(SegmentPool::open(Arc::clone(&files), settings.segment_bytes, settings.pool_segments_max)?);
    let shared = Arc::new(SharedState::new(settings, found.last.0 + 1));
    *shared.segments.lock() = found.segments;
    let mut carried = std::collections::BTreeMap::new();
    for (id, (core, written)) in found.groups {
        shared.groups.lock().insert(id, Arc::new(Group { id, core: Mutex::new(core) }));
        carried.insert(id, written);
    }
    let writer = Writer::start(Arc::clone(&shared), files, pool, carried, found.last, threads)?;
    Ok((shared, writer, found.recovery))
}

impl GroupLog {
    /// Returns the id of the group.
    #[must_use]
    pub fn id(&self) -> VgroupId {
        self.group.id
    }

    /// Returns the vote and the bounds of the log, including queued changes.
    #[must_use]
    pub fn state(&self) -> GroupState {
        self.group.core.lock().state()
    }

    /// Saves the Raft vote. `done` is called once it is synced, regardless of the group's sync policy.
    pub fn save_vote(&self, vote: Bytes, done: Completion) {
        let group = Arc::clone(&self.group);
        let pushed = {
            let mut core = self.group.core.lock();
            if let Some(halt) = core.halted.clone() {
                drop(core);
                return done(Err(halt));
            }
            core.vote = Some(vote.clone());
            let serial = core.next_serial();
            self.shared.push(Op::Vote { group, serial, vote, done })
        };
        fail_if_rejected(pushed);
    }

    /// Appends `records`. They are readable as soon as this returns, and `done` is called when `policy` allows them to
    /// be acknowledged.
    ///
    /// Waits asynchronously while [`WalSettings::queue_bytes_max`] is exhausted. If the future is dropped while
    /// waiting, nothing is appended and `done` is dropped.
    ///
    /// # Panics
    ///
    /// If the first record does not directly follow the last stored one, or a payload exceeds
    /// [`RECORD_PAYLOAD_BYTES_MAX`]. Both are bugs in the caller.
    pub async fn append(&self, records: Vec<Record>, policy: FsyncPolicy, done: Completion) {
        let mut bytes = 0_usize;
        for record in &records {
            let length = record.payload.len();
            assert!(length <= RECORD_PAYLOAD_BYTES_MAX, "log entry is too large: {length} bytes");
            bytes += format::record_bytes(length);
        }
        let permits = self.shared.permits(bytes);
        match self.shared.capacity.acquire_many(permits).await {
            Ok(acquired) => acquired.forget(),
            Err(_) => return done(Err(self.shared.halted().unwrap_or(Halt::Closed))),
        }
        let refused = {
            let mut core = self.group.core.lock();
            match core.halted.clone() {
                Some(halt) => Some((done, halt)),
                None if records.is_empty() => {
                    drop(core);
                    self.shared.capacity.add_permits(permits as usize);
                    return done(self.shared.halted().map_or(Ok(()), Err));
                }
                None => {
                    let serial = core.append(&records);
                    let group = Arc::clone(&self.group);
                    let pushed = self.shared.push_quietly(Op::Append { group, serial, records, policy, permits, done });
                    drop(core);
                    fail_if_rejected(pushed);
                    self.shared.write_or_wake();
                    None
                }
            }
        };
        if let Some((done, halt)) = refused {
            self.shared.capacity.add_permits(permits as usize);
            done(Err(halt));
        }
    }

    /// Removes all entries after `index`, or all entries for `None`. Readers see the change at once, and it reaches the
    /// disk in order with the group's other changes.
    ///
    /// # Errors
    ///
    /// The error that halted the log.
    pub fn truncate_after(&self, index: Option<u64>) -> Result<(), Halt> {
        self.apply_and_enqueue(|core| core.truncate_after(index), |group, serial| Op::Truncate { group, serial, index })
    }

    /// Removes all entries up to and including `position`, which may be beyond the last entry. Readers see the change
    /// at once, and it reaches the disk in order with the group's other changes.
    ///
    /// # Errors
    ///
    /// The error that halted the log.
    pub fn purge(&self, position: Position) -> Result<(), Halt> {
        fail::fail_point!("purge", |_| std::process::abort());
        self.apply_and_enqueue(|core| core.purge(position), |group, serial| Op::Purge { group, serial, position })
    }

    fn apply_and_enqueue(
        &self,
        change: impl FnOnce(&mut GroupCore),
        op: impl FnOnce(Arc<Group>, u64) -> Op,
    ) -> Result<(), Halt> {
        let mut core = self.group.core.lock();
        if let Some(halt) = core.halted.clone().or_else(|| self.shared.halted()) {
            return Err(halt);
        }
        change(&mut core);
        let serial = core.next_serial();
        self.shared.push(op(Arc::clone(&self.group), serial)).map_err(|(_, halt)| halt)
    }

    /// Returns the existing entries in `range`, in order. Stops early at `bytes_max` of payload, but returns at least
    /// one entry if there is any. Blocks on the disk for payloads that are no longer in memory.
    ///
    /// # Errors
    ///
    /// The error that halted the log, [`Halt::Corrupt`] if a record is damaged, or [`Halt::Disk`] if the disk fails.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<Record>, Halt> {
        'again: loop {
            if let Some(halt) = self.shared.halted() {
                return Err(halt);
            }
            let slots = {
                let core = self.group.core.lock();
                if let Some(halt) = &core.halted {
                    return Err(halt.clone());
                }
                core.slots_in(&range, bytes_max)
            };
            let mut records = Vec::with_capacity(slots.len());
            for slot in slots {
                let payload = match &slot.payload {
                    Some(payload) => payload.clone(),
                    None => match self.read_stored(&slot)? {
                        Some(payload) => payload,
                        // The entry was purged in the meantime.
                        None => continue 'again,
                    },
                };
                records.push(Record { position: slot.position, kind: slot.kind, payload });
            }
            return Ok(records);
        }
    }

    /// Reads the payload of an entry from disk. Returns `None` if its segment has been released, which means that the
    /// entry was removed.
    fn read_stored(&self, slot: &Slot) -> Result<Option<Bytes>, Halt> {
        let place = slot.location.expect("a payload is only dropped after it was written");
        let Some(segment) = self.shared.segments.lock().get(&place.sequence).cloned() else { return Ok(None) };
        let at = || format!("{} at {}, entry {} of {}", segment.name(), place.offset, slot.position, self.group.id);
        let mut bytes = vec![0; format::RECORD_HEADER_BYTES + slot.length as usize];
        segment.file.read_at(place.offset, &mut bytes).map_err(|error| Halt::disk(format!("read {}", at()), error))?;
        let header = format::RecordHeader::decode(segment.seed, &bytes).ok_or_else(|| Halt::corrupt(at()))?;
        let payload = Bytes::from(bytes).slice(format::RECORD_HEADER_BYTES..);
        if header.group != self.group.id || header.serial != slot.serial || !header.matches(segment.seed, &payload) {
            return Err(Halt::corrupt(at()));
        }
        Ok(Some(payload))
    }

    /// Returns the position of the entry at `index`, if that entry exists or is the last purged one.
    #[must_use]
    pub fn position_at(&self, index: u64) -> Option<Position> {
        self.group.core.lock().position_at(index)
    }

    /// Returns the cost of keeping this group's entries after log index `index`. The result counts these entries, and
    /// the full segment files that cannot be reused because of them.
    #[must_use]
    pub fn backlog(&self, index: u64) -> Backlog {
        let (entries, place) = {
            let core = self.group.core.lock();
            let Some((first, last)) = core.slot_after(index).zip(core.last()) else { return Backlog::default() };
            (last.index - first.position.index + 1, first.location)
        };
        let all = self.shared.segments.lock();
        let full = all.range(place.map_or(u64::MAX, |place| place.sequence)..).rev().skip(1);
        let (segments, bytes) = full.fold((0, 0), |(count, bytes), (_, segment)| (count + 1, bytes + segment.length));
        Backlog { entries, segments, bytes }
    }

    /// Returns the position of the last entry that is synced to disk. If no such entry is retained, returns the last
    /// purged position.
    #[must_use]
    pub fn synced(&self) -> Option<Position> {
        self.group.core.lock().synced()
    }

    /// Returns the position of the last entry written to the file, synced or not. If no such entry is retained, returns
    /// the last purged position.
    #[must_use]
    pub fn written(&self) -> Option<Position> {
        self.group.core.lock().written()
    }
}
