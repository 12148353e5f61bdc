//! The partial states of aggregates. Each aggregate has one [`States`], which holds a state for every group.
//!
//! Rows arrive in [`Stretch`]es that belong to one group, so the loops over values need no group lookup.

use std::sync::Arc;

use arrow::array::{ArrayRef, Decimal128Array, Float64Array, Int64Array};
use arrow::buffer::BooleanBuffer;
use model::aggregate::{Aggregate, Function, SUM_DIGITS};
use model::{ColumnId, DataType, Precision, Value};

use crate::block::{CompensatedSum, Statistics, Sum};
use crate::codec::natives;
use crate::vnode::read::aggregate::groups::Stretch;
use crate::vnode::read::aggregate::kept::{Kept, Ordered, improve};
use crate::vnode::read::cells::Column;

/// The number of independent partial sums, which lets the processor overlap the additions.
const LANES: usize = 8;

/// An end of a time range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Oldest,
    Newest,
}

/// The partial states of one aggregate for all groups.
pub(super) struct States {
    function: Function,
    column: ColumnId,
    data_type: DataType,
    state: State,
}

/// The per-group accumulators, in the form that the aggregate function needs.
enum State {
    Count(Vec<i64>),
    Whole(Vec<Option<i128>>),
    Float(Vec<Option<CompensatedSum>>),
    /// The minimum or maximum of each group.
    Best(Kept),
    Pick(Picks),
}

/// The first or last row found so far in each group.
struct Picks {
    /// The key of each group's row, or `None` if there is no row yet.
    keys: Vec<Option<i64>>,
    cells: Kept,
}

impl Picks {
    /// Records `key` if it is older (for `First`) or newer (otherwise) than the group's current key. Returns whether it
    /// did, in which case the caller must store the row's cell.
    fn prefer(&mut self, group: usize, function: Function, key: i64) -> bool {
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
    pub(super) stretches: &'a [Stretch],
    /// The key of each row. It may be empty if no aggregate needs the oldest or newest row.
    pub(super) keys: &'a [i64],
    /// The cells of the aggregate's column.
    pub(super) cells: Column<'a>,
}

/// The header data of a block whose rows all belong to one group, for one column.
pub(super) struct Summary<'a> {
    pub(super) rows: usize,
    /// The keys of the first and the last row, or `None` if the block has several series.
    pub(super) ends: Option<(i64, i64)>,
    /// The statistics of the column, or `None` if every cell is NULL.
    pub(super) statistics: Option<&'a Statistics>,
}

impl States {
    /// Creates the empty states of an aggregate over a column of `data_type`.
    pub(super) fn new(Aggregate { function, column }: Aggregate, data_type: DataType) -> Self {
        let state = match function {
            Function::Rows | Function::Count => State::Count(Vec::new()),
            Function::Sum if data_type.is_float() => State::Float(Vec::new()),
            Function::Sum => State::Whole(Vec::new()),
            Function::Min | Function::Max => State::Best(Kept::new(data_type)),
            Function::First | Function::Last | Function::LastRow => {
                State::Pick(Picks { keys: Vec::new(), cells: Kept::new(data_type) })
            }
        };
        Self { function, column, data_type, state }
    }

    /// Returns whether the aggregate needs the keys of rows, to find the oldest or newest one.
    pub(super) fn needs_keys(&self) -> bool {
        matches!(self.state, State::Pick(_))
    }

    /// Returns the end of the time range that the result comes from, or `None` if every row contributes.
    pub(super) fn end(&self) -> Option<End> {
        match (self.function, self.column) {
            (Function::First, _) | (Function::Min, ColumnId::KEY) => Some(End::Oldest),
            (Function::Last | Function::LastRow, _) | (Function::Max, ColumnId::KEY) => Some(End::Newest),
            _ => None,
        }
    }

    /// Returns the key of the row that currently supplies a group's result.
    pub(super) fn chosen_key(&self, group: usize) -> Option<i64> {
        match &self.state {
            State::Pick(picks) => *picks.keys.get(group)?,
            State::Best(Kept::Longs(keys)) if self.column == ColumnId::KEY => *keys.get(group)?,
            _ => None,
        }
    }

    /// Sets the number of groups. New groups start with an empty state.
    pub(super) fn resize(&mut self, groups: usize) {
        match &mut self.state {
            State::Count(counts) => counts.resize(groups, 0),
            State::Whole(sums) => sums.resize(groups, None),
            State::Float(sums) => sums.resize(groups, None),
            State::Best(best) => best.resize(groups),
            State::Pick(picks) => {
                picks.keys.resize(groups, None);
                picks.cells.resize(groups);
            }
        }
    }

