//! `date_bin` and TimescaleDB's `time_bucket`, which return the start of the bucket that contains a value.

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, IntervalMonthDayNanoArray};
use arrow::compute::{CastOptions, cast_with_options, nullif};
use arrow::datatypes::{DataType, FieldRef, Int64Type, IntervalMonthDayNano};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;
use model::types::interval::length_nanos;

use super::borders::{Borders, LocalSteps};
use super::datetime_ops::{DAY_NS, add_interval, is_interval_or_time, negate_interval, out_of_range, to_intervals};
use super::{SECOND_NS, is_infinite, parse_zones, timestamp_field, to_local, to_ticks, to_timestamps, to_utc};
use crate::pg::batch_function::{BatchFunction, is_text, parse_texts, result_field, undefined_function};
use crate::pg::casts::text::convert_argument;
use crate::pg::format::parse_intervals;
use crate::pg::scalar::Call;
use crate::pg::series;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::TimeZone;
use syntax::pgvalue::calendar::Date;

/// The default origin of `time_bucket`: Monday 2000-01-03, in seconds since the epoch.
const MONDAY_S: i64 = 946_857_600;

/// Returns the functions `date_bin` and `time_bucket`.
pub(super) fn functions() -> [ScalarUDF; 2] {
    [
        BatchFunction::udf("date_bin", date_bin_type, date_bin),
        BatchFunction::udf("time_bucket", time_bucket_type, time_bucket),
    ]
}

/// Returns the `time_bucket` that returns a date for a date unless a third argument is text.
pub fn date_keeping_bucket() -> ScalarUDF {
    let describe = |fields: &[FieldRef]| match fields {
        [_, day, rest @ ..] if *day.data_type() == DataType::Date32 && !rest.iter().any(is_text) => {
            time_bucket_type(fields).and_then(|_| result_field("time_bucket", fields, true, PgType::DATE))
        }
        _ => time_bucket_type(fields),
    };
    BatchFunction::udf("time_bucket", describe, time_bucket)
}

fn date_bin_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [_, time, origin] if matches!(origin.data_type(), DataType::Timestamp(_, Some(_))) => {
            Ok(super::instant_field(time))
        }
        [_, time] | [_, time, _] => Ok(timestamp_field(time)),
        _ => Err(undefined_function("date_bin", fields)),
    }
}

fn time_bucket_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [_, value] | [_, value, _] if value.data_type().is_integer() => {
            let accepted = fields.iter().all(|field| field.data_type().is_integer() || is_text(field));
            result_field("time_bucket", fields, accepted, PgType::from_field(value))
        }
        [width, ..] if width.data_type().is_numeric() => Err(undefined_function("time_bucket", fields)),
        [_, time] | [_, time, _] => Ok(timestamp_field(time)),
        [_, time, zone, _] | [_, time, zone, _, _] if is_text(zone) => Ok(timestamp_field(time)),
        _ => Err(undefined_function("time_bucket", fields)),
    }
}

pub(super) fn read_intervals(call: &Call<'_>, array: &ArrayRef) -> Result<IntervalMonthDayNanoArray> {
    if array.data_type().is_string() { parse_intervals(call, array) } else { to_intervals(array) }
}

/// Builds the result column of `date_bin` or `time_bucket`, in which `bucket(row)` gives the start of each row's
/// bucket. The result is NULL where any of the argument columns in `required` is NULL.
fn map_rows(required: &[ArrayRef], result: &FieldRef, bucket: impl Fn(usize) -> Result<i64>) -> Result<ArrayRef> {
    let nulls: Vec<_> = required.iter().filter_map(|arg| arg.logical_nulls()).collect();
    let start = |row| nulls.iter().all(|nulls| nulls.is_valid(row)).then(|| bucket(row)).transpose();
    let starts = (0..required[0].len()).map(start).collect::<Result<Int64Array>>()?;
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    cast_with_options(&starts, result.data_type(), &strict).map_err(|_| out_of_range("timestamp"))
}

fn date_bin(call: &Call<'_>, args: &[ArrayRef], _: usize, result: &FieldRef) -> Result<ArrayRef> {
    let widths = read_intervals(call, &args[0])?;
    let times = to_timestamps(call, &args[1])?;
    let origins =
        args.get(2).map(|origins| series::argument_ticks(call, origins, times.zoned, times.per_second)).transpose()?;
    map_rows(args, result, |row| {
        let origin = origins.as_ref().map_or(0, |origins| origins.value(row));
        Buckets { width: widths.value(row), origin, per_second: times.per_second }.start_of(times.ticks.value(row))
    })
}

/// The optional arguments of `time_bucket`.
#[derive(Default)]
struct BucketOptions {
    zones: Vec<Option<TimeZone>>,
    origins: Option<ArrayRef>,
    offsets: Option<ArrayRef>,
}

