//! An in-memory index that finds tables by the value of one tag.

use arrow::array::{Array, ArrayRef};

use crate::vnode::read::key_set::hash_rows;

/// The bits of an entry that hold the position of a table. The others hold a part of its tag's hash.
const POSITION_MASK: u32 = TagIndex::TABLES_MAX as u32 - 1;

/// The index of one tag for a group of tables. It takes four bytes for each table.
#[derive(Debug)]
pub(crate) struct TagIndex {
    /// An entry for each table whose tag is not NULL, in ascending order.
    entries: Box<[u32]>,
}

impl TagIndex {
    /// The maximum number of tables in one index.
    pub(crate) const TABLES_MAX: usize = 1 << 12;

    /// Indexes `values`, which holds the tag of each table.
    pub(crate) fn new(values: &ArrayRef) -> Self {
        assert!(values.len() <= Self::TABLES_MAX);
        let mut entries: Box<[u32]> = (hash_rows(std::slice::from_ref(values)).into_iter().enumerate())
            .filter(|(position, _)| values.is_valid(*position))
            .map(|(position, hash)| shorten_hash(hash) | position as u32)
            .collect();
        entries.sort_unstable();
        Self { entries }
    }

    /// Returns the memory of the index.
    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&*self.entries)
    }

    /// Returns the ascending positions of the tables whose tag may have one of `hashes`, or `None` if there are more
    /// than `limit` matches.
    pub(crate) fn find_candidates(&self, hashes: &[u64], limit: usize) -> Option<Vec<u32>> {
        let mut positions = Vec::new();
        for hash in hashes.iter().copied().map(shorten_hash) {
            let is_match = |entry: &&u32| **entry & !POSITION_MASK == hash;
            let entries = &self.entries[self.entries.partition_point(|entry| *entry < hash)..];
            let matches = entries.iter().take_while(is_match).take(limit + 1);
            positions.extend(matches.map(|entry| entry & POSITION_MASK));
            if positions.len() > limit {
                return None;
            }
        }
        positions.sort_unstable();
        positions.dedup();
        Some(positions)
    }
}

fn shorten_hash(hash: u64) -> u32 {
    (hash >> 32) as u32 & !POSITION_MASK
}
