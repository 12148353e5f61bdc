//! Answers an aggregate request from the cache of windows and a scan of the rest, and caches what the scan finds.
//!
//! Start reading at [`Refresh::plan`].

use std::sync::Arc;

use arrow::array::RecordBatch;
use model::TimeRange;
use model::aggregate::{AggregateRequest, CACHE_HITS, Windows};
use model::scan::{ColumnFilter, RowsRequest, ValueTest};
use parking_lot::Mutex;

use super::Aggregation;
use super::group_batch::GroupBatch;
use super::output::GROUPS_MAX;
use super::window_cache::{CacheEntry, EntryKey, ViewStamp, VnodeWindows, WindowCache, subtract_ranges};
use crate::halt::Halt;
use crate::vnode::Batches;
use crate::vnode::read::parts::decodes_many_rows;
use crate::vnode::read::scan::{ScanInput, TableLookup};
use crate::vnode::runs::header_cache::CacheReservation;

/// A request for fewer rows is not cached.
const ROWS_MIN: u64 = if cfg!(test) { 1 } else { 20_000 };

/// Nor is one with fewer rows for each state.
const ROWS_PER_STATE_MIN: u64 = if cfg!(test) { 0 } else { 20 };

/// The most windows into which a request without any is divided.
const GRID_WINDOWS: u64 = if cfg!(test) { 8 } else { 64 };

/// After this many queries, an entry loses the windows that none of them needed.
const TRIM_INTERVAL: usize = if cfg!(test) { 5 } else { 64 };

/// The times that are cached, and the longest window. Within these limits, no border of a window overflows.
const CACHED_TIMES: TimeRange = TimeRange { min: i64::MIN / 2, max: i64::MAX / 2 };
const WINDOW_MAX: i64 = i64::MAX / 8;

/// One execution of a cacheable request.
pub(crate) struct Refresh {
    cache: Arc<WindowCache>,
    key: EntryKey,
    origin: ViewStamp,
    request: AggregateRequest,
    /// The request with the windows of the entry.
    windowed: AggregateRequest,
    /// The windows that the request's range does not cut.
    whole: TimeRange,
    previous: Option<Arc<CacheEntry>>,
    /// The windows of `previous` that are still valid.
    unchanged: Vec<TimeRange>,
    states_max: usize,
    /// `None` once the states have proved too many.
    scanned: Mutex<Option<ScannedGroups>>,
}

struct ScannedGroups {
    batches: Vec<GroupBatch>,
    memory: CacheReservation,
    open_parts: usize,
}

impl Refresh {
    /// Restricts `input` to the time ranges that the cache lacks. Returns `None` if the request bypasses the cache.
    pub(crate) fn plan(
        vnode: &VnodeWindows,
        input: &mut ScanInput,
        request: &AggregateRequest,
    ) -> Result<Option<RefreshPart>, Halt> {
        let Some((windows, states_max)) = choose_windows(input, request) else { return Ok(None) };
        let range = find_cached_times(request);
        let time = request.options.time;
        let whole =
            TimeRange { min: windows.bounds_of(range.min - 1).1 + 1, max: windows.bounds_of(range.max + 1).0 - 1 };

        let cache = Arc::clone(&vnode.cache);
        let key = (vnode.id, encode_key(input, request, &windows));
        let origin = ViewStamp::new(input);
        let previous = cache.find(&key);
        let unchanged = match &previous {
            _ if whole.is_empty() => return Ok(None),
            // An entry that is newer than this view may include rows that the query must not see.
            Some(entry) if entry.origin.clock > origin.clock => return Ok(None),
            Some(entry) => entry.find_unchanged(input, &windows, time.map(|time| time.id))?,
            // Block headers cannot answer the added windows, so only a request that is repeated gets them.
            None if request.windows.is_none() => {
                cache.insert(
                    key,
                    CacheEntry { origin, covered: Vec::new(), groups: GroupBatch::default(), usage: (0, whole) },
                );
                return Ok(None);
            }
            None => Vec::new(),
        };

        // A time series skips the cached windows by key. For a plain table, `RefreshPart::scan` adds a condition.
        if time.is_none() {
            input.ranges = Some(
                subtract_ranges(&[request.rows.range], unchanged.iter().map(|range| range.intersect(whole)).collect())
                    .into(),
            );
        }

        let scanned = Mutex::new(Some(ScannedGroups { batches: Vec::new(), memory: cache.reserve(), open_parts: 1 }));
        let windowed = AggregateRequest { windows: Some(windows), ..request.clone() };
        Ok(Some(RefreshPart(Arc::new(Self {
            cache,
            key,
            origin,
            request: request.clone(),
            windowed,
            whole,
            previous,
            unchanged,
            states_max,
            scanned,
        }))))
    }

