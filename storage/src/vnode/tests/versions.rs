//! Tests what the versions of rows cost in the memtable and in runs.

use std::path::Path;

use model::feature_level::RELEASE_1_1;
use model::{Suid, TimeRange};

use super::TestVnode;
use super::splitting::{SUID, all_of, rows};
use crate::vnode::StorageEnv;
use crate::vnode::read::segment::ScanSpec;

#[test]
fn dictionary_keeps_all_versions_and_needs_the_feature_level() {
    let version_of =
        |number: u64| (number * 1000 + u64::from(model::hash::table_hash(&number.to_string())) % 1000) << 16;
    let [old, new] = [RELEASE_1_1 - 1, RELEASE_1_1].map(|level| {
        let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
        bench.vnode().options.columns.set_feature_level(level);
        for number in 1..100 {
            let mut entry = bench.entry(rows(number));
            entry.stamp.hlc = version_of(number);
            bench.apply_entry(entry);
            if number == 50 {
                bench.vnode().flush().expect("flush");
            }
        }
        bench.vnode().compact().expect("compact");
        bench.move_to_snapshot();
        let view = bench.vnode().view(Suid(SUID));
        let spec = ScanSpec::for_keys(TimeRange::ALL);
        let run = view.runs.iter().next().expect("a run");
        assert_eq!((run.header.rows, run.header.has_version_ranks), (99 * 12, level == RELEASE_1_1));
        for block in view.run_blocks(run, &spec).expect("blocks") {
            let rows = run.read(&block, &spec).expect("read").expect("rows");
            (0..rows.rows()).for_each(|row| assert_eq!(rows.versions.get(row), version_of(rows.keys[row] as u64)));
        }
        run.header.relations[0].2
    });
    assert!(new < old, "{new} bytes with ranks, and {old} without");
}

#[test]
fn memtable_drops_overwritten_rows() {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    (0..500).for_each(|_| _ = bench.apply(rows(1)));
    let kept: usize = bench.vnode().view(Suid(SUID)).chunks.iter().map(|chunk| chunk.rows()).sum();
    assert!(kept <= 32 * all_of(bench.vnode(), SUID).len(), "{kept} rows");
}
