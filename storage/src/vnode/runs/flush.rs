//! Flushes the memtable to disk: freezes it, writes one run per bucket, ingests the runs, and then writes one metadata
//! batch with the watermark.
//!
//! The metadata is never ahead of the data. A crash in between leaves runs that are newer than the watermark, and
//! opening the vnode removes them.
//!
//! A full disk does not stop the vnode. The frozen memtable stays readable in memory until a later flush finds space
//! for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use model::{Suid, TimeRange};

use crate::halt::Halt;
use crate::kv::FinishedFile;
use crate::vnode::chunks::BucketMap;
use crate::vnode::read::merge::{FailingSource, SeriesMerge, SingleSegment, Source};
use crate::vnode::read::segment::{ScanColumn, ScanSpec, Segment, SeriesFilter};
use crate::vnode::runs::headers::preload_headers;
use crate::vnode::runs::run::{Run, RunHeader};
use crate::vnode::runs::run_writer::RunWriter;
use crate::vnode::runs::version_dictionary::{VersionEncoder, VersionSource};
use crate::vnode::tombstones::{FlushContext, PageStore, TombstoneChanges, Tombstones};
use crate::vnode::write::memtable::{MemChunk, Memtable};
use crate::vnode::{Inner, Vnode, VnodeOptions, meta};
use crate::wal::Position;

/// A memtable that is being flushed, together with the vnode's state at the time it was frozen.
pub(crate) struct FrozenMemtable {
    memtable: Arc<Memtable>,
    changes: meta::Changes,
    position: Option<Position>,
    membership: Option<(Position, Bytes)>,
    clock: u64,
    horizon: u64,
    /// The number given to the run files of this flush. It writes one file per time bucket, and all share this number.
    number: u32,
    relations: BTreeMap<Suid, FrozenRelation>,
}

/// The tables and tombstones of one relation when a flush began. The flush uses them to leave out deleted rows and rows
/// of dropped tables.
struct FrozenRelation {
    buckets: BucketMap,
    series: SeriesFilter,
    tombstones: Vec<Arc<Tombstones>>,
}

impl Vnode {
    /// Flushes the memtable and returns the new durable position. Any error except a full disk stops the vnode.
    pub(crate) fn flush_memtable(&self) -> Result<Option<Position>, Halt> {
        let _span = tracing::warn_span!("flush", vnode = %self.dir.display()).entered();
        let mut stalled = self.flushing.lock();
        let _critical = supervisor::CriticalSection::enter("flush");
        // Check only after taking the lock. After a failed flush, its rows exist only in the log, and another flush
        // would move the watermark past them and lose them.
        self.check_running()?;
        let result = self.flush_locked(&mut stalled);
        if let Err(halt) = &result
            && !halt.is_disk_full()
        {
            self.halt(halt);
        }
        self.memtable_freed.notify_all();
        result
    }

    fn flush_locked(&self, stalled: &mut Option<FrozenMemtable>) -> Result<Option<Position>, Halt> {
        let _flushing = self.env.scheduler().track_flush();
        if let Some(earlier) = stalled.take() {
            self.write_frozen(earlier, stalled)?;
        }
        match self.freeze() {
            Some(frozen) => self.write_frozen(frozen, stalled),
            None => Ok(self.durable()),
        }
    }

