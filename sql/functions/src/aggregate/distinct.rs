//! Sums, averages and variances with DISTINCT as window functions. The planner removes DISTINCT from other calls.

use std::collections::HashMap;

use datafusion::arrow::array::{Array, ArrayRef};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::Accumulator;

/// An accumulator that collects distinct values and then passes each of them once to another accumulator.
pub(super) struct DistinctAccumulator {
    /// The values, each with the number of times that it occurs in a sliding frame.
    values: HashMap<ScalarValue, u64>,
    /// The heap memory owned by the values in bytes, excluding their slots in the set.
    bytes: usize,
    /// Creates the accumulator that aggregates the values.
    inner: Box<dyn Fn() -> Result<Box<dyn Accumulator>> + Send + Sync>,
}

impl std::fmt::Debug for DistinctAccumulator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Distinct({} values)", self.values.len())
    }
}

impl DistinctAccumulator {
    pub(super) fn new(inner: impl Fn() -> Result<Box<dyn Accumulator>> + Send + Sync + 'static) -> Self {
        Self { values: HashMap::new(), bytes: 0, inner: Box::new(inner) }
    }
}

impl Accumulator for DistinctAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let array = &values[0];
        for row in (0..array.len()).filter(|row| array.is_valid(*row)) {
            let value = ScalarValue::try_from_array(array, row)?.compacted();
            let bytes = value.size() - size_of::<ScalarValue>();
            let count = self.values.entry(value).or_default();
            *count += 1;
            if *count == 1 {
                self.bytes += bytes;
            }
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for row in 0..values[0].len() {
            let value = ScalarValue::try_from_array(&values[0], row)?;
            if let Some(count @ 2..) = self.values.remove(&value) {
                self.values.insert(value, count - 1);
            }
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut inner = (self.inner)()?;
        if !self.values.is_empty() {
            // Sort the values, so that a sum of floats rounds the same way every time.
            let mut values: Vec<ScalarValue> = self.values.keys().cloned().collect();
            values.sort_by(|a, b| a.partial_cmp(b).unwrap_or(std::cmp::Ordering::Equal));
            inner.update_batch(&[ScalarValue::iter_to_array(values)?])?;
        }
        inner.evaluate()
    }

    fn size(&self) -> usize {
        // `evaluate` sorts a copy of the values, so they are counted twice.
        size_of_val(self) + 2 * (self.values.capacity() * size_of::<ScalarValue>() + self.bytes)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window function has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        self.state().map(drop)
    }
}
