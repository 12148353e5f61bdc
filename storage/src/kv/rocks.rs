//! The block store on RocksDB. RocksDB serves as a checksummed, cached store of sorted files, and does not sort or
//! compact rows.
//!
//! Data files are written by `SstFileWriter`, ingested into the last level, and dropped by `delete_file_in_range`.
//! Automatic compaction is off for data, whose files never overlap. RocksDB manages the metadata as usual.

use std::collections::HashSet;
use std::ffi::CString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use rocksdb::{
    AsRawPtr, BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamilyDescriptor, CompactOptions, DB,
    DBCompressionType, DBRecoveryMode, Env, FlushOptions, IngestExternalFileOptions, Options, ReadOptions,
    SstFileWriter, WaitForCompactOptions, WriteBatch, WriteBufferManager, WriteOptions,
};

use crate::files::OpenFiles;
use crate::halt::Halt;
use crate::kv::cache_only;
use crate::kv::{
    BlockStore, FileWriter, FinishedFile, LinkedFile, LogTail, MetaBatch, MetaSize, StoredValue, Visit, records,
};

const META: &str = "meta";
/// The memory limit for all metadata memtables of a dnode. It is lowered to a quarter of the block cache if that is
/// less.
const META_BUFFER_BYTES: usize = 64 << 20;
/// The size limit of one metadata memtable. It is lowered to an eighth of the limit for all metadata memtables if that
/// is less.
const META_WRITE_BUFFER_BYTES: usize = 8 << 20;
/// The lower bound for two size limits: that of one RocksDB metadata memtable, and that of all of them together. Both
/// limits shrink with the block cache, but not below this.
const META_BUFFER_BYTES_MIN: usize = 1 << 20;
/// The disk space that RocksDB preallocates for its write-ahead log and its MANIFEST, which hold only a few KB. The
/// default takes 13 MB per vnode, which prevents a start on a full disk.
const PREALLOCATION_BYTES: usize = 1 << 20;
/// The part of `max_open_files` that RocksDB does not use for data files.
const OTHER_FILES: u64 = 10;
/// The lowest number of open data files with which RocksDB opens a store. It can be lowered afterwards.
const OPENING_SHARE_MIN: u64 = 10;
/// The number of data files that a store may keep open until the shares are first planned.
const INITIAL_SHARE: u64 = 256;

/// The maximum time that opening a store waits for its previous instance to finish closing.
const CLOSING_WAIT: Duration = Duration::from_secs(10);

/// The block cache, write buffer budget and background threads shared by all RocksDB instances of a dnode.
pub struct RocksShared {
    cache: Cache,
    capacity: usize,
    buffers: WriteBufferManager,
    write_buffer: usize,
    env: Env,
    open: Arc<OpenDirs>,
    /// The number of data files that each store may keep open.
    file_share: AtomicU64,
    stores: Mutex<Vec<Weak<RocksStore>>>,
}

/// The directories of the open stores. A store closes only when its last scan ends, which may happen on another thread.
#[derive(Default)]
struct OpenDirs {
    dirs: Mutex<HashSet<PathBuf>>,
    closed: Condvar,
}

/// Marks a directory as in use until its store is closed.
struct DirGuard {
    dir: PathBuf,
    open: Arc<OpenDirs>,
}

impl OpenDirs {
    /// Waits until the store in `dir` is closed, and returns the locked set of open directories.
    fn wait_closed(&self, dir: &Path) -> Result<MutexGuard<'_, HashSet<PathBuf>>, Halt> {
        let mut dirs = self.dirs.lock();
        let deadline = Instant::now() + CLOSING_WAIT;
        while dirs.contains(dir) {
            if self.closed.wait_until(&mut dirs, deadline).timed_out() && dirs.contains(dir) {
                let busy = std::io::Error::new(std::io::ErrorKind::ResourceBusy, "the vnode's store is still open");
                return Err(Halt::disk(format!("open {}", dir.display()), busy));
            }
        }
        Ok(dirs)
    }
}

impl Drop for DirGuard {
    fn drop(&mut self) {
        self.open.dirs.lock().remove(&self.dir);
        self.open.closed.notify_all();
    }
}

