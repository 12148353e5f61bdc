//! Executes scan requests for rows and statistics, and dispatches the others.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, PrimitiveArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::datatypes::{Int64Type, SchemaRef};
use model::chunk::ChunkSummary;
use model::scan::{
    ColumnFilter, KeyedRequest, Order, Output, RowsRequest, ScanRequest, Series, StatisticsRequest, column_bytes,
    statistics_schema,
};
use model::schema::Relation;
use model::{ColumnId, Precision};

use crate::halt::Halt;
use crate::vnode::ReadPoint;
use crate::vnode::open_reads::OpenScan;
use crate::vnode::read::aggregate::end_rows::EndRowFilter;
use crate::vnode::read::aggregate::value_groups::RowKeys;
use crate::vnode::read::assemble::per_series;
use crate::vnode::read::cells::{ColumnView, widen_to_i64};
use crate::vnode::read::key_set::KeySet;
use crate::vnode::read::keyed::{Candidates, find_candidates};
use crate::vnode::read::lookup::read_few_rows;
use crate::vnode::read::merge::{BATCH_BYTES, MergeRest, MergedRows, SeriesMerge};
use crate::vnode::read::ordered;
use crate::vnode::read::overlay::{self, OverlayData};
use crate::vnode::read::predicate_pushdown::Conditions;
use crate::vnode::read::segment::{ScanColumn, ScanSpec, SeriesFilter};
use crate::vnode::read::steps::ScanSteps;
use crate::vnode::read::time_merge::TimeMerge;
use crate::vnode::read::top;
use crate::vnode::read::view::View;
use crate::vnode::series::source::{TableSource, read_column};
use crate::vnode::series::{self, SeriesList, TableAttribute};
use crate::vnode::tombstones::Tombstones;
use crate::vnode::watchers::change_set::{ChangeSet, merge_ranges};
use crate::vnode::{BATCH_ROWS_MAX, Batches, Vnode};

/// The lower bound for a scan's batch size in rows, which is otherwise reduced for wide rows to limit the bytes per
/// batch.
const BATCH_ROWS_MIN: usize = 64;
/// The maximum number of rows examined for one batch. A scan can be cancelled only between batches, so it must yield
/// even if no row matches.
const YIELD_AFTER_ROWS: usize = if cfg!(test) { 50 } else { 1 << 18 };
/// The number of blocks without a match after which a time-ordered scan yields, so that it can be cancelled.
const YIELD_AFTER_BLOCKS: usize = if cfg!(test) { 3 } else { 256 };
/// The row limit of the first batch, before the width of rows and their tags is known.
const FIRST_BATCH_ROWS: usize = if cfg!(test) { 7 } else { 1024 };

impl Vnode {
    /// Starts the scan for a request. The returned iterator keeps the vnode alive.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::scan`].
    pub fn scan_at(&self, request: ScanRequest, point: &ReadPoint) -> Result<Batches, Halt> {
        self.check_running()?;
        let without_rows = |batches: Batches| OpenScan::new(batches, None);
        let scan = match request {
            ScanRequest::Rows(request) => read_rows(self.prepare_indexed_scan(&request, point)?, request, None, &[])?,
            ScanRequest::Chunks(suid, column) => {
                let chunks = ChunkSummary::encode(&self.view(suid).list_chunks(column, &[]));
                without_rows(Box::new(std::iter::once(Ok(chunks))))
            }
            ScanRequest::AnyOf(request, alternatives) => {
                read_rows(self.prepare_indexed_scan(&request, point)?, request, None, &alternatives)?
            }
            ScanRequest::Top(request, ranking) => {
                let input = self.prepare_indexed_scan(&request, point)?;
                if input.few_rows.is_some() {
                    read_rows(input, RowsRequest { limit: None, filters: Vec::new(), ..request }, None, &[])?
                } else {
                    let view = input.view.clone();
                    OpenScan::new(top::start_scan(input, request, ranking)?, Some(view))
                }
            }
            ScanRequest::Tags(request) => without_rows(Box::new(self.scan_tags(request, point, &[])?)),
            ScanRequest::TagLookup(request, filters) => {
                without_rows(Box::new(self.scan_tags(request, point, &filters)?))
            }
            ScanRequest::Statistics(request) => without_rows(Box::new(std::iter::once(Ok(read_statistics(
                &self.view(request.relation.suid),
                &request,
            ))))),
            ScanRequest::Aggregate(request) => {
                let input = self.prepare_indexed_scan(&request.rows, point)?;
                let view = input.view.clone();
                OpenScan::new(self.aggregate(input, request, point)?, Some(view))
            }
            ScanRequest::Keyed(request) => self.scan_keys(request, point)?,
            ScanRequest::Watchers(query) => without_rows(Box::new(self.query_watchers(&query)?.into_iter().map(Ok))),
            ScanRequest::Taken(request) => OpenScan::resumable(self.scan_taken(request, point)?),
            ScanRequest::Snapshot(..) | ScanRequest::AtSnapshot(..) => unreachable!("the replica resolves snapshots"),
        };
        Ok(scan.register(self))
    }

