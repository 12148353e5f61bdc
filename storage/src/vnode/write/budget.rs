//! The memory budget that all memtables of a dnode share.
//!
//! Each vnode reports its usage through a [`BudgetUsage`]. Above half of the limit,
//! [`MemtableBudget::wait_for_flush_request`] wakes the task that flushes the largest vnodes. Well above the limit,
//! even committed entries must wait ([`MemtableBudget::is_overfull`]). The caller must apply backpressure to writers
//! before that point.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// The flush threshold of a full disk. Smaller flushes would write mostly metadata.
const FLUSH_THRESHOLD_MIN: u64 = 4 << 20;

/// Tracks the memory of all memtables of a dnode against a limit.
#[derive(Debug)]
pub struct MemtableBudget {
    limit: u64,
    /// The part of the limit that series have taken.
    lent: AtomicU64,
    /// The part of the limit that open scans and snapshots have taken.
    retained: AtomicU64,
    used: AtomicU64,
    /// The free space of the disk that flushes write to.
    free_disk_bytes: AtomicU64,
    flush_requested: Notify,
}

impl MemtableBudget {
    /// Creates a budget of `limit` bytes.
    pub(crate) fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self {
            limit,
            lent: AtomicU64::new(0),
            retained: AtomicU64::new(0),
            used: AtomicU64::new(0),
            free_disk_bytes: AtomicU64::new(u64::MAX),
            flush_requested: Notify::new(),
        })
    }

    /// Returns the bytes in all memtables, including those that are being flushed.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns the limit for all memtables together, in bytes.
    #[must_use]
    pub fn limit(&self) -> u64 {
        let taken = self.lent.load(Ordering::Relaxed) + self.retained.load(Ordering::Relaxed);
        self.limit.saturating_sub(taken).max(self.limit / 4)
    }

    /// Returns the bytes that open scans and snapshots hold outside the memtables.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        self.retained.load(Ordering::Relaxed)
    }

    /// Returns whether those exceed their share. The share has room for the rows of one flush, which many scans may
    /// have in common.
    pub(crate) fn retains_too_much(&self) -> bool {
        self.retained_bytes() > (self.limit - self.lent.load(Ordering::Relaxed)) / 3 * 2
    }

    /// Takes `bytes` from the limit until the result is dropped.
    pub(crate) fn retain(self: &Arc<Self>, bytes: usize) -> RetainedBytes {
        self.retained.fetch_add(bytes as u64, Ordering::Relaxed);
        RetainedBytes { budget: Arc::clone(self), bytes: bytes as u64 }
    }

    /// Makes the limit `bytes` lower than it was configured, but at most by half.
    pub(crate) fn lend(&self, bytes: u64) {
        self.lent.store(bytes.min(self.limit / 2), Ordering::Relaxed);
    }

    /// Returns the flush threshold. Above it, the largest memtables are flushed until the total is back under it.
    ///
    /// It falls as the disk fills. Rows that do not compress must still fit there, because a later DELETE or DROP frees
    /// no space until they are flushed.
    #[must_use]
    pub fn flush_threshold(&self) -> u64 {
        let disk_share = self.free_disk_bytes.load(Ordering::Relaxed) / 4;
        (self.limit() / 2).min(disk_share.max(FLUSH_THRESHOLD_MIN))
    }

    /// Records the free space of the disk, which limits [`Self::flush_threshold`].
    pub fn set_free_disk_bytes(&self, bytes: u64) {
        self.free_disk_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Waits until a flush is requested, which happens when the memtables grow beyond [`Self::flush_threshold`]. The
    /// total may have dropped again by then.
    pub async fn wait_for_flush_request(&self) {
        self.flush_requested.notified().await;
    }

    /// Requests a flush of the largest memtables.
    pub fn flush_largest(&self) {
        self.flush_requested.notify_one();
    }

    /// Returns whether the memtables use more than 125% of their limit. Vnodes must then wait for a flush before
    /// applying more log entries, even committed ones.
    pub(crate) fn is_overfull(&self) -> bool {
        self.used_bytes() > self.limit().saturating_add(self.limit / 4)
    }
}

/// The charge for memory that an open scan or snapshot holds.
#[derive(Debug)]
pub(crate) struct RetainedBytes {
    budget: Arc<MemtableBudget>,
    bytes: u64,
}

impl Drop for RetainedBytes {
    fn drop(&mut self) {
        self.budget.retained.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The part of the memtable budget that one vnode uses. It is released when this is dropped.
#[derive(Debug)]
pub(crate) struct BudgetUsage {
    budget: Arc<MemtableBudget>,
    bytes: AtomicU64,
}

impl BudgetUsage {
    /// Creates an empty share of `budget`.
    pub(crate) fn new(budget: &Arc<MemtableBudget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: AtomicU64::new(0) }
    }

    /// Sets the vnode's usage to `bytes`. The caller must hold the lock on the vnode's memtables.
    pub(crate) fn set(&self, bytes: usize) {
        let now = bytes as u64;
        let before = self.bytes.swap(now, Ordering::Relaxed);
        if now >= before {
            let held = self.budget.used.fetch_add(now - before, Ordering::Relaxed) + (now - before);
            if now > before && held > self.budget.flush_threshold() {
                self.budget.flush_largest();
            }
        } else {
            self.budget.used.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// Returns the budget that this share belongs to.
    pub(crate) fn budget(&self) -> &MemtableBudget {
        &self.budget
    }
}

impl Drop for BudgetUsage {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn usage_is_summed_and_released_on_drop() {
        let budget = MemtableBudget::new(1000);
        let a = BudgetUsage::new(&budget);
        let b = BudgetUsage::new(&budget);
        a.set(300);
        b.set(150);
        a.set(200);
        assert_eq!((budget.used_bytes(), budget.is_overfull()), (350, false));
        b.set(400);
        // Crossing the threshold has left a pending wake-up.
        budget.wait_for_flush_request().await;
        b.set(1051);
        assert!(budget.is_overfull());
        drop(b);
        assert_eq!((budget.used_bytes(), budget.is_overfull()), (200, false));
        drop(a);
        assert_eq!(budget.used_bytes(), 0);
    }
}
