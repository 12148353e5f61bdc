//! Executes aggregate requests inside the vnode, often without decoding the rows.
//!
//! Start reading at [`Aggregation::step`]. Each of the [`ScanSteps`] first processes the *disjoint* blocks, whose rows
//! overlap no other run, memtable row or tombstone. Such a block is answered from its header if all its rows are in one
//! group and its statistics suffice for the conditions and the aggregates. Otherwise only its requested columns are
//! decoded. All remaining rows go through the same merge as in a row scan.

mod blocks;
mod columns;
pub(super) mod end_rows;
mod ends;
mod extremes;
mod group_batch;
mod groups;
mod output;
pub(super) mod refresh;
pub(super) mod states;
pub(super) mod value_groups;
pub(crate) mod window_cache;

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::buffer::BooleanBuffer;
use model::aggregate::{AggregateRequest, Function, Windows};
use model::scan::Order;
use model::{ColumnId, TimeRange};

use crate::block::Keys;
use crate::halt::Halt;
use crate::vnode::read::aggregate::columns::{InputColumns, InputRows};
use crate::vnode::read::aggregate::ends::EndSearch;
use crate::vnode::read::aggregate::groups::{GroupSpan, Groups};
use crate::vnode::read::aggregate::refresh::{Refresh, RefreshPart};
use crate::vnode::read::aggregate::states::{AggregateStates, BlockSummary, RangeEnd, Rows};
use crate::vnode::read::aggregate::value_groups::ValueGroups;
use crate::vnode::read::cells::{CellBuffer, ColumnView, widen_to_i64};
use crate::vnode::read::merge::{MergedRows, SeriesMerge};
use crate::vnode::read::predicate_pushdown::Conditions;
use crate::vnode::read::readahead::ReadaheadBuffer;
use crate::vnode::read::scan::{ScanInput, TableLookup};
use crate::vnode::read::segment::{ScanColumn, ScanSpec, SeriesFilter};
use crate::vnode::read::steps::{ScanSteps, split_range};
use crate::vnode::runs::flush::chunk_sources;
use crate::vnode::runs::run::{Block, Run};
use crate::vnode::write::memtable::{MemChunk, are_keys_ascending};
use crate::vnode::{BATCH_ROWS_MAX, Batches, Vnode};

/// The number of rows examined in one step. A scan can be cancelled between steps.
const STEP_ROWS: usize = 1 << 20;
/// Reading one block header counts as this many rows towards [`STEP_ROWS`], the work limit of one step.
const HEADER_COST: usize = 16;
/// The factor by which a query for the newest N time windows extends its scan into the past, when it found fewer than N
/// windows with rows.
const WIDEN_FACTOR: i64 = 8;

impl Vnode {
    /// Starts an aggregate scan, or answers it from the last-value cache.
    pub(super) fn aggregate(
        &self,
        mut prepared: ScanInput,
        mut request: AggregateRequest,
        point: &crate::vnode::ReadPoint,
    ) -> Result<Batches, Halt> {
        // The cache may be newer than a snapshot.
        request.options.last_cache &= point.view(prepared.view.suid).is_none() && request.options.time.is_none();
        if let Some(cached) = self.query_last_cache(&prepared, &request)? {
            return Ok(Box::new(std::iter::once(Ok(cached))));
        }
        Ok(match Refresh::plan(&self.windows, &mut prepared, &request)? {
            Some(part) => Box::new(part.read_cached(&prepared).chain(part.scan(prepared, request.rows)?)),
            None => Box::new(Aggregation::start(prepared, request)?),
        })
    }
}

