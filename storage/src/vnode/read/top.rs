//! Reads the best rows of a [`Ranking`], in two passes over one snapshot.
//!
//! The first pass reads only the ranked column, from the most promising blocks on, and finds the value of the last row
//! that is needed. The second is an ordinary scan with that threshold as a condition.
//!
//! The first pass may leave rows out, as it does the few updated rows of a block. That only lowers the threshold.
//!
//! Values are compared as *scores*: integers of which the greatest is the best.

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter;
use model::chunk::{ChunkSummary, chunk_ids};
use model::scan::{ColumnFilter, Order, Ranking, RowsRequest, float_to_ordinal, ordinal_to_float};
use model::schema::Column;
use model::{ColumnId, TimeRange, Value};

use crate::halt::Halt;
use crate::vnode::bounds::RowBounds;
use crate::vnode::read::cells::{ColumnView, integer_value, widen_to_i64};
use crate::vnode::read::merge::{MergedRows, SeriesMerge};
use crate::vnode::read::ordered;
use crate::vnode::read::overlap::{Overlap, RowPlace};
use crate::vnode::read::predicate_pushdown::{Conditions, read_block};
use crate::vnode::read::scan::{RowsScan, ScanInput};
use crate::vnode::read::segment::{Cells, ScanColumn, ScanSpec, Segment};
use crate::vnode::read::steps::ScanSteps;
use crate::vnode::runs::run::Block;
use crate::vnode::{BATCH_ROWS_MAX, Batches};

/// The number of rows after which the first pass yields, so that it can be cancelled.
const YIELD_AFTER_ROWS: usize = if cfg!(test) { 50 } else { 1 << 20 };

/// Starts a [`model::scan::ScanRequest::Top`], with an ordered index if that is faster.
pub(super) fn start_scan(input: ScanInput, request: RowsRequest, ranking: Ranking) -> Result<Batches, Halt> {
    if let Some(batches) = ordered::read_best_rows(&input, &request, ranking)? {
        return Ok(Box::new(batches.into_iter().map(Ok)));
    }
    // Only an index can rank text.
    if request.relation.column_by_id(ranking.column).is_some_and(|column| column.data_type.is_text()) {
        return Ok(Box::new(RowsScan::new(input, request, None, &[])));
    }
    Ok(Box::new(TopScan::new(input, request, ranking)))
}

/// The two passes.
enum TopScan {
    Searching(Box<ThresholdSearch>),
    Reading(Box<RowsScan>),
    Failed,
}

impl TopScan {
    fn new(input: ScanInput, request: RowsRequest, ranking: Ranking) -> Self {
        let ranked = request.relation.column_by_id(ranking.column).filter(|column| column.id != ColumnId::KEY);
        let chunks = ranked
            .filter(|column| !request.relation.is_time_series() && RowBounds::supports(column.data_type))
            .map(|column| rank_chunks(&input, column, ranking));
        let mut columns =
            Vec::from_iter(ranked.map(|column| ScanColumn::new(column.id, column.data_type, request.precision)));
        let request = RowsRequest { filters: Vec::new(), ..request };
        let conditions = Arc::new(Conditions::new(&request, &[], &mut columns));
        let order = match ranking.column {
            ColumnId::KEY if ranking.descending => Order::TimeDescending,
            ColumnId::KEY => Order::TimeAscending,
            _ => Order::Any,
        };
        Self::Searching(Box::new(ThresholdSearch {
            spec: ScanSpec {
                columns,
                series: input.series.clone(),
                range: request.range,
                tombstones: input.tombstones(),
            },
            steps: ScanSteps::new(
                input.series.clone(),
                if chunks.is_some() { TimeRange::NONE } else { request.range },
                order,
            ),
            chunks: chunks.unwrap_or_default(),
            merge: SeriesMerge::new(Vec::new()),
            updates: Vec::new(),
            scores: Vec::new(),
            threshold: None,
            has_leading_null: false,
            examined_rows: 0,
            input,
            request,
            ranking,
            conditions,
        }))
    }
}

impl Iterator for TopScan {
    type Item = Result<RecordBatch, Halt>;

    fn next(&mut self) -> Option<Self::Item> {
        while let Self::Searching(search) = self {
            match search.advance() {
                Ok(true) if search.examined_rows < YIELD_AFTER_ROWS => {}
                Ok(true) => {
                    search.examined_rows = 0;
                    return Some(Ok(RecordBatch::new_empty(search.request.schema())));
                }
                Ok(false) => {
                    let mut input = search.input.clone();
                    let request = search.narrow_request();
                    input.prune(&request);
                    *self = Self::Reading(Box::new(RowsScan::new(input, request, None, &[])));
                }
                Err(halt) => {
                    *self = Self::Failed;
                    return Some(Err(halt));
                }
            }
        }
        if let Self::Reading(scan) = self { scan.next() } else { None }
    }
}

