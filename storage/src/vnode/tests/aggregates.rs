//! Checks aggregates by computing them twice: by merging the partial states that a vnode returns, and directly from its
//! rows.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::util::display::array_value_to_string;
use model::aggregate::{Aggregate, AggregateOptions, AggregateRequest, Function, SeriesKey, Windows};
use model::command::Target;
use model::scan::{ColumnFilter, Order, ScanRequest, Series};
use model::schema::RelationKind;
use model::{ColumnId, Value};

use crate::vnode::StorageEnv;
use crate::vnode::tests::{Cell, TestVnode, chunk, creation, relation, request};

/// Different rows are read from two blocks with equal keys, and a condition selects the row at the same index in both.
#[test]
fn different_rows_at_equal_indices_are_distinguished() {
    const TABLES: u32 = 256;
    let mut bench = TestVnode::new(StorageEnv::in_memory(), Path::new("/memory/vnode"));
    let targets = (0..TABLES).map(|table| Target::Create(creation(&format!("t{table}"), 0).into())).collect();
    let value = |table: u32| if table % 128 == 60 { 1000 + table as i32 } else { 1 };
    let rows: Vec<[Cell; 3]> = (0..TABLES).map(|table| [Cell::Int(value(table)), Cell::Null, Cell::Null]).collect();
    bench.apply(vec![chunk(7, targets, (0..TABLES).collect(), vec![5; TABLES as usize], &rows)]);
    bench.vnode().flush().expect("flush");
    let mut rows = request(&relation(7, RelationKind::Super), Order::Any);
    rows.series = Series::Named((20..128).chain(168..TABLES).map(|table| format!("t{table}")).collect());
    rows.conditions = vec![ColumnFilter::between(A, Some(Value::Int(1000)), None)];
    let windows = Some(Windows::Fixed { step: 10, offset: 0 });
    let aggregates = vec![new_aggregate(Function::Sum, A)];
    let series = Vec::new();
    let newest = None;
    let statistics = true;
    let last_cache = false;
    let request = AggregateRequest {
        rows,
        series,
        windows,
        aggregates,
        newest,
        statistics,
        options: AggregateOptions::with_last_cache(last_cache),
    };
    let batches = bench.batches(ScanRequest::Aggregate(request));
    let sums: Vec<String> =
        batches.iter().flat_map(|batch| (0..batch.num_rows()).map(|row| format_cell(batch.column(1), row))).collect();
    assert_eq!(sums, ["2248"]);
}

const A: ColumnId = ColumnId(1);
const B: ColumnId = ColumnId(2);
const C: ColumnId = ColumnId(3);

const fn new_aggregate(function: Function, column: ColumnId) -> Aggregate {
    Aggregate { function, column }
}

/// Every aggregate function, on every column that supports it.
pub(super) const ALL: [Aggregate; 22] = [
    new_aggregate(Function::Rows, ColumnId::KEY),
    new_aggregate(Function::Count, ColumnId::KEY),
    new_aggregate(Function::Count, A),
    new_aggregate(Function::Count, B),
    new_aggregate(Function::Count, C),
    new_aggregate(Function::Sum, A),
    new_aggregate(Function::Sum, C),
    new_aggregate(Function::Min, ColumnId::KEY),
    new_aggregate(Function::Min, A),
    new_aggregate(Function::Min, C),
    new_aggregate(Function::Max, ColumnId::KEY),
    new_aggregate(Function::Max, A),
    new_aggregate(Function::Max, C),
    new_aggregate(Function::First, ColumnId::KEY),
    new_aggregate(Function::First, A),
    new_aggregate(Function::First, B),
    new_aggregate(Function::First, C),
    new_aggregate(Function::Last, A),
    new_aggregate(Function::Last, B),
    new_aggregate(Function::Last, C),
    new_aggregate(Function::LastRow, ColumnId::KEY),
    new_aggregate(Function::LastRow, A),
];

const NULL: &str = "-";

