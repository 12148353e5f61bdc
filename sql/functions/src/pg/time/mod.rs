//! Date and time functions, such as `date_trunc`, `date_part`, `age`, `time_bucket` and `timezone`. They work in the
//! session's time zone.
//!
//! Results keep the precision of their argument: milliseconds stay milliseconds. A date or string argument is treated
//! as a timestamptz.

pub mod borders;
pub(super) mod buckets;
mod constructors;
pub mod datetime_ops;
pub(crate) mod extract;
pub(crate) mod infinity;
pub mod interval_compare;
pub(super) mod justify;
pub mod nanos;
pub(crate) mod precision;
pub mod ranges;
pub mod steps;
pub mod ticks;
mod truncate;

use std::sync::{Arc, LazyLock};

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Int32Array, Int64Array, IntervalMonthDayNanoArray, Time64MicrosecondArray,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Int64Type, IntervalMonthDayNano, TimeUnit};
use chrono::{DateTime, Datelike as _, Months, NaiveDate, NaiveDateTime};
use datafusion::common::{Result, exec_err, plan_err};
use datafusion::logical_expr::ScalarUDF;

use super::batch_function::{BatchFunction, parse_texts, result_field};
use super::scalar::{Call, Cell, RowFunction, text};
use datetime_ops::{DAY_NS, out_of_range, to_intervals};
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::calendar::Unit;
use syntax::pgvalue::{TimeZone, scalar_type_name};

pub(super) const SECOND_NS: i64 = 1_000_000_000;

/// Returns the date and time functions, including those of the submodules.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let scalars = vec![
        RowFunction::new("pg_timestamptz", "t", PgType::TIMESTAMPTZ, |call, args| {
            parse_literal(call, args, PgType::TIMESTAMPTZ)
        }),
        RowFunction::new("pg_timestamp", "t", PgType::TIMESTAMP, |call, args| {
            parse_literal(call, args, PgType::TIMESTAMP)
        }),
        RowFunction::new("clock_timestamp", "", PgType::TIMESTAMPTZ, |_, _| {
            Ok(Cell::Int(chrono::Utc::now().timestamp_micros()))
        })
        .volatile(),
        RowFunction::new("statement_timestamp", "", PgType::TIMESTAMPTZ, |call, _| {
            let session = call.context()?;
            Ok(Cell::Int(session.statement_us.unwrap_or(session.now_us)))
        }),
        RowFunction::new("transaction_timestamp", "", PgType::TIMESTAMPTZ, |call, _| {
            Ok(Cell::Int(call.context()?.now_us))
        }),
        // DataFusion's `now` has nanoseconds and no zone. Operators would be planned for that type.
        RowFunction::new("now", "", PgType::TIMESTAMPTZ, |call, _| Ok(Cell::Int(call.context()?.now_us)))
            .aliased_as(&["current_timestamp"]),
        RowFunction::new("localtimestamp", "", PgType::TIMESTAMP, |call, _| {
            Ok(Cell::Int(to_local(call.zone()?, call.context()?.now_us, 1_000_000)))
        }),
        // DataFusion's `current_date` and `current_time` fall back to UTC if Arrow cannot parse the time zone.
        RowFunction::new("current_date", "", PgType::DATE, |call, _| Ok(local_now(call)?.0.into())),
        RowFunction::new("today", "", PgType::TIMESTAMPTZ, |call, _| {
            let zone = call.zone()?;
            let local_s = to_local(zone, call.context()?.now_us, 1_000_000).div_euclid(1_000_000);
            Ok(Cell::Int(zone.local_to_epoch(local_s - local_s.rem_euclid(86_400)) * 1_000_000))
        }),
    ];

    let batch_functions = vec![
        truncate::function(),
        BatchFunction::udf("age", age_type, age),
        BatchFunction::with_optional_arguments(
            "current_time",
            |fields| result_field("current_time", fields, fields.is_empty(), PgType::TIME),
            |call, _, rows, _| Ok(Arc::new(Time64MicrosecondArray::from_value(local_now(call)?.1 / 1000, rows))),
        ),
        BatchFunction::udf("isfinite", finite_type, is_finite),
        zone_function().as_ref().clone(),
    ];

    let others = extract::functions().into_iter().chain(buckets::functions()).chain(constructors::functions());
    scalars.into_iter().map(RowFunction::udf).chain(batch_functions).chain(others).collect()
}

