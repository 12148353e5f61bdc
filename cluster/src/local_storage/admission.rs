//! Applies backpressure to writes: a write waits until it fits in the dnode's memtable budget.
//!
//! Writes that were admitted but have not reached a memtable yet also count. Otherwise many concurrent sessions could
//! all claim the same free space.
//!
//! Writes to vgroups that another dnode leads fill that dnode's memtables, so they do not wait for space here. They
//! have a separate limit. This keeps two dnodes that write to each other from deadlocking, each waiting for space that
//! only the other's responses would free.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::{Result, error};
use storage::vnode::MemtableBudget;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// The interval at which a waiting write checks for memtable space.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The unit, in bytes, in which writes in flight to other dnodes are counted.
const INFLIGHT_UNIT_BYTES: u64 = 1 << 10;

/// Limits the memory used by writes in progress. It counts their bytes separately for local memtables and for other
/// dnodes, and makes a write wait until there is room.
#[derive(Debug)]
pub(super) struct Admission {
    reserved_bytes: AtomicU64,
    /// The remaining capacity for writes in flight to other dnodes, with one permit per [`INFLIGHT_UNIT_BYTES`].
    inflight: Semaphore,
    /// The total capacity for writes in flight to other dnodes, in permits.
    inflight_max: u32,
}

/// A reservation of memtable space, held until the write is applied or abandoned.
#[derive(Debug)]
pub(crate) struct MemtableReservation<'a> {
    total: &'a AtomicU64,
    bytes: u64,
}

impl Drop for MemtableReservation<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Admission {
    /// Creates the tracker. At most `inflight_bytes_max` bytes of writes may be in flight to other dnodes.
    pub(crate) fn new(inflight_bytes_max: u64) -> Self {
        let inflight_max = u32::try_from(inflight_bytes_max / INFLIGHT_UNIT_BYTES).unwrap_or(u32::MAX).max(1);
        Self { reserved_bytes: AtomicU64::new(0), inflight: Semaphore::new(inflight_max as usize), inflight_max }
    }

    /// Waits until a write of `bytes` fits in the memtable budget, and reserves the space. A write that exceeds the
    /// whole budget waits until no other write is admitted and the memtables are half empty.
    ///
    /// # Errors
    ///
    /// 53200 if there is still no space at `deadline`.
    pub(crate) async fn reserve_memtable(
        &self,
        memtables: &MemtableBudget,
        bytes: u64,
        deadline: Instant,
    ) -> Result<MemtableReservation<'_>> {
        loop {
            if let Some(admitted) = self.try_reserve_memtable(memtables, bytes) {
                return Ok(admitted);
            }
            memtables.flush_largest();
            if Instant::now() > deadline {
                return Err(error!(OutOfMemory, "the memtables of this dnode are full")
                    .with_detail("Rows arrive faster than they can be written to disk")
                    .with_hint("Reduce the write rate, or increase the server's memory setting"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a write of `bytes` fits within the limit on bytes in flight to other dnodes. Writes are served in
    /// arrival order. A write that is larger than the whole limit runs alone.
    ///
    /// The wait can be long on a slow network, but needs no timeout. Every write in flight either completes, or fails
    /// when the receiving dnode is gone.
    pub(crate) async fn reserve_inflight(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        let permits = u32::try_from(bytes.div_ceil(INFLIGHT_UNIT_BYTES)).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        self.inflight.acquire_many(permits.min(self.inflight_max)).await.ok()
    }

    fn try_reserve_memtable(&self, memtables: &MemtableBudget, bytes: u64) -> Option<MemtableReservation<'_>> {
        let add_if_room = |reserved_bytes: u64| {
            let used_bytes = memtables.used_bytes();
            let fits = used_bytes.saturating_add(reserved_bytes).saturating_add(bytes) <= memtables.limit();
            let is_alone = reserved_bytes == 0 && used_bytes <= memtables.flush_threshold();
            (fits || is_alone).then_some(reserved_bytes + bytes)
        };
        let update = self.reserved_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add_if_room);
        // Create the reservation only on success, because dropping one releases its bytes.
        update.is_ok().then(|| MemtableReservation { total: &self.reserved_bytes, bytes })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use storage::vnode::{EnvOptions, StorageEnv};

    use super::*;

    #[tokio::test]
    async fn reservations_count_until_dropped() {
        let options = EnvOptions { workers: 0, memtable_bytes_max: 100, ..EnvOptions::default() };
        let env = StorageEnv::new(&options).expect("environment");
        let admission = Admission::new(50 * INFLIGHT_UNIT_BYTES);
        let memtables = env.memtables();
        let soon = || Instant::now() + Duration::from_millis(1);
        let first = admission.reserve_memtable(memtables, 60, soon()).await.expect("it fits");
        let refused = admission.reserve_memtable(memtables, 60, soon()).await.expect_err("both do not fit");
        assert_eq!(refused.state(), model::SqlState::OutOfMemory);
        let second = admission.reserve_memtable(memtables, 40, soon()).await.expect("it fits");
        drop((first, second));
        let huge = admission
            .reserve_memtable(memtables, 1000, soon())
            .await
            .expect("an oversized write is admitted when no other is");
        admission.reserve_memtable(memtables, 1, soon()).await.expect_err("an oversized write runs alone");
        drop(huge);
        let all = admission.reserve_memtable(memtables, 100, soon()).await.expect("all of it is free again");
        // Writes to other dnodes need no local memtable space and have their own limit.
        let mut waits = std::pin::pin!(admission.reserve_inflight(1));
        let passing = admission.reserve_inflight(1000 * INFLIGHT_UNIT_BYTES).await;
        assert!(waits.as_mut().now_or_never().is_none(), "an oversized write runs alone");
        drop((all, passing));
        let passing = waits.await;
        let beside = admission.reserve_inflight(49 * INFLIGHT_UNIT_BYTES).await;
        drop((passing, beside));
    }
}
