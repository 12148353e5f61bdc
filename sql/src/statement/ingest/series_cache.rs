//! Remembers the child tables of series that were written before, so that their tags need not be decoded or sent again.

use std::hash::{BuildHasher, Hash, RandomState};

use model::fast_hash::FastMap;
use model::{Name, Suid};
use parking_lot::Mutex;
use siphasher::sip128::SipHasher13;

const SHARDS: usize = 16;
/// The approximate memory of one entry, including its name and the free slots of the hash table.
const ENTRY_BYTES: usize = 200;
/// A full shard evicts one in so many entries.
const EVICTION_STRIDE: usize = 8;

/// The child table of a series. It says nothing about privileges, and the table may have been dropped since.
#[derive(Clone)]
pub(crate) struct CachedSeries {
    pub(crate) suid: Suid,
    /// The version of the relation for which the entry holds.
    pub(crate) version: u32,
    pub(crate) child: Name,
}

/// Maps the hashes of series keys to child tables.
pub(crate) struct SeriesCache {
    shards: [Mutex<FastMap<u128, CachedSeries>>; SHARDS],
    shard_entries_max: usize,
    secret: RandomState,
}

impl SeriesCache {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { shards: Default::default(), shard_entries_max: bytes / ENTRY_BYTES / SHARDS, secret: RandomState::new() }
    }

    /// Returns the hasher for the series keys of one `scope`. It has a secret key, so clients cannot cause collisions.
    pub(crate) fn hasher(&self, scope: &impl Hash) -> SipHasher13 {
        SipHasher13::new_with_keys(self.secret.hash_one((0, scope)), self.secret.hash_one((1, scope)))
    }

    pub(crate) fn get(&self, hash: u128) -> Option<CachedSeries> {
        self.shards[hash as usize % SHARDS].lock().get(&hash).cloned()
    }

    pub(crate) fn insert(&self, hash: u128, series: CachedSeries) {
        let mut shard = self.shards[hash as usize % SHARDS].lock();
        if shard.len() >= self.shard_entries_max {
            // Collectors send their series in a cycle, in which evicting the oldest would leave no hits at all.
            let mut visited = 0;
            shard.retain(|_, _| {
                visited += 1;
                visited % EVICTION_STRIDE != 1
            });
        }
        shard.insert(hash, series);
    }
}
