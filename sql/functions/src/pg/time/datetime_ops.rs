//! Arithmetic on dates, times and intervals. The planner substitutes these functions for DataFusion's operators.
//!
//! The months and days of an interval are calendar units. When they are added to a timestamp with time zone, they are
//! counted in the session's time zone; only the time part is an absolute duration.
//!
//! Start reading at [`resolve_operation`], which determines what an operator means for given operand types.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Date32Array, Int32Array, Int64Array, IntervalMonthDayNanoArray};
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Date32Type, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit,
    TimeUnit,
};
use chrono::{DateTime, Months, NaiveDateTime};
use datafusion::common::{Result, exec_err, plan_err};
use datafusion::config::ConfigOptions;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::TypeSignature;
use datafusion::logical_expr::{
    ColumnarValue, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::error;

use super::infinity;
use super::{is_infinite, per_second, to_local, to_utc};
use crate::floats;
use crate::invoke_on_arrays;
use crate::pg::batch_function::{BatchFunction, plain_field};
use crate::pg::scalar::zone;
use sql_context::error::to_datafusion;
use syntax::pgvalue::{TimeZone, unit_nanos};

pub(crate) const DAY_NS: i64 = 86_400_000_000_000;
pub(crate) const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

/// The meaning of `+`, `-`, `*` or `/` for a given pair of date, time, interval or number operands. Each operation
/// expects its operands in one order, so `interval + date` is evaluated as `date + interval`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DatetimeOperation {
    /// Adds an interval to a timestamp or date. A date becomes a timestamp.
    AddInterval,
    /// Adds a number of days to a date.
    AddDays,
    /// Subtracts two dates.
    SubtractDates,
    /// Adds a time of day to a date or timestamp.
    AddTime,
    /// Adds an interval to a time of day.
    ShiftTime,
    /// Subtracts two times of day.
    SubtractTimes,
    /// Adds or subtracts two intervals.
    SumIntervals,
    /// Multiplies or divides an interval by a number.
    ScaleInterval,
}

/// Returns the operation that `left operator right` performs, and whether the operands must be swapped for it. Returns
/// `None` if this module does not handle the combination.
fn resolve_operation(left: &DataType, operator: Operator, right: &DataType) -> Option<(DatetimeOperation, bool)> {
    use Operator::{Divide, Minus, Multiply, Plus};
    let moment = |data_type: &DataType| matches!(data_type, DataType::Timestamp(..) | DataType::Date32);
    let length = |data_type: &DataType| matches!(data_type, DataType::Interval(_) | DataType::Duration(_));
    let clock = |data_type: &DataType| matches!(data_type, DataType::Time32(_) | DataType::Time64(_));
    let date = |data_type: &DataType| *data_type == DataType::Date32;
    let straight = |kind| Some((kind, false));
    let swapped = |kind| Some((kind, true));
    match operator {
        Plus | Minus if moment(left) && length(right) => straight(DatetimeOperation::AddInterval),
        Plus if length(left) && moment(right) => swapped(DatetimeOperation::AddInterval),
        Plus | Minus if date(left) && right.is_integer() => straight(DatetimeOperation::AddDays),
        Plus if left.is_integer() && date(right) => swapped(DatetimeOperation::AddDays),
        Minus if date(left) && date(right) => straight(DatetimeOperation::SubtractDates),
        Plus | Minus if moment(left) && clock(right) => straight(DatetimeOperation::AddTime),
        Plus if clock(left) && moment(right) => swapped(DatetimeOperation::AddTime),
        Plus | Minus if clock(left) && length(right) => straight(DatetimeOperation::ShiftTime),
        Plus if length(left) && clock(right) => swapped(DatetimeOperation::ShiftTime),
        Minus if clock(left) && clock(right) => straight(DatetimeOperation::SubtractTimes),
        Plus | Minus if length(left) && length(right) => straight(DatetimeOperation::SumIntervals),
        Multiply | Divide if length(left) && right.is_numeric() => straight(DatetimeOperation::ScaleInterval),
        Multiply if left.is_numeric() && length(right) => swapped(DatetimeOperation::ScaleInterval),
        _ => None,
    }
}

/// An arithmetic operator with at least one date, time or interval operand.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct DatetimeOperator {
    /// The operator that this function implements.
    pub operator: Operator,
    signature: Signature,
}

