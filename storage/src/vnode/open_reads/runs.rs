//! Writes the memtable rows of a view to temporary runs, which only that view reads.
//!
//! The runs of the flush cannot replace these rows, because they also reflect later writes and deletes.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::TimeRange;
use model::chunk::chunk_of;

use super::temporary_file::{StoredValues, TemporaryFile, TemporaryFolder};
use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::chunks::{BucketMap, classify_keys};
use crate::vnode::keys::{CHUNK_BUCKETS, PLAIN_BUCKET};
use crate::vnode::read::layers::VersionGaps;
use crate::vnode::read::merge::SeriesMerge;
use crate::vnode::read::segment::{ScanSpec, SeriesFilter};
use crate::vnode::read::view::View;
use crate::vnode::runs::flush::{chunk_sources, columns_of};
use crate::vnode::runs::run::{Run, RunHeader};
use crate::vnode::runs::run_writer::RunWriter;

/// Temporary runs are numbered from here, so that they differ from the other runs of their view.
const FIRST_NUMBER: u32 = 0xff00_0000;

/// Writes the live rows of `series` in the view's chunks, as one run for each bucket.
pub(super) fn write_chunks(
    vnode: &Vnode,
    view: &View,
    series: &SeriesFilter,
    folder: &TemporaryFolder<'_>,
) -> Result<Vec<Arc<Run>>, Halt> {
    let file = TemporaryFile::create(folder)?;
    let mut spec = ScanSpec {
        columns: columns_of(&view.chunks, vnode.options.precision),
        series: series.clone(),
        range: TimeRange::NONE,
        tombstones: view.tombstones.clone(),
    };

    let mut runs = Vec::new();
    for ((bucket, range), number) in list_buckets(view, vnode.options.duration_ticks).into_iter().zip(FIRST_NUMBER..) {
        let others = view.runs.slices(range).iter().flat_map(|slice| view.runs.runs_of(slice));
        let versions = others.map(|run| (run.header.version_min, run.header.version_max));
        let gaps = VersionGaps::above(u64::MAX).with_ranges(versions);
        let header = RunHeader::new(None, 0, 0, Vec::new());

        let mut values = StoredValues::new(&file);
        let mut writer = RunWriter::new(&*vnode.store, (bucket, number), &vnode.options, header, gaps)
            .with_file(values.writer(folder));
        writer.limit_memory(vnode.env.memtables());
        spec.range = range;
        writer.write_relation(view.suid, &spec.columns, SeriesMerge::new(chunk_sources(&view.chunks, &spec)))?;
        let finished = writer.finish()?;
        if let Some((file, header)) = finished {
            runs.push(Run::temporary((bucket, number), header, values, vnode.env.headers(), file.name));
        }
    }
    Ok(runs)
}

/// Returns the buckets in which the view's chunks have rows, with their keys. The vnode may have dropped the buckets of
/// a plain table meanwhile, so these get any bucket of the right kind.
fn list_buckets(view: &View, duration_ticks: i64) -> Vec<(i32, TimeRange)> {
    if !view.is_plain {
        return BucketMap::TimeSeries { duration_ticks }.list(&view.chunks).into_iter().collect();
    }
    let buckets = BucketMap::Plain { first: PLAIN_BUCKET, chunks: None };
    let first_keys = view.chunks.iter().flat_map(|rows| classify_keys(rows, |key| buckets.find_keys(key).min));
    let ranges: BTreeMap<i64, TimeRange> = first_keys.map(|key| (key, buckets.find_keys(key))).collect();
    let choose_bucket = |key: i64| if chunk_of(key) == 0 { PLAIN_BUCKET } else { CHUNK_BUCKETS.start };
    ranges.into_iter().map(|(key, range)| (choose_bucket(key), range)).collect()
}
