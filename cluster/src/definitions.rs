//! Tracks whether this dnode's catalog lacks DDL that a client may have seen acknowledged.

use std::sync::atomic::{AtomicU64, Ordering};

/// The newest change of definitions or rights that this dnode has heard of.
///
/// The catalog's own index would not do, because tokens and serial numbers advance it all the time.
#[derive(Default)]
pub(crate) struct DefinitionNews {
    /// The highest log index that any dnode has announced for such a change.
    announced: AtomicU64,
    /// The value that `announced` had before the last refresh of the catalog. After a forced quorum recovery, the log
    /// may never reach an announced index, and this is what ends the wait for it.
    settled: AtomicU64,
}

impl DefinitionNews {
    pub(crate) fn announced_index(&self) -> u64 {
        self.announced.load(Ordering::Acquire)
    }

    pub(crate) fn announce(&self, index: u64) {
        self.announced.fetch_max(index, Ordering::AcqRel);
    }

    /// Records that the catalog was refreshed after `index` had been announced.
    pub(crate) fn settle(&self, index: u64) {
        self.settled.fetch_max(index, Ordering::AcqRel);
    }

    /// Returns whether a catalog with this index may lack an announced change.
    pub(crate) fn is_newer_than(&self, catalog_index: u64) -> bool {
        self.announced_index() > catalog_index.max(self.settled.load(Ordering::Acquire))
    }
}