macro_rules! operators {
    ($($name:ident = $operator:ident)+) => {
        $(static $name: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
            let signature = Signature::any(2, Volatility::Stable);
            Arc::new(ScalarUDF::from(DatetimeOperator { operator: Operator::$operator, signature }))
        });)+

        /// Returns the function that implements `operator` for these types, or `None` if this module does not handle
        /// them.
        pub fn operator(left: &DataType, operator: Operator, right: &DataType) -> Option<&'static Arc<ScalarUDF>> {
            resolve_operation(left, operator, right)?;
            match operator {
                $(Operator::$operator => Some(&$name),)+
                _ => None,
            }
        }
    };
}

operators! {
    PLUS = Plus
    MINUS = Minus
    MULTIPLY = Multiply
    DIVIDE = Divide
}

/// Returns all functions that [`operator`] chooses from.
pub(crate) fn all_operators() -> [&'static Arc<ScalarUDF>; 4] {
    [&PLUS, &MINUS, &MULTIPLY, &DIVIDE]
}

impl DatetimeOperator {
    fn resolve_types(&self, types: &[DataType]) -> Result<(DatetimeOperation, bool, DataType)> {
        let Some((kind, swapped)) = resolve_operation(&types[0], self.operator, &types[1]) else {
            return plan_err!("operator does not exist: {} {} {}", types[0], self.operator, types[1]);
        };
        let first = if swapped { &types[1] } else { &types[0] };
        let to = match (kind, first) {
            (DatetimeOperation::AddInterval | DatetimeOperation::AddTime, DataType::Timestamp(..)) => first.clone(),
            (DatetimeOperation::AddInterval | DatetimeOperation::AddTime, _) => {
                DataType::Timestamp(TimeUnit::Microsecond, None)
            }
            (DatetimeOperation::AddDays, _) => DataType::Date32,
            (DatetimeOperation::SubtractDates, _) => DataType::Int32,
            (DatetimeOperation::ShiftTime, _) => first.clone(),
            (
                DatetimeOperation::SubtractTimes | DatetimeOperation::SumIntervals | DatetimeOperation::ScaleInterval,
                _,
            ) => INTERVAL,
        };
        Ok((kind, swapped, to))
    }
}

impl ScalarUDFImpl for DatetimeOperator {
    fn name(&self) -> &str {
        match self.operator {
            Operator::Plus => "time_add",
            Operator::Minus => "time_subtract",
            Operator::Multiply => "interval_multiply",
            _ => "interval_divide",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(self.resolve_types(types)?.2)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let types: Vec<DataType> = args.arg_fields.iter().map(|field| field.data_type().clone()).collect();
        let (kind, swapped, to) = self.resolve_types(&types)?;
        let back = self.operator == Operator::Minus;
        invoke_on_arrays(&args, |arrays, _| {
            let (left, right) = if swapped { (&arrays[1], &arrays[0]) } else { (&arrays[0], &arrays[1]) };
            match kind {
                DatetimeOperation::AddInterval => {
                    shift_timestamps(left, &to_intervals(right)?, back, &to, &args.config_options)
                }
                DatetimeOperation::AddTime => {
                    shift_timestamps(left, &times_to_intervals(right)?, back, &to, &args.config_options)
                }
                DatetimeOperation::AddDays => shift_days(left, right, back),
                DatetimeOperation::SubtractDates => subtract_dates(left, right),
                DatetimeOperation::ShiftTime => shift_times(left, &to_intervals(right)?, back, &to),
                DatetimeOperation::SubtractTimes => {
                    sum_intervals(&times_to_intervals(left)?, &times_to_intervals(right)?, true)
                }
                DatetimeOperation::SumIntervals => sum_intervals(&to_intervals(left)?, &to_intervals(right)?, back),
                DatetimeOperation::ScaleInterval => {
                    scale_intervals(&to_intervals(left)?, right, self.operator == Operator::Divide)
                }
            }
        })
    }
}

/// Returns whether [`to_intervals`] accepts values of this type.
pub(crate) fn is_interval_or_time(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_) | DataType::Time32(_) | DataType::Time64(_))
}

