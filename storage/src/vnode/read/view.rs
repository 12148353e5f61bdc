//! A consistent snapshot of one relation, which a scan reads while writes continue.

use std::sync::Arc;

use model::scan::{ColumnFilter, ValueTest};
use model::types::Value;
use model::{ColumnId, Suid, TimeRange};

use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::merge::Source;
use crate::vnode::read::overlap::{Overlap, OverlapChecker};
use crate::vnode::read::predicate_pushdown::{self, Conditions, FilteringSource};
use crate::vnode::read::segment::{ScanSpec, Segment, SeriesFilter};
use crate::vnode::read::time_merge::LazySegment;
use crate::vnode::runs::flush::chunk_sources;
use crate::vnode::runs::headers::HeaderReader;
use crate::vnode::runs::index::{RunIndex, TimeSlice};
use crate::vnode::runs::run::{Block, Run, RunSource};
use crate::vnode::series::SeriesList;
use crate::vnode::tombstones::Tombstones;
use crate::vnode::write::memtable::MemChunk;
use crate::vnode::{Inner, ReadPoint};

/// A snapshot of one relation's tables, tombstones, memtable chunks and runs.
#[derive(Clone)]
pub(crate) struct View {
    pub(crate) suid: Suid,
    pub(crate) list: SeriesList,
    pub(crate) tombstones: Vec<Arc<Tombstones>>,
    /// The memtable chunks, oldest first.
    pub(crate) chunks: Vec<Arc<MemChunk>>,
    pub(crate) runs: Arc<RunIndex>,
    headers: Arc<HeaderReader>,
    /// The first sid that no table has been assigned yet.
    pub(crate) next_sid: u32,
    /// The version of the last applied entry.
    pub(crate) clock: u64,
    /// A version that every row applied after this snapshot will exceed, including rows replicated from a partner
    /// cluster. The last-value cache uses it to find new rows.
    pub(crate) horizon: u64,
    /// The number of deletes in this relation since the vnode was opened.
    pub(crate) deletes: u64,
    /// Whether the keys are row ids.
    pub(crate) is_plain: bool,
    /// Whether stored rows may belong to dropped tables.
    has_dropped_tables: bool,
    /// Conditions on a plain table that NULL fails, and that the scan applies to all merged rows.
    pub(super) conditions: Vec<ColumnFilter>,
}

impl Vnode {
    /// Takes a snapshot of a relation.
    pub(crate) fn view(&self, suid: Suid) -> View {
        self.inner.read().view(suid)
    }

    /// Returns the view of a relation at `point`, and the sid of each of `names` that is a table in it.
    pub(crate) fn view_with_tables(
        &self,
        suid: Suid,
        names: &[&str],
        point: &ReadPoint,
    ) -> Result<(View, Vec<Option<u32>>), Halt> {
        let inner = self.inner.read();
        let find = |name: &&str| inner.state.by_name(name).filter(|table| table.suid == suid).map(|table| table.sid);
        let mut sids: Vec<_> = names.iter().map(find).collect();
        let Some(kept) = point.view(suid) else { return Ok((inner.view(suid), sids)) };
        let newest = inner.state.relation(suid);
        drop(inner);

        // The index has the tables of today, so it has some that the view lacks, and lacks those that were dropped.
        for sid in &mut sids {
            *sid = sid.filter(|sid| kept.list.get(*sid).is_some());
        }
        if sids.contains(&None) {
            let dropped = kept.list.find_dropped(&newest)?;
            for (sid, name) in sids.iter_mut().zip(names) {
                *sid = sid.or_else(|| dropped.get(*name).copied());
            }
        }
        Ok((View { headers: Arc::default(), ..kept.clone() }, sids))
    }
}

impl Inner {
    pub(super) fn view(&self, suid: Suid) -> View {
        View {
            suid,
            list: self.state.relation(suid),
            tombstones: self.state.tombstones.get(suid).into_iter().cloned().collect(),
            chunks: self.unflushed_chunks(suid),
            runs: self.run_index(suid),
            headers: Arc::default(),
            next_sid: self.state.next_sid,
            clock: self.state.clock,
            horizon: self.state.horizon(),
            deletes: self.state.delete_count(suid),
            is_plain: self.state.row_ids.contains_key(&suid),
            has_dropped_tables: self.state.has_dropped_tables(suid),
            conditions: Vec::new(),
        }
    }
}

