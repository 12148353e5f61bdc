//! Scalar functions that finish TDengine's aggregates from the values that other aggregates have collected. Also
//! contains the function that assigns rows to COUNT_WINDOW windows.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array, Int64Array, ListArray, StringArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type, UInt64Type};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;

use crate::aggregate::twa::decode_points;
use crate::grid::COUNT_WINDOWS_PER_ROW_MAX;
use crate::pg::batch_function::BatchFunction;
use crate::pg::scalar::{RowFunction, float};
use crate::pg::time::to_timestamps;
use crate::to_numbers;
use syntax::pgtype::PgType;

/// Returns the scalar functions that compute the final results of aggregates such as IRATE and LEASTSQUARES, and
/// `__count_windows`.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    vec![
        RowFunction::new("__percentiles", "f*", PgType::TEXT, |_, args| {
            let shown = args.iter().map(|arg| Ok(format!("{:.6}", float(arg)?))).collect::<Result<Vec<_>>>()?;
            Ok(format!("[{}]", shown.join(", ")).into())
        })
        .udf(),
        BatchFunction::udf(
            "__irate",
            |args| points_result_field(args, 3, DataType::Float64),
            |call, args, _, _| {
                let per_second = to_timestamps(call, &args[2])?.per_second as f64;
                let rates = decode_groups(&args[0])
                    .zip(decode_groups(&args[1]))
                    .map(|(points, errors)| instant_rate(&points, &errors, per_second));
                Ok(Arc::new(rates.collect::<Float64Array>()))
            },
        ),
        BatchFunction::udf(
            "__leastsquares",
            |args| points_result_field(args, 3, DataType::Utf8),
            |_, args, _, _| {
                let (starts, steps) = (to_numbers::<Float64Type>(&args[1])?, to_numbers::<Float64Type>(&args[2])?);
                let groups = decode_groups(&args[0]).zip(&starts).zip(&steps);
                Ok(Arc::new(
                    groups.map(|((points, start), step)| fit_line(&points, start?, step?)).collect::<StringArray>(),
                ))
            },
        ),
        BatchFunction::udf("__rounding_error", rounding_error_type, |_, args, _, _| {
            Ok(Arc::new(find_rounding_errors(&args[0])?))
        }),
        BatchFunction::udf("__count_windows", count_windows_type, |_, args, _, _| count_windows(args)),
    ]
}

fn list_type() -> DataType {
    DataType::new_list(DataType::Int64, true)
}

fn points_result_field(args: &[FieldRef], count: usize, returns: DataType) -> Result<FieldRef> {
    if args.len() != count || *args[0].data_type() != list_type() {
        return plan_err!("invalid arguments for an internal function of IRATE or LEASTSQUARES");
    }
    Ok(Arc::new(Field::new("summary", returns, true)))
}

fn decode_groups(lists: &ArrayRef) -> impl Iterator<Item = Vec<(i64, f64)>> {
    lists.as_list::<i32>().iter().map(|list| list.as_ref().map(decode_points).unwrap_or_default())
}

fn rounding_error_type(args: &[FieldRef]) -> Result<FieldRef> {
    let [_] = args else { return plan_err!("__rounding_error requires exactly one numeric argument") };
    Ok(Arc::new(Field::new("error", DataType::Float64, true)))
}

/// Returns the difference between each integer and the double nearest to it. IRATE collects values as doubles, and adds
/// these differences back to get the exact increase of a counter above 2^53.
fn find_rounding_errors(values: &ArrayRef) -> Result<Float64Array> {
    let error = |exact: i128| (exact - exact as f64 as i128) as f64;
    Ok(match values.data_type() {
        DataType::Int64 => values.as_primitive::<Int64Type>().unary(|value| error(value.into())),
        DataType::UInt64 => values.as_primitive::<UInt64Type>().unary(|value| error(value.into())),
        _ => to_numbers::<Float64Type>(values)?.unary(|_| 0.0),
    })
}

/// Returns the increase per second between the last two points. A counter that decreases is assumed to have restarted
/// at zero.
fn instant_rate(points: &[(i64, f64)], errors: &[(i64, f64)], per_second: f64) -> Option<f64> {
    let (&[.., (then, before), (time, now)], &[.., (_, lost_before), (_, lost_now)]) = (points, errors) else {
        return points.first().map(|_| 0.0);
    };
    let rise = (now - before) + (lost_now - lost_before);
    Some(if rise < 0.0 { now } else { rise } * per_second / time.abs_diff(then) as f64)
}

/// Fits a least-squares line and returns it in TDengine's text format (including its spelling `slop`). Returns `None`
/// if there is no unique best line.
fn fit_line(points: &[(i64, f64)], start: f64, step: f64) -> Option<String> {
    let count = points.len() as f64;
    let middle = (count - 1.0) / 2.0;
    let mean = points.iter().map(|point| point.1).sum::<f64>() / count;
    let products: f64 = points.iter().enumerate().map(|(at, point)| (at as f64 - middle) * (point.1 - mean)).sum();
    let slope = products / (count * (count * count - 1.0) / 12.0) / step;
    let intercept = mean - slope * (start + middle * step);
    slope.is_finite().then(|| format!("{{slop:{slope:.6}, intercept:{intercept:.6}}}"))
}

fn count_windows_type(args: &[FieldRef]) -> Result<FieldRef> {
    let [_, _, _] = args else { return plan_err!("__count_windows requires a row number, a window size and a step") };
    Ok(Arc::new(Field::new("windows", list_type(), true)))
}

/// Implements `__count_windows(row, size, step)`. Returns the numbers of the windows that contain the row, given that a
/// window starts every `step` rows.
fn count_windows(args: &[ArrayRef]) -> Result<ArrayRef> {
    let [rows, sizes, steps] = [0, 1, 2].map(|at| to_numbers::<Int64Type>(&args[at]));
    let rows = rows?;
    let sizes = sizes?;
    let steps = steps?;
    let each = (0..rows.len()).map(|at| {
        let row = rows.value(at);
        let step = steps.value(at).max(1);
        let first = row.saturating_sub(sizes.value(at)).div_euclid(step).saturating_add(1).max(0);
        (first..=row / step).take(COUNT_WINDOWS_PER_ROW_MAX)
    });
    let offsets = OffsetBuffer::from_lengths(each.clone().map(Iterator::count));
    let field = Field::new_list_field(DataType::Int64, true);
    let values = Int64Array::from_iter_values(each.flatten());
    Ok(Arc::new(ListArray::try_new(Arc::new(field), offsets, Arc::new(values), None)?))
}
