//! Casts and arithmetic for dates and timestamps that may be `infinity` or `-infinity`. Those are stored as the largest
//! and smallest value of the type, which Arrow would treat as ordinary times.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, Int64Array};
use arrow::compute::kernels::numeric::sub;
use arrow::datatypes::{DataType, Date32Type, Field, FieldRef, Int32Type, Int64Type, TimeUnit};
use datafusion::common::{Result, plan_err};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{ScalarUDF, TypeSignature};
use model::error;

use super::{Timestamps, is_infinite, per_second, to_local, to_timestamps, to_utc};
use crate::pg::batch_function::{BatchFunction, plain_field};
use crate::pg::scalar::Call;
use sql_context::error::to_datafusion;
use syntax::pgvalue::TimeZone;

const DAY_S: i64 = 86_400;

/// Returns the infinite timestamp that corresponds to an infinite date, or `None` if the date is finite.
pub(crate) const fn from_date(days: i32) -> Option<i64> {
    match days {
        i32::MAX => Some(i64::MAX),
        i32::MIN => Some(i64::MIN),
        _ => None,
    }
}

/// Returns the error (22008) for subtracting infinite dates or timestamps, whose difference no interval can represent.
pub(crate) fn subtraction_error(what: &str) -> DataFusionError {
    to_datafusion(error!(DatetimeFieldOverflow, "cannot subtract infinite {what}"))
}

/// Fails with 22008 if `values` has an infinite timestamp, which is no number of ticks.
pub(crate) fn check_finite(values: &ArrayRef) -> Result<()> {
    if !matches!(values.data_type(), DataType::Timestamp(..)) {
        return Ok(());
    }
    crate::to_numbers::<Int64Type>(values)?.iter().flatten().try_for_each(|ticks| require_finite(ticks).map(drop))
}

/// Converts an argument to timestamps, or fails with 22008 if one of them is infinite.
pub(in crate::pg) fn to_finite_timestamps(call: &Call<'_>, values: &ArrayRef) -> Result<Timestamps> {
    let times = to_timestamps(call, values)?;
    times.ticks.iter().flatten().try_for_each(|ticks| require_finite(ticks).map(drop))?;
    Ok(times)
}

/// Returns the ticks of a timestamp, or fails with 22008 if it is infinite.
pub(crate) fn require_finite(ticks: i64) -> Result<i64> {
    if is_infinite(ticks) {
        return Err(to_datafusion(error!(DatetimeFieldOverflow, "an infinite timestamp is not allowed here")));
    }
    Ok(ticks)
}

/// Converts each date to the timestamp of its midnight, with `per_second` units per second. An infinite date becomes an
/// infinite timestamp.
pub(crate) fn dates_to_ticks(dates: &ArrayRef, per_second: i64) -> Result<Int64Array> {
    let midnight = |day: i32| {
        let outside = || to_datafusion(error!(DatetimeFieldOverflow, "date out of range for timestamp"));
        from_date(day).or_else(|| i64::from(day).checked_mul(DAY_S * per_second)).ok_or_else(outside)
    };
    dates.as_primitive::<Date32Type>().iter().map(|day| day.map(midnight).transpose()).collect()
}

/// Casts a date or timestamp to another date or time type. Local times and instants are converted in `zone`.
pub(crate) fn cast_in_zone(array: &ArrayRef, to: &DataType, zone: TimeZone) -> Result<ArrayRef> {
    let shift = |times: &ArrayRef, unit: TimeUnit, convert: fn(TimeZone, i64, i64) -> i64| -> Result<Int64Array> {
        let ticks = arrow::compute::cast(times, &DataType::Int64)?;
        Ok(ticks.as_primitive::<Int64Type>().unary(|ticks| convert(zone, ticks, per_second(unit))))
    };
    match (array.data_type(), to) {
        (DataType::Timestamp(_, Some(_)), DataType::Timestamp(_, Some(_))) => cast(array, to),
        (DataType::Timestamp(unit, Some(_)), _) => {
            cast(&arrow::compute::cast(&shift(array, *unit, to_local)?, &DataType::Timestamp(*unit, None))?, to)
        }
        (_, DataType::Timestamp(unit, Some(_))) => {
            let local = cast(array, &DataType::Timestamp(*unit, None))?;
            Ok(arrow::compute::cast(&shift(&local, *unit, to_utc)?, to)?)
        }
        _ => cast(array, to),
    }
}

