//! The global allocator, which RocksDB's C++ code uses too, and the policy for returning freed memory to the operating
//! system.
//!
//! jemalloc keeps freed memory for some seconds, because most of it is reused. That is useful while the process is
//! small. Once the process uses more than [`PURGE_PERCENT`] percent of its budget, a background thread purges freed
//! memory at short intervals. Start reading at [`Reclaimer::spawn`].

use std::time::{Duration, Instant};

use crate::budget::anonymous_bytes;
use crate::size::percent_of;

/// The global allocator, jemalloc. Statements make many small allocations, and large batches are often freed on another
/// thread. The alternative is glibc's allocator for RocksDB and mimalloc for the rest. Under this load, those two leave
/// half of the memory that they hold unused.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The memory use, in percent of the process's memory budget, above which jemalloc is forced to return freed memory to
/// the operating system.
const PURGE_PERCENT: u64 = 60;
/// The minimum time between two checks of memory use while it is below [`PURGE_PERCENT`] percent of the budget.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The time between two checks of memory use while it is above [`PURGE_PERCENT`] percent of the budget.
const PRESSURE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum time between two checks of memory use. It applies while the process is far below its memory budget.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// The assumed maximum growth rate of memory use, from which the time until the next check is computed.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
/// The minimum time between two purges, which return freed memory to the operating system. Purges are limited because
/// the kernel must zero each page before it is reused. Growth by [`GROWTH_PERCENT`] percent of the budget allows an
/// earlier one.
const PURGE_INTERVAL: Duration = Duration::from_millis(200);
/// The growth of memory use, in percent of the budget, that triggers a purge before [`PURGE_INTERVAL`] has passed.
const GROWTH_PERCENT: u64 = 4;

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "jemalloc is configured and called through its C interface")]
mod jemalloc {
    use std::ffi::{CStr, c_char, c_int, c_void};
    use std::ptr::null_mut;

    /// jemalloc's options, read before `main`. Transparent huge pages are off, because a whole 2 MiB page stays
    /// resident as long as any part of it is in use.
    #[unsafe(export_name = "malloc_conf")]
    static OPTIONS: &[u8; 70] = b"thp:never,background_thread:true,dirty_decay_ms:5000,muzzy_decay_ms:0\0";

    unsafe extern "C" {
        fn mallctl(name: *const c_char, old: *mut c_void, old_len: *mut usize, new: *mut c_void, len: usize) -> c_int;
    }

    /// Makes the statistics current.
    pub(super) fn refresh_statistics() {
        let mut epoch = 1_u64;
        // SAFETY: the input points to as many bytes as stated, and there is no output.
        unsafe { mallctl(c"epoch".as_ptr(), null_mut(), null_mut(), (&raw mut epoch).cast(), size_of::<u64>()) };
    }

    /// Reads a statistic of 64 bits.
    pub(super) fn read_statistic(name: &CStr) -> u64 {
        let mut value = 0_u64;
        let mut bytes = size_of::<u64>();
        // SAFETY: jemalloc writes at most `bytes` bytes to the output, and there is no input.
        let failed = unsafe { mallctl(name.as_ptr(), (&raw mut value).cast(), &raw mut bytes, null_mut(), 0) };
        debug_assert_eq!(failed, 0, "jemalloc has no statistic {name:?}");
        value
    }

    /// Returns the bytes that this thread has allocated, less those that it has freed.
    pub(super) fn read_thread_balance() -> i64 {
        thread_local! {
            static COUNTERS: [*const u64; 2] = [c"thread.allocatedp", c"thread.deallocatedp"]
                .map(|name| std::ptr::with_exposed_provenance(read_statistic(name) as usize));
        }
        // SAFETY: jemalloc's counters live as long as their thread, and no other thread writes them.
        COUNTERS.with(|[allocated, freed]| unsafe { allocated.read_volatile().wrapping_sub(freed.read_volatile()) })
            as i64
    }

