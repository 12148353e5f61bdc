//! TDengine's scalar functions that PostgreSQL and DataFusion lack.

pub(crate) mod dialect;
pub(crate) mod finalizers;

use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, StringArray};
use arrow::compute::{cast, concat, partition};
use arrow::datatypes::{DataType, FieldRef, TimeUnit};
use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{Datelike as _, NaiveDate};
use datafusion::common::{Result, exec_err, plan_err};
use datafusion::logical_expr::ScalarUDF;

use super::batch_function::{BatchFunction, is_text, parse_texts, result_field};
use super::scalar::{Call, Cell, RowFunction, int, text};
use super::time::infinity::{require_finite, to_finite_timestamps};
use super::time::{to_datetime, to_local};
use crate::grid::IntervalWindows;
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::TimeZone;

/// Returns TDengine's scalar functions.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let scalars = vec![
        RowFunction::new("to_unixtimestamp", "z?i", PgType::INT8, |_, args| {
            Ok(require_finite(int(&args[0])?)?.div_euclid(1000).into())
        }),
        RowFunction::new("weekday", "k", PgType::INT8, |call, args| {
            Ok(local_date(call, &args[0])?.weekday().num_days_from_monday().into())
        }),
        RowFunction::new("dayofweek", "k", PgType::INT8, |call, args| {
            Ok((local_date(call, &args[0])?.weekday().num_days_from_sunday() + 1).into())
        }),
        RowFunction::new("weekofyear", "k", PgType::INT8, |call, args| Ok(week(local_date(call, &args[0])?, 3).into())),
        RowFunction::new("week", "k?i", PgType::INT8, |call, args| {
            let mode = args.get(1).map(int).transpose()?.unwrap_or(0);
            match mode {
                0..=7 => Ok(week(local_date(call, &args[0])?, mode).into()),
                _ => Err(to_datafusion(model::error!(
                    InvalidParameterValue,
                    "the mode of week() must be between 0 and 7"
                ))),
            }
        }),
        RowFunction::new("to_base64", "t", PgType::TEXT, |_, args| {
            Ok(BASE64_STANDARD.encode(text(&args[0])?.as_bytes()).into())
        }),
        RowFunction::new("crc32", "a", PgType::INT8, |_, args| {
            Ok(Cell::Int(crc32fast::hash(text(&args[0])?.as_bytes()).into()))
        }),
        RowFunction::new("__char", "i*", PgType::TEXT, |_, args| char_from_codes(args)).non_strict(),
        RowFunction::new("__rand", "i?z", PgType::FLOAT8, |_, args| {
            let mut hasher = DefaultHasher::new();
            args.iter().try_for_each(|arg| int(arg).map(|number| hasher.write_i64(number)))?;
            // The top 53 bits of the hash fill a double's mantissa, which gives a number in [0, 1).
            Ok(Cell::Float((hasher.finish() >> 11) as f64 / (1_u64 << 53) as f64))
        }),
    ];

    let batch_functions = vec![
        iso8601_function(TimeUnit::Millisecond),
        BatchFunction::udf("timediff", difference_type, |call, args, count, _| {
            evaluate_runs(args, 2, count, |args, count| timediff(call, args, count))
        }),
        BatchFunction::udf("timetruncate", truncated_type, |call, args, count, result| {
            evaluate_runs(args, 1, count, |args, _| timetruncate(call, args, result))
        }),
    ];

    scalars.into_iter().map(RowFunction::udf).chain(batch_functions).collect()
}

/// Converts a time zone in TDengine's notation (`+08:00`, `+0800`, `z`) to a POSIX zone name, which counts hours west
/// of UTC.
fn posix_zone_name(name: &str) -> String {
    let flip = |rest: &str, sign: char| {
        let rest = rest.replace(':', "");
        let (hours, minutes) = rest.split_at_checked(2).unwrap_or((rest.as_str(), ""));
        format!("UTC{sign}{hours}:{}", if minutes.is_empty() { "00" } else { minutes })
    };
    match name.split_at_checked(1) {
        Some(("+", rest)) => flip(rest, '-'),
        Some(("-", rest)) => flip(rest, '+'),
        Some(("z" | "Z", "")) => "UTC".into(),
        _ => name.into(),
    }
}