fn local_now(call: &Call<'_>) -> Result<(i64, i64)> {
    Ok(split_local(call.zone()?, call.context()?.now_us, 1_000_000))
}

/// Parses a timestamp literal that Arrow cannot parse. `sql_query::compat` rewrites such literals into calls of this
/// function.
fn parse_literal(call: &Call<'_>, args: &[Cell], pg_type: PgType) -> Result<Cell> {
    let settings = super::casts::text::value_settings(call)?;
    let mut time =
        syntax::pgvalue::decode(pg_type, false, text(&args[0])?.as_bytes(), &settings).map_err(to_datafusion)?;
    nanos::round_to_micros(&mut time);
    match time {
        datafusion::scalar::ScalarValue::TimestampMicrosecond(micros, _) => Ok(micros.into()),
        other => exec_err!("timestamp text was decoded to an unexpected value: {other:?}"),
    }
}

/// Returns the function `timezone(zone, x)`.
pub fn zone_function() -> &'static Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> =
        LazyLock::new(|| Arc::new(BatchFunction::with_optional_arguments("timezone", timezone_type, timezone)));
    &FUNCTION
}

/// Returns whether the timestamp `ticks` is one of the two extreme integers that stand for `infinity` and `-infinity`.
/// Callers must not compute with these as with ordinary times.
pub(super) const fn is_infinite(ticks: i64) -> bool {
    matches!(ticks, i64::MIN | i64::MAX)
}

/// Converts a UTC timestamp to local time by adding the UTC offset of `zone`. Both have `per_second` units per second.
pub(super) fn to_local(zone: TimeZone, ticks: i64, per_second: i64) -> i64 {
    if is_infinite(ticks) {
        return ticks;
    }
    ticks.saturating_add(i64::from(zone.offset_at(ticks.div_euclid(per_second))) * per_second)
}

/// Converts a local time in `zone` to a UTC timestamp. Both have `per_second` units per second.
pub(super) fn to_utc(zone: TimeZone, local: i64, per_second: i64) -> i64 {
    if is_infinite(local) {
        return local;
    }
    let seconds = zone.local_to_epoch(local.div_euclid(per_second));
    seconds.saturating_mul(per_second).saturating_add(local.rem_euclid(per_second))
}

/// Returns the local time in `zone` as days since 1970-01-01 and nanoseconds since midnight.
pub(super) fn split_local(zone: TimeZone, ticks: i64, per_second: i64) -> (i64, i64) {
    let epoch_s = ticks.div_euclid(per_second);
    let local_s = epoch_s.saturating_add(zone.offset_at(epoch_s).into());
    let fraction = ticks.rem_euclid(per_second) * (SECOND_NS / per_second);
    (local_s.div_euclid(86_400), local_s.rem_euclid(86_400) * SECOND_NS + fraction)
}

/// Converts seconds and nanoseconds since the epoch to a timestamp with `per_second` units per second. Fails with 22008
/// if it is out of range.
pub(super) fn to_ticks(epoch_s: i64, nanos: i64, per_second: i64) -> Result<i64> {
    let ticks = epoch_s.checked_mul(per_second).and_then(|ticks| ticks.checked_add(nanos / (SECOND_NS / per_second)));
    ticks.filter(|ticks| !is_infinite(*ticks)).ok_or_else(|| out_of_range("timestamp"))
}

/// Converts days since 1970-01-01 to a date. Fails with 22008 unless the result is a finite date.
pub(super) fn to_date32(days: i64) -> Result<i32> {
    i32::try_from(days).ok().filter(|days| infinity::from_date(*days).is_none()).ok_or_else(|| out_of_range("date"))
}