    /// Adds rows to the states of their groups.
    pub(super) fn take(&mut self, rows: &Rows<'_>) {
        let (function, data_type) = (self.function, self.data_type);
        match &mut self.state {
            State::Count(counts) => count(counts, function, rows),
            State::Pick(picks) => pick(picks, function, data_type, rows),
            _ if matches!(rows.cells, Column::Nothing) => {}
            State::Whole(sums) => sum_whole(sums, rows),
            State::Float(sums) => sum_floats(sums, rows),
            State::Best(best) => choose(best, function == Function::Max, rows),
        }
    }

    /// Returns whether [`States::summarize`] can aggregate this block from its header.
    pub(super) fn can_summarize(&self, summary: &Summary<'_>) -> bool {
        let statistics = match (self.function, summary.statistics) {
            (Function::Rows, _) => return true,
            (Function::LastRow, None) => return summary.ends.is_some(),
            (_, None) => return true,
            (_, Some(statistics)) => statistics,
        };
        let empty = statistics.count == 0;
        statistics.usable()
            && match self.function {
                Function::Rows | Function::Count => true,
                Function::Sum => match (&self.state, &statistics.sum) {
                    (State::Whole(_), Some(Sum::Int(_))) | (State::Float(_), Some(Sum::Float(_))) => true,
                    _ => empty,
                },
                Function::Min | Function::Max => {
                    !statistics.nan && (empty || statistics.min.as_ref().is_some_and(|min| self.fits(min)))
                }
                Function::First | Function::Last if empty => true,
                Function::First => summary.ends.is_some() && cell(&statistics.first).is_some_and(|v| self.fits(v)),
                Function::Last => summary.ends.is_some() && cell(&statistics.last).is_some_and(|v| self.fits(v)),
                Function::LastRow => {
                    let known = |last: &Value| *last == Value::Null || self.fits(last);
                    summary.ends.is_some() && statistics.last.as_ref().is_some_and(known)
                }
            }
    }