impl BucketOptions {
    /// Parses the optional arguments: `(origin)`, `(offset)` or `(zone [, origin [, offset]])`.
    fn read(args: &[ArrayRef]) -> Result<Self> {
        Ok(match args {
            [] => Self::default(),
            [texts] if texts.data_type().is_string() => {
                let parse = |text: &str| match TimeZone::parse_at_time_zone(text) {
                    Err(_) if text.contains(|c: char| c.is_ascii_digit()) || text == "epoch" => Ok(None),
                    zone => zone.map(Some),
                };
                // A string that is not a time zone is an origin.
                let zones: Vec<_> = parse_texts(texts, parse)?.into_iter().map(Option::flatten).collect();
                let is_zone: BooleanArray = zones.iter().map(|zone| Some(zone.is_some())).collect();
                Self { zones, origins: Some(nullif(texts, &is_zone)?), offsets: None }
            }
            [offsets] if is_interval_or_time(offsets.data_type()) => {
                Self { offsets: Some(offsets.clone()), ..Self::default() }
            }
            [origins] => Self { origins: Some(origins.clone()), ..Self::default() },
            [zones, origins, offsets @ ..] => {
                Self { zones: parse_zones(zones)?, origins: Some(origins.clone()), offsets: offsets.first().cloned() }
            }
        })
    }
}

fn time_bucket(call: &Call<'_>, args: &[ArrayRef], _: usize, result: &FieldRef) -> Result<ArrayRef> {
    if *result.data_type() == DataType::Date32 {
        let mut args = args.to_vec();
        let local = result_field("time_bucket", &[], true, PgType::TIMESTAMP)?;
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        if args[1]
            .as_primitive::<arrow::datatypes::Date32Type>()
            .iter()
            .flatten()
            .any(|day| i64::from(day).checked_mul(DAY_NS / 1000).is_none())
        {
            return Err(out_of_range("date"));
        }
        args[1] = cast_with_options(&args[1], local.data_type(), &strict)?;
        return Ok(cast_with_options(&compute_buckets(call, &args, &local)?, &DataType::Date32, &strict)?);
    }
    compute_buckets(call, args, result)
}

fn compute_buckets(call: &Call<'_>, args: &[ArrayRef], result: &FieldRef) -> Result<ArrayRef> {
    if result.data_type().is_numeric() {
        let args = args.iter().map(|arg| convert_argument(call, arg, PgType::INT8)).collect::<Result<Vec<_>>>()?;
        let value = |at: usize, row| args.get(at).map_or(0, |arg| arg.as_primitive::<Int64Type>().value(row));
        return map_rows(&args, result, |row| round_down(value(1, row), value(0, row).into(), value(2, row)));
    }
    let widths = read_intervals(call, &args[0])?;
    let times = to_timestamps(call, &args[1])?;
    let per_second = times.per_second;
    let session_zone = call.zone()?;
    let BucketOptions { zones, origins, offsets } = BucketOptions::read(&args[2..])?;
    let origins = origins.map(|origins| series::argument_ticks(call, &origins, times.zoned, per_second)).transpose()?;
    let offsets = offsets.map(|offsets| read_intervals(call, &offsets)).transpose()?;
    let default_zone = if *args[1].data_type() == DataType::Date32 { session_zone } else { TimeZone::UTC };
    // After a time zone argument, NULL selects the default origin or offset.
    map_rows(&args[..args.len().min(3)], result, |row| {
        let zone = zones.get(row).copied().flatten();
        // If a time zone is given, a timestamp without time zone is interpreted in the session's time zone.
        let clock = if zone.is_some() && !times.zoned { session_zone } else { TimeZone::UTC };
        let instant = |ticks| if clock == TimeZone::UTC { ticks } else { to_utc(clock, ticks, per_second) };
        let zone = zone.unwrap_or(default_zone);
        let origin =
            origins.as_ref().filter(|origins| origins.is_valid(row)).map(|origins| instant(origins.value(row)));
        let origin = origin.map_or(MONDAY_S * per_second, |origin| to_local(zone, origin, per_second));
        let offset = offsets.as_ref().filter(|offsets| offsets.is_valid(row)).map(|offsets| offsets.value(row));
        let buckets = Buckets { width: widths.value(row), origin, per_second }.align_to_months()?;
        Ok(to_local(clock, buckets.start_in_zone(instant(times.ticks.value(row)), zone, offset)?, per_second))
    })
}

