//! The allocator of the whole process, RocksDB's C++ included, and when it must return what it holds back.
//!
//! jemalloc keeps freed memory for some seconds, because most of it is wanted again. While the process is small that is
//! welcome. Once it holds more than [`CALM`] of its budget, a thread of this module has freed memory returned to the system
//! at short intervals. Start reading at [`Reclaimer::watch`].

use std::time::{Duration, Instant};

use crate::budget::anonymous;
use crate::size::share;

/// Statements make and drop many small things at once on every thread, and large batches are dropped by other threads than
/// made them: what glibc's allocator (RocksDB) and mimalloc (the rest) held beside what was in use was as much again.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Hundredths of the budget up to which the allocator may keep what it likes.
const CALM: u64 = 60;
/// Between two looks at the process, calm and not.
const LOOK_CALM: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_millis(10);
/// The longest pause, for a process that is far below [`CALM`].
const LOOK_SMALL: Duration = Duration::from_millis(500);
/// The fastest growth that such a pause allows for.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
/// Between two returns of freed memory, unless the process grew by [`GROWTH`] hundredths of the budget meanwhile: what is
/// returned and wanted again has to be cleared by the kernel.
const RETURN: Duration = Duration::from_millis(200);
const GROWTH: u64 = 4;

#[expect(unsafe_code, reason = "jemalloc is set and called by names")]
mod jemalloc {
    use std::ffi::{c_char, c_int, c_void};
    use std::ptr::null_mut;

    /// Options, read before `main`. Of a huge page all 2 MiB are held while any of it is in use, so there are none.
    #[unsafe(export_name = "malloc_conf")]
    static OPTIONS: &[u8; 70] = b"thp:never,background_thread:true,dirty_decay_ms:5000,muzzy_decay_ms:0\0";

    unsafe extern "C" {
        fn mallctl(
            name: *const c_char,
            old: *mut c_void,
            old_bytes: *mut usize,
            new: *mut c_void,
            bytes: usize,
        ) -> c_int;
    }

    /// Returns all freed memory to the system: 4096 stands for every arena.
    pub(super) fn purge() {
        // SAFETY: this name takes no value and gives none, so no pointer but the name's is read or written.
        let failed = unsafe { mallctl(c"arena.4096.purge".as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
        debug_assert_eq!(failed, 0, "jemalloc has such a name");
    }
}

/// Looks after the process's memory.
#[derive(Debug)]
pub(crate) struct Reclaimer {
    budget: u64,
    returned: Option<(Instant, u64)>,
}

impl Reclaimer {
    /// Watches for as long as the process lives, on a thread of its own.
    ///
    /// # Errors
    ///
    /// If there is no thread to be had.
    pub(crate) fn watch(budget: u64) -> std::io::Result<()> {
        let mut reclaimer = Self { budget, returned: None };
        let work = move || {
            loop {
                let held = anonymous();
                let calm = reclaimer.look(held, Instant::now(), jemalloc::purge);
                std::thread::park_timeout(if calm { reclaimer.calm_pause(held) } else { LOOK });
            }
        };
        std::thread::Builder::new().name("memory".to_owned()).spawn(work).map(drop)
    }

    /// Returns the time in which the process could grow to [`CALM`]. Frequent checks would be much of an idle server's CPU time.
    fn calm_pause(&self, held: u64) -> Duration {
        let headroom = share(self.budget, CALM).saturating_sub(held);
        Duration::from_millis(headroom / GROWTH_BYTES_PER_MS).clamp(LOOK_CALM, LOOK_SMALL)
    }

    /// Has memory returned by `purge` if it is time to; whether the process is small.
    fn look(&mut self, held: u64, now: Instant, purge: impl FnOnce()) -> bool {
        let calm = held <= share(self.budget, CALM);
        let due = self.returned.is_none_or(|(at, then)| {
            now.duration_since(at) >= RETURN || held >= then.saturating_add(share(self.budget, GROWTH))
        });
        if !calm && due {
            purge();
            // What grows from here on; it may have become much less.
            self.returned = Some((now, anonymous().min(held)));
        }
        calm
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_become_more_frequent_as_the_process_grows() {
        let reclaimer = Reclaimer { budget: 10_000 << 20, returned: None };
        let pauses = [100, 5_200, 5_990].map(|mib: u64| reclaimer.calm_pause(mib << 20).as_millis());
        assert_eq!(pauses, [500, 200, 50]);
    }

    #[test]
    fn memory_is_returned_while_the_process_is_large() {
        let mut reclaimer = Reclaimer { budget: 1000, returned: None };
        let began = Instant::now();
        let mut at = |ms: u64, held: u64| {
            let mut returned = false;
            let calm = reclaimer.look(held, began + Duration::from_millis(ms), || returned = true);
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