    /// Writes a frozen memtable to disk. If its runs cannot be written, it is kept in `stalled` for the next attempt.
    fn write_frozen(
        &self,
        frozen: FrozenMemtable,
        stalled: &mut Option<FrozenMemtable>,
    ) -> Result<Option<Position>, Halt> {
        let started = Instant::now();
        fail::fail_point!("flush.start", |_| std::process::abort());

        let mut files = Vec::new();
        let mut runs = Vec::new();
        if let Err(halt) = self.write_buckets(&frozen, &mut files, &mut runs) {
            self.store.discard(&files);
            *stalled = Some(frozen);
            return Err(halt);
        }
        fail::fail_point!("flush.sst_written", |_| std::process::abort());

        // From here on, any failure leaves the store in an unknown state.
        self.halt_on_error(self.store.ingest(&files))?;
        fail::fail_point!("flush.ingested", |_| std::process::abort());
        self.halt_on_error(runs.iter().try_for_each(|run| preload_headers(run)))?;

        // The metadata comes last, because its watermark allows the log to be purged.
        let run_ids: Vec<(i32, u32)> = runs.iter().map(|run| (run.bucket, run.number)).collect();
        let (batch, pages, tombstones) = self.halt_on_error(frozen.changes.encode(
            &self.options,
            &PageStore::new(&self.store, self.env.headers()),
            &run_ids,
        ))?;
        self.halt_on_error(self.store.write_meta(batch))?;
        fail::fail_point!("flush.meta_written", |_| std::process::abort());

        let file_bytes: u64 = files.iter().map(|file| file.bytes).sum();
        let memory_bytes = (frozen.memtable.bytes - frozen.memtable.tombstone_bytes) as u64;
        self.metrics.record_flush(
            memory_bytes,
            frozen.memtable.rows as u64,
            file_bytes,
            started.elapsed().as_secs_f64(),
        );

        // Replace the frozen memtable with its runs under one lock, so that a scan sees each row exactly once.
        {
            let mut inner = self.inner.write();
            inner.frozen = None;
            inner.frozen_drops.clear();
            inner.state.cold.finish_flush();
            pages.iter().for_each(|page| inner.state.series.install_page(page));
            inner.state.tombstones.install(tombstones);
            self.series_usage.update(&inner.state.series);
            (inner.durable_clock, inner.durable_horizon) = (frozen.clock, frozen.horizon);
            inner.durable_membership = frozen.membership;

            let inner = &mut *inner;
            for run in runs {
                inner.touched.insert(run.bucket, inner.rounds);
                if frozen.memtable.bulk_updates.keys().any(|suid| run.has_relation(*suid)) {
                    inner.updated.insert(run.bucket, inner.rounds);
                }
                inner.add_run(run);
            }
            inner.drop_obsolete_tombstones();
            self.budget_usage.set(inner.memtable_size().1);
            self.update_run_counts(inner);
            // Publish this under the lock, so that readers see the position and the membership of the same flush.
            self.durable.send_replace(frozen.position);
        }

        self.env.scheduler().request_compaction(self.work_handle());
        Ok(frozen.position)
    }

    /// Makes the memtable read-only and starts a new one. Returns `None` if there is nothing to flush.
    fn freeze(&self) -> Option<FrozenMemtable> {
        let mut inner = self.inner.write();
        if inner.state.applied == self.durable() && !inner.state.cold.is_dirty() && !inner.state.has_deletes_to_flush()
        {
            return None;
        }

        let memtable = Arc::new(std::mem::take(&mut inner.active));
        inner.frozen = Some(Arc::clone(&memtable));
        inner.frozen_drops = std::mem::take(&mut inner.state.dirty.dropped_tables);
        let number = inner.next_run;
        inner.next_run += 1;

        // Capture the rest under the same lock, so that the rows and the metadata belong to one log position.
        let tombstones = inner.take_tombstone_changes(&self.options);
        let state = &mut inner.state;
        let freeze_relation = |suid: &Suid| {
            let sids = || state.relation(*suid).sids();
            let relation = FrozenRelation {
                buckets: state.bucket_map(*suid, self.options.duration_ticks),
                series: if state.has_dropped_tables(*suid) { SeriesFilter::Set(sids()) } else { SeriesFilter::All },
                tombstones: state.tombstones.get(*suid).into_iter().cloned().collect(),
            };
            (*suid, relation)
        };
        let relations = memtable.relations.keys().map(freeze_relation).collect();

        let paging_threshold = self.env.series().paging_threshold(&state.series, &self.options);
        let changes = meta::take_changes(state, paging_threshold, tombstones);
        let position = state.applied;
        let membership = state.membership.clone();
        let clock = state.clock;
        Some(FrozenMemtable {
            memtable,
            changes,
            position,
            membership,
            clock,
            horizon: state.horizon(),
            number,
            relations,
        })
    }

    fn write_buckets(
        &self,
        frozen: &FrozenMemtable,
        files: &mut Vec<FinishedFile>,
        runs: &mut Vec<Arc<Run>>,
    ) -> Result<(), Halt> {
        // Deletes free space, so their small tombstones may use the reserve of a full disk.
        self.env.check_flush_space((frozen.memtable.bytes - frozen.memtable.tombstone_bytes) as u64)?;

        let mut buckets: BTreeMap<i32, (TimeRange, Vec<Suid>)> = BTreeMap::new();
        for (suid, relation) in &frozen.relations {
            for (bucket, keys) in relation.buckets.list(frozen.memtable.chunks(*suid)) {
                buckets.entry(bucket).or_insert_with(|| (keys, Vec::new())).1.push(*suid);
            }
        }

        for (bucket, (keys, suids)) in buckets {
            if let Some((file, run)) = self.write_bucket(frozen, bucket, keys, &suids)? {
                files.push(file);
                runs.push(run);
            }
        }
        Ok(())
    }

