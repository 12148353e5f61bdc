//! The partial states of groups, before names and tags replace their series ids.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, PrimitiveArray, RecordBatch, UInt32Array, make_comparator};
use arrow::compute::{SortOptions, cast, concat, take};
use arrow::datatypes::{ArrowNativeTypeOp, ArrowPrimitiveType, Decimal128Type, Float64Type, Int64Type};
use model::aggregate::{AggregateRequest, Function, SeriesKey};
use model::fast_hash::FastMap;
use model::float_sum::CompensatedSum;
use model::scan::column_bytes;

use super::groups::NULL_WINDOW;
use crate::halt::Halt;
use crate::vnode::read::scan::{TableLookup, batch};

/// One row for each group.
#[derive(Clone, Default)]
pub(super) struct GroupBatch {
    /// Meaningful only if the request groups by a tag or the table name.
    pub(super) sids: Vec<u32>,
    /// The starts of the windows.
    pub(super) starts: Vec<i64>,
    /// The bytes of each key column.
    pub(super) texts: Vec<ArrayRef>,
    pub(super) states: Vec<ArrayRef>,
}

impl GroupBatch {
    pub(super) fn len(&self) -> usize {
        self.sids.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.len() * (size_of::<u32>() + size_of::<i64>())
            + self.texts.iter().chain(&self.states).map(column_bytes).sum::<usize>()
    }

    pub(super) fn select(&self, rows: impl Iterator<Item = usize>) -> Self {
        let rows: UInt32Array = rows.map(|row| row as u32).collect::<Vec<_>>().into();
        Self {
            sids: rows.values().iter().map(|row| self.sids[*row as usize]).collect(),
            starts: rows.values().iter().map(|row| self.starts[*row as usize]).collect(),
            texts: take_rows(&self.texts, &rows),
            states: take_rows(&self.states, &rows),
        }
    }

    /// Returns the groups whose window has a start that passes `keep`.
    pub(super) fn select_windows(&self, keep: impl Fn(i64) -> bool) -> Self {
        self.select((0..self.len()).filter(|row| keep(self.starts[*row])))
    }

    pub(super) fn concat(mut parts: Vec<Self>) -> Self {
        parts.retain(|part| part.len() > 0);
        if parts.len() < 2 {
            return parts.pop().unwrap_or_default();
        }
        let join = |columns: fn(&Self) -> &[ArrayRef]| {
            let join_column = |at: usize| concat(&parts.iter().map(|part| &*columns(part)[at]).collect::<Vec<_>>());
            (0..columns(&parts[0]).len()).map(|at| join_column(at).expect("all parts answer one request")).collect()
        };
        Self {
            sids: parts.iter().flat_map(|part| &part.sids).copied().collect(),
            starts: parts.iter().flat_map(|part| &part.starts).copied().collect(),
            texts: join(|part| &part.texts),
            states: join(|part| &part.states),
        }
    }

    /// Combines the rows that belong to one group of `request`.
    pub(super) fn merge(self, request: &AggregateRequest) -> Self {
        let (groups, first_rows) = self.assign_groups(request);
        if first_rows.len() == self.len() {
            return self;
        }
        let count = first_rows.len();
        let offsets = request.state_offsets();
        let mut states = Vec::new();
        for (at, aggregate) in request.aggregates.iter().enumerate() {
            let columns =
                &self.states[states.len()..offsets.get(at + 1).map_or(self.states.len(), |next| next - offsets[0])];
            states.extend(match (aggregate.function, columns) {
                (Function::Rows | Function::Count, _) => vec![add_integers::<Int64Type>(&columns[0], &groups, count)],
                (Function::Sum, [sums, errors]) => add_floats(sums, errors, &groups, count),
                (Function::Sum, _) => vec![add_integers::<Decimal128Type>(&columns[0], &groups, count)],
                (function, _) => {
                    choose_rows(columns, !matches!(function, Function::Min | Function::First), &groups, &first_rows)
                }
            });
        }
        Self { states, ..self.select(first_rows.into_iter()) }
    }

