//! Formatting functions: `to_char`, `to_timestamp`, `to_date`, `to_number`, `format`, `encode` and `decode`.

mod bytes;
mod charsets;
pub(crate) mod number_pattern;
pub(super) mod pattern;
mod print;
mod read;
mod resolve;
pub mod strict;
mod strings;

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Date32Array, Int64Array, IntervalMonthDayNanoArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type, TimeUnit};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::batch_function::{BatchFunction, is_text, map_parsed, parse_texts, result_field};
use super::casts::text::{convert_argument, value_settings};
use super::math::trim_scale;
use super::numeric::to_unscaled;
use super::scalar::{Call, Cell, RowFunction};
use super::time::datetime_ops::{is_interval_or_time, out_of_range, to_intervals};
use super::time::precision::round_timestamp;
use super::time::{SECOND_NS, is_infinite, to_ticks, to_timestamps};
use crate::floats;
pub use bytes::decode_base64;
pub use bytes::octet_length;
use number_pattern::{Number, NumberPattern};
pub(super) use pattern::{ordinal_suffix, roman_numeral, take_literal};
use print::TimeFields;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::{DateTimeFields, IntervalQualifier};

/// Returns the formatting functions.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let format = RowFunction::new("format", "t?a*", PgType::TEXT, |_, args| match args {
        [Cell::Text(template), values @ ..] => Ok(strings::format(template, values).map_err(to_datafusion)?.into()),
        _ => Ok(Cell::Null),
    });
    let mut functions = vec![
        BatchFunction::udf(
            "to_char",
            |fields| result_field("to_char", fields, fields.len() == 2, PgType::TEXT),
            to_char,
        ),
        BatchFunction::udf("to_timestamp", timestamp_type, to_timestamp),
        BatchFunction::udf(
            "to_date",
            |fields| result_field("to_date", fields, matches!(fields.len(), 1 | 2), PgType::DATE),
            to_date,
        ),
        BatchFunction::udf("to_number", number_type, to_number),
        format.non_strict().udf(),
    ];
    functions.extend(bytes::functions());
    functions.extend(charsets::functions());
    functions
}

/// Returns TDengine's `to_timestamp(text, pattern)` for a database with nanosecond precision.
pub fn to_nanosecond_timestamp() -> ScalarUDF {
    BatchFunction::udf(
        "to_timestamp_ns",
        |_| {
            Ok(Arc::new(Field::new(
                "to_timestamp",
                DataType::Timestamp(TimeUnit::Nanosecond, Some("UTC".into())),
                true,
            )))
        },
        |call, args, _, result| Ok(cast(&read_timestamps(call, args, SECOND_NS)?, result.data_type())?),
    )
}

fn timestamp_type(fields: &[FieldRef]) -> Result<FieldRef> {
    result_field("to_timestamp", fields, matches!(fields.len(), 1 | 2), PgType::TIMESTAMPTZ)
}

fn number_type(fields: &[FieldRef]) -> Result<FieldRef> {
    result_field("to_number", fields, fields.len() == 2 && fields.iter().all(is_text), PgType::NUMERIC)
}

/// Parses strings as intervals, as a cast does.
pub(super) fn parse_intervals(call: &Call<'_>, array: &ArrayRef) -> Result<IntervalMonthDayNanoArray> {
    let style = value_settings(call)?.interval_style;
    Ok(parse_texts(array, |text| IntervalQualifier::NONE.parse(text, style))?.into())
}

/// Returns the parser of date and time patterns for the session's dialect.
fn pattern_parser(call: &Call<'_>) -> impl Fn(&str) -> model::Result<Vec<pattern::Element>> {
    let tdengine = call.session.is_some_and(|session| session.settings.snapshot().tdengine_functions());
    move |text| Ok(pattern::parse(text, tdengine))
}

fn to_char(call: &Call<'_>, args: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    let texts = if args[0].data_type().is_numeric() {
        map_parsed(&args[1], NumberPattern::parse, numbers_to_print(&args[0])?, |pattern, number| {
            Ok(Some(pattern.print(number)))
        })
    } else {
        map_parsed(&args[1], pattern_parser(call), times_to_print(call, &args[0])?, |pattern, time| {
            (!pattern.is_empty()).then(|| time.print(pattern)).transpose().map_err(to_datafusion)
        })
    };
    Ok(Arc::new(StringArray::from(texts?)))
}