    fn write_bucket(
        &self,
        frozen: &FrozenMemtable,
        bucket: i32,
        range: TimeRange,
        suids: &[Suid],
    ) -> Result<Option<(FinishedFile, Arc<Run>)>, Halt> {
        let header = RunHeader::new(frozen.position, frozen.horizon, 0, Vec::new());
        let place = (bucket, frozen.number);
        let gaps = self.inner.read().version_gaps(bucket, &[], frozen.horizon);

        // Backfilled chunks span many buckets, and would be listed for each.
        let list_chunks = || {
            suids
                .iter()
                .flat_map(|suid| frozen.memtable.chunks(*suid))
                .filter(|chunk| range.contains(chunk.key_range.min) || range.contains(chunk.key_range.max))
        };
        let source: VersionSource<'_> =
            Box::new(|add| _ = list_chunks().flat_map(|chunk| chunk.versions.iter()).copied().all(add));
        let versions =
            VersionEncoder::new(source, list_chunks().map(|chunk| chunk.rows() as u64).sum(), self.env.headers());
        let mut writer = RunWriter::new(&*self.store, place, &self.options, header, gaps).with_versions(versions);
        writer.limit_memory(self.budget_usage.budget());

        for suid in suids {
            let relation = &frozen.relations[suid];
            let chunks = frozen.memtable.chunks(*suid);
            let spec = ScanSpec {
                columns: columns_of(chunks, self.options.precision),
                series: relation.series.clone(),
                range,
                tombstones: relation.tombstones.clone(),
            };
            let sources = chunk_sources(chunks, &spec);
            writer.write_relation(*suid, &spec.columns, SeriesMerge::new(sources))?;
        }

        let Some((file, header)) = writer.finish()? else { return Ok(None) };
        Ok(Some((file, Run::new(place, header, &self.store, self.env.headers(), &self.display_name()))))
    }
}

impl Inner {
    fn take_tombstone_changes(&mut self, options: &VnodeOptions) -> TombstoneChanges {
        let describe_relation = |suid: Suid| {
            let buckets = self.state.bucket_map(suid, options.duration_ticks);
            (suid, FlushContext { buckets, users: self.find_tombstone_users(suid, self.state.horizon()) })
        };
        let relations = self.state.tombstones.list_relations_to_write();
        let contexts = relations.into_iter().map(describe_relation).collect();
        self.state.tombstones.take_changes(contexts)
    }
}

impl RunHeader {
    /// Creates the header of a run file that has no rows yet. The run will reflect all deletes up to version `folded`.
    /// `replaces` lists the numbers of the runs that the new run supersedes.
    pub(crate) fn new(position: Option<Position>, folded: u64, level: u8, replaces: Vec<u32>) -> Self {
        let key_range = TimeRange::NONE;
        Self {
            position,
            deletes_applied: folded,
            level,
            rows: 0,
            key_range,
            version_min: u64::MAX,
            version_max: 0,
            relations: Vec::new(),
            replaces,
            is_final: false,
            layered: false,
            has_second_keys: false,
            has_version_ranks: false,
            bounds: BTreeMap::new(),
        }
    }
}

/// Returns all columns of `chunks`. If a column has several types, the newest is used.
pub(crate) fn columns_of(chunks: &[Arc<MemChunk>], precision: model::Precision) -> Vec<ScanColumn> {
    let columns = chunks.iter().flat_map(|chunk| &chunk.columns);
    ScanColumn::distinct(columns.map(|column| (column.id, column.data_type)), precision)
}

/// Returns a merge source for each chunk that has requested rows, oldest first.
pub(crate) fn chunk_sources(chunks: &[Arc<MemChunk>], spec: &ScanSpec) -> Vec<Box<dyn Source>> {
    let source =
        |chunk: &Arc<MemChunk>| match spec.check_chunk_types(chunk).and_then(|()| Segment::from_chunk(chunk, spec)) {
            Ok(segment) => Some(Box::new(SingleSegment(Some(Arc::new(segment?)))) as Box<dyn Source>),
            Err(halt) => Some(Box::new(FailingSource(halt)) as Box<dyn Source>),
        };
    chunks.iter().filter_map(source).collect()
}
