//! The partial states of aggregates. Each aggregate has one [`AggregateStates`], which holds a state for every group.
//!
//! Rows arrive in [`GroupSpan`]s that belong to one group, so the loops over values need no group lookup.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, Decimal128Array, Float64Array, Int64Array};
use arrow::buffer::BooleanBuffer;
use model::aggregate::{Aggregate, Function, SUM_DIGITS};
use model::float_sum::CompensatedSum;
use model::second_key::SecondKey;
use model::{ColumnId, DataType, Precision, Value};

use crate::block::{Statistics, Sum};
use crate::codec::native_values;
use crate::codec::simd::vectorize;
use crate::vnode::read::aggregate::extremes::{GroupValues, MinMax, update_extreme};
use crate::vnode::read::aggregate::groups::GroupSpan;
use crate::vnode::read::cells::ColumnView;
use crate::vnode::read::kernels::sum_longs;

/// The number of values that are compared at once.
const LANES: usize = 8;

/// An end of a time range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RangeEnd {
    Oldest,
    Newest,
}

impl RangeEnd {
    /// Returns the end that decides an aggregate: the oldest for `first`, the newest for `last`. Returns `None` for an
    /// aggregate that needs every row, such as `sum`.
    pub(crate) fn for_aggregate(aggregate: Aggregate) -> Option<Self> {
        match (aggregate.function, aggregate.column) {
            (Function::First, _) | (Function::Min, ColumnId::KEY) => Some(Self::Oldest),
            (Function::Last | Function::LastRow, _) | (Function::Max, ColumnId::KEY) => Some(Self::Newest),
            _ => None,
        }
    }
}

/// The partial states of one aggregate for all groups.
pub(super) struct AggregateStates {
    function: Function,
    column: ColumnId,
    data_type: DataType,
    state: Accumulators,
}

/// The per-group accumulators, in the form that the aggregate function needs.
enum Accumulators {
    Count(Vec<i64>),
    IntSum(Vec<Option<i128>>),
    FloatSum(Vec<Option<CompensatedSum>>),
    /// The minimum or maximum of each group.
    Extreme(GroupValues),
    FirstLast(FirstLastRows),
}

/// The first or last row found so far in each group.
struct FirstLastRows {
    /// For each group, the timestamp of the first or last row found so far, or `None` if no row was found yet.
    keys: Vec<Option<i64>>,
    cells: GroupValues,
    /// With a composite key, the encoded key of each group's row, which is empty while it has none.
    row_keys: Option<Vec<Vec<u8>>>,
}

impl FirstLastRows {
    /// Like [`Self::update_key`], but a second key decides between equal timestamps.
    fn update_row(&mut self, group: usize, function: Function, rows: &Rows<'_>, row: usize) -> bool {
        let is_better = self.update_key(group, function, rows.keys[row]);
        let Some((row_keys, (cells, data_type))) = self.row_keys.as_mut().zip(rows.second_keys) else {
            return is_better;
        };
        let second_key = match cells.value(row, data_type) {
            Value::Int(number) => SecondKey::Integer(number.into()),
            Value::UInt(number) => SecondKey::Integer(number.into()),
            Value::Text(text) => SecondKey::Text(text),
            _ => SecondKey::Absent,
        };
        let mut row_key = Vec::new();
        second_key.borrowed().encode_row_key(rows.keys[row], &mut row_key);
        let is_better = is_better
            || if function == Function::First { row_key < row_keys[group] } else { row_key > row_keys[group] };
        if is_better {
            row_keys[group] = row_key;
        }
        is_better
    }

    /// Makes timestamp `key` the group's chosen one if it is a better match: older for `First`, newer for other
    /// functions. Returns true if it was chosen. The caller must then store the row's value.
    fn update_key(&mut self, group: usize, function: Function, key: i64) -> bool {
        let better = self.keys[group].is_none_or(|known| match function {
            Function::First => key < known,
            _ => key > known,
        });
        if better {
            self.keys[group] = Some(key);
        }
        better
    }
}