/// Converts intervals of any Arrow type, or times of day, to month-day-nanosecond intervals. As in PostgreSQL, the
/// difference of two timestamps is split into days and a time part.
pub(crate) fn to_intervals(array: &ArrayRef) -> Result<IntervalMonthDayNanoArray> {
    if let DataType::Time32(_) | DataType::Time64(_) = array.data_type() {
        return times_to_intervals(array);
    }
    if let DataType::Duration(unit) = array.data_type() {
        let tick_ns = unit_nanos(*unit);
        let per_day = per_second(*unit) * 86_400;
        let days = |ticks: i64| IntervalMonthDayNano::new(0, (ticks / per_day) as i32, ticks % per_day * tick_ns);
        return Ok(cast(array, &DataType::Int64)?.as_primitive::<Int64Type>().unary(days));
    }
    let array = cast(array, &INTERVAL)?;
    Ok(array.as_primitive::<IntervalMonthDayNanoType>().clone())
}

/// Converts times of day to intervals since midnight.
fn times_to_intervals(array: &ArrayRef) -> Result<IntervalMonthDayNanoArray> {
    let nanos = cast(&cast(array, &DataType::Time64(TimeUnit::Nanosecond))?, &DataType::Int64)?;
    Ok(nanos.as_primitive::<Int64Type>().unary(|nanos| IntervalMonthDayNano::new(0, 0, nanos)))
}

/// Returns the error (22008) for a value of the type named `what` that is out of range.
pub(crate) fn out_of_range(what: &str) -> DataFusionError {
    to_datafusion(error!(DatetimeFieldOverflow, "{what} out of range"))
}

/// Calls `compute` for each row in which both arrays are non-NULL, and yields `None` for the other rows.
fn map_pairs<T>(
    left: &dyn Array,
    right: &dyn Array,
    compute: impl FnMut(usize) -> Result<T>,
) -> impl Iterator<Item = Result<Option<T>>> {
    let mut compute = compute;
    let known: Vec<bool> = (0..left.len()).map(|row| left.is_valid(row) && right.is_valid(row)).collect();
    known.into_iter().enumerate().map(move |(row, known)| if known { compute(row).map(Some) } else { Ok(None) })
}

fn shift_timestamps(
    left: &ArrayRef,
    lengths: &IntervalMonthDayNanoArray,
    back: bool,
    to: &DataType,
    options: &ConfigOptions,
) -> Result<ArrayRef> {
    let DataType::Timestamp(unit, zoned) = to else { return exec_err!("expected a timestamp type, but found {to}") };
    let zone = if zoned.is_some() { zone(options)? } else { TimeZone::UTC };
    let ticks = cast(&infinity::cast(left, to)?, &DataType::Int64)?;
    let ticks = ticks.as_primitive::<Int64Type>();
    let per = per_second(*unit);
    let shift = |row: usize| {
        let length = lengths.value(row);
        let length = if back { negate_interval(length)? } else { length };
        add_interval(ticks.value(row), length, zone, per)
    };
    let moved: Result<Int64Array> = map_pairs(ticks, lengths, shift).collect();
    Ok(cast(&moved?, to)?)
}

/// Adds the interval `by` to the timestamp `ticks`, which has `per` units per second (1000 for milliseconds). Months
/// and days are added in the local time of `zone`, and the time part is added as an absolute duration.
pub fn add_interval(ticks: i64, by: IntervalMonthDayNano, zone: TimeZone, per: i64) -> Result<i64> {
    let overflow = || out_of_range("timestamp");
    if is_infinite(ticks) {
        return Ok(ticks);
    }
    let mut ticks = ticks;
    if by.months != 0 || by.days != 0 {
        let local = to_local(zone, ticks, per);
        let seconds = local.div_euclid(per);
        let rest = local.rem_euclid(per);
        let wall = DateTime::from_timestamp(seconds, 0).ok_or_else(overflow)?.naive_utc();
        let wall = add_months(wall, by.months).ok_or_else(overflow)?;
        let wall = wall.checked_add_signed(chrono::Duration::days(by.days.into())).ok_or_else(overflow)?;
        let local = wall.and_utc().timestamp().checked_mul(per).and_then(|ticks| ticks.checked_add(rest));
        ticks = to_utc(zone, local.ok_or_else(overflow)?, per);
    }
    let tick_ns = 1_000_000_000 / per;
    let more = by.nanoseconds.div_euclid(tick_ns);
    // Half a tick rounds up.
    let more = more + i64::from(by.nanoseconds.rem_euclid(tick_ns) * 2 >= tick_ns && tick_ns > 1);
    ticks.checked_add(more).filter(|ticks| !is_infinite(*ticks)).ok_or_else(overflow)
}

