//! Limits the memory of results that clients have not read yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use model::{Result, error};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of queries that may wait for their clients even while the process exceeds its budget.
const PROTECTED_QUERIES: usize = 32;
/// Batches that are computed ahead of their clients may take this fraction of the query memory.
const READ_AHEAD_DIVISOR: usize = 16;

/// Decides how far queries run ahead of their clients, and how many may wait for them.
#[derive(Debug)]
pub struct UnreadResults {
    /// One permit for each byte.
    read_ahead: Arc<Semaphore>,
    protections: Arc<Semaphore>,
    paused: AtomicUsize,
    is_over_budget: AtomicBool,
}

/// Counts a query as waiting for its client, until it is dropped.
pub struct PausedQuery<'a> {
    results: &'a UnreadResults,
    protection: Option<OwnedSemaphorePermit>,
}

impl UnreadResults {
    pub(super) fn new(query_bytes: usize) -> Self {
        Self {
            read_ahead: Arc::new(Semaphore::new(query_bytes / READ_AHEAD_DIVISOR)),
            protections: Arc::new(Semaphore::new(PROTECTED_QUERIES)),
            paused: AtomicUsize::new(0),
            is_over_budget: AtomicBool::new(false),
        }
    }

    /// Returns a permit to compute the next batch while one of `bytes` is still unread, if there is room.
    #[must_use]
    pub fn try_read_ahead(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.read_ahead).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }

    /// Records that a query has begun to wait for its client.
    pub fn pause(&self) -> PausedQuery<'_> {
        self.paused.fetch_add(1, Ordering::Relaxed);
        PausedQuery { results: self, protection: None }
    }

    /// Returns the number of queries that wait for their clients.
    #[must_use]
    pub fn count_paused(&self) -> usize {
        self.paused.load(Ordering::Relaxed)
    }

    /// Records whether the process uses more memory than its budget.
    pub fn set_over_budget(&self, is_over_budget: bool) {
        self.is_over_budget.store(is_over_budget, Ordering::Relaxed);
    }
}

impl PausedQuery<'_> {
    /// Checks that the query may go on waiting.
    ///
    /// # Errors
    ///
    /// `OutOfMemory` (53200) if the process exceeds its budget, and many other queries have waited longer.
    pub fn check(&mut self) -> Result<()> {
        if self.protection.is_none() {
            self.protection = Arc::clone(&self.results.protections).try_acquire_owned().ok();
        }
        if self.protection.is_some() || !self.results.is_over_budget.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err(error!(OutOfMemory, "the query was ended because its result was not being read")
            .with_detail(format!(
                "The server exceeded its memory budget while more than {PROTECTED_QUERIES} results were unread."
            ))
            .with_hint("Close unused cursors, or raise the server setting \"memory\""))
    }
}

impl Drop for PausedQuery<'_> {
    fn drop(&mut self) {
        self.results.paused.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_of_many_paused_queries_end_and_only_above_the_budget() {
        let results = UnreadResults::new(1 << 20);
        let mut queries: Vec<_> = (0..PROTECTED_QUERIES + 2).map(|_| results.pause()).collect();
        let count_ended =
            |queries: &mut [PausedQuery<'_>]| queries.iter_mut().flat_map(|query| query.check().err()).count();
        assert_eq!(count_ended(&mut queries), 0);
        results.set_over_budget(true);
        assert_eq!(count_ended(&mut queries[..PROTECTED_QUERIES]), 0);
        assert_eq!(count_ended(&mut queries), 2);
        queries.remove(0);
        assert_eq!((count_ended(&mut queries), results.count_paused()), (1, PROTECTED_QUERIES + 1));
    }
}
