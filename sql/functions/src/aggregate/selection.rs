//! Selection functions. Each chooses one row of a group (the first, the last, or the one with the greatest or least
//! value) and returns either its value or a companion column of the same row.
//!
//! | function | arguments | chosen row |
//! |---|---|---|
//! | `first`, `last` | value, key | the first or last row whose value is not NULL |
//! | `__first_row`, `last_row` | value, key | the first or last row |
//! | `__at_first`, `__at_last`, `__at_first_row`, `__at_last_row` | companion, value, key | as above |
//! | `__at_max`, `__at_min` | companion, value, key | the row with the greatest or least value; the earliest on a tie |

use std::cmp::Ordering;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, new_empty_array, new_null_array};
use datafusion::arrow::compute::{cast, interleave};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use model::error;

use super::{SingleGroup, passes_filter, take_emitted};
use sql_context::error::to_datafusion;
use syntax::pgtype::{PG_OID, PG_TYPMOD};

/// Identifies an aggregate that chooses one row of each group, such as `first(v)`. The `At…` variants choose the row by
/// one column and return another: `AtMax` yields `ts` in `SELECT max(v), ts`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SelectionKind {
    First,
    Last,
    FirstRow,
    LastRow,
    AtFirst,
    AtLast,
    AtFirstRow,
    AtLastRow,
    AtMax,
    AtMin,
}

impl SelectionKind {
    const ALL: [Self; 10] = [
        Self::First,
        Self::Last,
        Self::FirstRow,
        Self::LastRow,
        Self::AtFirst,
        Self::AtLast,
        Self::AtFirstRow,
        Self::AtLastRow,
        Self::AtMax,
        Self::AtMin,
    ];

    /// Returns whether the function chooses the row with the greatest or least value, using the timestamp only to break
    /// ties. The other functions choose by timestamp alone.
    const fn compares_values(self) -> bool {
        matches!(self, Self::AtMax | Self::AtMin)
    }

    /// Returns the argument that chooses the row, unless the timestamp does: the value, or else a composite row key.
    fn find_compared_argument(self, arguments: &[FieldRef]) -> Option<usize> {
        let last = arguments.len() - 1;
        if self.compares_values() {
            Some(1)
        } else {
            (*arguments[last].data_type() == DataType::Binary).then_some(last)
        }
    }

    const fn argument_count(self) -> usize {
        if matches!(self, Self::First | Self::Last | Self::FirstRow | Self::LastRow) { 2 } else { 3 }
    }

    /// Returns whether rows with a NULL value are ignored.
    const fn skips_null(self) -> bool {
        !matches!(self, Self::FirstRow | Self::LastRow | Self::AtFirstRow | Self::AtLastRow)
    }

    /// Returns whether the function chooses the oldest row.
    const fn is_first(self) -> bool {
        matches!(self, Self::First | Self::FirstRow | Self::AtFirst | Self::AtFirstRow)
    }
}

/// Returns the aggregates that choose one row of each group, such as `first`, `last` and `last_row`.
#[must_use]
pub fn all() -> Vec<AggregateUDF> {
    let udf = |kind: SelectionKind| SelectionFunction {
        kind,
        signature: Signature::any(kind.argument_count(), Volatility::Immutable),
    };
    SelectionKind::ALL.into_iter().map(|kind| AggregateUDF::from(udf(kind))).collect()
}

/// A selection function, such as `first` or `last_row`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SelectionFunction {
    kind: SelectionKind,
    signature: Signature,
}

impl AggregateUDFImpl for SelectionFunction {
    fn name(&self) -> &'static str {
        match self.kind {
            SelectionKind::First => "first",
            SelectionKind::Last => "last",
            SelectionKind::FirstRow => "__first_row",
            SelectionKind::AtFirstRow => "__at_first_row",
            SelectionKind::LastRow => "last_row",
            SelectionKind::AtFirst => "__at_first",
            SelectionKind::AtLast => "__at_last",
            SelectionKind::AtLastRow => "__at_last_row",
            SelectionKind::AtMax => "__at_max",
            SelectionKind::AtMin => "__at_min",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        Ok(args[0].clone())
    }

