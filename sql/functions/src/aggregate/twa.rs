//! `twa(value, key)`, the time-weighted average: the area under the straight lines between points, divided by the time
//! they span.
//!
//! All points are kept until the input ends, because partitions deliver them in any order. The average of a single
//! point is its value. With INTERVAL, the lines extend to the boundaries of the window: `__twa_points(value, key)`
//! collects the points of one window, and `__twa(points, start, end) OVER (…)` takes the preceding and the following
//! row from the neighboring windows.
//!
//! LEASTSQUARES and IRATE collect points in the same way. IRATE keeps only the most recent ones.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array, ListArray};
use datafusion::arrow::buffer::{OffsetBuffer, ScalarBuffer};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type};
use datafusion::common::Result;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use model::error;

use super::keyed_points::KeyedPoints;
use super::{SingleGroup, passes_filter, take_emitted};
use crate::floats;
use sql_context::error::to_datafusion;

/// The number of (timestamp, value) points at which IRATE trims a group to its newest three. This bounds memory without
/// sorting after every row.
const RECENT_MAX: usize = 32;

/// Returns `twa` and the aggregates that collect points for TWA, LEASTSQUARES and IRATE.
#[must_use]
pub fn all() -> Vec<AggregateUDF> {
    let udf = |name| AggregateUDF::from(Twa { name, signature: Signature::any(2, Volatility::Immutable) });
    ["twa", "__twa_points", "__leastsquares_points", "__irate_points"].map(udf).into()
}

/// An aggregate function that collects the points of a time series.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Twa {
    /// The SQL function name. `twa` returns the average. The other functions return the collected points as a flat list
    /// of integers: each timestamp is followed by the bit pattern of its `f64` value.
    name: &'static str,
    signature: Signature,
}

impl Twa {
    /// Returns whether the function ignores the distances between the times.
    pub(super) fn uses_only_order(&self) -> bool {
        self.name == "__leastsquares_points"
    }

    pub(super) fn new_accumulator(&self) -> PointsAccumulator {
        let function = self.name.trim_start_matches('_').trim_end_matches("_points");
        PointsAccumulator { function, returns_points: self.name != "twa", ..PointsAccumulator::default() }
    }
}

fn list_type(data_type: DataType) -> DataType {
    DataType::List(Arc::new(Field::new("item", data_type, true)))
}

/// Returns whether a composite row key takes the place of the time.
fn has_row_key(arguments: &[FieldRef]) -> bool {
    *arguments[1].data_type() == DataType::Binary
}

impl AggregateUDFImpl for Twa {
    fn name(&self) -> &'static str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        let PointsAccumulator { function, returns_points: give, .. } = self.new_accumulator();
        if args[0].is_numeric() && matches!(args[1], DataType::Timestamp(..) | DataType::Binary) {
            return Ok(if give { list_type(DataType::Int64) } else { DataType::Float64 });
        }
        Err(to_datafusion(error!(UndefinedFunction, "{function} requires a numeric argument and a timestamp column")))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let field = |name: &str, element_type| {
            Arc::new(Field::new(format_state_name(args.name, name), list_type(element_type), true))
        };
        let key = if has_row_key(args.input_fields) { DataType::Binary } else { DataType::Int64 };
        Ok(vec![field("keys", key), field("values", DataType::Float64)])
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if has_row_key(args.expr_fields) {
            return Ok(Box::new(KeyedPoints::new(self.clone())));
        }
        Ok(Box::new(SingleGroup(self.new_accumulator())))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        !has_row_key(args.expr_fields)
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(self.new_accumulator()))
    }
}

/// The key (timestamp) and the value of one row.
type Point = (i64, f64);

/// An accumulator that collects the points of each group.
#[derive(Debug, Default)]
pub(super) struct PointsAccumulator {
    /// The name of the function that the user called.
    function: &'static str,
    /// Whether the result is the list of points instead of their average.
    returns_points: bool,
    groups: Vec<Vec<Point>>,
    point_count: usize,
}

/// Sorts (timestamp, value) points by time. If `function` is IRATE, keeps only the newest three.
///
/// Fails if two points have the same timestamp. LEASTSQUARES allows this if they also have the same value.
fn sort_points(function: &str, mut points: Vec<Point>) -> Result<Vec<Point>> {
    points.sort_unstable_by_key(|point| point.0);
    if function == "irate" {
        // IRATE uses two points. The third is kept to detect a duplicate of the second one's timestamp.
        points.drain(..points.len().saturating_sub(3));
    }
    // LEASTSQUARES uses only the order of the values, so duplicate timestamps with equal values are harmless.
    if points.windows(2).any(|pair| pair[0].0 == pair[1].0 && (function != "leastsquares" || pair[0].1 != pair[1].1)) {
        return Err(to_datafusion(duplicate_timestamp(function)));
    }
    Ok(points)
}

