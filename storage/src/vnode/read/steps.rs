//! Divides a scan into steps, each covering a time range and a set of series. A scan holds the block headers of only
//! one step at a time, and reads nothing for steps that it does not reach.

use std::sync::Arc;

use model::TimeRange;
use model::scan::Order;

use crate::halt::Halt;
use crate::vnode::read::scan::ScanInput;
use crate::vnode::read::segment::{ScanSpec, SeriesFilter};

/// The maximum number of time slices in a step.
const STEP_SLICES: usize = if cfg!(test) { 2 } else { 16 };
/// The target number of rows in a step.
const STEP_ROWS: u64 = if cfg!(test) { 40 } else { 1 << 21 };

/// The remaining steps of a scan. Together they cover each requested row exactly once.
pub(crate) struct ScanSteps {
    order: Order,
    /// The remaining steps, with the next one last.
    pending: Vec<(SeriesFilter, TimeRange)>,
}

impl ScanSteps {
    /// Plans the steps of a scan. The scan returns rows in `order` if each step returns its rows in that order.
    pub(crate) fn new(series: SeriesFilter, range: TimeRange, order: Order) -> Self {
        let is_empty = range.is_empty() || matches!(&series, SeriesFilter::Set(sids) if sids.is_empty());
        Self { order, pending: if is_empty { Vec::new() } else { vec![(series, range)] } }
    }

    /// Returns `wanted` with the series and the range of the next step, or `None` at the end.
    pub(crate) fn next(&mut self, prepared: &ScanInput, wanted: &ScanSpec) -> Result<Option<Arc<ScanSpec>>, Halt> {
        let Some((mut series, mut range)) = self.pending.pop() else { return Ok(None) };
        if self.order == Order::SeriesTime {
            series = self.split_series(prepared, series, range);
        }
        if self.order != Order::SeriesTime || prepared.count_series(&series) == 1 {
            let slices = if self.order == Order::Any { STEP_SLICES } else { 1 };
            let (first, rest) = split_range(prepared, &series, range, slices, self.order == Order::TimeDescending)?;
            self.pending.extend(rest.map(|rest| (series.clone(), rest)));
            range = first;
        }
        if self.order == Order::Any {
            series = self.split_series(prepared, series, range);
        }
        let (columns, tombstones) = (wanted.columns.clone(), wanted.tombstones.clone());
        Ok(Some(Arc::new(ScanSpec { columns, series, range, tombstones })))
    }

    /// Returns a range that covers the steps that are left.
    pub(crate) fn pending_range(&self) -> TimeRange {
        self.pending.iter().map(|(_, range)| *range).reduce(TimeRange::hull).unwrap_or(TimeRange::NONE)
    }

    /// Returns as many series as fill a step, and leaves the others for the following steps.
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

/// Splits a range after the first `count` time slices that may have rows of `series`. Returns that part and the
/// remaining range, if there is one.
pub(crate) fn split_range(
    prepared: &ScanInput,
    series: &SeriesFilter,
    range: TimeRange,
    mut count: usize,
    descending: bool,
) -> Result<(TimeRange, Option<TimeRange>), Halt> {
    let runs = &prepared.view.runs;
    let mut slices = runs.slices(range).iter();
    while slices.len() > count
        && let Some(slice) = if descending { slices.next_back() } else { slices.next() }
    {
        count -= usize::from(runs.may_have_series(slice, series)?);
        if count == 0 {
            let border = if descending { slice.keys.min } else { slice.keys.max + 1 };
            let (older, newer) = (TimeRange { max: border - 1, ..range }, TimeRange { min: border, ..range });
            return Ok(if descending { (newer, Some(older)) } else { (older, Some(newer)) });
        }
    }
    Ok((range, None))
}
