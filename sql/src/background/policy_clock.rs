//! The time by which a policy runs while the cluster's clock is not proven, after a start or a jump.
//!
//! The clock is trusted at the moment when a policy is added. From there on, the monotonic clock counts.

use std::time::Instant;

/// An earlier reading of the wall clock.
#[derive(Clone, Copy)]
pub(super) struct PolicyClock {
    read_at: Instant,
    time_ms: i64,
    is_trusted: bool,
}

impl PolicyClock {
    pub(super) fn new(time_ms: i64, is_trusted: bool) -> Self {
        Self { read_at: Instant::now(), time_ms, is_trusted }
    }

    fn extrapolate(self) -> i64 {
        self.time_ms + self.read_at.elapsed().as_millis() as i64
    }

    /// Returns a time that has certainly been reached, if there is one.
    pub(super) fn time_for_retention(self, now_ms: i64) -> Option<i64> {
        self.is_trusted.then(|| self.extrapolate().min(now_ms))
    }

    /// Ignores a jump back, after which a refresh would empty the buckets whose rows have expired.
    pub(super) fn time_for_refresh(self, now_ms: i64) -> i64 {
        self.extrapolate().max(now_ms)
    }
}
