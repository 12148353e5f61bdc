//! Divides a scan into steps, each covering a time range and a set of series. A scan holds the block headers of only
//! one step at a time, and reads nothing for steps that it does not reach.

use std::sync::Arc;

use model::TimeRange;
use model::scan::Order;

use crate::halt::Halt;
use crate::vnode::read::scan::ScanInput;
use crate::vnode::read::segment::{ScanSpec, SeriesFilter};

/// The maximum number of time slices (groups of run files that overlap in time) that a scan opens at once.
const STEP_SLICES: usize = if cfg!(test) { 2 } else { 16 };
/// The approximate number of rows in one step of a scan. A scan loads the block headers of only one step at a time.
const STEP_ROWS: u64 = if cfg!(test) { 40 } else { 1 << 21 };

/// Divides a scan into steps, each a set of series and a time range, so that only one step's block headers are in
/// memory at a time. Together the steps cover each row of the scan exactly once.
pub(crate) struct ScanSteps {
    order: Order,
    /// A stack of the series and time ranges that remain to be scanned. The last element is read next.
    pending: Vec<(SeriesFilter, TimeRange)>,
}

impl ScanSteps {
    /// Prepares to scan `series` within `range` in parts (steps). The steps follow `order`, so sorting the rows within
    /// each step sorts the whole scan.
    pub(crate) fn new(series: SeriesFilter, range: TimeRange, order: Order) -> Self {
        let is_empty = range.is_empty() || matches!(&series, SeriesFilter::Set(sids) if sids.is_empty());
        Self { order, pending: if is_empty { Vec::new() } else { vec![(series, range)] } }
    }

    /// Returns the next part of the scan, as a copy of `spec` narrowed to that part's series and time range. Returns
    /// `None` when the scan is complete.
    pub(crate) fn next(&mut self, prepared: &ScanInput, spec: &ScanSpec) -> Result<Option<Arc<ScanSpec>>, Halt> {
        let Some((mut series, mut range)) = self.pop_within(prepared.ranges.as_deref()) else { return Ok(None) };
        if self.order == Order::SeriesTime {
            series = self.split_series(prepared, series, range);
        }
        let is_cold = prepared.view.runs.cold_keys.overlaps(range);
        if is_cold {
            self.announce_cold_reads(prepared, spec, &series, range);
        }
        if self.order != Order::SeriesTime || prepared.count_series(&series) == 1 {
            // Cold runs are read one after the other, so that large requests serve consecutive steps.
            let slices = if self.order == Order::Any && !is_cold { STEP_SLICES } else { 1 };
            let (first, rest) = split_range(prepared, &series, range, slices, self.order == Order::TimeDescending)?;
            self.pending.extend(rest.map(|rest| (series.clone(), rest)));
            range = first;
        }
        if self.order == Order::Any {
            series = self.split_series(prepared, series, range);
        }
        let columns = spec.columns.clone();
        let tombstones = spec.tombstones.clone();
        Ok(Some(Arc::new(ScanSpec { columns, series, range, tombstones })))
    }

    /// Makes the rows of `step` from `sid` and `key` on the next to be scanned.
    pub(crate) fn put_back(&mut self, prepared: &ScanInput, step: &ScanSpec, sid: u32, key: i64) {
        let sids = prepared.list_series(&step.series);
        let from_sid = &sids[sids.partition_point(|other| *other < sid)..];
        let select = |sids: &[u32]| SeriesFilter::Set(sids.into());
        let since = |min: i64| TimeRange { min, max: i64::MAX };
        let until = |max: i64| TimeRange { min: i64::MIN, max };
        let (next, later) = match self.order {
            Order::Any | Order::SeriesTime => {
                let (current, later) = from_sid.split_at(usize::from(from_sid.first() == Some(&sid)));
                ((select(current), since(key)), Some((select(later), TimeRange::ALL)))
            }
            Order::TimeAscending | Order::TimeDescending => {
                let is_ascending = self.order == Order::TimeAscending;
                let beyond = if is_ascending { key.checked_add(1).map(since) } else { key.checked_sub(1).map(until) };
                ((select(from_sid), TimeRange { min: key, max: key }), beyond.map(|keys| (step.series.clone(), keys)))
            }
        };
        let parts = later.into_iter().chain([next]).map(|(series, keys)| (series, keys.intersect(step.range)));
        self.pending.extend(parts.filter(|(series, keys)| !keys.is_empty() && prepared.count_series(series) > 0));
    }

