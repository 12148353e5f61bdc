//! `percentile_cont` and `percentile_disc`, computed from a list of values. `sql_query::compat` rewrites the aggregates
//! so that they collect this list.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, UInt32Array, new_empty_array};
use arrow::compute::{SortOptions, sort_to_indices, take};
use arrow::datatypes::{DataType, Decimal128Type, Field, FieldRef, Float64Type, IntervalMonthDayNanoType};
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

/// Returns the two percentile functions. Their arguments are the list, a fraction or an array of fractions, and whether
/// to sort in descending order.
pub(super) fn functions() -> Vec<ScalarUDF> {
    vec![
        BatchFunction::udf(
            "pg_percentile_cont",
            |fields| result_type(fields, true),
            |_, args, _, of| compute_percentiles(args, of, interpolate),
        ),
        BatchFunction::udf(
            "pg_percentile_disc",
            |fields| result_type(fields, false),
            |_, args, _, of| compute_percentiles(args, of, pick),
        ),
    ]
}

fn result_type(fields: &[FieldRef], is_continuous: bool) -> Result<FieldRef> {
    let [values, fractions, _] = fields else { return Err(undefined_function("percentile", fields)) };
    let DataType::List(item) = values.data_type() else { return Err(undefined_function("percentile", fields)) };
    let item = match item.data_type() {
        _ if !is_continuous => item.as_ref().clone().with_nullable(true),
        DataType::Interval(_) | DataType::Duration(_) => field("item", PgType::INTERVAL, true),
        of if of.is_numeric() || of.is_null() => field("item", PgType::FLOAT8, true),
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
        let sorted = sort_values(&values, args[2].as_boolean_opt().is_some_and(|descending| descending.value(row)))?;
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
    let rank = (fraction * sorted.len() as f64).ceil() as usize;
    ScalarValue::try_from_array(sorted, rank.clamp(1, sorted.len()) - 1)
}

/// Implements `percentile_cont`, which interpolates between the two nearest values.
fn interpolate(sorted: &ArrayRef, fraction: f64) -> Result<ScalarValue> {
    let place = fraction * (sorted.len() - 1) as f64;
    let nearest = take(sorted, &UInt32Array::from(vec![place.floor() as u32, place.ceil() as u32]), None)?;
    if nearest.data_type().is_numeric() {
        let nearest = to_numbers::<Float64Type>(&nearest)?;
        let (low, high) = (nearest.value(0), nearest.value(1));
        return Ok(ScalarValue::from(if low == high { low } else { low + place.fract() * (high - low) }));
    }
    let (nearest, overflow) = (to_intervals(&nearest)?, || out_of_range("interval"));
    let distance = nearest.value(1).checked_sub(nearest.value(0)).ok_or_else(overflow)?;
    let between = nearest.value(0).checked_add(scale_interval(distance, |length| length * place.fract())?);
    Ok(ScalarValue::IntervalMonthDayNano(Some(between.ok_or_else(overflow)?)))
}
