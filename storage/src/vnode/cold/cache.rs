//! The dnode's cache of cold pages: a few in memory, and one file for each on disk.
//!
//! A file holds the page and a checksum. It is never synced, because a damaged one is simply fetched again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use model::cold::{ColdRunId, PageRange};
use parking_lot::Mutex;

use super::ColdStore;
use super::page::Page;
use crate::vnode::runs::header_cache::{CacheReservation, HeaderCache};

/// The pages that stay in memory whatever their size, so that a scan keeps its index and a page of each column.
const MEMORY_PAGES_MIN: usize = if cfg!(test) { 1 } else { 16 };
const FILE_BLOCK_BYTES: u64 = 4096;

/// The configuration of a [`ColdCache`].
pub struct ColdCacheOptions {
    /// The folder of the files, which is created with the first one.
    pub directory: PathBuf,
    /// The limit on their size.
    pub disk_bytes: u64,
    /// The source of the pages.
    pub store: Arc<dyn ColdStore>,
}

/// Values in the order of their eviction: data before indexes and headers, and then the least recently used.
struct EvictionList<T> {
    entries: BTreeMap<PageRange, ((bool, u64), T)>,
    order: BTreeMap<(bool, u64), PageRange>,
    clock: u64,
    bytes: u64,
    metadata_bytes: u64,
}

fn charged_bytes(range: PageRange) -> u64 {
    u64::from(range.length).next_multiple_of(FILE_BLOCK_BYTES)
}

impl<T: Clone> EvictionList<T> {
    const fn new() -> Self {
        Self { entries: BTreeMap::new(), order: BTreeMap::new(), clock: 0, bytes: 0, metadata_bytes: 0 }
    }

    fn insert(&mut self, range: PageRange, is_metadata: bool, value: T) {
        self.remove(range);
        self.clock += 1;
        self.bytes += charged_bytes(range);
        self.metadata_bytes += u64::from(is_metadata) * charged_bytes(range);
        self.order.insert((is_metadata, self.clock), range);
        self.entries.insert(range, ((is_metadata, self.clock), value));
    }

    fn get(&mut self, range: PageRange) -> Option<T> {
        let (rank, value) = self.entries.get_mut(&range)?;
        self.order.remove(rank);
        self.clock += 1;
        rank.1 = self.clock;
        self.order.insert(*rank, range);
        Some(value.clone())
    }

    fn remove(&mut self, range: PageRange) -> Option<T> {
        let (rank, value) = self.entries.remove(&range)?;
        self.order.remove(&rank);
        self.bytes -= charged_bytes(range);
        self.metadata_bytes -= u64::from(rank.0) * charged_bytes(range);
        Some(value)
    }

    /// Evicts one value if the list exceeds `capacity`. Metadata is preferred only up to half of that.
    fn evict(&mut self, capacity: u64) -> Option<(PageRange, T)> {
        let (_, &range) =
            self.order.range((self.metadata_bytes > capacity / 2, 0)..).next().filter(|_| self.bytes > capacity)?;
        Some((range, self.remove(range)?))
    }
}

/// The cached pages of all vnodes.
pub struct ColdCache {
    pub(super) options: ColdCacheOptions,
    memory: Mutex<(EvictionList<Page>, CacheReservation)>,
    /// The share of the block header cache's budget that pages may use.
    pub(super) memory_bytes: u64,
    /// Says of each file whether it holds metadata.
    files: Mutex<EvictionList<bool>>,
    /// The present limit of `files`, which is lowered while the disk is nearly full.
    file_bytes_max: Mutex<u64>,
    /// The number of threads that wait for the store. They share the memory for prefetching.
    pub(super) fetching: AtomicUsize,
}

impl ColdCache {
    /// Opens the cache with the files that an earlier process has left.
    pub(crate) fn open(options: ColdCacheOptions, headers: &Arc<HeaderCache>) -> Self {
        let mut files = EvictionList::new();
        for entry in std::fs::read_dir(&options.directory).into_iter().flatten().flatten() {
            if let Some((range, is_metadata)) = parse_file_name(&entry.file_name().to_string_lossy()) {
                files.insert(range, is_metadata, is_metadata);
            }
        }
        let cache = Self {
            memory: Mutex::new((EvictionList::new(), CacheReservation::new(headers))),
            memory_bytes: if cfg!(test) { 4 * FILE_BLOCK_BYTES } else { headers.capacity() as u64 / 4 },
            files: Mutex::new(files),
            file_bytes_max: Mutex::new(options.disk_bytes),
            fetching: AtomicUsize::new(0),
            options,
        };
        cache.evict_files();
        cache
    }