/// A run file and the blocks that a scan reads from it, each with what overlaps it.
pub(crate) type MarkedBlocks = (Arc<Run>, Vec<(Arc<Block>, Overlap)>);

/// The blocks that a scan reads from a run.
pub(crate) type RunBlocks = (Arc<Run>, Vec<Arc<Block>>);

impl View {
    /// Returns a filter that selects every existing table of the relation.
    pub(crate) fn all_series(&self) -> SeriesFilter {
        if self.has_dropped_tables { SeriesFilter::Set(self.list.sids()) } else { SeriesFilter::All }
    }

    /// Estimates the number of rows that the runs hold in `range`.
    pub(crate) fn estimate_stored_rows(&self, range: TimeRange) -> u64 {
        self.runs.slices(range).iter().map(|slice| slice.estimate_rows(range)).sum()
    }

    /// Returns the keys and the row count of each time slice and memtable chunk that overlaps `range`.
    fn list_extents(&self, range: TimeRange) -> impl Iterator<Item = (TimeRange, u64)> {
        let chunks = self.chunks.iter().map(|chunk| (chunk.key_range, chunk.rows() as u64));
        self.runs
            .slices(range)
            .iter()
            .map(|slice| (slice.keys, slice.rows))
            .chain(chunks)
            .filter(move |(keys, _)| keys.overlaps(range))
    }

    /// Estimates the number of rows in `range`, including those of the memtable.
    pub(crate) fn estimate_rows(&self, range: TimeRange) -> u64 {
        let length = |keys: TimeRange| keys.max.abs_diff(keys.min) as f64 + 1.0;
        self.list_extents(range)
            .map(|(keys, rows)| rows as f64 * length(keys.intersect(range)) / length(keys))
            .sum::<f64>() as u64
    }

    /// Returns the part of `range` between its oldest and its newest rows.
    pub(crate) fn find_stored_range(&self, range: TimeRange) -> Option<TimeRange> {
        self.list_extents(range).map(|(keys, _)| keys.intersect(range)).reduce(TimeRange::hull)
    }

    /// Estimates how much of `range` has rows, so that a stray timestamp does not count as years of them.
    pub(crate) fn measure_stored_time(&self, range: TimeRange) -> u64 {
        let lengths =
            self.list_extents(range).map(|(keys, _)| keys.intersect(range)).map(|keys| keys.max.abs_diff(keys.min));
        lengths.fold(0, u64::saturating_add).min(range.max.abs_diff(range.min))
    }

    /// Removes the runs for which `keep` returns false from this view.
    pub(crate) fn retain_runs(&mut self, keep: impl Fn(&Run) -> bool) {
        self.runs = Arc::new(RunIndex::new(self.suid, self.runs.iter().filter(|run| keep(run))));
    }

    /// Returns whether the view is known to hold chunks that have left the memtable.
    pub(crate) fn has_retained_chunks(&self) -> bool {
        self.chunks.iter().any(|chunk| chunk.is_retained())
    }

    /// Replaces all memtable chunks with `runs`, which have the same rows.
    pub(crate) fn replace_chunks(&mut self, runs: &[Arc<Run>]) {
        self.chunks.clear();
        self.runs = Arc::new(RunIndex::new(self.suid, self.runs.iter().chain(runs)));
    }

    /// Releases the runs and memtable chunks outside `range`, so that flushes and compactions can free them.
    pub(crate) fn restrict_to(&mut self, range: TimeRange) {
        self.chunks.retain(|chunk| chunk.key_range.overlaps(range));
        if let Some(runs) = self.runs.restrict_to(self.suid, range) {
            self.runs = Arc::new(runs);
        }
    }

