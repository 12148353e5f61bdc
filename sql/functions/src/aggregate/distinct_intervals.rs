//! `sum(DISTINCT x)` and `avg(DISTINCT x)` of intervals, in which 24 hours and one day are one value.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, IntervalMonthDayNanoArray};
use datafusion::arrow::datatypes::{DataType, IntervalMonthDayNano, IntervalMonthDayNanoType};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Accumulator, AggregateUDF, Volatility, create_udaf};
use model::types::interval::length_nanos;

use super::interval_average::IntervalAverage;
use crate::pg::time::datetime_ops::INTERVAL;

/// Returns the function that replaces `sum` or `avg` and its DISTINCT.
#[must_use]
pub fn function(is_average: bool) -> AggregateUDF {
    create_udaf(
        if is_average { "__avg_distinct_intervals" } else { "__sum_distinct_intervals" },
        vec![INTERVAL],
        Arc::new(INTERVAL),
        Volatility::Immutable,
        Arc::new(move |_| Ok(Box::new(DistinctIntervals { is_average, by_length: BTreeMap::new() }))),
        Arc::new(vec![DataType::new_list(INTERVAL, true)]),
    )
}

/// An accumulator that keeps the first interval of each length.
#[derive(Debug)]
struct DistinctIntervals {
    is_average: bool,
    by_length: BTreeMap<i128, IntervalMonthDayNano>,
}

impl DistinctIntervals {
    fn list_intervals(&self) -> ArrayRef {
        Arc::new(IntervalMonthDayNanoArray::from_iter_values(self.by_length.values().copied()))
    }
}

impl Accumulator for DistinctIntervals {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for interval in values[0].as_primitive::<IntervalMonthDayNanoType>().iter().flatten() {
            self.by_length.entry(length_nanos(interval)).or_insert(interval);
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        states[0].as_list::<i32>().iter().flatten().try_for_each(|intervals| self.update_batch(&[intervals]))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![SingleRowListArrayBuilder::new(self.list_intervals()).build_list_scalar()])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut total = IntervalAverage::default();
        total.update_batch(&[self.list_intervals()])?;
        if self.is_average { total.evaluate() } else { Ok(ScalarValue::IntervalMonthDayNano(total.sum())) }
    }

    fn size(&self) -> usize {
        // The nodes of the map may be half empty.
        size_of_val(self) + 2 * self.by_length.len() * size_of::<(i128, IntervalMonthDayNano)>()
    }
}