    fn return_field(&self, args: &[FieldRef]) -> Result<FieldRef> {
        let key = args[args.len() - 1].data_type();
        if !key.is_signed_integer() && !matches!(key, DataType::Timestamp(..) | DataType::Date32 | DataType::Binary) {
            let error = error!(UndefinedFunction, "first and last order rows by a time or an integer, not by {key}");
            return Err(to_datafusion(error));
        }
        // Keep the PostgreSQL type but drop the column's origin, because the result is not a table column.
        let type_entries = args[0].metadata().iter().filter(|(key, _)| matches!(key.as_str(), PG_OID | PG_TYPMOD));
        let metadata = type_entries.map(|(key, value)| (key.clone(), value.clone())).collect();
        Ok(Arc::new(Field::new(self.name(), args[0].data_type().clone(), true).with_metadata(metadata)))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let field = |name: &str, data_type: &DataType| {
            Arc::new(Field::new(format_state_name(args.name, name), data_type.clone(), true))
        };
        let mut fields = vec![field("key", &DataType::Int64), field("result", args.return_type())];
        fields.extend(
            self.kind
                .find_compared_argument(args.input_fields)
                .map(|at| field("value", args.input_fields[at].data_type())),
        );
        Ok(fields)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(SingleGroup(self.new_accumulator(&args))))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(self.new_accumulator(&args)))
    }
}

impl SelectionFunction {
    fn new_accumulator(&self, args: &AccumulatorArgs) -> SelectionAccumulator {
        let compared = self.kind.find_compared_argument(args.expr_fields);
        let value = compared.map_or(DataType::Null, |at| args.expr_fields[at].data_type().clone());
        SelectionAccumulator { compared, ..SelectionAccumulator::new(self.kind, args.return_type().clone(), value) }
    }
}

/// Stored in place of an array index in `SelectionAccumulator::positions` while no row has been chosen for a group.
const NO_ROW: u32 = u32::MAX;
/// The maximum number of input arrays that an accumulator keeps alive because they contain a group's result. Beyond it,
/// the results are copied into one array and the inputs are released.
const ARRAYS_MAX: usize = 1024;
/// Roughly how many bytes an accumulator may waste by keeping whole input arrays for the few rows that it chose from
/// them. Beyond that, it copies the chosen rows and releases the arrays.
const EXCESS_BYTES_MAX: usize = 4 << 20;

/// The accumulator of aggregates that choose one row of each group, such as `first`. To avoid copying, it keeps the
/// input arrays and stores only the timestamp and the location of each group's best row so far. Results are copied on
/// output, or when the kept arrays use too much memory.
struct SelectionAccumulator {
    kind: SelectionKind,
    /// The index of the argument that `values` holds.
    compared: Option<usize>,
    result: DataType,
    value: DataType,
    keys: Vec<i64>,
    /// The array index and row of each group's result. The array index is [`NO_ROW`] until a row is chosen.
    positions: Vec<(u32, u32)>,
    arrays: Vec<ArrayRef>,
    /// The current size of `arrays` in bytes. When it grows far beyond `compacted_bytes`, the size after the last
    /// `compact`, the arrays are compacted again.
    bytes: usize,
    compacted_bytes: usize,
    /// For each group, the greatest (`__at_max`) or least (`__at_min`) value seen so far. Empty for the functions that
    /// choose a row by timestamp alone.
    values: Vec<ScalarValue>,
}

impl std::fmt::Debug for SelectionAccumulator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Picker").field("kind", &self.kind).field("groups", &self.keys.len()).finish_non_exhaustive()
    }
}

impl SelectionAccumulator {
    fn new(kind: SelectionKind, result: DataType, value: DataType) -> Self {
        let keys = Vec::new();
        let places = Vec::new();
        let arrays = Vec::new();
        let values = Vec::new();
        let compared = kind.compares_values().then_some(1);
        Self { kind, compared, result, value, keys, positions: places, arrays, bytes: 0, compacted_bytes: 0, values }
    }