/// Adds months to a local time. If the target month is too short, the result is on its last day.
pub(crate) fn add_months(wall: NaiveDateTime, months: i32) -> Option<NaiveDateTime> {
    let by = Months::new(months.unsigned_abs());
    if months >= 0 { wall.checked_add_months(by) } else { wall.checked_sub_months(by) }
}

fn shift_days(dates: &ArrayRef, days: &ArrayRef, back: bool) -> Result<ArrayRef> {
    let dates = dates.as_primitive::<Date32Type>();
    let days = cast(days, &DataType::Int64)?;
    let days = days.as_primitive::<Int64Type>();
    let shift = |row: usize| {
        if infinity::from_date(dates.value(row)).is_some() {
            return Ok(dates.value(row));
        }
        let by = if back { -i128::from(days.value(row)) } else { i128::from(days.value(row)) };
        i32::try_from(i128::from(dates.value(row)) + by).map_err(|_| out_of_range("date"))
    };
    let moved: Result<Date32Array> = map_pairs(dates, days, shift).collect();
    Ok(Arc::new(moved?))
}

fn subtract_dates(left: &ArrayRef, right: &ArrayRef) -> Result<ArrayRef> {
    let left = left.as_primitive::<Date32Type>();
    let right = right.as_primitive::<Date32Type>();
    let subtract = |row: usize| {
        let left = left.value(row);
        let right = right.value(row);
        if infinity::from_date(left).or_else(|| infinity::from_date(right)).is_some() {
            return Err(infinity::subtraction_error("dates"));
        }
        left.checked_sub(right).ok_or_else(|| out_of_range("date"))
    };
    let days: Result<Int32Array> = map_pairs(left, right, subtract).collect();
    Ok(Arc::new(days?))
}

/// Adds an interval to a time of day, wrapping around at midnight. The interval's months and days have no effect.
fn shift_times(left: &ArrayRef, by: &IntervalMonthDayNanoArray, back: bool, to: &DataType) -> Result<ArrayRef> {
    let nanos = cast(&cast(left, &DataType::Time64(TimeUnit::Nanosecond))?, &DataType::Int64)?;
    let nanos = nanos.as_primitive::<Int64Type>();
    let shift = |row: usize| {
        let length = by.value(row).nanoseconds % DAY_NS;
        Ok((nanos.value(row) + if back { -length } else { length }).rem_euclid(DAY_NS))
    };
    let moved: Result<Int64Array> = map_pairs(nanos, by, shift).collect();
    Ok(cast(&cast(&moved?, &DataType::Time64(TimeUnit::Nanosecond))?, to)?)
}

/// Negates an interval. Fails with 22008 on overflow.
pub(crate) fn negate_interval(interval: IntervalMonthDayNano) -> Result<IntervalMonthDayNano> {
    let parts = (interval.months.checked_neg(), interval.days.checked_neg(), interval.nanoseconds.checked_neg());
    let (Some(months), Some(days), Some(nanoseconds)) = parts else { return Err(out_of_range("interval")) };
    Ok(IntervalMonthDayNano::new(months, days, nanoseconds))
}

fn sum_intervals(left: &IntervalMonthDayNanoArray, right: &IntervalMonthDayNanoArray, back: bool) -> Result<ArrayRef> {
    let add = |row: usize| {
        let a = left.value(row);
        let b = right.value(row);
        let b = if back { negate_interval(b)? } else { b };
        let parts =
            (a.months.checked_add(b.months), a.days.checked_add(b.days), a.nanoseconds.checked_add(b.nanoseconds));
        let (Some(months), Some(days), Some(nanoseconds)) = parts else { return Err(out_of_range("interval")) };
        Ok(IntervalMonthDayNano::new(months, days, nanoseconds))
    };
    let sums: Result<IntervalMonthDayNanoArray> = map_pairs(left, right, add).collect();
    Ok(Arc::new(sums?))
}

fn scale_intervals(lengths: &IntervalMonthDayNanoArray, factors: &ArrayRef, divide: bool) -> Result<ArrayRef> {
    let factors = floats::cast_nearest(factors, &DataType::Float64)?;
    let factors = factors.as_primitive::<Float64Type>();
    let multiply = |row: usize| {
        let factor = factors.value(row);
        if divide && factor == 0.0 {
            return Err(to_datafusion(error!(DivisionByZero, "division by zero")));
        }
        scale_interval(lengths.value(row), |part| if divide { part / factor } else { part * factor })
    };
    let scaled: Result<IntervalMonthDayNanoArray> = map_pairs(lengths, factors, multiply).collect();
    Ok(Arc::new(scaled?))
}