fn numbers_to_print(array: &ArrayRef) -> Result<Vec<Option<Number>>> {
    if array.data_type().is_floating() {
        let digits = if *array.data_type() == DataType::Float64 { f64::DIGITS } else { f32::DIGITS };
        let floats = crate::to_numbers::<Float64Type>(array)?;
        return Ok(floats.iter().map(|value| Some(Number::Float(value?, digits as usize))).collect());
    }
    let exact = to_unscaled(array)?;
    Ok(exact.iter().map(|value| Some(Number::Exact(value?, exact.scale().into()))).collect())
}

fn times_to_print(call: &Call<'_>, array: &ArrayRef) -> Result<Vec<Option<TimeFields>>> {
    if is_interval_or_time(array.data_type()) {
        return Ok(to_intervals(array)?.iter().map(|interval| interval.map(TimeFields::from_interval)).collect());
    }
    let times = to_timestamps(call, array)?;
    let zone = times.zoned.then_some(call.zone()?);
    let fields = |ticks| (!is_infinite(ticks)).then(|| TimeFields::from_timestamp(ticks, times.per_second, zone));
    Ok(times.ticks.iter().map(|ticks| ticks.and_then(fields)).collect())
}

fn to_number(_: &Call<'_>, args: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    let texts = cast(&args[0], &DataType::Utf8)?;
    let numbers = map_parsed(&args[1], NumberPattern::parse, texts.as_string::<i32>(), |pattern, text| {
        pattern.read(text).map_err(to_datafusion)
    })?;
    trim_scale(&(Arc::new(StringArray::from(numbers)) as ArrayRef))
}

/// Parses each date or time string in `args[0]` with the format in `args[1]`, such as `YYYY-MM-DD`. `finish` builds the
/// result from the parsed fields. If the format contains `FF1` to `FF6`, `finish` also receives that number of
/// fractional digits, to round the seconds to.
fn read_times<T>(
    call: &Call<'_>,
    args: &[ArrayRef],
    finish: impl Fn(DateTimeFields, Option<u32>) -> Result<T>,
) -> Result<Vec<Option<T>>> {
    let texts = cast(&args[0], &DataType::Utf8)?;
    map_parsed(&args[1], pattern_parser(call), texts.as_string::<i32>(), |pattern, text| {
        let parsed = read::read_fields(text, pattern).map_err(to_datafusion)?;
        finish(parsed.resolve(text).map_err(to_datafusion)?, parsed.precision).map(Some)
    })
}

fn read_timestamps(call: &Call<'_>, args: &[ArrayRef], per_second: i64) -> Result<Int64Array> {
    let zone = call.zone()?;
    let ticks = read_times(call, args, |fields, digits| {
        let ticks = to_ticks(fields.epoch_seconds(zone), fields.nanos, per_second)?;
        digits.map_or(Ok(ticks), |digits| round_timestamp(ticks, per_second, digits))
    });
    Ok(ticks?.into())
}

fn to_date(call: &Call<'_>, args: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    if let [texts] = args {
        return convert_argument(call, &cast(texts, &DataType::Utf8)?, PgType::DATE);
    }
    Ok(Arc::new(Date32Array::from(read_times(call, args, |fields, _| super::time::to_date32(fields.days))?)))
}

fn to_timestamp(call: &Call<'_>, args: &[ArrayRef], _: usize, result: &FieldRef) -> Result<ArrayRef> {
    let micros = match args {
        [seconds] if seconds.data_type().is_numeric() => {
            let seconds = floats::cast_nearest(seconds, &DataType::Float64)?;
            seconds.as_primitive::<Float64Type>().try_unary::<_, Int64Type, _>(epoch_micros)?
        }
        // A dashboard's variable can be a number in quotes.
        [times] => super::series::argument_ticks(call, times, true, 1_000_000).or_else(|error| {
            let seconds = cast(times, &DataType::Float64).ok().filter(|read| read.null_count() == times.null_count());
            seconds.ok_or(error)?.as_primitive::<Float64Type>().try_unary::<_, Int64Type, _>(epoch_micros)
        })?,
        _ => read_timestamps(call, args, 1_000_000)?,
    };
    Ok(cast(&micros, result.data_type())?)
}

fn epoch_micros(seconds: f64) -> Result<i64> {
    if seconds.is_nan() {
        return Err(to_datafusion(error!(DatetimeFieldOverflow, "timestamp cannot be NaN")));
    }
    let micros = (seconds * 1e6).round_ties_even() as i64;
    if is_infinite(micros) && seconds.is_finite() { Err(out_of_range("timestamp")) } else { Ok(micros) }
}
