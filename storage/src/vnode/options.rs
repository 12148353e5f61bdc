//! The configuration of a vnode, and the resources that all vnodes of a dnode share.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use model::schema::Compression;
use model::{ColumnId, DatabaseId, Precision, Suid, VgroupId};
use parking_lot::RwLock;

use crate::files::{DiskSpace, OpenFiles};
use crate::halt::Halt;
use crate::kv::{BlockStore, LogTail, MemoryStores, RocksShared, RocksStore};
use crate::vnode::read::aggregate::window_cache::WindowCache;
use crate::vnode::runs::header_cache::HeaderCache;
use crate::vnode::runs::rate_limit::RateLimiter;
use crate::vnode::runs::scheduler::Scheduler;
use crate::vnode::series::memory::SeriesMemory;
use crate::vnode::write::budget::MemtableBudget;
use crate::wal::GroupState;

/// The configuration of one vnode. The vgroup, database, precision and bucket duration are stored when the vnode is
/// created, and opening it with different values fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VnodeOptions {
    /// The vgroup (Raft group) that the vnode is a replica of.
    pub vgroup: VgroupId,
    /// The database of the vnode. Entries for another database are rejected.
    pub database: DatabaseId,
    /// The unit of timestamps: milliseconds, microseconds or nanoseconds.
    pub precision: Precision,
    /// The length of the time ranges (buckets) by which stored rows are grouped, in the unit of `precision`. At least
    /// 1.
    pub duration_ticks: i64,
    /// The smallest table name hash that belongs to this vnode.
    pub hash_begin: u32,
    /// The largest table name hash that belongs to this vnode.
    pub hash_end: u32,
    /// The maximum number of rows in a block. It is capped at [`crate::block::ROWS_MAX`].
    pub maxrows: usize,
    /// The number of rows in the memtable that triggers a flush.
    pub flush_rows_max: usize,
    /// The size of the memtable in bytes that triggers a flush.
    pub flush_bytes_max: usize,
    /// The number of similarly sized runs in one bucket that triggers a compaction. At least 2.
    pub merge_trigger: usize,
    /// The maximum number of write requests whose outcome is remembered, so that a retry is not applied twice.
    pub retries_max: usize,
    /// The time that the outcome of a write request is remembered, so that a retry is not applied twice. It is measured
    /// in milliseconds between the timestamps of log entries.
    pub retry_window_ms: i64,
    /// The database's COMP option: 0 disables compression, 1 uses lightweight encodings, and 2 adds general-purpose
    /// compression for cold buckets.
    pub comp: u8,
    /// The compression options of individual columns.
    pub columns: ColumnOptions,
    /// The state of this vnode's Raft log: its vote and its range of entries. When the vnode is opened, this is
    /// compared with the flushed data to detect a loss. `None` skips that check.
    pub log: Option<GroupState>,
    /// The time that a time bucket must receive no rows before it is compacted into one run. It is counted in calls of
    /// [`super::Vnode::schedule_compactions`], which come about once a second.
    pub cold_rounds: u64,
    /// The number of tables up to which their names and tags stay in memory, unless the dnode is short of it.
    pub unpaged_tables_max: usize,
}

/// The `ENCODE`, `COMPRESS` and `LEVEL` options of the columns that have any, and the cluster's feature level. They can
/// change while a vnode is open, and clones share the same values.
#[derive(Clone, Debug, Default)]
pub struct ColumnOptions {
    columns: Arc<RwLock<Columns>>,
    feature_level: Arc<AtomicU32>,
}

type Columns = Arc<BTreeMap<(Suid, ColumnId), Compression>>;

impl ColumnOptions {
    /// Replaces the options. They apply to blocks that are written from now on.
    pub fn set(&self, columns: BTreeMap<(Suid, ColumnId), Compression>) {
        if **self.columns.read() != columns {
            *self.columns.write() = Arc::new(columns);
        }
    }

    /// Allows the encodings that all dnodes of this feature level can read.
    pub fn set_feature_level(&self, level: u32) {
        self.feature_level.store(level, Ordering::Relaxed);
    }

    pub(crate) fn scales_integers(&self) -> bool {
        self.feature_level.load(Ordering::Relaxed) >= model::feature_level::RELEASE_2_0
    }

