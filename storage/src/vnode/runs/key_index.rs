//! Hash indexes on the key columns of plain tables, and their cache.
//!
//! An index covers one immutable run or memtable chunk. It is built at first use and never stored. It only proposes
//! rows, which may have been updated or deleted since, or have another key with the same hash.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use model::{ColumnId, DataType, Suid, TimeRange};
use parking_lot::Mutex;

use crate::vnode::runs::header_cache::CacheId;

/// The bytes charged for each cached index in addition to its entries.
const INDEX_OVERHEAD: usize = 256;

/// The indexed columns, with the types in which their values were hashed. Changing a type requires a new index.
pub(crate) type IndexColumns = Arc<[(ColumnId, DataType)]>;

/// Identifies the index of one relation in one run.
pub(crate) type IndexId = (CacheId, Suid, IndexColumns);

/// Holds an index once it is built. The builder holds the lock, so that concurrent lookups do not repeat its work.
pub(crate) type IndexSlot = Mutex<Option<Arc<KeyIndex>>>;

/// Maps the hashes of keys to row ids.
#[derive(Debug)]
pub(crate) struct KeyIndex {
    pub(crate) columns: IndexColumns,
    first_row_id: i64,
    /// The low bits of an entry, which hold the row id's offset from `first_row_id`. The other bits hold the hash.
    offset_mask: u64,
    entries: Vec<u64>,
    /// The rows that have only some of the key columns here. Their keys are unknown, so they are always proposed.
    partial_rows: Vec<i64>,
}

impl KeyIndex {
    /// Returns the memory that an index of `rows` rows needs, in bytes.
    pub(crate) const fn bytes_for(rows: usize) -> usize {
        rows * size_of::<u64>() + INDEX_OVERHEAD
    }

    /// Creates an empty index for up to `rows` rows whose ids are in `row_ids`.
    pub(crate) fn new(columns: IndexColumns, row_ids: TimeRange, rows: usize) -> Self {
        let offset_mask = u64::MAX >> (row_ids.max.abs_diff(row_ids.min) | 1).leading_zeros();
        let entries = Vec::with_capacity(rows);
        Self { columns, first_row_id: row_ids.min, offset_mask, entries, partial_rows: Vec::new() }
    }

    /// Adds a row. `hash` is `None` if the row has only some of the key columns.
    pub(crate) fn add(&mut self, row_id: i64, hash: Option<u64>) {
        match hash {
            Some(hash) => self.entries.push((hash & !self.offset_mask) | row_id.abs_diff(self.first_row_id)),
            None => self.partial_rows.push(row_id),
        }
    }

    /// Sorts the index for searching, after all rows have been added.
    pub(crate) fn finish(mut self) -> Arc<Self> {
        self.entries.sort_unstable();
        self.entries.dedup();
        self.entries.shrink_to_fit();
        self.partial_rows.shrink_to_fit();
        Arc::new(self)
    }

    /// Returns the ids of the rows whose keys may have one of `hashes`.
    pub(crate) fn find(&self, hashes: impl Iterator<Item = u64>) -> impl Iterator<Item = i64> {
        let entries = hashes.flat_map(|hash| {
            let (first, last) = (hash & !self.offset_mask, hash | self.offset_mask);
            let start = self.entries.partition_point(|entry| *entry < first);
            self.entries[start..].iter().take_while(move |entry| **entry <= last)
        });
        let row_ids = entries.map(|entry| self.first_row_id.wrapping_add_unsigned(entry & self.offset_mask));
        row_ids.chain(self.partial_rows.iter().copied())
    }
}

/// The indexes of a dnode's runs. The least recently used are evicted first.
#[derive(Default)]
pub(super) struct KeyIndexCache {
    indexes: HashMap<IndexId, CachedIndex>,
    /// The indexes that were needed but did not fit.
    pub(super) refused: HashSet<IndexId>,
    bytes: usize,
    /// The number of accesses so far, which serves as the clock for `last_used`.
    accesses: u64,
}

/// An index with its memory charge and the time of its last use.
struct CachedIndex {
    slot: Arc<IndexSlot>,
    bytes: usize,
    last_used: u64,
}

impl KeyIndexCache {
    /// Returns the memory of all indexes in bytes, including those that are being built.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the slot of a cached index, and marks it as used.
    pub(super) fn get(&mut self, id: &IndexId) -> Option<Arc<IndexSlot>> {
        self.accesses += 1;
        let cached = self.indexes.get_mut(id)?;
        cached.last_used = self.accesses;
        Some(Arc::clone(&cached.slot))
    }

    /// Returns the slot of an index. A new slot is charged `bytes`, and evicts others to stay within `capacity`.
    pub(super) fn get_or_insert(&mut self, id: IndexId, bytes: usize, capacity: usize) -> Arc<IndexSlot> {
        if let Some(slot) = self.get(&id) {
            return slot;
        }
        while self.bytes + bytes > capacity
            && let Some(oldest) = self.indexes.values().map(|cached| cached.last_used).min()
        {
            self.remove_if(|_, cached| cached.last_used == oldest);
        }
        let slot = Arc::default();
        self.refused.remove(&id);
        self.bytes += bytes;
        self.indexes.insert(id, CachedIndex { slot: Arc::clone(&slot), bytes, last_used: self.accesses });
        slot
    }

    /// Removes all indexes of a run.
    pub(super) fn remove_run(&mut self, run: CacheId) {
        self.remove_if(|id, _| id.0 == run);
        self.refused.retain(|id| id.0 != run);
    }

    fn remove_if(&mut self, matches: impl Fn(&IndexId, &CachedIndex) -> bool) {
        self.indexes.retain(|id, cached| !matches(id, cached));
        self.bytes = self.indexes.values().map(|cached| cached.bytes).sum();
    }
}
