//! Tests what the versions of rows cost in the memtable and in runs.

use std::path::Path;

use model::{Suid, TimeRange};

use super::TestVnode;
use super::splitting::{SUID, all_of, rows};
use crate::vnode::StorageEnv;
use crate::vnode::read::layers::VersionGaps;
use crate::vnode::read::merge::SeriesMerge;
use crate::vnode::read::segment::ScanSpec;
use crate::vnode::runs::flush::{chunk_sources, columns_of};
use crate::vnode::runs::run::RunHeader;
use crate::vnode::runs::run_writer::RunWriter;

#[test]
fn dictionary_keeps_all_versions_in_less_space() {
    let version_of =
        |number: u64| (number * 1000 + u64::from(model::hash::table_hash(&number.to_string())) % 1000) << 16;
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    let mut chunks = Vec::new();
    for number in 1..100 {
        let mut entry = bench.entry(rows(number));
        entry.stamp.hlc = version_of(number);
        bench.apply_entry(entry);
        if number == 50 || number == 99 {
            chunks.extend(bench.vnode().view(Suid(SUID)).chunks.iter().cloned());
            bench.vnode().flush().expect("flush");
        }
    }
    bench.vnode().compact().expect("compact");
    bench.move_to_snapshot();
    let view = bench.vnode().view(Suid(SUID));
    let spec = ScanSpec::for_keys(TimeRange::ALL);
    let run = view.runs.iter().next().expect("a run");
    assert_eq!((run.header.rows, run.header.has_version_ranks), (99 * 12, true));
    for block in view.run_blocks(run, &spec).expect("blocks") {
        let rows = run.read(&block, &spec).expect("read").expect("rows");
        (0..rows.rows()).for_each(|row| assert_eq!(rows.versions.get(row), version_of(rows.keys[row] as u64)));
    }

    // Write the same rows without a dictionary.
    let vnode = bench.vnode();
    let header = RunHeader { is_final: run.header.is_final, ..RunHeader::new(None, 0, 0, Vec::new()) };
    let mut writer = RunWriter::new(
        &*vnode.store,
        (run.bucket, run.number + 1),
        &vnode.options,
        header,
        VersionGaps::above(u64::MAX),
    );
    let spec = ScanSpec { columns: columns_of(&chunks, vnode.options.precision), ..spec };
    writer.write_relation(Suid(SUID), &spec.columns, SeriesMerge::new(chunk_sources(&chunks, &spec))).expect("write");
    let (_, unranked) = writer.finish().expect("finish").expect("a run");
    assert_eq!((unranked.rows, unranked.has_version_ranks), (99 * 12, false));
    let [with, without] = [&run.header, &unranked].map(|header| header.relations[0].2);
    assert!(with < without, "{with} bytes with ranks, and {without} without");
}

#[test]
fn memtable_drops_overwritten_rows() {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    (0..500).for_each(|_| _ = bench.apply(rows(1)));
    let kept: usize = bench.vnode().view(Suid(SUID)).chunks.iter().map(|chunk| chunk.rows()).sum();
    assert!(kept <= 32 * all_of(bench.vnode(), SUID).len(), "{kept} rows");
}
