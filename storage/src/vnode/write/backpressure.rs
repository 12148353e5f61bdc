//! Slows the writes of a vnode gradually while compaction is behind, and remembers why writes wait.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::vnode::runs::policy;

/// The bytes per second that a memtable may receive when a bucket has just reached the limit of runs.
const FIRST_RATE: f64 = 128.0 * 1024.0 * 1024.0;

/// Each further run multiplies the rate by this.
const RATE_FACTOR: f64 = 0.75;

/// The lowest rate. Writes go on even if compaction makes no progress at all.
const RATE_MIN: f64 = 1024.0 * 1024.0;

/// The longest pause after one entry.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Shorter pauses add up until they reach this, because the caller cannot sleep for less.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// The time after which a wait for a flush is reported.
const STALL_REPORTED: Duration = Duration::from_secs(3);

/// The reason why a vnode slows its writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slowdown {
    /// Compaction is behind, so that a time bucket has too many runs.
    Compaction,
    /// Nothing has been applied for some seconds, because the memtables are full and wait for a flush.
    Flush,
}

/// Paces the writes of one vnode.
pub(crate) struct Backpressure {
    runs_max: usize,
    /// The runs in the fullest bucket. The inputs of a running compaction count as one.
    runs: AtomicUsize,
    /// The time at which the pauses for all applied entries end.
    paused_until: Mutex<Option<Instant>>,
    stalled_since: Mutex<Option<Instant>>,
}

impl Backpressure {
    pub(crate) fn new(merge_trigger: usize) -> Self {
        let (runs, paused_until, stalled_since) = Default::default();
        Self { runs_max: policy::runs_max(merge_trigger), runs, paused_until, stalled_since }
    }

    pub(crate) fn set_run_count(&self, runs: usize) {
        self.runs.store(runs, Ordering::Relaxed);
    }

    /// Returns the runs in the fullest bucket as a percentage of the limit that slows writes.
    pub(crate) fn run_limit_percent(&self) -> usize {
        self.runs.load(Ordering::Relaxed) * 100 / self.runs_max
    }

    /// Records that an entry has added `bytes` to the memtable.
    pub(crate) fn record_write(&self, bytes: usize, now: Instant) {
        let Some(excess) = self.runs.load(Ordering::Relaxed).checked_sub(self.runs_max) else { return };
        let rate = (FIRST_RATE * RATE_FACTOR.powf(excess as f64)).max(RATE_MIN);
        let pause = Duration::from_secs_f64(bytes as f64 / rate).min(PAUSE_MAX);
        let mut paused_until = self.paused_until.lock();
        *paused_until = Some(paused_until.map_or(now, |until| until.max(now)) + pause);
    }

    /// Returns whether the next entry must wait.
    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.lock().is_some_and(|until| until > now + PAUSE_MIN)
    }

    /// Records whether the next entry waits for a flush.
    pub(crate) fn set_stalled(&self, is_stalled: bool, now: Instant) {
        let mut since = self.stalled_since.lock();
        *since = is_stalled.then(|| since.unwrap_or(now));
    }

    pub(crate) fn find_slowdown(&self, now: Instant) -> Option<Slowdown> {
        if self.stalled_since.lock().is_some_and(|since| now - since >= STALL_REPORTED) {
            return Some(Slowdown::Flush);
        }
        (self.run_limit_percent() >= 100).then_some(Slowdown::Compaction)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the MiB that small entries write in ten seconds, if the caller polls every 5 ms.
    fn measure_throughput(runs: usize) -> usize {
        let backpressure = Backpressure::new(4);
        let start = Instant::now();
        let mut entries = 0;
        backpressure.set_run_count(runs);
        for now in (0..2_000).map(|poll| start + Duration::from_millis(5 * poll)) {
            while !backpressure.is_paused(now) {
                backpressure.record_write(16 << 10, now);
                entries += 1;
            }
        }
        entries / 64
    }

    #[test]
    fn each_run_beyond_the_limit_slows_writes_a_little_and_none_stops_them() {
        assert_eq!([32, 33, 34, 40, 1_000].map(measure_throughput), [1_281, 961, 721, 128, 10]);

        let backpressure = Backpressure::new(4);
        let now = Instant::now();
        backpressure.set_run_count(31);
        backpressure.record_write(1 << 30, now);
        assert!(!backpressure.is_paused(now) && backpressure.find_slowdown(now).is_none());
        backpressure.set_run_count(99);
        backpressure.record_write(1 << 30, now);
        assert!(backpressure.is_paused(now) && !backpressure.is_paused(now + PAUSE_MAX));
        assert_eq!(backpressure.find_slowdown(now), Some(Slowdown::Compaction));
    }

    #[test]
    fn only_a_lasting_wait_for_a_flush_is_reported() {
        let backpressure = Backpressure::new(4);
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        [0, 2].into_iter().for_each(|seconds| backpressure.set_stalled(true, after(seconds)));
        assert_eq!(backpressure.find_slowdown(after(2)), None);
        assert_eq!(backpressure.find_slowdown(after(4)), Some(Slowdown::Flush));
        backpressure.set_stalled(false, after(5));
        assert_eq!(backpressure.find_slowdown(after(9)), None);
    }
}
