//! A fast hasher for maps that are accessed for every row: names to series, sids to series, and names within a batch.
//!
//! Clients choose the names, so the hash has a random seed. Nothing may depend on the order of a map's entries.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;

/// A hash map with a fast hasher, for hot paths.
pub type FastMap<K, V> = HashMap<K, V, FastHashState>;

/// Builds hashers that share the seed of the process. foldhash's own seed comes from addresses, which the simulation
/// could not repeat.
#[derive(Clone, Copy, Debug)]
pub struct FastHashState(&'static (u64, SharedSeed));

impl Default for FastHashState {
    fn default() -> Self {
        static SEED: LazyLock<(u64, SharedSeed)> = LazyLock::new(|| {
            let random = RandomState::new();
            (random.hash_one(0), SharedSeed::from_u64(random.hash_one(1)))
        });
        Self(&SEED)
    }
}

impl BuildHasher for FastHashState {
    type Hasher = FoldHasher<'static>;

    #[inline]
    fn build_hasher(&self) -> Self::Hasher {
        FoldHasher::with_seed(self.0.0, &self.0.1)
    }
}