    /// Gathers the inputs of a scan: a snapshot of the relation, the uncommitted changes of the requesting transaction,
    /// and the ids of the series to read.
    pub(crate) fn prepare_scan(&self, request: &RowsRequest, point: &ReadPoint) -> Result<ScanInput, Halt> {
        let suid = request.relation.suid;
        let changes = overlay::divide_by_shard(request);

        // Resolve the tables of the uncommitted changes and the requested ones together, under the lock of the view.
        let mut names = overlay::names(&changes, suid);
        let overlay_name_count = names.len();
        if let Series::Named(list) = &request.series {
            names.extend(list.iter().map(String::as_str));
        }
        let (view, named_tables) = self.view_with_tables(suid, &names, point)?;
        let is_ours = |name: &str| self.options.owns(name);
        let overlay_data = overlay::build(&view, &changes, &named_tables[..overlay_name_count], &is_ours);

        let series = match &request.series {
            Series::All => match view.all_series() {
                SeriesFilter::Set(sids) if !overlay_data.tables.is_empty() => {
                    let new_sids = overlay_data.tables.iter().map(|table| table.sid);
                    SeriesFilter::Set(sids.iter().copied().chain(new_sids).collect())
                }
                filter => filter,
            },
            Series::Sids(sids) => {
                let places = view.list.locate(sids);
                let known = places.flat_map(|(part, places)| places.into_iter().map(|at| part.sids()[at as usize]));
                let known: Vec<u32> = known.collect();
                let is_every_series = known.len() == view.list.len() && overlay_data.tables.is_empty();
                if is_every_series { view.all_series() } else { SeriesFilter::Set(known.into()) }
            }
            Series::Named(list) => {
                let stored = named_tables[overlay_name_count..].iter().flatten().copied();
                let uncommitted =
                    overlay_data.tables.iter().filter(|table| list.iter().any(|name| **name == *table.name));
                let mut sids: Vec<u32> = stored.chain(uncommitted.map(|series| series.sid)).collect();
                sids.sort_unstable();
                sids.dedup();
                SeriesFilter::Set(sids.into())
            }
        };

        let mut input = ScanInput { view, overlay: overlay_data, series, ranges: None, few_rows: None };
        input.prune(request);
        Ok(input)
    }

    /// Like [`Self::prepare_scan`], but also skips what lies outside the bounds of the keys.
    pub(crate) fn prepare_keyed_scan(
        &self,
        request: &KeyedRequest,
        point: &ReadPoint,
    ) -> Result<(ScanInput, KeySet), Halt> {
        let mut input = self.prepare_scan(&request.rows, point)?;
        let keys = KeySet::new(&request.rows, &request.columns, &request.keys);
        input.skip_excluded(&request.rows.relation, &keys.bounds(), true);
        Ok((input, keys))
    }

