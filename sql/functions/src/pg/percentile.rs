//! `percentile_cont` and `percentile_disc`, computed from a list of values. `sql_query::compat` rewrites the aggregates
//! so that they collect this list.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, ArrowPrimitiveType, AsArray, Float64Array, PrimitiveArray, UInt32Array,
    new_empty_array,
};
use arrow::compute::{SortOptions, sort_to_indices, take};
use arrow::datatypes::{
    DataType, Decimal128Type, Field, FieldRef, Float32Type, Float64Type, Int32Type, Int64Type, IntervalMonthDayNanoType,
};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::ScalarUDF;
use model::error;
use model::types::interval::length_nanos;

use super::batch_function::BatchFunction;
use super::time::datetime_ops::{out_of_range, scale_interval, to_intervals};
use crate::pg::batch_function::undefined_function;
use crate::to_numbers;
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

/// For more fractions, one sort is faster than selecting each.
const SELECTED_FRACTIONS_MAX: usize = 8;

/// Returns the two percentile functions. Their arguments are the list, a fraction or an array of fractions, and whether
/// to sort in descending order.
pub(super) fn functions() -> Vec<ScalarUDF> {
    vec![
        BatchFunction::udf(
            "pg_percentile_cont",
            |fields| result_type(fields, true),
            |_, args, _, result| compute_percentiles(args, result, interpolate),
        ),
        BatchFunction::udf(
            "pg_percentile_disc",
            |fields| result_type(fields, false),
            |_, args, _, result| compute_percentiles(args, result, pick),
        ),
    ]
}

fn result_type(fields: &[FieldRef], is_continuous: bool) -> Result<FieldRef> {
    let [values, fractions, _] = fields else { return Err(undefined_function("percentile", fields)) };
    let DataType::List(item) = values.data_type() else { return Err(undefined_function("percentile", fields)) };
    let item = match item.data_type() {
        _ if !is_continuous => item.as_ref().clone().with_nullable(true),
        DataType::Interval(_) | DataType::Duration(_) => field("item", PgType::INTERVAL, true),
        data_type if data_type.is_numeric() || data_type.is_null() => field("item", PgType::FLOAT8, true),
        _ => return Err(undefined_function("percentile_cont", &[Arc::clone(fractions), Arc::clone(item)])),
    };
    Ok(Arc::new(match fractions.data_type() {
        DataType::List(fraction) if fraction.data_type().is_nested() => {
            return Err(to_datafusion(error!(
                FeatureNotSupported,
                "an array of percentiles can have only one dimension"
            )));
        }
        DataType::List(_) => Field::new("percentiles", DataType::new_list(item.data_type().clone(), true), true),
        _ => item,
    }))
}

/// Computes one percentile from values that are sorted, not NULL, and at least one.
type Percentile = fn(&ArrayRef, f64) -> Result<ScalarValue>;

fn compute_percentiles(args: &[ArrayRef], result: &FieldRef, percentile: Percentile) -> Result<ArrayRef> {
    let (fraction_lists, item) = match (args[1].as_list_opt::<i32>(), result.data_type()) {
        (Some(lists), DataType::List(item)) => (Some(lists), item.data_type()),
        (_, item) => (None, item),
    };
    let mut results = Vec::new();
    for (row, values) in args[0].as_list::<i32>().iter().enumerate() {
        let fractions =
            check_fractions(&fraction_lists.map_or_else(|| args[1].slice(row, 1), |lists| lists.value(row)))?;
        let Some(values) = values.filter(|values| values.logical_null_count() < values.len() && args[1].is_valid(row))
        else {
            results.push(result.data_type().try_into()?);
            continue;
        };
        let descending = args[2].as_boolean_opt().is_some_and(|descending| descending.value(row));
        let sorted = match values.data_type() {
            _ if fractions.len() > SELECTED_FRACTIONS_MAX => sort_values(&values, descending)?,
            DataType::Float64 => select_ranks::<Float64Type>(&values, &fractions, descending),
            DataType::Float32 => select_ranks::<Float32Type>(&values, &fractions, descending),
            DataType::Int64 => select_ranks::<Int64Type>(&values, &fractions, descending),
            DataType::Int32 => select_ranks::<Int32Type>(&values, &fractions, descending),
            _ => sort_values(&values, descending)?,
        };
        let found = fractions
            .iter()
            .map(|fraction| fraction.map_or_else(|| item.try_into(), |fraction| percentile(&sorted, fraction)));
        let found = found.collect::<Result<Vec<_>>>()?;
        match fraction_lists {
            Some(_) => results.push(ScalarValue::List(ScalarValue::new_list_nullable(&found, item))),
            None => results.extend(found),
        }
    }
    if results.is_empty() { Ok(new_empty_array(result.data_type())) } else { ScalarValue::iter_to_array(results) }
}