/// The first pass.
struct ThresholdSearch {
    input: ScanInput,
    request: RowsRequest,
    ranking: Ranking,
    /// Its first column is the ranked one, unless that is the key.
    spec: ScanSpec,
    conditions: Arc<Conditions>,
    steps: ScanSteps,
    /// The chunks of a plain table that follow the steps, each after its best score. The last is the most promising.
    chunks: Vec<(i64, u32)>,
    /// The rows of the current step that overlap others, so that statistics say nothing about them.
    merge: SeriesMerge,
    /// The ascending places of the rows that `merge` has only the newer versions of.
    updates: Vec<RowPlace>,
    /// The best scores so far.
    scores: Vec<i64>,
    /// The worst of those, once there are enough.
    threshold: Option<i64>,
    /// Whether a NULL ranks first. No condition selects it, so all rows are read.
    has_leading_null: bool,
    examined_rows: usize,
}

impl ThresholdSearch {
    /// Examines more rows. Returns false at the end.
    fn advance(&mut self) -> Result<bool, Halt> {
        let mut rows = self.merge.next(BATCH_ROWS_MAX)?;
        if rows.rows > 0 || rows.paused {
            self.examined_rows += rows.rows;
            self.remove_updates(&mut rows);
            rows.retain(
                &self.conditions.mask(&self.spec, rows.rows, |at| rows.column(at, &self.spec.columns[at]).values),
            );
            match self.ranking.column {
                ColumnId::KEY => self.add_ordinals(rows.keys().into_iter()),
                _ => self.add_values(&rows.column(0, &self.spec.columns[0]).values),
            }
        } else if self.ranking.column == ColumnId::KEY && self.threshold.is_some() {
            return Ok(false);
        } else if let Some(step) = self.steps.next(&self.input, &self.spec)? {
            self.start_step(&step)?;
        } else {
            let Some((_, chunk)) = self.chunks.pop_if(|(best, _)| *best == i64::MAX || Some(*best) > self.threshold)
            else {
                return Ok(false);
            };
            self.steps =
                ScanSteps::new(self.spec.series.clone(), self.spec.range.intersect(chunk_ids(chunk)), Order::Any);
        }
        Ok(!self.has_leading_null)
    }

    /// Removes the rows of which a version is missing.
    fn remove_updates(&mut self, rows: &mut MergedRows) {
        if self.updates.is_empty() {
            return;
        }
        let places = rows.sids().into_iter().zip(rows.keys());
        let is_update: BooleanBuffer = places.map(|place| self.updates.binary_search(&place).is_ok()).collect();
        rows.retain(&!&is_update);
    }

    /// Reads those blocks of a step that need no merge and can raise the threshold, and prepares to merge the others.
    fn start_step(&mut self, step: &Arc<ScanSpec>) -> Result<(), Halt> {
        let mut candidates = Vec::new();
        let mut overlapping = Vec::new();
        self.updates.clear();
        // No row may be left out if it could have a NULL that ranks first.
        let ranked =
            self.request.relation.column_by_id(self.ranking.column).filter(|column| column.id != ColumnId::KEY);
        let needs_updates = self.ranking.nulls_first && ranked.is_some_and(|column| column.nullable);
        let needs_merge =
            |overlap: &Overlap| overlap.list_updates().is_none_or(|updates| needs_updates && !updates.is_empty());
        for (run, mut blocks) in self.input.view.marked_blocks(step, &[], &self.input.overlay.chunks)? {
            self.examined_rows += blocks.len();
            for (block, overlap) in blocks.extract_if(.., |(_, overlap)| !needs_merge(overlap)) {
                self.updates.extend(overlap.list_updates().unwrap_or_default());
                candidates.push((self.find_best_score(&block), Arc::clone(&run), block, overlap));
            }
            overlapping.push((run, blocks));
        }
        self.updates.sort_unstable();

        candidates.sort_unstable_by_key(|(best, ..)| Reverse(*best));
        for (best, run, block, overlap) in candidates {
            // A block with the greatest score may hold a NULL.
            if self.has_leading_null || best < i64::MAX && Some(best) <= self.threshold {
                break;
            }
            self.examined_rows += block.header.rows;
            if let Some(segment) = read_block(&run, &block, &overlap, step, &self.conditions)? {
                self.add_segment(&segment);
            }
        }

        let sources = self.input.view.sources_of(overlapping, step, &self.conditions, &self.input.overlay.chunks);
        self.merge = SeriesMerge::new(sources);
        Ok(())
    }

    /// Adds the rows of a filtered block, except those that another block has versions of.
    fn add_segment(&mut self, segment: &Segment) {
        let is_settled =
            |row: usize| self.updates.is_empty() || self.updates.binary_search(&segment.row_key(row)).is_err();
        let settled = BooleanBuffer::collect_bool(segment.rows(), is_settled);
        if self.ranking.column == ColumnId::KEY {
            return self.add_ordinals(settled.set_indices().map(|row| segment.keys[row]));
        }
        let Some(Cells { values, .. }) = &segment.columns[0] else { return };
        self.add_values(&filter(values, &BooleanArray::from(settled)).expect("the mask has one bit for each value"));
    }