/// The input rows for one aggregate, divided into groups.
pub(super) struct Rows<'a> {
    pub(super) spans: &'a [GroupSpan],
    /// The key of each row. It may be empty if no aggregate needs the oldest or newest row.
    pub(super) keys: &'a [i64],
    /// The cells of the aggregate's column.
    pub(super) cells: ColumnView<'a>,
    /// The values and the type of the second key, if an aggregate needs it.
    pub(super) second_keys: Option<(ColumnView<'a>, DataType)>,
    /// The times that choose the first or last row, if the keys do not.
    pub(super) times: Option<ColumnView<'a>>,
}

/// A block header's statistics for one column, for aggregating the whole block into one group without decoding it.
pub(super) struct BlockSummary<'a> {
    pub(super) rows: usize,
    /// The keys of the first and the last row, or `None` if the block has several series.
    pub(super) ends: Option<(i64, i64)>,
    /// The statistics of the column, or `None` if every cell is NULL.
    pub(super) statistics: Option<&'a Statistics>,
}

impl AggregateStates {
    /// Creates the empty states of an aggregate over a column of `data_type`.
    pub(super) fn new(Aggregate { function, column }: Aggregate, data_type: DataType, has_second_key: bool) -> Self {
        let state = match function {
            Function::Rows | Function::Count => Accumulators::Count(Vec::new()),
            Function::Sum if data_type.is_float() => Accumulators::FloatSum(Vec::new()),
            Function::Sum => Accumulators::IntSum(Vec::new()),
            Function::Min | Function::Max => Accumulators::Extreme(GroupValues::new(data_type)),
            Function::First | Function::Last | Function::LastRow => Accumulators::FirstLast(FirstLastRows {
                keys: Vec::new(),
                cells: GroupValues::new(data_type),
                row_keys: has_second_key.then(Vec::new),
            }),
        };
        Self { function, column, data_type, state }
    }

    /// Returns whether the aggregate needs the keys of rows, to find the oldest or newest one.
    pub(super) fn needs_keys(&self) -> bool {
        matches!(self.state, Accumulators::FirstLast(_))
    }

    /// Returns the end of the time range that decides this aggregate, if one does.
    pub(super) fn end(&self) -> Option<RangeEnd> {
        RangeEnd::for_aggregate(Aggregate { function: self.function, column: self.column })
    }

    /// Returns the timestamp of the first or last row found so far in `group`. Returns `None` if there is none, or this
    /// aggregate does not choose a row by time.
    pub(super) fn chosen_key(&self, group: usize) -> Option<i64> {
        match &self.state {
            Accumulators::FirstLast(picks) => *picks.keys.get(group)?,
            Accumulators::Extreme(GroupValues::Longs(keys)) if self.column == ColumnId::KEY => *keys.get(group)?,
            _ => None,
        }
    }

    /// Returns whether a group has a first or last row that rows with these `times` cannot replace.
    pub(super) fn has_better_row(&self, group: usize, times: model::TimeRange) -> bool {
        self.needs_keys()
            && self.chosen_key(group).is_some_and(|chosen| {
                if self.function == Function::First { chosen < times.min } else { chosen > times.max }
            })
    }

    /// Sets the number of groups. New groups start with an empty state.
    pub(super) fn resize(&mut self, groups: usize) {
        match &mut self.state {
            Accumulators::Count(counts) => counts.resize(groups, 0),
            Accumulators::IntSum(sums) => sums.resize(groups, None),
            Accumulators::FloatSum(sums) => sums.resize(groups, None),
            Accumulators::Extreme(best) => best.resize(groups),
            Accumulators::FirstLast(picks) => {
                picks.keys.resize(groups, None);
                picks.cells.resize(groups);
                picks.row_keys.iter_mut().for_each(|keys| keys.resize(groups, Vec::new()));
            }
        }
    }

