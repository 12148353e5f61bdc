//! Tests the tables that are stored in pages. The other tests of vnodes use pages too, from three tables on.

use std::collections::BTreeMap;

use model::catalog::presets::Ttl;
use model::scan::TagsRequest;
use rand::prelude::*;

use super::*;
use crate::kv::MetaBatch;
use crate::vnode::{EnvOptions, TableExpiry, meta};

const TAG: ColumnId = ColumnId(9);

fn start() -> TestVnode {
    TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"))
}

fn create(suid: u32, numbers: std::ops::Range<i64>) -> Vec<Operation> {
    let tables = numbers.map(|number| creation(&format!("t{number}"), number)).collect();
    vec![Operation::CreateTables { suid: Suid(suid), tables, if_not_exists: false }]
}

fn request_tags(suid: u32) -> ScanRequest {
    let relation = relation(suid, RelationKind::Super);
    ScanRequest::Tags(TagsRequest {
        relation,
        precision: Precision::Milli,
        tags: vec![TAG],
        series: Series::All,
        bare: false,
    })
}

pub(super) fn list_keys(vnode: &Vnode, letters: &[u8]) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut add = |key: &[u8], _: &[u8]| {
        keys.extend(letters.contains(&key[0]).then(|| key.to_vec()));
        Ok(true)
    };
    vnode.store.visit_meta(&mut add).unwrap();
    keys
}

fn flush(bench: &mut TestVnode) {
    bench.apply(create(1, 0..0));
    bench.vnode().flush().unwrap();
}

/// The relation and the tag of each table.
type Tables = BTreeMap<String, (u32, i64)>;

fn change_tables(bench: &mut TestVnode, tables: &mut Tables, random: &mut StdRng) {
    let first = bench.log.len() as i64 * 100;
    let count = *[1, 1, 3, 70].choose(random).unwrap();
    let chosen = tables.clone().into_iter().skip(random.random_range(0..=tables.len())).take(count);
    let operations = match random.random_range(0..3) {
        0 => {
            let suid = random.random_range(1..=2);
            let numbers = first..first + count as i64;
            tables.extend(numbers.clone().map(|number| (format!("t{number}"), (suid, number))));
            create(suid, numbers)
        }
        1 => (chosen.inspect(|(name, _)| _ = tables.remove(name)))
            .map(|(name, (suid, _))| Operation::DropTables { suid: Suid(suid), names: vec![name] })
            .collect(),
        _ => (chosen.inspect(|(name, (suid, _))| _ = tables.insert(name.clone(), (*suid, -first))))
            .map(|(name, (suid, _))| Operation::SetTags {
                suid: Suid(suid),
                name,
                values: vec![(TAG, Value::Int(-first))],
            })
            .collect(),
    };
    assert!(matches!(bench.apply(operations), ApplyOutcome::Done(_)));
}

#[test]
fn tables_survive_changes_during_flushes_and_restarts() {
    for seed in 0..40 {
        let mut bench = start();
        let mut tables = Tables::new();
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..30 {
            change_tables(&mut bench, &mut tables, &mut random);
            let threshold = *[None, Some(2), Some(40)].choose(&mut random).unwrap();
            let tombstones = bench.vnode().inner.write().state.tombstones.take_changes(Default::default());
            let changes = meta::take_changes(&mut bench.vnode().inner.write().state, threshold, tombstones);
            change_tables(&mut bench, &mut tables, &mut random);
            let store = crate::vnode::tombstones::PageStore::new(&bench.vnode().store, bench.env.headers());
            let (batch, pages, _) = changes.encode(&options(), &store, &[]).unwrap();
            bench.vnode().store.write_meta(batch).unwrap();
            pages.into_iter().for_each(|page| bench.vnode().inner.write().state.series.install_page(&page));
            if random.random_bool(0.3) {
                bench.reopen();
            }
            let scan = |suid| {
                bench
                    .scan(request_tags(suid))
                    .into_iter()
                    .map(move |row| (row[1].clone(), (suid, row[4].parse().unwrap())))
            };
            assert_eq!(scan(1).chain(scan(2)).collect::<Tables>(), tables, "seed {seed}");
            let found = bench.vnode().lookup(&tables.keys().cloned().collect::<Vec<_>>()).unwrap();
            assert!(
                found
                    .into_iter()
                    .map(|table| table.unwrap().tags[0].1.clone())
                    .eq(tables.values().map(|(_, tag)| Value::Int(*tag)))
            );
            assert_eq!(bench.env.series().tables(), tables.len() as u64);
        }
        bench.apply([1, 2].map(|suid| Operation::DropRelation { suid: Suid(suid) }).into());
        bench.vnode().flush().unwrap();
        assert_eq!((list_keys(bench.vnode(), b"IJSZ").len(), bench.env.series().used_bytes()), (0, 0), "seed {seed}");
    }
}

#[test]
fn a_scan_keeps_the_pages_of_dropped_tables() {
    let mut bench = start();
    bench.apply(create(2, 0..200));
    flush(&mut bench);
    let scan = bench.vnode().scan(request_tags(2)).unwrap();
    bench.apply(vec![Operation::DropRelation { suid: Suid(2) }]);
    (0..2).for_each(|_| flush(&mut bench));
    assert_eq!(scan.map(|batch| batch.unwrap().num_rows()).sum::<usize>(), 200);
    bench.reopen();
    flush(&mut bench);
    assert_eq!((bench.vnode().table_count(), list_keys(bench.vnode(), b"IJSZ").len()), (0, 0));
}

