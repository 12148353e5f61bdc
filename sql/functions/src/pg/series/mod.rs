//! `generate_series` for integers, numerics, doubles and timestamps. The function returns a list, which
//! `sql_query::compat` unnests.
//!
//! Timestamps advance as in PostgreSQL: each step is added to the previous value, and months and days are counted in
//! the session's time zone.

pub(crate) mod series_table;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arrow::array::{
    Array, ArrayRef, AsArray, Decimal128Array, Float64Array, Int32Array, Int64Array, ListArray, new_empty_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Field, FieldRef, Float64Type, Int64Type, IntervalMonthDayNano,
    IntervalMonthDayNanoType, IntervalUnit, TimeUnit,
};
use chrono::{Months, TimeDelta};
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;
use model::time::DAY_SECONDS;
use model::types::interval::length_nanos;

use super::batch_function::BatchFunction;
use super::casts::text::value_settings;
use super::scalar::Call;
use super::time::{is_infinite, to_datetime, to_local, to_utc};
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;
use syntax::pgtype::PgType;
use syntax::pgvalue::{TimeZone, decode};

/// The lowest and highest value of [`VALUES_MAX`], the limit on the length of a `generate_series` result. Within this
/// range, the limit depends on the available memory.
const VALUES_MAX_RANGE: (usize, usize) = (100_000, 50_000_000);
/// The number of values generated between checks for query cancellation.
const CANCEL_CHECK_ROWS: usize = 1024;
/// The estimated bytes of memory per value of a `generate_series` result, including later copies. Converts the memory
/// limit into a limit on the number of values.
const VALUE_BYTES: usize = 64;

/// The limit on the number of values per call, set by [`set_memory_limit`]. It is process-wide, because a call that is
/// folded to a constant during planning has no access to a query's memory pool.
static VALUES_MAX: AtomicUsize = AtomicUsize::new(VALUES_MAX_RANGE.1);

/// Limits the size of a generated list to about half of `memory_bytes`, the memory available to queries.
pub fn set_memory_limit(memory_bytes: usize) {
    VALUES_MAX.store((memory_bytes / 2 / VALUE_BYTES).clamp(VALUES_MAX_RANGE.0, VALUES_MAX_RANGE.1), Ordering::Relaxed);
}

fn values_max() -> usize {
    VALUES_MAX.load(Ordering::Relaxed)
}

/// Returns the function `pg_series`, which returns the values of `generate_series` as one list.
pub(super) fn functions() -> Vec<ScalarUDF> {
    vec![BatchFunction::udf("pg_series", series_type, generate_series)]
}

fn unsupported_arguments(fields: &[FieldRef]) -> datafusion::common::DataFusionError {
    let types: Vec<&str> = fields.iter().map(|field| PgType::from_field(field).name).collect();
    to_datafusion(error!(UndefinedFunction, "function generate_series({}) does not exist", types.join(", ")).with_hint(
        "Pass two integers, numerics or timestamps, followed by a step. For timestamps, the step is \
                 required and must be an interval.",
    ))
}

fn is_text(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Utf8 | DataType::Utf8View | DataType::LargeUtf8 | DataType::Null)
}

/// Returns the element type of the series, or `None` if the argument types are not supported.
fn element_type(fields: &[FieldRef]) -> Option<DataType> {
    if !matches!(fields.len(), 2 | 3) {
        return None;
    }
    let types: Vec<&DataType> = fields.iter().map(|field| field.data_type()).collect();
    let bounds = &types[..2];
    if bounds.iter().any(|data_type| data_type.is_temporal()) || matches!(types.get(2), Some(DataType::Interval(_))) {
        return timestamp_element_type(bounds, types.get(2).copied());
    }
    let known: Vec<&DataType> = types.into_iter().filter(|data_type| !is_text(data_type)).collect();
    let all_known = |test: fn(&DataType) -> bool| !known.is_empty() && known.iter().all(|data_type| test(data_type));
    if all_known(|data_type| matches!(data_type, DataType::Int8 | DataType::Int16 | DataType::Int32)) {
        Some(DataType::Int32)
    } else if all_known(DataType::is_integer) {
        Some(DataType::Int64)
    } else if all_known(|data_type| data_type.is_integer() || matches!(data_type, DataType::Decimal128(..))) {
        let scale =
            known.iter().map(|data_type| if let DataType::Decimal128(_, scale) = data_type { *scale } else { 0 }).max();
        Some(DataType::Decimal128(38, scale.unwrap_or(0)))
    } else if all_known(DataType::is_numeric) {
        Some(DataType::Float64)
    } else {
        None
    }
}