    /// Removes from this snapshot the run files that `count(*)` need not read, and returns their total row count. Such
    /// a file lies wholly in the time range of `spec`, and overlaps no other rows or tombstones. `uncommitted` holds
    /// the transaction's rows.
    pub(crate) fn remove_whole_runs(&mut self, spec: &ScanSpec, uncommitted: &[Arc<MemChunk>]) -> u64 {
        let is_whole = |slice: &&TimeSlice| {
            let [run] = self.runs.runs_of(slice) else { return false };
            !run.header.layered
                && slice.keys.intersect(spec.range) == slice.keys
                && !spec.may_hide_any((0, u32::MAX), slice.keys, run.unaffected_up_to())
                && !self
                    .chunks
                    .iter()
                    .chain(uncommitted)
                    .any(|chunk| !chunk.has_only_inserts && chunk.key_range.overlaps(slice.keys))
        };
        let (whole, rest): (Vec<_>, Vec<_>) = self.runs.slices(spec.range).iter().partition(is_whole);
        let rows = whole.iter().map(|slice| slice.rows).sum();
        self.runs = Arc::new(RunIndex::new(self.suid, rest.into_iter().flat_map(|slice| self.runs.runs_of(slice))));
        rows
    }

    /// Returns the merge inputs for the scan `spec`: one per run file and memtable chunk, each sorted by series id
    /// and key. Of two inputs that overlap, the older comes first.
    pub(crate) fn sources(&self, spec: &Arc<ScanSpec>) -> Result<Vec<Box<dyn Source>>, Halt> {
        let mut sources: Vec<Box<dyn Source>> = Vec::new();
        for (run, blocks) in self.blocks(spec)? {
            sources.push(Box::new(RunSource { run, blocks: blocks.into_iter(), spec: Arc::clone(spec) }));
        }
        sources.extend(chunk_sources(&self.chunks, spec));
        Ok(sources)
    }

    /// Returns merge inputs that read `blocks`, the memtable, and the transaction's `uncommitted` rows, in that
    /// order. They may omit rows that have only one version and fail `conditions`.
    pub(crate) fn sources_of(
        &self,
        blocks: Vec<MarkedBlocks>,
        spec: &Arc<ScanSpec>,
        conditions: &Arc<Conditions>,
        uncommitted: &[Arc<MemChunk>],
    ) -> Vec<Box<dyn Source>> {
        let mut sources: Vec<Box<dyn Source>> = Vec::new();
        for (run, blocks) in blocks {
            sources.push(Box::new(FilteringSource::new(run, blocks, spec, conditions)));
        }
        sources.extend(chunk_sources(&self.chunks, spec));
        sources.extend(chunk_sources(uncommitted, spec));
        sources
    }

    /// Returns the merge inputs for a filtered scan. Blocks that overlap no other data are skipped by their statistics
    /// or filtered by `conditions` as they are read. The caller must filter the other rows after the merge.
    pub(crate) fn filtering_sources(
        &self,
        spec: &Arc<ScanSpec>,
        filters: &[ColumnFilter],
        conditions: &Arc<Conditions>,
        uncommitted: &[Arc<MemChunk>],
    ) -> Result<Vec<Box<dyn Source>>, Halt> {
        Ok(self.sources_of(self.prune_blocks(spec, filters, conditions, uncommitted)?, spec, conditions, uncommitted))
    }

    /// Returns the blocks that the scan `spec` must read. A block is left out if it overlaps no other data and its
    /// statistics prove that no row satisfies `filters` and `conditions`.
    fn prune_blocks(
        &self,
        spec: &ScanSpec,
        filters: &[ColumnFilter],
        conditions: &Conditions,
        uncommitted: &[Arc<MemChunk>],
    ) -> Result<Vec<MarkedBlocks>, Halt> {
        let mut marked = self.marked_blocks(spec, filters, uncommitted)?;
        let is_excluded = |block: &Block| {
            conditions.exclude(&block.header) || filters.iter().any(|filter| statistics_exclude(block, spec, filter))
        };
        for (_, blocks) in &mut marked {
            blocks.retain(|(block, overlap)| !(overlap.list_updates() == Some(&[]) && is_excluded(block)));
        }
        Ok(marked)
    }

