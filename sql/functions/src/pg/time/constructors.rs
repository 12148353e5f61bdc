//! The date and time constructors `make_date`, `make_time`, `make_timestamp`, `make_timestamptz` and `make_interval`.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, PrimitiveArray};
use arrow::datatypes::{
    FieldRef, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, Time64MicrosecondType,
};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::datetime_ops::{DAY_NS, out_of_range};
use super::{to_date32, to_ticks};
use crate::pg::batch_function::{BatchFunction, is_text, result_field};
use crate::pg::casts::text::convert_argument;
use crate::pg::scalar::{Call, Cell, RowFunction, float, int, text};
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::calendar::{Date, Unit};
use syntax::pgvalue::{IntervalSum, TimeZone};

/// The units of the first six arguments of `make_interval`, which are integers. The seventh, the seconds, may have a
/// fraction.
const INTERVAL_UNITS: [Unit; 6] = [Unit::YEAR, Unit::MONTH, Unit::WEEK, Unit::DAY, Unit::HOUR, Unit::MINUTE];

/// Returns the date and time constructor functions.
pub(super) fn functions() -> [ScalarUDF; 5] {
    [
        RowFunction::new("make_date", "iii", PgType::DATE, |_, args| Ok(to_date32(make_date(args)?.days)?.into()))
            .udf(),
        RowFunction::new("make_timestamp", "iiiiif", PgType::TIMESTAMP, |_, args| make_timestamp(args, TimeZone::UTC))
            .udf(),
        RowFunction::new("make_timestamptz", "iiiiif?t", PgType::TIMESTAMPTZ, |call, args| match args.get(6) {
            Some(name) => make_timestamp(args, TimeZone::parse_timestamp_zone(text(name)?).map_err(to_datafusion)?),
            None => make_timestamp(args, call.zone()?),
        })
        .udf(),
        BatchFunction::udf(
            "make_time",
            |fields| result_field("make_time", fields, fields.len() == 3 && accepts(fields, 2), PgType::TIME),
            |call, args, rows, _| construct::<Time64MicrosecondType, 2>(call, args, rows, make_time),
        ),
        BatchFunction::with_optional_arguments(
            "make_interval",
            |fields| result_field("make_interval", fields, fields.len() <= 7 && accepts(fields, 6), PgType::INTERVAL),
            |call, args, rows, _| construct::<IntervalMonthDayNanoType, 6>(call, args, rows, make_interval),
        ),
    ]
}

/// Checks the argument types of `make_time` or `make_interval`. Each must be an integer or text, except that the
/// seconds argument, at index `seconds_at`, may be any number.
fn accepts(fields: &[FieldRef], seconds_at: usize) -> bool {
    fields.iter().enumerate().all(|(at, field)| {
        is_text(field) || field.data_type().is_integer() || at == seconds_at && field.data_type().is_numeric()
    })
}

/// Evaluates `make_time` or `make_interval`, whose arguments are `N` integers (such as hours and minutes) followed by
/// fractional seconds. `make` builds each row's value from them. Omitted arguments are 0.
fn construct<T: ArrowPrimitiveType, const N: usize>(
    call: &Call<'_>,
    args: &[ArrayRef],
    rows: usize,
    make: fn([i64; N], f64) -> Result<T::Native>,
) -> Result<ArrayRef> {
    let typed = args
        .iter()
        .enumerate()
        .map(|(at, arg)| convert_argument(call, arg, if at < N { PgType::INT8 } else { PgType::FLOAT8 }));
    let args = typed.collect::<Result<Vec<_>>>()?;
    let make_row = |row| {
        let integers =
            std::array::from_fn(|at| args.get(at).map_or(0, |arg| arg.as_primitive::<Int64Type>().value(row)));
        let seconds = args.get(N).map_or(0.0, |arg| arg.as_primitive::<Float64Type>().value(row));
        args.iter().all(|arg| arg.is_valid(row)).then(|| make(integers, seconds)).transpose()
    };
    Ok(Arc::new((0..rows).map(make_row).collect::<Result<PrimitiveArray<T>>>()?))
}

/// Builds a date from a year, month and day. Negative years are BC, and there is no year 0.
fn make_date(args: &[Cell]) -> Result<Date> {
    let [year, month, day] = [int(&args[0])?, int(&args[1])?, int(&args[2])?];
    let date = Date::new(year + i64::from(year < 0), month, day).filter(|_| year != 0);
    date.ok_or_else(|| {
        to_datafusion(error!(DatetimeFieldOverflow, "date field value out of range: {year}-{month:02}-{day:02}"))
    })
}

/// Returns microseconds since midnight, up to 24:00:00.
fn make_time([hour, minute]: [i64; 2], seconds: f64) -> Result<i64> {
    let micros = (seconds * 1e6).round_ties_even();
    let is_valid = (0..=24).contains(&hour) && (0..60).contains(&minute) && (0.0..=60e6).contains(&micros);
    let time =
        is_valid.then(|| (hour * 60 + minute) * 60_000_000 + micros as i64).filter(|time| *time <= DAY_NS / 1000);
    time.ok_or_else(|| {
        to_datafusion(error!(DatetimeFieldOverflow, "time field value out of range: {hour}:{minute:02}:{seconds:02}"))
    })
}

fn make_timestamp(args: &[Cell], zone: TimeZone) -> Result<Cell> {
    let days = make_date(args)?.days;
    let micros = make_time([int(&args[3])?, int(&args[4])?], float(&args[5])?)?;
    let epoch_s = zone.local_to_epoch(days * 86_400 + micros / 1_000_000);
    Ok(to_ticks(epoch_s, micros % 1_000_000 * 1000, 1_000_000)?.into())
}

fn make_interval(counts: [i64; 6], seconds: f64) -> Result<IntervalMonthDayNano> {
    let mut sum = IntervalSum::default();
    counts.into_iter().zip(INTERVAL_UNITS).for_each(|(count, unit)| sum.add(count, unit));
    sum.add((seconds * 1e6).round_ties_even() as i64, Unit::MICROSECOND);
    sum.finish().filter(|_| seconds.is_finite()).ok_or_else(|| out_of_range("interval"))
}
