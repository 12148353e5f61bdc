//! The dnode's cache of decoded block headers, organised in pages of adjacent blocks.
//!
//! A page holds all blocks in a range of block ids. Pages have no fixed boundaries, so a lookup of one device loads
//! only that device's headers. Eviction uses the clock algorithm. The key indexes of runs, their
//! dictionaries of versions, the pages of tombstones and the decoded vectors of lookups share the budget.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use model::ColumnId;
use parking_lot::Mutex;

use crate::vnode::keys::BlockId;
use crate::vnode::read::segment::Cells;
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
/// The percentage that decoded vectors may use. They are the first to go when the cache is full.
const VECTOR_PERCENT: usize = 40;

/// A part of a block that is decoded as a whole.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum VectorId {
    Keys,
    Versions,
    /// The vector of a column that starts with this row.
    Cells(ColumnId, usize),
}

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
    /// The pages of dictionaries of versions, by run and page number.
    versions: SizedLru<(CacheId, u64), Arc<[u64]>>,
    /// The pages of tombstones, by list and page number.
    tombstones: SizedLru<(CacheId, usize), Arc<[DeletedRow]>>,
    vectors: SizedLru<(CacheId, BlockId, VectorId), Cells>,
    /// The clock hand, which points to the page that was evicted last.
    hand: Option<PageKey>,
}

/// Decoded values with their sizes in bytes.
struct SizedLru<K, V> {
    values: lru::LruCache<K, (V, usize)>,
    bytes: usize,
}

impl<K: Hash + Eq, V> Default for SizedLru<K, V> {
    fn default() -> Self {
        Self { values: lru::LruCache::unbounded(), bytes: 0 }
    }
}

impl<K: Hash + Eq + Copy, V: Clone> SizedLru<K, V> {
    fn get(&mut self, key: &K) -> Option<V> {
        self.values.get(key).map(|(value, _)| value.clone())
    }

    fn insert(&mut self, key: K, value: V, bytes: usize, capacity: usize) {
        self.remove(&key);
        self.values.put(key, (value, bytes));
        self.bytes += bytes;
        self.shrink_to(capacity);
    }

    /// Evicts the least recently used values until the rest fit in `capacity`.
    fn shrink_to(&mut self, capacity: usize) {
        while self.bytes > capacity
            && let Some((_, (_, freed))) = self.values.pop_lru()
        {
            self.bytes -= freed;
        }
    }

    fn remove(&mut self, key: &K) {
        self.bytes -= self.values.pop(key).map_or(0, |(_, bytes)| bytes);
    }

    fn remove_where(&mut self, is_removed: impl Fn(&K) -> bool) {
        let keys: Vec<K> = self.values.iter().map(|(key, _)| *key).filter(is_removed).collect();
        keys.iter().for_each(|key| self.remove(key));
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

    /// Removes all that the cache has of a run.
    pub(crate) fn remove_run(&self, run: CacheId) {
        let mut contents = self.contents.lock();
        contents.remove_within(run, BlockId::MIN, BlockId::MAX);
        contents.key_indexes.remove_run(run);
        contents.versions.remove_where(|key| key.0 == run);
        contents.vectors.remove_where(|key| key.0 == run);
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
        if let Some(page) = self.contents.lock().versions.get(&(run, number)) {
            return Ok(page);
        }
        let page: Arc<[u64]> = load()?.into();
        let mut contents = self.contents.lock();
        contents.versions.insert((run, number), Arc::clone(&page), VERSION_PAGE_BYTES, self.capacity / 10);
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
        if let Some(page) = self.contents.lock().tombstones.get(&(list, number)) {
            return Ok(page);
        }
        let page: Arc<[DeletedRow]> = load()?.into();
        let bytes = page.iter().map(DeletedRow::bytes).sum::<usize>() + PAGE_OVERHEAD;

        let mut contents = self.contents.lock();
        contents.tombstones.insert((list, number), Arc::clone(&page), bytes, self.capacity / 10);
        contents.evict(self.capacity);
        Ok(page)
    }

    /// Removes the pages of a list of tombstones, which has `count` of them.
    pub(crate) fn remove_tombstone_pages(&self, list: CacheId, count: usize) {
        let cached = &mut self.contents.lock().tombstones;
        (0..count).for_each(|number| cached.remove(&(list, number)));
    }

    /// Returns a decoded vector of a block, which `load` reads on a cache miss.
    pub(crate) fn find_vector<E>(
        &self,
        run: CacheId,
        block: BlockId,
        vector: VectorId,
        load: impl FnOnce() -> Result<Cells, E>,
    ) -> Result<Cells, E> {
        if let Some(cells) = self.contents.lock().vectors.get(&(run, block, vector)) {
            return Ok(cells);
        }
        let cells = load()?;
        let bytes = cells.values.get_array_memory_size() + cells.values.len() / 8 + PAGE_OVERHEAD;
        let mut contents = self.contents.lock();
        contents.vectors.insert((run, block, vector), cells.clone(), bytes, self.capacity / 100 * VECTOR_PERCENT);
        contents.evict(self.capacity);
        Ok(cells)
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
        let decoded = self.versions.bytes + self.tombstones.bytes + self.vectors.bytes;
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

    /// Evicts vectors and then pages until the cache fits in `capacity`. Returns the bytes of those pages.
    fn evict(&mut self, capacity: usize) -> usize {
        self.vectors.shrink_to(capacity.saturating_sub(self.bytes() - self.vectors.bytes));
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
