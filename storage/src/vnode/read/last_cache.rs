//! The last-value cache: the newest row and the newest values of every table of a relation, for databases with
//! CACHEMODEL.
//!
//! Writes do not update the cache. It holds the results as of the view of the last query, and the next query reads only
//! the rows written since. If all new rows of a table come after its newest cached row, the cache is updated from them.
//! If older times were written, the table is read again, and after a delete the whole relation is. The cache is
//! therefore exact. It is empty after a restart, and results that do not fit in memory are not cached. Start reading at
//! [`Vnode::query_last_cache`].

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, new_null_array};
use arrow::compute::interleave;
use arrow::datatypes::Int64Type;
use model::aggregate::{Aggregate, AggregateRequest, Function, SeriesKey};
use model::options::CacheModel;
use model::scan::{RowsRequest, Series};
use model::{ColumnId, Suid, TimeRange};
use parking_lot::Mutex;

use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::aggregate::Aggregation;
use crate::vnode::read::overlay::OverlayData;
use crate::vnode::read::scan::{ScanInput, batch};
use crate::vnode::read::segment::SeriesFilter;
use crate::vnode::read::view::View;
use crate::vnode::runs::header_cache::CacheReservation;
use crate::vnode::write::memtable::as_type;

/// The aggregate that finds the key of a table's newest row. It is always cached.
const NEWEST: Aggregate = Aggregate { function: Function::LastRow, column: ColumnId::KEY };
/// The value that stands in for an array index in [`CachedColumn::locations`] when a table has no cached value.
const NO_CELL: u32 = u32::MAX;
/// The number of Arrow arrays that a cached column may accumulate, one per cache update, before its current values are
/// copied into a single array.
const ARRAYS_MAX: usize = if cfg!(test) { 3 } else { 256 };

/// Limits the superseded values that a cached column retains. They are discarded once the column holds more than
/// `2 * tables + EXCESS_CELLS_MAX` values.
const EXCESS_CELLS_MAX: usize = 65_536;

/// The last-value cache of a vnode, with one entry for each relation.
#[derive(Default)]
pub(crate) struct LastCache {
    relations: Mutex<HashMap<Suid, Arc<Mutex<Option<CacheEntry>>>>>,
}

impl LastCache {
    fn entry(&self, suid: Suid) -> Arc<Mutex<Option<CacheEntry>>> {
        Arc::clone(self.relations.lock().entry(suid).or_default())
    }

    /// Removes the entry of a relation.
    fn remove(&self, suid: Suid) {
        self.relations.lock().remove(&suid);
    }

    /// Removes the entries of the relations for which `keep` returns false.
    fn retain(&self, keep: impl Fn(Suid) -> bool) {
        self.relations.lock().retain(|suid, _| keep(*suid));
    }
}

/// The cached `last` and `last_row` results for every table of one relation, as of the query that last refreshed them.
struct CacheEntry {
    clock: u64,
    horizon: u64,
    deletes: u64,
    /// The cached results of each aggregate. The first element is always for [`NEWEST`], the timestamp of each table's
    /// newest row.
    columns: Vec<CachedColumn>,
    memory: CacheReservation,
}

/// The cached results of one aggregate, indexed by sid.
struct CachedColumn {
    aggregate: Aggregate,
    /// The timestamp of each table's cached value, indexed by series id. It is meaningless for a table without a cached
    /// value.
    keys: Vec<i64>,
    /// The location of each table's cached value, indexed by series id: an index into `arrays`, and the row in that
    /// array.
    locations: Vec<(u32, u32)>,
    arrays: Vec<ArrayRef>,
}

impl CachedColumn {
    fn new(aggregate: Aggregate) -> Self {
        Self { aggregate, keys: Vec::new(), locations: Vec::new(), arrays: Vec::new() }
    }

    /// Returns whether the relation still has this column, with the same type.
    fn is_current(&self, rows: &RowsRequest) -> bool {
        let column = rows.relation.columns.iter().find(|column| column.id == self.aggregate.column);
        let has_same_type = |column: &model::schema::Column| {
            let arrow_type = column.data_type.arrow(rows.precision);
            self.arrays.first().is_none_or(|array| *array.data_type() == arrow_type)
        };
        column.map_or(self.aggregate.column == ColumnId::KEY, has_same_type)
    }

