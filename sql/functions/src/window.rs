//! The scalar functions into which an INTERVAL clause is lowered. [`IntervalWindows`] does the arithmetic.
//!
//! | function | result |
//! |---|---|
//! | `__window_start(ts, width, offset, sliding, zone)` | the start of the window that contains `ts` |
//! | `__window_starts(…)` | the starts of all windows that contain `ts`, ascending (for SLIDING) |
//! | `__window_end(start, …)` | the first tick after the window |
//! | `__window_ticks(start, …)` | the window's length in ticks |
//! | `__query_start(time, n, bound, …)`, `__query_end(…)` | the first or last tick that satisfies WHERE |
//! | `__query_ticks(first, last)` | the number of ticks from `first` to `last`, inclusive |
//! | `__window_point(ts, width, first, '', zone, last)` | the last INTERP point at or before `ts` |
//! | `__shifted(ts, length)` | `ts` plus the duration `length` |
//! | `__from_ticks(time, ticks)`, `__to_ticks(time, other)` | the second argument, converted in the first's precision |
//!
//! If there is no such point, `__window_point` returns [`BEFORE_FIRST_POINT`].
//!
//! If the offset is a timestamp, the windows are aligned so that one starts at that timestamp.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Int64Array, ListArray, PrimitiveArray};
use datafusion::arrow::buffer::{OffsetBuffer, ScalarBuffer};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, TimeUnit};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use model::{TimeRange, error};

use super::grid::{IntervalWindows, parse_duration_ticks};
use super::pg::time::infinity::check_finite;
use super::to_numbers;
use sql_context::error::to_datafusion;
use syntax::pgvalue::unit_nanos;

/// INTERP groups each row under the last interpolation time at or before it. This sentinel is the group key of the rows
/// that precede the first interpolation time.
pub const BEFORE_FIRST_POINT: i64 = i64::MIN;

/// Identifies an internal time window function, such as `__window_start`. The module documentation lists them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum TimeWindowKind {
    Start,
    Starts,
    End,
    Ticks,
    QueryStart,
    QueryEnd,
    QueryTicks,
    Point,
    Shifted,
    FromTicks,
    ToTicks,
}

/// A scalar function that computes the bounds of time windows or of the query's time range.
#[derive(Debug, PartialEq, Eq, Hash)]
struct TimeWindowFunction {
    kind: TimeWindowKind,
    signature: Signature,
}

/// Returns the internal functions, such as `__window_start`, into which INTERVAL and other time window clauses are
/// rewritten.
#[must_use]
pub fn all() -> Vec<ScalarUDF> {
    let windows = [
        TimeWindowKind::Start,
        TimeWindowKind::Starts,
        TimeWindowKind::End,
        TimeWindowKind::Ticks,
        TimeWindowKind::Point,
        TimeWindowKind::Shifted,
    ];
    let kinds =
        windows.into_iter().chain([TimeWindowKind::QueryStart, TimeWindowKind::QueryEnd, TimeWindowKind::QueryTicks]);
    let udf = |kind| TimeWindowFunction { kind, signature: Signature::variadic_any(Volatility::Immutable) };
    kinds.map(|kind| ScalarUDF::from(udf(kind))).collect()
}

/// Returns an expression that interprets the integer `ticks` as a timestamp of type `time`, in that type's unit since
/// the epoch. A plain cast is not used, because it would assume the precision of the current database.
pub fn from_ticks(ticks: Expr, time: &DataType) -> Expr {
    call_conversion(TimeWindowKind::FromTicks, ticks, time)
}

/// Returns an expression that converts the timestamp `value` to an integer since the epoch, in the unit of the
/// timestamp type `time`. A plain cast is not used, because the result's metadata would still name a PostgreSQL
/// timestamp type.
pub fn to_ticks(value: Expr, time: &DataType) -> Expr {
    call_conversion(TimeWindowKind::ToTicks, value, time)
}

