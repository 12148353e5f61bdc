//! The compaction rate limit, in bytes per second for all vnodes of a dnode. The rate is lower during flushes, and
//! higher while nothing is ingested or runs pile up.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The burst allowance of the compaction rate limit: a compaction waits only once it is more than this far ahead of the
/// permitted rate.
const BURST: Duration = Duration::from_millis(50);

/// The percentage of the limit of runs from which the rate is unlimited. It is high enough to spare writers, and low
/// enough that the rate limit never causes them to be slowed down.
pub(crate) const URGENT_PERCENT: usize = 75;

/// The current activity of the dnode, which determines the compaction rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    /// Flushes are running or waiting for a thread.
    pub(crate) flushing: bool,
    /// No memtable was flushed for a while.
    pub(crate) idle: bool,
    /// Some vnode of the dnode is close to slowing its writers.
    pub(crate) is_urgent: bool,
    /// The number of run files in the vnode's fullest time bucket, as a percentage of the limit that slows writes.
    /// Compaction speeds up as it rises.
    pub(crate) run_limit_percent: usize,
}

/// The rate limiter shared by all compactions of a dnode.
pub(crate) struct RateLimiter {
    /// The base rate at which compactions may read blocks. 0 means unlimited.
    bytes_per_second: u64,
    /// The time at which all bytes granted so far will have been processed at the permitted rate.
    busy_until: Mutex<Option<Instant>>,
    granted_bytes: AtomicU64,
}

impl RateLimiter {
    /// Creates a rate limiter. A rate of 0 means unlimited.
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, busy_until: Mutex::new(None), granted_bytes: AtomicU64::new(0) }
    }

    /// Returns all bytes granted so far.
    pub(crate) fn granted_bytes(&self) -> u64 {
        self.granted_bytes.load(Ordering::Relaxed)
    }

    /// Returns the permitted bytes per second under `load`, or `None` if there is no limit.
    fn rate(&self, load: Load) -> Option<u64> {
        if self.bytes_per_second == 0 || load.is_urgent || load.run_limit_percent >= URGENT_PERCENT {
            return None;
        }
        let rate = match load {
            Load { flushing: true, .. } => self.bytes_per_second / 4,
            Load { idle: true, .. } => self.bytes_per_second.saturating_mul(4),
            _ => self.bytes_per_second,
        };
        let hurry = if load.run_limit_percent >= 50 { 4 } else { 1 };
        Some(rate.saturating_mul(hurry).max(1))
    }

    /// Grants `bytes`, and returns how long the caller must wait before compacting them.
    pub(crate) fn reserve(&self, bytes: u64, load: Load, now: Instant) -> Duration {
        self.granted_bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut paid = self.busy_until.lock();
        let Some(rate) = self.rate(load) else {
            *paid = None;
            return Duration::ZERO;
        };
        let from = paid.map_or(now, |paid| paid.max(now));
        let until = from + Duration::from_secs_f64(bytes as f64 / rate as f64);
        *paid = Some(until);
        until.saturating_duration_since(now).saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the seconds needed for 100 MiB in blocks of 32 KiB, on a clock that advances only while waiting.
    fn seconds(pace: &RateLimiter, load: Load) -> f64 {
        let start = Instant::now();
        let mut now = start;
        for _ in 0..100 * 32 {
            now += pace.reserve(32 << 10, load, now);
        }
        (now - start).as_secs_f64()
    }

    #[test]
    fn rate_drops_during_flushes_and_rises_when_idle() {
        let seconds_under = |load: Load| seconds(&RateLimiter::new(10 * MIB), load);
        let near = |seconds: f64, expected: f64| (seconds - expected).abs() < 0.2;
        assert!(near(seconds_under(Load::default()), 10.0), "{}", seconds_under(Load::default()));
        assert!(near(seconds_under(Load { flushing: true, ..Load::default() }), 40.0));
        assert!(near(seconds_under(Load { idle: true, ..Load::default() }), 2.5));
        assert!(near(seconds_under(Load { flushing: true, run_limit_percent: 50, ..Load::default() }), 10.0));
        assert!(near(seconds_under(Load { flushing: true, run_limit_percent: 75, ..Load::default() }), 0.0));
        assert!(near(seconds_under(Load { flushing: true, is_urgent: true, ..Load::default() }), 0.0));
        assert!(near(seconds(&RateLimiter::new(0), Load::default()), 0.0));
    }

    #[test]
    fn vnodes_share_one_rate() {
        let pace = RateLimiter::new(10 * MIB);
        let start = Instant::now();
        let first = pace.reserve(10 * MIB, Load::default(), start);
        let second = pace.reserve(10 * MIB, Load::default(), start);
        assert!(second >= first + Duration::from_millis(990), "{first:?}, {second:?}");
        assert_eq!(pace.granted_bytes(), 20 * MIB);
        // After a long pause, a small request does not wait.
        assert_eq!(pace.reserve(MIB / 4, Load::default(), start + Duration::from_secs(60)), Duration::ZERO);
    }
}