/// Returns the element type of a `generate_series` of timestamps, or `None` for unsupported argument types.
///
/// Two `timestamp` bounds give `timestamp`, and so does one with a text or a date. All other bounds give
/// `timestamptz`, and a date then counts as midnight in the session's time zone.
fn timestamp_element_type(bounds: &[&DataType], step: Option<&DataType>) -> Option<DataType> {
    if !step.is_some_and(|data_type| is_text(data_type) || matches!(data_type, DataType::Interval(_))) {
        return None;
    }
    let mut zoned = false;
    let mut unit = TimeUnit::Microsecond;
    let mut naive = false;
    for bound in bounds {
        match bound {
            DataType::Timestamp(bound_unit, zone) => {
                zoned |= zone.is_some();
                naive |= zone.is_none();
                if *bound_unit == TimeUnit::Nanosecond {
                    unit = TimeUnit::Nanosecond;
                }
            }
            DataType::Date32 => {}
            data_type if is_text(data_type) => {}
            _ => return None,
        }
    }
    Some(DataType::Timestamp(unit, (zoned || !naive).then(|| Arc::from("UTC"))))
}

fn series_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let item = element_type(fields).ok_or_else(|| unsupported_arguments(fields))?;
    let list = DataType::List(Arc::new(Field::new("item", item, true)));
    Ok(Arc::new(Field::new("generate_series", list, true)))
}

fn generate_series(call: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let DataType::List(item) = result.data_type() else {
        return exec_err!("the result of generate_series must have a list type");
    };

    match item.data_type().clone() {
        DataType::Int32 | DataType::Int64 => {
            let numbers = cast_arguments(args, &DataType::Int64)?;
            let values = |at: usize, row: usize| numbers[at].as_primitive::<Int64Type>().value(row);
            let lists = generate_lists(&numbers, count, |row, out| {
                let step = if numbers.len() == 3 { values(2, row) } else { 1 };
                append_steps(out, values(0, row), values(1, row), &step, step.cmp(&0), |now, step| {
                    now.checked_add(*step)
                })
            })?;

            let is_narrow = *item.data_type() == DataType::Int32;
            build_list_array(item, &lists, |values| {
                if is_narrow {
                    // Both bounds fit this type, so all values between them do too.
                    Arc::new(values.into_iter().map(|n| n as i32).collect::<Int32Array>())
                } else {
                    Arc::new(Int64Array::from(values))
                }
            })
        }
        DataType::Decimal128(precision, scale) => {
            let numbers = cast_arguments(args, item.data_type())?;
            let values = |at: usize, row: usize| numbers[at].as_primitive::<Decimal128Type>().value(row);
            let default_step = 10_i128.pow(u32::try_from(scale).unwrap_or(0));
            let lists = generate_lists(&numbers, count, |row, out| {
                let step = if numbers.len() == 3 { values(2, row) } else { default_step };
                append_steps(out, values(0, row), values(1, row), &step, step.cmp(&0), |now, step| {
                    now.checked_add(*step)
                })
            })?;

            // Check the precision and scale with an empty array, because the closure below cannot return an error.
            let array = |values| Decimal128Array::from(values).with_precision_and_scale(precision, scale);
            array(Vec::new())?;
            build_list_array(item, &lists, |values| {
                Arc::new(array(values).expect("the precision and scale were validated above"))
            })
        }
        DataType::Float64 => {
            let numbers = cast_arguments(args, &DataType::Float64)?;
            let values = |at: usize, row: usize| numbers[at].as_primitive::<Float64Type>().value(row);
            let lists = generate_lists(&numbers, count, |row, out| {
                append_doubles(out, [0, 1, 2].map(|at| if at < numbers.len() { values(at, row) } else { 1.0 }))
            })?;
            build_list_array(item, &lists, |values| Arc::new(Float64Array::from(values)))
        }
        DataType::Timestamp(unit, zone) => generate_timestamps(call, args, count, item, unit, zone.is_some()),
        other => exec_err!("generate_series cannot produce values of type {other}"),
    }
}

fn cast_arguments(args: &[ArrayRef], to: &DataType) -> Result<Vec<ArrayRef>> {
    let convert = |array: &ArrayRef| {
        cast(array, to).map_err(|_| {
            to_datafusion(error!(InvalidTextRepresentation, "an argument of generate_series is not a valid number"))
        })
    };
    args.iter().map(convert).collect()
}