/// Returns the functions of [`from_ticks`] and [`to_ticks`].
pub(crate) fn tick_conversions() -> [ScalarUDF; 2] {
    [TimeWindowKind::FromTicks, TimeWindowKind::ToTicks].map(conversion_function)
}

fn conversion_function(kind: TimeWindowKind) -> ScalarUDF {
    ScalarUDF::from(TimeWindowFunction { kind, signature: Signature::any(2, Volatility::Immutable) })
}

fn call_conversion(kind: TimeWindowKind, value: Expr, time: &DataType) -> Expr {
    conversion_function(kind)
        .call(vec![Expr::Literal(ScalarValue::try_from(time).unwrap_or(ScalarValue::Null), None), value])
}

impl ScalarUDFImpl for TimeWindowFunction {
    fn name(&self) -> &'static str {
        match self.kind {
            TimeWindowKind::Start => "__window_start",
            TimeWindowKind::Starts => "__window_starts",
            TimeWindowKind::End => "__window_end",
            TimeWindowKind::Ticks => "__window_ticks",
            TimeWindowKind::QueryStart => "__query_start",
            TimeWindowKind::QueryEnd => "__query_end",
            TimeWindowKind::QueryTicks => "__query_ticks",
            TimeWindowKind::Point => "__window_point",
            TimeWindowKind::Shifted => "__shifted",
            TimeWindowKind::FromTicks => "__from_ticks",
            TimeWindowKind::ToTicks => "__to_ticks",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        let time = args.first().filter(|first| matches!(first, DataType::Timestamp(..)));
        let time = time.cloned().ok_or_else(|| {
            to_datafusion(error!(DatatypeMismatch, "INTERVAL requires a TIMESTAMP column as the time column"))
        })?;
        Ok(match self.kind {
            TimeWindowKind::Starts => DataType::List(Arc::new(Field::new("item", time, true))),
            TimeWindowKind::Ticks | TimeWindowKind::QueryTicks | TimeWindowKind::ToTicks => DataType::Int64,
            _ => time,
        })
    }

    /// Replaces `__query_start` or `__query_end` with a timestamp literal if the time conditions in WHERE are
    /// constants. An aggregation over windows aligned to that time can then be pushed down to the vgroups.
    fn simplify(&self, args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let literal = |arg: &Expr| arg.as_literal().cloned().map(ColumnarValue::Scalar);
        if matches!(self.kind, TimeWindowKind::QueryStart | TimeWindowKind::QueryEnd)
            && let Some(bounds) = args[1..].iter().map(literal).collect::<Option<Vec<_>>>()
            && let time @ DataType::Timestamp(unit, _) = info.get_data_type(&args[0])?
        {
            let bound = ScalarValue::Int64(query_bound(self.kind == TimeWindowKind::QueryStart, &bounds, unit)?);
            return Ok(ExprSimplifyResult::Simplified(Expr::Literal(bound.cast_to(&time)?, None)));
        }
        Ok(ExprSimplifyResult::Original(args))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let first = args.args[0].to_array(args.number_rows)?;
        let DataType::Timestamp(unit, _) = first.data_type().clone() else {
            return Err(to_datafusion(error!(DatatypeMismatch, "a time window requires a TIMESTAMP column")));
        };

        // These functions do not depend on any windows.
        if matches!(self.kind, TimeWindowKind::QueryStart | TimeWindowKind::QueryEnd) {
            let bound = query_bound(self.kind == TimeWindowKind::QueryStart, &args.args[1..], unit)?;
            let ticks = Int64Array::from(vec![bound; first.len()]);
            return Ok(ColumnarValue::Array(cast(&ticks, first.data_type())?));
        }
        if self.kind == TimeWindowKind::ToTicks {
            check_finite(&args.args[1].to_array(1)?)?;
            return args.args[1].cast_to(first.data_type(), None)?.cast_to(&DataType::Int64, None);
        }
        if self.kind == TimeWindowKind::FromTicks {
            return args.args[1].cast_to(&DataType::Int64, None)?.cast_to(first.data_type(), None);
        }
        if self.kind == TimeWindowKind::QueryTicks {
            let [first, last] =
                [first, args.args[1].to_array(args.number_rows)?].map(|array| cast(&array, &DataType::Int64));
            let first = first?;
            let last = last?;
            let pairs = first.as_primitive::<Int64Type>().iter().zip(last.as_primitive::<Int64Type>());
            let ticks = |(first, last): (Option<i64>, Option<i64>)| last?.checked_sub(first?)?.checked_add(1);
            return Ok(ColumnarValue::Array(Arc::new(pairs.map(ticks).collect::<Int64Array>())));
        }

        // For the others, all arguments after the timestamp are constants.
        let constants = args.args[1..].iter().map(constant_argument).collect::<Result<Vec<_>>>()?;
        let ticks = &to_numbers::<Int64Type>(&first)?;
        if self.kind == TimeWindowKind::Shifted {
            let length = parse_duration_ticks(text_argument(&constants, 0), unit).map_err(to_datafusion)?;
            let shifted: Int64Array = ticks.unary(|tick| tick.saturating_add(length));
            return Ok(ColumnarValue::Array(cast(&shifted, first.data_type())?));
        }

        let windows = parse_windows(&constants, unit).map_err(to_datafusion)?;
        if self.kind == TimeWindowKind::Starts {
            return Ok(ColumnarValue::Array(window_start_lists(ticks, &windows, first.data_type())?));
        }
        let result = self.evaluate(&windows, ticks, interp_range(&constants)).map_err(to_datafusion)?;
        // A window's length is an integer. All other results are timestamps.
        let result = match self.kind {
            TimeWindowKind::Ticks => result,
            _ => cast(&result, first.data_type())?,
        };
        Ok(ColumnarValue::Array(result))
    }
}