/// Scales an interval as PostgreSQL's `interval_mul` does. Fractions of a month or day carry into the smaller fields,
/// at 30 days per month and 24 hours per day. The result is rounded to microseconds.
pub(crate) fn scale_interval(interval: IntervalMonthDayNano, by: impl Fn(f64) -> f64) -> Result<IntervalMonthDayNano> {
    let overflow = || out_of_range("interval");
    let rounded = |seconds: f64| (seconds * 1e6).round() / 1e6;
    let whole = |value: f64| {
        let fits = value.is_finite() && value >= f64::from(i32::MIN) && value <= f64::from(i32::MAX);
        if fits { Ok(value as i32) } else { Err(overflow()) }
    };
    let months = by(f64::from(interval.months));
    let days = by(f64::from(interval.days));
    let month_days = rounded(months.fract() * 30.0);
    let mut seconds = rounded((days.fract() + month_days.fract()) * 86_400.0);
    let mut result_days = whole(days)?.checked_add(month_days as i32).ok_or_else(overflow)?;
    if seconds.abs() >= 86_400.0 {
        result_days = result_days.checked_add((seconds / 86_400.0) as i32).ok_or_else(overflow)?;
        seconds %= 86_400.0;
    }
    let nanos = by(interval.nanoseconds as f64) + seconds * 1e9;
    if !nanos.is_finite() || nanos.abs() >= 9.2e18 {
        return Err(overflow());
    }
    Ok(IntervalMonthDayNano::new(whole(months)?, result_days, (nanos / 1e3).round_ties_even() as i64 * 1000))
}

static NEGATION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let returns = |_: &[_]| plain_field(INTERVAL);
    Arc::new(BatchFunction::immutable("interval_negated", TypeSignature::Any(1), returns, |_, arrays, _, _| {
        let turned: Result<Vec<_>> =
            to_intervals(&arrays[0])?.iter().map(|interval| interval.map(negate_interval).transpose()).collect();
        Ok(Arc::new(IntervalMonthDayNanoArray::from(turned?)))
    }))
});

/// Returns the function that negates an interval.
pub fn negation() -> &'static Arc<ScalarUDF> {
    &NEGATION
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_multiply_as_in_postgres() {
        // PostgreSQL 15: interval '1 month' * 1.5 = 1 mon 15 days; '1 day' * 1.5 = 1 day 12:00; '1 month' / 4 = 7 days
        // 12:00.
        let interval = |months, days, nanos| IntervalMonthDayNano::new(months, days, nanos);
        let by = |length, factor: f64| scale_interval(length, |part| part * factor).expect("it fits");
        assert_eq!(by(interval(1, 0, 0), 1.5), interval(1, 15, 0));
        assert_eq!(by(interval(0, 1, 0), 1.5), interval(0, 1, DAY_NS / 2));
        assert_eq!(by(interval(1, 0, 0), 0.25), interval(0, 7, DAY_NS / 2));
        assert_eq!(by(interval(0, 0, 3_600_000_000_000), -0.5), interval(0, 0, -1_800_000_000_000));
        assert!(scale_interval(interval(i32::MAX, 0, 0), |part| part * 2.0).is_err());
    }

    #[test]
    fn days_are_added_in_local_time() {
        let zone = TimeZone::parse("Europe/Berlin").expect("it is known");
        // 2024-03-30 12:00+01. Daylight saving time starts in the following night.
        let noon = 1_711_796_400_000_000;
        let day = IntervalMonthDayNano::new(0, 1, 0);
        assert_eq!(add_interval(noon, day, zone, 1_000_000).expect("it fits"), noon + 23 * 3_600_000_000);
        let hours = IntervalMonthDayNano::new(0, 0, DAY_NS);
        assert_eq!(add_interval(noon, hours, zone, 1_000_000).expect("it fits"), noon + 24 * 3_600_000_000);
    }

    #[test]
    fn intervals_scale_by_floats() {
        let lengths = IntervalMonthDayNanoArray::from(vec![IntervalMonthDayNano::new(0, 2, 0)]);
        let factors: ArrayRef = Arc::new(arrow::array::Float64Array::from(vec![0.0]));
        assert!(scale_intervals(&lengths, &factors, true).is_err());
    }
}
