//! Tracks a running COMPACT command: its time range, its progress, and whether it was cancelled.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use model::TimeRange;

/// The handle of one COMPACT command on one vnode. It is shared by the threads that run, monitor and cancel it.
#[derive(Debug)]
pub struct Compaction {
    range: TimeRange,
    stopped: AtomicBool,
    buckets: AtomicU64,
    finished: AtomicU64,
    bytes: AtomicU64,
    done: AtomicU64,
}

/// The progress of a [`Compaction`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The total number of buckets to compact.
    pub buckets: u64,
    /// The number of buckets compacted so far.
    pub finished: u64,
    /// The total number of bytes to read.
    pub bytes: u64,
    /// The number of bytes read so far.
    pub done: u64,
}

impl Progress {
    /// Returns the percentage of bytes read so far, or 100 if there is nothing to do.
    #[must_use]
    pub fn percent(&self) -> u64 {
        (self.done.saturating_mul(100)).checked_div(self.bytes).map_or(100, |percent| percent.min(100))
    }
}

impl Compaction {
    /// Creates the handle for compacting the buckets that overlap `range`.
    #[must_use]
    pub fn new(range: TimeRange) -> Self {
        Self {
            range,
            stopped: AtomicBool::new(false),
            buckets: AtomicU64::new(0),
            finished: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            done: AtomicU64::new(0),
        }
    }

    /// Returns the time range that is compacted.
    #[must_use]
    pub const fn range(&self) -> TimeRange {
        self.range
    }

    /// Requests cancellation. Buckets that are already compacted stay compacted.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    /// Returns whether cancellation was requested.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Returns the current progress.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
        Progress {
            buckets: load(&self.buckets),
            finished: load(&self.finished),
            bytes: load(&self.bytes),
            done: load(&self.done),
        }
    }

    /// Sets the total number of buckets and bytes to compact.
    pub(crate) fn set_totals(&self, buckets: u64, bytes: u64) {
        self.buckets.store(buckets, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Records that `bytes` more bytes were read.
    pub(crate) fn record_read(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that one more time bucket is compacted. `rest` is the number of its bytes that were skipped instead of
    /// read; they count as progress too.
    pub(crate) fn finish_bucket(&self, rest: u64) {
        self.record_read(rest);
        self.finished.fetch_add(1, Ordering::Relaxed);
    }
}
