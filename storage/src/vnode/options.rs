//! How a vnode is set up, and what all vnodes of a dnode share.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use model::schema::Compression;
use model::{ColumnId, DatabaseId, Precision, Suid, VgroupId};
use parking_lot::RwLock;

use crate::files::Space;
use crate::halt::Halt;
use crate::kv::{BlockStore, End, MemoryStores, RocksShared, RocksStore};
use crate::vnode::runs::header_cache::HeaderCache;
use crate::vnode::runs::pace::Pace;
use crate::vnode::runs::scheduler::Scheduler;
use crate::vnode::write::budget::MemtableBudget;
use crate::wal::GroupState;

/// How one vnode is set up. The first six fields are written into a new vnode; opening it with others is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VnodeOptions {
    /// Its Raft group.
    pub vgroup: VgroupId,
    /// Its database: entries of another one are rejected.
    pub database: DatabaseId,
    /// Length of a tick.
    pub precision: Precision,
    /// Ticks in one bucket. At least 1.
    pub duration_ticks: i64,
    /// First hash of a table name that belongs here.
    pub hash_begin: u32,
    /// Last hash of a table name that belongs here.
    pub hash_end: u32,
    /// Most rows in a block: an upper hint, at most [`crate::block::ROWS_MAX`] are used.
    pub maxrows: usize,
    /// Rows in the memtable that make it flush.
    pub flush_rows_max: usize,
    /// Bytes in the memtable that make it flush.
    pub flush_bytes_max: usize,
    /// Runs of similar size in one bucket that make them merge. At least 2.
    pub merge_trigger: usize,
    /// Outcomes that are kept for retries.
    pub retries_max: usize,
    /// Milliseconds of stamped time that an outcome is kept for retries.
    pub retry_window_ms: i64,
    /// COMP of the database: 0 nothing is compressed, 1 columns are encoded, 2 cold ones also by a general codec.
    pub comp: u8,
    /// What single columns ask for.
    pub columns: ColumnOptions,
    /// What the vnode's log holds, where there is one: by it a vnode that has lost something is known.
    pub log: Option<GroupState>,
    /// Calls of [`super::Vnode::tend`] without rows for a bucket before it is merged for the last time.
    pub cold_rounds: u64,
}

/// `ENCODE`, `COMPRESS` and `LEVEL` of the columns that have any, which may change while a vnode is open. Clones are the
/// same.
#[derive(Clone, Debug, Default)]
pub struct ColumnOptions(Arc<RwLock<Columns>>);

type Columns = Arc<BTreeMap<(Suid, ColumnId), Compression>>;

impl ColumnOptions {
    /// From now on.
    pub fn set(&self, columns: BTreeMap<(Suid, ColumnId), Compression>) {
        if **self.0.read() != columns {
            *self.0.write() = Arc::new(columns);
        }
    }

    pub(crate) fn now(&self) -> Columns {
        Arc::clone(&self.0.read())
    }
}

impl PartialEq for ColumnOptions {
    fn eq(&self, other: &Self) -> bool {
        self.now() == other.now()
    }
}

impl Eq for ColumnOptions {}

impl VnodeOptions {
    /// Whether a table of this name belongs here.
    #[must_use]
    pub fn owns(&self, name: &str) -> bool {
        self.hashes().has(name)
    }

    /// The hashes of the names that do.
    #[must_use]
    pub const fn hashes(&self) -> model::pair::Hashes {
        model::pair::Hashes { first: self.hash_begin, last: self.hash_end }
    }

    /// Whether a last merge encodes more thoroughly than others.
    pub(crate) fn recodes(&self) -> bool {
        self.comp >= 2
    }

    /// # Panics
    ///
    /// If a bucket has no length.
    pub(crate) fn check(&self) {
        assert!(self.duration_ticks > 0, "a bucket is at least one tick long");
    }

    /// With every limit at its default, all of the hash space, and ten days to a bucket.
    #[must_use]
    pub fn new(vgroup: VgroupId, database: DatabaseId, precision: Precision) -> Self {
        Self {
            vgroup,
            database,
            precision,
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
        }
    }
}

/// What all vnodes of a dnode share: RocksDB's block cache and threads, and the workers that flush and merge.
pub struct StorageEnv {
    stores: Stores,
    scheduler: Scheduler,
    pace: Pace,
    headers: Arc<HeaderCache>,
    memtables: Arc<MemtableBudget>,
    /// The disk; none: it always has room.
    space: OnceLock<Arc<Space>>,
}

enum Stores {
    Rocks(RocksShared),
    Memory(MemoryStores),
}

/// How [`StorageEnv`] is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvOptions {
    /// Bytes of RocksDB's block cache.
    pub block_cache_bytes: usize,
    /// Bytes of block headers kept in memory.
    pub header_bytes_max: usize,
    /// Bytes that all memtables should hold together.
    pub memtable_bytes_max: u64,
    /// Threads that flush. With 0 nothing happens in the background: the caller flushes and merges.
    pub workers: usize,
    /// Threads that merge, which is also the most merges at a time.
    pub merge_workers: usize,
    /// Bytes of blocks that all merges together read in a second while rows are ingested; fewer while a memtable is
    /// flushed, more while nothing is ingested or runs pile up. 0 is no limit.
    pub merge_bytes_per_second: u64,
}

