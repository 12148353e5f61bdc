//! Divides the scan of one large table into consecutive key ranges, which several threads can read. All parts share one
//! snapshot.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use model::TimeRange;
use model::aggregate::AggregateRequest;
use model::scan::{Order, RowsRequest, ScanRequest};

use crate::halt::Halt;
use crate::vnode::read::aggregate::Aggregation;
use crate::vnode::read::aggregate::states::RangeEnd;
use crate::vnode::read::scan::{PinnedScan, RowsScan, ScanInput};
use crate::vnode::{Batches, Vnode};

/// The number of stored rows from which a scan is divided.
const DIVIDED_ROWS_MIN: u64 = if cfg!(test) { 1 } else { 200_000 };

/// The unread key range of a divided scan. Its parts, concatenated in order, answer the request.
pub struct ScanParts {
    input: ScanInput,
    rows: RowsRequest,
    aggregate: Option<AggregateRequest>,
    started_parts: usize,
    vnode: Arc<Vnode>,
}

impl Vnode {
    /// Takes a snapshot for a scan in parts. Returns `None` if the request is better served by [`Vnode::scan`].
    #[must_use]
    pub fn divide_scan(&self, request: &ScanRequest) -> Option<ScanParts> {
        let (rows, aggregate) = match request {
            ScanRequest::Rows(rows) if rows.limit.is_none() && rows.order != Order::TimeDescending => (rows, None),
            ScanRequest::Aggregate(aggregate) if decodes_many_rows(aggregate) => (&aggregate.rows, Some(aggregate)),
            _ => return None,
        };
        if rows.series.count() != Some(1) || !rows.overlay.is_empty() || self.check_running().is_err() {
            return None;
        }
        let (input, vnode) = (self.prepare_scan(rows), self.weak_self.upgrade()?);
        let table_rows = input.view.estimate_stored_rows(rows.range).checked_div(input.view.list.len() as u64)?;
        (table_rows >= DIVIDED_ROWS_MIN).then(|| ScanParts {
            input,
            rows: rows.clone(),
            aggregate: aggregate.cloned(),
            started_parts: 0,
            vnode,
        })
    }
}

/// Returns false if block headers, or the rows at the ends of the range, answer a request.
fn decodes_many_rows(request: &AggregateRequest) -> bool {
    let needs_all_rows = request.aggregates.iter().any(|aggregate| RangeEnd::for_aggregate(*aggregate).is_none());
    let uses_headers = request.statistics && request.rows.conditions.is_empty();
    request.newest.is_none()
        && (request.windows.is_some() || request.groups_by_text() || (needs_all_rows && !uses_headers))
}

impl ScanParts {
    /// Returns the schema of the batches.
    #[must_use]
    pub fn schema(&self) -> SchemaRef {
        self.aggregate.as_ref().map_or_else(|| self.rows.schema(), AggregateRequest::schema)
    }

    /// Returns the scan of about `rows` further rows, or `None` at the end. Only iterating over it reads the disk.
    ///
    /// # Errors
    ///
    /// As [`Vnode::scan`].
    pub fn next_part(&mut self, rows: usize) -> Result<Option<Batches>, Halt> {
        let unread = self.rows.range;
        if unread.is_empty() {
            return Ok(None);
        }
        let range = TimeRange { max: self.find_part_end(rows), ..unread };
        self.rows.range = range.max.checked_add(1).map_or(TimeRange::NONE, |min| TimeRange { min, ..unread });
        let (mut input, rows) = (self.input.clone(), RowsRequest { range, ..self.rows.clone() });
        input.view.restrict_to(range);
        // Releasing the runs that were read takes time for each remaining run, so it happens at doubling intervals.
        self.started_parts += 1;
        if self.started_parts.is_power_of_two() {
            self.input.view.restrict_to(self.rows.range);
        }
        let batches: Batches = match self.aggregate.clone() {
            Some(aggregate) => Box::new(Aggregation::start(input, AggregateRequest { rows, ..aggregate })?),
            None => Box::new(RowsScan::new(input, rows, None)),
        };
        Ok(Some(Box::new(PinnedScan { batches, _vnode: Some(Arc::clone(&self.vnode)) })))
    }

    /// Returns the last key of a part with `rows` rows, assuming that rows are spread evenly over tables and keys.
    fn find_part_end(&self, rows: usize) -> i64 {
        let (view, unread) = (&self.input.view, self.rows.range);
        let mut missing = rows as u64 * view.list.len() as u64;
        for slice in view.runs.slices(unread) {
            let (keys, stored) = (slice.keys.intersect(unread), slice.estimate_rows(unread));
            if stored > missing {
                let length = u128::from(keys.max.abs_diff(keys.min)) * u128::from(missing) / u128::from(stored);
                return keys.min.saturating_add_unsigned(length as u64);
            }
            missing -= stored;
        }
        unread.max
    }
}
