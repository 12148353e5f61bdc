//! Divides a large scan into parts, which several threads can read: sets of series, or key ranges of one large series.
//! All parts share one snapshot.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use model::TimeRange;
use model::aggregate::AggregateRequest;
use model::scan::{ColumnFilter, Order, RowsRequest, ScanRequest, ValueTest};

use crate::halt::Halt;
use crate::vnode::open_reads::{OpenScan, Reader, ReaderHandle};
use crate::vnode::read::aggregate::Aggregation;
use crate::vnode::read::aggregate::refresh::{Refresh, RefreshPart};
use crate::vnode::read::aggregate::states::RangeEnd;
use crate::vnode::read::scan::{RowsScan, ScanInput};
use crate::vnode::read::segment::SeriesFilter;
use crate::vnode::read::view::View;
use crate::vnode::{Batches, Vnode};

/// The number of stored rows from which a scan is divided.
const DIVIDED_ROWS_MIN: u64 = if cfg!(test) { 1 } else { 200_000 };

/// The unread rest of a divided scan. Its parts, concatenated in order, answer the request.
pub struct ScanParts {
    unread: ReaderHandle<UnreadParts>,
    schema: SchemaRef,
    vnode: Arc<Vnode>,
}

struct UnreadParts {
    /// Its series are those being read.
    input: ScanInput,
    rows: RowsRequest,
    alternatives: Vec<ColumnFilter>,
    /// The unread keys of those series.
    unread: TimeRange,
    later_series: std::vec::IntoIter<u32>,
    /// The estimated number of rows of each series.
    series_rows: u64,
    aggregate: Option<AggregateRequest>,
    /// The states from the cache of windows, which are the first part.
    cached: Option<Batches>,
    refresh: Option<RefreshPart>,
    started_parts: usize,
}

impl Reader for UnreadParts {
    fn views(&mut self) -> Vec<&mut View> {
        vec![&mut self.input.view]
    }
}

impl Vnode {
    /// Takes a snapshot for a scan in parts on `cores` threads. Returns `None` if [`Vnode::scan`] is better.
    /// It may read the disk, and leaves errors to that scan.
    #[must_use]
    pub fn divide_scan(
        &self,
        request: &ScanRequest,
        point: &crate::vnode::ReadPoint,
        cores: usize,
    ) -> Option<ScanParts> {
        let (rows, aggregate) = match request {
            ScanRequest::Rows(rows) | ScanRequest::AnyOf(rows, _)
                if rows.limit.is_none()
                    && rows.order != Order::TimeDescending
                    && !rows.filters.iter().any(|filter| matches!(filter.test, ValueTest::Extreme { .. })) =>
            {
                (rows, None)
            }
            ScanRequest::Aggregate(aggregate) if decodes_many_rows(aggregate) => (&aggregate.rows, Some(aggregate)),
            _ => return None,
        };

        // The other vgroups of a super table are read at the same time, and need cores too.
        let hashes = self.options.hashes();
        let has_spare_cores = cores as f64 * f64::from(hashes.last - hashes.first) / f64::from(u32::MAX) >= 1.5;
        let is_divisible = rows.series.count() == Some(1) || has_spare_cores && rows.order != Order::TimeAscending;
        if !is_divisible || !rows.overlay.is_empty() || self.check_running().is_err() {
            return None;
        }

        let mut input = self.prepare_indexed_scan(rows, point).ok()?;
        let vnode = self.weak_self.upgrade()?;
        // Parts would fetch the same pages.
        if input.view.runs.cold_keys.overlaps(rows.range) {
            return None;
        }

        // The size is checked twice, because the cache of windows may leave too few rows to divide.
        estimate_series_rows(&input, rows.range)?;
        let refresh =
            aggregate.map(|request| Refresh::plan(&self.windows, &mut input, request)).transpose().ok()?.flatten();
        let series_rows = estimate_series_rows(&input, rows.range)?;

        let parts = UnreadParts {
            cached: refresh.as_ref().map(|refresh| refresh.read_cached(&input)),
            refresh,
            unread: TimeRange::NONE,
            later_series: input.sids().into_iter(),
            series_rows,
            input,
            rows: rows.clone(),
            alternatives: if let ScanRequest::AnyOf(_, filters) = request { filters.clone() } else { Vec::new() },
            aggregate: aggregate.cloned(),
            started_parts: 0,
        };
        let schema = aggregate.map_or_else(|| rows.schema(), AggregateRequest::schema);
        Some(ScanParts { unread: self.open_reads().register(parts, self.weak_self.clone()), schema, vnode })
    }
}