/// The values of a timestamp argument, with their precision.
pub(super) struct Timestamps {
    /// The timestamps, in units of `1 / per_second` seconds since 1970-01-01. They are in UTC if `zoned` is true, and
    /// in local time otherwise.
    pub(super) ticks: Int64Array,
    /// The precision of the timestamps in units per second: 1000 for milliseconds.
    pub(super) per_second: i64,
    /// Whether the values are absolute instants (timestamptz) instead of local times.
    pub(super) zoned: bool,
}

/// Returns how many of `unit` make up one second: 1000 for milliseconds.
pub(super) const fn per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

/// Converts an argument to timestamps. A date becomes its midnight in the session's time zone.
pub(super) fn to_timestamps(call: &Call<'_>, array: &ArrayRef) -> Result<Timestamps> {
    match array.data_type() {
        DataType::Timestamp(unit, zone) => {
            let ticks = cast(array, &DataType::Int64)?.as_primitive::<Int64Type>().clone();
            Ok(Timestamps { ticks, per_second: per_second(*unit), zoned: zone.is_some() })
        }
        DataType::Date32 | DataType::Date64 => {
            let zone = call.zone()?;
            let midnights = infinity::dates_to_ticks(&cast(array, &DataType::Date32)?, 1_000_000)?;
            let ticks = midnights.unary::<_, Int64Type>(|local| to_utc(zone, local, 1_000_000));
            Ok(Timestamps { ticks, per_second: 1_000_000, zoned: true })
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
            let texts = cast(array, &DataType::Utf8)?;
            let settings = super::casts::text::value_settings(call)?;
            let read = |text: Option<&str>| {
                let Some(text) = text else { return Ok(None) };
                let value = syntax::pgvalue::decode(PgType::TIMESTAMPTZ, false, text.as_bytes(), &settings);
                match value.map_err(to_datafusion)? {
                    datafusion::scalar::ScalarValue::TimestampMicrosecond(value, _) => Ok(value),
                    other => exec_err!("timestamp text was decoded to an unexpected value: {other:?}"),
                }
            };
            let ticks: Result<Int64Array> = texts.as_string::<i32>().iter().map(read).collect();
            Ok(Timestamps { ticks: ticks?, per_second: 1_000_000, zoned: true })
        }
        DataType::Null => {
            Ok(Timestamps { ticks: Int64Array::new_null(array.len()), per_second: 1_000_000, zoned: true })
        }
        other => exec_err!("expected a timestamp argument, but found type {other}"),
    }
}

/// Returns the result field of a function such as `date_trunc` for its time argument. A timestamp keeps its type, and
/// any other argument gives timestamptz.
fn timestamp_field(argument: &FieldRef) -> FieldRef {
    let data_type = match argument.data_type() {
        timestamp @ DataType::Timestamp(..) => timestamp.clone(),
        _ => PgType::TIMESTAMPTZ.arrow(),
    };
    Arc::new(arrow::datatypes::Field::new("time", data_type, true))
}

/// Like [`timestamp_field`], but a timestamp without a zone gets one. The planner converts such an argument.
fn instant_field(time: &FieldRef) -> FieldRef {
    match time.data_type() {
        DataType::Timestamp(unit, None) => {
            Arc::new(arrow::datatypes::Field::new("time", DataType::Timestamp(*unit, Some("UTC".into())), true))
        }
        _ => timestamp_field(time),
    }
}

fn interval_type(_: &[FieldRef]) -> Result<FieldRef> {
    Ok(Arc::new(field("age", PgType::INTERVAL, true)))
}

/// Replaces each non-NULL timestamp with `map(row index, timestamp)`. NULLs stay NULL.
fn map_timestamps(moments: &Timestamps, mut map: impl FnMut(usize, i64) -> Result<i64>) -> Result<Int64Array> {
    let map_row = |(row, ticks): (usize, Option<i64>)| ticks.map(|ticks| map(row, ticks)).transpose();
    moments.ticks.iter().enumerate().map(map_row).collect()
}

