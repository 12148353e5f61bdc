//! Linear interpolation, for FILL, INTERP and `interpolate`.

use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, Float64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Float64Type, i256};
use datafusion::common::Result;

use sql_context::memory::query_context::check_cancelled;
use sql_functions::pg::numeric;
use sql_functions::to_numbers;
use syntax::pgvalue::numeric::NumericShape;

/// A point on the line between the values of two rows.
#[derive(Clone, Copy)]
pub(super) struct LinePoint {
    pub(super) rows: [usize; 2],
    /// The time from the first row to the point.
    pub(super) elapsed: u64,
    /// The time from the first row to the second.
    pub(super) span: u64,
}

impl LinePoint {
    /// Returns the point at `times[at]`, between `rows` at `times[from]` and `times[to]`.
    pub(super) fn new(rows: [usize; 2], times: &[i64], [from, at, to]: [usize; 3]) -> Self {
        Self { rows, elapsed: times[at].abs_diff(times[from]), span: times[to].abs_diff(times[from]) }
    }
}

/// The feature that interpolates. `Gapfill` rounds integers, and the others truncate them.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rounding {
    Fill,
    Interp,
    Gapfill,
}

/// Collects one item for each row of a filled partition, which can have millions, unless the query ends meanwhile.
pub(super) fn collect_rows<T, C: FromIterator<T>>(items: impl Iterator<Item = T>) -> Result<C> {
    const CHECK_ROWS: usize = 8192;
    let unfinished = items.enumerate().take_while(|(row, _)| row % CHECK_ROWS != 0 || check_cancelled().is_ok());
    let rows = unfinished.map(|(_, item)| item).collect();
    check_cancelled().map(|()| rows)
}

/// Returns the value at each point, in the type of `values`. It is NULL unless both rows have a value.
pub(super) fn interpolate(values: &ArrayRef, points: Vec<Option<LinePoint>>, rounding: Rounding) -> Result<ArrayRef> {
    let data_type = values.data_type();
    let points =
        points.into_iter().map(|point| point.filter(|point| point.rows.iter().all(|row| values.is_valid(*row))));
    // A double cannot hold every bigint.
    if data_type.is_integer() {
        let integers = cast(values, &DataType::Decimal128(38, 0))?;
        let compute = |point: LinePoint| {
            let [from, to] = point.rows.map(|row| integers.as_primitive::<Decimal128Type>().value(row));
            let elapsed = i128::from(point.elapsed);
            let span = i128::from(point.span);
            let total = from.checked_mul(span - elapsed)?.checked_add(to.checked_mul(elapsed)?)?;
            (total + if rounding == Rounding::Gapfill { total.signum() * (span / 2) } else { 0 }).checked_div(span)
        };
        let results: Decimal128Array = collect_rows(points.map(|point| point.and_then(compute)))?;
        return Ok(cast(&results.with_precision_and_scale(38, 0)?, data_type)?);
    }
    if let Some(shape) = NumericShape::from_arrow(data_type) {
        return interpolate_numerics(values, shape, points);
    }
    let doubles = to_numbers::<Float64Type>(values)?;
    let compute = |point: LinePoint| {
        let [from, to] = point.rows.map(|row| doubles.value(row));
        let elapsed = point.elapsed as f64;
        let span = point.span as f64;
        match rounding {
            _ if *data_type == DataType::Boolean => from.min(to),
            Rounding::Fill => from + (to - from) * (elapsed / span),
            Rounding::Interp | Rounding::Gapfill => from + (to - from) * elapsed / span,
        }
    };
    let results: Float64Array = collect_rows(points.map(|point| point.map(compute)))?;
    Ok(cast(&results, data_type)?)
}

/// Rounds each value as the quotient of two numerics would be.
fn interpolate_numerics(
    values: &ArrayRef,
    shape: NumericShape,
    points: impl Iterator<Item = Option<LinePoint>>,
) -> Result<ArrayRef> {
    let digits = numeric::to_unscaled(values)?;
    let compute = |point: LinePoint| {
        let [from, to] = point.rows.map(|row| digits.value(row));
        let [elapsed, span] = [point.elapsed, point.span].map(|time| i256::from_i128(time.into()));
        let terms = from.checked_mul(span - elapsed).zip(to.checked_mul(elapsed));
        let total = terms.and_then(|(from, to)| from.checked_add(to)).ok_or_else(numeric::overflow)?;
        numeric::quotient((total, shape), (span, NumericShape::fixed(20, 0)), shape)
    };
    let results: Result<Vec<_>> = collect_rows(points.map(|point| point.map(compute).transpose()))?;
    numeric::from_unscaled(results?, values.data_type())
}