/// Generates the series of every row. Returns all values concatenated, with the offset at which each row's values end.
/// A row with a NULL argument has no values.
fn generate_lists<T>(
    args: &[ArrayRef],
    count: usize,
    mut row: impl FnMut(usize, &mut Vec<T>) -> Result<()>,
) -> Result<(Vec<T>, Vec<i32>)> {
    let mut values = Vec::new();
    let mut ends = vec![0];
    for at in 0..count {
        if args.iter().all(|array| array.is_valid(at)) {
            row(at, &mut values)?;
        }
        ends.push(i32::try_from(values.len()).map_err(|_| too_many_values())?);
    }
    Ok((values, ends))
}

fn build_list_array<T: Clone>(
    item: &FieldRef,
    (values, ends): &(Vec<T>, Vec<i32>),
    array: impl FnOnce(Vec<T>) -> ArrayRef,
) -> Result<ArrayRef> {
    let values = if values.is_empty() { new_empty_array(item.data_type()) } else { array(values.clone()) };
    let values = if values.data_type() == item.data_type() { values } else { cast(&values, item.data_type())? };
    Ok(Arc::new(ListArray::try_new(Arc::clone(item), OffsetBuffer::new(ends.clone().into()), values, None)?))
}

fn too_many_values() -> datafusion::common::DataFusionError {
    let error = error!(ConfigurationLimitExceeded, "generate_series would return more than {} values", values_max());
    to_datafusion(error.with_hint(
        "Increase the server's \"memory\" setting, or call generate_series in FROM with constant bounds. \
         A series of integers or timestamps can then have any length.",
    ))
}

/// Returns the error (22023) for a series with a step of zero.
pub(super) fn zero_step_error() -> datafusion::common::DataFusionError {
    to_datafusion(error!(InvalidParameterValue, "step size cannot equal zero"))
}

/// Appends the values from `from` to `to` in increments of `step`, whose sign is `sign`.
fn append_steps<T: Copy + PartialOrd, S>(
    out: &mut Vec<T>,
    from: T,
    to: T,
    step: &S,
    sign: std::cmp::Ordering,
    next: impl Fn(T, &S) -> Option<T>,
) -> Result<()> {
    if sign.is_eq() {
        return Err(zero_step_error());
    }
    let mut now = from;
    let limit = values_max();
    while if sign.is_gt() { now <= to } else { now >= to } {
        if out.len() >= limit {
            return Err(too_many_values());
        }
        if out.len().is_multiple_of(CANCEL_CHECK_ROWS) {
            check_cancelled()?;
        }
        out.push(now);
        // A value that overflows the type is past the end of the series.
        let Some(after) = next(now, step) else { break };
        now = after;
    }
    Ok(())
}

/// Appends a series of doubles. Each value is computed by multiplication, not by repeated addition, so that ten steps
/// of 0.1 reach exactly 1.
fn append_doubles(out: &mut Vec<f64>, [from, to, step]: [f64; 3]) -> Result<()> {
    if [from, to, step].iter().any(|n| !n.is_finite()) {
        return Err(to_datafusion(error!(InvalidParameterValue, "the arguments of generate_series must be finite")));
    }
    if step == 0.0 {
        return Err(zero_step_error());
    }
    let at = |n: u64| from + step * n as f64;
    let count = (to - from) / step;
    // A step too small to change the first value would never reach the end.
    if count >= values_max() as f64 || (count > 0.0 && at(1) == from) {
        return Err(too_many_values());
    }
    let inside = |n: &f64| if step > 0.0 { *n <= to } else { *n >= to };
    out.extend((0..=count.max(0.0) as u64 + 1).map(at).filter(inside));
    Ok(())
}

/// Generates a series of timestamps for each row.
fn generate_timestamps(
    call: &Call<'_>,
    args: &[ArrayRef],
    count: usize,
    item: &FieldRef,
    unit: TimeUnit,
    zoned: bool,
) -> Result<ArrayRef> {
    let zone = if zoned { call.zone()? } else { TimeZone::UTC };
    let per = if unit == TimeUnit::Nanosecond { 1_000_000_000 } else { 1_000_000 };
    let [from, to] = [argument_ticks(call, &args[0], zoned, per)?, argument_ticks(call, &args[1], zoned, per)?];
    let by = argument_intervals(call, &args[2])?;
    let args: Vec<ArrayRef> = vec![Arc::new(from.clone()), Arc::new(to.clone()), Arc::clone(&by)];
    let by = by.as_primitive::<IntervalMonthDayNanoType>();
    let lists = generate_lists(&args, count, |row, out| {
        let step = by.value(row);
        append_steps(out, from.value(row), to.value(row), &step, interval_sign(&step), |now, step| {
            next_timestamp(zone, now, step, per)
        })
    })?;
    build_list_array(item, &lists, |values| Arc::new(Int64Array::from(values)))
}