impl RocksShared {
    /// Creates the shared resources with a block cache of `cache_bytes`. Metadata write buffers, indexes and filters
    /// are charged to that cache.
    ///
    /// # Errors
    ///
    /// If RocksDB cannot start its threads.
    pub fn new(cache_bytes: usize) -> Result<Self, Halt> {
        let cache = Cache::new_lru_cache(cache_bytes);
        let all = META_BUFFER_BYTES.min(cache_bytes / 4).max(META_BUFFER_BYTES_MIN);
        let write_buffer = META_WRITE_BUFFER_BYTES.min(all / 8).max(META_BUFFER_BYTES_MIN);
        let buffers = WriteBufferManager::new_write_buffer_manager_with_cache(all, false, cache.clone());
        let env = Env::new().map_err(|error| to_halt("create the RocksDB environment", &error))?;
        Ok(Self {
            cache,
            capacity: cache_bytes,
            buffers,
            write_buffer,
            env,
            open: Arc::default(),
            file_share: AtomicU64::new(INITIAL_SHARE),
            stores: Mutex::default(),
        })
    }

    /// Opens a store whose share of the open files follows [`Self::apply_file_share`].
    pub(crate) fn open_store(&self, dir: &Path, end: LogTail) -> Result<Arc<RocksStore>, Halt> {
        let store = Arc::new(RocksStore::open(dir, self, end)?);
        let mut stores = self.stores.lock();
        stores.retain(|store| store.strong_count() > 0);
        stores.push(Arc::downgrade(&store));
        Ok(store)
    }

    /// Decides how many data files each store may keep open, once the dnode has opened all of its `vnodes`.
    pub(crate) fn plan_file_share(&self, files: OpenFiles, vnodes: u64) {
        let open = self.open.dirs.lock().len() as u64;
        let present = self.file_share.load(Ordering::Relaxed);
        let share = files.choose_share(present, vnodes.max(open), vnodes.saturating_sub(open));
        self.file_share.store(share, Ordering::Relaxed);
    }

    /// Passes the planned share to the stores that are open already.
    pub(crate) fn apply_file_share(&self) {
        let stores = self.stores.lock().clone();
        for store in stores.iter().filter_map(Weak::upgrade) {
            store.set_file_share(self.file_share.load(Ordering::Relaxed));
        }
    }

    /// Makes the block cache `bytes` smaller than it was configured, but at most by half.
    pub(crate) fn lend_cache(&self, bytes: usize) {
        self.cache.clone().set_capacity(self.capacity - bytes.min(self.capacity / 2));
    }

    /// Returns the current size of the block cache in bytes.
    #[must_use]
    pub fn cache_bytes(&self) -> u64 {
        self.cache.get_usage() as u64
    }

    /// Waits until the store in `dir` is closed.
    ///
    /// # Errors
    ///
    /// If it is still open after a timeout.
    pub fn wait_closed(&self, dir: &Path) -> Result<(), Halt> {
        self.open.wait_closed(dir).map(drop)
    }

    fn lock_dir(&self, dir: &Path) -> Result<DirGuard, Halt> {
        self.open.wait_closed(dir)?.insert(dir.to_path_buf());
        Ok(DirGuard { dir: dir.to_path_buf(), open: Arc::clone(&self.open) })
    }

    fn options(&self) -> Options {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_env(&self.env);
        options.set_write_buffer_manager(&self.buffers);
        options.set_write_buffer_size(self.write_buffer);
        options.set_manifest_preallocation_size(PREALLOCATION_BYTES);
        options.set_max_total_wal_size(PREALLOCATION_BYTES as u64);
        options.set_max_open_files((OPENING_SHARE_MIN + OTHER_FILES) as i32);
        // Each shard has its own part of that limit. The default of 64 shards closes files long before the limit is
        // reached.
        options.set_table_cache_num_shard_bits(1);
        options.set_keep_log_file_num(2);
        options.set_max_log_file_size(1 << 20);
        options.set_stats_dump_period_sec(0);
        options.set_paranoid_checks(true);
        // Otherwise RocksDB would open with the state before a damaged record, and silently drop everything after it.
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        options.set_block_based_table_factory(&self.block_options());
        options
    }

    fn block_options(&self) -> BlockBasedOptions {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&self.cache);
        blocks.set_block_size(16 << 10);
        blocks.set_format_version(6);
        blocks.set_cache_index_and_filter_blocks(true);
        blocks
    }

    fn data_options(&self) -> Options {
        let mut options = self.options();
        // Blocks are compressed already; files never overlap, so there is nothing to compact.
        options.set_compression_type(DBCompressionType::None);
        options.set_disable_auto_compactions(true);
        options
    }

    fn meta_options(&self) -> Options {
        let mut options = self.options();
        options.set_compression_type(DBCompressionType::Lz4);
        // Every flush writes both ends of the key space, so all new files overlap. A filter keeps a lookup out of them.
        let mut blocks = self.block_options();
        blocks.set_bloom_filter(10.0, false);
        blocks.set_block_size(8 << 10);
        options.set_block_based_table_factory(&blocks);
        options
    }
}

