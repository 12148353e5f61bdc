//! The aggregate behind TimescaleDB's `histogram`. It counts the results of `width_bucket`.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, ListArray};
use arrow::datatypes::{DataType, Int32Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Accumulator, AggregateUDF, Volatility, create_udaf};
use model::error;
use sql_context::error::to_datafusion;

/// Takes a bucket's number and the number of inner buckets. Returns an array that also has the two outer ones.
pub const BUCKET_COUNTS: &str = "__bucket_counts";
const BUCKETS_MAX: usize = 10_000;

pub(super) fn function() -> AggregateUDF {
    let counts = DataType::new_list(DataType::Int32, true);
    create_udaf(
        BUCKET_COUNTS,
        vec![DataType::Int32; 2],
        Arc::new(counts.clone()),
        Volatility::Immutable,
        Arc::new(|_| Ok(Box::new(BucketCounts(Vec::new())))),
        Arc::new(vec![counts]),
    )
}

/// Is empty until it has seen a value.
#[derive(Debug)]
struct BucketCounts(Vec<i32>);

impl BucketCounts {
    fn add(&mut self, bucket: usize, length: usize, count: i32) -> model::Result<()> {
        if self.0.is_empty() && length <= BUCKETS_MAX + 2 {
            self.0.resize(length, 0);
        }
        if self.0.len() != length || bucket >= length {
            return Err(error!(
                InvalidParameterValue,
                "histogram needs a constant number of buckets, at most {BUCKETS_MAX}"
            ));
        }
        self.0[bucket] =
            self.0[bucket].checked_add(count).ok_or_else(|| error!(NumericValueOutOfRange, "integer out of range"))?;
        Ok(())
    }
}

impl Accumulator for BucketCounts {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let [buckets, lengths] = [0, 1].map(|at| values[at].as_primitive::<Int32Type>());
        for (bucket, inner) in buckets.iter().zip(lengths).filter_map(|(bucket, inner)| bucket.zip(inner)) {
            self.add(bucket as usize, (inner as usize).saturating_add(2), 1).map_err(to_datafusion)?;
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for counts in states[0].as_list::<i32>().iter().flatten() {
            for (bucket, count) in counts.as_primitive::<Int32Type>().values().iter().enumerate() {
                self.add(bucket, counts.len(), *count).map_err(to_datafusion)?;
            }
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let counts = (!self.0.is_empty()).then(|| self.0.iter().copied().map(Some));
        Ok(ScalarValue::List(Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>([counts]))))
    }

    fn size(&self) -> usize {
        size_of_val(self) + size_of_val(&self.0[..])
    }
}
