//! Tests the cost of deleting single rows, and that their stored tombstones are never lost.

use std::collections::BTreeMap;

use model::Sid;
use model::second_key::SecondKey::Integer;

use super::pages::list_keys;
use super::restoring::restore_copy;
use super::splitting::{SUID, all_of};
use super::*;
use crate::kv::MetaBatch;
use crate::vnode::runs::throttle::Requester;
use crate::vnode::{IdRemap, meta};

/// Writes the keys to the table `t`, and flushes them.
fn write_run(bench: &mut TestVnode, keys: std::ops::Range<i64>) {
    let rows = vec![[Cell::Int(1), Cell::Null, Cell::Null]; keys.clone().count()];
    bench.apply(vec![chunk(SUID, vec![Target::Create(creation("t", 0).into())], Vec::new(), keys.collect(), &rows)]);
    bench.vnode().flush().unwrap();
}

fn start() -> TestVnode {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    write_run(&mut bench, 0..100);
    bench
}

fn delete(bench: &mut TestVnode, keys: impl IntoIterator<Item = i64>) {
    let keys: Vec<i64> = keys.into_iter().collect();
    let sids = vec![Sid(0); keys.len()];
    bench.apply(vec![Operation::DeleteKeys { suid: Suid(SUID), sids, keys, counted: 0, second_keys: Vec::new() }]);
}

fn delete_and_flush(bench: &mut TestVnode, keys: impl IntoIterator<Item = i64>) {
    delete(bench, keys);
    bench.vnode().flush().unwrap();
}

fn count_rows(vnode: &Vnode) -> usize {
    all_of(vnode, SUID).len()
}

fn read_format(vnode: &Vnode) -> u8 {
    vnode.store.get_meta(b"F").unwrap().unwrap()[0]
}

fn count_resident(vnode: &Vnode) -> usize {
    vnode.inner.read().state.tombstones.iter().map(|(_, tombstones)| tombstones.count_resident()).sum()
}

fn list_pages(vnode: &Vnode) -> Vec<Vec<u8>> {
    list_keys(vnode, b"Z").into_iter().filter(|key| key[9] == b'D').collect()
}

#[test]
fn deleted_rows_count_as_memtable_until_a_flush_stores_them() {
    let mut bench = start();
    delete(&mut bench, 0..20);
    assert_eq!(bench.env.memtables().used_bytes(), 20 * 32);
    bench.vnode().flush().unwrap();
    assert_eq!((bench.env.memtables().used_bytes(), count_resident(bench.vnode())), (0, 0));
    bench.reopen();
    assert_eq!((count_rows(bench.vnode()), read_format(bench.vnode())), (80, 10));
}

#[test]
fn long_record_of_an_earlier_release_is_converted_to_pages() {
    let mut bench = start();
    delete_and_flush(&mut bench, 0..2);
    assert!(read_format(bench.vnode()) < 10 && list_keys(bench.vnode(), b"M").is_empty());

    // Up to version 1.1.0, the record `T` had any number of rows.
    let version = bench.vnode().clock();
    let rows: BTreeMap<_, _> = (0..12_i64).map(|key| ((0_u32, key), version)).collect();
    let no_ranges: [(); 0] = [];
    let mut batch = MetaBatch::default();
    batch.put(list_keys(bench.vnode(), b"T").remove(0), meta::encode(&(&no_ranges[..], &no_ranges[..], rows)));
    bench.vnode().store.write_meta(batch).unwrap();
    bench.reopen();
    assert_eq!((count_rows(bench.vnode()), count_resident(bench.vnode())), (88, 12));

    // The next flush converts them, although no further row was deleted.
    write_run(&mut bench, 100..101);
    assert!(list_keys(bench.vnode(), b"TU").is_empty());
    bench.reopen();
    assert_eq!((count_rows(bench.vnode()), read_format(bench.vnode()), count_resident(bench.vnode())), (89, 10, 0));
}