    /// Returns the valid groups of the previous entry that are in `range`.
    fn select_unchanged(&self, range: TimeRange) -> GroupBatch {
        let is_unchanged = |start: i64| {
            self.unchanged
                .get(self.unchanged.partition_point(|range| range.max < start))
                .is_some_and(|range| range.min <= start)
        };
        self.previous
            .as_ref()
            .map(|entry| entry.groups.select_windows(|start| range.contains(start) && is_unchanged(start)))
            .unwrap_or_default()
    }

    fn build_result(&self, groups: GroupBatch, tables: &TableLookup) -> Result<RecordBatch, Halt> {
        let groups = if self.request.windows.is_none() { groups.merge(&self.request) } else { groups };
        groups.into_result(&self.request, tables)
    }

    fn store(&self, scanned: Vec<GroupBatch>) {
        let (queries, needed) =
            self.previous.as_ref().map_or((0, self.whole), |entry| (entry.usage.0 + 1, entry.usage.1.hull(self.whole)));
        let (kept, usage) =
            if queries < TRIM_INTERVAL { (TimeRange::ALL, (queries, needed)) } else { (needed, (0, self.whole)) };
        // The view of a plain table lacks the chunks outside the range, so their changes are unknown.
        let kept = if self.request.options.time.is_some() { self.whole } else { kept };
        let gaps = subtract_ranges(&[kept], self.unchanged.iter().copied().chain([self.whole]).collect());
        let scanned = GroupBatch::concat(scanned).merge(&self.windowed);
        if scanned.len() <= self.states_max {
            let groups = GroupBatch::concat(vec![self.select_unchanged(kept), scanned]);
            self.cache.insert(
                self.key.clone(),
                CacheEntry { origin: self.origin, covered: subtract_ranges(&[kept], gaps), groups, usage },
            );
        }
    }
}

/// A share of a refresh's scan. The entry is replaced only if all parts finish, because after a LIMIT, a cancel or an
/// error, unread windows would look empty.
pub(crate) struct RefreshPart(Arc<Refresh>);

impl RefreshPart {
    pub(crate) fn split(&self) -> Self {
        self.0.scanned.lock().iter_mut().for_each(|scanned| scanned.open_parts += 1);
        Self(Arc::clone(&self.0))
    }

    pub(super) fn request(&self) -> &AggregateRequest {
        &self.0.request
    }

    /// Returns the states that need no scan. They must come first in the result.
    pub(crate) fn read_cached(&self, input: &ScanInput) -> Batches {
        let refresh = Arc::clone(&self.0);
        let tables = input.tables();
        let hits = self.0.select_unchanged(self.0.whole);
        Box::new((0..hits.len()).step_by(GROUPS_MAX).map(move |start| {
            let mut batch = refresh.build_result(hits.select(start..hits.len().min(start + GROUPS_MAX)), &tables)?;
            batch.schema_metadata_mut().insert(CACHE_HITS.to_owned(), hits.len().to_string());
            Ok(batch)
        }))
    }

    /// Returns the scan of this part, which finishes it.
    pub(crate) fn scan(self, input: ScanInput, mut rows: RowsRequest) -> Result<Batches, Halt> {
        let cached: Vec<_> = self
            .0
            .unchanged
            .iter()
            .map(|range| range.intersect(self.0.whole))
            .filter(|range| !range.is_empty())
            .collect();
        rows.conditions
            .extend(self.0.request.options.time.map(|time| ColumnFilter::new(time.id, ValueTest::Outside(cached))));
        let aggregation = Aggregation::start(input, AggregateRequest { rows, ..self.0.windowed.clone() })?;
        Ok(Box::new(Aggregation { refresh: Some(self), ..aggregation }))
    }

    /// Keeps the whole windows among `groups`, and returns all as a result.
    pub(super) fn record(&self, groups: GroupBatch, tables: &TableLookup) -> Result<RecordBatch, Halt> {
        let refresh = &self.0;
        refresh.scanned.lock().take_if(|ScannedGroups { batches, memory, .. }| {
            batches.push(groups.select_windows(|start| refresh.whole.contains(start)));
            if batches.iter().map(GroupBatch::len).sum::<usize>() > 4 * batches[0].len() + GROUPS_MAX {
                *batches = vec![GroupBatch::concat(std::mem::take(batches)).merge(&refresh.windowed)];
            }
            let bytes = batches.iter().map(GroupBatch::bytes).sum();
            batches[0].len() > refresh.states_max || bytes > refresh.cache.capacity() || !memory.resize(bytes)
        });
        refresh.build_result(groups, tables)
    }

