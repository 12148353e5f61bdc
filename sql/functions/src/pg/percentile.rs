//! `percentile_cont` and `percentile_disc`, computed from a list of values. `sql_query::compat` rewrites the aggregates
//! so that they collect this list.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, UInt32Array};
use arrow::compute::{SortOptions, sort_to_indices, take};
use arrow::datatypes::{DataType, FieldRef, Float64Type};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::arrays::as_list_array;
use super::batch_function::BatchFunction;
use crate::floats;
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

/// Returns the two percentile functions. Their arguments are the list, the fraction, and whether to sort in descending
/// order.
pub(super) fn functions() -> Vec<ScalarUDF> {
    vec![
        BatchFunction::udf("pg_percentile_cont", double_type, |_, args, count, _| percentile_cont(args, count)),
        BatchFunction::udf("pg_percentile_disc", item_type, |_, args, count, of| {
            let Some(lists) = as_list_array(&args[0])? else {
                return Ok(arrow::array::new_null_array(of.data_type(), count));
            };
            let found = (0..count).map(|row| {
                let sorted = sorted_indices(args, row)?;
                let Some((fraction, last)) = fraction_at(args, row)?.zip(sorted.len().checked_sub(1)) else {
                    return Ok(None);
                };
                let at = (fraction * sorted.len() as f64).ceil() as usize;
                Ok(Some(lists.value_offsets()[row] as u32 + sorted.value(at.saturating_sub(1).min(last))))
            });
            Ok(take(lists.values(), &found.collect::<Result<UInt32Array>>()?, None)?)
        }),
    ]
}

fn double_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match item_type(fields)?.data_type() {
        of if of.is_numeric() || of.is_null() => Ok(Arc::new(field("percentile_cont", PgType::FLOAT8, true))),
        _ => plan_err!("percentile_cont requires numeric values"),
    }
}

fn item_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields.first().map(|of| of.data_type()) {
        Some(DataType::List(item)) => Ok(Arc::new(item.as_ref().clone().with_nullable(true))),
        _ => plan_err!("the first argument of an internal percentile function must be an array"),
    }
}

fn fraction_at(args: &[ArrayRef], row: usize) -> Result<Option<f64>> {
    let fractions = floats::cast_nearest(&args[1], &DataType::Float64)?;
    if fractions.is_null(row) {
        return Ok(None);
    }
    let fraction = fractions.as_primitive::<Float64Type>().value(row);
    if !(0.0..=1.0).contains(&fraction) {
        return Err(to_datafusion(error!(
            NumericValueOutOfRange,
            "percentile value {fraction} is not between 0 and 1"
        )));
    }
    Ok(Some(fraction))
}

/// Returns the indices of the non-NULL values in one row's list, in sorted order.
fn sorted_indices(args: &[ArrayRef], row: usize) -> Result<UInt32Array> {
    let Some(lists) = as_list_array(&args[0])?.filter(|lists| lists.is_valid(row)) else {
        return Ok(UInt32Array::new_null(0));
    };
    let descending = args[2].as_boolean_opt().is_some_and(|of: &BooleanArray| of.value(row));
    let values = lists.value(row);
    let known = values.len() - values.null_count();
    let order = sort_to_indices(&values, Some(SortOptions { descending, nulls_first: false }), None)?;
    Ok(order.slice(0, known))
}

/// Implements `percentile_cont`, which interpolates between the two nearest values.
fn percentile_cont(args: &[ArrayRef], count: usize) -> Result<ArrayRef> {
    let one = |row: usize| {
        let sorted = sorted_indices(args, row)?;
        let Some((fraction, last)) = fraction_at(args, row)?.zip(sorted.len().checked_sub(1)) else { return Ok(None) };
        let Some(lists) = as_list_array(&args[0])? else { return Ok(None) };
        let values = floats::cast_nearest(&lists.value(row), &DataType::Float64)?;
        let values = values.as_primitive::<Float64Type>();
        let place = fraction * last as f64;
        let value = |at: f64| values.value(sorted.value(at as usize) as usize);
        let (low, high) = (value(place.floor()), value(place.ceil()));
        Ok(Some(if low == high { low } else { low + (place - place.floor()) * (high - low) }))
    };
    Ok(Arc::new((0..count).map(one).collect::<Result<Float64Array>>()?))
}
