//! Computes `rate`, `increase` and `histogram_quantile` from the result of `__series_points`, as Prometheus 2.42 does.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array};
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

use super::batch_function::{BatchFunction, result_field};
use crate::aggregate::series_points::{Point, split_series, to_doubles};

/// A series begins or ends inside a window if it is this many of its sampling intervals away from the bound.
const GAP_FACTOR: f64 = 1.1;
/// The share of its total by which a cumulative count may fall, because the rate of each bucket is only an estimate.
const FALL_MAX: f64 = 0.1;

pub(super) fn functions() -> Vec<ScalarUDF> {
    vec![
        BatchFunction::udf("__rate", |fields| describe("rate", fields, 3), |_, args, _, _| add_increases(args, true)),
        BatchFunction::udf(
            "__increase",
            |fields| describe("increase", fields, 3),
            |_, args, _, _| add_increases(args, false),
        ),
        BatchFunction::udf(
            "__histogram_quantile",
            |fields| describe("histogram_quantile", fields, 2),
            |_, args, _, _| {
                let quantiles = to_doubles(&args[1])?;
                let rows = args[0].as_list::<i32>().iter().zip(&quantiles);
                let results = rows.map(|(list, quantile)| {
                    let Some((list, quantile)) = list.zip(quantile) else { return Ok(None) };
                    let buckets = add_histograms(split_series(&list))?;
                    Ok((!buckets.is_empty()).then(|| interpolate_quantile(buckets, quantile)))
                });
                Ok(Arc::new(results.collect::<Result<Float64Array>>()?))
            },
        ),
    ]
}

fn describe(name: &str, fields: &[FieldRef], count: usize) -> Result<FieldRef> {
    if fields.len() != count {
        return Err(to_datafusion(
            error!(FeatureNotSupported, "{name} has no window here")
                .with_hint("Select it in a subquery with INTERVAL or time_bucket."),
        ));
    }
    result_field(name, fields, *fields[0].data_type() == DataType::new_list(DataType::Float64, true), PgType::FLOAT8)
}

/// The arguments are the points and the bounds of the window. The outermost sample stands in for a NULL bound.
fn add_increases(args: &[ArrayRef], is_per_second: bool) -> Result<ArrayRef> {
    let starts = to_doubles(&args[1])?;
    let ends = to_doubles(&args[2])?;
    let totals = args[0].as_list::<i32>().iter().zip(starts.iter().zip(&ends)).map(|(list, (start, end))| {
        let list = list?;
        let times = || split_series(&list).flatten().map(|[time, _]| *time);
        let start = start.or_else(|| times().reduce(f64::min))?;
        let end = end.or_else(|| times().reduce(f64::max))?;
        let total = split_series(&list)
            .filter_map(|samples| extrapolate_increase(samples, start, end))
            .reduce(|sum, next| sum + next)?;
        Some(if is_per_second { total / ((end - start) / 1e6) } else { total })
    });
    Ok(Arc::new(totals.collect::<Float64Array>()))
}

/// Returns the increase of one counter, or `None` unless it has samples at two times.
fn extrapolate_increase(samples: &[Point], start: f64, end: f64) -> Option<f64> {
    let [first_time, first] = *samples.first()?;
    let [last_time, last] = *samples.last()?;
    let span = Some(last_time - first_time).filter(|span| *span > 0.0)?;
    let lost_in_resets: f64 = samples.windows(2).filter(|pair| pair[1][1] < pair[0][1]).map(|pair| pair[0][1]).sum();
    let increase = last - first + lost_in_resets;
    let since_zero = if increase > 0.0 && first >= 0.0 { span * first / increase } else { f64::INFINITY };
    let step = span / (samples.len() - 1) as f64;
    let [before, after] = [since_zero.min(first_time - start), end - last_time]
        .map(|gap| if gap < GAP_FACTOR * step { gap } else { step / 2.0 });
    Some(increase * ((before + span + after) / span))
}

/// Adds histograms, whose points are upper bounds with cumulative counts. Within one, the counts of a bound are added.
/// A histogram's count also holds at the following bounds that only others have.
fn add_histograms<'a>(histograms: impl Iterator<Item = &'a [Point]>) -> Result<Vec<Point>> {
    let mut increments = Vec::new();
    for points in histograms {
        let mut total = 0.0_f64;
        let mut largest_fall = 0.0_f64;
        for equal in points.chunk_by(|left, right| left[0] == right[0]) {
            let count: f64 = equal.iter().map(|[_, count]| count).sum();
            increments.push([equal[0][0], (count - total).max(0.0)]);
            largest_fall = largest_fall.max(total - count);
            total = total.max(count);
        }
        if largest_fall > FALL_MAX * total {
            let error = error!(InvalidParameterValue, "the counts of histogram_quantile fall as le rises");
            let hint = "The series have different bounds. Keep them apart, and name each in a fourth argument.";
            return Err(to_datafusion(error.with_hint(hint)));
        }
    }

    increments.sort_by(|left, right| left[0].total_cmp(&right[0]));
    let mut total = 0.0;
    let accumulate = |equal: &[Point]| {
        total += equal.iter().map(|[_, increment]| increment).sum::<f64>();
        [equal[0][0], total]
    };
    Ok(increments.chunk_by(|left, right| left[0] == right[0]).map(accumulate).collect())
}

/// `buckets` are ascending upper bounds with cumulative counts.
fn interpolate_quantile(mut buckets: Vec<Point>, quantile: f64) -> f64 {
    if !(0.0..=1.0).contains(&quantile) {
        return quantile * f64::INFINITY;
    }
    let total = buckets.last().map_or(0.0, |[_, count]| *count);
    if buckets.pop().is_none_or(|[bound, _]| bound != f64::INFINITY) || buckets.is_empty() || total == 0.0 {
        return f64::NAN;
    }
    let (below, above) = buckets.split_at(buckets.partition_point(|[_, count]| *count < quantile * total));
    let [lower, count_below] = below.last().copied().unwrap_or_default();
    match above.first() {
        None => lower,
        Some([upper, _]) if below.is_empty() && *upper <= 0.0 => *upper,
        Some([upper, count]) => lower + (upper - lower) * ((quantile * total - count_below) / (count - count_below)),
    }
}