impl Default for EnvOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 256 << 20,
            header_bytes_max: 256 << 20,
            memtable_bytes_max: 1 << 30,
            workers: 2,
            merge_workers: 1,
            merge_bytes_per_second: 64 << 20,
        }
    }
}

/// A store whose newest changes cannot all be read.
pub(crate) struct Torn {
    /// The file that they stand in.
    pub(crate) log: PathBuf,
    /// Without them, and not to be written to.
    pub(crate) store: Arc<dyn BlockStore>,
}

impl StorageEnv {
    /// Vnodes on disk.
    ///
    /// # Errors
    ///
    /// If RocksDB cannot start its threads.
    pub fn new(options: &EnvOptions) -> Result<Arc<Self>, Halt> {
        Ok(Arc::new(Self {
            stores: Stores::Rocks(RocksShared::new(options.block_cache_bytes)?),
            scheduler: Scheduler::start(options.workers, options.merge_workers),
            pace: Pace::new(if options.workers == 0 { 0 } else { options.merge_bytes_per_second }),
            headers: Arc::new(HeaderCache::new(options.header_bytes_max)),
            memtables: MemtableBudget::new(options.memtable_bytes_max),
            space: OnceLock::new(),
        }))
    }

    /// Vnodes in memory, which live as long as this does and come back when they are opened again. Nothing happens in
    /// the background. For tests and the simulator.
    #[must_use]
    pub fn in_memory() -> Arc<Self> {
        Self::over(MemoryStores::default())
    }

    /// The same over stores that outlive it, as a disk outlives a process.
    #[must_use]
    pub fn over(stores: MemoryStores) -> Arc<Self> {
        Arc::new(Self {
            stores: Stores::Memory(stores),
            scheduler: Scheduler::start(0, 0),
            pace: Pace::new(0),
            headers: Arc::new(HeaderCache::new(64 << 20)),
            memtables: MemtableBudget::new(1 << 30),
            space: OnceLock::new(),
        })
    }

    /// The stores of vnodes in memory; None of an environment on disk.
    #[must_use]
    pub fn memory(&self) -> Option<&MemoryStores> {
        match &self.stores {
            Stores::Rocks(_) => None,
            Stores::Memory(stores) => Some(stores),
        }
    }

    /// Stops the workers and waits for what they are doing. Vnodes can still be flushed and merged by hand.
    pub fn stop(&self) {
        self.scheduler.stop();
    }

    pub(crate) fn open_store(&self, dir: &Path, end: End) -> Result<Arc<dyn BlockStore>, Halt> {
        match &self.stores {
            Stores::Rocks(shared) => Ok(Arc::new(RocksStore::open(dir, shared, end)?)),
            Stores::Memory(stores) => stores.open(dir),
        }
    }

    /// Opens a store to look into it if its newest changes cannot all be read. None of one that is whole.
    pub(crate) fn torn_store(&self, dir: &Path) -> Result<Option<Torn>, Halt> {
        let Stores::Rocks(shared) = &self.stores else { return Ok(None) };
        let Some(log) = RocksStore::torn(dir)? else { return Ok(None) };
        Ok(Some(Torn { log, store: Arc::new(RocksStore::open_read_only(dir, shared)?) }))
    }

    /// Puts the store that a checkpoint wrote into `from` in the place of `to`.
    pub(crate) fn install_store(&self, from: &Path, to: &Path) -> Result<(), Halt> {
        match &self.stores {
            Stores::Rocks(shared) => {
                shared.wait_closed(to)?;
                crate::vnode::snapshot::install_files(from, to)
            }
            Stores::Memory(stores) => stores.install(from, to),
        }
    }

    /// Says on which disk the vnodes are. Once, before the first is opened.
    pub fn lie_on(&self, space: Arc<Space>) {
        let _ = self.space.set(space);
    }

    /// Whether the disk takes no more rows.
    pub(crate) fn is_full(&self) -> bool {
        self.space.get().is_some_and(|space| space.is_full())
    }

    /// Refuses to bring so many bytes of memory to a disk that has no room for them.
    pub(crate) fn has_room_for(&self, bytes: u64) -> Result<(), Halt> {
        self.space.get().map_or(Ok(()), |space| space.has_room_for(bytes))
    }

    pub(crate) fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    pub(crate) fn pace(&self) -> &Pace {
        &self.pace
    }

    pub(crate) fn headers(&self) -> &Arc<HeaderCache> {
        &self.headers
    }

    /// What all memtables hold together.
    #[must_use]
    pub fn memtables(&self) -> &Arc<MemtableBudget> {
        &self.memtables
    }

    /// Bytes that the block cache holds, with RocksDB's write buffers and indices.
    #[must_use]
    pub fn block_cache_bytes(&self) -> u64 {
        match &self.stores {
            Stores::Rocks(shared) => shared.cache_bytes(),
            Stores::Memory(_) => 0,
        }
    }

    /// Bytes of block headers in memory.
    #[must_use]
    pub fn header_bytes(&self) -> u64 {
        self.headers.bytes() as u64
    }
}

/// A directory of a vnode, for messages.
pub(crate) fn place(dir: &Path) -> String {
    PathBuf::from(dir).display().to_string()
}