/// Returns `to_iso8601` for a database whose ticks have this unit.
#[must_use]
pub fn iso8601_function(unit: TimeUnit) -> ScalarUDF {
    match unit {
        TimeUnit::Nanosecond => {
            BatchFunction::udf("to_iso8601_ns", iso8601_type, |call, args, _, _| to_iso8601(call, args, 9))
        }
        TimeUnit::Microsecond => {
            BatchFunction::udf("to_iso8601_us", iso8601_type, |call, args, _, _| to_iso8601(call, args, 6))
        }
        _ => BatchFunction::udf("to_iso8601", iso8601_type, |call, args, _, _| to_iso8601(call, args, 3)),
    }
}

fn iso8601_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let is_time = |time: &FieldRef| time.data_type().is_temporal() || time.data_type().is_integer() || is_text(time);
    result_field("to_iso8601", fields, matches!(fields, [time] | [time, _] if is_time(time)), PgType::TEXT)
}

/// Formats timestamps as `2017-07-14T02:40:00.000Z` or `…+0800`, with `digits_min` decimals or as many as are needed.
fn to_iso8601(call: &Call<'_>, args: &[ArrayRef], digits_min: usize) -> Result<ArrayRef> {
    let times = to_finite_timestamps(call, &args[0])?;
    // An offset that was asked for is printed even if it is zero.
    let zones = match args.get(1) {
        Some(names) => {
            let is_dialect = call.session.is_some_and(|session| session.settings.snapshot().tdengine_functions());
            parse_texts(names, |name| {
                let separator = if is_dialect && name.contains(':') { ":" } else { "" };
                Ok((TimeZone::parse(&posix_zone_name(name))?, name.starts_with(['+', '-']).then_some(separator)))
            })?
        }
        None => vec![Some((call.zone()?, None)); times.ticks.len()],
    };
    let format = |(ticks, (zone, separator)): (i64, (TimeZone, Option<&str>))| {
        let seconds = ticks.div_euclid(times.per_second);
        let fraction = ticks.rem_euclid(times.per_second);
        let nanos = format!("{:09}", fraction * (1_000_000_000 / times.per_second));
        let digits = nanos.trim_end_matches('0').len().next_multiple_of(3).max(digits_min);
        let offset = zone.offset_at(seconds);
        let local = to_datetime(seconds + i64::from(offset))?.format("%Y-%m-%dT%H:%M:%S");
        let suffix = match offset.abs() / 60 {
            0 if separator.is_none() => "Z".to_owned(),
            minutes => {
                let sign = if offset < 0 { '-' } else { '+' };
                let separator = separator.unwrap_or_default();
                format!("{sign}{:02}{separator}{:02}", minutes / 60, minutes % 60)
            }
        };
        Ok(format!("{local}.{}{suffix}", &nanos[..digits]))
    };
    let texts = times.ticks.iter().zip(zones).map(|(ticks, zone)| ticks.zip(zone).map(format).transpose());
    Ok(Arc::new(texts.collect::<Result<StringArray>>()?))
}

fn local_date(call: &Call<'_>, at: &Cell) -> Result<NaiveDate> {
    Ok(to_datetime(to_local(call.zone()?, int(at)?, 1_000_000).div_euclid(1_000_000))?.date())
}

