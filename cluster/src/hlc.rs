//! Generators for the values that a vgroup leader assigns: entry timestamps and table uids.

use std::sync::atomic::{AtomicU64, Ordering};

use model::command::COUNTER_BITS;

/// A hybrid logical clock (HLC). A timestamp is the milliseconds since the epoch, shifted left by [`COUNTER_BITS`],
/// plus a counter. Timestamps strictly increase.
#[derive(Debug, Default)]
pub(crate) struct Hlc(u64);

impl Hlc {
    /// Returns the next timestamp, given the system time `now_ms`. The result is greater than `seen`, the highest
    /// timestamp that earlier leaders assigned.
    pub(crate) fn next(&mut self, now_ms: i64, seen: u64) -> u64 {
        let now = u64::try_from(now_ms).unwrap_or(0) << COUNTER_BITS;
        self.0 = now.max(self.0 + 1).max(seen + 1);
        self.0
    }
}

/// Generates table uids that are unique in the cluster. A uid combines the incarnation number of this process, which
/// the mnode group assigns, with a counter.
#[derive(Debug)]
pub(crate) struct UidGenerator {
    incarnation: u64,
    count: AtomicU64,
}

/// The number of low bits of a uid that hold the counter.
const COUNT_BITS: u32 = 36;

impl UidGenerator {
    pub(crate) fn new(incarnation: u64) -> Self {
        Self { incarnation, count: AtomicU64::new(0) }
    }

    /// Returns a uid that has never been used.
    ///
    /// # Panics
    ///
    /// If this process has already generated 2^36 uids.
    pub(crate) fn next(&self) -> u64 {
        let count = self.count.fetch_add(1, Ordering::Relaxed);
        assert!(count < 1 << COUNT_BITS, "a process can generate at most 2^36 table uids");
        self.incarnation << COUNT_BITS | count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_increase_despite_clock_jumps() {
        let mut hlc = Hlc::default();
        let first = hlc.next(1_000, 0);
        assert_eq!(first, 1_000 << 16);
        assert_eq!(hlc.next(1_000, 0), first + 1);
        assert_eq!(hlc.next(5, 0), first + 2);
        assert_eq!(hlc.next(-5, first + 100), first + 101);
        assert_eq!(hlc.next(2_000, 0), 2_000 << 16);
    }

    #[test]
    fn uids_of_two_processes_differ() {
        let one = UidGenerator::new(1);
        let two = UidGenerator::new(2);
        assert!(one.next() < one.next());
        assert!(one.next() < two.next());
    }
}