    fn resize(&mut self, total: usize) {
        self.keys.resize(total, 0);
        self.positions.resize(total, (NO_ROW, 0));
        if self.compared.is_some() {
            self.values.resize(total, ScalarValue::Null);
        }
    }

    /// Updates each group's chosen row from one input batch. Skips rows with a NULL timestamp, and rows for which
    /// `keep` is false.
    ///
    /// Most functions choose by the timestamps in `keys`. `__at_max` and `__at_min` choose by `values`, and use `keys`
    /// to break ties. `results` is the column that the SQL function returns.
    fn select_rows(
        &mut self,
        results: &ArrayRef,
        values: &ArrayRef,
        keys: &Int64Array,
        groups: &[usize],
        keep: &dyn Fn(usize) -> bool,
    ) -> Result<()> {
        let rows = (0..groups.len()).filter(|row| keys.is_valid(*row) && keep(*row));
        let used = if self.compared.is_some() {
            self.select_by_value(values, keys, groups, rows)?
        } else {
            let oldest = self.kind.is_first();
            let array = self.arrays.len() as u32;
            let mut used = false;
            for row in rows {
                let key = keys.value(row);
                let group = groups[row];
                let known = self.keys[group];
                let better = if oldest { key < known } else { key > known };
                if better || self.positions[group].0 == NO_ROW {
                    (self.keys[group], self.positions[group]) = (key, (array, row as u32));
                    used = true;
                }
            }
            used
        };
        if used {
            let results =
                if *results.data_type() == self.result { Arc::clone(results) } else { cast(results, &self.result)? };
            self.bytes += value_bytes(&results);
            self.arrays.push(results);
            if self.arrays.len() > ARRAYS_MAX || self.bytes > EXCESS_BYTES_MAX + 4 * self.compacted_bytes {
                self.compact()?;
            }
        }
        Ok(())
    }

    /// Chooses the row with the greatest or least value in each group, preferring the earliest on a tie. Returns
    /// whether the choice changed for any group.
    fn select_by_value(
        &mut self,
        values: &ArrayRef,
        keys: &Int64Array,
        groups: &[usize],
        rows: impl Iterator<Item = usize>,
    ) -> Result<bool> {
        let greatest = self.kind != SelectionKind::AtMin && !self.kind.is_first();
        let better = |key: i64, known: i64, order: Ordering| {
            order == (if greatest { Ordering::Greater } else { Ordering::Less }) || (order.is_eq() && key < known)
        };
        // Find each group's best row within this batch first, so that only that row is converted to a scalar.
        let compare = datafusion::arrow::array::make_comparator(values, values, Default::default())?;
        let mut chosen: Vec<usize> = vec![usize::MAX; self.keys.len()];
        let mut touched = Vec::new();
        for row in rows {
            let known = chosen[groups[row]];
            if known == usize::MAX {
                touched.push(groups[row]);
            }
            if known == usize::MAX || better(keys.value(row), keys.value(known), compare(row, known)) {
                chosen[groups[row]] = row;
            }
        }
        let array = self.arrays.len() as u32;
        let mut used = false;
        for group in touched {
            let row = chosen[group];
            let key = keys.value(row);
            let value = ScalarValue::try_from_array(values, row)?;
            let order = value.partial_cmp(&self.values[group]).unwrap_or(Ordering::Equal);
            if self.positions[group].0 == NO_ROW || better(key, self.keys[group], order) {
                (self.keys[group], self.positions[group]) = (key, (array, row as u32));
                self.values[group] = value.compacted();
                used = true;
            }
        }
        Ok(used)
    }

    /// Copies the chosen values into a new array and releases the retained input arrays.
    fn compact(&mut self) -> Result<()> {
        let cells = self.values_at(&self.positions)?;
        for (row, place) in self.positions.iter_mut().enumerate().filter(|(_, place)| place.0 != NO_ROW) {
            *place = (0, row as u32);
        }
        self.bytes = value_bytes(&cells);
        self.compacted_bytes = self.bytes;
        self.arrays = vec![cells];
        Ok(())
    }

