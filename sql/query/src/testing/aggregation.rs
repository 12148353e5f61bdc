//! A simple row-by-row implementation of [`model::aggregate`] for the in-memory data plane.

use std::collections::BTreeMap;

use datafusion::arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use datafusion::common::ScalarValue;
use model::aggregate::{AggregateRequest, Function, SUM_DIGITS, SeriesKey};
use model::scan::Output;
use model::{ColumnId, DataType, VgroupId};

use super::{FakeState, build_array, passes_filter, scan_rows};

/// The rows of a group: each row's key, and its cell for each aggregate whose filters it passes.
type Group = Vec<(i64, Vec<Option<ScalarValue>>)>;

/// Computes the groups and aggregate states that `request` selects from one vgroup.
pub(super) fn aggregate_groups(inner: &FakeState, vgroup: VgroupId, request: &AggregateRequest) -> RecordBatch {
    let mut rows = request.rows.clone();
    rows.output = vec![Output::Column(request.options.time.map_or(ColumnId::KEY, |time| time.id))];
    rows.output.extend(request.series.iter().map(|key| match key {
        SeriesKey::Tag(id) => Output::Tag(*id),
        SeriesKey::TableName => Output::TableName,
        SeriesKey::Column(id) => Output::Column(*id),
    }));
    rows.output.extend(request.aggregates.iter().map(|aggregate| Output::Column(aggregate.column)));
    let first_filtered = rows.output.len();
    rows.output.extend(request.options.filters.iter().map(|(_, filter)| Output::Column(filter.column)));
    let read = scan_rows(inner, vgroup, &rows);
    let cell = |column: usize, row: usize| ScalarValue::try_from_array(read.column(column), row).expect("a cell");
    let mut groups: BTreeMap<String, (Vec<ScalarValue>, Group)> = BTreeMap::new();
    for row in 0..read.num_rows() {
        let tick = cell(0, row).cast_to(&datafusion::arrow::datatypes::DataType::Int64).expect("ticks");
        let ScalarValue::Int64(Some(key)) = tick else { panic!("a key is never NULL") };
        let mut group: Vec<ScalarValue> = (0..request.series.len()).map(|at| cell(1 + at, row)).collect();
        if let Some(windows) = &request.windows {
            group.push(ScalarValue::Int64(Some(windows.bounds_of(key).0)));
        }
        let is_counted = |aggregate: &usize| {
            let mut filters = request.options.filters.iter().zip(first_filtered..);
            filters
                .all(|((at, filter), column)| at != aggregate || passes_filter(Some(&cell(column, row)), filter, &rows))
        };
        let read_cell = |at: usize| is_counted(&at).then(|| cell(1 + request.series.len() + at, row));
        let cells = (0..request.aggregates.len()).map(read_cell).collect();
        groups.entry(format!("{group:?}")).or_insert_with(|| (group, Vec::new())).1.push((key, cells));
    }
    let schema = request.schema();
    let mut columns: Vec<Vec<ScalarValue>> = vec![Vec::new(); schema.fields().len()];
    for (group, rows) in groups.values() {
        let mut values = group.clone();
        for (at, aggregate) in request.aggregates.iter().enumerate() {
            let cells: Vec<(i64, &ScalarValue)> =
                rows.iter().filter_map(|(key, cells)| Some((*key, cells[at].as_ref()?))).collect();
            values.extend(aggregate_states(aggregate.function, request.data_type(*aggregate), &cells));
        }
        columns.iter_mut().zip(values).for_each(|(column, value)| column.push(value));
    }
    let arrays: Vec<ArrayRef> = columns
        .into_iter()
        .zip(schema.fields())
        .map(|(values, field)| {
            let to_field_type = |value: ScalarValue| value.cast_to(field.data_type()).expect("a state of its type");
            build_array(values.into_iter().map(to_field_type).collect(), field.data_type())
        })
        .collect();
    let options = RecordBatchOptions::new().with_row_count(Some(groups.len()));
    RecordBatch::try_new_with_options(schema, arrays, &options).expect("the schema of the request")
}

fn aggregate_states(function: Function, data_type: DataType, cells: &[(i64, &ScalarValue)]) -> Vec<ScalarValue> {
    let some = || cells.iter().filter(|(_, cell)| !cell.is_null());
    let count = |n: usize| vec![ScalarValue::Int64(Some(n as i64))];
    let picked = |found: Option<&(i64, &ScalarValue)>| match found {
        Some((key, cell)) => vec![ScalarValue::Int64(Some(*key)), (*cell).clone()],
        None => vec![ScalarValue::Int64(None), ScalarValue::Null],
    };
    let best = |found: Option<&(i64, &ScalarValue)>| vec![found.map_or(ScalarValue::Null, |(_, cell)| (*cell).clone())];
    let compare = |a: &&(i64, &ScalarValue), b: &&(i64, &ScalarValue)| a.1.partial_cmp(b.1).expect("of one type");
    match function {
        Function::Rows => count(cells.len()),
        Function::Count => count(some().count()),
        Function::Sum if data_type.is_float() => {
            let float = datafusion::arrow::datatypes::DataType::Float64;
            let value = |(_, cell): &(i64, &ScalarValue)| match cell.cast_to(&float) {
                Ok(ScalarValue::Float64(Some(value))) => value,
                other => panic!("a float, not {other:?}"),
            };
            let any = some().next().is_some();
            let sum: f64 = some().map(value).sum();
            vec![ScalarValue::Float64(any.then_some(sum)), ScalarValue::Float64(any.then_some(0.0))]
        }
        Function::Sum => {
            let value = |(_, cell): &(i64, &ScalarValue)| cell.to_string().parse::<i128>().expect("a whole number");
            let sum = some().next().is_some().then(|| some().map(value).sum());
            vec![ScalarValue::Decimal128(sum, SUM_DIGITS, 0)]
        }
        Function::Min => best(some().min_by(compare)),
        Function::Max => best(some().max_by(compare)),
        Function::First => picked(some().min_by_key(|(key, _)| *key)),
        Function::Last => picked(some().max_by_key(|(key, _)| *key)),
        Function::LastRow => picked(cells.iter().max_by_key(|(key, _)| *key)),
    }
}