/// Aggregates that need only the newest rows.
pub(super) const NEWEST: [Aggregate; 5] = [
    new_aggregate(Function::Last, A),
    new_aggregate(Function::LastRow, B),
    new_aggregate(Function::Last, B),
    new_aggregate(Function::Last, C),
    new_aggregate(Function::LastRow, ColumnId::KEY),
];

/// Aggregates that are searched from both ends of the time range.
pub(super) const BOTH_ENDS: [Aggregate; 4] = [
    new_aggregate(Function::Min, ColumnId::KEY),
    new_aggregate(Function::First, C),
    new_aggregate(Function::Max, ColumnId::KEY),
    new_aggregate(Function::Last, A),
];

/// An aggregate that run headers can answer.
pub(super) const COUNT: [Aggregate; 1] = [new_aggregate(Function::Rows, ColumnId::KEY)];

/// Computes the expected aggregates of a group's rows (name, key, a, b, c, tag). If several tables have a first or last
/// row with the same key, all candidates are listed.
pub(super) fn expected(aggregates: &[Aggregate], lines: &[&Vec<String>]) -> Vec<String> {
    aggregates.iter().map(|one| expected_of(*one, lines)).collect()
}

fn column_index(column: ColumnId) -> usize {
    usize::from(column.0) + 1
}

fn expected_of(one: Aggregate, lines: &[&Vec<String>]) -> String {
    let cell = |line: &&&Vec<String>| line[column_index(one.column)].clone();
    let key = |line: &&&Vec<String>| line[1].parse::<i64>().expect("a tick");
    let some: Vec<&&Vec<String>> = lines.iter().filter(|line| cell(line) != NULL).collect();
    let numbers = || some.iter().map(|line| cell(line).parse::<f64>().expect("a number"));
    let shown = |number: Option<f64>| number.map_or(NULL.to_owned(), |number| number.to_string());
    let candidates = |rows: Vec<&&Vec<String>>, at: Option<i64>| {
        let Some(at) = at else { return NULL.to_owned() };
        let mut cells: Vec<String> = rows.iter().filter(|row| key(row) == at).map(cell).collect();
        cells.sort();
        cells.dedup();
        format!("{at}:{}", cells.join("|"))
    };
    match one.function {
        Function::Rows => lines.len().to_string(),
        Function::Count => some.len().to_string(),
        Function::Sum => shown((!some.is_empty()).then(|| numbers().sum())),
        Function::Min => shown(numbers().reduce(f64::min)),
        Function::Max => shown(numbers().reduce(f64::max)),
        Function::First => candidates(some.clone(), some.iter().map(key).min()),
        Function::Last => candidates(some.clone(), some.iter().map(key).max()),
        Function::LastRow => {
            let all: Vec<_> = lines.iter().collect();
            let newest = all.iter().map(key).max();
            candidates(all, newest)
        }
    }
}

