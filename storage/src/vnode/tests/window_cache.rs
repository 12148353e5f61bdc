//! Checks that aggregates from the cache of windows equal those of the rows, and that the cache is used.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use arrow::array::RecordBatch;
use model::aggregate::{AggregateOptions, AggregateRequest, CACHE_HITS, SeriesKey, Windows};
use model::command::{Operation, Target};
use model::scan::{ColumnFilter, Order, RowsRequest, ScanRequest, Series, ValueTest};
use model::schema::RelationKind;
use model::{ColumnId, DataType, Suid, TimeRange, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::random::satisfies;
use super::{Cell, TestVnode, aggregates, chunk, creation, lines, relation, request};
use crate::vnode::{EnvOptions, ReadPoint, StorageEnv, Vnode};

/// Returns requests that differ in each part of the cache's key.
fn list_panels() -> [AggregateRequest; 8] {
    let rows = request(&relation(7, RelationKind::Super), Order::Any);
    let base = AggregateRequest {
        rows: rows.clone(),
        series: Vec::new(),
        windows: Some(Windows::Fixed { step: 30, offset: 0 }),
        aggregates: aggregates::ALL.into_iter().filter(|aggregate| !aggregate.function.selects_row()).collect(),
        newest: None,
        statistics: true,
        options: AggregateOptions { window_cache: true, ..AggregateOptions::default() },
    };
    let by_table = AggregateRequest {
        series: vec![SeriesKey::TableName, SeriesKey::Tag(ColumnId(9))],
        aggregates: aggregates::ALL.to_vec(),
        ..base.clone()
    };
    let has_text = ColumnFilter::new(ColumnId(2), ValueTest::NoneOf(vec![Value::Text(String::new())]));
    let filters = vec![
        (0, ColumnFilter::new(ColumnId(3), ValueTest::Null)),
        (5, has_text.clone()),
        (12, ColumnFilter::between(ColumnId(1), Some(Value::Int(40)), None)),
    ];
    let some_rows = RowsRequest { conditions: vec![has_text], ..rows.clone() };
    [
        base.clone(),
        by_table.clone(),
        AggregateRequest { windows: Some(Windows::Fixed { step: 30, offset: 7 }), ..base.clone() },
        AggregateRequest {
            rows: RowsRequest { series: Series::Named(["t1".to_owned(), "t3".to_owned()].into()), ..rows },
            ..base.clone()
        },
        AggregateRequest { rows: some_rows.clone(), ..base.clone() },
        AggregateRequest { rows: some_rows, windows: None, ..by_table },
        AggregateRequest { series: vec![SeriesKey::Column(ColumnId(2))], windows: None, ..base.clone() },
        AggregateRequest { options: AggregateOptions { filters, ..base.options }, ..base },
    ]
}

/// Reads at most `batches_max` batches, as a query does that is cancelled or has a LIMIT.
fn read_batches(vnode: &Vnode, request: &AggregateRequest, cores: usize, batches_max: usize) -> Vec<RecordBatch> {
    let request = ScanRequest::Aggregate(request.clone());
    let batches = match vnode.divide_scan(&request, &ReadPoint::default(), cores) {
        Some(mut parts) => Box::new(std::iter::from_fn(move || parts.next_part(100).expect("a part")).flatten()),
        None => vnode.scan(request).expect("scan"),
    };
    batches.take(batches_max).map(|batch| batch.expect("a batch")).collect()
}

/// Compares the result of a request with its rows. Returns the number of states that came from the cache.
fn compare_with_rows(vnode: &Vnode, request: &AggregateRequest, cores: usize) -> usize {
    let rows: Vec<_> = vnode
        .scan(ScanRequest::Rows(request.rows.clone()))
        .expect("scan")
        .flat_map(|batch| lines(&batch.expect("a batch")))
        .collect();
    let mut groups: BTreeMap<Vec<String>, Vec<&Vec<String>>> = BTreeMap::new();
    for row in &rows {
        let keys = request.series.iter().map(|key| match key {
            SeriesKey::TableName => &row[0],
            SeriesKey::Column(_) => &row[3],
            SeriesKey::Tag(_) => &row[5],
        });
        let start = request.windows.as_ref().map(|windows| windows.bounds_of(row[1].parse().unwrap()).0.to_string());
        groups.entry(keys.cloned().chain(start).collect()).or_default().push(row);
    }
    let compute = |at: usize, mut rows: Vec<&Vec<String>>| {
        for (_, filter) in request.options.filters.iter().filter(|(aggregate, _)| *aggregate == at) {
            rows.retain(|row| satisfies(std::slice::from_ref(filter), row));
        }
        aggregates::expected(&request.aggregates[at..=at], &rows)
    };
    let expected = groups
        .into_iter()
        .map(|(group, rows)| (group, (0..request.aggregates.len()).flat_map(|at| compute(at, rows.clone())).collect()))
        .collect();
    let found = read_batches(vnode, request, cores, usize::MAX);
    aggregates::check(&found, request, &expected, None, &format!("{request:?}"));
    found
        .first()
        .and_then(|batch| batch.schema_ref().metadata().get(CACHE_HITS))
        .map_or(0, |hits| hits.parse().unwrap())
}

/// Refreshes some panels after a step of a history. Some refreshes are narrower, limited or cancelled.
pub(super) fn check_panels(vnode: &Vnode, seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed);
    for mut panel in list_panels() {
        let min = random.random_range(-150..250);
        let cores = random.random_range(1..3);
        if random.random_bool(0.4) {
            panel.rows.range = TimeRange { min, max: min + random.random_range(0..200) };
        }
        if random.random_bool(0.1) {
            Arc::make_mut(&mut panel.rows.relation).columns[1].data_type = DataType::BigInt;
        }
        match random.random_range(0..8) {
            0..3 => _ = compare_with_rows(vnode, &panel, cores),
            3 => _ = read_batches(vnode, &panel, cores, random.random_range(0..4)),
            4 if panel.windows.is_some() => {
                _ = read_batches(vnode, &AggregateRequest { newest: Some(1), ..panel }, cores, usize::MAX)
            }
            _ => {}
        }
    }
}