/// A running aggregate request. It yields batches of partial aggregate states.
pub(super) struct Aggregation {
    request: AggregateRequest,
    prepared: ScanInput,
    tables: TableLookup,
    steps: ScanSteps,
    /// The remaining searches inwards from the ends of the time range, which replace a full scan if only first and last
    /// values are needed. The active search is the last element.
    searches: Vec<EndSearch>,
    /// The columns, series and time range of the part of the scan that is being read.
    spec: Arc<ScanSpec>,
    groups: Groups,
    /// The subdivision of `groups` by key columns. If there is one, `states` belong to its groups.
    value_groups: Option<ValueGroups>,
    states: Vec<AggregateStates>,
    columns: InputColumns,
    /// Receives the groups, if they are to be cached.
    refresh: Option<RefreshPart>,
    /// Whether some aggregate, such as `first` or `last`, needs each row's timestamp rather than just the time window
    /// that it falls into.
    needs_keys: bool,
    /// Whether some aggregate chooses a row by its time.
    selects_rows: bool,
    /// Whether all aggregates need only the newest rows of each series.
    newest_only: bool,
    /// The decoded columns of the current block, without those that are only text keys. The buffers are reused.
    cells: Vec<CellBuffer>,
    spans: Vec<GroupSpan>,
    disjoint_blocks: std::vec::IntoIter<(Arc<Run>, Arc<Block>)>,
    readahead: ReadaheadBuffer,
    merge: SeriesMerge,
    /// Memtable chunks that overlap nothing, and are each read alone after `merge`.
    disjoint_chunks: std::vec::IntoIter<Arc<MemChunk>>,
    /// Whether each series has only grown in time in the memtable, once that is known.
    is_appended: Option<bool>,
    /// For a query that needs only the newest N time windows, the recent time span being scanned for them. `None` if
    /// the whole range is scanned.
    newest: Option<NewestWindowsPass>,
    done: bool,
    failed: bool,
}

/// One attempt to answer a query for the newest N time windows by scanning only a recent time span. If too few of its
/// windows have rows, it is repeated with a longer span.
#[derive(Clone, Copy)]
struct NewestWindowsPass {
    /// The number of non-empty time windows that the query needs, counted from the newest.
    window_count: usize,
    /// The oldest stored timestamp in the query's range. Extending the scanned span beyond it cannot find more rows.
    oldest: i64,
    /// The timestamp at which the scanned span starts. The span extends to the end of the query's range.
    start: i64,
    /// The length of the scanned span in time windows, including those without rows.
    windows: i64,
}

/// Aggregate results grouped by table: the series ids of the tables, and the arrays of partial aggregate states, in
/// which row `i` belongs to the `i`-th id.
pub(super) type TableStates = (Vec<u32>, Vec<ArrayRef>);

/// The result of advancing an aggregation.
enum StepOutcome {
    /// The groups collected so far are ready to be emitted. There may be none.
    Groups,
    /// Many rows were examined and more remain, but nothing is ready yet.
    Pending,
    End,
}

impl Aggregation {
    /// Starts computing the aggregates of `request` over the snapshot of data in `prepared`.
    pub(super) fn start(prepared: ScanInput, request: AggregateRequest) -> Result<Self, Halt> {
        let columns = InputColumns::new(&request);
        let column_key_count = request.column_keys().count();
        let tombstones = prepared.tombstones();
        let range = request.rows.range;
        let spec = ScanSpec { columns: columns.all.clone(), series: prepared.series.clone(), range, tombstones };
        let states: Vec<AggregateStates> = request
            .aggregates
            .iter()
            .map(|aggregate| AggregateStates::new(*aggregate, request.data_type(*aggregate), columns.has_second_key))
            .collect();

        // Row keys are decoded for an aggregate of the key itself, and to choose a row unless a time column does so.
        let selects_rows = states.iter().any(AggregateStates::needs_keys);
        let time = request.options.time;
        let needs_keys = selects_rows && time.is_none()
            || request
                .aggregates
                .iter()
                .any(|aggregate| aggregate.column == ColumnId::KEY && aggregate.function != Function::Rows);

        let mut aggregation = Self {
            groups: Groups::new(request.series.len() > column_key_count, request.windows.clone()),
            value_groups: (column_key_count > 0).then(|| ValueGroups::new(column_key_count)),
            tables: prepared.tables(),
            steps: ScanSteps::new(prepared.series.clone(), range, Order::Any),
            searches: Vec::new(),
            cells: (0..columns.decoded).map(|_| CellBuffer::default()).collect(),
            spec: Arc::new(spec),
            selects_rows,
            needs_keys,
            newest_only: request.windows.is_none()
                && time.is_none()
                && !request.groups_by_column()
                && states.iter().all(|states| states.end() == Some(RangeEnd::Newest)),
            spans: Vec::new(),
            states,
            columns,
            refresh: None,
            disjoint_blocks: Vec::new().into_iter(),
            readahead: ReadaheadBuffer::default(),
            merge: SeriesMerge::new(Vec::new()),
            disjoint_chunks: Vec::new().into_iter(),
            is_appended: None,
            newest: None,
            done: false,
            failed: false,
            prepared,
            request,
        };
        aggregation.groups.valid = time.map_or(TimeRange::ALL, |time| time.valid);
        aggregation.plan_steps()?;
        Ok(aggregation)
    }

