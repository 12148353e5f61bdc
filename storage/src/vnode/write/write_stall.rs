//! Write stalls: decides when a vnode's memtable must be flushed, and when even committed entries must wait for that
//! flush.

use std::time::{Duration, Instant};

use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::write::backpressure::Slowdown;
use crate::vnode::write::memtable::Memtable;

/// While it waits for a flush, a memtable may grow to this multiple of the size that triggers one. Beyond that, the
/// vnode stops applying log entries.
const MEMTABLE_EXCESS: usize = 3;

impl Vnode {
    /// Returns whether `memtable` has reached the row or byte limit that triggers a flush.
    pub(crate) fn needs_flush(&self, memtable: &Memtable) -> bool {
        memtable.rows >= self.options.flush_rows_max || memtable.bytes >= self.options.flush_bytes_max
    }

    /// Returns whether the dnode's memtables are far over their budget, and this vnode has rows that it could flush.
    pub(crate) fn is_overfull(&self) -> bool {
        self.budget_usage.budget().is_overfull() && self.inner.read().active.bytes > 0
    }

    /// Returns whether [`Vnode::apply`] can proceed without waiting, and requests a flush if not. A caller that must
    /// not block should poll this first.
    ///
    /// `apply` waits while this vnode's memtable, or all memtables of the dnode together, are far over their limit. It
    /// also pauses briefly while compaction is behind. It waits only if background flushes are enabled.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::apply`].
    pub fn can_apply(&self) -> Result<bool, Halt> {
        self.check_running()?;
        // A vnode with nothing to flush does not wait for the flushes of other vnodes.
        let overfull = self.is_overfull();
        let crowded = overfull || {
            let inner = self.inner.read();
            inner.active.rows >= MEMTABLE_EXCESS.saturating_mul(self.options.flush_rows_max)
                || inner.active.bytes >= MEMTABLE_EXCESS.saturating_mul(self.options.flush_bytes_max)
        };
        let now = Instant::now();
        let must_wait = (crowded || self.backpressure.is_paused(now)) && self.env.scheduler().is_active();
        self.backpressure.set_stalled(must_wait && crowded, now);
        if !must_wait || !crowded {
            return Ok(!must_wait);
        }
        if overfull {
            self.budget_usage.budget().flush_largest();
        }
        self.env.scheduler().request_flush(self.work_handle());
        Ok(false)
    }

    /// Returns why the vnode slows its writers, if it does.
    #[must_use]
    pub fn find_slowdown(&self) -> Option<Slowdown> {
        self.backpressure.find_slowdown(Instant::now()).filter(|_| self.env.scheduler().is_active())
    }

    /// Blocks until the memtables have space for another entry.
    pub(crate) fn wait_while_stalled(&self) -> Result<(), Halt> {
        while !self.can_apply()? {
            let mut halted = self.halted.lock();
            if halted.is_none() {
                // The timeout limits the cost of a missed wake-up.
                self.memtable_freed.wait_for(&mut halted, Duration::from_millis(20));
            }
        }
        Ok(())
    }
}
