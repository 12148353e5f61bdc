//! The aggregate `__series_points(y, x, series)`, which collects the points of each series.
//!
//! Its result is a flat list of pairs. Each series is a pair that starts with its length, followed by its points in the
//! order of `x`.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Float64Builder, ListBuilder, StringBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility,
};
use model::fast_hash::FastMap;
use syntax::pgvalue::unit_nanos;

use super::passes_filter;
use crate::equal_runs::add_changes;

/// `x` and `y`.
pub(crate) type Point = [f64; 2];

pub(super) fn function() -> AggregateUDF {
    AggregateUDF::from(SeriesPoints(Signature::any(3, Volatility::Immutable)))
}

/// Splits a result into its series.
pub(crate) fn split_series(list: &ArrayRef) -> impl Iterator<Item = &[Point]> {
    let mut pairs: &[Point] = list.as_primitive::<Float64Type>().values().as_chunks().0;
    std::iter::from_fn(move || {
        let length = pairs.split_off_first()?[0] as usize;
        pairs.split_off(..length)
    })
}

/// Converts numbers to doubles, and timestamps to microseconds.
pub(crate) fn to_doubles(values: &ArrayRef) -> Result<Float64Array> {
    let doubles = cast(values, &DataType::Float64)?.as_primitive::<Float64Type>().clone();
    Ok(match values.data_type() {
        DataType::Timestamp(unit, _) => doubles.unary(|ticks| ticks * (unit_nanos(*unit) as f64 / 1000.0)),
        _ => doubles,
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct SeriesPoints(Signature);

impl AggregateUDFImpl for SeriesPoints {
    fn name(&self) -> &'static str {
        "__series_points"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::new_list(DataType::Float64, true))
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let list =
            |name, item| Arc::new(Field::new(format_state_name(args.name, name), DataType::new_list(item, true), true));
        Ok(vec![list("names", DataType::Utf8), list("points", DataType::Float64)])
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(PointsBySeries { groups: 1, ..PointsBySeries::default() }))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(PointsBySeries::default()))
    }
}

/// The points of all groups, in arrival order. Scans return the rows of a series together, so few names are looked up.
#[derive(Clone, Debug, Default)]
struct PointsBySeries {
    points: Vec<Point>,
    runs: Vec<PointRun>,
    names: Vec<Arc<str>>,
    numbers: FastMap<Arc<str>, u32>,
    name_bytes: usize,
    groups: usize,
}

/// Consecutive points of one group and series.
#[derive(Clone, Debug)]
struct PointRun {
    group: u32,
    series: u32,
    points: Range<usize>,
}

impl PointsBySeries {
    fn add(&mut self, group: usize, series: u32, points: impl Iterator<Item = Point>) {
        let start = self.points.len();
        self.points.extend(points);
        let group = group as u32;
        let added = start..self.points.len();
        match self.runs.last_mut() {
            _ if added.is_empty() => {}
            Some(last) if (last.group, last.series) == (group, series) => last.points.end = added.end,
            _ => self.runs.push(PointRun { group, series, points: added }),
        }
    }

    fn number_series(&mut self, name: &str) -> u32 {
        self.numbers.get(name).copied().unwrap_or_else(|| {
            let name = Arc::<str>::from(name);
            let number = self.names.len() as u32;
            self.name_bytes += name.len() + 6 * size_of::<Arc<str>>();
            self.names.push(Arc::clone(&name));
            self.numbers.insert(name, number);
            number
        })
    }

