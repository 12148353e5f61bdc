//! `date_trunc(unit, x [, zone])` for timestamps and intervals.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, IntervalMonthDayNanoArray};
use arrow::compute::cast;
use arrow::datatypes::FieldRef;
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::datetime_ops::{is_interval_or_time, out_of_range, to_intervals};
use super::{SECOND_NS, is_infinite, parse_unit, parse_zones, split_local, timestamp_field, to_ticks, to_timestamps};
use crate::pg::batch_function::{BatchFunction, map_parsed, result_field, undefined_function};
use crate::pg::scalar::Call;
use syntax::pgtype::PgType;
use syntax::pgvalue::calendar::{Date, Unit};
use syntax::pgvalue::{TimeZone, truncate_interval};

/// Returns the function `date_trunc`.
pub(super) fn function() -> ScalarUDF {
    BatchFunction::udf("date_trunc", result_type, date_trunc)
}

fn result_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [_, value, rest @ ..] if is_interval_or_time(value.data_type()) => {
            result_field("date_trunc", fields, rest.is_empty(), PgType::INTERVAL)
        }
        [_, value] => Ok(timestamp_field(value)),
        [_, value, _] => Ok(super::instant_field(value)),
        _ => Err(undefined_function("date_trunc", fields)),
    }
}

fn date_trunc(call: &Call<'_>, args: &[ArrayRef], _: usize, result: &FieldRef) -> Result<ArrayRef> {
    let source = PgType::from_field(result);
    let parse = |name: &str| match parse_unit(name, source)? {
        Unit::WEEK if source == PgType::INTERVAL => {
            Err(error!(FeatureNotSupported, "unit \"{name}\" not supported for type interval"))
        }
        unit => Ok(unit),
    };
    if source == PgType::INTERVAL {
        let truncated = map_parsed(&args[0], parse, &to_intervals(&args[1])?, |unit, value| {
            Ok(Some(truncate_interval(value, *unit)))
        })?;
        return Ok(Arc::new(IntervalMonthDayNanoArray::from(truncated)));
    }
    let times = to_timestamps(call, &args[1])?;
    let default_zone = if times.zoned { call.zone()? } else { TimeZone::UTC };
    let zones = args.get(2).map(parse_zones).transpose()?;
    let zone_of = |row: usize| zones.as_ref().map_or(Some(default_zone), |zones| zones[row]);
    let rows = times.ticks.iter().enumerate().map(|(row, ticks)| ticks.zip(zone_of(row)));
    let ticks = map_parsed(&args[0], parse, rows, |unit, (ticks, zone)| {
        truncate(*unit, zone, ticks, times.per_second).map(Some)
    })?;
    Ok(cast(&Int64Array::from(ticks), result.data_type())?)
}

fn truncate(unit: Unit, zone: TimeZone, ticks: i64, per_second: i64) -> Result<i64> {
    if is_infinite(ticks) {
        return Ok(ticks);
    }
    let (days, nanos) = split_local(zone, ticks, per_second);
    let first_day = match unit {
        // Keep the UTC offset, so that the two occurrences of a repeated hour stay distinct.
        Unit::Nanos(step) => {
            return ticks.checked_sub(nanos % step / (SECOND_NS / per_second)).ok_or_else(|| out_of_range("timestamp"));
        }
        Unit::WEEK => Date::from_days(days).monday().days,
        Unit::Days(_) => days,
        Unit::Months(step) => {
            // Centuries and millennia begin with the year 1, decades with the year 0.
            let date = Date::from_days(days);
            let first_year = i64::from(unit != Unit::DECADE);
            let excess = ((date.year - first_year) * 12 + date.month - 1).rem_euclid(step);
            Date::first_of_month(date.year, date.month - excess).days
        }
    };
    to_ticks(zone.local_to_epoch(first_day * 86_400), 0, per_second)
}