    pub(crate) fn finish(self) {
        let complete = self.0.scanned.lock().take_if(|scanned| {
            scanned.open_parts -= 1;
            scanned.open_parts == 0
        });
        if let Some(batches) = complete.map(|scanned| scanned.batches) {
            self.0.store(batches);
        }
    }
}

/// Returns the requested times that can be cached.
fn find_cached_times(request: &AggregateRequest) -> TimeRange {
    let requested =
        request.options.time.map_or(request.rows.range, |time| request.rows.find_range(time.id).intersect(time.valid));
    requested.intersect(CACHED_TIMES)
}

/// Does the work of [`choose_windows`] for a plain table, in which only the request's own windows are cached.
fn choose_column_windows(input: &ScanInput, request: &AggregateRequest) -> Option<(Windows, usize)> {
    let (Some(_), Some(Windows::Fixed { step, offset })) = (request.options.time, request.windows.clone()) else {
        return None;
    };
    let rows = input.view.estimate_rows(TimeRange::ALL);
    let is_useful = rows >= ROWS_MIN
        && step <= WINDOW_MAX
        && request.rows.range == TimeRange::ALL
        && !find_cached_times(request).is_empty();
    is_useful
        .then(|| (Windows::Fixed { step, offset }, rows.checked_div(ROWS_PER_STATE_MIN).unwrap_or(u64::MAX) as usize))
}

/// Returns the windows to cache and the most states that are worth it, or `None` if the request is not.
fn choose_windows(input: &ScanInput, request: &AggregateRequest) -> Option<(Windows, usize)> {
    let rows = &request.rows;
    let series = input.count_series(&input.series) as u64;
    let groups = if request.series.len() > request.column_keys().count() { series } else { 1 };
    // Among tables with the same timestamp, the order of reading decides which has the last value.
    let has_ties = (groups < series || request.options.time.is_some())
        && request.aggregates.iter().any(|aggregate| aggregate.function.selects_row());
    if !request.options.window_cache || !rows.overlay.is_empty() || has_ties || !decodes_many_rows(request) {
        return None;
    }
    if !rows.relation.is_time_series() {
        return choose_column_windows(input, request);
    }
    let stored = input.view.find_stored_range(rows.range.intersect(CACHED_TIMES))?;
    let length = stored.max.abs_diff(stored.min);
    let (step, offset) = match request.windows {
        Some(Windows::Fixed { step, offset }) => (step, offset),
        Some(Windows::Starts(_)) => return None,
        None => ((length / GRID_WINDOWS + 1).next_power_of_two() as i64, 0),
    };
    let row_count = input.view.estimate_rows(stored).saturating_mul(series).checked_div(input.view.list.len() as u64)?;
    let states_max = row_count.checked_div(ROWS_PER_STATE_MIN).unwrap_or(u64::MAX);
    let is_useful = row_count >= ROWS_MIN
        && (input.view.measure_stored_time(stored) / step as u64 + 1).saturating_mul(groups) <= states_max;
    (is_useful && step <= WINDOW_MAX)
        .then(|| (Windows::Fixed { step, offset: offset.rem_euclid(step) }, states_max as usize))
}

/// Encodes all that the states depend on, except the rows. Tags are attached later, and a condition on tags has become
/// a set of series.
fn encode_key(input: &ScanInput, request: &AggregateRequest, windows: &Windows) -> Vec<u8> {
    let AggregateRequest { rows, series, aggregates, options, .. } = request;
    let types: Vec<_> = rows.relation.columns.iter().map(|column| (column.id, column.data_type)).collect();
    let sids = (input.count_series(&input.series) < input.view.list.len()).then(|| input.sids());
    let is_time_range = |condition: &ColumnFilter| {
        options.time.is_some_and(|time| time.id == condition.column) && condition.integer_range().is_some()
    };
    let conditions: Vec<_> = rows.conditions.iter().filter(|condition| !is_time_range(condition)).collect();
    postcard::to_vec(&(
        rows.relation.suid,
        types,
        sids,
        conditions,
        options.time,
        series,
        windows,
        aggregates,
        &options.filters,
    ))
    .expect("a request is always serializable")
}
