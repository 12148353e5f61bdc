//! Caches the tag columns and tag indexes of each part, within the dnode's [`SeriesMemory`].

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use arrow::array::ArrayRef;
use parking_lot::Mutex;

use super::TableAttribute;
use super::memory::SeriesMemory;
use crate::halt::Halt;
use crate::vnode::read::tag_index::TagIndex;

/// A full cache admits one in this many columns, so that a large scan replaces only a part of it. Indexes are small,
/// and always admitted.
const ADMISSION_INTERVAL: u64 = 8;

/// The cached data of one part. A part that changes gets a new cache, which frees the old one.
#[derive(Default)]
pub(super) struct PartCache {
    columns: Entries<ArrayRef>,
    indexes: Entries<Arc<TagIndex>>,
}

type Entries<T> = Mutex<Vec<(TableAttribute, T, Reservation)>>;

/// The cached entries of a dnode, oldest first: the part, the attribute, and whether the entry is an index.
#[derive(Default)]
pub(super) struct EvictionQueue {
    entries: VecDeque<(Weak<PartCache>, TableAttribute, bool)>,
    misses: u64,
}

/// The bytes of one entry.
struct Reservation(Arc<SeriesMemory>, u64);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.cached_bytes.fetch_sub(self.1, Relaxed);
    }
}

impl PartCache {
    /// Returns a cached column, or else builds it without holding a lock.
    pub(super) fn column(
        self: &Arc<Self>,
        attribute: &TableAttribute,
        memory: &Arc<SeriesMemory>,
        build: impl FnOnce() -> Result<ArrayRef, Halt>,
    ) -> Result<ArrayRef, Halt> {
        let reserve = |column: &ArrayRef| self.reserve(memory, attribute, false, column.get_array_memory_size() as u64);
        get_or_build(&self.columns, attribute, build, reserve)
    }

    /// Does the same for an index.
    pub(super) fn index(
        self: &Arc<Self>,
        tag: &TableAttribute,
        memory: &Arc<SeriesMemory>,
        build: impl FnOnce() -> Result<Arc<TagIndex>, Halt>,
    ) -> Result<Arc<TagIndex>, Halt> {
        get_or_build(&self.indexes, tag, build, |index| self.reserve(memory, tag, true, index.bytes() as u64))
    }

    fn reserve(
        self: &Arc<Self>,
        memory: &Arc<SeriesMemory>,
        attribute: &TableAttribute,
        is_index: bool,
        bytes: u64,
    ) -> Option<Reservation> {
        let mut queue = memory.eviction.lock();
        queue.misses += 1;
        if !(memory.can_cache(bytes) || is_index || queue.misses.is_multiple_of(ADMISSION_INTERVAL)) {
            return None;
        }
        queue.make_room(memory, bytes)?;
        let entries = &mut queue.entries;
        if entries.len() == entries.capacity() {
            entries.retain(|(part, ..)| part.strong_count() > 0);
            entries.reserve(entries.len());
        }
        entries.push_back((Arc::downgrade(self), attribute.clone(), is_index));
        memory.cached_bytes.fetch_add(bytes, Relaxed);
        Some(Reservation(Arc::clone(memory), bytes))
    }
}

impl EvictionQueue {
    /// Evicts entries until `bytes` more fit. Returns `None` if they never do.
    fn make_room(&mut self, memory: &SeriesMemory, bytes: u64) -> Option<()> {
        while !memory.can_cache(bytes) {
            let (part, attribute, is_index) = self.entries.pop_front()?;
            match part.upgrade() {
                Some(part) if is_index => part.indexes.lock().retain(|(other, ..)| *other != attribute),
                Some(part) => part.columns.lock().retain(|(other, ..)| *other != attribute),
                None => {}
            }
        }
        Some(())
    }
}

impl SeriesMemory {
    /// Evicts what no longer fits because there are more tables.
    pub(crate) fn trim_cache(&self) {
        self.eviction.lock().make_room(self, 0);
    }
}

fn get_or_build<T: Clone>(
    entries: &Entries<T>,
    attribute: &TableAttribute,
    build: impl FnOnce() -> Result<T, Halt>,
    reserve: impl FnOnce(&T) -> Option<Reservation>,
) -> Result<T, Halt> {
    if let Some((_, cached, _)) = entries.lock().iter().find(|(other, ..)| other == attribute) {
        return Ok(cached.clone());
    }
    let built = build()?;
    if let Some(reservation) = reserve(&built) {
        let mut entries = entries.lock();
        entries.retain(|(other, ..)| other != attribute);
        entries.push((attribute.clone(), built.clone(), reservation));
    }
    Ok(built)
}
