//! Lets a thread that must not wait for the disk make a few reads from the block cache. Any other read fails.

use std::cell::Cell;

use crate::halt::Halt;

thread_local! {
    /// The number of reads that this thread may still make, while it is limited to the cache.
    static READS_LEFT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Runs `work`, which may make up to `reads` reads from the cache.
pub(crate) fn run<T>(reads: usize, work: impl FnOnce() -> T) -> T {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            READS_LEFT.set(None);
        }
    }
    let _reset = Reset;
    READS_LEFT.set(Some(reads));
    work()
}

/// Counts one read, and returns whether it is limited to the cache.
pub(crate) fn count_read() -> Result<bool, Halt> {
    let Some(left) = READS_LEFT.get() else { return Ok(false) };
    READS_LEFT.set(Some(left.checked_sub(1).ok_or_else(would_block)?));
    Ok(true)
}

/// Fails if this thread must not wait.
pub(crate) fn check_may_block() -> Result<(), Halt> {
    READS_LEFT.get().map_or(Ok(()), |_| Err(would_block()))
}

/// Returns the error for a read that needs a blocking thread.
pub(super) fn would_block() -> Halt {
    Halt::disk("read from the cache", std::io::ErrorKind::WouldBlock.into())
}