/// Converts seconds of local time since 1970-01-01 to a calendar date and time. Fails with 22008 if it is out of range.
pub(super) fn to_datetime(local_s: i64) -> Result<NaiveDateTime> {
    match DateTime::from_timestamp(local_s, 0) {
        Some(at) => Ok(at.naive_utc()),
        None => Err(to_datafusion(model::error!(DatetimeFieldOverflow, "timestamp out of range"))),
    }
}

/// Parses the name of a time unit. `source` is the type that the unit applies to, and is used in the error message.
pub(super) fn parse_unit(name: &str, source: PgType) -> model::Result<Unit> {
    Unit::parse(name).ok_or_else(|| {
        model::error!(InvalidParameterValue, "unit \"{name}\" not recognized for type {}", scalar_type_name(source))
            .with_hint(
                "Units are microseconds, milliseconds, second, minute, hour, day, week, month, quarter, year, \
                 decade, century, millennium.",
            )
    })
}

/// Converts an argument to time zones. It may hold zone names, or intervals that give the offset east of UTC.
fn parse_zones(array: &ArrayRef) -> Result<Vec<Option<TimeZone>>> {
    if !matches!(array.data_type(), DataType::Interval(_)) {
        return parse_texts(array, TimeZone::parse_at_time_zone);
    }
    let zone = |east: IntervalMonthDayNano| match (east.months, east.days, east.nanoseconds / DAY_NS) {
        (0, 0, 0) => Ok(TimeZone::Fixed((east.nanoseconds / SECOND_NS) as i32)),
        _ => Err(to_datafusion(model::error!(InvalidParameterValue, "time zone offset must be less than one day"))),
    };
    to_intervals(array)?.iter().map(|east| east.map(zone).transpose()).collect()
}

fn finite_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [argument] if argument.data_type().is_temporal() || argument.data_type().is_null() => {
            Ok(Arc::new(field("isfinite", PgType::BOOL, true)))
        }
        _ => plan_err!("isfinite() requires a date, timestamp or interval argument"),
    }
}

fn is_finite(call: &Call<'_>, args: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    if let DataType::Interval(_) | DataType::Duration(_) = args[0].data_type() {
        let finite = to_intervals(&args[0])?.iter().map(|interval| interval.map(|_| true)).collect::<BooleanArray>();
        return Ok(Arc::new(finite));
    }
    let moments = to_timestamps(call, &args[0])?;
    Ok(Arc::new(moments.ticks.iter().map(|ticks| ticks.map(|ticks| !is_infinite(ticks))).collect::<BooleanArray>()))
}

/// Returns the result field of `age`: an interval, or an integer for a transaction ID as in `age(xmin)`.
fn age_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [argument] if PgType::from_field(argument) == PgType::XID => Ok(Arc::new(field("age", PgType::INT4, true))),
        _ => interval_type(fields),
    }
}

/// Implements `age(a, b)`, the years, months, days and time from `b` to `a`. `age(a)` measures from `a` to midnight
/// today.
fn age(call: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    if result.data_type() == &DataType::Int32 {
        let newest = (call.context()?.catalog.index & u64::from(u32::MAX)) as i64;
        let age = |at: Option<i64>| at.map(|at| (newest - at) as i32);
        return Ok(Arc::new(args[0].as_primitive::<Int64Type>().iter().map(age).collect::<Int32Array>()));
    }
    let zone = call.zone()?;
    let local = |array: &ArrayRef| -> Result<Int64Array> {
        let moments = to_timestamps(call, array)?;
        let zone = if moments.zoned { zone } else { TimeZone::UTC };
        let per = moments.per_second;
        map_timestamps(&moments, |_, ticks| {
            Ok((i128::from(to_local(zone, ticks, per)) * 1_000_000 / i128::from(per)) as i64)
        })
    };
    let first = local(&args[0])?;
    let second = match args.get(1) {
        Some(array) => local(array)?,
        None => {
            let now = to_local(zone, call.context()?.now_us, 1_000_000);
            Int64Array::from(vec![now - now.rem_euclid(86_400_000_000); count])
        }
    };
    // age(a) is today minus a, age(a, b) is a minus b.
    let (later, earlier) = if args.len() > 1 { (&first, &second) } else { (&second, &first) };
    let compute_age = |row: usize| {
        if later.is_null(row) || earlier.is_null(row) {
            return Ok(None);
        }
        calendar_difference(later.value(row), earlier.value(row)).map(Some)
    };
    let ages: Result<IntervalMonthDayNanoArray> = (0..count).map(compute_age).collect();
    Ok(Arc::new(ages?))
}

