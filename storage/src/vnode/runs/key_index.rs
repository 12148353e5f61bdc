//! Indexes on the key columns of plain tables, and their cache.
//!
//! An index covers one immutable run or memtable chunk. It is built at first use and never stored. It maps a *code* of
//! each key to its row: a hash, or a number that keeps the order of the keys. It only proposes rows, which may have
//! been updated or deleted since, or have another key with the same code.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use lru::LruCache;
use model::{ColumnId, DataType, Suid};
use parking_lot::Mutex;

use crate::vnode::runs::header_cache::CacheId;
use crate::vnode::runs::key_scale::KeyScale;

/// The bytes charged for each cached index in addition to its entries.
const INDEX_OVERHEAD: usize = 256;

/// A row id that is further from the previous one starts a new stretch.
const ID_GAP_MAX: u64 = 1 << 20;

/// The indexed columns, with the types in which their values were hashed. Changing a type requires a new index.
pub(crate) type IndexColumns = Arc<[(ColumnId, DataType)]>;

/// The way in which an index turns keys into codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum IndexForm {
    Hashed,
    Ordered,
    /// Ordered, after ASCII letters were made lowercase.
    Folded,
}

/// Identifies the index of one relation in one run.
pub(crate) type IndexId = (CacheId, Suid, IndexColumns, IndexForm);

/// Holds an index once it is built. The builder holds the lock, so that concurrent lookups do not repeat its work.
pub(crate) type IndexSlot = Mutex<Option<Arc<KeyIndex>>>;

/// Maps the codes of keys to row ids.
#[derive(Debug)]
pub(crate) struct KeyIndex {
    pub(crate) columns: IndexColumns,
    /// Gives the codes of an ordered index. A hashed one has an empty scale.
    pub(crate) scale: KeyScale,
    /// The first offset and the first id of each stretch of nearby row ids. Offsets skip the gaps between stretches.
    stretches: Vec<(u64, i64)>,
    /// The offset of each entry, until the index is finished.
    offsets: Vec<u64>,
    /// The low bits of an entry, which hold the row's offset. The other bits hold the code.
    offset_mask: u64,
    entries: Vec<u64>,
    /// The rows without a code, such as those that have only some of the key columns here. They are always proposed.
    pub(crate) partial_rows: Vec<i64>,
}

impl KeyIndex {
    /// Returns the memory that an index of `rows` rows needs, in bytes.
    pub(crate) const fn bytes_for(rows: usize) -> usize {
        rows * size_of::<u64>() + INDEX_OVERHEAD
    }

    /// Creates an empty index for up to `rows` rows.
    pub(crate) fn new(columns: IndexColumns, rows: usize) -> Self {
        let [offsets, entries] = [rows; 2].map(Vec::with_capacity);
        let scale = KeyScale::default();
        Self { columns, scale, stretches: Vec::new(), offsets, offset_mask: 0, entries, partial_rows: Vec::new() }
    }

    /// Adds a row. `code` is `None` if its key is unknown.
    pub(crate) fn add(&mut self, row_id: i64, code: Option<u64>) {
        let Some(code) = code else { return self.partial_rows.push(row_id) };
        let last = self.offsets.last().copied().unwrap_or(0);
        let continued =
            self.stretches.last().and_then(|(offset, id)| offset.checked_add_signed(row_id.checked_sub(*id)?));
        let offset = continued.filter(|offset| (last..last + ID_GAP_MAX).contains(offset)).unwrap_or_else(|| {
            self.stretches.push((last + 1, row_id));
            last + 1
        });
        self.offsets.push(offset);
        self.entries.push(code);
    }

    /// Sorts the index for searching, after all rows have been added.
    pub(crate) fn finish(mut self) -> Arc<Self> {
        self.offset_mask = u64::MAX >> self.offsets.last().unwrap_or(&1).leading_zeros();
        for (entry, offset) in self.entries.iter_mut().zip(std::mem::take(&mut self.offsets)) {
            *entry = (*entry & !self.offset_mask) | offset;
        }
        self.entries.sort_unstable();
        self.entries.dedup();
        self.entries.shrink_to_fit();
        self.partial_rows.shrink_to_fit();
        Arc::new(self)
    }

    /// Returns the ids of the rows whose keys may have one of `hashes`.
    pub(crate) fn find(&self, hashes: impl Iterator<Item = u64>) -> impl Iterator<Item = i64> {
        let entries = hashes.flat_map(|hash| self.find_entries(&self.widen(hash, hash)));
        entries.map(|entry| self.read_row_id(*entry)).chain(self.partial_rows.iter().copied())
    }

    /// Extends a range of codes by those that the entries cannot tell from its ends.
    pub(crate) const fn widen(&self, min: u64, max: u64) -> RangeInclusive<u64> {
        (min & !self.offset_mask)..=(max | self.offset_mask)
    }

    /// Returns the entries in a widened range of codes, in ascending order. An entry is itself such a code.
    pub(crate) fn find_entries<'a>(&'a self, codes: &RangeInclusive<u64>) -> &'a [u64] {
        let rest = &self.entries[self.entries.partition_point(|entry| entry < codes.start())..];
        &rest[..rest.partition_point(|entry| entry <= codes.end())]
    }

    /// Returns the id of the row that an entry proposes.
    pub(crate) fn read_row_id(&self, entry: u64) -> i64 {
        let offset = entry & self.offset_mask;
        let (start, id) = self.stretches[self.stretches.partition_point(|(start, _)| *start <= offset) - 1];
        id.wrapping_add_unsigned(offset - start)
    }
}

/// The indexes of a dnode's runs. The least recently used are evicted first.
pub(super) struct KeyIndexCache {
    indexes: LruCache<IndexId, CachedIndex>,
    /// The indexes that were needed but did not fit.
    pub(super) refused: HashSet<IndexId>,
    bytes: usize,
}

impl Default for KeyIndexCache {
    fn default() -> Self {
        Self { indexes: LruCache::unbounded(), refused: HashSet::new(), bytes: 0 }
    }
}

/// An index with its memory charge.
struct CachedIndex {
    slot: Arc<IndexSlot>,
    bytes: usize,
}

impl KeyIndexCache {
    /// Returns the memory of all indexes in bytes, including those that are being built.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the slot of a cached index, and marks it as used.
    pub(super) fn get(&mut self, id: &IndexId) -> Option<Arc<IndexSlot>> {
        self.indexes.get(id).map(|cached| Arc::clone(&cached.slot))
    }

    /// Returns the slot of an index. A new slot is charged `bytes`, and evicts others to stay within `capacity`.
    pub(super) fn get_or_insert(&mut self, id: IndexId, bytes: usize, capacity: usize) -> Arc<IndexSlot> {
        if let Some(slot) = self.get(&id) {
            return slot;
        }
        while self.bytes + bytes > capacity
            && let Some((_, oldest)) = self.indexes.pop_lru()
        {
            self.bytes -= oldest.bytes;
        }
        let slot = Arc::default();
        self.refused.remove(&id);
        self.bytes += bytes;
        self.indexes.put(id, CachedIndex { slot: Arc::clone(&slot), bytes });
        slot
    }

    /// Removes all indexes of a run.
    pub(super) fn remove_run(&mut self, run: CacheId) {
        let ids: Vec<IndexId> = self.indexes.iter().map(|(id, _)| id).filter(|id| id.0 == run).cloned().collect();
        self.bytes -= ids.iter().filter_map(|id| self.indexes.pop(id)).map(|cached| cached.bytes).sum::<usize>();
        self.refused.retain(|id| id.0 != run);
    }
}