    /// Returns all freed memory to the operating system. The arena index 4096 means all arenas.
    pub(super) fn purge() {
        // SAFETY: this command has no input or output value, so no pointer except the name is read or written.
        let failed = unsafe { mallctl(c"arena.4096.purge".as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
        debug_assert_eq!(failed, 0, "jemalloc rejected the purge command");
    }
}

/// Other systems keep their own allocator, which reports no statistics here and is never purged.
#[cfg(not(target_os = "linux"))]
mod jemalloc {
    pub(super) fn refresh_statistics() {}

    pub(super) fn read_statistic(_name: &std::ffi::CStr) -> u64 {
        0
    }

    pub(super) fn read_thread_balance() -> i64 {
        0
    }

    pub(super) fn purge() {}
}

/// Lets the planner see how much memory it holds for a statement.
pub(crate) fn meter_planning() {
    syntax::budget::install_memory_meter(jemalloc::read_thread_balance);
}

/// Updates the metrics of live memory and allocations.
pub(crate) fn update_metrics() {
    jemalloc::refresh_statistics();
    metrics::gauge!("marigraph_allocated_bytes").set(jemalloc::read_statistic(c"stats.allocated") as f64);
    let requests = [c"stats.arenas.4096.small.nrequests", c"stats.arenas.4096.large.nrequests"];
    metrics::counter!("marigraph_allocations_total").absolute(requests.map(jemalloc::read_statistic).iter().sum());
}

/// Monitors the memory use of the process, and purges freed memory when it approaches the budget.
#[derive(Debug)]
pub(crate) struct Reclaimer {
    budget: u64,
    last_purge: Option<(Instant, u64)>,
}

impl Reclaimer {
    /// Starts a thread that monitors memory use for the lifetime of the process.
    ///
    /// # Errors
    ///
    /// If the thread cannot be started.
    pub(crate) fn spawn(budget: u64) -> std::io::Result<()> {
        let mut reclaimer = Self { budget, last_purge: None };
        let work = move || {
            loop {
                let _critical = supervisor::CriticalSection::enter("memory reclaimer");
                let held = anonymous_bytes();
                let calm = reclaimer.purge_if_due(held, Instant::now(), jemalloc::purge);
                std::thread::park_timeout(if calm { reclaimer.check_interval(held) } else { PRESSURE_CHECK_INTERVAL });
            }
        };
        std::thread::Builder::new().name("memory".to_owned()).spawn(work).map(drop)
    }

    /// Returns the delay until the next check: the time in which memory use could grow from `held` bytes to
    /// [`PURGE_PERCENT`] percent of the budget. More frequent checks would account for much of an idle server's CPU
    /// time.
    fn check_interval(&self, held: u64) -> Duration {
        let headroom = percent_of(self.budget, PURGE_PERCENT).saturating_sub(held);
        Duration::from_millis(headroom / GROWTH_BYTES_PER_MS).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)
    }

    /// Calls `purge` to release freed memory if memory use is high and the rate limit allows it. `held` is the use in
    /// bytes, and is high above [`PURGE_PERCENT`] percent of the budget. Returns true if it is not high.
    fn purge_if_due(&mut self, held: u64, now: Instant, purge: impl FnOnce()) -> bool {
        let calm = held <= percent_of(self.budget, PURGE_PERCENT);
        let due = self.last_purge.is_none_or(|(at, then)| {
            now.duration_since(at) >= PURGE_INTERVAL
                || held >= then.saturating_add(percent_of(self.budget, GROWTH_PERCENT))
        });
        if !calm && due {
            purge();
            // Measure growth from the usage after the purge, which may be much lower.
            self.last_purge = Some((now, anonymous_bytes().min(held)));
        }
        calm
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_become_more_frequent_as_the_process_grows() {
        let reclaimer = Reclaimer { budget: 10_000 << 20, last_purge: None };
        let pauses = [100, 5_200, 5_990].map(|mib: u64| reclaimer.check_interval(mib << 20).as_millis());
        assert_eq!(pauses, [500, 200, 50]);
    }

    #[test]
    fn memory_is_purged_above_threshold() {
        let mut reclaimer = Reclaimer { budget: 1000, last_purge: None };
        let began = Instant::now();
        let mut at = |ms: u64, held: u64| {
            let mut returned = false;
            let calm = reclaimer.purge_if_due(held, began + Duration::from_millis(ms), || returned = true);
            (calm, returned)
        };
        assert_eq!(at(0, 600), (true, false));
        assert_eq!(at(1, 601), (false, true));
        assert_eq!(at(2, 602), (false, false), "not so soon");
        assert_eq!(at(10, 641), (false, true), "it grows");
        assert_eq!(at(211, 640), (false, true), "it is time");
        assert_eq!(at(212, 599), (true, false));
    }
}