/// Returns the interval from `earlier` to `later` as whole months, whole days and a remainder. Both are microseconds of
/// local time.
fn calendar_difference(later: i64, earlier: i64) -> Result<IntervalMonthDayNano> {
    if is_infinite(later) || is_infinite(earlier) {
        return Err(infinity::subtraction_error("timestamps"));
    }
    if later < earlier {
        let reversed = calendar_difference(earlier, later)?;
        return Ok(IntervalMonthDayNano::new(-reversed.months, -reversed.days, -reversed.nanoseconds));
    }
    const DAY: i64 = 86_400_000_000;
    let a = to_datetime(later.div_euclid(1_000_000))?;
    let b = to_datetime(earlier.div_euclid(1_000_000))?;
    let mut micros = later.rem_euclid(DAY) - earlier.rem_euclid(DAY);
    let mut days = i64::from(a.day()) - i64::from(b.day());
    let mut months = (a.year() - b.year()) * 12 + a.month() as i32 - b.month() as i32;
    if micros < 0 {
        micros += DAY;
        days -= 1;
    }
    if days < 0 {
        // A borrowed month has as many days as the month of the earlier timestamp.
        let start = NaiveDate::from_ymd_opt(b.year(), b.month(), 1);
        let next = start.and_then(|start| start.checked_add_months(Months::new(1)));
        days += start.zip(next).map_or(30, |(start, next)| (next - start).num_days());
        months -= 1;
    }
    Ok(IntervalMonthDayNano::new(months, days as i32, micros * 1000))
}

fn timezone_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [] => Ok(Arc::new(field("timezone", PgType::TEXT, false))),
        [_, argument] => Ok(Arc::new(match argument.data_type() {
            DataType::Timestamp(unit, None) => {
                arrow::datatypes::Field::new("timezone", DataType::Timestamp(*unit, Some(Arc::from("UTC"))), true)
            }
            DataType::Timestamp(unit, Some(_)) => {
                arrow::datatypes::Field::new("timezone", DataType::Timestamp(*unit, None), true)
            }
            _ => field("timezone", PgType::TIMESTAMP, true),
        })),
        _ => plan_err!("timezone() requires a time zone and a timestamp"),
    }
}

/// Implements `timezone(zone, x)` and `x AT TIME ZONE zone`, which convert an instant to local time in that zone, or
/// the reverse. Without arguments it returns the session's time zone, as in TDengine.
fn timezone(call: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let [zones, values] = args else {
        return Ok(Arc::new(arrow::array::StringArray::from(vec![call.zone()?.name(); count])));
    };
    let moments = to_timestamps(call, values)?;
    let convert = |(ticks, zone): (i64, TimeZone)| {
        let converted = if moments.zoned {
            to_local(zone, ticks, moments.per_second)
        } else {
            to_utc(zone, ticks, moments.per_second)
        };
        if is_infinite(converted) && !is_infinite(ticks) { Err(out_of_range("timestamp")) } else { Ok(converted) }
    };
    let rows = moments.ticks.iter().zip(parse_zones(zones)?);
    let ticks: Result<Int64Array> = rows.map(|(ticks, zone)| ticks.zip(zone).map(convert).transpose()).collect();
    Ok(cast(&ticks?, result.data_type())?)
}
