//! The bounded queue between the log's callers and its writer, and the state that both share.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use model::VgroupId;
use model::options::FsyncPolicy;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, Semaphore};

use super::group::Group;
use super::segment::Segment;
use super::types::{Completion, Position, Record, WalSettings};
use super::writer::SharedWriter;
use crate::halt::Halt;

/// An operation queued for the writer: a change to one group, or a request to sync or stop.
pub(crate) enum Op {
    Append {
        group: Arc<Group>,
        /// The serial number of the first record.
        serial: u64,
        records: Vec<Record>,
        policy: FsyncPolicy,
        /// The permits of [`SharedState::capacity`] to release once the records are written.
        permits: u32,
        done: Completion,
    },
    Vote {
        group: Arc<Group>,
        serial: u64,
        vote: bytes::Bytes,
        done: Completion,
    },
    Purge {
        group: Arc<Group>,
        serial: u64,
        position: Position,
    },
    Truncate {
        group: Arc<Group>,
        serial: u64,
        index: Option<u64>,
    },
    Drop {
        group: Arc<Group>,
        serial: u64,
        done: Completion,
    },
    /// Syncs everything that was queued earlier.
    Sync {
        done: Completion,
    },
    /// Does the work of [`super::Wal::start_clean_segment`].
    StartClean {
        done: Completion,
    },
    /// Stops the writer after everything that was queued earlier. It syncs first if `done` is set.
    Stop {
        done: Option<Completion>,
    },
}

impl Op {
    /// Calls the operation's callback, if it has one, with the error `halt`.
    pub(crate) fn fail(self, halt: &Halt) {
        match self {
            Self::Append { done, .. }
            | Self::Vote { done, .. }
            | Self::Drop { done, .. }
            | Self::Sync { done }
            | Self::StartClean { done }
            | Self::Stop { done: Some(done) } => done(Err(halt.clone())),
            Self::Purge { .. } | Self::Truncate { .. } | Self::Stop { done: None } => {}
        }
    }

    /// Returns the group of the operation, if it writes a record.
    pub(crate) fn group(&self) -> Option<VgroupId> {
        match self {
            Self::Append { group, .. }
            | Self::Vote { group, .. }
            | Self::Purge { group, .. }
            | Self::Truncate { group, .. }
            | Self::Drop { group, .. } => Some(group.id),
            Self::Sync { .. } | Self::StartClean { .. } | Self::Stop { .. } => None,
        }
    }
}

/// The number of low bits in a record's serial number that count the records of its Raft group. The high bits identify
/// the server run in which the group was created. A group that is recreated after a restart therefore repeats no
/// number.
pub(crate) const RUN_SHIFT: u32 = 32;

/// The queued operations, and the error that halted the log.
#[derive(Default)]
struct Queue {
    ops: VecDeque<Op>,
    /// The number of times that the writer has finished its work.
    rounds: u64,
    is_writing: bool,
    halted: Option<Halt>,
}

/// The state shared by the log's callers and its writer.
pub(crate) struct SharedState {
    pub(crate) settings: WalSettings,
    queue: Mutex<Queue>,
    filled: Condvar,
    pub(crate) filled_async: Notify,
    /// Limits the size of the queue, with one permit per byte.
    pub(crate) capacity: Semaphore,
    pub(crate) groups: Mutex<BTreeMap<VgroupId, Arc<Group>>>,
    pub(crate) segments: Mutex<BTreeMap<u64, Arc<Segment>>>,
    /// The segments before this one are deleted instead of reused.
    pub(crate) first_clean: AtomicU64,
    /// The initial record serial number for new Raft groups. It exceeds all numbers used before the log was opened.
    serial_base: u64,
    /// The last record serial number of each Raft group dropped since the log was opened. A group that is recreated
    /// continues from there.
    pub(crate) dropped: Mutex<BTreeMap<VgroupId, u64>>,
    /// The payload bytes that are already written but still cached in memory.
    pub(crate) cached: AtomicUsize,
    /// The writer, while it has a thread.
    pub(crate) writer: OnceLock<Weak<SharedWriter>>,
}

impl std::fmt::Debug for SharedState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl SharedState {
    /// Creates the shared state. `sequence` is the number of the first segment file that will be written after this
    /// opening of the log.
    pub(crate) fn new(settings: WalSettings, sequence: u64) -> Self {
        let room = u32::try_from(settings.queue_bytes_max).unwrap_or(u32::MAX) as usize;
        Self {
            settings,
            queue: Mutex::default(),
            filled: Condvar::new(),
            filled_async: Notify::new(),
            capacity: Semaphore::new(room.min(Semaphore::MAX_PERMITS)),
            groups: Mutex::default(),
            segments: Mutex::default(),
            first_clean: AtomicU64::new(0),
            serial_base: sequence << RUN_SHIFT,
            dropped: Mutex::default(),
            cached: AtomicUsize::new(0),
            writer: OnceLock::new(),
        }
    }