#[test]
fn an_older_vnode_is_converted_in_steps() {
    let mut bench = start();
    let describe = |bench: &TestVnode| {
        (bench.vnode().store.get_meta(b"F").unwrap().unwrap()[0], list_keys(bench.vnode(), b"S").len())
    };
    bench.apply(create(1, 0..3000));
    let before = bench.scan(request_tags(1));
    // Without a threshold, the tables are stored one by one, as before version 1.0.0.
    let tombstones = bench.vnode().inner.write().state.tombstones.take_changes(Default::default());
    let changes = meta::take_changes(&mut bench.vnode().inner.write().state, None, tombstones);
    let store = crate::vnode::tombstones::PageStore::new(&bench.vnode().store, bench.env.headers());
    bench.vnode().store.write_meta(changes.encode(&options(), &store, &[]).unwrap().0).unwrap();
    drop(store);
    bench.reopen();
    assert_eq!(describe(&bench), (1, 3000));

    for expected in [(6, 952), (6, 0)] {
        flush(&mut bench);
        bench.reopen();
        assert_eq!(describe(&bench), expected);
        assert_eq!(bench.scan(request_tags(1)), before);
    }
}

#[test]
fn a_damaged_page_is_never_taken_for_a_missing_table() {
    let mut bench = start();
    bench.apply(create(1, 0..10));
    flush(&mut bench);
    let vnode = bench.vnode();
    let changes = list_keys(vnode, b"Z").into_iter().map(|key| (key, Some(vec![0]))).collect();
    vnode.store.write_meta(MetaBatch { changes }).unwrap();
    assert!(vnode.lookup(&["t1".into()]).is_err());
    assert!(vnode.scan(request_tags(1)).unwrap().next().unwrap().is_err());
    let entry = bench.entry(vec![Operation::DropTables { suid: Suid(1), names: vec!["t1".into()] }]);
    assert!(vnode.apply(Position { term: 1, node: 1, index: 9 }, &entry).is_err() && vnode.check_running().is_err());
}

#[test]
fn cached_tags_stay_within_the_budget() {
    let root = tempfile::tempdir().unwrap();
    let series_bytes = 150_000;
    let env = StorageEnv::new(&EnvOptions { workers: 0, series_bytes, ..EnvOptions::default() }).unwrap();
    let mut bench = TestVnode::new(env, &root.path().join("vnode"));
    bench.apply(create(1, 0..2000));
    assert!(bench.vnode().memtable_bytes() > series_bytes);
    flush(&mut bench);
    for _ in 0..3 {
        assert_eq!(bench.scan(request_tags(1)).len(), 2000);
        assert!((140_000..=series_bytes).contains(&bench.env.series().used_bytes()));
    }
}

#[test]
fn expired_and_empty_tables_are_found_in_pages() {
    let mut bench = start();
    let write = |name| {
        let target = Target::Create(creation(name, 0).into());
        vec![chunk(1, vec![target], Vec::new(), vec![1], &[[Cell::Int(1), Cell::Null, Cell::Null]])]
    };
    bench.apply(create(1, 0..4));
    let values = vec![(Ttl::TAG, Ttl::new(1, 0).unwrap().value())];
    bench.apply([write("t0"), vec![Operation::SetTags { suid: Suid(1), name: "t0".into(), values }]].concat());
    flush(&mut bench);
    bench.apply(write("t1"));
    let empty_before = |time_ms| TableExpiry { now_ms: 0, empty_before_ms: [(Suid(1), time_ms)].into() };
    let find = |expiry| bench.vnode().find_expired_tables(&expiry).unwrap();
    assert_eq!(find(TableExpiry { now_ms: 1 << 30, ..TableExpiry::default() }), ["t0"]);
    assert!(find(empty_before(1000)).is_empty());
    let names = find(empty_before(2000));
    assert_eq!(names, ["t2", "t3"]);
    bench.apply(write("t2"));
    assert_eq!(bench.vnode().confirm_expired_tables(&empty_before(2000), &names).unwrap(), [(Suid(1), "t3".into())]);
}

#[test]
fn erasing_rewrites_the_pages_with_dropped_tables() {
    let has_name = |vnode: &Vnode, name: &str| {
        let mut values = list_keys(vnode, b"SZ").into_iter().map(|key| vnode.store.get_meta(&key).unwrap().unwrap());
        values.any(|value| String::from_utf8_lossy(&value).contains(name))
    };
    let mut bench = start();
    bench.apply(create(1, 1000..1200));
    flush(&mut bench);
    let scan = bench.vnode().scan(request_tags(1)).unwrap();
    bench.apply(vec![Operation::DropTables { suid: Suid(1), names: vec!["t1100".into()] }]);
    bench.vnode().compact().unwrap();
    assert!(has_name(bench.vnode(), "t1100"));

    let erase = || crate::vnode::erase_remains(bench.vnode(), std::time::Instant::now()).unwrap();
    assert_eq!(erase(), Some(crate::vnode::Holder::Reader));
    assert_eq!(scan.map(|batch| batch.unwrap().num_rows()).sum::<usize>(), 200);
    assert_eq!(erase(), None);
    assert!(!has_name(bench.vnode(), "t1100") && has_name(bench.vnode(), "t1101"));
    bench.reopen();
    assert_eq!(bench.scan(request_tags(1)).len(), 199);
}
