//! The parts of FILL that are specific to `time_bucket_gapfill`: its buckets, and the fill methods `locf` and
//! `interpolate`.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Int64Array, RecordBatch, UInt64Array};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{cast, take};
use arrow::datatypes::{Int64Type, IntervalMonthDayNano, SchemaRef};
use datafusion::common::Result;
use datafusion::physical_expr::PhysicalExpr;
use model::time::DAY_NANOS;
use model::{TimeRange, error};

use super::fill::{FILLED_ROWS_MAX, too_many_rows_error};
use super::interpolation::{self, LinePoint, Rounding};
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::check_cancelled;
use sql_functions::to_numbers;

const MINUTE_NANOS: i128 = 60_000_000_000;
const SAMPLES_PER_BATCH: usize = 8192;

/// The method that fills a column in a bucket that has no rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum GapFill {
    /// Fills with NULL.
    Null,
    /// Fills with the value of the previous bucket.
    Previous {
        /// Whether a bucket whose value is NULL counts as missing.
        skips_nulls: bool,
    },
    /// Interpolates linearly between the nearest buckets that have rows.
    Linear,
}

impl GapFill {
    /// Returns `column` with one value per time bucket, filling the empty buckets by this method. For each bucket,
    /// `source` has its row in `column`, if it has data, and `starts` has its start time.
    pub(super) fn apply(self, column: &ArrayRef, source: &[Option<u64>], starts: &[i64]) -> Result<ArrayRef> {
        let mut rows = source.to_vec();
        if let Self::Previous { skips_nulls } = self {
            let mut previous = None;
            for row in &mut rows {
                previous = row.filter(|row| !skips_nulls || column.is_valid(*row as usize)).or(previous);
                *row = previous;
            }
        }
        let values = take(column, &UInt64Array::from(rows), None)?;
        if self == Self::Linear { interpolate(&values, source, starts) } else { Ok(values) }
    }
}

/// Interpolates linearly. Unlike FILL(LINEAR), this rounds integers and does not interpolate across a bucket whose
/// value is NULL.
fn interpolate(values: &ArrayRef, source: &[Option<u64>], starts: &[i64]) -> Result<ArrayRef> {
    let data_type = values.data_type();
    if !data_type.is_numeric() {
        return Err(to_datafusion(error!(UndefinedFunction, "interpolate requires a numeric argument")));
    }

    let present: Vec<usize> = (0..source.len()).filter(|at| source[*at].is_some()).collect();
    let mut points = vec![None; source.len()];
    for ends in present.windows(2) {
        check_cancelled()?;
        let from = ends[0];
        let to = ends[1];
        (from + 1..to).for_each(|at| points[at] = Some(LinePoint::new([from, to], starts, [from, at, to])));
    }
    let has_rows: BooleanArray = interpolation::collect_rows(source.iter().map(|row| Some(row.is_some())))?;
    Ok(zip(&has_rows, values, &interpolation::interpolate(values, points, Rounding::Gapfill)?)?)
}

/// The buckets of a `time_bucket` call. They are found by evaluating the call, so they always match the groups of the
/// query.
#[derive(Clone, Debug)]
pub struct Buckets {
    /// The `time_bucket` expression that maps a timestamp to the start of its bucket. It is evaluated on batches with a
    /// single time column.
    pub(crate) call: Arc<dyn PhysicalExpr>,
    pub(crate) schema: SchemaRef,
    pub(crate) width: IntervalMonthDayNano,
    pub(crate) has_zone: bool,
    pub(crate) tick_nanos: i64,
    /// For each value column, how buckets without data are filled: with NULL, the previous value or an interpolated
    /// one.
    pub(crate) methods: Vec<GapFill>,
}

impl Buckets {
    /// Returns the starts of the buckets that overlap a non-empty range, in ascending order.
    pub(super) fn list_starts(&self, range: TimeRange) -> Result<Vec<i64>> {
        let IntervalMonthDayNano { months, days, nanoseconds } = self.width;
        let width = (i128::from(months) * 28 + i128::from(days)) * DAY_NANOS + i128::from(nanoseconds);
        if width <= 0 {
            return Err(to_datafusion(error!(
                InvalidParameterValue,
                "bucket width of time_bucket_gapfill must be positive"
            )));
        }
        let ticks = |nanos: i128| usize::try_from(nanos / i128::from(self.tick_nanos)).unwrap_or(usize::MAX).max(1);
        if range.max.abs_diff(range.min) as usize / ticks(width) >= FILLED_ROWS_MAX {
            return Err(too_many_rows_error());
        }
        // A daylight saving time change shortens a bucket by up to two hours.
        let shortest =
            if self.has_zone { (width - 120 * MINUTE_NANOS).max(width.min(15 * MINUTE_NANOS)) } else { width };
        let mut samples = (range.min..range.max).step_by(ticks(shortest)).chain([range.max]).peekable();
        let mut starts = Vec::new();
        while samples.peek().is_some() {
            check_cancelled()?;
            let times = Int64Array::from_iter_values(samples.by_ref().take(SAMPLES_PER_BATCH));
            let batch =
                RecordBatch::try_new(Arc::clone(&self.schema), vec![cast(&times, self.schema.field(0).data_type())?])?;
            let buckets = to_numbers::<Int64Type>(&self.call.evaluate(&batch)?.into_array(times.len())?)?;
            starts.extend(buckets.values().chunk_by(PartialEq::eq).map(|equal| equal[0]));
        }
        starts.sort_unstable();
        starts.dedup();
        Ok(starts)
    }
}