    /// Returns the key of a table's cached row, if it has one.
    fn key(&self, sid: u32) -> Option<i64> {
        let place = self.locations.get(sid as usize)?;
        (place.0 != NO_CELL).then(|| self.keys[sid as usize])
    }

    /// Caches the value `cells[i]` with the timestamp `keys[i]` for table `sids[i]`, unless the table's cached value is
    /// at least as new.
    fn update(&mut self, sids: &[u32], keys: &Int64Array, cells: &ArrayRef) {
        let array = self.arrays.len() as u32;
        for (row, sid) in sids.iter().enumerate().filter(|(row, _)| keys.is_valid(*row)) {
            let key = keys.value(row);
            if self.key(*sid).is_some_and(|known| known >= key) {
                continue;
            }
            let at = *sid as usize;
            if at >= self.locations.len() {
                self.locations.resize(at + 1, (NO_CELL, 0));
                self.keys.resize(at + 1, 0);
            }
            (self.keys[at], self.locations[at]) = (key, (array, row as u32));
        }
        self.arrays.push(Arc::clone(cells));
        let held: usize = self.arrays.iter().map(|array| array.len()).sum();
        if self.arrays.len() > ARRAYS_MAX || held > 2 * self.locations.len() + EXCESS_CELLS_MAX {
            let all_sids: Vec<u32> = (0..self.locations.len() as u32).collect();
            self.arrays = vec![self.cells(&all_sids, i64::MIN)];
            for (at, place) in self.locations.iter_mut().enumerate().filter(|(_, place)| place.0 != NO_CELL) {
                *place = (0, at as u32);
            }
        }
    }

    fn bytes(&self) -> usize {
        let cells: usize = self.arrays.iter().map(|array| array.get_array_memory_size()).sum();
        cells + self.keys.capacity() * size_of::<i64>() + self.locations.capacity() * size_of::<(u32, u32)>()
    }

    fn remove(&mut self, sid: u32) {
        if let Some(place) = self.locations.get_mut(sid as usize) {
            *place = (NO_CELL, 0);
        }
    }

    /// Returns the table among `sids` that has the newest row.
    fn newest(&self, sids: &[u32]) -> Option<u32> {
        sids.iter().copied().filter(|sid| self.key(*sid).is_some()).max_by_key(|sid| self.key(*sid))
    }

    /// Returns the cached value of each table in `sids`, or NULL where there is none or its timestamp is before `min`.
    /// [`CachedColumn::update`] must have been called at least once.
    fn cells(&self, sids: &[u32], min: i64) -> ArrayRef {
        let null = new_null_array(self.arrays[0].data_type(), 1);
        let mut arrays: Vec<&dyn Array> = self.arrays.iter().map(|array| &**array).collect();
        arrays.push(&*null);
        let nowhere = (self.arrays.len(), 0);
        let locate = |sid: &u32| match self.key(*sid) {
            Some(key) if key >= min => {
                let (array, row) = self.locations[*sid as usize];
                (array as usize, row as usize)
            }
            _ => nowhere,
        };
        interleave(&arrays, &sids.iter().map(locate).collect::<Vec<_>>()).expect("arrays of one column have one type")
    }
}

/// Returns whether the cache can answer a request, which must ask only for the newest rows or values that its
/// CACHEMODEL covers.
fn is_cacheable(request: &AggregateRequest) -> bool {
    let rows = &request.rows;
    let is_covered = |aggregate: &Aggregate| match (aggregate.function, rows.cachemodel) {
        (Function::LastRow, model) => matches!(model, CacheModel::LastRow | CacheModel::Both),
        (Function::Last, model) => matches!(model, CacheModel::LastValue | CacheModel::Both),
        _ => false,
    };
    request.options.last_cache
        && request.windows.is_none()
        && rows.conditions.is_empty()
        && rows.overlay.is_empty()
        && rows.relation.second_key().is_none()
        && !request.aggregates.is_empty()
        && request.aggregates.iter().all(is_covered)
}