    /// Returns the current options.
    pub(crate) fn current(&self) -> Columns {
        Arc::clone(&self.columns.read())
    }
}

impl PartialEq for ColumnOptions {
    fn eq(&self, other: &Self) -> bool {
        self.current() == other.current()
    }
}

impl Eq for ColumnOptions {}

impl VnodeOptions {
    /// Returns whether a table of this name belongs to this vnode.
    #[must_use]
    pub fn owns(&self, name: &str) -> bool {
        self.hashes().contains_table(name)
    }

    /// Returns the range of table name hashes that belong to this vnode.
    #[must_use]
    pub const fn hashes(&self) -> model::replication::pair::HashRange {
        model::replication::pair::HashRange { first: self.hash_begin, last: self.hash_end }
    }

    /// Returns whether a time bucket that no longer receives rows is rewritten with stronger compression (`COMP 2`).
    pub(crate) fn recompresses_cold_buckets(&self) -> bool {
        self.comp >= 2
    }

    /// Asserts that the options are valid.
    ///
    /// # Panics
    ///
    /// If the bucket duration is not positive.
    pub(crate) fn check(&self) {
        assert!(self.duration_ticks > 0, "a bucket is at least one tick long");
    }

    /// Creates options with default limits, the whole hash range, and buckets of ten days.
    #[must_use]
    pub fn new(vgroup: VgroupId, database: DatabaseId, precision: Precision) -> Self {
        Self {
            vgroup,
            database,
            precision: precision.stored_unit(),
            duration_ticks: 10 * 86_400 * precision.ticks_per_second(),
            hash_begin: 0,
            hash_end: u32::MAX,
            maxrows: 4096,
            flush_rows_max: 2_000_000,
            flush_bytes_max: 256 << 20,
            merge_trigger: 4,
            retries_max: 131_072,
            retry_window_ms: 600_000,
            comp: 2,
            columns: ColumnOptions::default(),
            log: None,
            cold_rounds: 600,
            unpaged_tables_max: 65_536,
        }
    }
}

/// The resources that all vnodes of a dnode share: RocksDB's block cache and threads, and the flush and compaction
/// workers.
pub struct StorageEnv {
    stores: StoreBackend,
    scheduler: Scheduler,
    rate_limiter: RateLimiter,
    headers: Arc<HeaderCache>,
    pub(super) windows: Arc<WindowCache>,
    memtables: Arc<MemtableBudget>,
    open_reads: Arc<super::OpenReads>,
    series: Arc<SeriesMemory>,
    /// The free space tracker of the disk. If it is unset, space is unlimited.
    space: OnceLock<Arc<DiskSpace>>,
    cold: Arc<OnceLock<super::ColdCache>>,
}

/// The backend of the block stores: RocksDB, or memory for tests.
enum StoreBackend {
    Rocks(RocksShared),
    Memory(MemoryStores),
}

/// The configuration of a [`StorageEnv`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvOptions {
    /// The size of RocksDB's block cache in bytes.
    pub block_cache_bytes: usize,
    /// The size of the block header cache in bytes.
    pub header_bytes_max: usize,
    /// The memory budget for all memtables together, in bytes.
    pub memtable_bytes_max: u64,
    /// The memory for the tables of all vnodes, in bytes.
    pub series_bytes: u64,
    /// The number of flush threads. With 0, nothing runs in the background, and the caller must flush and compact.
    pub workers: usize,
    /// The number of compaction threads, which is also the maximum number of concurrent compactions.
    pub merge_workers: usize,
    /// The base limit on the bytes per second that all compactions together may read. 0 means unlimited. The actual
    /// limit is lower during a flush. It is higher while no rows are written, or when run files pile up.
    pub merge_bytes_per_second: u64,
}

impl Default for EnvOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 256 << 20,
            header_bytes_max: 256 << 20,
            memtable_bytes_max: 1 << 30,
            series_bytes: 1 << 30,
            workers: 2,
            merge_workers: 1,
            merge_bytes_per_second: 64 << 20,
        }
    }
}