/// Returns the error for two rows with the same timestamp. Such rows have no order, so a function of consecutive rows
/// is undefined.
pub(crate) fn duplicate_timestamp(function: &str) -> model::Error {
    error!(CardinalityViolation, "{function} cannot be computed over rows with duplicate timestamps")
        .with_hint("use PARTITION BY tbname to process each table as a separate time series")
}

/// Returns the area under the lines between `points`, divided by the time they span.
fn average(points: &[Point]) -> Option<f64> {
    let first = points.first()?;
    let last = points.last()?;
    if first.0 == last.0 {
        return Some(first.1);
    }
    let area = |pair: &[Point]| (pair[1].0 - pair[0].0) as f64 * (pair[0].1 + pair[1].1) / 2.0;
    Some(points.windows(2).map(area).sum::<f64>() / (last.0 - first.0) as f64)
}

/// Returns the point at `key` on the straight line from `from` to `to`.
fn interpolate(from: Point, to: Point, key: i64) -> Point {
    let part = (key - from.0) as f64 / (to.0 - from.0) as f64;
    (key, from.1 + (to.1 - from.1) * part)
}

/// Returns the time-weighted average of each INTERVAL window, or `None` for an empty one. `windows` holds the
/// (timestamp, value) points of each window, ordered by window start. `spans` holds each window's time range, with both
/// ends included.
///
/// The value at a window's boundary is interpolated from the nearest point outside the window. Windows may overlap, so
/// that point is searched for in all earlier or all later windows, not only in the adjacent one.
pub(crate) fn window_averages(windows: &[Vec<Point>], spans: &[(i64, i64)]) -> Vec<Option<f64>> {
    let window_average = |at: usize| {
        let (start, last) = spans[at];
        let window_points = &windows[at];
        let first = *window_points.first()?;
        let end = *window_points.last()?;
        let before = windows[..at].iter().rev().find(|points| points.first().is_some_and(|point| point.0 < start));
        let before = before.and_then(|points| points.iter().rev().find(|point| point.0 < start));
        let after = windows[at + 1..].iter().find(|points| points.last().is_some_and(|point| point.0 > last));
        let after = after.and_then(|points| points.iter().find(|point| point.0 > last));
        let mut points = Vec::with_capacity(window_points.len() + 2);
        points.extend(before.filter(|_| first.0 > start).map(|before| interpolate(*before, first, start)));
        points.extend(window_points);
        points.extend(after.filter(|_| end.0 < last).map(|after| interpolate(end, *after, last)));
        average(&points)
    };
    (0..windows.len()).map(window_average).collect()
}

/// Decodes the points in a result of `__twa_points`.
pub(crate) fn decode_points(list: &ArrayRef) -> Vec<Point> {
    let pairs = list.as_primitive::<Int64Type>().values();
    pairs.as_chunks().0.iter().map(|&[time, bits]| (time, f64::from_bits(bits.cast_unsigned()))).collect()
}

fn encode_points(function: &str, groups: Vec<Vec<Point>>) -> Result<ArrayRef> {
    let mut ends = vec![0_i32];
    let mut flat: Vec<i64> = Vec::new();
    for group in groups {
        flat.extend(
            sort_points(function, group)?.into_iter().flat_map(|(key, value)| [key, value.to_bits().cast_signed()]),
        );
        let end = i32::try_from(flat.len());
        ends.push(end.map_err(|_| to_datafusion(error!(OutOfMemory, "too many rows to compute {function}")))?);
    }
    let field = Arc::new(Field::new("item", DataType::Int64, true));
    let offsets = OffsetBuffer::new(ScalarBuffer::from(ends));
    Ok(Arc::new(ListArray::try_new(field, offsets, Arc::new(Int64Array::from(flat)), None)?))
}