/// The RocksDB block store of one vnode.
pub struct RocksStore {
    db: DB,
    dir: PathBuf,
    incoming: PathBuf,
    options: Options,
    /// The options for point reads.
    read_options: ReadOptions,
    deleted_meta_bytes: AtomicU64,
    /// The number of data files that it may keep open.
    file_share: AtomicU64,
    /// Marks the store's directory as in use. It is declared after `db`, so that it is dropped only after RocksDB has
    /// closed.
    _guard: DirGuard,
}

impl RocksStore {
    /// Opens the store in `dir`, creating it if necessary. With `LogTail::Torn`, all metadata changes from the first
    /// unreadable record onwards are dropped.
    ///
    /// # Errors
    ///
    /// If the disk fails or the store is damaged.
    pub fn open(dir: &Path, shared: &RocksShared, end: LogTail) -> Result<Self, Halt> {
        let place = dir.display().to_string();
        let disk = |error| Halt::disk(format!("open {place}"), error);
        let guard = shared.lock_dir(dir)?;
        let incoming = dir.join("incoming");
        std::fs::create_dir_all(dir).map_err(disk)?;
        if incoming.exists() {
            std::fs::remove_dir_all(&incoming).map_err(disk)?;
        }
        std::fs::create_dir_all(&incoming).map_err(disk)?;
        let families = [
            ColumnFamilyDescriptor::new(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, shared.data_options()),
            ColumnFamilyDescriptor::new(META, shared.meta_options()),
        ];
        let mut options = shared.options();
        if end == LogTail::Torn {
            options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        }
        let share = shared.file_share.load(Ordering::Relaxed);
        let opening_share = share.max(OPENING_SHARE_MIN);
        options.set_max_open_files((opening_share + OTHER_FILES) as i32);
        let path = dir.join("db");
        check_current_file(&path)?;
        let db = DB::open_cf_descriptors(&options, &path, families).map_err(|error| open_error(dir, &error))?;

        // The log may be purged once this store holds its entries, so the directory entries must be durable too.
        for path in [Some(dir), dir.parent()].into_iter().flatten().filter(|path| !path.as_os_str().is_empty()) {
            std::fs::File::open(path).and_then(|file| file.sync_all()).map_err(disk)?;
        }
        let store = Self { file_share: AtomicU64::new(opening_share), ..Self::from_db(db, dir, shared, guard) };
        store.set_file_share(share);
        Ok(store)
    }

    /// Returns the RocksDB log in `dir` whose end cannot be read, if there is one. The cause is a power failure during
    /// a write, or damage. Opening the store removes that file.
    ///
    /// # Errors
    ///
    /// If the disk fails, or if a log has damage that RocksDB cannot handle.
    pub fn find_torn_log(dir: &Path) -> Result<Option<PathBuf>, Halt> {
        records::find_torn_log(&dir.join("db")).map_err(|error| {
            let place = format!("check the RocksDB logs in {}", dir.display());
            match error.kind() {
                std::io::ErrorKind::InvalidData => Halt::corrupt(format!("{place}: {error}")),
                _ => Halt::disk(place, error),
            }
        })
    }

    /// Opens the store in `dir` read-only, for inspection. If RocksDB's log is damaged, the store shows the state
    /// before the first unreadable record.
    ///
    /// # Errors
    ///
    /// If the disk fails or the store is damaged.
    pub fn open_read_only(dir: &Path, shared: &RocksShared) -> Result<Self, Halt> {
        let families = [
            ColumnFamilyDescriptor::new(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, shared.data_options()),
            ColumnFamilyDescriptor::new(META, shared.meta_options()),
        ];
        let mut options = shared.options();
        options.create_if_missing(false);
        options.create_missing_column_families(false);
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        let db = DB::open_cf_descriptors_read_only(&options, dir.join("db"), families, false)
            .map_err(|error| open_error(dir, &error))?;
        let guard = shared.lock_dir(dir)?;
        Ok(Self::from_db(db, dir, shared, guard))
    }

