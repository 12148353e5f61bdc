//! The dnode's cache of the aggregate states of whole time windows.
//!
//! Writers do nothing for it. An entry describes the view that it was computed from, and a later query finds the
//! windows that have changed since by the versions of their rows. [`super::refresh`] reads and replaces the entries.

use std::sync::Arc;

use lru::LruCache;
use model::aggregate::Windows;
use model::{ColumnId, TimeRange};
use parking_lot::Mutex;

use super::group_batch::GroupBatch;
use crate::halt::Halt;
use crate::vnode::bounds::read_integers;
use crate::vnode::read::scan::ScanInput;
use crate::vnode::read::segment::{ScanSpec, SeriesFilter};
use crate::vnode::runs::header_cache::{CacheId, CacheReservation, HeaderCache};
use crate::vnode::runs::run::Run;

/// The bytes charged for an entry beside its key and its states.
const ENTRY_OVERHEAD: usize = 4096;

/// The most separate ranges that are reused. Each gap between them decodes a part of each series.
const RANGES_MAX: usize = if cfg!(test) { 3 } else { 64 };

/// The states of one request, for any time range.
pub(super) struct CacheEntry {
    pub(super) origin: ViewStamp,
    /// The windows that were read, also those without rows. The ranges ascend.
    pub(super) covered: Vec<TimeRange>,
    pub(super) groups: GroupBatch,
    /// The number of recent queries, and the range that they have needed.
    pub(super) usage: (usize, TimeRange),
}

/// The facts about a view by which later changes are recognized.
#[derive(Clone, Copy)]
pub(super) struct ViewStamp {
    pub(super) clock: u64,
    horizon: u64,
    deletes: u64,
    next_sid: u32,
    series: usize,
}

impl ViewStamp {
    pub(super) fn new(input: &ScanInput) -> Self {
        let view = &input.view;
        Self {
            clock: view.clock,
            horizon: view.horizon,
            deletes: view.deletes,
            next_sid: view.next_sid,
            series: input.count_series(&input.series),
        }
    }
}

impl CacheEntry {
    /// Returns the covered windows that have the same rows in `input`, which must not be older than the entry. A plain
    /// table has its times in the column `time`.
    pub(super) fn find_unchanged(
        &self,
        input: &ScanInput,
        windows: &Windows,
        time: Option<ColumnId>,
    ) -> Result<Vec<TimeRange>, Halt> {
        let view = &input.view;
        let ViewStamp { horizon, deletes, next_sid, series, .. } = self.origin;

        // Versions reveal only written rows, so nothing can be reused after a delete or the loss of a table.
        let has_lost_tables =
            matches!(&input.series, SeriesFilter::Set(sids) if sids.partition_point(|sid| *sid < next_sid) != series);
        if self.covered.is_empty() || has_lost_tables || view.deletes != deletes || view.horizon < horizon {
            return Ok(Vec::new());
        }

        let range = self.covered.iter().copied().fold(TimeRange::NONE, TimeRange::hull);
        let spec = ScanSpec {
            series: input.series.clone(),
            ..ScanSpec::for_keys(if time.is_some() { TimeRange::ALL } else { range })
        };
        let widen_to_windows =
            |keys: TimeRange| TimeRange { min: windows.bounds_of(keys.min).0, max: windows.bounds_of(keys.max).1 };

        // Rows above the entry's horizon are new. In the memtable, each marks its own window.
        let mut changed: Vec<TimeRange> = Vec::new();
        for chunk in
            view.chunks.iter().filter(|chunk| chunk.version_max > horizon && chunk.key_range.overlaps(spec.range))
        {
            // A NULL can only mark a window needlessly.
            let times = chunk.columns.iter().find(|column| Some(column.id) == time).and_then(read_integers);
            for (row, &key) in times.as_ref().map_or(&chunk.keys[..], |times| times.values()).iter().enumerate() {
                if range.contains(key)
                    && !changed.last().is_some_and(|last| last.contains(key))
                    && chunk.versions.get(row) > horizon
                    && spec.series.contains(chunk.sids[row])
                {
                    changed.push(widen_to_windows(TimeRange { min: key, max: key }));
                }
            }
        }

        // In a run, a block with new rows marks all the windows that it spans.
        let find_times = |run: &Run| time.map_or(run.header.key_range, |time| run.value_range(view.suid, time));
        for run in view.runs.iter().filter(|run| run.header.version_max > horizon && find_times(run).overlaps(range)) {
            // The query may not cover this run, and must then work while cold storage is down.
            if run.cold().is_some() {
                changed.push(widen_to_windows(find_times(run).intersect(range)));
                continue;
            }
            let blocks = view
                .run_headers(run, &spec, time.into_iter())?
                .into_iter()
                .filter(|block| block.header.version_max > horizon);
            let times =
                blocks.map(|block| time.map_or(block.keys(), |time| block.header.find_bounds(time).0).intersect(range));
            changed.extend(times.filter(|times| !times.is_empty()).map(widen_to_windows));
        }

        // Keep only the longest ranges.
        let mut unchanged = subtract_ranges(&self.covered, changed);
        unchanged.sort_unstable_by_key(|range| std::cmp::Reverse(range.max.abs_diff(range.min)));
        unchanged.truncate(RANGES_MAX);
        unchanged.sort_unstable_by_key(|range| range.min);
        Ok(unchanged)
    }
}