    /// Returns the initial value of the record counter for the new Raft group `id`, chosen so that it repeats no serial
    /// number of an earlier group with that id.
    pub(crate) fn serial_before(&self, id: VgroupId) -> u64 {
        self.dropped.lock().get(&id).copied().unwrap_or_default().max(self.serial_base)
    }

    /// Returns the permits that an append of `bytes` needs, capped at the capacity of the queue.
    pub(crate) fn permits(&self, bytes: usize) -> u32 {
        let most = u32::try_from(self.settings.queue_bytes_max).unwrap_or(u32::MAX);
        u32::try_from(bytes).unwrap_or(u32::MAX).min(most)
    }

    /// Returns the payload bytes in memory, both queued and cached.
    pub(crate) fn memory_bytes(&self) -> usize {
        let room = u32::try_from(self.settings.queue_bytes_max).unwrap_or(u32::MAX) as usize;
        let waiting = room.min(Semaphore::MAX_PERMITS).saturating_sub(self.capacity.available_permits());
        waiting + self.cached.load(Ordering::Relaxed)
    }

    /// Queues `op` for the writer. If the log has halted, returns `op` with the error.
    pub(crate) fn push(&self, op: Op) -> Result<(), (Op, Halt)> {
        self.push_quietly(op).map(|()| self.wake_writer())
    }

    /// Like [`Self::push`], but the caller must then call [`Self::write_or_wake`].
    pub(crate) fn push_quietly(&self, op: Op) -> Result<(), (Op, Halt)> {
        let mut queue = self.queue.lock();
        if let Some(halt) = &queue.halted {
            return Err((op, halt.clone()));
        }
        queue.ops.push_back(op);
        Ok(())
    }

    /// Writes the queued operation on this thread if that is quick, and otherwise wakes the writer thread.
    pub(crate) fn write_or_wake(&self) {
        if !self.writer.get().and_then(Weak::upgrade).is_some_and(|writer| writer.try_write_inline()) {
            self.wake_writer();
        }
    }

    fn wake_writer(&self) {
        self.filled.notify_one();
        self.filled_async.notify_one();
    }

    /// Takes the queued operation if it is the only one and satisfies `condition`.
    pub(crate) fn take_single(&self, condition: impl FnOnce(&Op) -> bool) -> Option<Op> {
        let mut queue = self.queue.lock();
        queue.is_writing = queue.ops.len() == 1 && condition(&queue.ops[0]);
        if queue.is_writing { queue.ops.pop_front() } else { None }
    }

    /// Takes all queued operations without waiting.
    pub(crate) fn take(&self) -> VecDeque<Op> {
        let mut queue = self.queue.lock();
        queue.is_writing = true;
        std::mem::take(&mut queue.ops)
    }

    /// Records that the writer has finished the operations that it took.
    pub(crate) fn end_round(&self) {
        let mut queue = self.queue.lock();
        (queue.rounds, queue.is_writing) = (queue.rounds + 1, false);
    }

    /// Returns the number of the round that is running or due.
    pub(crate) fn pending_round(&self) -> Option<u64> {
        let queue = self.queue.lock();
        (queue.is_writing || !queue.ops.is_empty()).then_some(queue.rounds)
    }

    /// Blocks until an operation is queued, the log halts, or the time `until` is reached.
    pub(crate) fn wait(&self, until: Option<Instant>) {
        let mut queue = self.queue.lock();
        while queue.ops.is_empty() && queue.halted.is_none() {
            match until {
                None => self.filled.wait(&mut queue),
                Some(until) => {
                    if self.filled.wait_until(&mut queue, until).timed_out() {
                        return;
                    }
                }
            }
        }
    }

    /// Makes all further operations fail with `halt`, and returns the queued ones. If the log has already halted, the
    /// first error is kept.
    pub(crate) fn halt(&self, halt: Halt) -> VecDeque<Op> {
        let ops = {
            let mut queue = self.queue.lock();
            queue.halted.get_or_insert(halt);
            std::mem::take(&mut queue.ops)
        };
        self.capacity.close();
        self.filled.notify_one();
        ops
    }

    /// Returns the error that halted the log, if there was one.
    pub(crate) fn halted(&self) -> Option<Halt> {
        self.queue.lock().halted.clone()
    }
}