    /// Like [`Self::prepare_scan`], but skips rows by an index if few have the keys or the range that are wanted.
    pub(super) fn prepare_indexed_scan(&self, request: &RowsRequest, point: &ReadPoint) -> Result<ScanInput, Halt> {
        let input = self.prepare_scan(request, point)?;
        let candidates = match request.list_indexed_keys() {
            Some((columns, keys)) => {
                let keys = KeySet::new(request, &columns, &keys);
                Some(find_candidates(&input, &keys, &request.conditions)?)
            }
            None => ordered::find_in_range(&input, request)?,
        };
        Ok(candidates.into_iter().fold(input, ScanInput::with_candidates))
    }

    /// Starts a scan of only those rows that may have one of the requested keys.
    fn scan_keys(&self, request: KeyedRequest, point: &ReadPoint) -> Result<OpenScan, Halt> {
        let (input, keys) = self.prepare_keyed_scan(&request, point)?;
        let candidates = find_candidates(&input, &keys, &[])?;
        tracing::trace!(ranges = candidates.ranges.len(), rows_hashed = candidates.rows_hashed, "searched for keys");
        read_rows(input.with_candidates(candidates), request.rows, Some(keys), &[])
    }

    /// Starts a scan of the rows that a round of a consumer group has taken.
    fn scan_taken(&self, request: model::watch::TakenRowsRequest, point: &ReadPoint) -> Result<RowsScan, Halt> {
        let taken = self.inner.read().state.watchers.taken(&request.watcher, request.round).unwrap_or_default();
        let mut input = self.prepare_scan(&request.rows, point)?;
        input.series = SeriesFilter::Set(input.sids().into_iter().filter(|sid| taken.has_table(*sid)).collect());
        input.ranges = Some(merge_ranges(&[&taken], request.rows.range).into_iter().map(|(range, _)| range).collect());
        Ok(RowsScan { taken: Some(taken), ..RowsScan::new(input, request.rows, None, &[]) })
    }
}

/// Looks up the rows of a request if they are few, and otherwise starts to scan them.
fn read_rows(
    input: ScanInput,
    request: RowsRequest,
    keys: Option<KeySet>,
    alternatives: &[ColumnFilter],
) -> Result<OpenScan, Halt> {
    Ok(match read_few_rows(&input, &request, keys.as_ref())? {
        Some(rows) => OpenScan::new(Box::new((rows.num_rows() > 0).then_some(Ok(rows)).into_iter()), None),
        None => OpenScan::resumable(RowsScan::new(input, request, keys, alternatives)),
    })
}

/// Returns the number of tables, the estimated number of rows, and the stored bytes of a relation.
fn read_statistics(view: &View, request: &StatisticsRequest) -> RecordBatch {
    let rows =
        view.estimate_stored_rows(request.range) + view.chunks.iter().map(|chunk| chunk.rows() as u64).sum::<u64>();
    let to_array = |number: u64| Arc::new(Int64Array::from(vec![number as i64])) as ArrayRef;
    batch(&statistics_schema(), vec![to_array(view.list.len() as u64), to_array(rows), to_array(view.runs.bytes)], 1)
}

/// The inputs of a scan: a view, the transaction's uncommitted changes, and the requested series.
#[derive(Clone)]
pub(crate) struct ScanInput {
    pub(crate) view: View,
    pub(crate) overlay: OverlayData,
    pub(crate) series: SeriesFilter,
    /// Ascending, disjoint ranges of keys. If they are set, no other rows are read.
    pub(crate) ranges: Option<Arc<[model::TimeRange]>>,
    /// The ascending ids of the only rows in `ranges` that can match, if they are few.
    pub(crate) few_rows: Option<Vec<i64>>,
}

impl ScanInput {
    /// Restricts the scan to the rows that indexes have proposed.
    pub(super) fn with_candidates(self, candidates: Candidates) -> Self {
        Self { ranges: Some(candidates.ranges.into()), few_rows: candidates.few_rows, ..self }
    }