    /// Narrows the scan where possible. A query for the newest time windows reads only those windows. A query for first
    /// or last values reads inwards from the ends of its time range.
    fn plan_steps(&mut self) -> Result<(), Halt> {
        let has_no_series = matches!(&self.spec.series, SeriesFilter::Set(sids) if sids.is_empty());
        if self.request.rows.range.is_empty() || has_no_series {
            self.done = true;
            return Ok(());
        }
        match (&self.request.windows, self.request.newest) {
            _ if self.value_groups.is_some() || self.columns.time.is_some() => {}
            (Some(Windows::Fixed { step, .. }), Some(window_count)) => {
                self.newest = self.start_newest_pass(window_count, *step)?
            }
            (Some(_), _) => {}
            (None, _) => {
                self.count_whole_runs();
                let by_series = !self.request.series.is_empty();
                self.searches = EndSearch::plan(&self.states, &self.spec.series, self.spec.range, by_series);
                self.start_round()?;
            }
        }
        Ok(())
    }

    /// Speeds up an unfiltered, ungrouped `count(*)` by taking row counts from run file headers. The counted files are
    /// excluded from the scan. A file qualifies only if no other rows or tombstones overlap it.
    fn count_whole_runs(&mut self) {
        let request = &self.request;
        let spec = &self.spec;
        let counts_all = request.aggregates.iter().all(|aggregate| aggregate.function == Function::Rows)
            && request.series.is_empty()
            && !self.columns.has_conditions()
            && matches!(spec.series, SeriesFilter::All);
        if !request.statistics || !counts_all {
            return;
        }
        let rows = self.prepared.view.remove_whole_runs(spec, &self.prepared.overlay.chunks) as usize;
        if rows > 0
            && let Some(group) = self.groups.group_of_range(0, spec.range.min, spec.range.max)
        {
            for states in &mut self.states {
                states.resize(self.groups.len());
                states.summarize(group, &BlockSummary { rows, ends: None, statistics: None });
            }
        }
    }

    /// Continues the search for first and last values. Returns false if there is nothing left to search.
    fn start_round(&mut self) -> Result<bool, Halt> {
        while let Some(search) = self.searches.last_mut() {
            search.record_complete(&self.groups.sids, &self.states);
            if let Some(steps) = search.start_round(&self.prepared)? {
                self.steps = steps;
                return Ok(true);
            }
            self.searches.pop();
        }
        Ok(false)
    }

    fn restart_from(&mut self, min: i64) {
        self.steps =
            ScanSteps::new(self.prepared.series.clone(), TimeRange { min, ..self.request.rows.range }, Order::Any);
    }

