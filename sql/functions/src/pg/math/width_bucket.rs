//! `width_bucket(value, low, high, count)` and `width_bucket(value, thresholds)`, which return the number of the
//! histogram bucket that contains a value.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, make_comparator};
use arrow::compute::{SortOptions, cast_with_options};
use arrow::datatypes::{
    DataType, Decimal128Type, Decimal256Type, FieldRef, Float64Type, Int32Type, IntervalMonthDayNano, TimeUnit, i256,
};
use datafusion::common::Result;
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::common::utils::normalize_float_zero;
use datafusion::logical_expr::ScalarUDF;
use datafusion::logical_expr::type_coercion::binary::comparison_coercion;
use model::{error, fail};

use crate::floats;
use crate::pg::batch_function::{BatchFunction, is_text, result_field, undefined_function};
use crate::pg::casts::text::convert_argument;
use crate::pg::numeric::to_numeric;
use crate::pg::scalar::Call;
use crate::pg::series;
use crate::pg::time::SECOND_NS;
use crate::pg::time::datetime_ops::{DAY_NS, to_intervals};
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::NumericShape;

/// Returns the function `width_bucket`.
pub(super) fn function() -> ScalarUDF {
    BatchFunction::udf("width_bucket", result_type, |call, args, _, _| match args {
        [values, thresholds] => Ok(Arc::new(bucket_by_thresholds(call, values, thresholds)?)),
        _ => Ok(Arc::new(bucket_by_bounds(call, args)?)),
    })
}

fn result_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let accepted = match fields {
        [_, thresholds] => is_text(thresholds) || matches!(thresholds.data_type(), DataType::List(_)),
        [_, _, _, count] if is_text(count) || count.data_type().is_integer() => {
            fields.iter().all(|field| is_text(field) || field.data_type().is_numeric())
        }
        _ => false,
    };
    result_field("width_bucket", fields, accepted, PgType::INT4)
}

/// Finds each value's bucket among equal-width buckets. Numerics are divided exactly, unless one of the arguments is a
/// float.
fn bucket_by_bounds(call: &Call<'_>, args: &[ArrayRef]) -> Result<Int32Array> {
    let types = || args[..3].iter().map(|arg| arg.data_type());
    let is_exact = !types().any(DataType::is_floating) && types().any(DataType::is_decimal);
    let scale = types()
        .map(|data_type| NumericShape::from_arrow(data_type).unwrap_or(NumericShape::VARIABLE).scale)
        .max()
        .unwrap_or(0);
    let prepare = |arg: &ArrayRef| match is_exact {
        true => to_numeric(arg, &DataType::Decimal256(76, scale.cast_signed()), false),
        false => convert_argument(call, arg, PgType::FLOAT8),
    };
    let numbers = [prepare(&args[0])?, prepare(&args[1])?, prepare(&args[2])?];
    let counts = convert_argument(call, &args[3], PgType::INT4)?;
    let bucket = |(row, count): (usize, Option<i32>)| {
        let count = count.filter(|_| numbers.iter().all(|arg| arg.is_valid(row)))?;
        Some(match is_exact {
            true => exact_bucket(numbers.each_ref().map(|arg| arg.as_primitive::<Decimal256Type>().value(row)), count),
            false => float_bucket(numbers.each_ref().map(|arg| arg.as_primitive::<Float64Type>().value(row)), count),
        })
    };
    counts
        .as_primitive::<Int32Type>()
        .iter()
        .enumerate()
        .map(|row| bucket(row).transpose().map_err(to_datafusion))
        .collect()
}

fn exact_bucket([value, low, high]: [i256; 3], count: i32) -> model::Result<i32> {
    find_bucket([value, low, high], count, || {
        let before = value.checked_sub(low)?.checked_mul(count.into())?.checked_div(high.checked_sub(low)?)?;
        Some(before.as_i128() as i32)
    })
}

fn float_bucket([value, low, high]: [f64; 3], count: i32) -> model::Result<i32> {
    if value.is_nan() || low.is_nan() || high.is_nan() {
        fail!(InvalidArgumentForWidthBucket, "operand, lower bound, and upper bound cannot be NaN");
    }
    if low.is_infinite() || high.is_infinite() {
        fail!(InvalidArgumentForWidthBucket, "lower and upper bounds must be finite");
    }
    // Scaling by a power of two is exact, and keeps the product finite.
    let factor = if (f64::from(count) * (high - low)).is_finite() { 1.0 } else { f64::EPSILON };
    let before = f64::from(count) * (value * factor - low * factor) / (high * factor - low * factor);
    // PostgreSQL truncates after adding 1, which may round up.
    find_bucket([value, low, high], count, || Some((before + 1.0) as i32 - 1))
}