/// Estimates the number of rows to read from each series. Returns `None` if all together are too few to divide.
fn estimate_series_rows(input: &ScanInput, range: TimeRange) -> Option<u64> {
    let ranges =
        input.ranges.as_deref().unwrap_or(&[TimeRange::ALL]).iter().filter(|candidate| candidate.overlaps(range));
    let rows: u64 = ranges.map(|overlapping| input.view.estimate_stored_rows(overlapping.intersect(range))).sum();
    rows.checked_div(input.view.list.len() as u64)
        .filter(|rows| rows * input.count_series(&input.series) as u64 >= DIVIDED_ROWS_MIN)
}

/// Returns false if block headers, or the rows at the ends of the range, answer a request.
pub(super) fn decodes_many_rows(request: &AggregateRequest) -> bool {
    let needs_all_rows = request.aggregates.iter().any(|aggregate| RangeEnd::for_aggregate(*aggregate).is_none());
    let uses_headers = request.statistics && request.rows.conditions.is_empty() && request.options.filters.is_empty();
    request.newest.is_none()
        && (request.windows.is_some()
            || request.options.time.is_some()
            || request.groups_by_column()
            || (needs_all_rows && !uses_headers))
}

impl ScanParts {
    /// Returns the schema of the batches.
    #[must_use]
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    /// Returns the scan of about `rows` further rows, or `None` at the end. Only iterating over it reads the disk.
    ///
    /// # Errors
    ///
    /// As [`Vnode::scan`].
    pub fn next_part(&mut self, rows: usize) -> Result<Option<Batches>, Halt> {
        Ok(self.unread.with(|parts| parts.start_next(rows))??.map(|scan| scan.register(&self.vnode)))
    }
}

impl UnreadParts {
    fn start_next(&mut self, rows: usize) -> Result<Option<OpenScan>, Halt> {
        if let Some(cached) = self.cached.take() {
            return Ok(Some(OpenScan::new(cached, None)));
        }

        // When the current series have been read, take as many further ones as make up a part.
        if self.unread.is_empty() {
            let sids: Arc<[u32]> = self.later_series.by_ref().take((rows / self.series_rows as usize).max(1)).collect();
            if sids.is_empty() {
                // Storing the states takes time, so it is a part too.
                let finish = |part: RefreshPart| {
                    OpenScan::new(Box::new(std::iter::once_with(|| part.finish()).filter_map(|()| None)), None)
                };
                return Ok(self.refresh.take().map(finish));
            }
            (self.input.series, self.unread) = (SeriesFilter::Set(sids), self.rows.range);
        }

        // A single large series is divided by key ranges. Other series are read in one part.
        let unread = self.unread;
        let is_large = self.series_rows >= DIVIDED_ROWS_MIN && self.input.series.single().is_some();
        let range = if is_large { TimeRange { max: self.find_part_end(rows), ..unread } } else { unread };
        self.unread = range.max.checked_add(1).map_or(TimeRange::NONE, |min| TimeRange { min, ..unread });

        let mut input = self.input.clone();
        let rows = RowsRequest { range, ..self.rows.clone() };
        input.view.restrict_to(range);

        // Releasing the runs that were read takes time for each remaining run, so it happens at doubling intervals.
        self.started_parts += 1;
        if (self.started_parts.is_power_of_two() || self.unread.is_empty()) && self.later_series.len() == 0 {
            self.input.view.restrict_to(self.unread);
        }

        let Some(aggregate) = self.aggregate.clone() else {
            return Ok(Some(OpenScan::resumable(RowsScan::new(input, rows, None, &self.alternatives))));
        };
        let view = input.view.clone();
        let batches: Batches = match &self.refresh {
            Some(refresh) => refresh.split().scan(input, rows)?,
            None => Box::new(Aggregation::start(input, AggregateRequest { rows, ..aggregate })?),
        };
        Ok(Some(OpenScan::new(batches, Some(view))))
    }

    /// Returns the last key of a part with `rows` rows, assuming that rows are spread evenly over tables and keys.
    fn find_part_end(&self, rows: usize) -> i64 {
        let view = &self.input.view;
        let unread = self.unread;
        let mut missing = rows as u64 * view.list.len() as u64;
        for slice in view.runs.slices(unread) {
            let keys = slice.keys.intersect(unread);
            let stored = slice.estimate_rows(unread);
            if stored > missing {
                let length = u128::from(keys.max.abs_diff(keys.min)) * u128::from(missing) / u128::from(stored);
                return keys.min.saturating_add_unsigned(length as u64);
            }
            missing -= stored;
        }
        unread.max
    }
}