    fn from_db(db: DB, dir: &Path, shared: &RocksShared, guard: DirGuard) -> Self {
        Self {
            db,
            dir: dir.to_path_buf(),
            incoming: dir.join("incoming"),
            options: shared.data_options(),
            read_options: ReadOptions::default(),
            deleted_meta_bytes: AtomicU64::new(0),
            file_share: AtomicU64::new(OPENING_SHARE_MIN),
            _guard: guard,
        }
    }

    /// Sets how many data files the store may keep open between reads, and closes those beyond that.
    #[expect(unsafe_code, reason = "only RocksDB's C interface changes the options of an open database")]
    fn set_file_share(&self, share: u64) {
        if self.file_share.swap(share, Ordering::Relaxed) == share {
            return;
        }
        let value = CString::new((share + OTHER_FILES).to_string()).expect("a number contains no NUL");
        let names = [c"max_open_files".as_ptr()];
        let values = [value.as_ptr()];
        // An error means that RocksDB could not also write the option to a file, which nothing reads.
        let mut error = std::ptr::null_mut();
        // SAFETY: the database and both strings outlive the call, and `error` is null or was allocated by RocksDB.
        unsafe {
            let db = self.db.as_raw_ptr();
            librocksdb_sys::rocksdb_set_db_options(db, 1, names.as_ptr(), values.as_ptr(), &raw mut error);
            librocksdb_sys::rocksdb_free(error.cast());
        }
    }

    fn meta(&self) -> &rocksdb::ColumnFamily {
        self.db.cf_handle(META).expect("the store was opened with the meta column family")
    }

    /// Estimates the bytes that `batch` deletes. Adjacent keys with the same first byte have values of similar size.
    fn estimate_deleted_bytes(&self, batch: &MetaBatch) -> Result<u64, Halt> {
        let deleted: Vec<_> = batch.changes.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key).collect();
        let estimate = |keys: &[&Vec<u8>]| -> Result<u64, Halt> {
            let sample = self.get_meta(keys[keys.len() / 2])?;
            Ok((sample.map_or(0, |value| value.len()) * keys.len()) as u64)
        };
        deleted.chunk_by(|one, next| one.first() == next.first()).map(estimate).sum()
    }

    fn flush_meta(&self) -> Result<(), Halt> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db.flush_cf_opt(self.meta(), &options).map_err(|error| self.to_halt("flush", &error))
    }

    fn to_halt(&self, doing: &str, error: &rocksdb::Error) -> Halt {
        to_halt(&format!("{doing} {}", self.dir.display()), error)
    }
}

/// Fails if the store has data files but no CURRENT file. RocksDB would create a new database and delete them.
fn check_current_file(db: &Path) -> Result<(), Halt> {
    let current = db.join("CURRENT");
    let has_data = |entry: &std::fs::DirEntry| {
        let is = |wanted: &str| entry.path().extension().is_some_and(|extension| extension == wanted);
        is("sst") || (is("log") && entry.metadata().is_ok_and(|file| file.len() > 0))
    };
    let is_new = std::fs::read_dir(db).map_or(true, |entries| !entries.flatten().any(|entry| has_data(&entry)));
    if is_new || current.exists() {
        return Ok(());
    }
    Err(Halt::corrupt(format!("{} is missing", current.display())))
}

/// Converts an error from opening a store. A missing or unreadable file counts as damage, because retrying cannot help.
fn open_error(dir: &Path, error: &rocksdb::Error) -> Halt {
    let place = format!("open {}", dir.display());
    let lost = ["No such file or directory", "Input/output error"];
    if lost.iter().any(|said| error.as_ref().contains(said)) {
        return Halt::corrupt(format!("{place}: {error}"));
    }
    to_halt(&place, error)
}

/// Converts a RocksDB error into a [`Halt`].
fn to_halt(place: &str, error: &rocksdb::Error) -> Halt {
    match error.kind() {
        rocksdb::ErrorKind::Corruption => Halt::corrupt(format!("{place}: {error}")),
        // RocksDB reports a full disk only in the message text.
        _ if ["no space left", "quota exceeded"].iter().any(|text| error.as_ref().to_lowercase().contains(text)) => {
            Halt::disk(place, std::io::Error::new(std::io::ErrorKind::StorageFull, error.to_string()))
        }
        _ => Halt::disk(place, std::io::Error::other(error.to_string())),
    }
}

/// Writes one SST file, and deletes it if it is dropped unfinished.
struct RocksWriter<'a> {
    writer: SstFileWriter<'a>,
    store: &'a RocksStore,
    name: String,
    finished: bool,
}