#[test]
fn records_in_memory_have_the_encoding_of_earlier_releases() {
    // At most three rows stay in memory.
    for (keys, second_keys) in [(vec![2_i64, 1], vec![7]), (vec![1], vec![8, 7])] {
        let mut bench = start();
        let suid = Suid(SUID);
        let range = TimeRange { min: 10, max: 19 };
        bench.apply(vec![
            Operation::DeleteRange { suid, sids: None, range, counted: 0 },
            Operation::DeleteRange { suid, sids: Some(vec![Sid(0)]), range, counted: 0 },
            Operation::DeleteKeys {
                suid,
                sids: vec![Sid(0); keys.len()],
                keys: keys.clone(),
                counted: 0,
                second_keys: Vec::new(),
            },
            Operation::DeleteKeys {
                suid,
                sids: vec![Sid(0); second_keys.len()],
                keys: vec![3; second_keys.len()],
                counted: 0,
                second_keys: second_keys.iter().copied().map(Integer).collect(),
            },
        ]);
        bench.vnode().flush().unwrap();

        let version = bench.vnode().clock();
        let ranges = vec![(range, version)];
        let rows: BTreeMap<_, _> = keys.iter().map(|key| ((0_u32, *key), version)).collect();
        let simple = (&ranges, BTreeMap::from([(0_u32, &ranges)]), rows);
        let rows: BTreeMap<_, _> = second_keys.iter().map(|key| (Integer::<String>(*key), version)).collect();
        let composite = BTreeMap::from([((0_u32, 3_i64), rows)]);
        let read_record = |key: &[u8]| bench.vnode().store.get_meta(key).unwrap().unwrap().to_vec();
        let records: Vec<_> = list_keys(bench.vnode(), b"TU").iter().map(|key| read_record(key)).collect();
        assert_eq!(records, [meta::encode(&simple), meta::encode(&composite)]);
        assert_eq!(read_format(bench.vnode()), 8);
        bench.reopen();
        assert_eq!((count_rows(bench.vnode()), count_resident(bench.vnode())), (90 - keys.len(), 5));
    }
}

#[test]
fn a_flush_merges_small_lists_and_leaves_large_ones_alone() {
    let mut bench = start();
    delete_and_flush(&mut bench, 0..60);
    let large = list_pages(bench.vnode());
    for first in (60..92).step_by(4) {
        delete_and_flush(&mut bench, first..first + 4);
    }
    write_run(&mut bench, 100..101);
    assert!(list_pages(bench.vnode()).starts_with(&large));
    assert!(list_keys(bench.vnode(), b"M").len() <= 4);
    assert_eq!(count_rows(bench.vnode()), 9);
}

#[test]
fn a_scan_keeps_its_pages_and_the_next_flush_after_it_deletes_them() {
    let mut bench = start();
    delete_and_flush(&mut bench, 0..50);
    let scan = ScanRequest::Rows(request(&relation(SUID, RelationKind::Super), Order::SeriesTime));
    let id = model::snapshot::SnapshotId(1, 1);
    let now = std::time::Instant::now();
    bench.vnode().open_snapshot(id, &[Suid(SUID)], now);
    bench.vnode().compact().unwrap();
    write_run(&mut bench, 100..101);
    write_run(&mut bench, 101..102);

    let point = bench.vnode().snapshots().find(id, now).unwrap();
    assert_eq!(bench.vnode().scan_at(scan, &point).unwrap().map(|batch| batch.unwrap().num_rows()).sum::<usize>(), 50);
    drop(point);
    bench.vnode().snapshots().close(id);
    bench.vnode().run_due_compactions().unwrap();
    assert!(!list_pages(bench.vnode()).is_empty(), "only a flush changes pages");
    write_run(&mut bench, 102..103);
    assert!(list_pages(bench.vnode()).is_empty() && list_keys(bench.vnode(), b"M").is_empty());
}

