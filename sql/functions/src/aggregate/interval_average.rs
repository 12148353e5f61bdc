//! The average of intervals: their sum, field by field, divided as the operator `/` divides an interval.

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::{IntervalMonthDayNano, IntervalMonthDayNanoType, UInt64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Accumulator;

use crate::pg::time::datetime_ops::{out_of_range, scale_interval};

/// An accumulator that holds the sum and the count of intervals.
#[derive(Debug, Default)]
pub(super) struct IntervalAverage {
    sum: IntervalMonthDayNano,
    count: u64,
}

impl IntervalAverage {
    /// Returns the sum, or `None` if there are no intervals.
    pub(super) fn sum(&self) -> Option<IntervalMonthDayNano> {
        (self.count > 0).then_some(self.sum)
    }

    /// Adds or subtracts `values`, and returns how many of them are not NULL.
    fn add(&mut self, values: &ArrayRef, subtract: bool) -> Result<u64> {
        for value in values.as_primitive::<IntervalMonthDayNanoType>().iter().flatten() {
            let sum = if subtract { self.sum.checked_sub(value) } else { self.sum.checked_add(value) };
            self.sum = sum.ok_or_else(|| out_of_range("interval"))?;
        }
        Ok((values.len() - values.null_count()) as u64)
    }
}

impl Accumulator for IntervalAverage {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.count += self.add(&values[0], false)?;
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.count -= self.add(&values[0], true)?;
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.count += states[1].as_primitive::<UInt64Type>().iter().flatten().sum::<u64>();
        self.add(&states[0], false).map(drop)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![ScalarValue::IntervalMonthDayNano(Some(self.sum)), self.count.into()])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let average = self.sum().map(|sum| scale_interval(sum, |field| field / self.count as f64));
        average.transpose().map(ScalarValue::IntervalMonthDayNano)
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}