    /// Restricts the scan to the newest `window_count` time windows, each `step` long, and returns the span chosen.
    /// Returns `None` and restricts nothing if these windows cover all stored rows anyway.
    fn start_newest_pass(&mut self, window_count: usize, step: i64) -> Result<Option<NewestWindowsPass>, Halt> {
        let view = &self.prepared.view;
        let mut stored: Option<TimeRange> = None;
        let mut note = |range: TimeRange| {
            let range = range.intersect(self.request.rows.range);
            if !range.is_empty() {
                stored = Some(stored.map_or(range, |known| known.hull(range)));
            }
        };
        // If the requested rows end before their newest slice does, the pass finds too few windows and the next one
        // starts earlier.
        let (newest, _) = split_range(&self.prepared, &self.spec.series, self.spec.range, 1, true)?;
        for range in [self.spec.range, newest] {
            view.runs.slices(range).iter().take(1).for_each(|slice| note(slice.keys));
        }
        let chunks = view.chunks.iter().chain(&self.prepared.overlay.chunks);
        chunks.filter(|chunk| self.spec.overlaps(chunk.sid_range, chunk.key_range)).for_each(|c| note(c.key_range));
        let (Some(stored), Some(windows)) = (stored, &self.request.windows) else { return Ok(None) };
        let count = i64::try_from(window_count).unwrap_or(i64::MAX).max(1);
        let start = windows.bounds_of(stored.max).0.saturating_sub(step.saturating_mul(count - 1));
        if start <= stored.min {
            return Ok(None);
        }
        self.restart_from(start);
        Ok(Some(NewestWindowsPass { window_count, oldest: stored.min, start, windows: count }))
    }

    /// For a query that needs the newest N time windows, discards the results and rescans a longer time span if fewer
    /// than N windows had rows. Returns whether it did.
    fn widen_pass(&mut self) -> Result<bool, Halt> {
        let Some(newest) = self.newest else { return Ok(false) };
        let Some(Windows::Fixed { step, .. }) = self.request.windows else { return Ok(false) };
        if self.groups.count_windows() >= newest.window_count {
            return Ok(false);
        }
        let windows = newest.windows.saturating_mul(WIDEN_FACTOR);
        let start = newest.start.saturating_sub(step.saturating_mul(windows - newest.windows));
        let covers_all_rows = start <= newest.oldest;
        let min = if covers_all_rows { self.request.rows.range.min } else { start };
        self.restart_from(min);
        self.newest = (!covers_all_rows).then_some(NewestWindowsPass { start, windows, ..newest });
        self.groups.clear();
        for state in &mut self.states {
            state.emit(self.request.rows.precision);
        }
        Ok(true)
    }

    /// Prepares to read the series and time range in `self.spec`. Its blocks are divided into those that can be
    /// aggregated directly, and those that overlap other data and must be merged first.
    fn open_step(&mut self) -> Result<(), Halt> {
        let uncommitted = &self.prepared.overlay.chunks;
        let view = &self.prepared.view;
        let mut disjoint = Vec::new();
        let mut overlapping = Vec::new();
        for (run, blocks) in view.marked_blocks(&self.spec, &[], uncommitted)? {
            let mut run_blocks = Vec::new();
            for (block, overlap) in blocks {
                if overlap.is_disjoint() {
                    disjoint.push((Arc::clone(&run), block));
                } else {
                    run_blocks.push((block, overlap));
                }
            }
            if !run_blocks.is_empty() {
                overlapping.push((run, run_blocks));
            }
        }

        let by_series = !self.request.series.is_empty();
        if self.newest_only {
            // Read the newest blocks first, so that older ones can be skipped once the newest value is known.
            disjoint.sort_by_key(|(_, block)| (if by_series { block.first().0 } else { 0 }, Reverse(block.keys().max)));
        } else if self.columns.time.is_some()
            && !self.request.rows.relation.segments().is_empty()
            && self.states.iter().any(|states| states.end() == Some(RangeEnd::Newest))
        {
            // The last block of a device usually has its newest row.
            disjoint.reverse();
        } else if by_series {
            // Sort the blocks so that the groups of each series are consecutive.
            disjoint.sort_by_key(|(_, block)| block.first());
        }
        self.disjoint_blocks = disjoint.into_iter();

        // If nothing overlaps the memtable and none of its rows replaces another, its chunks need no merging.
        let chunks =
            view.chunks.iter().chain(uncommitted).filter(|chunk| chunk.key_range.overlaps(self.request.rows.range));
        let reads_all_series =
            self.searches.is_empty() && self.prepared.count_series(&self.prepared.series) >= view.list.len();
        if reads_all_series
            && overlapping.is_empty()
            && *self.is_appended.get_or_insert_with(|| are_keys_ascending(chunks.clone()))
        {
            self.disjoint_chunks = chunks.cloned().collect::<Vec<_>>().into_iter();
        } else {
            let conditions = Arc::new(Conditions::for_columns(&self.request.rows.conditions, &self.spec.columns));
            self.merge = SeriesMerge::new(view.sources_of(overlapping, &self.spec, &conditions, uncommitted));
        }
        Ok(())
    }