    /// Adds rows to the states of their groups.
    pub(super) fn update(&mut self, rows: &Rows<'_>) {
        let function = self.function;
        let data_type = self.data_type;
        match &mut self.state {
            Accumulators::Count(counts) => update_counts(counts, rows),
            Accumulators::FirstLast(picks) => update_first_last(picks, function, data_type, rows),
            _ if matches!(rows.cells, ColumnView::AllNull) => {}
            Accumulators::IntSum(sums) => sum_integers(sums, rows),
            Accumulators::FloatSum(sums) => sum_floats(sums, rows),
            Accumulators::Extreme(best) => update_extremes(best, function == Function::Max, rows),
        }
    }

    /// Returns whether [`AggregateStates::summarize`] can aggregate this block from its header.
    pub(super) fn can_summarize(&self, summary: &BlockSummary<'_>) -> bool {
        let statistics = match (self.function, summary.statistics) {
            (Function::Rows, _) => return true,
            _ if matches!(&self.state, Accumulators::FirstLast(picks) if picks.row_keys.is_some()) => return false,
            (Function::LastRow, None) => return summary.ends.is_some(),
            (_, None) => return true,
            (_, Some(statistics)) => statistics,
        };
        let empty = statistics.count == 0;
        statistics.is_complete()
            && match self.function {
                Function::Rows | Function::Count => true,
                Function::Sum => match (&self.state, &statistics.sum) {
                    (Accumulators::IntSum(_), Some(Sum::Int(_))) => true,
                    // The header of a release before 2.0 does not say whether an infinite sum is an overflow.
                    (Accumulators::FloatSum(_), Some(Sum::Float(total))) => !total.sum.is_infinite(),
                    _ => empty,
                },
                Function::Min | Function::Max => {
                    !statistics.nan && (empty || statistics.min.as_ref().is_some_and(|min| self.matches_type(min)))
                }
                Function::First | Function::Last if empty => true,
                Function::First => {
                    summary.ends.is_some() && cell(&statistics.first).is_some_and(|v| self.matches_type(v))
                }
                Function::Last => {
                    summary.ends.is_some() && cell(&statistics.last).is_some_and(|v| self.matches_type(v))
                }
                Function::LastRow => {
                    let known = |last: &Value| *last == Value::Null || self.matches_type(last);
                    summary.ends.is_some() && statistics.last.as_ref().is_some_and(known)
                }
            }
    }

    /// Returns whether a value matches the column's current type, which may have changed since the block was written.
    fn matches_type(&self, value: &Value) -> bool {
        match self.data_type {
            DataType::Bool => matches!(value, Value::Bool(_)),
            DataType::Float | DataType::Double => matches!(value, Value::Float(_)),
            DataType::Decimal(..) => matches!(value, Value::Decimal(_)),
            DataType::UTinyInt | DataType::USmallInt | DataType::UInt | DataType::UBigInt => {
                matches!(value, Value::UInt(_))
            }
            data_type if data_type.is_text() => matches!(value, Value::Text(_)),
            DataType::Varbinary(_) | DataType::Geometry(_) => matches!(value, Value::Bytes(_)),
            _ => matches!(value, Value::Int(_)),
        }
    }