/// A store whose newest metadata changes are unreadable.
pub(crate) struct TornStore {
    /// The RocksDB log with the unreadable tail.
    pub(crate) log: PathBuf,
    /// The store, opened read-only without the unreadable metadata changes.
    pub(crate) store: Arc<dyn BlockStore>,
}

impl StorageEnv {
    /// Creates an environment for vnodes on disk.
    ///
    /// # Errors
    ///
    /// If RocksDB cannot start its threads.
    pub fn new(options: &EnvOptions) -> Result<Arc<Self>, Halt> {
        let headers = Arc::new(HeaderCache::new(options.header_bytes_max));
        Ok(Arc::new(Self {
            stores: StoreBackend::Rocks(RocksShared::new(options.block_cache_bytes)?),
            scheduler: Scheduler::start(options.workers, options.merge_workers),
            rate_limiter: RateLimiter::new(if options.workers == 0 { 0 } else { options.merge_bytes_per_second }),
            windows: WindowCache::new(&headers),
            headers,
            memtables: MemtableBudget::new(options.memtable_bytes_max),
            open_reads: Arc::default(),
            series: SeriesMemory::new(options.series_bytes),
            space: OnceLock::new(),
            cold: Arc::default(),
        }))
    }

    /// Creates an environment for in-memory vnodes, for tests and the simulator. Their data lasts as long as the
    /// environment, so they can be reopened. Nothing runs in the background.
    #[must_use]
    pub fn in_memory() -> Arc<Self> {
        Self::with_stores(MemoryStores::default())
    }

    /// Creates an in-memory environment on existing `stores`, which can outlive it as a disk outlives a process.
    #[must_use]
    pub fn with_stores(stores: MemoryStores) -> Arc<Self> {
        let headers = Arc::new(HeaderCache::new(64 << 20));
        Arc::new(Self {
            stores: StoreBackend::Memory(stores),
            scheduler: Scheduler::start(0, 0),
            rate_limiter: RateLimiter::new(0),
            windows: WindowCache::new(&headers),
            headers,
            memtables: MemtableBudget::new(1 << 30),
            open_reads: Arc::default(),
            series: SeriesMemory::new(1 << 30),
            space: OnceLock::new(),
            cold: Arc::default(),
        })
    }

    /// Returns the in-memory stores, or `None` for an environment on disk.
    #[must_use]
    pub fn memory_stores(&self) -> Option<&MemoryStores> {
        match &self.stores {
            StoreBackend::Rocks(_) => None,
            StoreBackend::Memory(stores) => Some(stores),
        }
    }

    /// Stops the background workers and waits for their current work. Vnodes can still be flushed and compacted
    /// explicitly.
    pub fn stop(&self) {
        self.scheduler.stop();
    }

    /// Divides the spare open files among the dnode's `vnodes`. Those that are opened from now on get that share.
    pub fn plan_file_share(&self, files: OpenFiles, vnodes: u64) {
        if let StoreBackend::Rocks(shared) = &self.stores {
            shared.plan_file_share(files, vnodes);
        }
    }

    /// Gives the planned share of open files to the vnodes that are open already. Blocks.
    pub fn apply_file_share(&self) {
        if let StoreBackend::Rocks(shared) = &self.stores {
            shared.apply_file_share();
        }
    }

    /// Opens the block store in `dir`, creating it if necessary.
    pub(crate) fn open_store(&self, dir: &Path, end: LogTail) -> Result<Arc<dyn BlockStore>, Halt> {
        match &self.stores {
            StoreBackend::Rocks(shared) => Ok(shared.open_store(dir, end)?),
            StoreBackend::Memory(stores) => stores.open(dir),
        }
    }

    /// Opens the store in `dir` read-only if its newest metadata changes are unreadable. Returns `None` if they are
    /// intact.
    pub(crate) fn open_if_torn(&self, dir: &Path) -> Result<Option<TornStore>, Halt> {
        let StoreBackend::Rocks(shared) = &self.stores else { return Ok(None) };
        let Some(log) = RocksStore::find_torn_log(dir)? else { return Ok(None) };
        Ok(Some(TornStore { log, store: Arc::new(RocksStore::open_read_only(dir, shared)?) }))
    }