    /// Takes the next pending rows that lie in one of `ranges`.
    fn pop_within(&mut self, ranges: Option<&[TimeRange]>) -> Option<(SeriesFilter, TimeRange)> {
        loop {
            let (series, whole) = self.pending.pop()?;
            let Some(ranges) = ranges else { return Some((series, whole)) };
            let ranges = &ranges[ranges.partition_point(|range| range.max < whole.min)..];
            let ranges = &ranges[..ranges.partition_point(|range| range.min <= whole.max)];
            if let Some((next, rest)) =
                if self.order == Order::TimeDescending { ranges.split_last() } else { ranges.split_first() }
            {
                self.pending.extend(
                    rest.first()
                        .zip(rest.last())
                        .map(|(first, last)| (series.clone(), first.hull(*last).intersect(whole))),
                );
                return Some((series, next.intersect(whole)));
            }
        }
    }

    /// Tells the prefetching which rows follow, starting with those of `series` in `range`.
    fn announce_cold_reads(&self, prepared: &ScanInput, spec: &ScanSpec, series: &SeriesFilter, range: TimeRange) {
        let view = &prepared.view;
        let unread = self.pending.first().map_or(range, |(_, last)| range.hull(*last));
        let rows = (view.suid, if self.order == Order::Any { &spec.series } else { series }.clone(), unread);
        let runs = view.runs.slices(unread).iter().flat_map(|slice| view.runs.runs_of(slice));
        match self.order {
            Order::TimeDescending => crate::vnode::ColdAccess::expect(runs.rev(), rows, true),
            order => crate::vnode::ColdAccess::expect(runs, rows, order != Order::Any),
        }
    }

    /// Returns a time range that covers all parts of the scan that have not been started.
    pub(crate) fn pending_range(&self) -> TimeRange {
        self.pending.iter().map(|(_, range)| *range).reduce(TimeRange::hull).unwrap_or(TimeRange::NONE)
    }

    /// Returns the subset of `series` to scan now, and queues the rest. The subset is sized to have about [`STEP_ROWS`]
    /// rows in `range`.
    fn split_series(&mut self, prepared: &ScanInput, series: SeriesFilter, range: TimeRange) -> SeriesFilter {
        let count = prepared.count_series(&series);
        if count == 1 {
            return series;
        }
        let view = &prepared.view;
        let rows_each = view.estimate_stored_rows(range) / view.list.len().max(1) as u64;
        let step_series = (STEP_ROWS / rows_each.max(1)).max(1) as usize;
        if count <= step_series {
            return series;
        }
        let sids = prepared.list_series(&series);
        let (first, rest) = sids.split_at(step_series);
        self.pending.extend(rest.chunks(step_series).rev().map(|sids| (SeriesFilter::Set(sids.into()), range)));
        SeriesFilter::Set(first.into())
    }
}

/// Splits `range` into a part to read now and the rest, if any. The part to read now is the oldest, or the newest if
/// `descending`. It covers `count` time slices that may have rows of `series`. A time slice is a group of run files
/// that overlap in time.
pub(crate) fn split_range(
    prepared: &ScanInput,
    series: &SeriesFilter,
    range: TimeRange,
    mut count: usize,
    descending: bool,
) -> Result<(TimeRange, Option<TimeRange>), Halt> {
    let runs = &prepared.view.runs;
    // A search for the newest rows tries all local ones first, and so works while cold storage is down.
    if descending && runs.cold_keys.overlaps(range) && runs.cold_keys.max < range.max {
        let (first, _) =
            split_range(prepared, series, TimeRange { min: runs.cold_keys.max + 1, ..range }, count, true)?;
        return Ok((first, Some(TimeRange { max: first.min - 1, ..range })));
    }
    let mut slices = runs.slices(range).iter();
    while slices.len() > count
        && let Some(slice) = if descending { slices.next_back() } else { slices.next() }
    {
        count -= usize::from(runs.may_have_series(slice, series)?);
        if count == 0 {
            let border = if descending { slice.keys.min } else { slice.keys.max + 1 };
            let older = TimeRange { max: border - 1, ..range };
            let newer = TimeRange { min: border, ..range };
            return Ok(if descending { (newer, Some(older)) } else { (older, Some(newer)) });
        }
    }
    Ok((range, None))
}