impl Vnode {
    /// Answers an aggregate request from the last-value cache, after bringing the cache up to date. Returns `None` if
    /// the cache cannot answer it.
    pub(crate) fn query_last_cache(
        &self,
        prepared: &ScanInput,
        request: &AggregateRequest,
    ) -> Result<Option<RecordBatch>, Halt> {
        let view = &prepared.view;
        if request.rows.cachemodel == CacheModel::None {
            self.last_cache.remove(view.suid);
        }
        // For a few tables, reading their rows is faster than updating the cache for all tables.
        let has_few_series = prepared.series.few().is_some() && !cfg!(test);
        if has_few_series || !is_cacheable(request) {
            return Ok(None);
        }

        let slot = self.last_cache.entry(view.suid);
        let mut slot = slot.lock();
        let mut entry = match slot.take() {
            Some(mut entry) if entry.deletes == view.deletes && entry.covers(request) => {
                if entry.clock < view.clock {
                    entry.catch_up(view, request)?;
                }
                entry
            }
            outdated => {
                let live = self.inner.read().state.relations();
                self.last_cache.retain(|suid| suid == view.suid || live.contains(&suid));
                CacheEntry::build(view, request, outdated, CacheReservation::new(self.env.headers()))?
            }
        };

        // The result is built even if the entry is then too large to keep.
        let answer = entry.build_result(prepared, request);
        let bytes = entry.columns.iter().map(CachedColumn::bytes).sum();
        *slot = entry.memory.resize(bytes).then_some(entry);
        answer.transpose()
    }
}

impl CacheEntry {
    /// Returns whether all requested aggregates are cached, and every cached column still exists with the same type.
    fn covers(&self, request: &AggregateRequest) -> bool {
        let is_cached = |aggregate: &Aggregate| self.columns.iter().any(|column| column.aggregate == *aggregate);
        self.columns.iter().all(|column| column.is_current(&request.rows)) && request.aggregates.iter().all(is_cached)
    }

    /// Builds a relation's cache entry by reading all its tables. It covers the aggregates of `request`, and those of
    /// the `outdated` entry that it replaces.
    fn build(
        view: &View,
        request: &AggregateRequest,
        outdated: Option<Self>,
        memory: CacheReservation,
    ) -> Result<Self, Halt> {
        let earlier_aggregates = outdated.into_iter().flat_map(|entry| entry.columns);
        let earlier_aggregates =
            earlier_aggregates.filter(|column| column.is_current(&request.rows)).map(|column| column.aggregate);
        let mut columns = vec![CachedColumn::new(NEWEST)];
        for aggregate in earlier_aggregates.chain(request.aggregates.iter().copied()) {
            if columns.iter().all(|column| column.aggregate != aggregate) {
                columns.push(CachedColumn::new(aggregate));
            }
        }
        let mut entry = Self { clock: view.clock, horizon: view.horizon, deletes: view.deletes, columns, memory };
        entry.read(view, request, view.all_series(), TimeRange::ALL)?;
        Ok(entry)
    }

    /// Reads the newest rows of `series` within `range` into the cache.
    fn read(
        &mut self,
        view: &View,
        request: &AggregateRequest,
        series: SeriesFilter,
        range: TimeRange,
    ) -> Result<(), Halt> {
        let prepared =
            ScanInput { view: view.clone(), overlay: OverlayData::default(), series, ranges: None, few_rows: None };
        let rows = RowsRequest { series: Series::All, range, ..request.rows.clone() };
        let request = AggregateRequest {
            rows,
            series: vec![SeriesKey::TableName],
            aggregates: self.columns.iter().map(|column| column.aggregate).collect(),
            ..request.clone()
        };
        let mut aggregation = Aggregation::start(prepared, request)?;
        while let Some((sids, states)) = aggregation.next_states()? {
            for (column, state) in self.columns.iter_mut().zip(states.chunks(2)) {
                column.update(&sids, state[0].as_primitive::<Int64Type>(), &state[1]);
            }
        }
        Ok(())
    }