    /// Returns a score that no row of a block exceeds.
    fn find_best_score(&self, block: &Block) -> i64 {
        let Ranking { column, descending, nulls_first, .. } = self.ranking;
        if column == ColumnId::KEY {
            return if descending { block.keys().max } else { !block.keys().min };
        }
        let statistics =
            block.header.column(column).map(|stored| &stored.statistics).filter(|statistics| statistics.count > 0);
        let Some(statistics) = statistics else { return if nulls_first { i64::MAX } else { i64::MIN } };
        let is_float = self.spec.columns[0].data_type.is_float();
        match if descending { &statistics.max } else { &statistics.min } {
            _ if statistics.nan || nulls_first && (statistics.count as usize) < block.header.rows => i64::MAX,
            Some(Value::Float(best)) if is_float => float_to_ordinal(*best) ^ self.direction_mask(),
            Some(Value::Int(best)) if !is_float => best ^ self.direction_mask(),
            Some(Value::UInt(best)) if !is_float => best.cast_signed() ^ self.direction_mask(),
            _ => i64::MAX,
        }
    }

    /// Returns the bits to invert between a score and an *ordinal*, which is an integer that ascends with the value.
    fn direction_mask(&self) -> i64 {
        if self.ranking.descending { 0 } else { !0 }
    }

    fn add_values(&mut self, values: &ArrayRef) {
        self.has_leading_null |= self.ranking.nulls_first && values.null_count() > 0;
        let values = widen_to_i64(values, self.spec.columns[0].data_type);
        let cells = ColumnView::from_array(&values);
        let valid = cells.valid();
        let rows = (0..values.len()).filter(|row| valid.is_none_or(|valid| valid.value(*row)));
        match cells {
            ColumnView::Longs(longs, _) => self.add_ordinals(rows.map(|row| longs[row])),
            ColumnView::Singles(singles, _) => self.add_ordinals(rows.map(|row| float_to_ordinal(singles[row].into()))),
            ColumnView::Doubles(doubles, _) => self.add_ordinals(rows.map(|row| float_to_ordinal(doubles[row]))),
            ColumnView::AllNull | ColumnView::Array(_) => {}
        }
    }

    fn add_ordinals(&mut self, ordinals: impl Iterator<Item = i64>) {
        let mask = self.direction_mask();
        let threshold = self.threshold;
        let row_target = self.ranking.rows.max(1);
        self.scores.extend(ordinals.map(|ordinal| ordinal ^ mask).filter(|score| Some(*score) > threshold));
        // Selecting only after the list has grown by a part of its length keeps the total time linear.
        if self.scores.len() >= row_target + threshold.map_or(0, |_| row_target / 4) {
            self.threshold = Some(*self.scores.select_nth_unstable_by_key(row_target - 1, |score| Reverse(*score)).1);
            self.scores.truncate(row_target);
        }
    }

    /// Returns the request for the rows that reach the threshold.
    fn narrow_request(&self) -> RowsRequest {
        let (mut request, Ranking { column, descending, .. }) = (self.request.clone(), self.ranking);
        let Some(threshold) = self.threshold.filter(|_| !self.has_leading_null) else { return request };
        let ordinal = threshold ^ self.direction_mask();
        if column == ColumnId::KEY {
            request.range = if descending {
                TimeRange { min: ordinal, ..request.range }
            } else {
                TimeRange { max: ordinal, ..request.range }
            };
            return request;
        }
        let bound = match (self.spec.columns[0].data_type, ordinal_to_float(ordinal)) {
            (data_type, _) if !data_type.is_float() => Some(integer_value(ordinal, data_type)),
            (_, float) if float.is_nan() => descending.then_some(Value::Float(f64::INFINITY)),
            (_, float) => Some(Value::Float(float)),
        };
        let (min, max) = if descending { (bound, None) } else { (None, bound) };
        request.conditions.insert(0, ColumnFilter::between(column, min, max));
        request
    }
}

/// Orders the chunks of a plain table by their bounds, because their numbers follow the arrival of rows.
fn rank_chunks(input: &ScanInput, column: &Column, ranking: Ranking) -> Vec<(i64, u32)> {
    let find_score = |chunk: &ChunkSummary| match ranking.descending {
        _ if ranking.nulls_first && column.nullable && !chunk.is_complete => i64::MAX,
        true => chunk.values.max,
        false => !chunk.values.min,
    };
    let mut chunks: Vec<_> = input
        .view
        .list_chunks(column.id, &input.overlay.chunks)
        .iter()
        .map(|chunk| (find_score(chunk), chunk.number))
        .collect();
    chunks.sort_unstable();
    chunks
}