    /// Returns the number of series that a filter selects.
    pub(crate) fn count_series(&self, series: &SeriesFilter) -> usize {
        match series {
            SeriesFilter::All => self.view.list.len() + self.overlay.tables.len(),
            SeriesFilter::Set(sids) => sids.len(),
        }
    }

    /// Returns all tombstones, both stored and uncommitted.
    pub(crate) fn tombstones(&self) -> Vec<Arc<Tombstones>> {
        let mut tombstones = self.view.tombstones.clone();
        if !self.overlay.tombstones.is_empty() {
            tombstones.push(Arc::new(self.overlay.tombstones.clone()));
        }
        tombstones
    }

    /// Returns a lookup from series id to table name and tags, which includes the tables created by the uncommitted
    /// transaction.
    pub(crate) fn tables(&self) -> TableLookup {
        TableLookup { stored: self.view.list.clone(), uncommitted: self.overlay.tables.clone() }
    }

    /// Returns the sids of the requested series in ascending order.
    pub(crate) fn sids(&self) -> Vec<u32> {
        self.list_series(&self.series)
    }

    /// Returns the sids that a filter selects, ascending.
    pub(crate) fn list_series(&self, series: &SeriesFilter) -> Vec<u32> {
        match series {
            SeriesFilter::All => {
                let mut sids = self.view.list.sids().to_vec();
                sids.extend(self.overlay.tables.iter().map(|series| series.sid));
                sids
            }
            SeriesFilter::Set(sids) => sids.to_vec(),
        }
    }
}

/// A running scan that returns rows in batches.
pub(in crate::vnode) struct RowsScan {
    pub(in crate::vnode) prepared: ScanInput,
    steps: ScanSteps,
    /// The step that `merge` reads.
    current: Arc<ScanSpec>,
    /// Whether the last batch was empty, so that `merge` may not have passed a key yet.
    is_searching: bool,
    order: Order,
    filters: Vec<ColumnFilter>,
    /// The merge that yields the rows of the series and time range being read, which are one part of the whole scan.
    /// `None` before the first part.
    merge: Option<Merge>,
    output: Vec<Output>,
    spec: Arc<ScanSpec>,
    conditions: Arc<Conditions>,
    /// In a lookup, the keys of the rows to return. Their columns come first in `spec`.
    keys: Option<KeySet>,
    /// The changes whose rows a consumer group reads.
    taken: Option<Arc<ChangeSet>>,
    schema: SchemaRef,
    tables: TableLookup,
    relation: Arc<model::schema::Relation>,
    precision: Precision,
    left: usize,
    /// The row limit of the next batch.
    step: usize,
    /// The number of batches so far.
    batches: usize,
    failed: bool,
}

/// The merge that combines a scan's blocks and memtable rows, with output ordered either by series or by time.
enum Merge {
    Series(SeriesMerge),
    Time(TimeMerge),
}

/// Looks up the names and tags of the tables in a scan, both stored and uncommitted.
pub(crate) struct TableLookup {
    stored: SeriesList,
    uncommitted: Vec<Arc<series::Series>>,
}

impl TableLookup {
    fn read(&self, attribute: &TableAttribute, sids: &[u32]) -> Result<ArrayRef, Halt> {
        let uncommitted = |sid| self.uncommitted.iter().find(|series| series.sid == sid).map(TableSource::Memory);
        let find = |sid: &u32| {
            self.stored.get(*sid).or_else(|| uncommitted(*sid)).expect("a scan returns only its own tables")
        };
        per_series(sids, |distinct| read_column(attribute, distinct.iter().map(find)))
    }