    /// Removes groups, and returns the names, if wanted, and the points of their series. These are ordered by name, so
    /// that sums over them are reproducible.
    fn emit(&mut self, emit: EmitTo, has_names: bool) -> [ArrayRef; 2] {
        let Self { points, mut runs, names, groups, .. } = std::mem::take(self);
        let count = if let EmitTo::First(count) = emit { count } else { groups };

        // Order the runs by group and series name. Each name is ranked once, so that the runs sort by an integer.
        let mut by_name = Vec::from_iter(0..names.len());
        let mut ranks = vec![0_u32; names.len()];
        by_name.sort_unstable_by_key(|series| &names[*series]);
        by_name.into_iter().zip(0..).for_each(|(series, rank)| ranks[series] = rank);
        runs.sort_by_key(|run| u64::from(run.group) << 32 | u64::from(ranks[run.series as usize]));

        // Preallocate the lists. Each run needs room for its points, and at most one pair for its series' length.
        let emitted = &runs[..runs.partition_point(|run| run.group < count as u32)];
        let named_runs = if has_names { emitted } else { &[] };
        let mut name_lists = ListBuilder::new(StringBuilder::with_capacity(
            named_runs.len(),
            named_runs.iter().map(|run| names[run.series as usize].len()).sum(),
        ));
        let mut point_lists =
            ListBuilder::new(Float64Builder::with_capacity(emitted.iter().map(|run| 2 * run.points.len() + 2).sum()));

        // Join the runs of each series. Points that arrived in the order of `x` need no sorting.
        let mut series_runs =
            runs.chunk_by(|run, next| (run.group, run.series) == (next.group, next.series)).peekable();
        let mut sorted = Vec::<Point>::new();
        for group in 0..count as u32 {
            while let Some(series) = series_runs.next_if(|series| series[0].group == group) {
                sorted.clear();
                series.iter().for_each(|run| sorted.extend_from_slice(&points[run.points.clone()]));
                if !sorted.is_sorted_by(|point, next| point[0] < next[0]) {
                    sorted.sort_by(|left, right| left[0].total_cmp(&right[0]).then(left[1].total_cmp(&right[1])));
                }
                point_lists.values().append_slice(&[sorted.len() as f64, 0.0]);
                point_lists.values().append_slice(sorted.as_flattened());
                if has_names {
                    name_lists.values().append_value(&names[series[0].series as usize]);
                }
            }
            name_lists.append(true);
            point_lists.append(true);
        }

        // Keep the remaining groups, renumbered from zero.
        self.groups = groups - count;
        for run in series_runs.flatten() {
            let series = self.number_series(&names[run.series as usize]);
            self.add(run.group as usize - count, series, points[run.points.clone()].iter().copied());
        }

        [Arc::new(name_lists.finish()), Arc::new(point_lists.finish())]
    }
}

impl GroupsAccumulator for PointsBySeries {
    fn update_batch(
        &mut self,
        arguments: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        let ys = to_doubles(&arguments[0])?;
        let xs = to_doubles(&arguments[1])?;
        let names = cast(&arguments[2], &DataType::Utf8)?;
        self.groups = total;

        // Divide the batch where the series changes, so that each name is looked up once for many rows.
        let mut borders = vec![0];
        add_changes(&names, &mut borders)?;
        borders.push(names.len() as u32);
        borders.dedup();

        let times = xs.values();
        let values = ys.values();
        let has_gaps = filter.is_some() || xs.null_count() + ys.null_count() > 0;
        let series_ranges = borders.windows(2).map(|pair| pair[0] as usize..pair[1] as usize);
        for series_rows in series_ranges.filter(|rows| names.is_valid(rows.start)) {
            let series = self.number_series(names.as_string::<i32>().value(series_rows.start));
            let mut start = series_rows.start;
            for run in groups[series_rows].chunk_by(|group, next| group == next) {
                let rows = start..start + run.len();
                let to_point = |row: usize| [times[row], values[row]];
                start = rows.end;
                match has_gaps {
                    true => self.add(
                        run[0],
                        series,
                        rows.filter(|row| xs.is_valid(*row) && ys.is_valid(*row) && passes_filter(filter, *row))
                            .map(to_point),
                    ),
                    false => self.add(run[0], series, rows.map(to_point)),
                }
            }
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.groups = total;
        self.points.reserve(states[1].as_list::<i32>().offsets().lengths().sum::<usize>() / 2);
        for (state, group) in states[0].as_list::<i32>().iter().zip(states[1].as_list::<i32>().iter()).zip(groups) {
            let (Some(names), Some(list)) = state else { continue };
            for (name, points) in names.as_string::<i32>().iter().flatten().zip(split_series(&list)) {
                let series = self.number_series(name);
                self.add(*group, series, points.iter().copied());
            }
        }
        Ok(())
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(self.emit(emit, true).into())
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let [_, points] = self.emit(emit, false);
        Ok(points)
    }

    fn convert_to_state(&self, arguments: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let mut rows = Self::default();
        let groups = Vec::from_iter(0..arguments[0].len());
        GroupsAccumulator::update_batch(&mut rows, arguments, &groups, filter, groups.len())?;
        Ok(rows.emit(EmitTo::All, true).into())
    }

    fn size(&self) -> usize {
        self.points.capacity() * size_of::<Point>() + self.runs.capacity() * size_of::<PointRun>() + self.name_bytes
    }
}

impl Accumulator for PointsBySeries {
    fn update_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        GroupsAccumulator::update_batch(self, arguments, &vec![0; arguments[0].len()], None, 1)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        GroupsAccumulator::merge_batch(self, states, &vec![0; states[0].len()], 1)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.clone().emit(EmitTo::All, true).iter().map(|list| ScalarValue::try_from_array(list, 0)).collect()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::try_from_array(&self.clone().emit(EmitTo::All, false)[1], 0)
    }

    fn size(&self) -> usize {
        size_of::<Self>() + GroupsAccumulator::size(self)
    }
}