    /// Returns the group of each row, and the first row of each group.
    fn assign_groups(&self, request: &AggregateRequest) -> (Vec<usize>, Vec<usize>) {
        let by_series = request.series.len() > self.texts.len();
        let mut known = FastMap::default();
        let mut first_rows = Vec::new();
        let assign = |row: usize| {
            let texts: Vec<_> = self
                .texts
                .iter()
                .map(|texts| texts.is_valid(row).then(|| texts.as_binary::<i32>().value(row)))
                .collect();
            let key = (by_series.then_some(self.sids[row]), request.windows.as_ref().map(|_| self.starts[row]), texts);
            *known.entry(key).or_insert_with(|| {
                first_rows.push(row);
                first_rows.len() - 1
            })
        };
        ((0..self.len()).map(assign).collect(), first_rows)
    }

    pub(super) fn into_result(mut self, request: &AggregateRequest, tables: &TableLookup) -> Result<RecordBatch, Halt> {
        let relation = &request.rows.relation;
        let precision = request.rows.precision;
        let key_column = |key: &SeriesKey| match key {
            SeriesKey::Tag(id) => tables.tags(&self.sids, *id, relation, precision),
            SeriesKey::TableName => tables.names(&self.sids),
            SeriesKey::Column(id) => {
                super::value_groups::decode_key(&self.texts.remove(0), &request.column_type(*id).arrow(precision))
            }
        };
        let mut columns: Vec<ArrayRef> = request.series.iter().map(key_column).collect::<Result<_, _>>()?;
        let schema = request.schema();
        if request.windows.is_some() {
            let has_nulls = request.options.time.is_some() && self.starts.contains(&NULL_WINDOW);
            let nulls = has_nulls.then(|| self.starts.iter().map(|start| *start != NULL_WINDOW).collect());
            let starts = cast(&Int64Array::new(self.starts.into(), nulls), schema.field(columns.len()).data_type());
            columns.push(starts.expect("a timestamp is an integer"));
        }
        columns.extend(self.states);
        Ok(batch(&schema, columns, self.sids.len()))
    }
}

fn take_rows(columns: &[ArrayRef], rows: &UInt32Array) -> Vec<ArrayRef> {
    columns.iter().map(|column| take(column, rows, None).expect("the rows exist")).collect()
}

fn add_integers<T: ArrowPrimitiveType>(values: &ArrayRef, groups: &[usize], count: usize) -> ArrayRef {
    let mut sums: Vec<Option<T::Native>> = vec![None; count];
    for (value, group) in values.as_primitive::<T>().iter().zip(groups) {
        sums[*group] = value.into_iter().chain(sums[*group]).reduce(ArrowNativeTypeOp::add_wrapping);
    }
    Arc::new(sums.into_iter().collect::<PrimitiveArray<T>>().with_data_type(values.data_type().clone()))
}

fn add_floats(sums: &ArrayRef, errors: &ArrayRef, groups: &[usize], count: usize) -> Vec<ArrayRef> {
    let mut totals: Vec<Option<CompensatedSum>> = vec![None; count];
    for (state, group) in
        sums.as_primitive::<Float64Type>().iter().zip(errors.as_primitive::<Float64Type>()).zip(groups)
    {
        if let (Some(sum), Some(compensation)) = state {
            totals[*group].get_or_insert_default().merge(CompensatedSum { sum, compensation });
        }
    }
    super::states::emit_float_sums(&totals)
}

/// Keeps the row of each group with the least or greatest value, time or composite key.
fn choose_rows(columns: &[ArrayRef], descending: bool, groups: &[usize], first_rows: &[usize]) -> Vec<ArrayRef> {
    let key = columns.get(2).unwrap_or(&columns[0]);
    let compare =
        make_comparator(key, key, SortOptions { descending, nulls_first: false }).expect("states are ordered");
    let mut best = first_rows.to_vec();
    for (row, group) in groups.iter().enumerate() {
        if compare(row, best[*group]) == Ordering::Less {
            best[*group] = row;
        }
    }
    take_rows(columns, &UInt32Array::from_iter_values(best.into_iter().map(|row| row as u32)))
}