    /// Returns the inputs of a time-ordered merge, each loaded on demand: the snapshot's blocks and memtable chunks,
    /// and the `uncommitted` rows. Blocks that overlap no other data are filtered by `conditions` when loaded.
    pub(crate) fn lazy_segments(
        &self,
        spec: &Arc<ScanSpec>,
        filters: &[ColumnFilter],
        conditions: &Arc<Conditions>,
        uncommitted: &[Arc<MemChunk>],
        descending: bool,
    ) -> Result<Vec<LazySegment>, Halt> {
        // The merge loads an input when it reaches this key.
        let find_key_bound = |keys: TimeRange| {
            let keys = keys.intersect(spec.range);
            if descending { keys.max } else { keys.min }
        };
        let mut segments = Vec::new();
        let mut source = 0;

        // A merge by time often reads few of its blocks, so finding the disjoint ones pays only if they can be
        // filtered.
        let leave_unmarked =
            |(run, blocks): RunBlocks| (run, blocks.into_iter().map(|block| (block, Overlap::Unknown)).collect());
        let marked = match filters.is_empty() && conditions.is_empty() {
            true => self.blocks(spec)?.into_iter().map(leave_unmarked).collect(),
            false => self.prune_blocks(spec, filters, conditions, uncommitted)?,
        };

        for (run, blocks) in marked {
            source += 1;
            for (block, overlap) in blocks {
                let run = Arc::clone(&run);
                let spec = Arc::clone(spec);
                let conditions = Arc::clone(conditions);
                let key_bound = find_key_bound(block.keys());
                let first_sid = block.sids().0;
                // Here the blocks of one run meet each other, and with a composite key they can share a timestamp.
                let overlap = if block.has_second_key() { Overlap::Unknown } else { overlap };
                let load = Box::new(move || predicate_pushdown::read_block(&run, &block, &overlap, &spec, &conditions));
                segments.push(LazySegment { key_bound, first_sid, source, load });
            }
        }

        for chunk in
            self.chunks.iter().chain(uncommitted).filter(|chunk| spec.overlaps(chunk.sid_range, chunk.key_range))
        {
            source += 1;
            spec.check_chunk_types(chunk)?;
            let chunk = Arc::clone(chunk);
            let spec = Arc::clone(spec);
            let key_bound = find_key_bound(chunk.key_range);
            let first_sid = chunk.sid_range.0;
            let load = Box::new(move || Ok(Segment::from_chunk(&chunk, &spec)?.map(Arc::new)));
            segments.push(LazySegment { key_bound, first_sid, source, load });
        }
        Ok(segments)
    }

    /// Returns the blocks that may have rows in the series and time range of `spec`, grouped by run file.
    pub(crate) fn blocks(&self, spec: &ScanSpec) -> Result<Vec<RunBlocks>, Halt> {
        let mut run_blocks = Vec::new();
        for slice in self.runs.slices(spec.range) {
            run_blocks.extend(self.slice_blocks(slice, spec, &[])?);
        }
        Ok(run_blocks)
    }

    /// Returns the blocks of one run that may have rows for the scan `spec`.
    pub(crate) fn run_blocks(&self, run: &Run, spec: &ScanSpec) -> Result<Vec<Arc<Block>>, Halt> {
        self.run_headers(run, spec, spec.columns.iter().map(|column| column.id))
    }

    /// Returns the same blocks, with the statistics of at least `columns`.
    pub(crate) fn run_headers(
        &self,
        run: &Run,
        spec: &ScanSpec,
        columns: impl Iterator<Item = ColumnId>,
    ) -> Result<Vec<Arc<Block>>, Halt> {
        let mut columns: Vec<ColumnId> = columns.collect();
        columns.sort_unstable();
        columns.dedup();
        self.headers.find_blocks(run, self.suid, spec, &columns)
    }

