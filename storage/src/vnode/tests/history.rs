//! Tests that the work of a query does not grow with history that it does not need. Work is measured by the block
//! headers that the query loads.

use std::path::Path;
use std::sync::Arc;

use model::aggregate::{Aggregate, AggregateOptions, AggregateRequest, Function, SeriesKey};
use model::command::Target;
use model::scan::{Order, RowsRequest, ScanRequest, Series};
use model::schema::RelationKind;
use model::{ColumnId, Suid, TimeRange};

use crate::vnode::runs::throttle::Requester;
use crate::vnode::tests::{Cell, TestVnode, chunk, creation, relation, request};
use crate::vnode::{EnvOptions, StorageEnv};

const SUID: u32 = 7;

/// Stores a row in each bucket for the tables `a` and `z`, and one in the first bucket for the table `silent`. Each
/// value equals its key.
fn store_history(env: Arc<StorageEnv>, dir: &Path, buckets: i64) -> TestVnode {
    let mut bench = TestVnode::new(env, dir);
    for (name, buckets) in [("a", buckets), ("silent", 1), ("z", buckets)] {
        let keys: Vec<i64> = (0..buckets).map(|bucket| bucket * 100).collect();
        let rows: Vec<_> = keys.iter().map(|key| [Cell::Int(*key as i32), Cell::Null, Cell::Null]).collect();
        bench.apply(vec![chunk(SUID, vec![Target::Create(creation(name, 0).into())], Vec::new(), keys, &rows)]);
    }
    bench.vnode().flush().expect("flush");
    bench
}

fn select_rows(table: Option<&str>, order: Order) -> RowsRequest {
    let series = table.map_or(Series::All, |name| Series::Named([name.to_owned()].into()));
    RowsRequest { series, ..request(&relation(SUID, RelationKind::Super), order) }
}

fn aggregate(table: Option<&str>, functions: &[Function], series: Vec<SeriesKey>) -> ScanRequest {
    let aggregates = functions.iter().map(|function| Aggregate { function: *function, column: ColumnId(1) }).collect();
    let rows = select_rows(table, Order::Any);
    ScanRequest::Aggregate(AggregateRequest {
        rows,
        series,
        windows: None,
        aggregates,
        newest: None,
        statistics: true,
        options: AggregateOptions::default(),
    })
}

#[test]
fn queries_at_the_ends_of_history_load_few_headers() {
    let run = |request| {
        let mut bench = store_history(StorageEnv::in_memory(), Path::new("/memory/vnode"), 200);
        bench.reopen();
        let mut rows: Vec<String> = bench.scan(request).iter().map(|row| row.join(" ")).collect();
        rows.sort();
        (rows.join(", "), bench.env.header_bytes())
    };
    let one_row = |table, order| ScanRequest::Rows(RowsRequest { limit: Some(1), ..select_rows(table, order) });
    let (_, all_headers) = run(ScanRequest::Rows(select_rows(None, Order::Any)));
    for (request, expected) in [
        (aggregate(Some("a"), &[Function::LastRow], Vec::new()), "19900 19900"),
        (aggregate(Some("silent"), &[Function::Last], Vec::new()), "0 0"),
        (aggregate(None, &[Function::First, Function::Last], Vec::new()), "0 0 19900 19900"),
        (aggregate(None, &[Function::Last], vec![SeriesKey::TableName]), "a 19900 19900, silent 0 0, z 19900 19900"),
        (aggregate(None, &[Function::Rows], Vec::new()), "401"),
        (one_row(None, Order::TimeDescending), "a 19900 19900 - - 0"),
        (one_row(Some("silent"), Order::TimeDescending), "silent 0 0 - - 0"),
        (one_row(Some("z"), Order::SeriesTime), "z 0 0 - - 0"),
    ] {
        let (found, headers) = run(request);
        assert_eq!(found, expected);
        assert!(headers * 10 < all_headers, "{expected}: loaded {headers} of {all_headers} bytes");
    }
}

#[test]
fn scans_larger_than_the_header_cache_stay_within_it() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let options = EnvOptions { header_bytes_max: 8000, workers: 0, ..EnvOptions::default() };
    let mut bench = store_history(StorageEnv::new(&options).expect("environment"), root.path(), 40);
    for order in [Order::Any, Order::SeriesTime, Order::TimeDescending] {
        assert_eq!(bench.scan(ScanRequest::Rows(select_rows(None, order))).len(), 81);
        assert_eq!(bench.scan(aggregate(None, &[Function::Count, Function::Max], Vec::new())), [["81", "3900"]]);
        assert!((1..=8000).contains(&bench.env.header_bytes()));
    }
    bench.vnode = None;
    assert_eq!(bench.env.header_bytes(), 0, "the headers of a closed vnode are freed");
}