/// Casts between dates and timestamps without a time zone conversion, and preserves infinite values.
pub(crate) fn cast(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let arrow_cast = |array: &dyn Array| Ok(arrow::compute::cast(array, to)?);
    let unit = match (array.data_type(), to) {
        (DataType::Date32, DataType::Timestamp(unit, _)) => {
            return arrow_cast(&dates_to_ticks(array, per_second(*unit))?);
        }
        (DataType::Timestamp(unit, _), _) => *unit,
        _ => return arrow_cast(array),
    };

    // Arrow's cast suffices if all values are finite, unless it can overflow, which would give NULL.
    let ticks = arrow::compute::cast(array, &DataType::Int64)?;
    let ticks = ticks.as_primitive::<Int64Type>();
    let may_overflow = matches!(to, DataType::Timestamp(finer, _) if *finer > unit);
    if !may_overflow && !ticks.iter().flatten().any(is_infinite) {
        return arrow_cast(array);
    }

    let from_per_second = per_second(unit);
    let out_of_range = || to_datafusion(error!(DatetimeFieldOverflow, "timestamp out of range"));
    match to {
        DataType::Timestamp(unit, _) => {
            let to_per_second = per_second(*unit);
            let scaled = |ticks: i64| match is_infinite(ticks) {
                true => Ok(ticks),
                false if to_per_second >= from_per_second => {
                    ticks.checked_mul(to_per_second / from_per_second).ok_or_else(out_of_range)
                }
                false => Ok(ticks.div_euclid(from_per_second / to_per_second)),
            };
            let scaled = ticks.iter().map(|ticks| ticks.map(scaled).transpose()).collect::<Result<Int64Array>>()?;
            arrow_cast(&scaled)
        }
        DataType::Date32 => {
            let day = |ticks: i64| match ticks {
                i64::MAX => i32::MAX,
                i64::MIN => i32::MIN,
                ticks => ticks.div_euclid(from_per_second * DAY_S) as i32,
            };
            arrow_cast(&ticks.unary::<_, Int32Type>(day) as &Int32Array)
        }
        // Infinity has no time of day.
        _ => {
            let finite = ticks.unary_opt::<_, Int64Type>(|ticks| (!is_infinite(ticks)).then_some(ticks));
            arrow_cast(&arrow::compute::cast(&finite, array.data_type())?)
        }
    }
}

/// Replaces each infinite date or timestamp with a time so distant that it sorts alike, and to which an offset can be
/// added.
pub static MAKE_FINITE: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let returns = |fields: &[FieldRef]| plain_field(fields[0].data_type().clone());
    Arc::new(BatchFunction::immutable("pg_make_finite", TypeSignature::Any(1), returns, |_, args, _, _| {
        make_finite(&args[0])
    }))
});

fn make_finite(times: &ArrayRef) -> Result<ArrayRef> {
    const DISTANT_DAYS: i64 = 100_000 * 365;
    let (infinity, distant) = match times.data_type() {
        // Nanoseconds end after 292 years, so none of them is distant enough.
        DataType::Timestamp(TimeUnit::Nanosecond, _) => return check_finite(times).map(|()| Arc::clone(times)),
        DataType::Timestamp(unit, _) => (i64::MAX, DISTANT_DAYS * DAY_S * per_second(*unit)),
        _ => (i32::MAX.into(), DISTANT_DAYS),
    };
    let replace = |ticks: i64| if (-infinity..infinity).contains(&ticks) { ticks } else { distant * ticks.signum() };
    let ticks: Int64Array = crate::to_numbers::<Int64Type>(times)?.unary(replace);
    Ok(arrow::compute::cast(&ticks, times.data_type())?)
}

/// Returns the function that subtracts two timestamps of the same type and rejects infinite operands.
pub fn difference() -> &'static Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> =
        LazyLock::new(|| Arc::new(BatchFunction::udf("pg_time_between", difference_type, subtract_timestamps)));
    &FUNCTION
}

fn difference_type(fields: &[FieldRef]) -> Result<FieldRef> {
    // The planner gives both operands the same type only after it has first asked for that of the result.
    match fields.iter().map(|field| field.data_type()).find(|operand| matches!(operand, DataType::Timestamp(..))) {
        Some(DataType::Timestamp(unit, _)) if fields.len() == 2 => {
            Ok(Arc::new(Field::new("difference", DataType::Duration(*unit), true)))
        }
        _ => plan_err!("timestamp subtraction requires two timestamps of the same type"),
    }
}

fn subtract_timestamps(_: &Call<'_>, args: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    let left = arrow::compute::cast(&args[0], &DataType::Int64)?;
    let right = arrow::compute::cast(&args[1], &DataType::Int64)?;
    let mut pairs = left.as_primitive::<Int64Type>().iter().zip(right.as_primitive::<Int64Type>());
    if pairs.any(|pair| matches!(pair, (Some(left), Some(right)) if is_infinite(left) || is_infinite(right))) {
        return Err(subtraction_error("timestamps"));
    }
    Ok(sub(&args[0], &args[1])?)
}

#[cfg(test)]
mod tests {
    use arrow::array::{Date32Array, TimestampMicrosecondArray, TimestampMillisecondArray};

    use super::*;

    #[test]
    fn casts_preserve_infinity() {
        let times: ArrayRef = Arc::new(TimestampMillisecondArray::from(vec![i64::MAX, i64::MIN, -1]));
        let finer = cast(&times, &DataType::Timestamp(TimeUnit::Microsecond, None)).expect("they fit");
        assert_eq!(*finer, TimestampMicrosecondArray::from(vec![i64::MAX, i64::MIN, -1000]));
        let dates = cast(&times, &DataType::Date32).expect("they fit");
        assert_eq!(*dates, Date32Array::from(vec![i32::MAX, i32::MIN, -1]));
        let back = cast(&dates, &DataType::Timestamp(TimeUnit::Microsecond, None)).expect("they fit");
        assert_eq!(*back, TimestampMicrosecondArray::from(vec![i64::MAX, i64::MIN, -86_400_000_000]));
        let far: ArrayRef = Arc::new(Date32Array::from(vec![i32::MAX - 1]));
        assert!(cast(&far, &DataType::Timestamp(TimeUnit::Microsecond, None)).is_err());
    }
}