    /// Returns the blocks that may have rows for the scan `spec`. Each comes with what overlaps it.
    pub(crate) fn marked_blocks(
        &self,
        spec: &ScanSpec,
        filters: &[ColumnFilter],
        uncommitted: &[Arc<MemChunk>],
    ) -> Result<Vec<MarkedBlocks>, Halt> {
        let mut marked = Vec::new();
        for slice in self.runs.slices(spec.range) {
            let run_blocks = self.slice_blocks(slice, spec, filters)?;
            if run_blocks.is_empty() {
                continue;
            }

            // Only the runs of the same slice can overlap a block, and only chunks that do more than insert new rows.
            let chunks = self
                .chunks
                .iter()
                .chain(uncommitted)
                .filter(|chunk| !chunk.has_only_inserts && chunk.key_range.overlaps(slice.keys));
            let mut neighbours = OverlapChecker::new(self.suid, &run_blocks, chunks, spec.range);
            for (at, (run, blocks)) in run_blocks.iter().enumerate() {
                let mut kept = Vec::with_capacity(blocks.len());
                for block in blocks {
                    let overlap = match spec.may_hide_in_block(run, block) {
                        // Only the merge compares tombstones with second keys.
                        true if block.has_second_key() => Overlap::Unknown,
                        true => neighbours.find_overlap(at, block)?.with_deletes(),
                        false => neighbours.find_overlap(at, block)?,
                    };
                    if overlap.is_disjoint()
                        || !self.conditions.iter().any(|condition| neighbours.excludes(run, block, condition))
                    {
                        kept.push((Arc::clone(block), overlap));
                    }
                }
                marked.push((Arc::clone(run), kept));
            }
        }
        Ok(marked)
    }

    /// Returns the blocks of `slice` that may have rows for the scan `spec`. A slice is a group of run files that
    /// overlap in time. The blocks' headers may omit columns that neither `spec` nor `filters` uses.
    fn slice_blocks(
        &self,
        slice: &TimeSlice,
        spec: &ScanSpec,
        filters: &[ColumnFilter],
    ) -> Result<Vec<RunBlocks>, Halt> {
        let mut run_blocks = Vec::new();
        if !self.runs.may_have_series(slice, &spec.series)? {
            return Ok(run_blocks);
        }

        let filtered = filters.iter().chain(&self.conditions).map(|filter| filter.column);
        let mut columns: Vec<ColumnId> = spec.columns.iter().map(|column| column.id).chain(filtered).collect();
        columns.sort_unstable();
        columns.dedup();

        for run in self.runs.runs_of(slice).iter().filter(|run| run.header.key_range.overlaps(spec.range)) {
            let blocks = self.headers.find_blocks(run, self.suid, spec, &columns)?;
            if !blocks.is_empty() {
                run_blocks.push((Arc::clone(run), blocks));
            }
        }
        Ok(run_blocks)
    }
}

/// Returns whether the block's statistics prove that none of its values satisfies the filter.
pub(crate) fn statistics_exclude(block: &Block, spec: &ScanSpec, filter: &ColumnFilter) -> bool {
    let Some(column) = block.header.column(filter.column) else {
        // The column is absent in all rows, and NULL satisfies no filter. The key is not a stored column; the time
        // range covers it.
        return filter.column != model::ColumnId::KEY;
    };

    let scan_column = spec.columns.iter().find(|candidate| candidate.id == filter.column);
    let has_same_type = scan_column.is_none_or(|scan_column| {
        scan_column.data_type == column.data_type || (scan_column.data_type.is_text() && column.data_type.is_text())
    });
    let statistics = &column.statistics;
    if !has_same_type || !statistics.is_complete() || statistics.nan || filter.test == ValueTest::FoldedRange {
        return false;
    }
    if statistics.count == 0 {
        return true;
    }

    let is_below = |low: &Option<Value>, high: &Option<Value>| match (low, high) {
        (Some(low), Some(high)) => is_less(high, low),
        _ => false,
    };
    is_below(&filter.min, &statistics.max) || is_below(&statistics.min, &filter.max)
}

/// Returns whether `a < b`. Values of different kinds give false.
pub(crate) fn is_less(a: &Value, b: &Value) -> bool {
    std::mem::discriminant(a) == std::mem::discriminant(b) && a < b
}