    /// Adds all rows of a block to a group, using only the block's header.
    pub(super) fn summarize(&mut self, group: u32, summary: &BlockSummary<'_>) {
        let group = group as usize;
        let function = self.function;
        // A column without values adds nothing, except to the number of rows and to `last_row`, which can be NULL.
        let with_values = summary.statistics.filter(|statistics| statistics.count > 0);

        match &mut self.state {
            Accumulators::Count(counts) if function == Function::Rows => counts[group] += summary.rows as i64,
            Accumulators::Count(counts) => {
                counts[group] += with_values.map_or(0, |statistics| i64::from(statistics.count))
            }
            Accumulators::IntSum(sums) => {
                if let Some(Sum::Int(more)) = with_values.and_then(|statistics| statistics.sum) {
                    *sums[group].get_or_insert(0) += more;
                }
            }
            Accumulators::FloatSum(sums) => {
                if let Some(Sum::Float(more)) = with_values.and_then(|statistics| statistics.sum) {
                    sums[group].get_or_insert_default().merge(more);
                }
            }
            Accumulators::Extreme(best) => {
                let is_max = function == Function::Max;
                let extreme = with_values
                    .and_then(|statistics| if is_max { statistics.max.as_ref() } else { statistics.min.as_ref() });
                if let Some(value) = extreme {
                    best.update_extreme(group, value, is_max);
                }
            }
            Accumulators::FirstLast(picks) => {
                let Some((first, last)) = summary.ends else { return };
                let (key, value) = match (function, with_values) {
                    (Function::First, Some(statistics)) => (first, statistics.first.as_ref()),
                    (Function::Last, Some(statistics)) => (last, statistics.last.as_ref()),
                    (Function::LastRow, _) => {
                        (last, summary.statistics.and_then(|statistics| statistics.last.as_ref()))
                    }
                    _ => return,
                };
                if picks.update_key(group, function, key) {
                    picks.cells.put_value(group, value.unwrap_or(&Value::Null));
                }
            }
        }
    }

    /// Returns the states of all groups as arrays, and clears them.
    pub(super) fn emit(&mut self, precision: Precision) -> Vec<ArrayRef> {
        match &mut self.state {
            Accumulators::Count(counts) => vec![Arc::new(Int64Array::from(std::mem::take(counts)))],
            Accumulators::IntSum(sums) => {
                let sums: Decimal128Array = std::mem::take(sums).into_iter().collect();
                let sums =
                    sums.with_precision_and_scale(SUM_DIGITS, 0).expect("38 digits is a valid decimal precision");
                vec![Arc::new(sums)]
            }
            Accumulators::FloatSum(sums) => emit_float_sums(&std::mem::take(sums)),
            Accumulators::Extreme(best) => vec![best.finish(self.data_type, precision)],
            Accumulators::FirstLast(picks) => {
                let keys = Int64Array::from(std::mem::take(&mut picks.keys));
                let mut states: Vec<ArrayRef> = vec![Arc::new(keys), picks.cells.finish(self.data_type, precision)];
                if let Some(row_keys) = &mut picks.row_keys {
                    let row_keys = row_keys.drain(..).map(|key| (!key.is_empty()).then_some(key));
                    states.push(Arc::new(arrow::array::BinaryArray::from_iter(row_keys)));
                }
                states
            }
        }
    }
}

/// Returns the sums and their rounding errors.
pub(super) fn emit_float_sums(sums: &[Option<CompensatedSum>]) -> Vec<ArrayRef> {
    let part = |extract: fn(CompensatedSum) -> f64| -> ArrayRef {
        Arc::new(sums.iter().map(|sum| sum.map(extract)).collect::<Float64Array>())
    };
    vec![part(|sum| sum.sum), part(|sum| sum.compensation)]
}

/// Returns a cell from the statistics, unless it is missing or NULL.
fn cell(value: &Option<Value>) -> Option<&Value> {
    value.as_ref().filter(|value| **value != Value::Null)
}

fn update_counts(counts: &mut [i64], rows: &Rows<'_>) {
    if matches!(rows.cells, ColumnView::AllNull) {
        return;
    }
    let nulls = rows.cells.valid();
    for stretch in rows.spans {
        counts[stretch.group as usize] += count_valid(nulls, stretch.rows()) as i64;
    }
}

/// Returns the number of `rows` that are set in `valid`.
#[inline]
pub(super) fn count_valid(valid: Option<&BooleanBuffer>, rows: Range<usize>) -> usize {
    valid.map_or(rows.len(), |valid| valid.inner().count_set_bits_offset(valid.offset() + rows.start, rows.len()))
}