impl RocksStore {
    /// Deletes a file that will not be ingested, so that it does not occupy disk space until the next start.
    fn delete_incoming(&self, name: &str) {
        let path = self.incoming.join(name);
        if let Err(error) = std::fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), %error, "could not remove an unused run file");
        }
    }
}

impl Drop for RocksWriter<'_> {
    fn drop(&mut self) {
        if !self.finished {
            self.store.delete_incoming(&self.name);
        }
    }
}

impl FileWriter for RocksWriter<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Halt> {
        self.writer.put(key, value).map_err(|error| self.store.to_halt("write a run of", &error))
    }

    fn finish(mut self: Box<Self>) -> Result<FinishedFile, Halt> {
        self.writer.finish().map_err(|error| self.store.to_halt("finish a run of", &error))?;
        self.finished = true;
        Ok(FinishedFile { bytes: self.writer.file_size(), name: std::mem::take(&mut self.name) })
    }
}

/// The options of a read that fails unless the block cache has its data.
static CACHE_ONLY: LazyLock<ReadOptions> = LazyLock::new(|| {
    let mut options = ReadOptions::default();
    options.set_read_tier(rocksdb::ReadTier::BlockCache);
    options
});

impl BlockStore for RocksStore {
    fn create(&self, name: &str) -> Result<Box<dyn FileWriter + '_>, Halt> {
        let path = self.incoming.join(name);
        if path.exists() {
            std::fs::remove_file(&path).map_err(|error| Halt::disk(format!("remove {}", path.display()), error))?;
        }
        let writer = SstFileWriter::create(&self.options);
        writer.open(&path).map_err(|error| self.to_halt("create a run in", &error))?;
        Ok(Box::new(RocksWriter { writer, store: self, name: name.to_owned(), finished: false }))
    }

    fn ingest(&self, files: &[FinishedFile]) -> Result<(), Halt> {
        if files.is_empty() {
            return Ok(());
        }
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let paths = files.iter().map(|file| self.incoming.join(&file.name)).collect();
        self.db.ingest_external_file_opts(&options, paths).map_err(|error| self.to_halt("ingest into", &error))
    }

    fn discard(&self, files: &[FinishedFile]) {
        files.iter().for_each(|file| self.delete_incoming(&file.name));
    }

    fn remove(&self, from: &[u8], to: &[u8]) -> Result<(), Halt> {
        // RocksDB treats `to` as inclusive here. That is harmless: the bounds are prefixes, and all keys are longer.
        self.db.delete_file_in_range(from, to).map_err(|error| self.to_halt("drop runs of", &error))?;
        let mut left = false;
        self.visit(from, to, &mut |_, _| {
            left = true;
            Ok(false)
        })?;
        if left {
            // A file is outside the last level, which has never been observed. Hide it with a range tombstone until it
            // is compacted away.
            let mut batch = WriteBatch::default();
            batch.delete_range(from, to);
            self.db.write(batch).map_err(|error| self.to_halt("drop runs of", &error))?;
        }
        Ok(())
    }

    fn get(&self, key: &[u8]) -> Result<Option<StoredValue<'_>>, Halt> {
        let value = match cache_only::count_read()? {
            true => self.db.get_pinned_opt(key, &CACHE_ONLY).map_err(|_| cache_only::would_block())?,
            false => self.db.get_pinned_opt(key, &self.read_options).map_err(|error| self.to_halt("read", &error))?,
        };
        Ok(value.map(StoredValue::Pinned))
    }

    fn visit(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Halt> {
        cache_only::check_may_block()?;
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(to);
        let mut iterator = self.db.raw_iterator_opt(options);
        iterator.seek(from);
        while let (Some(key), Some(value)) = (iterator.key(), iterator.value()) {
            if !visit(key, value)? {
                return Ok(());
            }
            iterator.next();
        }
        iterator.status().map_err(|error| self.to_halt("read", &error))
    }

    fn get_meta(&self, key: &[u8]) -> Result<Option<StoredValue<'_>>, Halt> {
        let value = match cache_only::count_read()? {
            true => self.db.get_pinned_cf_opt(self.meta(), key, &CACHE_ONLY).map_err(|_| cache_only::would_block())?,
            false => self.db.get_pinned_cf(self.meta(), key).map_err(|error| self.to_halt("read", &error))?,
        };
        Ok(value.map(StoredValue::Pinned))
    }

    fn visit_meta(&self, visit: &mut Visit<'_>) -> Result<(), Halt> {
        let mut iterator = self.db.raw_iterator_cf(self.meta());
        iterator.seek_to_first();
        while let (Some(key), Some(value)) = (iterator.key(), iterator.value()) {
            if !visit(key, value)? {
                return Ok(());
            }
            iterator.next();
        }
        iterator.status().map_err(|error| self.to_halt("read", &error))
    }

    fn write_meta(&self, batch: MetaBatch) -> Result<(), Halt> {
        let deleted_bytes = self.estimate_deleted_bytes(&batch)?;
        let meta = self.meta();
        let mut rocks = WriteBatch::default();
        for (key, value) in &batch.changes {
            match value {
                Some(value) => rocks.put_cf(meta, key, value),
                None => rocks.delete_cf(meta, key),
            }
        }
        // Sync RocksDB's write-ahead log, so that the batch is durable before its memtable is flushed.
        let mut options = WriteOptions::default();
        options.set_sync(true);
        let is_large = rocks.size_in_bytes() > PREALLOCATION_BYTES;
        self.db.write_opt(rocks, &options).map_err(|error| self.to_halt("write the metadata of", &error))?;
        self.deleted_meta_bytes.fetch_add(deleted_bytes, Ordering::Relaxed);
        // RocksDB would keep a large batch in memory until the next write. A split or a restart would then wait for it.
        if is_large { self.flush_meta() } else { Ok(()) }
    }

    fn measure_meta(&self) -> MetaSize {
        let bytes = self.db.get_column_family_metadata_cf(self.meta()).size;
        MetaSize { bytes, deleted_bytes: self.deleted_meta_bytes.load(Ordering::Relaxed) }
    }

    fn compact_meta(&self) -> Result<(), Halt> {
        self.deleted_meta_bytes.store(0, Ordering::Relaxed);
        // The flush also deletes RocksDB's log.
        self.flush_meta()?;
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db.compact_range_cf_opt(self.meta(), None::<&[u8]>, None::<&[u8]>, &options);
        // Only this call reports errors, and waits until the old files are deleted.
        self.db.wait_for_compact(&WaitForCompactOptions::default()).map_err(|error| self.to_halt("compact", &error))
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), Halt> {
        std::fs::create_dir_all(dir).map_err(|error| Halt::disk(format!("create {}", dir.display()), error))?;
        self.flush_meta()?;
        rocksdb::checkpoint::Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(dir.join("db")))
            .map_err(|error| self.to_halt("checkpoint", &error))
    }

    fn link_files(&self, dir: &Path, wanted: &dyn Fn(&[u8]) -> bool) -> Result<Vec<LinkedFile>, Halt> {
        let files = self.db.live_files().map_err(|error| self.to_halt("list the files of", &error))?;
        let mut linked = Vec::new();
        for file in files.into_iter().filter(|file| file.column_family_name != META) {
            let Some(key) = file.start_key.filter(|key| wanted(key)) else { continue };
            let name = file.name.trim_start_matches('/');
            let path = dir.join(name);
            let made = std::fs::hard_link(self.dir.join("db").join(name), &path).and_then(|()| path.metadata());
            let made = made.map_err(Halt::disk_at(format!("link {}", path.display())))?;
            let origin = format!("{name} {} {} {}.{}", made.ino(), made.len(), made.mtime(), made.mtime_nsec());
            linked.push(LinkedFile { key, path, origin: Some(origin) });
        }
        Ok(linked)
    }

    fn import_file(&self, path: &Path, name: &str) -> Result<FinishedFile, Halt> {
        let moved =
            path.metadata().and_then(|file| std::fs::rename(path, self.incoming.join(name)).map(|()| file.len()));
        Ok(FinishedFile {
            name: name.to_owned(),
            bytes: moved.map_err(Halt::disk_at(format!("move {}", path.display())))?,
        })
    }

    fn bytes(&self) -> u64 {
        let read_property = |property: &str, meta: bool| {
            let value = if meta {
                self.db.property_int_value_cf(self.meta(), property)
            } else {
                self.db.property_int_value(property)
            };
            value.ok().flatten().unwrap_or(0)
        };
        let files = rocksdb::properties::TOTAL_SST_FILES_SIZE.as_str();
        let memtable = rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES.as_str();
        read_property(files, false) + read_property(files, true) + read_property(memtable, true)
    }
}