/// Converts a timestamp, date or text argument to integer timestamps with `per` units per second. With `zoned`, they
/// are absolute instants (timestamptz). Otherwise they are local times (timestamp without time zone).
pub(super) fn argument_ticks(call: &Call<'_>, array: &ArrayRef, zoned: bool, per: i64) -> Result<Int64Array> {
    if is_text(array.data_type()) && !zoned {
        return parse_timestamps(call, array, PgType::TIMESTAMP);
    }
    let outside = || to_datafusion(error!(DatetimeFieldOverflow, "timestamp out of range"));
    if let Some(dates) = array.as_primitive_opt::<Date32Type>().filter(|_| !zoned) {
        return dates.try_unary(|days| i64::from(days).checked_mul(DAY_SECONDS * per).ok_or_else(outside));
    }
    let moments = super::time::to_timestamps(call, array)?;
    let zone = call.zone()?;
    let scale = |ticks: i64| {
        if is_infinite(ticks) {
            return Some(ticks);
        }
        let ticks = if moments.per_second <= per {
            ticks.checked_mul(per / moments.per_second)?
        } else {
            ticks.div_euclid(moments.per_second / per)
        };
        Some(if zoned && !moments.zoned { to_utc(zone, ticks, per) } else { ticks })
    };
    let rescale = |ticks: Option<i64>| ticks.map(|ticks| scale(ticks).ok_or_else(outside)).transpose();
    moments.ticks.iter().map(rescale).collect()
}

fn parse_timestamps(call: &Call<'_>, array: &ArrayRef, pg_type: PgType) -> Result<Int64Array> {
    let settings = value_settings(call)?;
    let texts = cast(array, &DataType::Utf8)?;
    let parse = |text: Option<&str>| {
        let Some(text) = text else { return Ok(None) };
        match decode(pg_type, false, text.as_bytes(), &settings).map_err(to_datafusion)? {
            datafusion::scalar::ScalarValue::TimestampMicrosecond(ticks, _) => Ok(ticks),
            other => exec_err!("timestamp text was decoded to an unexpected value: {other:?}"),
        }
    };
    texts.as_string::<i32>().iter().map(parse).collect()
}

/// Converts an argument to intervals, parsing it if it is text.
fn argument_intervals(call: &Call<'_>, array: &ArrayRef) -> Result<ArrayRef> {
    let interval_type = DataType::Interval(IntervalUnit::MonthDayNano);
    if !is_text(array.data_type()) {
        return Ok(cast(array, &interval_type)?);
    }
    let settings = value_settings(call)?;
    let texts = cast(array, &DataType::Utf8)?;
    let parse = |text: Option<&str>| {
        let Some(text) = text else { return Ok(None) };
        match decode(PgType::INTERVAL, false, text.as_bytes(), &settings).map_err(to_datafusion)? {
            datafusion::scalar::ScalarValue::IntervalMonthDayNano(value) => Ok(value),
            other => exec_err!("interval text was decoded to an unexpected value: {other:?}"),
        }
    };
    let values: Result<arrow::array::IntervalMonthDayNanoArray> = texts.as_string::<i32>().iter().map(parse).collect();
    Ok(Arc::new(values?))
}

/// Compares an interval with zero.
pub(super) fn interval_sign(step: &IntervalMonthDayNano) -> std::cmp::Ordering {
    length_nanos(*step).cmp(&0)
}

/// Returns the timestamp one step after `now`, or `None` if there is none. Months and then days are added in local
/// time, followed by the time part.
pub(super) fn next_timestamp(zone: TimeZone, now: i64, step: &IntervalMonthDayNano, per: i64) -> Option<i64> {
    // Nothing comes after infinity.
    if is_infinite(now) {
        return None;
    }
    let mut now = now;
    if step.months != 0 || step.days != 0 {
        let local = to_local(zone, now, per);
        let wall = to_datetime(local.div_euclid(per)).ok()?;
        let months = Months::new(step.months.unsigned_abs());
        let wall = if step.months < 0 { wall.checked_sub_months(months) } else { wall.checked_add_months(months) };
        let wall = wall?.checked_add_signed(TimeDelta::days(step.days.into()))?;
        let local = wall.and_utc().timestamp().checked_mul(per)?.checked_add(local.rem_euclid(per))?;
        now = to_utc(zone, local, per);
    }
    now.checked_add(step.nanoseconds / (1_000_000_000 / per))
}