    /// Brings the cache up to date with the snapshot `view`, by reading the tables written since the last refresh. The
    /// caller must rebuild the entry instead if rows were deleted since then.
    fn catch_up(&mut self, view: &View, request: &AggregateRequest) -> Result<(), Halt> {
        // Rows above the horizon are new. They may be in the memtable, or may have been flushed since.
        let mut changed = ChangedTables::default();
        for chunk in view.chunks.iter().filter(|chunk| chunk.version_max > self.horizon) {
            for row in (0..chunk.rows()).filter(|row| chunk.versions.get(*row) > self.horizon) {
                let sid = chunk.sids[row];
                changed.record(sid, self.columns[0].key(sid), chunk.keys[row]);
            }
        }
        for run in view.runs.iter().filter(|run| run.header.version_max > self.horizon) {
            run.visit_blocks(view.suid, Some(&[]), |block| {
                let header = &block.header;
                if header.version_max <= self.horizon {
                    return;
                }
                // The header of a shared block does not tell where each table starts, so its tables are read again.
                let oldest_key = if header.is_single_series() { header.key_min } else { i64::MIN };
                for series in &header.directory {
                    changed.record(series.sid.0, self.columns[0].key(series.sid.0), oldest_key);
                }
            })?;
        }

        // A table that was only appended to is read after its newest cached row. Any other loses its cached values and
        // is read in full.
        let mut reread_sids = Vec::new();
        let mut appended_sids = Vec::new();
        let mut appended_from = i64::MAX;
        for (sid, newest_cached) in changed.tables {
            match newest_cached {
                Some(newest) => {
                    appended_sids.push(sid);
                    appended_from = appended_from.min(newest.saturating_add(1));
                }
                None => {
                    self.columns.iter_mut().for_each(|column| column.remove(sid));
                    reread_sids.push(sid);
                }
            }
        }

        for (sids, range) in
            [(reread_sids, TimeRange::ALL), (appended_sids, TimeRange { min: appended_from, max: i64::MAX })]
        {
            if !sids.is_empty() {
                self.read(view, request, SeriesFilter::Set(sids.into()), range)?;
            }
        }
        (self.clock, self.horizon) = (view.clock, view.horizon);
        Ok(())
    }

    /// Builds the result from the cache. Returns `None` if a table's newest row is after the requested time range. The
    /// query then needs an older row, which is not cached.
    fn build_result(&self, prepared: &ScanInput, request: &AggregateRequest) -> Option<Result<RecordBatch, Halt>> {
        let TimeRange { min, max } = request.rows.range;
        let newest = &self.columns[0];
        let sids: Vec<u32> =
            prepared.sids().into_iter().filter(|sid| newest.key(*sid).is_some_and(|key| key >= min)).collect();
        if sids.iter().any(|sid| newest.key(*sid) > Some(max)) {
            return None;
        }

        let schema = request.schema();
        if sids.is_empty() {
            return Some(Ok(RecordBatch::new_empty(schema)));
        }

        let relation = &request.rows.relation;
        let tables = prepared.tables();
        let mut columns = Vec::with_capacity(schema.fields().len());
        for key in &request.series {
            columns.push(match key {
                SeriesKey::Tag(id) => tables.tags(&sids, *id, relation, request.rows.precision),
                SeriesKey::TableName => tables.names(&sids),
                SeriesKey::Column(_) => return None,
            });
        }

        // Each aggregate has two state columns: the key of the chosen row, and its value.
        let mut rows = sids.len();
        for aggregate in &request.aggregates {
            let column = self.columns.iter().find(|column| column.aggregate == *aggregate)?;
            let mut sids = &sids[..];
            let newest;
            if request.series.is_empty() {
                // All tables are one group.
                newest = [column.newest(sids).unwrap_or(sids[0])];
                (sids, rows) = (&newest, 1);
            }
            let key = |sid: &u32| column.key(*sid).filter(|key| *key >= min);
            columns.push(Ok(Arc::new(sids.iter().map(key).collect::<Int64Array>())));
            let arrow_type = schema.field(columns.len()).data_type();
            // The column may have been altered to a wider type since it was cached.
            columns.push(Ok(as_type(&column.cells(sids, min), arrow_type)));
        }
        Some(columns.into_iter().collect::<Result<_, _>>().map(|columns| batch(&schema, columns, rows)))
    }
}

/// The tables written since the last-value cache was refreshed, by series id. `Some(timestamp)` is the table's newest
/// cached timestamp, and means that only later rows must be read. `None` means that the whole table must be read again.
#[derive(Default)]
struct ChangedTables {
    tables: BTreeMap<u32, Option<i64>>,
}

impl ChangedTables {
    /// Records a write to table `sid`. `key` is the oldest written timestamp, and `newest` is the table's newest cached
    /// one. Unless `key` is after `newest`, the whole table must be read again.
    fn record(&mut self, sid: u32, newest: Option<i64>, key: i64) {
        let append = newest.filter(|newest| key > *newest);
        let known = self.tables.entry(sid).or_insert(append);
        if append.is_none() {
            *known = None;
        }
    }
}
