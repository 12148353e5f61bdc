//! The dnode's cache of decoded block headers, organised in pages of adjacent blocks.
//!
//! A page holds all blocks in a range of block ids. Pages have no fixed boundaries, so a lookup of one device loads
//! only that device's headers. Eviction uses the clock algorithm. The key indexes of runs, their
//! dictionaries of versions and the pages of tombstones share the budget.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::vnode::keys::BlockId;
use crate::vnode::runs::key_index::{IndexId, IndexSlot, KeyIndexCache};
use crate::vnode::runs::run::Block;
use crate::vnode::tombstones::DeletedRow;

/// The bytes charged to the cache for each entry (a page of block headers) in addition to the headers themselves, for
/// its struct and its slot in the map.
const PAGE_OVERHEAD: usize = 192;
/// The bytes charged for a page of a dictionary of versions.
const VERSION_PAGE_BYTES: usize = super::version_dictionary::PAGE_VERSIONS * size_of::<u64>() + PAGE_OVERHEAD;

/// The percentage of the budget that key indexes may use.
const KEY_INDEX_PERCENT: usize = 40;

/// A page of the header cache: all blocks of a run whose ids are in `first..=last`, in ascending order.
pub(crate) struct HeaderPage {
    pub(crate) first: BlockId,
    pub(crate) last: BlockId,
    pub(crate) blocks: Vec<Arc<Block>>,
    /// The memory used by the blocks, in bytes.
    pub(crate) bytes: usize,
}

/// Identifies an open run or vnode among those of the dnode.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct CacheId(u64);

/// The cache key of a group (page) of adjacent block headers: their run file, and the end of the block id range that
/// they cover.
type PageKey = (CacheId, BlockId);

/// The dnode's cache of decoded block headers, with a memory budget. Other caches may borrow up to half of that budget
/// through [`CacheReservation`]s.
pub(crate) struct HeaderCache {
    capacity: usize,
    next_id: AtomicU64,
    contents: Mutex<Contents>,
}

/// The cached pages and their memory accounting.
#[derive(Default)]
struct Contents {
    pages: BTreeMap<PageKey, CachedPage>,
    page_bytes: usize,
    reserved_bytes: usize,
    key_indexes: KeyIndexCache,
    versions: VersionPages,
    tombstones: TombstonePages,
    /// The clock hand, which points to the page that was evicted last.
    hand: Option<PageKey>,
}

/// The decoded pages of dictionaries of versions, by run and page number.
struct VersionPages(lru::LruCache<(CacheId, u64), Arc<[u64]>>);

impl Default for VersionPages {
    fn default() -> Self {
        Self(lru::LruCache::unbounded())
    }
}

/// The decoded pages of tombstones with their sizes, by list and page number.
struct TombstonePages {
    pages: lru::LruCache<(CacheId, usize), SizedTombstones>,
    bytes: usize,
}

type SizedTombstones = (Arc<[DeletedRow]>, usize);

impl Default for TombstonePages {
    fn default() -> Self {
        Self { pages: lru::LruCache::unbounded(), bytes: 0 }
    }
}

/// A page with its reference bit for the clock algorithm.
struct CachedPage {
    page: Arc<HeaderPage>,
    is_recent: bool,
}

