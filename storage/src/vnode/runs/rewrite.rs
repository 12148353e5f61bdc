//! Merges the live rows of some runs into a new one, for compaction, cold storage and backups of tables.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::{Suid, TimeRange};

use crate::Halt;
use crate::vnode::read::merge::{SeriesMerge, Source};
use crate::vnode::read::segment::{ScanColumn, ScanSpec, SeriesFilter};
use crate::vnode::runs::headers::BlockStream;
use crate::vnode::runs::run::{Block, Run};
use crate::vnode::runs::run_writer::RunWriter;
use crate::vnode::tombstones::Tombstones;
use crate::vnode::write::memtable::MemChunk;
use crate::vnode::{ColdAccess, Inner, Vnode};

/// The rows to merge.
pub(crate) struct MergeInput {
    /// The runs of one bucket, oldest first.
    pub(crate) runs: Vec<Arc<Run>>,
    pub(crate) range: TimeRange,
    pub(crate) relations: BTreeMap<Suid, LiveRows>,
}

/// The rows of one relation that a merge keeps.
#[derive(Clone)]
pub(crate) struct LiveRows {
    pub(crate) series: SeriesFilter,
    pub(crate) tombstones: Vec<Arc<Tombstones>>,
    /// Unflushed rows to include.
    pub(crate) chunks: Vec<Arc<MemChunk>>,
}

impl Inner {
    /// Selects the rows of `runs` that no flushed delete or drop has removed.
    pub(in crate::vnode) fn select_live_rows(&self, runs: Vec<Arc<Run>>) -> MergeInput {
        let suids: BTreeSet<Suid> =
            runs.iter().flat_map(|run| run.header.relations.iter().map(|(suid, ..)| *suid)).collect();
        let relation = |suid: Suid| {
            let series = if self.state.has_dropped_tables(suid) {
                let live = self.state.relation(suid).sids();
                let mut kept = self.unflushed_drops(suid).collect::<Vec<_>>();
                kept.extend_from_slice(&live);
                kept.sort();
                SeriesFilter::Set(kept.into())
            } else {
                SeriesFilter::All
            };
            let tombstones = self
                .state
                .tombstones
                .get(suid)
                .map(|tombstones| Arc::new(tombstones.select_flushed(self.durable_clock)));
            (suid, LiveRows { series, tombstones: tombstones.into_iter().collect(), chunks: Vec::new() })
        };
        MergeInput { runs, range: TimeRange::ALL, relations: suids.into_iter().map(relation).collect() }
    }
}

impl Vnode {
    /// Writes the merged rows. `before_read` gets the size of each block, and may delay or end the merge.
    pub(in crate::vnode) fn write_merged(
        &self,
        input: &MergeInput,
        writer: &mut RunWriter<'_>,
        before_read: impl Fn(u64) -> Result<(), Halt> + Clone + Send + 'static,
    ) -> Result<(), Halt> {
        writer.limit_memory(self.budget_usage.budget());
        for (suid, LiveRows { series, tombstones, chunks }) in &input.relations {
            let mut spec = ScanSpec {
                columns: Vec::new(),
                series: series.clone(),
                range: input.range,
                tombstones: tombstones.clone(),
            };

            // Skip rows that are all deleted, for example by retention, without even reading their headers.
            let is_erased = |run: &Run| spec.hides_all((0, u32::MAX), run.header.key_range, run.header.version_max);
            let runs: Vec<&Arc<Run>> =
                input.runs.iter().filter(|run| run.has_relation(*suid) && !is_erased(run)).collect();
            if matches!(series, SeriesFilter::Set(sids) if sids.is_empty()) || (runs.is_empty() && chunks.is_empty()) {
                continue;
            }
            ColdAccess::expect(runs.iter().copied(), (*suid, series.clone(), input.range), false);

            // The new run needs every column of its inputs, each in a type that holds all their values.
            let mut columns = Vec::new();
            for run in &runs {
                columns.extend(run.columns(*suid)?);
            }
            columns.extend(chunks.iter().flat_map(|chunk| &chunk.columns).map(|column| (column.id, column.data_type)));
            spec.columns = ScanColumn::distinct(columns, self.options.precision);
            let spec = Arc::new(spec);

            let mut sources = Vec::<Box<dyn Source>>::new();
            for run in runs {
                let before_read = before_read.clone();
                let filter = move |run: &Run, block: &Block| before_read(run.bytes_of(block)).map(|()| true);
                sources.push(Box::new(BlockStream::new(run, *suid, &spec, i64::MIN, Box::new(filter))));
            }
            sources.extend(super::flush::chunk_sources(chunks, &spec));
            writer.write_relation(*suid, &spec.columns, SeriesMerge::new(sources))?;
        }
        Ok(())
    }
}
