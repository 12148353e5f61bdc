//! The memory that the tables of all vnodes of a dnode share, and the decision to move tables to pages.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use super::SeriesRegistry;
use super::tag_cache::EvictionQueue;
use crate::vnode::VnodeOptions;

/// The number of tables in memory for which their page is written, normally and when memory is short. The single table
/// of a plain or normal relation therefore stays in memory.
const RESIDENT_MIN: [usize; 2] = if cfg!(test) { [2, 2] } else { [256, 16] };

/// Counts the memory of identities, of names and tags outside pages, and of cached tag columns.
#[derive(Default)]
pub struct SeriesMemory {
    limit: u64,
    tables: AtomicU64,
    resident_bytes: AtomicU64,
    pub(super) cached_bytes: AtomicU64,
    pub(super) eviction: Mutex<EvictionQueue>,
}

impl SeriesMemory {
    pub(crate) fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { limit, ..Self::default() })
    }

    /// Returns the number of tables in all open vnodes.
    #[must_use]
    pub fn tables(&self) -> u64 {
        self.tables.load(Relaxed)
    }

    /// Returns the memory in use.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.tables() * model::cardinality::IDENTITY_BYTES
            + self.resident_bytes.load(Relaxed)
            + self.cached_bytes.load(Relaxed)
    }

    /// Returns the memory in use, without the new tables that count as memtables.
    pub(crate) fn lasting_bytes(&self) -> u64 {
        self.used_bytes().saturating_sub(self.resident_bytes.load(Relaxed).saturating_sub(self.resident_bytes_max()))
    }

    const fn resident_bytes_max(&self) -> u64 {
        self.limit / 10
    }

    /// Returns whether `bytes` more may be cached. The cache gets what is left, and at least an eighth.
    pub(super) fn can_cache(&self, bytes: u64) -> bool {
        self.lasting_bytes() + bytes <= self.limit || self.cached_bytes.load(Relaxed) + bytes <= self.limit / 8
    }

    /// Returns from how many tables in memory a part of this vnode gets a page, or `None` if the vnode needs no pages.
    pub(crate) fn paging_threshold(&self, registry: &SeriesRegistry, options: &VnodeOptions) -> Option<usize> {
        let is_short = self.resident_bytes.load(Relaxed) > self.resident_bytes_max();
        let is_large = registry.is_paged || registry.index.len() > options.unpaged_tables_max;
        (is_short || is_large).then_some(RESIDENT_MIN[usize::from(is_short)])
    }
}

/// The part of the [`SeriesMemory`] that one vnode uses. It is released when this is dropped.
pub(crate) struct SeriesUsage {
    memory: Arc<SeriesMemory>,
    tables: AtomicU64,
    resident_bytes: AtomicU64,
}

impl SeriesUsage {
    pub(crate) fn new(memory: &Arc<SeriesMemory>, registry: &SeriesRegistry) -> Self {
        let usage = Self { memory: Arc::clone(memory), tables: 0.into(), resident_bytes: 0.into() };
        usage.update(registry);
        usage
    }

    /// Records the present size of the registry, which the caller has locked.
    pub(crate) fn update(&self, registry: &SeriesRegistry) {
        self.set(registry.index.len() as u64, registry.resident_bytes as u64);
    }

    fn set(&self, tables: u64, bytes: u64) {
        self.memory.tables.fetch_add(tables.wrapping_sub(self.tables.swap(tables, Relaxed)), Relaxed);
        self.memory.resident_bytes.fetch_add(bytes.wrapping_sub(self.resident_bytes.swap(bytes, Relaxed)), Relaxed);
    }
}

impl Drop for SeriesUsage {
    fn drop(&mut self) {
        self.set(0, 0);
    }
}