impl HeaderCache {
    /// Creates a cache with a budget of `capacity` bytes.
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity, next_id: AtomicU64::new(0), contents: Mutex::default() }
    }

    /// Returns the memory budget in bytes.
    pub(crate) const fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the bytes in use by pages, key indexes and reservations.
    pub(crate) fn bytes(&self) -> usize {
        self.contents.lock().bytes()
    }

    /// Allocates the cache id for a newly opened run or vnode.
    pub(crate) fn allocate_id(&self) -> CacheId {
        CacheId(self.next_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Removes all pages and key indexes of a run.
    pub(crate) fn remove_run(&self, run: CacheId) {
        let mut contents = self.contents.lock();
        contents.remove_within(run, BlockId::MIN, BlockId::MAX);
        contents.key_indexes.remove_run(run);
        let pages: Vec<_> = contents.versions.0.iter().map(|(key, _)| *key).filter(|key| key.0 == run).collect();
        pages.iter().for_each(|key| drop(contents.versions.0.pop(key)));
    }

    /// Returns how many pages of versions fit into their tenth of the budget.
    pub(crate) const fn version_pages_max(&self) -> usize {
        self.capacity / 10 / VERSION_PAGE_BYTES
    }

    /// Returns a page of a run's dictionary of versions, which `load` reads on a cache miss.
    pub(crate) fn find_version_page<E>(
        &self,
        run: CacheId,
        number: u64,
        load: impl FnOnce() -> Result<Vec<u64>, E>,
    ) -> Result<Arc<[u64]>, E> {
        if let Some(page) = self.contents.lock().versions.0.get(&(run, number)) {
            return Ok(Arc::clone(page));
        }
        let page = load()?.into();
        let mut contents = self.contents.lock();
        contents.versions.0.put((run, number), Arc::clone(&page));
        if contents.versions.0.len() > self.version_pages_max() {
            contents.versions.0.pop_lru();
        }
        contents.evict(self.capacity);
        Ok(page)
    }

    /// Returns a page of a list of tombstones, which `load` reads on a cache miss. They get a tenth of the budget.
    pub(crate) fn find_tombstone_page<E>(
        &self,
        list: CacheId,
        number: usize,
        load: impl FnOnce() -> Result<Vec<DeletedRow>, E>,
    ) -> Result<Arc<[DeletedRow]>, E> {
        if let Some((page, _)) = self.contents.lock().tombstones.pages.get(&(list, number)) {
            return Ok(Arc::clone(page));
        }
        let page: Arc<[DeletedRow]> = load()?.into();
        let bytes = page.iter().map(DeletedRow::bytes).sum::<usize>() + PAGE_OVERHEAD;

        let mut contents = self.contents.lock();
        let cached = &mut contents.tombstones;
        if cached.pages.put((list, number), (Arc::clone(&page), bytes)).is_none() {
            cached.bytes += bytes;
        }
        while cached.bytes > self.capacity / 10
            && let Some((_, (_, freed))) = cached.pages.pop_lru()
        {
            cached.bytes -= freed;
        }
        contents.evict(self.capacity);
        Ok(page)
    }

    /// Removes the pages of a list of tombstones, which has `count` of them.
    pub(crate) fn remove_tombstone_pages(&self, list: CacheId, count: usize) {
        let cached = &mut self.contents.lock().tombstones;
        for number in 0..count {
            cached.bytes -= cached.pages.pop(&(list, number)).map_or(0, |(_, bytes)| bytes);
        }
    }

    /// Returns the bytes that all key indexes together may use.
    pub(crate) const fn key_index_capacity(&self) -> usize {
        self.capacity / 100 * KEY_INDEX_PERCENT
    }

    /// Returns whether a key index of this size fits beside the existing ones.
    pub(crate) fn has_key_index_room(&self, bytes: usize) -> bool {
        self.contents.lock().key_indexes.bytes() + bytes <= self.key_index_capacity()
    }

    /// Returns the slot of a key index, or `None` on a cache miss.
    pub(crate) fn find_key_index(&self, id: &IndexId) -> Option<Arc<IndexSlot>> {
        self.contents.lock().key_indexes.get(id)
    }

    /// Records that a lookup scans a run, because its key index does not fit.
    pub(crate) fn refuse_key_index(&self, id: IndexId) {
        self.contents.lock().key_indexes.refused.insert(id);
    }

    /// Returns the tables that have a run whose key index did not fit.
    pub(crate) fn unindexed_tables(&self) -> std::collections::BTreeSet<model::Suid> {
        self.contents.lock().key_indexes.refused.iter().map(|id| id.1).collect()
    }

    /// Makes room for a key index, and returns its slot. `bytes` must not exceed [`Self::key_index_capacity`].
    pub(crate) fn reserve_key_index(&self, id: IndexId, bytes: usize) -> Arc<IndexSlot> {
        let mut contents = self.contents.lock();
        let slot = contents.key_indexes.get_or_insert(id, bytes, self.key_index_capacity());
        contents.evict(self.capacity);
        slot
    }

    /// Returns the cached group (page) of block headers of `run` whose id range contains `id`, or `None` on a cache
    /// miss.
    pub(crate) fn find(&self, run: CacheId, id: BlockId) -> Option<Arc<HeaderPage>> {
        let mut contents = self.contents.lock();
        let (_, cached) = contents
            .pages
            .range_mut((run, id)..)
            .next()
            .filter(|(key, cached)| key.0 == run && cached.page.first <= id)?;
        cached.is_recent = true;
        Some(Arc::clone(&cached.page))
    }

    /// Caches `page`, a group of adjacent block headers. Cached pages that it covers completely are removed. Returns
    /// the number of bytes evicted to stay within the cache's budget.
    pub(crate) fn insert(&self, run: CacheId, page: Arc<HeaderPage>) -> usize {
        let mut contents = self.contents.lock();
        contents.remove_within(run, page.first, page.last);
        contents.remove((run, page.last));
        contents.page_bytes += page.bytes + PAGE_OVERHEAD;
        contents.pages.insert((run, page.last), CachedPage { page, is_recent: true });
        contents.evict(self.capacity)
    }
}

impl Contents {
    fn bytes(&self) -> usize {
        let decoded = self.versions.0.len() * VERSION_PAGE_BYTES + self.tombstones.bytes;
        self.page_bytes + self.reserved_bytes + self.key_indexes.bytes() + decoded
    }

    fn remove(&mut self, key: PageKey) {
        if let Some(cached) = self.pages.remove(&key) {
            self.page_bytes -= cached.page.bytes + PAGE_OVERHEAD;
        }
    }

    fn remove_within(&mut self, run: CacheId, first: BlockId, last: BlockId) {
        let within = self.pages.range((run, first)..=(run, last)).filter(|(_, cached)| cached.page.first >= first);
        for key in within.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.remove(key);
        }
    }

    /// Evicts pages until the cache fits in `capacity`. Returns the bytes that were freed.
    fn evict(&mut self, capacity: usize) -> usize {
        let before = self.page_bytes;
        while self.bytes() > capacity && !self.pages.is_empty() {
            let mut ahead = self.pages.range_mut(self.hand.unwrap_or((CacheId(0), BlockId::MIN))..);
            self.hand = ahead.find_map(|(key, cached)| (!std::mem::take(&mut cached.is_recent)).then_some(*key));
            if let Some(key) = self.hand {
                self.remove(key);
            }
        }
        before - self.page_bytes
    }
}

/// Memory that another cache, such as the last-value cache, borrows from the block header cache's budget. Dropping the
/// reservation gives it back.
pub(crate) struct CacheReservation {
    cache: Arc<HeaderCache>,
    bytes: usize,
}

impl CacheReservation {
    /// Creates an empty reservation.
    pub(crate) fn new(cache: &Arc<HeaderCache>) -> Self {
        Self { cache: Arc::clone(cache), bytes: 0 }
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the reservation to `bytes`. Returns false, and changes nothing, if all reservations together would
    /// exceed half of the budget.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        let mut contents = self.cache.contents.lock();
        let reserved = contents.reserved_bytes - self.bytes + bytes;
        let fits = reserved <= self.cache.capacity / 2;
        if fits {
            (contents.reserved_bytes, self.bytes) = (reserved, bytes);
            contents.evict(self.cache.capacity);
        }
        fits
    }
}

impl Drop for CacheReservation {
    fn drop(&mut self) {
        self.cache.contents.lock().reserved_bytes -= self.bytes;
    }
}