fn write_rows(bench: &mut TestVnode, table: &str, keys: std::ops::Range<i64>) {
    let cells = vec![[Cell::Int(bench.log.len() as i32), Cell::Null, Cell::Null]; keys.clone().count()];
    bench.apply(vec![chunk(7, vec![Target::Create(creation(table, 0).into())], Vec::new(), keys.collect(), &cells)]);
}

#[test]
fn refresh_reads_only_changed_windows() {
    for cores in [1, 2] {
        let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
        let count_hits = |bench: &TestVnode, min: i64| {
            let [mut panel, ..] = list_panels();
            panel.rows.range.min = min;
            compare_with_rows(bench.vnode(), &panel, cores)
        };
        write_rows(&mut bench, "t0", 0..300);
        bench.vnode().flush().expect("flush");
        assert_eq!([0, 0, 1].map(|min| count_hits(&bench, min)), [0, 10, 9]);
        write_rows(&mut bench, "t0", 40..41);
        assert_eq!([240, 0].map(|min| count_hits(&bench, min)), [2, 9], "a narrow query must not pass over a late row");
        write_rows(&mut bench, "t1", 100..101);
        bench.vnode().flush().expect("flush");
        assert_eq!(count_hits(&bench, 0), 9, "a new table");
        bench.vnode().compact().expect("compact");
        assert_eq!(count_hits(&bench, 0), 10, "merges keep versions");
        bench.apply(vec![Operation::DropTables { suid: Suid(7), names: vec!["t1".to_owned()] }]);
        write_rows(&mut bench, "t2", 0..1);
        assert_eq!(count_hits(&bench, 0), 0, "a table was replaced");
    }
}

#[test]
fn cache_stays_within_its_budget() {
    let root = tempfile::tempdir().unwrap();
    let header_bytes_max = 200_000;
    let env = StorageEnv::new(&EnvOptions { header_bytes_max, workers: 0, ..EnvOptions::default() }).unwrap();
    let mut bench = TestVnode::new(env, root.path());
    write_rows(&mut bench, "t0", 0..300);
    for step in (10..40).chain([10]) {
        let [mut panel, ..] = list_panels();
        panel.windows = Some(Windows::Fixed { step, offset: 0 });
        assert_eq!([1, 1].map(|cores| compare_with_rows(bench.vnode(), &panel, cores) > 0), [false, true]);
        assert!(bench.env.headers().bytes() <= header_bytes_max / 4);
    }
    bench.vnode = None;
    assert_eq!(bench.env.header_bytes(), 0);
}