    /// Returns the value of tag `id` for each row, given the rows' sids.
    pub(crate) fn tags(
        &self,
        sids: &[u32],
        id: ColumnId,
        relation: &Relation,
        precision: Precision,
    ) -> Result<ArrayRef, Halt> {
        let tag = relation.tags.iter().find(|tag| tag.id == id).expect("the tag was checked when the schema was built");
        self.read(&TableAttribute::Tag(id, tag.data_type, precision), sids)
    }

    /// Returns the table name for each row, given the rows' sids.
    pub(crate) fn names(&self, sids: &[u32]) -> Result<ArrayRef, Halt> {
        self.read(&TableAttribute::Name, sids)
    }
}

impl RowsScan {
    pub(super) fn new(
        prepared: ScanInput,
        mut request: RowsRequest,
        keys: Option<KeySet>,
        alternatives: &[ColumnFilter],
    ) -> Self {
        let mut columns = keys.as_ref().map_or_else(Vec::new, |keys| keys.columns.clone());
        for output in &request.output {
            if let Output::Column(id) = output
                && *id != ColumnId::KEY
                && let Some(column) = request.relation.columns.iter().find(|column| column.id == *id)
                && !columns.iter().any(|scan_column| scan_column.id == *id)
            {
                columns.push(ScanColumn::new(*id, column.data_type, request.precision));
            }
        }

        // Conditions add the columns that they test after those of the lookup keys and the output.
        let end_rows = EndRowFilter::take(&mut request, &mut columns);
        let mut conditions = Conditions::new(&request, alternatives, &mut columns);
        conditions.end_rows = end_rows;
        conditions.ignores_keys = keys.is_none()
            && (request.order == Order::Any
                || request.order == Order::SeriesTime && !request.relation.is_time_series())
            && !request.output.contains(&Output::Column(ColumnId::KEY));

        let series = prepared.series.clone();
        let tombstones = prepared.tombstones();
        let spec = Arc::new(ScanSpec { columns, series, range: request.range, tombstones });
        // A limit counts rows before the filters are applied, so filters must not skip blocks.
        let filters = if request.limit.is_some() { Vec::new() } else { request.filters.clone() };

        Self {
            steps: ScanSteps::new(prepared.series.clone(), request.range, request.order),
            current: Arc::clone(&spec),
            is_searching: false,
            order: request.order,
            filters,
            merge: None,
            taken: None,
            schema: request.schema(),
            output: request.output,
            spec,
            conditions: Arc::new(conditions),
            keys,
            tables: prepared.tables(),
            relation: request.relation,
            precision: request.precision,
            left: request.limit.unwrap_or(usize::MAX),
            step: FIRST_BATCH_ROWS,
            batches: 0,
            failed: false,
            prepared,
        }
    }