    /// Copies the values at `places` into a new array. Each place is (index into `self.arrays`, row). The index
    /// [`NO_ROW`] gives NULL.
    fn values_at(&self, places: &[(u32, u32)]) -> Result<ArrayRef> {
        if self.arrays.is_empty() {
            return Ok(new_null_array(&self.result, places.len()));
        }
        let null = new_null_array(&self.result, 1);
        let mut arrays: Vec<&dyn Array> = self.arrays.iter().map(|array| &**array).collect();
        let nowhere = (arrays.len(), 0);
        arrays.push(&*null);
        let source_index =
            |place: &(u32, u32)| if place.0 == NO_ROW { nowhere } else { (place.0 as usize, place.1 as usize) };
        Ok(interleave(&arrays, &places.iter().map(source_index).collect::<Vec<_>>())?)
    }

    /// Removes the groups selected by `emit`. Returns three columns that describe their chosen rows: the timestamp, the
    /// function's result, and the compared value (only for `__at_max` and `__at_min`).
    fn emit(&mut self, emit: EmitTo) -> Result<(Int64Array, ArrayRef, Vec<ScalarValue>)> {
        let keys = take_emitted(&mut self.keys, emit);
        let places = take_emitted(&mut self.positions, emit);
        let values = if self.compared.is_some() { take_emitted(&mut self.values, emit) } else { Vec::new() };
        let results = self.values_at(&places)?;
        if self.keys.is_empty() {
            self.arrays.clear();
            (self.bytes, self.compacted_bytes) = (0, 0);
        }
        let key = |(key, place): (i64, &(u32, u32))| (place.0 != NO_ROW).then_some(key);
        Ok((keys.into_iter().zip(&places).map(key).collect(), results, values))
    }

    fn values_to_array(&self, values: Vec<ScalarValue>) -> Result<ArrayRef> {
        if values.is_empty() {
            return Ok(new_empty_array(&self.value));
        }
        let null = ScalarValue::try_from(&self.value)?;
        let known = |value: ScalarValue| if value.is_null() { null.clone() } else { value };
        ScalarValue::iter_to_array(values.into_iter().map(known))
    }
}

/// Returns the size of an array's values in bytes, excluding the rest of any buffer that the array is a slice of.
fn value_bytes(array: &ArrayRef) -> usize {
    array.to_data().get_slice_memory_size().unwrap_or_else(|_| array.get_array_memory_size())
}

