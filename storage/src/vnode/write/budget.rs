//! The memory budget that all memtables of a dnode share.
//!
//! Each vnode reports its usage through a [`Share`]. Above half of the limit, [`MemtableBudget::crowded`] wakes the
//! task that flushes the largest vnodes. Well above the limit, even committed entries must wait
//! ([`MemtableBudget::is_overfull`]). The caller must apply backpressure to writers before that point.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Tracks the memory of all memtables of a dnode against a limit.
#[derive(Debug)]
pub struct MemtableBudget {
    limit: u64,
    held: AtomicU64,
    crowded: Notify,
}

impl MemtableBudget {
    /// Creates a budget of `limit` bytes.
    pub(crate) fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { limit, held: AtomicU64::new(0), crowded: Notify::new() })
    }

    /// Returns the bytes in all memtables, including those that are being flushed.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// Returns the limit for all memtables together, in bytes.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Returns the flush threshold. Above it, the largest memtables are flushed until the total is back under it.
    #[must_use]
    pub fn mark(&self) -> u64 {
        self.limit / 2
    }

    /// Waits until a flush is requested, which happens when the memtables grow beyond [`Self::mark`]. The total may
    /// have dropped again by then.
    pub async fn crowded(&self) {
        self.crowded.notified().await;
    }

    /// Requests a flush of the largest memtables.
    pub fn flush_largest(&self) {
        self.crowded.notify_one();
    }

    /// Returns whether usage is more than a quarter above the limit, so that even committed entries must wait.
    pub(crate) fn is_overfull(&self) -> bool {
        self.held() > self.limit.saturating_add(self.limit / 4)
    }
}

/// The part of the memtable budget that one vnode uses. It is released when this is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<MemtableBudget>,
    bytes: AtomicU64,
}

impl Share {
    /// Creates an empty share of `budget`.
    pub(crate) fn new(budget: &Arc<MemtableBudget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: AtomicU64::new(0) }
    }

    /// Sets the vnode's usage to `bytes`. The caller must hold the lock on the vnode's memtables.
    pub(crate) fn note(&self, bytes: usize) {
        let now = bytes as u64;
        let before = self.bytes.swap(now, Ordering::Relaxed);
        if now >= before {
            let held = self.budget.held.fetch_add(now - before, Ordering::Relaxed) + (now - before);
            if now > before && held > self.budget.mark() {
                self.budget.flush_largest();
            }
        } else {
            self.budget.held.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// Returns the budget that this share belongs to.
    pub(crate) fn budget(&self) -> &MemtableBudget {
        &self.budget
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.note(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn shares_add_up_and_are_given_back() {
        let budget = MemtableBudget::new(1000);
        let (a, b) = (Share::new(&budget), Share::new(&budget));
        a.note(300);
        b.note(150);
        a.note(200);
        assert_eq!((budget.held(), budget.is_overfull()), (350, false));
        b.note(400);
        // Crossing the threshold has left a pending wake-up.
        budget.crowded().await;
        b.note(1051);
        assert!(budget.is_overfull());
        drop(b);
        assert_eq!((budget.held(), budget.is_overfull()), (200, false));
        drop(a);
        assert_eq!(budget.held(), 0);
    }
}