    /// Returns the next batch. It is empty if many rows were examined and none matched.
    fn next_rows(&mut self) -> Result<Option<RecordBatch>, Halt> {
        let rows_max = self.left.min(self.step);
        if rows_max == 0 {
            return Ok(None);
        }

        if let Some(end_rows) = self.conditions.end_rows.as_ref().filter(|_| self.batches == 0 && self.keys.is_none()) {
            end_rows.read_headers(&self.prepared, &self.spec, &self.conditions)?;
        }

        // Merge and filter until some rows match, or until it is time to let the caller cancel the scan.
        let mut examined_rows = 0;
        let picks = loop {
            let mut picks = match &mut self.merge {
                Some(Merge::Series(merge)) => merge.next(rows_max)?,
                Some(Merge::Time(merge)) => merge.next(rows_max)?,
                None => MergedRows::default(),
            };

            // The current step is exhausted, or none has begun, so start the merge of the next one.
            if picks.rows == 0 && !picks.paused {
                let is_first = self.merge.take().is_none();
                let Some(spec) = self.steps.next(&self.prepared, &self.spec)? else { return Ok(None) };
                self.merge = Some(match (&self.taken, self.order) {
                    (None, order) => start_merge(&self.prepared, &spec, &self.filters, &self.conditions, order)?,
                    // Taken rows are told by their versions, which a source that filters does not decode.
                    (Some(_), Order::Any | Order::SeriesTime) => {
                        Merge::Series(SeriesMerge::new(self.prepared.view.sources(&spec)?))
                    }
                    (Some(_), order) => {
                        Merge::Time(start_time_merge(&self.prepared, &spec, &[], &Arc::default(), order)?)
                    }
                });
                self.current = spec;
                // Conditions can exclude step after step, and the scan must stay cancellable.
                picks.paused = !is_first && !self.conditions.is_empty();
            }

            examined_rows += picks.rows;
            self.apply_conditions(&mut picks);
            self.apply_keys(&mut picks);
            if let Some(taken) = &self.taken {
                picks.retain(&taken.mask(&picks.sids(), &picks.keys(), &picks.versions()));
            }
            if picks.rows > 0 || picks.paused || examined_rows >= YIELD_AFTER_ROWS {
                break picks;
            }
        };

        self.left -= picks.rows;
        self.batches += 1;
        self.is_searching = picks.rows == 0;

        // A cursor may now stay open for hours, so release the runs that were already read. That takes time for each
        // remaining run, so do it at doubling intervals.
        if self.left > 0 && self.batches.is_power_of_two() {
            self.prepared.view.restrict_to(self.steps.pending_range().hull(self.current.range));
        }

        // The width of these rows decides how many fit into the next batch.
        let rows = self.assemble(&picks)?;
        let bytes: usize = rows.columns().iter().map(column_bytes).sum();
        if let Some(width) = bytes.checked_div(picks.rows) {
            self.step = BATCH_ROWS_MAX.min(BATCH_BYTES / width.max(1)).max(BATCH_ROWS_MIN);
        }
        Ok(Some(rows))
    }

    /// Drops the merge, so that the scan refers to rows only through its view. Returns false if the scan is not between
    /// two keys, and must first return another batch.
    pub(in crate::vnode) fn suspend(&mut self) -> bool {
        let rest = match &mut self.merge {
            // A new merge would repeat the search, and a scan that is suspended after each batch would never end.
            Some(_) if self.is_searching => MergeRest::Unknown,
            Some(Merge::Series(merge)) => merge.find_rest(),
            Some(Merge::Time(merge)) => merge.find_rest(),
            None => MergeRest::Nothing,
        };
        match rest {
            MergeRest::From(sid, key) => self.steps.put_back(&self.prepared, &self.current, sid, key),
            MergeRest::Nothing => {}
            MergeRest::Unknown => return false,
        }
        (self.merge, self.step) = (None, self.step.min(FIRST_BATCH_ROWS));
        self.prepared.view.restrict_to(self.steps.pending_range());
        true
    }

    /// Estimates the memory that [`Self::suspend`] frees.
    pub(in crate::vnode) fn working_bytes(&self) -> usize {
        match &self.merge {
            Some(Merge::Series(merge)) => merge.working_bytes(),
            Some(Merge::Time(merge)) => merge.working_bytes(),
            None => 0,
        }
    }

    /// Removes the rows that fail a condition, unless they were already filtered when their blocks were read.
    fn apply_conditions(&self, picks: &mut MergedRows) {
        if self.conditions.is_empty() || picks.segments.iter().all(|segment| segment.filtered) {
            return;
        }
        let cells = |at: usize| picks.column(at, &self.spec.columns[at]).values;
        let mut mask = self.conditions.mask(&self.spec, picks.rows, cells);
        if let Some(end_rows) = &self.conditions.end_rows {
            let read = |at: usize| widen_to_i64(&cells(at), self.spec.columns[at].data_type);
            let keys: Vec<_> =
                end_rows.keys.iter().map(|(at, _)| ColumnView::from_array(&read(*at)).encode(picks.rows)).collect();
            mask = end_rows.select(&mask, ColumnView::from_array(&read(end_rows.time.0)), &RowKeys::Each(&keys));
        }
        picks.retain(&mask);
    }

