//! Tests that lookups by key return the same rows as a scan, and that they read little.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use model::command::{Chunk, Operation, Target};
use model::scan::{ColumnFilter, KeyedRequest, Order, Ranking, RowsRequest, ScanRequest, ValueTest};
use model::schema::RelationKind;
use model::schema::property::{Index, IndexKey, Property};
use model::write::{Change, Keys, RowBatch, TableRef};
use model::{ColumnId, DataType, Suid, TimeRange, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::vnode::read::key_set::KeySet;
use crate::vnode::read::keyed::find_candidates;
use crate::vnode::tests::{Cell, TestVnode, chunk, columns, creation, relation, request};
use crate::vnode::{EnvOptions, StorageEnv};

const SUID: Suid = Suid(5);
const FLOATS: [f64; 6] = [0.0, -0.0, f64::NAN, -f64::NAN, 1.5, f64::INFINITY];
const LARGE_TABLE_ROWS: usize = 4000;

fn targets() -> Vec<Target> {
    vec![Target::Create(creation("t", 0).into())]
}

fn insert(bench: &mut TestVnode, rows: &[[Cell; 3]]) {
    let keys = Keys::Assigned(rows.len());
    let columns = columns(rows);
    let chunk = Chunk { suid: SUID, version: 1, targets: targets(), ordinals: Vec::new(), keys, columns };
    bench.apply(vec![Operation::Write(chunk)]);
}

fn update(bench: &mut TestVnode, row_ids: Vec<i64>, rows: &[[Cell; 3]]) {
    bench.apply(vec![chunk(SUID.0, targets(), Vec::new(), row_ids, rows)]);
}

fn delete(bench: &mut TestVnode, row_ids: &[i64]) {
    let found = bench.vnode().resolve_keys(SUID, &["t".into()], &[], row_ids).expect("resolve");
    bench.apply(vec![Operation::DeleteKeys {
        suid: SUID,
        sids: found.sids,
        keys: found.keys,
        counted: found.counted,
        second_keys: Vec::new(),
    }]);
}

/// Builds a lookup of the values that `rows` have in the given columns.
fn lookup(column_ids: &[u16], rows: &[[Cell; 3]]) -> KeyedRequest {
    let to_value = |cell: &Cell| match cell {
        Cell::Absent | Cell::Null => Value::Null,
        Cell::Int(number) => Value::Int((*number).into()),
        Cell::Float(number) => Value::Float(*number),
        Cell::Text(text) => Value::Text(text.clone()),
    };
    KeyedRequest {
        rows: request(&relation(SUID.0, RelationKind::Plain), Order::SeriesTime),
        columns: column_ids.iter().copied().map(ColumnId).collect(),
        keys: rows
            .iter()
            .map(|row| column_ids.iter().map(|id| to_value(&row[usize::from(id - 1)])).collect())
            .collect(),
    }
}

/// Asserts that a lookup returns the same as a filtered scan. Returns the number of rows.
fn compare_with_scan(bench: &TestVnode, request: &KeyedRequest) -> usize {
    let is_equal = |text: &str, value: &Value| match value {
        Value::Int(number) => text == number.to_string(),
        Value::Float(number) => text == number.to_string() || text.parse() == Ok(*number),
        Value::Text(other) => text == other,
        _ => false,
    };
    let mut expected = bench.scan(ScanRequest::Rows(request.rows.clone()));
    expected.retain(|row| {
        let cells = || request.columns.iter().map(|id| &row[usize::from(id.0) + 1]);
        request.keys.iter().any(|key| cells().zip(key).all(|(text, value)| is_equal(text, value)))
    });
    assert_eq!(bench.scan_with_pauses(ScanRequest::Keyed(request.clone())), expected, "{:?}", request.keys);
    expected.len()
}

fn random_rows(rng: &mut StdRng, count: usize) -> Vec<[Cell; 3]> {
    let random_row = |_| {
        let mut row = [
            Cell::Int(rng.random_range(-5..5)),
            Cell::Text(format!("device number {}", rng.random_range(0..10))),
            Cell::Float(FLOATS[rng.random_range(0..FLOATS.len())]),
        ];
        for replacement in [Cell::Absent, Cell::Absent, Cell::Null] {
            if rng.random_bool(0.2) {
                row[rng.random_range(0..3)] = replacement;
            }
        }
        row
    };
    (0..count).map(random_row).collect()
}

/// Builds an uncommitted insert, an update of the first of `row_ids`, and a delete of the others.
fn random_overlay(rng: &mut StdRng, row_ids: &[i64]) -> Vec<Arc<Change>> {
    let [inserted, updated] = [Keys::Assigned(1), Keys::Given(vec![row_ids[0]])].map(|keys| {
        let tables = vec![TableRef { name: "t".into(), create: None }];
        let columns = columns(&random_rows(rng, 1));
        Change::Rows(RowBatch { suid: SUID, version: 1, tables, ordinals: vec![0], keys, columns })
    });
    let deleted = Change::DeleteKeys {
        suid: SUID,
        ordinals: Vec::new(),
        names: vec!["t".to_owned()],
        keys: row_ids[1..].to_vec(),
        second_keys: Vec::new(),
    };
    [inserted, updated, deleted].map(Arc::new).into()
}

#[test]
fn lookups_match_scans_over_random_histories() {
    let mut matches = 0;
    for seed in 0..10 {
        println!("seed {seed}");
        let rng = &mut StdRng::seed_from_u64(seed);
        let column_ids = [&[1][..], &[2], &[3], &[2, 1], &[1, 2, 3]][seed as usize % 5];
        let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
        let initial_rows = if seed < 5 { 20 } else { 600 };
        insert(&mut bench, &random_rows(rng, initial_rows));
        for step in 0..40 {
            let count = rng.random_range(1..20);
            let row_ids: Vec<i64> = (0..count).map(|_| rng.random_range(1..=initial_rows as i64)).collect();
            let rows = random_rows(rng, count);
            match rng.random_range(0..20) {
                0..3 => insert(&mut bench, &rows),
                3..10 => update(&mut bench, row_ids.clone(), &rows),
                10..12 => delete(&mut bench, &row_ids),
                12 => bench.reopen(),
                13 => bench.move_to_snapshot(),
                14 => bench.vnode().compact().expect("compact"),
                15 if step > 30 => {
                    bench.apply(vec![Operation::DeleteRange {
                        suid: SUID,
                        sids: None,
                        range: TimeRange::ALL,
                        counted: 0,
                    }]);
                }
                _ => bench.vnode().flush().map(drop).expect("flush"),
            }
            let mut request = lookup(column_ids, &rows[..count.min(3)]);
            if rng.random_bool(0.3) {
                request.rows.overlay = random_overlay(rng, &row_ids);
            }
            if rng.random_bool(0.2) {
                request.rows.order = Order::TimeDescending;
            }
            if step >= 20 {
                Arc::make_mut(&mut request.rows.relation).columns[0].data_type = DataType::BigInt;
            }
            matches += compare_with_scan(&bench, &request);
            if request.keys[0].iter().all(|value| matches!(value, Value::Int(_) | Value::Text(_))) {
                let [scanned, indexed] = [ValueTest::Range, ValueTest::Indexed].map(|test| {
                    let parts = request.columns.iter().zip(&request.keys[0]);
                    request.rows.conditions = parts
                        .map(|(id, value)| ColumnFilter { test: test.clone(), ..ColumnFilter::equal_to(*id, value) })
                        .collect();
                    bench.scan(ScanRequest::Rows(request.rows.clone()))
                });
                assert_eq!(indexed, scanned);

                let tests: [fn(_) -> _; 2] = [ValueTest::OneOf, ValueTest::IndexedOneOf];
                let [scanned, indexed] = tests.map(|test| {
                    let list_values = |at: usize| {
                        let values = request.keys.iter().map(|key| key[at].clone());
                        values.filter(|value| *value != Value::Null).collect::<Vec<_>>()
                    };
                    let parts = request.columns.iter().enumerate();
                    request.rows.conditions =
                        parts.map(|(at, id)| ColumnFilter::new(*id, test(list_values(at).into()))).collect();
                    bench.scan(ScanRequest::Rows(request.rows.clone()))
                });
                assert_eq!(indexed, scanned);
            }
        }
    }
    assert!(matches > 1000, "only {matches} rows matched");
}

/// Builds a row whose first column ascends with `number`, while the others are scattered.
fn numbered_row(number: usize) -> [Cell; 3] {
    let scattered = number * 7919 % 10_007;
    [Cell::Int(number as i32), Cell::Text(format!("key {scattered}")), Cell::Float(scattered as f64)]
}

fn large_table(env: Arc<StorageEnv>, dir: &Path) -> TestVnode {
    let mut bench = TestVnode::new(env, dir);
    insert(&mut bench, &(0..LARGE_TABLE_ROWS).map(numbered_row).collect::<Vec<_>>());
    bench
}

/// Looks up one numbered row. Returns how many rows were hashed, proposed and found.
fn measure(bench: &TestVnode, column_ids: &[u16], number: usize) -> (usize, i64, usize) {
    let request = lookup(column_ids, &[numbered_row(number)]);
    let candidates = find_candidates(
        &bench.vnode().prepare_scan(&request.rows, &Default::default()).unwrap(),
        &KeySet::new(&request.rows, &request.columns, &request.keys),
        &[],
    )
    .expect("search");
    let proposed = candidates.ranges.iter().map(|range| range.max - range.min + 1).sum();
    (candidates.rows_hashed, proposed, compare_with_scan(bench, &request))
}

#[test]
fn only_the_first_lookup_reads_all_keys() {
    for column_ids in [&[2][..], &[3, 2]] {
        let mut bench = large_table(StorageEnv::in_memory(), Path::new("/memory/vnode"));
        for place in ["memtable", "run"] {
            assert_eq!(measure(&bench, column_ids, 7), (LARGE_TABLE_ROWS, 1, 1), "{place}");
            assert_eq!(measure(&bench, column_ids, 2000), (0, 1, 1), "{place}");
            assert_eq!(measure(&bench, column_ids, 5000), (0, 0, 0), "{place}");
            bench.vnode().flush().expect("flush");
        }
        // Row ids start at 1, and the numbers at 0.
        update(&mut bench, vec![1, 4000], &[numbered_row(5000), numbered_row(5001)]);
        delete(&mut bench, &[2001]);
        bench.vnode().flush().expect("flush");
        assert_eq!(measure(&bench, column_ids, 5000), (2, 1, 1));
        assert_eq!(measure(&bench, column_ids, 3999), (0, 1, 0));
        assert_eq!(measure(&bench, column_ids, 2000), (0, 1, 0));
        let (hashed, proposed, found) = measure(&bench, &[1], 1000);
        assert!(hashed <= 128 && (proposed, found) == (1, 1), "an ascending key needs one block, not {hashed} rows");
    }
}

#[test]
fn indexes_stay_within_the_cache() {
    // The first cache has room for one index, and the second for none.
    for (header_bytes_max, hashed) in [(100_000, LARGE_TABLE_ROWS), (20_000, 0)] {
        let root = tempfile::tempdir().expect("a temporary directory");
        let options = EnvOptions { header_bytes_max, workers: 0, ..EnvOptions::default() };
        let mut bench = large_table(StorageEnv::new(&options).expect("environment"), root.path());
        bench.vnode().flush().expect("flush");
        for column_id in [2, 3, 2] {
            let (rows_hashed, _, found) = measure(&bench, &[column_id], 7);
            assert_eq!((rows_hashed, found), (hashed, 1));
            assert!(bench.env.headers().bytes() <= header_bytes_max);
            assert_eq!(bench.env.unindexed_tables().len(), usize::from(hashed == 0));
        }
        bench.vnode = None;
        assert_eq!(bench.env.header_bytes(), 0, "the indexes of a closed vnode are freed");
        assert!(bench.env.unindexed_tables().is_empty());
    }
}

#[test]
fn decoded_vectors_stay_within_the_cache() {
    for header_bytes_max in [200_000, 10_000_000] {
        let root = tempfile::tempdir().expect("a temporary directory");
        let options = EnvOptions { header_bytes_max, workers: 0, ..EnvOptions::default() };
        let mut bench = large_table(StorageEnv::new(&options).expect("environment"), root.path());
        bench.vnode().flush().expect("flush");
        let look_up = |number| bench.scan(ScanRequest::Keyed(lookup(&[2], &[numbered_row(number)]))).len();
        assert_eq!(look_up(0), 1);
        let first_bytes = bench.env.header_bytes();
        for number in (0..LARGE_TABLE_ROWS).step_by(100) {
            assert_eq!(look_up(number), 1);
            assert!(bench.env.headers().bytes() <= header_bytes_max);
        }
        assert!(bench.env.header_bytes() > first_bytes, "the vectors of other rows are cached too");
        bench.vnode = None;
        assert_eq!(bench.env.header_bytes(), 0, "the vectors of a closed vnode are freed");
    }
}

#[test]
fn frequent_lookups_of_an_ascending_key_get_an_index() {
    let bench = large_table(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    bench.vnode().flush().expect("flush");
    let lookups: Vec<_> = (0..5).map(|number| measure(&bench, &[1], number * 500)).collect();
    assert_eq!((lookups[0], lookups[4]), ((1, 1, 1), (0, 1, 1)));
}

/// Returns a request for a table whose three columns have indexes.
fn request_with_indexes() -> RowsRequest {
    let mut request = lookup(&[], &[]).rows;
    let indexes = (1..=3).map(|id| Index { keys: vec![IndexKey::Column(ColumnId(id))], ..Index::default() });
    Arc::make_mut(&mut request.relation).properties.extend(indexes.map(Property::Index));
    request
}

fn read_cell(row: &[String], column: u16) -> Option<Value> {
    let text = Some(&row[usize::from(column) + 1]).filter(|text| *text != "-")?;
    // NaN is the greatest number.
    let to_number = |number: f64| Value::Float(if number.is_nan() { f64::INFINITY } else { number.min(f64::MAX) });
    Some(if column == 2 { Value::Text(text.clone()) } else { to_number(text.parse().unwrap()) })
}

#[test]
fn ordered_indexes_match_scans_over_random_histories() {
    let mut narrowed = 0;
    for seed in 0..9 {
        println!("seed {seed}");
        let rng = &mut StdRng::seed_from_u64(seed);
        let column = 1 + seed as u16 % 3;
        let draw_rows = |rng: &mut StdRng, count: usize| -> Vec<[Cell; 3]> {
            let draw_row = |_| {
                let number = rng.random_range(-300..300);
                let mut row = [Cell::Int(number), Cell::Text(format!("key {number}")), Cell::Float(number.into())];
                if rng.random_bool(0.3) {
                    row[rng.random_range(0..3)] = if rng.random_bool(0.5) { Cell::Absent } else { Cell::Null };
                }
                row
            };
            (0..count).map(draw_row).collect()
        };
        let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
        insert(&mut bench, &draw_rows(rng, 900));
        for _ in 0..25 {
            let row_ids: Vec<i64> = (0..40).map(|_| rng.random_range(1..=900)).collect();
            match rng.random_range(0..10) {
                0 => insert(&mut bench, &draw_rows(rng, 40)),
                1..4 => update(&mut bench, row_ids.clone(), &draw_rows(rng, 40)),
                4 => delete(&mut bench, &row_ids),
                5 => bench.vnode().compact().expect("compact"),
                _ => bench.vnode().flush().map(drop).expect("flush"),
            }

            let mut indexed = request_with_indexes();
            if rng.random_bool(0.3) {
                indexed.overlay = random_overlay(rng, &row_ids);
            }
            let first = rng.random_range(-300..300);
            let [min, max] = [first, first + 9].map(|number| match column {
                1 => Value::Int(number),
                2 => Value::Text(format!("key {number}")),
                _ => Value::Float(number as f64),
            });
            let range = ColumnFilter::between(ColumnId(column), Some(min), Some(max));
            for conditions in [vec![range], Vec::new()] {
                indexed.conditions = conditions;
                let all = bench.scan(ScanRequest::Rows(RowsRequest {
                    relation: lookup(&[], &[]).rows.relation,
                    ..indexed.clone()
                }));
                assert_eq!(bench.scan(ScanRequest::Rows(indexed.clone())), all);

                // The result of a ranking has enough rows, and all that rank before any of them.
                let descending = rng.random_bool(0.5);
                let ranking = Ranking { column: ColumnId(column), descending, nulls_first: false, rows: 5 };
                let top = bench.scan(ScanRequest::Top(indexed.clone(), ranking));
                let ranks_before =
                    |left: &[String], right: &[String]| match [left, right].map(|row| read_cell(row, column)) {
                        [Some(left), Some(right)] => left == right || (left > right) == descending,
                        [left, _] => left.is_some(),
                    };
                let expected = all.iter().filter(|row| top.iter().any(|kept| kept == *row || ranks_before(row, kept)));
                assert_eq!(top.iter().collect::<BTreeSet<_>>(), expected.collect());
                assert!(top.len() >= all.len().min(5));
                narrowed += usize::from(column == 2 && top.len() < all.len());
            }
        }
    }
    assert!(narrowed > 30, "only {narrowed} rankings of text used the index");
}