#[test]
fn headers_of_new_runs_are_cached_before_the_first_query() {
    let bench = store_history(StorageEnv::in_memory(), Path::new("/memory/vnode"), 20);
    let cached = bench.env.header_bytes();
    assert_eq!(bench.scan(ScanRequest::Rows(select_rows(None, Order::Any))).len(), 41);
    assert_eq!(bench.env.header_bytes(), cached);
}

#[test]
fn an_unfinished_scan_holds_no_run_outside_its_range() {
    let mut bench = store_history(StorageEnv::in_memory(), Path::new("/memory/vnode"), 20);
    let newest = bench.vnode().view(Suid(SUID)).runs.iter().next_back().map(Arc::downgrade).expect("a run");
    let request = RowsRequest { range: TimeRange { min: 0, max: 999 }, ..select_rows(Some("a"), Order::SeriesTime) };
    let mut scan =
        bench.vnode().scan(ScanRequest::Rows(request)).expect("scan").map(|batch| batch.expect("rows").num_rows());
    let first = scan.next().expect("a batch");
    let row = [[Cell::Int(1), Cell::Null, Cell::Null]];
    bench.apply(vec![chunk(SUID, vec![Target::Create(creation("a", 0).into())], Vec::new(), vec![1901], &row)]);
    bench.vnode().flush().expect("flush");
    bench.vnode().compact_buckets(TimeRange::ALL, &Requester::Caller).expect("merge");
    assert_eq!(newest.strong_count(), 0, "the merged run is freed");
    assert_eq!(first + scan.sum::<usize>(), 10);
}

#[test]
fn the_parts_of_a_scan_cover_one_snapshot_in_order() {
    let mut bench = store_history(StorageEnv::in_memory(), Path::new("/memory/vnode"), 20);
    let write = |bench: &mut TestVnode, value: usize| {
        let keys: Vec<i64> = (-50..2200).step_by(value + 7).collect();
        let rows = vec![[Cell::Int(value as i32), Cell::Null, Cell::Null]; keys.len()];
        bench.apply(vec![chunk(SUID, vec![Target::Create(creation("a", 0).into())], Vec::new(), keys, &rows)]);
    };
    for (part_rows, range) in [(1, TimeRange::ALL), (7, TimeRange { min: 13, max: 1900 }), (40, TimeRange::ALL)] {
        write(&mut bench, part_rows);
        let request = ScanRequest::Rows(RowsRequest { range, ..select_rows(Some("a"), Order::SeriesTime) });
        let expected = bench.scan(request.clone());
        let mut parts = bench.vnode().divide_scan(&request, &Default::default(), 2).expect("parts");
        write(&mut bench, part_rows + 1);
        bench.vnode().flush().expect("flush");
        bench.vnode().compact_buckets(TimeRange::ALL, &Requester::Caller).expect("merge");
        let parts: Vec<_> = std::iter::from_fn(|| parts.next_part(part_rows).expect("a part")).collect();
        assert!(parts.len() > 3, "{} parts of {part_rows} rows", parts.len());
        let rows: Vec<_> = parts.into_iter().flatten().flat_map(|batch| super::lines(&batch.expect("rows"))).collect();
        assert_eq!(rows, expected);
    }
    let all = ScanRequest::Rows(select_rows(None, Order::SeriesTime));
    assert!(bench.vnode().divide_scan(&all, &Default::default(), 1).is_none());
    for part_rows in [7, 100_000] {
        let mut parts = bench.vnode().divide_scan(&all, &Default::default(), 2).expect("parts");
        let batches = std::iter::from_fn(|| parts.next_part(part_rows).expect("a part")).flatten();
        assert_eq!(
            batches.flat_map(|batch| super::lines(&batch.expect("rows"))).collect::<Vec<_>>(),
            bench.scan(all.clone())
        );
    }
    for function in [Function::Last, Function::Sum] {
        assert!(
            bench.vnode().divide_scan(&aggregate(Some("a"), &[function], Vec::new()), &Default::default(), 2).is_none(),
            "{function:?}"
        );
    }
}
