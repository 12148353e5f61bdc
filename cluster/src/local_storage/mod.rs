//! The storage that all vnodes of a dnode share, with its limits on memory, disk space and open files.

mod admission;
pub(crate) mod boot;
mod disk_space;
pub(crate) mod open_files;
mod stall;

use std::sync::Arc;

use model::Result;
use parking_lot::Mutex;
use storage::files::{DiskSpace, LogFiles, OpenFiles};
use storage::vnode::StorageEnv;
use storage::wal::Wal;
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use crate::context::DnodeContext;
use crate::vgroup::series_limits::SeriesLimits;
use admission::{Admission, MemtableReservation};
use boot::BootState;

/// The memory use of a dnode's storage in bytes, by category.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// Rows that have not been flushed yet.
    pub memtables: u64,
    /// Flushed rows and buffers that open scans and snapshots hold.
    pub scans: u64,
    /// The block cache, with RocksDB's write buffers and indices.
    pub block_cache: u64,
    /// Cached block headers.
    pub headers: u64,
    /// The identities of tables, and the names and tags in memory.
    pub series: u64,
    /// WAL entries held in memory.
    pub log: u64,
}

/// The WAL, the storage engine and the disk that all vnodes of a dnode share.
pub(crate) struct LocalStorage {
    pub(crate) wal: Wal,
    admission: Admission,
    pub(crate) series: SeriesLimits,
    pub(crate) env: Arc<StorageEnv>,
    pub(crate) space: Arc<DiskSpace>,
    /// The last count of the open files.
    open_files: Mutex<Option<OpenFiles>>,
    pub(crate) boot: BootState,
    pub(crate) boot_files: Arc<dyn LogFiles>,
    context: Arc<DnodeContext>,
}

impl LocalStorage {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        wal: Wal,
        env: Arc<StorageEnv>,
        space: Arc<DiskSpace>,
        boot: BootState,
        marks: Arc<dyn LogFiles>,
    ) -> Arc<Self> {
        Arc::new(Self {
            wal,
            admission: Admission::new(env.memtables().limit() / 4),
            series: SeriesLimits::new(context.dnode(), env.series(), &context.settings),
            env,
            space,
            open_files: Mutex::default(),
            boot,
            boot_files: marks,
            context: Arc::clone(context),
        })
    }

    /// Returns the groups that have records in the WAL.
    #[cfg(test)]
    pub(crate) fn log_groups(&self) -> Vec<model::VgroupId> {
        self.wal.groups()
    }

    /// Waits until a write of `bytes` fits within the limit on writes in flight to other dnodes. The bytes count until
    /// the permit is dropped.
    pub(crate) async fn reserve_inflight(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        self.admission.reserve_inflight(bytes).await
    }

    /// Waits until a write of `bytes` fits in the memtable budget. The space is reserved until the result is dropped.
    ///
    /// # Errors
    ///
    /// 53200 if there is still no space at `deadline`.
    pub(crate) async fn reserve_memtable(&self, bytes: u64, deadline: Instant) -> Result<MemtableReservation<'_>> {
        self.admission.reserve_memtable(self.env.memtables(), bytes, deadline).await
    }

    /// Keeps open scans and snapshots within their share of memory, until shutdown.
    pub(crate) async fn limit_open_reads(self: Arc<Self>) {
        let pause = std::time::Duration::from_millis(self.context.settings.background_ms);
        let mut has_reads = false;
        while self.context.sleep_unless_stopping(if has_reads { storage::vnode::READ_GRACE } else { pause }).await {
            has_reads = !self.env.open_reads().is_empty();
            if has_reads {
                let env = Arc::clone(&self.env);
                let directory = self.context.settings.data_dir.join("temp");
                let work = crate::world::run_blocking(move || env.limit_open_reads(&directory));
                if let Some(Err(error)) = self.context.unless_stopping(work).await {
                    tracing::warn!(%error, "could not limit the memory of open scans");
                }
            }
        }
    }

    /// Returns the current memory use of the memtables, the caches and the WAL.
    pub(crate) fn memory(&self) -> MemoryUse {
        MemoryUse {
            memtables: self.env.memtables().used_bytes(),
            scans: self.env.memtables().retained_bytes(),
            block_cache: self.env.block_cache_bytes(),
            headers: self.env.header_bytes(),
            series: self.env.series().used_bytes(),
            log: self.wal.memory_bytes(),
        }
    }
}