/// Returns the week number as MySQL's `WEEK(date, mode)` does. Weeks start on Monday if bit 0 of `mode` is set, and
/// otherwise on Sunday. If bit 1 is set, there is no week 0. In modes 0, 2, 5 and 7, week 1 is the first that starts in
/// the year; in the others, the first with four days in the year.
fn week(date: NaiveDate, mode: i64) -> i64 {
    let monday = mode & 1 == 1;
    let from_one = mode & 2 == 2;
    // In modes 0, 2, 5 and 7, week 1 is the first week that starts in this year. Otherwise it is the first with four
    // days in this year.
    let begins = matches!(mode, 0 | 2 | 5 | 7);
    let first_of = |year: i32| {
        let january = NaiveDate::from_ymd_opt(year, 1, 1).unwrap_or(date);
        let weekday =
            if monday { january.weekday().num_days_from_monday() } else { january.weekday().num_days_from_sunday() };
        let into = i64::from(weekday);
        let skip = if begins { into > 0 } else { into > 3 };
        i64::from(january.num_days_from_ce()) - into + if skip { 7 } else { 0 }
    };
    let today = i64::from(date.num_days_from_ce());
    let this = first_of(date.year());
    if today < this {
        return if from_one { (today - first_of(date.year() - 1)) / 7 + 1 } else { 0 };
    }
    if from_one && today >= first_of(date.year() + 1) {
        return 1;
    }
    (today - this) / 7 + 1
}

/// Implements TDengine's `char(n, …)`, which builds a string from byte values: `char(72, 105)` is `'Hi'`. A number
/// above 255 gives several bytes, most significant first. NULLs are skipped.
fn char_from_codes(numbers: &[Cell]) -> Result<Cell> {
    let bytes = |number: i64| number.to_be_bytes().into_iter().skip_while(|byte| *byte == 0);
    match String::from_utf8(numbers.iter().flat_map(int).flat_map(bytes).collect()) {
        Ok(text) if !text.contains('\0') => Ok(text.into()),
        _ => Err(to_datafusion(model::error!(
            CharacterNotInRepertoire,
            "the arguments of char() do not form a valid UTF-8 string"
        ))),
    }
}

fn difference_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields.len() {
        2 | 3 => Ok(Arc::new(field("timediff", PgType::INT8, true))),
        _ => plan_err!("timediff() requires two timestamps and an optional unit"),
    }
}

fn truncated_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields.first().map(|field| field.data_type()) {
        Some(timestamp_type @ DataType::Timestamp(..)) => {
            Ok(Arc::new(arrow::datatypes::Field::new("timetruncate", timestamp_type.clone(), true)))
        }
        _ => Ok(Arc::new(field("timetruncate", PgType::TIMESTAMPTZ, true))),
    }
}

/// Calls `body` for each run of consecutive rows with equal options, and concatenates the results. The options are the
/// arguments from index `first_option` on, so `body` may read them from its first row.
fn evaluate_runs(
    args: &[ArrayRef],
    first_option: usize,
    count: usize,
    body: impl Fn(&[ArrayRef], usize) -> Result<ArrayRef>,
) -> Result<ArrayRef> {
    if count <= 1 || args.len() <= first_option {
        return body(args, count);
    }
    let mut results = Vec::new();
    for run in partition(&args[first_option..])?.ranges() {
        let sliced: Vec<ArrayRef> = args.iter().map(|arg| arg.slice(run.start, run.len())).collect();
        results.push(body(&sliced, run.len())?);
    }
    let results: Vec<&dyn Array> = results.iter().map(AsRef::as_ref).collect();
    Ok(concat(&results)?)
}

/// Returns the length in nanoseconds of one of TDengine's time units: `1b`, `1u`, `1a`, `1s`, `1m`, `1h`, `1d`, `1w`.
fn unit_nanos(array: &ArrayRef) -> Result<Option<i64>> {
    if array.is_empty() || array.is_null(0) {
        return Ok(None);
    }
    let array = cast(&array.slice(0, 1), &DataType::Utf8)?;
    let name = array.as_string::<i32>().value(0);
    let lowercase = name.trim().to_ascii_lowercase();
    Ok(Some(match lowercase.strip_prefix('1').unwrap_or(&lowercase) {
        "b" => 1,
        "u" => 1_000,
        "a" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        "d" => 86_400_000_000_000,
        "w" => 604_800_000_000_000,
        _ => {
            return Err(to_datafusion(
                model::error!(InvalidParameterValue, "invalid time unit \"{name}\"")
                    .with_hint("Valid units are 1b, 1u, 1a, 1s, 1m, 1h, 1d, 1w."),
            ));
        }
    }))
}