/// Returns which of `count` equal buckets from `low` to `high` contains `value`, counted from 1. The result is 0 before
/// the first bucket and `count + 1` after the last. `low` may exceed `high`. For a value in range, `buckets_before`
/// computes the number of whole buckets between `low` and it.
fn find_bucket<T: PartialOrd>(
    [value, low, high]: [T; 3],
    count: i32,
    buckets_before: impl Fn() -> Option<i32>,
) -> model::Result<i32> {
    if count <= 0 {
        fail!(InvalidArgumentForWidthBucket, "count must be greater than zero");
    }
    if low == high {
        fail!(InvalidArgumentForWidthBucket, "lower bound cannot equal upper bound");
    }
    let (is_before, is_after) = if low < high { (value < low, value >= high) } else { (value > low, value <= high) };
    let bucket = match (is_before, is_after) {
        (true, _) => Some(0),
        (_, true) => count.checked_add(1),
        _ => buckets_before().map(|before| before.min(count - 1) + 1),
    };
    bucket.ok_or_else(|| error!(NumericValueOutOfRange, "integer out of range"))
}

/// Finds each value's bucket by counting the thresholds that do not exceed it. The thresholds must be sorted.
fn bucket_by_thresholds(call: &Call<'_>, values: &ArrayRef, lists: &ArrayRef) -> Result<Int32Array> {
    let undefined = || undefined_function("width_bucket", call.fields);
    let lists = match lists.data_type() {
        DataType::List(_) => Arc::clone(lists),
        _ => convert_argument(call, lists, PgType::from_field(&call.fields[0]).array_type().ok_or_else(undefined)?)?,
    };
    let lists = lists.as_list::<i32>();
    let values = match values.data_type().is_string() {
        true => convert_argument(call, values, PgType::from_arrow(&lists.value_type()))?,
        false => Arc::clone(values),
    };
    let [values, thresholds] = make_comparable(call, [&values, lists.values()])?;
    let compare = make_comparator(&thresholds, &values, SortOptions::default())?;
    let search = |row: usize| {
        if lists.value(row).logical_null_count() > 0 {
            return Err(to_datafusion(error!(NullValueNotAllowed, "thresholds array must not contain NULLs")));
        }
        let first = lists.value_offsets()[row];
        let mut low = 0;
        let mut high = lists.value_length(row);
        while low < high {
            let middle = low.midpoint(high);
            (low, high) =
                if compare((first + middle) as usize, row).is_le() { (middle + 1, high) } else { (low, middle) };
        }
        Ok(low)
    };
    (0..lists.len()).map(|row| (values.is_valid(row) && lists.is_valid(row)).then(|| search(row)).transpose()).collect()
}

/// Converts two arrays to a common type that Arrow orders in the same way as SQL.
fn make_comparable(call: &Call<'_>, arrays: [&ArrayRef; 2]) -> Result<[ArrayRef; 2]> {
    let types = arrays.map(|array| array.data_type());
    let is_time = |data_type: &&DataType| matches!(data_type, DataType::Timestamp(..) | DataType::Date32);
    let has_nanos = types.iter().any(|data_type| matches!(data_type, DataType::Timestamp(TimeUnit::Nanosecond, _)));
    let prepare = |array: &ArrayRef| -> Result<ArrayRef> {
        match comparison_coercion(types[0], types[1]) {
            _ if types.iter().all(is_time) => {
                Ok(Arc::new(series::argument_ticks(call, array, true, if has_nanos { SECOND_NS } else { 1_000_000 })?))
            }
            Some(common) if common.is_numeric() && types.iter().any(|data_type| data_type.is_floating()) => {
                Ok(normalize_float_zero(&floats::cast_nearest(array, &DataType::Float64)?))
            }
            Some(DataType::Interval(_) | DataType::Duration(_)) => {
                let length = |interval: IntervalMonthDayNano| {
                    (i128::from(interval.months) * 30 + i128::from(interval.days)) * i128::from(DAY_NS)
                        + i128::from(interval.nanoseconds)
                };
                Ok(Arc::new(to_intervals(array)?.unary::<_, Decimal128Type>(length)))
            }
            Some(common) if !common.is_nested() => Ok(cast_with_options(array, &common, &DEFAULT_CAST_OPTIONS)?),
            _ => Err(undefined_function("width_bucket", call.fields)),
        }
    };
    Ok([prepare(arrays[0])?, prepare(arrays[1])?])
}
