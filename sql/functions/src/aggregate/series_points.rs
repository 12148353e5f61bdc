//! The aggregate `__series_points(y, x, series)`, which collects the points of each series.
//!
//! Its result is a flat list of pairs. Each series is a pair that starts with its length, followed by its points in the
//! order of `x`.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Float64Array, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility};
use syntax::pgvalue::unit_nanos;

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
        Ok(Box::new(PointsBySeries::default()))
    }
}

#[derive(Debug, Default)]
struct PointsBySeries {
    series: BTreeMap<String, Vec<Point>>,
    bytes: usize,
}

impl PointsBySeries {
    fn add(&mut self, name: &str, points: &[Point]) {
        // A vector can be half empty.
        self.bytes += 2 * size_of_val(points);
        match self.series.get_mut(name) {
            Some(known) => known.extend(points),
            None => {
                self.bytes += name.len() + 2 * size_of::<(String, Vec<Point>)>();
                self.series.insert(name.to_owned(), points.to_vec());
            }
        }
    }
}

impl Accumulator for PointsBySeries {
    fn update_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        let (ys, xs, names) =
            (to_doubles(&arguments[0])?, to_doubles(&arguments[1])?, cast(&arguments[2], &DataType::Utf8)?);
        for row in xs.iter().zip(&ys).zip(names.as_string::<i32>()) {
            if let ((Some(x), Some(y)), Some(name)) = row {
                self.add(name, &[[x, y]]);
            }
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for (names, list) in
            states[0].as_list::<i32>().iter().flatten().zip(states[1].as_list::<i32>().iter().flatten())
        {
            names
                .as_string::<i32>()
                .iter()
                .flatten()
                .zip(split_series(&list))
                .for_each(|(name, points)| self.add(name, points));
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let names = Arc::new(StringArray::from_iter_values(self.series.keys()));
        Ok(vec![SingleRowListArrayBuilder::new(names).build_list_scalar(), self.evaluate()?])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut list = Vec::new();
        for points in self.series.values_mut() {
            points.sort_by(|one, other| one[0].total_cmp(&other[0]).then(one[1].total_cmp(&other[1])));
            list.extend([points.len() as f64, 0.0]);
            list.extend(points.as_flattened());
        }
        Ok(SingleRowListArrayBuilder::new(Arc::new(Float64Array::from(list))).build_list_scalar())
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.bytes
    }
}