    /// Removes the rows that have none of the requested keys.
    fn apply_keys(&self, rows: &mut MergedRows) {
        let Some(keys) = self.keys.as_ref().filter(|_| rows.rows > 0) else { return };
        let arrays: Vec<ArrayRef> =
            keys.columns.iter().enumerate().map(|(index, column)| rows.column(index, column).values).collect();
        rows.retain(&keys.mask(&arrays));
    }

    fn assemble(&self, picks: &MergedRows) -> Result<RecordBatch, Halt> {
        let needs_sids = self.output.iter().any(|output| !matches!(output, Output::Column(_)));
        let sids = if needs_sids { picks.sids() } else { Vec::new() };
        let columns = self.output.iter().map(|output| self.column(*output, picks, &sids)).collect::<Result<_, _>>()?;
        Ok(batch(&self.schema, columns, picks.rows))
    }

    fn column(&self, output: Output, picks: &MergedRows, sids: &[u32]) -> Result<ArrayRef, Halt> {
        Ok(match output {
            Output::Column(ColumnId::KEY) => key_array(picks.keys(), &self.relation, self.precision),
            Output::Column(id) => match self.spec.columns.iter().position(|scan_column| scan_column.id == id) {
                Some(at) => picks.detached_column(at, &self.spec.columns[at]),
                None => panic!("{} has no column {id}", self.relation.name),
            },
            Output::Tag(id) => self.tables.tags(sids, id, &self.relation, self.precision)?,
            Output::TableName => self.tables.names(sids)?,
            Output::Sid => Arc::new(UInt32Array::from(sids.to_vec())),
        })
    }
}

impl Iterator for RowsScan {
    type Item = Result<RecordBatch, Halt>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let next = self.next_rows();
        self.failed = next.is_err();
        next.transpose()
    }
}

fn start_merge(
    prepared: &ScanInput,
    spec: &Arc<ScanSpec>,
    filters: &[ColumnFilter],
    conditions: &Arc<Conditions>,
    order: Order,
) -> Result<Merge, Halt> {
    let uncommitted = &prepared.overlay.chunks;
    let is_by_series = match order {
        Order::Any | Order::SeriesTime => true,
        // For a single series, ordering by series and ordering by time are the same.
        Order::TimeAscending => spec.series.single().is_some(),
        Order::TimeDescending => false,
    };
    if is_by_series {
        let sources = prepared.view.filtering_sources(spec, filters, conditions, uncommitted)?;
        return Ok(Merge::Series(SeriesMerge::new(sources)));
    }
    start_time_merge(prepared, spec, filters, conditions, order).map(Merge::Time)
}

fn start_time_merge(
    prepared: &ScanInput,
    spec: &Arc<ScanSpec>,
    filters: &[ColumnFilter],
    conditions: &Arc<Conditions>,
    order: Order,
) -> Result<TimeMerge, Halt> {
    let uncommitted = &prepared.overlay.chunks;
    let descending = order == Order::TimeDescending;
    let segments = prepared.view.lazy_segments(spec, filters, conditions, uncommitted, descending)?;
    let pause = if conditions.is_empty() { 0 } else { YIELD_AFTER_BLOCKS };
    Ok(TimeMerge::new(segments, descending).with_pause_after(pause))
}

/// Converts keys to an array: timestamps if the relation has a key column, and row ids otherwise.
fn key_array(keys: Vec<i64>, relation: &model::schema::Relation, precision: Precision) -> ArrayRef {
    let keys = PrimitiveArray::<Int64Type>::from(keys);
    match relation.columns.iter().find(|column| column.id == ColumnId::KEY) {
        Some(column) => arrow::compute::cast(&keys, &column.data_type.arrow(precision))
            .expect("a key is a timestamp, which is an integer"),
        None => Arc::new(keys),
    }
}

/// Builds a record batch with an explicit row count, so that it may have no columns.
pub(crate) fn batch(schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> RecordBatch {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options).expect("the columns match the schema")
}