fn sum_integers(sums: &mut [Option<i128>], rows: &Rows<'_>) {
    for span in rows.spans.iter().filter(|span| count_valid(rows.cells.valid(), span.rows()) > 0) {
        let valid = rows.cells.valid().map(|valid| valid.slice(span.start as usize, span.rows().len()));
        *sums[span.group as usize].get_or_insert(0) += match rows.cells {
            ColumnView::Longs(longs, _) => sum_longs(&longs[span.rows()], valid.as_ref()),
            ColumnView::Array(cells) => replace_nulls(&native_values::<u64>(cells)[span.rows()], valid.as_ref(), 0)
                .iter()
                .map(|value| i128::from(*value))
                .sum(),
            _ => continue,
        };
    }
}

/// Replaces NULLs with a value that does not change the aggregate, so that its loop needs no mask.
fn replace_nulls<'a, T: Copy>(values: &'a [T], valid: Option<&BooleanBuffer>, neutral: T) -> Cow<'a, [T]> {
    let Some(valid) = valid else { return Cow::Borrowed(values) };
    if valid.count_set_bits() < values.len() / 2 {
        let mut replaced = vec![neutral; values.len()];
        valid.set_indices().for_each(|row| replaced[row] = values[row]);
        return Cow::Owned(replaced);
    }
    let mut replaced = values.to_vec();
    (!valid).set_indices().for_each(|row| replaced[row] = neutral);
    Cow::Owned(replaced)
}

fn sum_floats(sums: &mut [Option<CompensatedSum>], rows: &Rows<'_>) {
    match rows.cells {
        ColumnView::Singles(singles, valid) => sum_floats_of(sums, singles, valid, rows.spans),
        ColumnView::Doubles(doubles, valid) => sum_floats_of(sums, doubles, valid, rows.spans),
        _ => {}
    }
}

fn sum_floats_of<T: Copy + Default + Into<f64>>(
    sums: &mut [Option<CompensatedSum>],
    values: &[T],
    valid: Option<&BooleanBuffer>,
    spans: &[GroupSpan],
) {
    let values = replace_nulls(values, valid, T::default());
    vectorize(
        #[inline(always)]
        || {
            for span in spans {
                let total = &mut sums[span.group as usize];
                if total.is_some() || count_valid(valid, span.rows()) > 0 {
                    total.get_or_insert_default().merge(CompensatedSum::of(&values[span.rows()]));
                }
            }
        },
    );
}

fn update_extremes(best: &mut GroupValues, max: bool, rows: &Rows<'_>) {
    let stretches = rows.spans;
    match (best, rows.cells) {
        (GroupValues::Longs(best), ColumnView::Longs(longs, valid)) => {
            update_extremes_of(best, max, longs, valid, stretches)
        }
        (GroupValues::Doubles(best), ColumnView::Singles(singles, valid)) => {
            update_extremes_of(best, max, singles, valid, stretches)
        }
        (GroupValues::Doubles(best), ColumnView::Doubles(doubles, valid)) => {
            update_extremes_of(best, max, doubles, valid, stretches)
        }
        // BIGINT UNSIGNED.
        (best, ColumnView::Array(cells)) => {
            let counts = native_values::<u64>(cells);
            for stretch in stretches {
                let some = stretch.rows().filter(|row| rows.cells.is_valid(*row)).map(|row| counts[row]);
                let found = if max { some.max() } else { some.min() };
                found
                    .into_iter()
                    .for_each(|found| best.update_extreme(stretch.group as usize, &Value::UInt(found), max));
            }
        }
        _ => {}
    }
}

fn update_extremes_of<T: Extreme>(
    best: &mut [Option<T::Wide>],
    max: bool,
    values: &[T],
    valid: Option<&BooleanBuffer>,
    stretches: &[GroupSpan],
) {
    let values = replace_nulls(values, valid, if max { T::LEAST } else { T::GREATEST });
    for stretch in stretches.iter().filter(|stretch| count_valid(valid, stretch.rows()) > 0) {
        if let Some(found) = vectorize(
            #[inline(always)]
            || T::extreme(&values[stretch.rows()], max),
        ) {
            update_extreme(&mut best[stretch.group as usize], found.into(), max);
        }
    }
}