fn encode_state(function: &str, groups: &[Vec<Point>]) -> Result<Vec<ArrayRef>> {
    let mut ends = vec![0_i32];
    let mut length = 0_usize;
    for group in groups {
        length += group.len();
        let end = i32::try_from(length)
            .map_err(|_| to_datafusion(error!(OutOfMemory, "too many rows to compute {function}")))?;
        ends.push(end);
    }
    let offsets = OffsetBuffer::new(ScalarBuffer::from(ends));
    let keys: Int64Array = groups.iter().flatten().map(|point| Some(point.0)).collect();
    let values: Float64Array = groups.iter().flatten().map(|point| Some(point.1)).collect();
    let list = |values: ArrayRef| {
        let field = Arc::new(Field::new("item", values.data_type().clone(), true));
        ListArray::try_new(field, offsets.clone(), values, None)
    };
    Ok(vec![Arc::new(list(Arc::new(keys))?), Arc::new(list(Arc::new(values))?)])
}

impl GroupsAccumulator for PointsAccumulator {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.groups.resize(total, Vec::new());
        let numbers = floats::cast_nearest(&values[0], &DataType::Float64)?;
        let numbers = numbers.as_primitive::<Float64Type>();
        let keys = cast(&values[1], &DataType::Int64)?;
        let keys = keys.as_primitive::<Int64Type>();
        for (row, group) in groups.iter().enumerate() {
            if numbers.is_valid(row) && keys.is_valid(row) && passes_filter(filter, row) {
                let points = &mut self.groups[*group];
                points.push((keys.value(row), numbers.value(row)));
                self.point_count += 1;
                if points.len() == RECENT_MAX && self.function == "irate" {
                    points.sort_unstable_by_key(|point| point.0);
                    self.point_count -= points.drain(..RECENT_MAX - 3).len();
                }
            }
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.groups.resize(total, Vec::new());
        let keys = states[0].as_list::<i32>();
        let values = states[1].as_list::<i32>();
        for (row, group) in groups.iter().enumerate() {
            if keys.is_null(row) {
                continue;
            }
            let keys = keys.value(row);
            let values = values.value(row);
            let keys = keys.as_primitive::<Int64Type>().values().iter().copied();
            let values = values.as_primitive::<Float64Type>().values().iter().copied();
            let before = self.groups[*group].len();
            self.groups[*group].extend(keys.zip(values));
            self.point_count += self.groups[*group].len() - before;
        }
        Ok(())
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let groups = take_emitted(&mut self.groups, emit);
        self.point_count -= groups.iter().map(Vec::len).sum::<usize>();
        if self.returns_points {
            return encode_points(self.function, groups);
        }
        let values = groups.into_iter().map(|group| Ok(average(&sort_points(self.function, group)?)));
        Ok(Arc::new(values.collect::<Result<Float64Array>>()?))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        let groups = take_emitted(&mut self.groups, emit);
        self.point_count -= groups.iter().map(Vec::len).sum::<usize>();
        encode_state(self.function, &groups)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let rows = values[0].len();
        let mut points = Self::default();
        let groups: Vec<usize> = (0..rows).collect();
        points.update_batch(values, &groups, filter, rows)?;
        encode_state(self.function, &points.groups)
    }

    fn size(&self) -> usize {
        self.point_count * 16 + self.groups.capacity() * 24
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_close(got: &[Option<f64>], expected: &[f64]) {
        let near = |(got, expected): (&Option<f64>, &f64)| got.is_some_and(|got| (got - expected).abs() < 1e-9);
        assert!(got.len() == expected.len() && got.iter().zip(expected).all(near), "{got:?} {expected:?}");
    }

    /// For the line y = t, the average of a window is the value at its middle, regardless of where the rows are.
    #[test]
    fn windows_of_a_straight_line() {
        let points = |keys: &[i64]| keys.iter().map(|key| (*key, *key as f64)).collect::<Vec<_>>();
        let windows = [points(&[2, 7]), points(&[13]), points(&[40, 41])];
        assert_close(&window_averages(&windows, &[(0, 9), (10, 19), (40, 49)]), &[5.5, 14.5, 40.5]);
        // With overlapping windows, the neighboring points may lie beyond the adjacent windows.
        let windows = [points(&[2, 7]), points(&[7, 13]), points(&[13])];
        assert_close(&window_averages(&windows, &[(0, 9), (5, 14), (10, 19)]), &[5.5, 9.0, 11.5]);
    }

    #[test]
    fn single_point_average_is_its_value() {
        assert_close(&window_averages(&[vec![(3, 8.0)]], &[(0, 9)]), &[8.0]);
        assert_eq!(window_averages(&[Vec::new()], &[(0, 9)]), vec![None]);
    }
}