fn to_ticks(array: &ArrayRef) -> Result<Int64Array> {
    if let Some(row_keys) = array.as_binary_opt::<i32>() {
        return Ok(row_keys.iter().map(|key| model::second_key::decode_time(key?)).collect());
    }
    Ok(cast(array, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

impl GroupsAccumulator for SelectionAccumulator {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.resize(total);
        let decides = if values.len() == 3 { &values[1] } else { &values[0] };
        let keys = to_ticks(&values[values.len() - 1])?;
        let skips = self.kind.skips_null();
        let keep = |row: usize| passes_filter(filter, row) && !(skips && decides.is_null(row));
        self.select_rows(&values[0], &values[self.compared.unwrap_or(0)], &keys, groups, &keep)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.resize(total);
        let keys = to_ticks(&states[0])?;
        let values = states.get(2).unwrap_or(&states[1]);
        self.select_rows(&states[1], values, &keys, groups, &|_| true)
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        Ok(self.emit(emit)?.1)
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        let (keys, results, values) = self.emit(emit)?;
        let mut state: Vec<ArrayRef> = vec![Arc::new(keys), results];
        if self.compared.is_some() {
            state.push(self.values_to_array(values)?);
        }
        Ok(state)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let decides = if values.len() == 3 { &values[1] } else { &values[0] };
        let keys = to_ticks(&values[values.len() - 1])?;
        let skips = self.kind.skips_null();
        let keep =
            |row: &usize| passes_filter(filter, *row) && !(skips && decides.is_null(*row)) && keys.is_valid(*row);
        let keys: Int64Array = (0..keys.len()).map(|row| keep(&row).then(|| keys.value(row))).collect();
        let mut state: Vec<ArrayRef> = vec![Arc::new(keys), Arc::clone(&values[0])];
        state.extend(self.compared.map(|at| Arc::clone(&values[at])));
        Ok(state)
    }

    fn size(&self) -> usize {
        let scalars = self.values.iter().map(ScalarValue::size).sum::<usize>();
        self.bytes
            + scalars
            + self.keys.capacity() * size_of::<i64>()
            + self.positions.capacity() * size_of::<(u32, u32)>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use datafusion::arrow::array::StringArray;

    fn random(seed: &mut u64, below: u64) -> u64 {
        *seed ^= *seed << 13;
        *seed ^= *seed >> 7;
        *seed ^= *seed << 17;
        *seed % below
    }

    /// Compares the accumulator with a linear search on random batches. Values are copied periodically, and the groups
    /// are emitted in two parts.
    #[test]
    fn selection_matches_linear_search() {
        let mut seed = 0x9e37_79b9_7f4a_7c15;
        for kind in SelectionKind::ALL {
            let mut picker = SelectionAccumulator::new(kind, DataType::Utf8, DataType::Int64);
            let mut rows: Vec<(usize, String, Option<i64>, i64)> = Vec::new();
            let groups = 7;
            for batch in 0..40 {
                let random_row = |seed: &mut u64, n: u64| {
                    let value = (random(seed, 4) > 0).then(|| random(seed, 5) as i64);
                    (random(seed, groups) as usize, format!("{batch}.{n}"), value, random(seed, 30) as i64)
                };
                let count = random(&mut seed, 9);
                let batch_rows: Vec<_> = (0..count).map(|n| random_row(&mut seed, n)).collect();
                let column = |value: bool| -> ArrayRef {
                    if value {
                        Arc::new(batch_rows.iter().map(|row| row.2).collect::<Int64Array>())
                    } else if kind.argument_count() == 2 {
                        Arc::new(batch_rows.iter().map(|row| row.2.map(|_| row.1.clone())).collect::<StringArray>())
                    } else {
                        Arc::new(batch_rows.iter().map(|row| Some(row.1.clone())).collect::<StringArray>())
                    }
                };
                let keys: ArrayRef = Arc::new(batch_rows.iter().map(|row| Some(row.3)).collect::<Int64Array>());
                let columns = match kind.argument_count() {
                    2 => vec![column(false), keys],
                    _ => vec![column(false), column(true), keys],
                };
                let group_indices: Vec<usize> = batch_rows.iter().map(|row| row.0).collect();
                picker.update_batch(&columns, &group_indices, None, groups as usize).expect("rows");
                if batch % 9 == 8 {
                    picker.compact().expect("copied");
                }
                rows.extend(batch_rows);
            }
            let expected = |group: usize| {
                let mut best: Option<&(usize, String, Option<i64>, i64)> = None;
                for row in rows.iter().filter(|row| row.0 == group && (!kind.skips_null() || row.2.is_some())) {
                    let better = best.is_none_or(|known| match kind {
                        _ if kind.is_first() => row.3 < known.3,
                        SelectionKind::AtMax => (row.2, -row.3) > (known.2, -known.3),
                        SelectionKind::AtMin => (row.2, row.3) < (known.2, known.3),
                        _ => row.3 > known.3,
                    });
                    if better {
                        best = Some(row);
                    }
                }
                best.and_then(|row| {
                    if kind.argument_count() == 2 { row.2.map(|_| row.1.clone()) } else { Some(row.1.clone()) }
                })
            };
            // Pass half of the groups through partial states.
            let states = picker.state(EmitTo::First(3)).expect("states");
            let mut merged = SelectionAccumulator::new(kind, DataType::Utf8, DataType::Int64);
            merged.merge_batch(&states, &[0, 1, 2], 3).expect("states");
            let first = merged.evaluate(EmitTo::All).expect("results");
            let second = picker.evaluate(EmitTo::All).expect("results");
            let found = first.as_string::<i32>().iter().chain(second.as_string::<i32>());
            let found: Vec<Option<String>> = found.map(|text| text.map(str::to_owned)).collect();
            assert_eq!(found, (0..groups as usize).map(expected).collect::<Vec<_>>(), "{kind:?}");
        }
    }
}