/// Returns the parts of the ascending `ranges` that are in none of `removed`.
pub(super) fn subtract_ranges(ranges: &[TimeRange], mut removed: Vec<TimeRange>) -> Vec<TimeRange> {
    removed.sort_unstable_by_key(|range| range.min);
    removed.dedup();
    let mut parts = Vec::new();
    for mut rest in ranges.iter().copied() {
        for gap in &removed {
            if gap.overlaps(rest) {
                parts.extend((rest.min < gap.min).then(|| TimeRange { max: gap.min - 1, ..rest }));
                rest = gap.max.checked_add(1).map_or(TimeRange::NONE, |min| TimeRange { min, ..rest });
            }
        }
        parts.extend((!rest.is_empty()).then_some(rest));
    }
    parts
}

/// A vnode, and the encoded request without its time range.
pub(super) type EntryKey = (CacheId, Vec<u8>);

/// The entries of all vnodes. They take at most a quarter of the budget for block headers.
pub(crate) struct WindowCache {
    headers: Arc<HeaderCache>,
    contents: Mutex<Contents>,
}

struct Contents {
    entries: LruCache<EntryKey, (Arc<CacheEntry>, CacheReservation)>,
    bytes: usize,
}

impl Contents {
    fn remove(&mut self, key: &EntryKey) {
        self.bytes -= self.entries.pop(key).map_or(0, |(_, memory)| memory.bytes());
    }
}

impl WindowCache {
    pub(crate) fn new(headers: &Arc<HeaderCache>) -> Arc<Self> {
        Arc::new(Self {
            headers: Arc::clone(headers),
            contents: Mutex::new(Contents { entries: LruCache::unbounded(), bytes: 0 }),
        })
    }

    pub(super) fn capacity(&self) -> usize {
        self.headers.capacity() / 4
    }

    pub(super) fn reserve(&self) -> CacheReservation {
        CacheReservation::new(&self.headers)
    }

    pub(super) fn find(&self, key: &EntryKey) -> Option<Arc<CacheEntry>> {
        self.contents.lock().entries.get(key).map(|(entry, _)| Arc::clone(entry))
    }

    /// Stores an entry, unless there is a newer one or no room. Evicts those that were used least recently.
    pub(super) fn insert(&self, key: EntryKey, entry: CacheEntry) {
        let bytes = ENTRY_OVERHEAD + key.1.len() + entry.groups.bytes();
        let mut memory = self.reserve();
        let mut contents = self.contents.lock();
        if contents.entries.peek(&key).is_some_and(|(known, _)| known.origin.clock > entry.origin.clock) {
            return;
        }
        contents.remove(&key);
        if bytes > self.capacity() {
            return;
        }
        while contents.bytes + bytes > self.capacity() || !memory.resize(bytes) {
            let Some((_, (_, oldest))) = contents.entries.pop_lru() else { return };
            contents.bytes -= oldest.bytes();
        }
        contents.bytes += bytes;
        contents.entries.put(key, (Arc::new(entry), memory));
    }
}

/// One open vnode's part of the cache. After a restore, a split or a snapshot, it is empty.
pub(crate) struct VnodeWindows {
    pub(super) cache: Arc<WindowCache>,
    pub(super) id: CacheId,
}

impl VnodeWindows {
    pub(crate) fn new(cache: &Arc<WindowCache>) -> Self {
        Self { cache: Arc::clone(cache), id: cache.headers.allocate_id() }
    }
}

impl Drop for VnodeWindows {
    fn drop(&mut self) {
        let mut contents = self.cache.contents.lock();
        let keys: Vec<_> =
            contents.entries.iter().map(|(key, _)| key).filter(|key| key.0 == self.id).cloned().collect();
        keys.iter().for_each(|key| contents.remove(key));
    }
}