fn check_fractions(fractions: &ArrayRef) -> Result<Float64Array> {
    let fractions = to_numbers::<Float64Type>(fractions)?;
    match fractions.iter().flatten().find(|fraction| !(0.0..=1.0).contains(fraction)) {
        Some(fraction) => {
            Err(to_datafusion(error!(NumericValueOutOfRange, "percentile value {fraction} is not between 0 and 1")))
        }
        None => Ok(fractions),
    }
}

/// Drops the NULLs, and moves those values to their sorted positions that the percentiles read. This takes linear time.
fn select_ranks<T: ArrowPrimitiveType>(values: &ArrayRef, fractions: &Float64Array, descending: bool) -> ArrayRef {
    let values = values.as_primitive::<T>();
    let mut values =
        if values.null_count() == 0 { values.values().to_vec() } else { values.iter().flatten().collect() };
    let last = values.len() - 1;
    let near = |fraction: f64| {
        [(fraction * last as f64) as usize, (fraction * last as f64).ceil() as usize, find_rank(last + 1, fraction)]
    };
    let mut placed = 0;
    for rank in BTreeSet::from_iter(fractions.iter().flatten().flat_map(near)) {
        match descending {
            true => values[placed..].select_nth_unstable_by(rank - placed, |left, right| right.compare(*left)),
            false => values[placed..].select_nth_unstable_by(rank - placed, |left, right| left.compare(*right)),
        };
        placed = rank + 1;
    }
    Arc::new(PrimitiveArray::<T>::new(values.into(), None))
}

/// Returns the position of a discrete percentile among `count` sorted values.
fn find_rank(count: usize, fraction: f64) -> usize {
    ((fraction * count as f64).ceil() as usize).clamp(1, count) - 1
}

/// Sorts values, and drops the NULLs.
fn sort_values(values: &ArrayRef, descending: bool) -> Result<ArrayRef> {
    let keys = match values.as_primitive_opt::<IntervalMonthDayNanoType>() {
        Some(intervals) => Arc::new(intervals.unary::<_, Decimal128Type>(length_nanos)),
        None => Arc::clone(values),
    };
    let order = sort_to_indices(&keys, Some(SortOptions { descending, nulls_first: false }), None)?;
    Ok(take(values, &order.slice(0, values.len() - values.null_count()), None)?)
}

/// Implements `percentile_disc`.
fn pick(sorted: &ArrayRef, fraction: f64) -> Result<ScalarValue> {
    ScalarValue::try_from_array(sorted, find_rank(sorted.len(), fraction))
}

/// Implements `percentile_cont`, which interpolates between the two nearest values.
fn interpolate(sorted: &ArrayRef, fraction: f64) -> Result<ScalarValue> {
    let place = fraction * (sorted.len() - 1) as f64;
    let nearest = take(sorted, &UInt32Array::from(vec![place.floor() as u32, place.ceil() as u32]), None)?;
    if nearest.data_type().is_numeric() {
        let nearest = to_numbers::<Float64Type>(&nearest)?;
        let low = nearest.value(0);
        let high = nearest.value(1);
        return Ok(ScalarValue::from(if low == high { low } else { low + place.fract() * (high - low) }));
    }
    let nearest = to_intervals(&nearest)?;
    let overflow = || out_of_range("interval");
    let distance = nearest.value(1).checked_sub(nearest.value(0)).ok_or_else(overflow)?;
    let between = nearest.value(0).checked_add(scale_interval(distance, |length| length * place.fract())?);
    Ok(ScalarValue::IntervalMonthDayNano(Some(between.ok_or_else(overflow)?)))
}
