//! Executes INTERP, which computes a value at each point of a time grid from the first and last sample between adjacent
//! points.
//!
//! An input row holds the point, the partition columns, the time and value of each call's first sample, and then the
//! time and value of each call's last sample. An output row holds one time and one value per call. The time is that of
//! the sample that was used.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Int64Array, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{cast, filter_record_batch, interleave, take_arrays};
use arrow::datatypes::{Int64Type, SchemaRef};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};

use super::fill::FillParams;
use super::interpolation::{self, LinePoint, Rounding};
use sql_functions::to_numbers;
use syntax::parser::markers::FillMode;

/// The index of the array that holds the first input value between each two output times. [`build_value_column`] picks
/// each INTERP result from this array or one of the next three.
const FIRSTS: usize = 0;
/// The index of the array that holds the last input value between each two output times. See [`FIRSTS`].
const LASTS: usize = 1;
/// The index of the array that holds the FILL constant. See [`FIRSTS`].
const VALUE: usize = 2;
/// The index of the array that holds the linearly interpolated values. See [`FIRSTS`].
const LINES: usize = 3;

/// The time of an input sample and the location of its value.
#[derive(Clone, Copy)]
struct Sample {
    time: i64,
    /// The location of the sample's value: which array ([`FIRSTS`] or [`LASTS`]), and the row in it.
    location: (usize, usize),
}

/// The method by which INTERP obtains its value for one output time: not at all, from the FILL constant, from one input
/// row, or by linear interpolation between two.
#[derive(Clone, Copy)]
enum PointSource {
    Nothing,
    FillValue,
    Sample(Sample),
    Line(Sample, Sample),
}

/// Computes the INTERP rows of one PARTITION BY group, one for each time in `grid`. A time is omitted if none of the
/// query's INTERP calls has a value for it.
pub(super) fn interpolate_partition(
    filling: &FillParams,
    rows: &RecordBatch,
    grid: &[i64],
    schema: &SchemaRef,
) -> Result<RecordBatch> {
    let mut columns = vec![cast(&Int64Array::from(grid.to_vec()), schema.field(0).data_type())?];
    columns.extend(take_arrays(&rows.columns()[1..=filling.groups], &UInt32Array::from_value(0, grid.len()), None)?);
    let (firsts, lasts) = rows.columns()[columns.len()..].split_at(2 * filling.values.len());
    let mut kept = vec![false; grid.len()];
    for ((firsts, lasts), value) in firsts.chunks(2).zip(lasts.chunks(2)).zip(&filling.values) {
        let mut ahead = collect_samples(&firsts[0], FIRSTS)?.into_iter().peekable();
        let mut behind = collect_samples(&lasts[0], LASTS)?.into_iter().peekable();
        let mut before = None;
        let found = grid.iter().map(|point| {
            while ahead.next_if(|sample| sample.time < *point).is_some() {}
            before = std::iter::from_fn(|| behind.next_if(|sample| sample.time < *point)).last().or(before);
            find_point_source(filling, *point, before, ahead.peek().copied())
        });
        let found: Vec<PointSource> = interpolation::collect_rows(found)?;
        kept.iter_mut().zip(&found).for_each(|(kept, found)| *kept |= !matches!(found, PointSource::Nothing));
        let times =
            found.iter().map(|found| if let PointSource::Sample(sample) = found { Some(sample.time) } else { None });
        columns.push(cast(&times.collect::<Int64Array>(), firsts[0].data_type())?);
        // The first sample comes out of a CASE, which widens unsigned numbers.
        let last = cast(&lasts[1], firsts[1].data_type())?;
        columns.push(build_value_column(&found, grid, [&firsts[1], &last], value, filling.mode)?);
    }
    Ok(filter_record_batch(&RecordBatch::try_new(Arc::clone(schema), columns)?, &BooleanArray::from(kept))?)
}

fn collect_samples(times: &ArrayRef, array: usize) -> Result<Vec<Sample>> {
    let times = to_numbers::<Int64Type>(times)?;
    let samples =
        times.iter().enumerate().filter_map(|(row, time)| Some(Sample { time: time?, location: (array, row) }));
    Ok(samples.collect())
}

fn find_point_source(filling: &FillParams, point: i64, before: Option<Sample>, next: Option<Sample>) -> PointSource {
    let sample = match filling.mode {
        _ if next.is_some_and(|next| next.time == point) => next,
        FillMode::None => None,
        FillMode::Prev => before,
        FillMode::Next => next,
        FillMode::Near => before.into_iter().chain(next).min_by_key(|sample| sample.time.abs_diff(point)),
        FillMode::Linear => {
            return before.zip(next).map_or(PointSource::Nothing, |(before, next)| PointSource::Line(before, next));
        }
        _ => return PointSource::FillValue,
    };
    match sample.filter(|sample| filling.is_within_surround(point, sample.time)) {
        Some(sample) => PointSource::Sample(sample),
        None if filling.surround.is_some() && (sample.is_some() || !filling.needs_sample) => PointSource::FillValue,
        None => PointSource::Nothing,
    }
}

/// Builds the result column of one INTERP call. For each time in `grid`, `found` tells where the result comes from.
///
/// `value` is the FILL constant. It also serves for [`PointSource::Nothing`], which occurs only if `value` is NULL.
fn build_value_column(
    found: &[PointSource],
    grid: &[i64],
    samples: [&ArrayRef; 2],
    value: &ScalarValue,
    mode: FillMode,
) -> Result<ArrayRef> {
    let sample_type = samples[FIRSTS].data_type();
    let lines = if mode == FillMode::Linear && (sample_type.is_numeric() || *sample_type == DataType::Boolean) {
        let locate = |(found, time): (&PointSource, &i64)| {
            let PointSource::Line(from, to) = found else { return None };
            let rows = [from.location, to.location].map(|(array, row)| array * samples[FIRSTS].len() + row);
            Some(LinePoint { rows, elapsed: time.abs_diff(from.time), span: to.time.abs_diff(from.time) })
        };
        let values = arrow::compute::concat(&[samples[FIRSTS], samples[LASTS]])?;
        interpolation::interpolate(&values, found.iter().zip(grid).map(locate).collect(), Rounding::Interp)?
    } else {
        new_null_array(sample_type, grid.len())
    };
    let places = found.iter().enumerate().map(|(point, found)| match found {
        PointSource::Nothing | PointSource::FillValue => (VALUE, 0),
        PointSource::Sample(sample) => sample.location,
        PointSource::Line(..) => (LINES, point),
    });
    Ok(interleave(&[samples[FIRSTS], samples[LASTS], &value.to_array()?, &lines], &places.collect::<Vec<_>>())?)
}