    /// Replaces the store in `to` with the checkpoint in `from`.
    pub(crate) fn install_store(&self, from: &Path, to: &Path) -> Result<(), Halt> {
        match &self.stores {
            StoreBackend::Rocks(shared) => {
                shared.wait_closed(to)?;
                crate::vnode::snapshot::install_files(from, to)
            }
            StoreBackend::Memory(stores) => stores.install(from, to),
        }
    }

    /// Sets the free space tracker of the disk that holds the vnodes. Call it once, before the first vnode is opened.
    pub fn set_disk_space(&self, space: Arc<DiskSpace>) {
        let _ = self.space.set(space);
    }

    /// Gives the vnodes access to cold storage. Only the first call has an effect.
    pub fn connect_cold_storage(&self, options: super::ColdCacheOptions) {
        self.cold.get_or_init(|| super::ColdCache::open(options, &self.headers));
    }

    /// Returns the cache of cold pages, which is set once there is access to cold storage.
    #[must_use]
    pub fn cold(&self) -> &Arc<OnceLock<super::ColdCache>> {
        &self.cold
    }

    /// Returns whether `bytes` more would leave an eighth of the free space.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        !self.is_disk_full()
            && self.space.get().and_then(|space| space.free_bytes()).is_none_or(|free| bytes <= free - free / 8)
    }

    /// Returns whether the disk is too full to accept more rows.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.space.get().is_some_and(|space| space.is_full())
    }

    /// Fails if the disk is unlikely to have enough space for flushing `bytes` of in-memory rows.
    pub(crate) fn check_flush_space(&self, bytes: u64) -> Result<(), Halt> {
        self.space.get().map_or(Ok(()), |space| space.check_flush_space(bytes))
    }

    /// Returns the scheduler of background flushes and compactions.
    pub(crate) fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    /// Returns the rate limiter of compactions.
    pub(crate) fn rate_limiter(&self) -> &RateLimiter {
        &self.rate_limiter
    }

    /// Returns the bytes that all compactions have read so far.
    #[must_use]
    pub fn compacted_bytes(&self) -> u64 {
        self.rate_limiter.granted_bytes()
    }

    /// Returns the block header cache.
    pub(crate) fn headers(&self) -> &Arc<HeaderCache> {
        &self.headers
    }

    /// Returns the memory budget that all memtables share.
    #[must_use]
    pub fn memtables(&self) -> &Arc<MemtableBudget> {
        &self.memtables
    }

    /// Returns the open scans and snapshots of all vnodes.
    #[must_use]
    pub fn open_reads(&self) -> &Arc<super::OpenReads> {
        &self.open_reads
    }

    /// Returns the memory that the tables of all vnodes share.
    #[must_use]
    pub fn series(&self) -> &Arc<SeriesMemory> {
        &self.series
    }

    /// Takes the memory of series from the memtables and the block cache, in the ratio of their default shares. Call it
    /// about once a second.
    pub fn rebalance_memory(&self) {
        self.series.trim_cache();
        let megabytes = self.series.lasting_bytes() >> 20;
        self.memtables.lend((megabytes * 5 / 8) << 20);
        if let StoreBackend::Rocks(shared) = &self.stores {
            shared.lend_cache(((megabytes * 3 / 8) << 20) as usize);
        }
    }

    /// Returns the bytes in use in the block cache, including RocksDB's write buffers and indexes.
    #[must_use]
    pub fn block_cache_bytes(&self) -> u64 {
        match &self.stores {
            StoreBackend::Rocks(shared) => shared.cache_bytes(),
            StoreBackend::Memory(_) => 0,
        }
    }

    /// Returns the tables in which lookups by key scan, because an index does not fit in memory.
    #[must_use]
    pub fn unindexed_tables(&self) -> std::collections::BTreeSet<model::Suid> {
        self.headers.unindexed_tables()
    }

    /// Returns the bytes in use in the block header cache.
    #[must_use]
    pub fn header_bytes(&self) -> u64 {
        self.headers.bytes() as u64
    }
}

/// Formats the directory of a vnode for use in messages.
pub(crate) fn display_name(dir: &Path) -> String {
    PathBuf::from(dir).display().to_string()
}