    fn path(&self, range: PageRange, is_metadata: bool) -> PathBuf {
        let PageRange { run: ColdRunId { root, number }, object, offset, length } = range;
        self.options
            .directory
            .join(format!("{root:x}-{number:x}-{object:x}-{offset:x}-{length:x}-{}", u8::from(is_metadata)))
    }

    pub(super) fn contains(&self, range: PageRange) -> bool {
        self.memory.lock().0.entries.contains_key(&range) || self.files.lock().entries.contains_key(&range)
    }

    pub(super) fn find_in_memory(&self, range: PageRange) -> Option<Page> {
        fail::fail_point!("cold.evict_page", |_| {
            self.memory.lock().0.remove(range);
            self.remove_file(range);
            None
        });
        self.memory.lock().0.get(range)
    }

    /// Returns a page from memory or from disk.
    pub(super) fn find(&self, range: PageRange) -> Option<Page> {
        if let Some(page) = self.find_in_memory(range) {
            return Some(page);
        }
        let is_metadata = self.files.lock().get(range)?;
        let Some(page) = std::fs::read(self.path(range, is_metadata)).ok().and_then(decode_file) else {
            self.remove_file(range);
            return None;
        };
        metrics::counter!("marigraph_cold_cache_hits_total").increment(1);
        self.keep_in_memory(range, &page);
        Some(page)
    }

    pub(super) fn keep_in_memory(&self, range: PageRange, page: &Page) {
        let (pages, reservation) = &mut *self.memory.lock();
        pages.insert(range, false, page.clone());
        while pages.entries.len() > MEMORY_PAGES_MIN && pages.evict(self.memory_bytes).is_some() {}
        reservation.resize(pages.bytes as usize);
    }

    /// Writes a page to disk, if possible. Returns the bytes that were evicted for it.
    pub(super) fn keep_on_disk(&self, range: PageRange, page: &Page, is_metadata: bool) -> u64 {
        if charged_bytes(range) > *self.file_bytes_max.lock() {
            return 0;
        }
        let path = self.path(range, is_metadata);
        let content = [page.bytes(), &crc32c::crc32c(page.bytes()).to_le_bytes()].concat();
        match std::fs::create_dir_all(&self.options.directory).and_then(|()| std::fs::write(&path, content)) {
            Ok(()) => self.files.lock().insert(range, is_metadata, is_metadata),
            Err(_) => drop(std::fs::remove_file(path)),
        }
        self.evict_files()
    }

    fn evict_files(&self) -> u64 {
        let capacity = *self.file_bytes_max.lock();
        let mut freed = 0;
        for (range, is_metadata) in std::iter::from_fn(|| self.files.lock().evict(capacity)) {
            let _ = std::fs::remove_file(self.path(range, is_metadata));
            freed += charged_bytes(range);
        }
        metrics::gauge!("marigraph_cold_cache_bytes").set(self.files.lock().bytes as f64);
        freed
    }

    fn remove_file(&self, range: PageRange) {
        let removed = self.files.lock().remove(range);
        if let Some(is_metadata) = removed {
            let _ = std::fs::remove_file(self.path(range, is_metadata));
        }
    }

    /// Limits the files to as much space as they leave free, so that they never fill the disk. Blocks.
    pub fn adapt_to_free_space(&self, free_bytes: u64, is_full: bool) {
        let share = if is_full { 0 } else { free_bytes.midpoint(self.files.lock().bytes) };
        *self.file_bytes_max.lock() = self.options.disk_bytes.min(share);
        self.evict_files();
    }

    /// Deletes the files of all other runs. Blocks.
    pub fn retain_runs(&self, runs: &BTreeSet<ColdRunId>) {
        let unused: Vec<PageRange> =
            self.files.lock().entries.keys().copied().filter(|range| !runs.contains(&range.run)).collect();
        unused.into_iter().for_each(|range| self.remove_file(range));
    }

    /// Returns the most bytes that one thread should now fetch at once.
    pub(super) fn prefetch_bytes_max(&self) -> u64 {
        self.memory_bytes / 2 / (self.fetching.load(Ordering::Relaxed) as u64 + 1)
    }
}

fn decode_file(mut content: Vec<u8>) -> Option<Page> {
    let checksum = content.split_off(content.len().checked_sub(4)?);
    (checksum == crc32c::crc32c(&content).to_le_bytes()).then(|| Page::parse(content.into()))?
}

fn parse_file_name(name: &str) -> Option<(PageRange, bool)> {
    let numbers: Vec<u64> = name.split('-').map(|part| u64::from_str_radix(part, 16).ok()).collect::<Option<_>>()?;
    let [root, number, object, offset, length, kind] = numbers[..] else { return None };
    let run = ColdRunId { root, number };
    Some((PageRange { run, object: object as u32, offset: offset as u32, length: length as u32 }, kind == 1))
}
