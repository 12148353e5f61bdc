//! Casts to `timestamp(n)`, `time(n)` and intervals with a qualifier, all of which round the seconds.
//! `sql_query::compat` rewrites such casts into these functions.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, IntervalMonthDayNanoArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Int64Type, IntervalMonthDayNanoType, UInt64Type};
use datafusion::common::{Result, exec_err, plan_err};
use datafusion::logical_expr::ScalarUDF;

use super::datetime_ops::{is_interval_or_time, out_of_range, to_intervals};
use super::{is_infinite, per_second};
use crate::pg::batch_function::{BatchFunction, is_text, parse_texts, result_field};
use crate::pg::scalar::Call;
use crate::to_numbers;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::IntervalQualifier;

/// PostgreSQL's epoch, 2000-01-01, in seconds since the Unix epoch. When timestamps are rounded, ties are rounded away
/// from this instant.
const POSTGRES_EPOCH_S: i64 = 946_684_800;

/// Returns the functions `pg_precision` and `pg_interval`.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    vec![
        BatchFunction::udf("pg_precision", same_type, |_, args, _, result| round_to_precision(args, result)),
        BatchFunction::udf("pg_interval", interval_type, cast_to_interval),
    ]
}

fn interval_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let accepted = matches!(fields, [value, _, _] if is_text(value) || is_interval_or_time(value.data_type()));
    result_field("interval", &fields[..fields.len().min(1)], accepted, PgType::INTERVAL)
}

/// Casts the strings or intervals in `args[0]` to a type such as `INTERVAL DAY TO SECOND(3)`. The constant `args[1]`
/// names the fields (`DAY TO SECOND`), and `args[2]` is the number of fractional digits (3).
fn cast_to_interval(call: &Call<'_>, args: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    let fields = cast(&args[1], &DataType::Utf8)?;
    let fields = fields.as_string::<i32>().iter().flatten().next().unwrap_or("SECOND");
    let digits = to_numbers::<UInt64Type>(&args[2])?.iter().next().flatten();
    let Some(qualifier) = IntervalQualifier::new(fields, digits) else {
        return exec_err!("invalid interval fields: {fields}");
    };
    if args[0].data_type().is_string() {
        let style = crate::pg::casts::text::value_settings(call)?.interval_style;
        return Ok(Arc::new(IntervalMonthDayNanoArray::from(parse_texts(&args[0], |text| {
            qualifier.parse(text, style)
        })?)));
    }
    let qualified =
        to_intervals(&args[0])?.try_unary::<_, IntervalMonthDayNanoType, _>(|interval| qualifier.apply(interval));
    Ok(Arc::new(qualified.map_err(to_datafusion)?))
}

/// Rounds the seconds of a timestamp to `digits` digits after the point.
pub(crate) fn round_timestamp(ticks: i64, per_second: i64, digits: u32) -> Result<i64> {
    round_to_step(ticks, POSTGRES_EPOCH_S * per_second, (per_second / 10_i64.pow(digits)).max(1))
        .ok_or_else(|| out_of_range("timestamp"))
}

fn same_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields.first() {
        Some(argument) => Ok(argument.clone()),
        None => plan_err!("a cast requires an operand"),
    }
}

/// Rounds times or timestamps to the constant number of fractional digits given by the second argument.
fn round_to_precision(args: &[ArrayRef], result: &FieldRef) -> Result<ArrayRef> {
    let times = &args[0];
    let digits = cast(&args[1], &DataType::Int64)?;
    let (DataType::Timestamp(unit, _) | DataType::Time64(unit) | DataType::Time32(unit)) = times.data_type() else {
        return exec_err!("type {} has no fractional seconds to round", times.data_type());
    };
    let digits = digits.as_primitive::<Int64Type>().iter().flatten().next();
    let steps = 10_i64.pow(digits.map_or(0, |digits| digits.clamp(0, 9) as u32));
    let step = per_second(*unit) / steps;
    if step <= 1 {
        return Ok(times.clone());
    }
    let origin =
        if matches!(result.data_type(), DataType::Timestamp(..)) { POSTGRES_EPOCH_S * per_second(*unit) } else { 0 };
    let rounded = |ticks| round_to_step(ticks, origin, step).ok_or_else(|| out_of_range("timestamp"));
    let ticks = cast(times, &DataType::Int64)?;
    let rounded = ticks.as_primitive::<Int64Type>().try_unary::<_, Int64Type, _>(rounded)?;
    Ok(cast(&rounded, result.data_type())?)
}

/// Rounds `ticks` to the nearest multiple of `step` from `origin`, with halves rounded away from `origin`. Returns
/// `None` on overflow.
fn round_to_step(ticks: i64, origin: i64, step: i64) -> Option<i64> {
    // Infinite values are not rounded.
    if is_infinite(ticks) {
        return Some(ticks);
    }
    let [ticks, origin, step] = [ticks, origin, step].map(i128::from);
    let away = ticks - origin;
    i64::try_from(origin + (away + step / 2 * away.signum()) / step * step).ok()
}

#[cfg(test)]
mod tests {
    use super::round_to_step;

    #[test]
    fn halves_are_rounded_away_from_zero() {
        let rounded = [14, 15, -14, -15, 0].map(|ticks| round_to_step(ticks, 0, 10));
        assert_eq!(rounded, [10, 20, -10, -20, 0].map(Some));
        assert_eq!([107, 95, 94].map(|ticks| round_to_step(ticks, 100, 10)), [110, 90, 90].map(Some));
    }

    #[test]
    fn extreme_values_do_not_panic() {
        assert_eq!([i64::MIN, i64::MAX].map(|ticks| round_to_step(ticks, 100, 10)), [i64::MIN, i64::MAX].map(Some));
        assert_eq!([i64::MIN + 1, i64::MAX - 1].map(|ticks| round_to_step(ticks, 100, 10)), [None, None]);
    }
}