    /// Returns the next batch of groups, which may be empty, or `None` at the end.
    fn step(&mut self) -> Result<Option<arrow::array::RecordBatch>, Halt> {
        Ok(match self.advance()? {
            StepOutcome::End => {
                if let Some(part) = self.refresh.take() {
                    part.finish();
                }
                None
            }
            StepOutcome::Pending => Some(arrow::array::RecordBatch::new_empty(
                self.refresh.as_ref().map_or(&self.request, RefreshPart::request).schema(),
            )),
            StepOutcome::Groups => Some(self.emit()?),
        })
    }

    /// Returns the sids and aggregate states of the next groups, or `None` at the end. The request must group by table.
    pub(super) fn next_states(&mut self) -> Result<Option<TableStates>, Halt> {
        loop {
            match self.advance()? {
                StepOutcome::End => return Ok(None),
                StepOutcome::Pending => {}
                StepOutcome::Groups => {
                    let states = self.emit_states();
                    let sids = std::mem::take(&mut self.groups.sids);
                    self.groups.clear();
                    return Ok(Some((sids, states)));
                }
            }
        }
    }

    /// Aggregates rows until groups are ready to be emitted, or the row limit of a step is reached.
    fn advance(&mut self) -> Result<StepOutcome, Halt> {
        if self.done {
            return Ok(StepOutcome::End);
        }
        let mut rows = 0;
        // A pass that may have to be repeated must not emit groups early.
        while rows < STEP_ROWS && (!self.is_full() || self.newest.is_some()) {
            if let Some((run, block)) = self.disjoint_blocks.next() {
                let mut readahead = std::mem::take(&mut self.readahead);
                let examined_rows = self.aggregate_block(&run, &block, &mut readahead);
                self.readahead = readahead;
                rows += examined_rows?;
                continue;
            }

            // After the disjoint blocks come the merged rows, the disjoint chunks, and then the next step.
            let picks = self.merge.next(BATCH_ROWS_MAX)?;
            if picks.rows > 0 {
                rows += picks.rows;
                self.aggregate_merged(&picks);
            } else if picks.paused {
                return Ok(StepOutcome::Pending);
            } else if let Some(chunk) = self.disjoint_chunks.next() {
                self.merge = SeriesMerge::new(chunk_sources(&[chunk], &self.spec).into_iter().collect());
            } else if let Some(spec) = self.steps.next(&self.prepared, &self.spec)? {
                self.spec = spec;
                self.open_step()?;
                rows += self.disjoint_blocks.len() * HEADER_COST;
            } else if !self.start_round()? && !self.widen_pass()? {
                self.done = true;
                return Ok(StepOutcome::Groups);
            }
        }

        let has_groups_to_emit = self.is_full() && self.newest.is_none();
        Ok(if has_groups_to_emit { StepOutcome::Groups } else { StepOutcome::Pending })
    }