impl TimeWindowFunction {
    fn evaluate(&self, windows: &IntervalWindows, ticks: &Int64Array, points: TimeRange) -> model::Result<ArrayRef> {
        let outside =
            || error!(DatetimeFieldOverflow, "cannot compute time window: its bounds are outside the timestamp range");
        // Adjacent rows are usually in the same window, so the last window's bounds are cached.
        let mut known = (i64::MAX, i64::MIN);
        let mut evaluate_tick = |tick: i64| -> Option<i64> {
            match self.kind {
                TimeWindowKind::Point if tick < points.min => Some(BEFORE_FIRST_POINT),
                TimeWindowKind::Start | TimeWindowKind::Point => {
                    let tick = tick.min(points.max);
                    if tick < known.0 || tick >= known.1 {
                        let start = windows.floor(tick)?;
                        known = (start, windows.end(start)?);
                    }
                    Some(known.0)
                }
                TimeWindowKind::End => windows.end(tick),
                _ => windows.end(tick).map(|end| end - tick),
            }
        };
        let values: Vec<Option<i64>> = ticks
            .iter()
            .map(|tick| tick.map(|tick| evaluate_tick(tick).ok_or_else(outside)).transpose())
            .collect::<model::Result<_>>()?;
        Ok(Arc::new(PrimitiveArray::<Int64Type>::from(values)))
    }
}

/// Builds the INTERVAL windows for a call such as `__window_start(ts, width, offset, sliding, zone)`. `constants` holds
/// the arguments after `ts`. If `offset` is a timestamp, one window starts at it.
pub fn parse_windows(constants: &[ScalarValue], unit: TimeUnit) -> model::Result<IntervalWindows> {
    let [width, offset, sliding, zone] = [0, 1, 2, 3].map(|at| text_argument(constants, at));
    let windows = IntervalWindows::parse(width, offset, sliding, zone, unit)?;
    let Some(anchor) = tick_argument(constants, 1) else { return Ok(windows) };
    windows.align_to(anchor)
}

/// Returns the time range of an INTERP query's `RANGE(first, last)` clause. `constants` holds the arguments of a
/// `__window_point` call, without the first. For a call of another function, such as `__window_start`, returns an
/// unbounded range.
pub fn interp_range(constants: &[ScalarValue]) -> TimeRange {
    tick_argument(constants, 1)
        .zip(tick_argument(constants, 4))
        .map_or(TimeRange::ALL, |(min, max)| TimeRange { min, max })
}