    /// Returns whether a value matches the column's current type, which may have changed since the block was written.
    fn fits(&self, value: &Value) -> bool {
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
    pub(super) fn summarize(&mut self, group: u32, summary: &Summary<'_>) {
        let group = group as usize;
        let function = self.function;
        let some = summary.statistics.filter(|statistics| statistics.count > 0);
        match &mut self.state {
            State::Count(counts) if function == Function::Rows => counts[group] += summary.rows as i64,
            State::Count(counts) => counts[group] += some.map_or(0, |statistics| i64::from(statistics.count)),
            State::Whole(sums) => {
                if let Some(Sum::Int(more)) = some.and_then(|statistics| statistics.sum) {
                    *sums[group].get_or_insert(0) += more;
                }
            }
            State::Float(sums) => {
                if let Some(Sum::Float(more)) = some.and_then(|statistics| statistics.sum) {
                    sums[group].get_or_insert_default().merge(more);
                }
            }
            State::Best(best) => {
                let max = function == Function::Max;
                let of = some.and_then(|s| if max { s.max.as_ref() } else { s.min.as_ref() });
                if let Some(value) = of {
                    best.improve(group, value, max);
                }
            }
            State::Pick(picks) => {
                let Some((first, last)) = summary.ends else { return };
                let (key, value) = match (function, some) {
                    (Function::First, Some(statistics)) => (first, statistics.first.as_ref()),
                    (Function::Last, Some(statistics)) => (last, statistics.last.as_ref()),
                    (Function::LastRow, _) => {
                        (last, summary.statistics.and_then(|statistics| statistics.last.as_ref()))
                    }
                    _ => return,
                };
                if picks.prefer(group, function, key) {
                    picks.cells.put_value(group, value.unwrap_or(&Value::Null));
                }
            }
        }
    }

    /// Returns the states of all groups as arrays, and clears them.
    pub(super) fn emit(&mut self, precision: Precision) -> Vec<ArrayRef> {
        match &mut self.state {
            State::Count(counts) => vec![Arc::new(Int64Array::from(std::mem::take(counts)))],
            State::Whole(sums) => {
                let sums: Decimal128Array = std::mem::take(sums).into_iter().collect();
                let sums =
                    sums.with_precision_and_scale(SUM_DIGITS, 0).expect("38 digits is a valid decimal precision");
                vec![Arc::new(sums)]
            }
            State::Float(sums) => {
                let sums = std::mem::take(sums);
                let part = |of: fn(CompensatedSum) -> f64| -> ArrayRef {
                    Arc::new(sums.iter().map(|sum| sum.map(of)).collect::<Float64Array>())
                };
                vec![part(|sum| sum.sum), part(|sum| sum.compensation)]
            }
            State::Best(best) => vec![best.finish(self.data_type, precision)],
            State::Pick(picks) => {
                let keys = Int64Array::from(std::mem::take(&mut picks.keys));
                vec![Arc::new(keys), picks.cells.finish(self.data_type, precision)]
            }
        }
    }
}

/// Returns a cell from the statistics, unless it is missing or NULL.
fn cell(value: &Option<Value>) -> Option<&Value> {
    value.as_ref().filter(|value| **value != Value::Null)
}

fn count(counts: &mut [i64], function: Function, rows: &Rows<'_>) {
    let nulls = match (function, rows.cells) {
        (Function::Rows, _) => None,
        (_, Column::Nothing) => return,
        (_, cells) => cells.valid(),
    };
    for stretch in rows.stretches {
        let rows = stretch.rows();
        let valid = nulls.map_or(rows.len(), |nulls| nulls.slice(rows.start, rows.len()).count_set_bits());
        counts[stretch.group as usize] += valid as i64;
    }
}

fn sum_whole(sums: &mut [Option<i128>], rows: &Rows<'_>) {
    let valid = rows.cells.valid();
    match rows.cells {
        Column::Longs(longs, _) => sum_whole_of(sums, longs, valid, rows.stretches),
        Column::Array(cells) => sum_whole_of(sums, &natives::<u64>(cells), valid, rows.stretches),
        _ => {}
    }
}

fn sum_whole_of<T: Total>(sums: &mut [Option<i128>], all: &[T], valid: Option<&BooleanBuffer>, stretches: &[Stretch]) {
    for stretch in stretches {
        let sum = &mut sums[stretch.group as usize];
        match valid {
            None => *sum.get_or_insert(0) += T::total(&all[stretch.rows()]),
            Some(valid) => {
                for row in stretch.rows().filter(|row| valid.value(*row)) {
                    *sum.get_or_insert(0) += T::total(&all[row..=row]);
                }
            }
        }
    }
}

/// Integers that can be summed exactly in 128 bits.
trait Total: Sized {
    fn total(values: &[Self]) -> i128;
}

/// Sums the high and low halves separately, as offsets from `i64::MIN`, because unsigned 64-bit additions can be
/// vectorised.
impl Total for i64 {
    fn total(values: &[Self]) -> i128 {
        let (mut high, mut low) = (0_u64, 0_u64);
        for value in values {
            let distance = (*value as u64) ^ (1 << 63);
            high += distance >> 32;
            low += distance & 0xffff_ffff;
        }
        (i128::from(high) << 32) + i128::from(low) - ((values.len() as i128) << 63)
    }
}

impl Total for u64 {
    fn total(values: &[Self]) -> i128 {
        values.iter().map(|value| i128::from(*value)).sum()
    }
}

fn sum_floats(sums: &mut [Option<CompensatedSum>], rows: &Rows<'_>) {
    match rows.cells {
        Column::Singles(singles, valid) => sum_floats_of(sums, singles, valid, rows.stretches),
        Column::Doubles(doubles, valid) => sum_floats_of(sums, doubles, valid, rows.stretches),
        _ => {}
    }
}

fn sum_floats_of<T: Copy + Into<f64>>(
    sums: &mut [Option<CompensatedSum>],
    all: &[T],
    valid: Option<&BooleanBuffer>,
    stretches: &[Stretch],
) {
    for stretch in stretches {
        let sum = &mut sums[stretch.group as usize];
        match valid {
            None => sum.get_or_insert_default().merge(float_total(&all[stretch.rows()])),
            Some(valid) => {
                for row in stretch.rows().filter(|row| valid.value(*row)) {
                    sum.get_or_insert_default().add(all[row].into());
                }
            }
        }
    }
}

/// Computes a compensated sum in several lanes. Knuth's two-sum needs no branch, because it captures the rounding error
/// whichever term is larger.
fn float_total<T: Copy + Into<f64>>(values: &[T]) -> CompensatedSum {
    let mut total = CompensatedSum::default();
    let (whole, rest) = values.as_chunks::<LANES>();
    if !whole.is_empty() {
        let (mut sums, mut lost) = ([0.0_f64; LANES], [0.0_f64; LANES]);
        for part in whole {
            for lane in 0..LANES {
                let value: f64 = part[lane].into();
                let sum = sums[lane] + value;
                let taken = sum - sums[lane];
                lost[lane] += (sums[lane] - (sum - taken)) + (value - taken);
                sums[lane] = sum;
            }
        }
        for lane in 0..LANES {
            total.merge(CompensatedSum { sum: sums[lane], compensation: lost[lane] });
        }
    }
    rest.iter().for_each(|value| total.add((*value).into()));
    if total.sum.is_finite() && total.compensation.is_finite() {
        return total;
    }
    // Infinities and NaN break the lanes, so add the values one by one.
    let mut total = CompensatedSum::default();
    values.iter().for_each(|value| total.add((*value).into()));
    total
}

fn choose(best: &mut Kept, max: bool, rows: &Rows<'_>) {
    let stretches = rows.stretches;
    match (best, rows.cells) {
        (Kept::Longs(best), Column::Longs(longs, valid)) => choose_of(best, max, longs, valid, stretches),
        (Kept::Doubles(best), Column::Singles(singles, valid)) => choose_of(best, max, singles, valid, stretches),
        (Kept::Doubles(best), Column::Doubles(doubles, valid)) => choose_of(best, max, doubles, valid, stretches),
        // BIGINT UNSIGNED.
        (best, Column::Array(cells)) => {
            let counts = natives::<u64>(cells);
            for stretch in stretches {
                let some = stretch.rows().filter(|row| rows.cells.has(*row)).map(|row| counts[row]);
                let found = if max { some.max() } else { some.min() };
                found.into_iter().for_each(|found| best.improve(stretch.group as usize, &Value::UInt(found), max));
            }
        }
        _ => {}
    }
}

fn choose_of<T: Extreme>(
    best: &mut [Option<T::Wide>],
    max: bool,
    all: &[T],
    valid: Option<&BooleanBuffer>,
    stretches: &[Stretch],
) {
    for stretch in stretches {
        let found = match valid {
            None => T::extreme(&all[stretch.rows()], max),
            Some(valid) => {
                let some: Vec<T> = stretch.rows().filter(|row| valid.value(*row)).map(|row| all[row]).collect();
                T::extreme(&some, max)
            }
        };
        if let Some(found) = found {
            improve(&mut best[stretch.group as usize], found.into(), max);
        }
    }
}

/// Numbers whose minimum or maximum can be computed over a slice.
trait Extreme: Copy + Into<Self::Wide> {
    /// The type in which the result is stored.
    type Wide: Ordered;
    fn extreme(values: &[Self], max: bool) -> Option<Self>;
}

impl Extreme for i64 {
    type Wide = Self;
    fn extreme(values: &[Self], max: bool) -> Option<Self> {
        if max { values.iter().copied().max() } else { values.iter().copied().min() }
    }
}

macro_rules! float_extreme {
    ($($float:ty),*) => {
        $(impl Extreme for $float {
            type Wide = f64;
            fn extreme(values: &[Self], max: bool) -> Option<Self> {
                values.first()?;
                // `max` and `min` ignore NaN, but SQL treats it as greater than every number.
                let nan = values.iter().fold(false, |nan, value| nan | value.is_nan());
                let found = if max {
                    values.iter().copied().fold(<$float>::NAN, <$float>::max)
                } else {
                    values.iter().copied().fold(<$float>::NAN, <$float>::min)
                };
                Some(if max && nan { <$float>::NAN } else { found })
            }
        })*
    };
}
float_extreme!(f32, f64);

fn pick(picks: &mut Picks, function: Function, data_type: DataType, rows: &Rows<'_>) {
    let keeps_null = function == Function::LastRow;
    let has = |row: &usize| keeps_null || rows.cells.has(*row);
    for stretch in rows.stretches {
        let found = match function {
            Function::First => stretch.rows().find(has),
            _ => stretch.rows().rev().find(has),
        };
        if let Some(row) = found
            && picks.prefer(stretch.group as usize, function, rows.keys[row])
        {
            picks.cells.put(stretch.group as usize, rows.cells, row, data_type);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_of_whole_numbers_do_not_wrap() {
        assert_eq!(i64::total(&[i64::MAX; 5]), 5 * i128::from(i64::MAX));
        assert_eq!(i64::total(&[i64::MIN; 5]), 5 * i128::from(i64::MIN));
        assert_eq!(i64::total(&[-1, 1, -7]), -7);
        assert_eq!(u64::total(&[u64::MAX, u64::MAX]), 2 * i128::from(u64::MAX));
    }

    #[test]
    fn lanes_lose_nothing() {
        let mut values: Vec<f64> = (0..1001).map(|n| f64::from(n) * 0.1).collect();
        values.extend([1e100, 1.0, -1e100]);
        let mut one_by_one = CompensatedSum::default();
        values.iter().for_each(|value| one_by_one.add(*value));
        assert_eq!(float_total(&values).value(), one_by_one.value());
        assert!((float_total(&values).value() - 50051.0).abs() < 1e-9);
        assert_eq!(float_total(&[f64::INFINITY; 20]).value(), f64::INFINITY);
        assert!(float_total(&[f64::INFINITY, f64::NEG_INFINITY, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0]).value().is_nan());
    }

    #[test]
    fn nan_is_greater_than_every_number() {
        assert_eq!(f64::extreme(&[1.0, f64::NAN, -3.0], false), Some(-3.0));
        assert!(f64::extreme(&[1.0, f64::NAN, -3.0], true).is_some_and(f64::is_nan));
        assert_eq!(f64::extreme(&[f64::NEG_INFINITY], true), Some(f64::NEG_INFINITY));
        assert!(f32::extreme(&[f32::NAN], false).is_some_and(f32::is_nan));
    }
}