/// Merges the states of each group and compares them with `expected`. A first or last row may be any of its candidates.
pub(super) fn check(
    batches: &[RecordBatch],
    request: &AggregateRequest,
    expected: &BTreeMap<Vec<String>, Vec<String>>,
    only: Option<&[Vec<String>]>,
    what: &str,
) {
    let mut found: BTreeMap<Vec<String>, Vec<Vec<String>>> = BTreeMap::new();
    let groups = request.series.len() + usize::from(request.windows.is_some());
    let once = request.series.is_empty() || request.series.contains(&SeriesKey::TableName);
    for batch in batches {
        assert_eq!(batch.schema().fields(), request.schema().fields());
        let mut in_batch = BTreeSet::new();
        for row in 0..batch.num_rows() {
            let text = |column: usize| {
                let array = batch.column(column);
                if matches!(array.data_type(), arrow::datatypes::DataType::Timestamp(..)) {
                    // Without the time zone database, Arrow cannot display a timestamp that has a zone.
                    let ticks = arrow::compute::cast(array, &arrow::datatypes::DataType::Int64).expect("ticks");
                    return format_cell(&ticks, row);
                }
                format_cell(array, row)
            };
            let group: Vec<String> = (0..groups).map(text).collect();
            assert!(in_batch.insert(group.clone()) || !once, "{group:?} comes twice in a batch; {what}");
            found.entry(group).or_default().push((groups..batch.num_columns()).map(text).collect());
        }
    }
    match only {
        None => {
            assert!(found.keys().eq(expected.keys()), "groups {:?}, not {:?}; {what}", found.keys(), expected.keys())
        }
        Some(groups) => groups.iter().for_each(|group| assert!(found.contains_key(group), "{group:?}, {what}")),
    }
    for (group, states) in &found {
        if only.is_some_and(|groups| !groups.contains(group)) {
            continue;
        }
        let mut at = 0;
        for (one, wanted) in request.aggregates.iter().zip(&expected[group]) {
            let parts: Vec<&[String]> = states.iter().map(|state| &state[at..at + width(*one)]).collect();
            at += width(*one);
            let merged = merge(*one, &parts);
            let same = match (wanted.split_once(':'), merged.split_once(':')) {
                (Some((key, candidates)), Some((found, cell))) => {
                    key == found && candidates.split('|').any(|candidate| candidate == cell)
                }
                _ => *wanted == merged,
            };
            assert!(same, "{one:?} of {group:?} is {wanted}, not {merged}; {what}");
        }
    }
}

/// Adds the text column to the keys of `request`, whose groups have these `rows`, and checks the result.
pub(super) fn check_text_groups(
    bench: &TestVnode,
    request: &AggregateRequest,
    rows: &BTreeMap<Vec<String>, Vec<&Vec<String>>>,
) {
    let mut request = request.clone();
    request.series.insert(0, SeriesKey::Column(B));
    request.aggregates.retain(|aggregate| !aggregate.function.selects_row());
    let mut groups: BTreeMap<Vec<String>, Vec<&Vec<String>>> = BTreeMap::new();
    for (group, row) in rows.iter().flat_map(|(group, rows)| rows.iter().map(move |row| (group, row))) {
        groups.entry(std::iter::once(&row[column_index(B)]).chain(group).cloned().collect()).or_default().push(row);
    }
    let groups = groups.into_iter().map(|(group, rows)| (group, expected(&request.aggregates, &rows))).collect();
    check(&bench.batches(ScanRequest::Aggregate(request.clone())), &request, &groups, None, "by text");
}

fn width(one: Aggregate) -> usize {
    match one.function {
        Function::Sum if one.column == C => 2,
        Function::First | Function::Last | Function::LastRow => 2,
        _ => 1,
    }
}

fn format_cell(array: &ArrayRef, row: usize) -> String {
    if array.is_null(row) { NULL.to_owned() } else { array_value_to_string(array, row).expect("text") }
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok()
}

fn merge(one: Aggregate, parts: &[&[String]]) -> String {
    let numbers = || parts.iter().filter_map(|part| number(&part[0]));
    let shown = |number: Option<f64>| number.map_or(NULL.to_owned(), |number| number.to_string());
    match one.function {
        Function::Rows | Function::Count => shown(Some(numbers().sum())),
        Function::Sum => {
            let any = numbers().next().is_some();
            let lost: f64 = parts.iter().filter_map(|part| number(part.get(1)?)).sum();
            shown(any.then(|| numbers().sum::<f64>() + lost))
        }
        Function::Min => shown(numbers().reduce(f64::min)),
        Function::Max => shown(numbers().reduce(f64::max)),
        Function::First | Function::Last | Function::LastRow => {
            let rows = parts.iter().filter_map(|part| Some((part[0].parse::<i64>().ok()?, &part[1])));
            let oldest = one.function == Function::First;
            let best = rows.reduce(|a, b| if (b.0 < a.0) == oldest && b.0 != a.0 { b } else { a });
            best.map_or(NULL.to_owned(), |(key, cell)| {
                let counted = matches!(one.column, ColumnId::KEY | C) && *cell != NULL;
                let cell = if counted { shown(number(cell)) } else { cell.clone() };
                format!("{key}:{cell}")
            })
        }
    }
}
