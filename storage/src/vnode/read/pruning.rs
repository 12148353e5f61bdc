//! Skips the parts of a plain table whose bounds exclude a scan's conditions, and lists its chunks.
//!
//! A row can only have a value that one of its versions has written. If no version matches, any of them may be skipped:
//! the others then have a wrong value or none, and the condition removes the row. Otherwise all must be read.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::chunk::{ChunkSummary, chunk_of};
use model::scan::{ColumnFilter, RowsRequest};
use model::schema::Relation;
use model::{ColumnId, TimeRange};

use crate::vnode::bounds::RowBounds;
use crate::vnode::read::scan::ScanInput;
use crate::vnode::read::view::View;
use crate::vnode::runs::index::TimeSlice;
use crate::vnode::write::memtable::MemChunk;

impl ScanInput {
    /// Skips what the conditions and filters of a request exclude.
    pub(super) fn prune(&mut self, request: &RowsRequest) {
        if request.relation.is_time_series() {
            return;
        }
        self.view.conditions =
            request.conditions.iter().filter(|condition| !condition.accepts_null()).cloned().collect();
        self.skip_excluded(&request.relation, &request.conditions, true);
        if request.limit.is_none() {
            self.skip_excluded(&request.relation, &request.filters, false);
        }
    }

    /// Skips what `filters` exclude. Unless the scan `removes_mismatches`, no partial row may remain.
    pub(super) fn skip_excluded(&mut self, table: &Relation, filters: &[ColumnFilter], removes_mismatches: bool) {
        for filter in filters {
            if let Some(range) = filter.integer_range()
                && table.column_by_id(filter.column).is_some_and(|column| RowBounds::supports(column.data_type))
            {
                self.skip_outside(filter.column, range, removes_mismatches);
            }
        }
    }

    fn skip_outside(&mut self, column: ColumnId, range: TimeRange, removes_mismatches: bool) {
        let view = &self.view;
        let suid = self.view.suid;
        let may_match = |bounds: &RowBounds| bounds.values(column).overlaps(range);
        let mut updates = Vec::with_capacity(view.chunks.len());
        updates.extend(view.chunks.iter().chain(&self.overlay.chunks).filter(|rows| !rows.has_only_inserts));
        let is_updated = |ids: TimeRange| {
            let mut bounds = updates.iter().filter(|rows| rows.key_range.overlaps(ids)).flat_map(|rows| rows.bounds());
            bounds.any(|bounds| bounds.ids.overlaps(ids) && (!removes_mismatches || may_match(bounds)))
        };
        let needs_slice = |slice: &TimeSlice| {
            view.runs.runs_of(slice).iter().any(|run| run.value_range(suid, column).overlaps(range))
                || is_updated(slice.keys)
        };
        let needs_batch = |rows: &&Arc<MemChunk>| {
            !rows.has_only_inserts || rows.bounds().iter().any(|bounds| may_match(bounds) || is_updated(bounds.ids))
        };
        let runs = view.runs.filter_slices(suid, needs_slice);
        let mut batches = Vec::with_capacity(view.chunks.len());
        batches.extend(view.chunks.iter().filter(needs_batch).cloned());
        self.view.chunks = batches;
        if let Some(runs) = runs {
            self.view.runs = Arc::new(runs);
        }
    }
}

impl View {
    /// Releases the runs that can have none of `keys`.
    pub(super) fn restrict_to_keys(&mut self, mut keys: Vec<i64>) {
        keys.sort_unstable();
        let has_key = |slice: &TimeSlice| {
            keys.get(keys.partition_point(|key| *key < slice.keys.min)).is_some_and(|key| *key <= slice.keys.max)
        };
        if let Some(runs) = self.runs.filter_slices(self.suid, has_key) {
            self.runs = Arc::new(runs);
        }
    }

    /// Lists the chunks with the bounds of a column, without reading rows. `uncommitted` rows count too.
    pub(super) fn list_chunks(&self, column: ColumnId, uncommitted: &[Arc<MemChunk>]) -> Vec<ChunkSummary> {
        let mut chunks = BTreeMap::new();
        let mut add =
            |ids: TimeRange, version: u64, bounds: Option<&RowBounds>, (rows, bytes): (u64, u64), is_cold: bool| {
                if !self.tombstones.iter().any(|deleted| deleted.hides_all((0, u32::MAX), ids, version, u64::MAX)) {
                    let number = chunk_of(ids.min);
                    let chunk = chunks.entry(number).or_insert(ChunkSummary {
                        number,
                        values: TimeRange::NONE,
                        is_complete: true,
                        rows: 0,
                        bytes: 0,
                        is_cold,
                        is_flushed: true,
                    });
                    chunk.is_flushed &= rows == 0 || bytes > 0;
                    chunk.values = chunk.values.hull(bounds.map_or(TimeRange::ALL, |bounds| bounds.values(column)));
                    chunk.is_complete &= bounds.is_some_and(|bounds| bounds.is_complete(column));
                    (chunk.rows, chunk.bytes, chunk.is_cold) =
                        (chunk.rows + rows, chunk.bytes + bytes, chunk.is_cold || is_cold);
                }
            };
        for run in self.runs.iter() {
            let size = run.relation_size(self.suid).unwrap_or_default();
            add(
                run.header.key_range,
                run.header.version_max,
                run.header.bounds.get(&self.suid),
                size,
                run.cold().is_some(),
            );
        }
        for rows in self.chunks.iter().chain(uncommitted) {
            rows.bounds()
                .iter()
                .for_each(|bounds| add(bounds.ids, rows.version_max, Some(bounds), (bounds.rows, 0), false));
        }
        chunks.into_values().collect()
    }
}