fn text_argument(constants: &[ScalarValue], at: usize) -> &str {
    constants.get(at).and_then(|value| value.try_as_str()?).unwrap_or_default()
}

fn tick_argument(constants: &[ScalarValue], at: usize) -> Option<i64> {
    match constants.get(at)? {
        ScalarValue::TimestampSecond(tick, _)
        | ScalarValue::TimestampMillisecond(tick, _)
        | ScalarValue::TimestampMicrosecond(tick, _)
        | ScalarValue::TimestampNanosecond(tick, _) => *tick,
        _ => None,
    }
}

/// Returns the value of an argument that is the same in every row.
fn constant_argument(value: &ColumnarValue) -> Result<ScalarValue> {
    match value {
        ColumnarValue::Scalar(value) => Ok(value.clone()),
        ColumnarValue::Array(array) if !array.is_empty() => ScalarValue::try_from_array(array, 0),
        ColumnarValue::Array(_) => Ok(ScalarValue::Null),
    }
}

fn window_start_lists(ticks: &Int64Array, windows: &IntervalWindows, time: &DataType) -> Result<ArrayRef> {
    let mut starts = Vec::with_capacity(ticks.len());
    let mut ends: Vec<i32> = vec![0];
    for tick in ticks {
        if let Some(tick) = tick {
            windows.starts_containing(tick, &mut starts).map_err(to_datafusion)?;
        }
        let end = i32::try_from(starts.len());
        ends.push(end.map_err(|_| {
            to_datafusion(error!(
                ConfigurationLimitExceeded,
                "INTERVAL produces too many overlapping windows; use a longer SLIDING step"
            ))
        })?);
    }
    let values = cast(&Int64Array::from(starts), time)?;
    let field = Arc::new(Field::new("item", time.clone(), true));
    let offsets = OffsetBuffer::new(ScalarBuffer::from(ends));
    Ok(Arc::new(ListArray::try_new(field, offsets, values, None)?))
}

/// Returns the earliest timestamp that WHERE allows, in `unit`, or the latest if `lower` is false. Returns `None` if
/// there is no such bound.
///
/// `args` holds a pair (adjustment, time) for each condition. Their sum is an inclusive bound: `ts > t` means
/// `ts >= t + 1`, and is passed as (1, t).
fn query_bound(lower: bool, args: &[ColumnarValue], unit: TimeUnit) -> Result<Option<i64>> {
    let tick = i128::from(unit_nanos(unit));
    let mut tightest: Option<i64> = None;
    for [correction, value] in args.as_chunks().0 {
        let correction = constant_argument(correction)?;
        let value = constant_argument(value)?;
        let correction = correction.cast_to(&DataType::Int64)?;
        let ScalarValue::Int64(Some(correction)) = correction else { continue };
        let number = value.cast_to(&DataType::Int64);
        let nanos = match (value.data_type(), &number) {
            (DataType::Timestamp(unit, _), Ok(ScalarValue::Int64(Some(ticks)))) => {
                Some(i128::from(*ticks) * i128::from(unit_nanos(unit)))
            }
            _ => None,
        };
        let ticks = match (nanos, number) {
            // A bound between two ticks is rounded inward, so it needs no correction.
            (Some(nanos), _) if nanos.rem_euclid(tick) != 0 => {
                let below = nanos.div_euclid(tick);
                i64::try_from(if lower { below + 1 } else { below }).ok()
            }
            (Some(nanos), _) => i64::try_from(nanos / tick).ok().and_then(|ticks| ticks.checked_add(correction)),
            (None, Ok(ScalarValue::Int64(Some(ticks)))) => ticks.checked_add(correction),
            _ => None,
        };
        let Some(ticks) = ticks else { continue };
        tightest = Some(match tightest {
            None => ticks,
            Some(known) if lower => known.max(ticks),
            Some(known) => known.min(ticks),
        });
    }
    Ok(tightest)
}