    /// Filters and aggregates a batch of rows produced by merging overlapping blocks and memtable data.
    fn aggregate_merged(&mut self, picks: &MergedRows) {
        let cells = |(at, scan_column): (usize, &ScanColumn)| {
            widen_to_i64(&picks.column(at, scan_column).values, scan_column.data_type)
        };
        let cells: Vec<ArrayRef> = self.spec.columns.iter().enumerate().map(cells).collect();
        let texts: Vec<_> =
            self.columns.texts.iter().map(|at| ColumnView::from_array(&cells[*at]).encode(picks.rows)).collect();
        let cells: Vec<ColumnView<'_>> = cells[..self.cells.len()].iter().map(ColumnView::from_array).collect();

        let sids = picks.sids();
        let keys = picks.keys();
        let mut rows = Vec::new();
        let mut start = 0;
        while start < sids.len() {
            let rest = &sids[start..];
            let end = start + rest.iter().position(|sid| *sid != rest[0]).unwrap_or(rest.len());
            rows.push((sids[start], start..end));
            start = end;
        }

        let keys = Keys::Decoded { start: 0, keys };
        let input = InputRows { count: picks.rows, cells: &cells, texts: &texts, header: None, constant_keys: None };
        let (rows, mask) = self.columns.filter_rows(rows, &input, 0, self.needs_keys || self.selects_rows);
        let spans = match self.columns.time.filter(|_| self.groups.has_windows()) {
            Some(time) => self.split_by_column(rows, cells[time], None, 0, mask.as_ref()),
            None => self.split_by_key(rows, &keys, 0, mask.as_ref()),
        };
        self.add_rows(&spans, &keys.slice(keys.rows()), &input, mask.as_ref());
    }

    /// Calls [`Self::update_states`], after sorting the rows by their key columns if these vary.
    fn add_rows(&mut self, spans: &[GroupSpan], keys: &[i64], input: &InputRows<'_>, mask: Option<&BooleanBuffer>) {
        let mut filters: Vec<_> = (0..self.states.len()).map(|at| self.columns.mask(Some(at), input)).collect();
        let Some(value_groups) = &mut self.value_groups else {
            return self.update_states(spans, keys, input.cells, mask, &filters);
        };
        if let Some(values) = input.constant_keys {
            let spans = value_groups.relabel(spans, values);
            return self.update_states(&spans, keys, input.cells, mask, &filters);
        }
        let (rows, spans) = value_groups.regroup(spans, mask, input.texts);
        for filter in filters.iter_mut().flatten() {
            *filter = BooleanBuffer::collect_bool(rows.len(), |at| filter.value(rows.value(at) as usize));
        }
        let keys: Vec<i64> = rows.values().iter().map_while(|row| keys.get(*row as usize).copied()).collect();
        let is_input = |at: usize| self.selects_rows || self.columns.arguments.contains(&Some(at));
        let arrays: Vec<_> =
            input.cells.iter().enumerate().map(|(at, column)| is_input(at).then(|| column.gather(&rows))?).collect();
        let cells: Vec<_> =
            arrays.iter().map(|array| array.as_ref().map_or(ColumnView::AllNull, ColumnView::from_array)).collect();
        self.update_states(&spans, &keys, &cells, None, &filters);
    }

    /// Adds rows to the states of all aggregates. `keys` may be empty if no aggregate needs them. Rows outside `mask`
    /// or their aggregate's filter count as NULL.
    fn update_states(
        &mut self,
        spans: &[GroupSpan],
        keys: &[i64],
        cells: &[ColumnView<'_>],
        mask: Option<&BooleanBuffer>,
        filters: &[Option<BooleanBuffer>],
    ) {
        let second_keys = cells.iter().zip(&self.spec.columns).find(|(_, column)| column.id == ColumnId::SECOND_KEY);
        let second_keys = second_keys.map(|(cells, column)| (*cells, column.data_type));
        let groups = self.count_groups();
        let times = self.columns.time.map(|at| cells[at]);
        for (at, states) in self.states.iter_mut().enumerate() {
            states.resize(groups);
            let cells = self.columns.arguments[at].map_or(ColumnView::Longs(keys, None), |column| cells[column]);
            let valid = mask
                .into_iter()
                .chain(&filters[at])
                .chain(cells.valid())
                .cloned()
                .reduce(|combined, next| &combined & &next);
            let cells = valid.as_ref().map_or(cells, |valid| cells.with_valid(valid));
            states.update(&Rows { spans, keys, cells, second_keys, times });
        }
    }
}

impl Iterator for Aggregation {
    type Item = Result<arrow::array::RecordBatch, Halt>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let next = self.step();
        self.failed = next.is_err();
        next.transpose()
    }
}