/// Implements `timediff(a, b[, unit])`, which returns `a - b` as a whole number of `unit`. The default unit is the
/// precision of the timestamp `a` (ms, µs or ns).
fn timediff(call: &Call<'_>, args: &[ArrayRef], count: usize) -> Result<ArrayRef> {
    let a = to_finite_timestamps(call, &args[0])?;
    let b = to_finite_timestamps(call, &args[1])?;
    let tick = 1_000_000_000 / a.per_second;
    let unit = match args.get(2) {
        Some(unit) => unit_nanos(unit)?.unwrap_or(tick),
        None => tick,
    };
    let nanos = |ticks: i64, per: i64| i128::from(ticks) * i128::from(1_000_000_000 / per);
    let subtract = |row: usize| {
        let both = a.ticks.is_valid(row) && b.ticks.is_valid(row);
        let difference = || nanos(a.ticks.value(row), a.per_second) - nanos(b.ticks.value(row), b.per_second);
        both.then(|| (difference() / i128::from(unit)) as i64)
    };
    Ok(Arc::new((0..count).map(subtract).collect::<Int64Array>()))
}

/// Implements `timetruncate(ts, unit[, use_current_timezone = 1])`. Weeks start on Thursday, the weekday of the Unix
/// epoch.
fn timetruncate(call: &Call<'_>, args: &[ArrayRef], result: &FieldRef) -> Result<ArrayRef> {
    let moments = to_finite_timestamps(call, &args[0])?;
    let Some(unit) = args.get(1).map(unit_nanos).transpose()?.flatten() else {
        return exec_err!("timetruncate() requires a timestamp and a unit");
    };
    let local = match args.get(2) {
        Some(flag) if !flag.is_empty() && flag.is_valid(0) => {
            let flag = cast(&flag.slice(0, 1), &DataType::Int64)?;
            flag.as_primitive::<arrow::datatypes::Int64Type>().value(0) != 0
        }
        _ => true,
    };
    let zone = if local { call.zone()? } else { TimeZone::UTC };
    let per = moments.per_second;
    let step = (unit / (1_000_000_000 / per)).max(1);
    let days = step / (86_400 * per);
    let ticks: Int64Array = match (zone, result.data_type()) {
        // A local day has 23 or 25 hours when daylight saving time starts or ends.
        (_, DataType::Timestamp(unit, Some(_))) if days > 0 && !matches!(zone, TimeZone::Fixed(_)) => {
            let windows =
                IntervalWindows::parse(&format!("{days}d"), "", "", &zone.name(), *unit).map_err(to_datafusion)?;
            let outside = || to_datafusion(model::error!(DatetimeFieldOverflow, "timestamp out of range"));
            let cut = |ticks: Option<i64>| ticks.map(|ticks| windows.floor(ticks).ok_or_else(outside)).transpose();
            moments.ticks.iter().map(cut).collect::<Result<_>>()?
        }
        (TimeZone::Fixed(east), DataType::Timestamp(_, Some(_))) if days > 0 => {
            let offset = i64::from(east) * per;
            moments.ticks.unary::<_, arrow::datatypes::Int64Type>(|ticks| ticks - (ticks + offset).rem_euclid(step))
        }
        _ => moments.ticks.unary::<_, arrow::datatypes::Int64Type>(|ticks| ticks - ticks.rem_euclid(step)),
    };
    Ok(cast(&ticks, result.data_type())?)
}