/// Returns where the buckets of `function` start, given one row of its arguments.
pub(super) fn find_steps(call: &Call<'_>, function: &str, args: &[ArrayRef]) -> Option<LocalSteps> {
    let width = read_intervals(call, &args[0]).ok()?.iter().next()??;
    let times = to_timestamps(call, &args[1]).ok()?;
    let (options, default_origin_s) = match function {
        "date_bin" => (BucketOptions { origins: args.get(2).cloned(), ..BucketOptions::default() }, 0),
        _ => (BucketOptions::read(&args[2..]).ok()?, MONDAY_S),
    };
    let zone = options.zones.first().copied().flatten();
    let per_second = times.per_second;
    let origins = options.origins.map(|origins| series::argument_ticks(call, &origins, times.zoned, per_second));
    let origin = origins.transpose().ok()?.and_then(|origins| origins.iter().next()?);
    let offsets = options.offsets.map(|offsets| read_intervals(call, &offsets)).transpose().ok()?;
    let offset = offsets.and_then(|offsets| offsets.iter().next()?).unwrap_or_default();
    let is_whole = |interval: IntervalMonthDayNano| interval.nanoseconds % SECOND_NS == 0;
    if (zone.is_some() && !times.zoned)
        || origin.is_some_and(is_infinite)
        || offset.months != 0
        || !is_whole(offset)
        || !is_whole(width)
        || args.get(2).is_some_and(|option| option.logical_null_count() > 0)
    {
        return None;
    }
    let zone = zone.unwrap_or(TimeZone::UTC);
    let origin = origin.map_or(default_origin_s * per_second, |origin| to_local(zone, origin, per_second));
    let buckets = Buckets { width, origin, per_second };
    let origin = if function == "date_bin" { origin } else { buckets.align_to_months().ok()?.origin };
    let step = if width.months == 0 { length_nanos(width) } else { DAY_NS.into() };
    let borders =
        Borders::every(step)?.shift(i128::from(origin) * i128::from(SECOND_NS / per_second) + length_nanos(offset));
    Some(LocalSteps { borders, zone, returns_start: width.months == 0 })
}

fn round_down(value: i64, step: i128, origin: i64) -> Result<i64> {
    if step <= 0 {
        return Err(to_datafusion(error!(InvalidParameterValue, "period must be greater than 0")));
    }
    let excess = (i128::from(value) - i128::from(origin)).rem_euclid(step);
    i64::try_from(i128::from(value) - excess).map_err(|_| out_of_range("timestamp"))
}

/// Divides time into the consecutive buckets of `date_bin` or `time_bucket`, each `width` long. The arithmetic assumes
/// days of 24 hours; only `start_in_zone` accounts for daylight saving time.
struct Buckets {
    width: IntervalMonthDayNano,
    /// The timestamp to which the buckets are aligned. Every bucket starts a whole number of widths before or after it.
    origin: i64,
    per_second: i64,
}

impl Buckets {
    fn date_of(&self, ticks: i64) -> Date {
        Date::from_days(ticks.div_euclid(self.per_second * 86_400))
    }

    /// Makes monthly buckets start on the first day of a month, as `time_bucket` requires.
    fn align_to_months(mut self) -> Result<Self> {
        if self.width.months != 0 && !is_infinite(self.origin) {
            let date = self.date_of(self.origin);
            self.origin = to_ticks((date.days - date.day + 1) * 86_400, 0, self.per_second)?;
        }
        Ok(self)
    }

    fn start_of(&self, ticks: i64) -> Result<i64> {
        let refuse = |why: &str| Err(to_datafusion(error!(InvalidParameterValue, "{why}")));
        if is_infinite(self.origin) {
            return Err(out_of_range("origin"));
        }
        if is_infinite(ticks) {
            return Ok(ticks);
        }
        let IntervalMonthDayNano { months, days, nanoseconds } = self.width;
        if months == 0 {
            let tick_ns = SECOND_NS / self.per_second;
            if nanoseconds % tick_ns != 0 {
                return refuse("bucket width must be a multiple of the timestamp's precision");
            }
            let step = i128::from(days) * i128::from(DAY_NS / tick_ns) + i128::from(nanoseconds / tick_ns);
            return round_down(ticks, step, self.origin);
        }
        if days != 0 || nanoseconds != 0 {
            return refuse("a bucket width in months cannot also have a day or time component");
        }
        let start_within = |apart: i64| {
            let months = i32::try_from(round_down(apart, months.into(), 0)?).map_err(|_| out_of_range("timestamp"))?;
            add_interval(self.origin, IntervalMonthDayNano::new(months, 0, 0), TimeZone::UTC, self.per_second)
        };
        let date = self.date_of(ticks);
        let origin = self.date_of(self.origin);
        let apart = (date.year - origin.year) * 12 + date.month - origin.month;
        match start_within(apart)? {
            later if later > ticks => start_within(apart - 1),
            start => Ok(start),
        }
    }

    /// Returns the start of the bucket that contains `ticks`, with the buckets laid out in the local time of `zone` and
    /// shifted by `offset`. The result is never later than `ticks`.
    fn start_in_zone(&self, ticks: i64, zone: TimeZone, offset: Option<IntervalMonthDayNano>) -> Result<i64> {
        let local = to_local(zone, ticks, self.per_second);
        let shift = |ticks, by| add_interval(ticks, by, TimeZone::UTC, self.per_second);
        let start = match offset {
            Some(offset) => shift(self.start_of(shift(local, negate_interval(offset)?)?)?, offset)?,
            None => self.start_of(local)?,
        };
        if zone == TimeZone::UTC || is_infinite(ticks) {
            return Ok(start);
        }
        // If the first hour of a day is repeated, the day starts at its first occurrence.
        if (self.width.months != 0 || self.width.days != 0)
            && let Some(east) = zone.local_offsets(start.div_euclid(self.per_second)).earliest()
        {
            return Ok(start.saturating_sub(i64::from(east) * self.per_second));
        }
        let instant = to_utc(zone, start, self.per_second);
        Ok(if instant <= ticks { instant } else { start.saturating_sub(local - ticks) })
    }
}