/// Numbers whose minimum or maximum can be computed over a slice.
trait Extreme: Copy + Into<Self::Wide> {
    /// The type in which the result is stored.
    type Wide: MinMax;
    const LEAST: Self;
    const GREATEST: Self;
    fn extreme(values: &[Self], max: bool) -> Option<Self>;
}

impl Extreme for i64 {
    type Wide = Self;
    const LEAST: Self = Self::MIN;
    const GREATEST: Self = Self::MAX;
    #[inline(always)]
    fn extreme(values: &[Self], max: bool) -> Option<Self> {
        if max { values.iter().copied().max() } else { values.iter().copied().min() }
    }
}

macro_rules! float_extreme {
    ($($float:ty),*) => {
        $(impl Extreme for $float {
            type Wide = f64;
            const LEAST: Self = Self::NEG_INFINITY;
            const GREATEST: Self = Self::NAN;
            #[inline(always)]
            fn extreme(values: &[Self], max: bool) -> Option<Self> {
                values.first()?;
                // Comparisons ignore NaN, but SQL treats it as greater than every number.
                let nans = values.iter().filter(|value| value.is_nan()).count();
                Some(match max {
                    true if nans == 0 => find_best(values, Self::NEG_INFINITY, |value, best| value > best),
                    false if nans < values.len() => find_best(values, Self::INFINITY, |value, best| value < best),
                    _ => Self::NAN,
                })
            }
        })*
    };
}
float_extreme!(f32, f64);

#[inline(always)]
fn find_best<T: Copy>(values: &[T], worst: T, is_better: impl Fn(T, T) -> bool) -> T {
    let choose = |best: T, value: &T| if is_better(*value, best) { *value } else { best };
    let (chunks, rest) = values.as_chunks::<LANES>();
    let mut best = [worst; LANES];
    for chunk in chunks {
        for lane in 0..LANES {
            best[lane] = choose(best[lane], &chunk[lane]);
        }
    }
    rest.iter().fold(best.iter().fold(worst, choose), choose)
}

fn update_first_last(picks: &mut FirstLastRows, function: Function, data_type: DataType, rows: &Rows<'_>) {
    let keeps_null = function == Function::LastRow;
    let has = |row: &usize| keeps_null || rows.cells.is_valid(*row);
    for stretch in rows.spans {
        if let Some(times) = rows.times {
            let direction = if function == Function::First { 0 } else { !0 };
            let timed = stretch.rows().filter(has).filter_map(|row| Some((times.integer(row)?, row)));
            if let Some((time, row)) = timed.min_by_key(|(time, _)| time ^ direction)
                && picks.update_key(stretch.group as usize, function, time)
            {
                picks.cells.put(stretch.group as usize, rows.cells, row, data_type);
            }
            continue;
        }
        let found = match function {
            Function::First => stretch.rows().find(has),
            _ => stretch.rows().rev().find(has),
        };
        if let Some(row) = found
            && picks.update_row(stretch.group as usize, function, rows, row)
        {
            picks.cells.put(stretch.group as usize, rows.cells, row, data_type);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_sums_do_not_overflow() {
        assert_eq!(sum_longs(&[i64::MAX; 5], None), 5 * i128::from(i64::MAX));
        assert_eq!(sum_longs(&[i64::MIN; 5], None), 5 * i128::from(i64::MIN));
        assert_eq!(sum_longs(&[-1, 1, -7], None), -7);
    }

    #[test]
    fn nan_is_greater_than_every_number() {
        assert_eq!(f64::extreme(&[1.0, f64::NAN, -3.0], false), Some(-3.0));
        assert!(f64::extreme(&[1.0, f64::NAN, -3.0], true).is_some_and(f64::is_nan));
        assert_eq!(f64::extreme(&[f64::NEG_INFINITY], true), Some(f64::NEG_INFINITY));
        assert!(f32::extreme(&[f32::NAN], false).is_some_and(f32::is_nan));
    }
}
