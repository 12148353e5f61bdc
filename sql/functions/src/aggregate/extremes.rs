//! `min` and `max`. They are DataFusion's, except for two cases that it gets wrong. In groups of floats, a NaN makes it
//! forget all earlier values, and an infinity can become the largest finite number. And it compares intervals by their
//! fields instead of their lengths.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, Float64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, IntervalMonthDayNano, IntervalMonthDayNanoType};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_aggregate::min_max::{max_udaf, min_udaf};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF, Signature,
};
use model::types::interval::length_nanos;

use super::runs::for_each_run;
use crate::to_numbers;

pub(super) fn all() -> [AggregateUDF; 2] {
    [min_udaf(), max_udaf()].map(|builtin| AggregateUDF::from(Extreme(builtin)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Extreme(Arc<AggregateUDF>);

impl AggregateUDFImpl for Extreme {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, args: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(args)
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        self.0.return_type(args)
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn is_descending(&self) -> Option<bool> {
        self.0.is_descending()
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        match args.return_type() {
            DataType::Interval(_) => Ok(IntervalExtreme::create(self.name() == "max", false)),
            _ => self.0.accumulator(args),
        }
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        match args.return_type() {
            DataType::Interval(_) => Ok(IntervalExtreme::create(self.name() == "max", true)),
            _ => self.0.create_sliding_accumulator(args),
        }
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.0.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        match args.return_type().clone() {
            result if result.is_floating() => {
                Ok(Box::new(FloatExtremes { is_max: self.name() == "max", result, best: Vec::new() }))
            }
            _ => self.0.create_groups_accumulator(args),
        }
    }
}

/// The least or greatest float of each group. NaN is greater than every number.
struct FloatExtremes {
    is_max: bool,
    result: DataType,
    best: Vec<Option<f64>>,
}

impl GroupsAccumulator for FloatExtremes {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.best.resize(total, None);
        let is_less = |left: f64, right: f64| left < right || right.is_nan();
        for_each_run(&to_numbers(&values[0])?, groups, filter, |group, run| {
            let values = self.best[group].into_iter().chain(run.iter().copied());
            self.best[group] = match self.is_max {
                true => values.reduce(|best, value| if is_less(best, value) { value } else { best }),
                false => values.reduce(|best, value| if is_less(value, best) { value } else { best }),
            };
        });
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.update_batch(states, groups, None, total)
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        Ok(cast(&Float64Array::from(emit.take_needed(&mut self.best)), &self.result)?)
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(emit)?])
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let Some(filter) = filter else { return Ok(values.to_vec()) };
        let fails: BooleanArray = filter.iter().map(|passes| Some(passes != Some(true))).collect();
        Ok(vec![arrow::compute::nullif(&values[0], &fails)?])
    }

    fn size(&self) -> usize {
        self.best.capacity() * size_of::<Option<f64>>()
    }
}

/// The shortest or longest interval of a window frame. Of equal ones, it is the last.
#[derive(Debug, Default)]
struct IntervalExtreme {
    is_max: bool,
    /// Whether rows also leave the frame.
    is_sliding: bool,
    /// The intervals that no later one equals or beats, each with the number of its row. The first is the result.
    candidates: VecDeque<(usize, IntervalMonthDayNano)>,
    /// The numbers of the rows in the frame.
    rows: std::ops::Range<usize>,
}

impl IntervalExtreme {
    fn create(is_max: bool, is_sliding: bool) -> Box<dyn Accumulator> {
        Box::new(Self { is_max, is_sliding, ..Self::default() })
    }
}

impl Accumulator for IntervalExtreme {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let sign = if self.is_max { 1 } else { -1 };
        let rank = |interval| sign * length_nanos(interval);
        for interval in values[0].as_primitive::<IntervalMonthDayNanoType>() {
            if let Some(interval) = interval {
                let better = self.candidates.partition_point(|(_, earlier)| rank(*earlier) > rank(interval));
                self.candidates.truncate(better);
                if self.is_sliding || better == 0 {
                    self.candidates.push_back((self.rows.end, interval));
                }
            }
            self.rows.end += 1;
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.rows.start += values[0].len();
        self.candidates.drain(..self.candidates.partition_point(|(row, _)| *row < self.rows.start));
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        self.is_sliding
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(ScalarValue::IntervalMonthDayNano(self.candidates.front().map(|(_, interval)| *interval)))
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.candidates.capacity() * size_of::<(usize, IntervalMonthDayNano)>()
    }
}