#[test]
fn a_run_is_rewritten_once_a_quarter_of_it_is_deleted() {
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    write_run(&mut bench, 0..20);
    write_run(&mut bench, 20..100);
    delete_and_flush(&mut bench, (22..100).step_by(4).take(19));
    assert_eq!(bench.vnode().run_due_compactions().unwrap(), 0);

    delete(&mut bench, 0..10);
    assert_eq!(bench.vnode().run_due_compactions().unwrap(), 0, "only flushed deletes count");
    bench.vnode().flush().unwrap();
    assert_eq!((bench.vnode().run_due_compactions().unwrap(), bench.vnode().write_stats().merged_rows), (1, 10));

    let range = TimeRange { min: 20, max: 60 };
    bench.apply(vec![Operation::DeleteRange { suid: Suid(SUID), sids: Some(vec![Sid(0)]), range, counted: 0 }]);
    bench.vnode().flush().unwrap();
    assert_eq!(bench.vnode().run_due_compactions().unwrap(), 1, "a range of one series counts too");
    assert_eq!(bench.vnode().inner.read().state.tombstones.iter().count(), 0);
}

#[test]
fn ranges_beyond_the_limit_are_settled() {
    let mut bench = start();
    for min in (0..40).step_by(2) {
        let range = TimeRange { min, max: min };
        bench.apply(vec![Operation::DeleteRange { suid: Suid(SUID), sids: None, range, counted: 0 }]);
    }
    bench.vnode().flush().unwrap();
    assert_eq!((bench.vnode().run_due_compactions().unwrap(), count_resident(bench.vnode())), (1, 0));
}

#[test]
fn a_compaction_applies_no_unflushed_delete() {
    let mut bench = start();
    write_run(&mut bench, 0..1);
    delete(&mut bench, 0..50);
    bench.vnode().compact_bucket(0, &Requester::Caller).unwrap();
    bench.log.pop();
    bench.reopen();
    assert_eq!(count_rows(bench.vnode()), 100);
}

#[test]
fn stored_deletes_are_seen_by_those_who_wait_for_a_lock() {
    let mut bench = start();
    let clock = bench.vnode().clock();
    delete_and_flush(&mut bench, 0..10);
    assert!(bench.vnode().may_have_changed(Suid(SUID), clock));
    assert!(!bench.vnode().may_have_changed(Suid(SUID), bench.vnode().clock()));
}

#[test]
fn no_deleted_row_returns_after_a_copy_a_split_or_a_restore() {
    let root = tempfile::tempdir().unwrap();
    let mut bench = start();
    delete_and_flush(&mut bench, (0..100).step_by(10));
    bench.move_to_snapshot();
    assert_eq!(count_rows(bench.vnode()), 90);

    let copy = Path::new("/memory/copy");
    let half = Path::new("/memory/half");
    bench.vnode().checkpoint(copy).unwrap();
    Vnode::split_off(copy, half, &options(), (Position { term: 0, node: 0, index: 1 }, Default::default()), &bench.env)
        .unwrap();
    Vnode::remap_ids(half, &options(), &IdRemap::default(), &bench.env).unwrap();
    let half = Vnode::open(half, options(), Arc::clone(&bench.env)).unwrap();
    assert_eq!((count_rows(&half), read_format(&half)), (90, 10));

    let restored = restore_copy(&half, &root.path().join("restored"), (SUID, 20), &bench.env);
    assert_eq!((all_of(&restored, 20).len(), read_format(&restored)), (90, 10));
}

#[test]
fn a_damaged_page_fails_the_scan() {
    let mut bench = start();
    delete_and_flush(&mut bench, 0..10);
    let mut batch = crate::kv::MetaBatch::default();
    batch.put(list_pages(bench.vnode()).remove(1), vec![1, 2, 3]);
    bench.vnode().store.write_meta(batch).unwrap();
    let scan = ScanRequest::Rows(request(&relation(SUID, RelationKind::Super), Order::Any));
    let result = bench.vnode().scan(scan).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    assert!(result.unwrap_err().to_string().contains("tombstone list"));
}
