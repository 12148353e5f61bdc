//! Lets an aggregate of points in time read a table with a composite key.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, BinaryArray, Float64Array, Int64Array};
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Accumulator;
use model::second_key::decode_time;

use super::SingleGroup;
use super::twa::Twa;
use crate::floats;

/// Collects values with their row keys, and finally passes them to `function` with distinct times.
#[derive(Debug)]
pub(super) struct KeyedPoints {
    function: Twa,
    points: Vec<(Vec<u8>, Option<f64>)>,
    key_bytes: usize,
}

impl KeyedPoints {
    pub(super) fn new(function: Twa) -> Self {
        Self { function, points: Vec::new(), key_bytes: 0 }
    }

    fn list_values(&self) -> ArrayRef {
        Arc::new(Float64Array::from_iter(self.points.iter().map(|(_, value)| *value)))
    }
}

impl Accumulator for KeyedPoints {
    fn update_batch(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        let values = floats::cast_nearest(&arguments[0], &DataType::Float64)?;
        let rows = arguments[1].as_binary::<i32>().iter().zip(values.as_primitive::<Float64Type>());
        for (key, value) in rows.filter_map(|(key, value)| Some((key?, value))) {
            self.key_bytes += key.len();
            self.points.push((key.to_vec(), value));
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let lists = states[0].as_list::<i32>().iter().flatten().zip(states[1].as_list::<i32>().iter().flatten());
        lists.into_iter().try_for_each(|(keys, values)| self.update_batch(&[values, keys]))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let keys: ArrayRef = Arc::new(BinaryArray::from_iter_values(self.points.iter().map(|(key, _)| key)));
        Ok([keys, self.list_values()].map(|array| SingleRowListArrayBuilder::new(array).build_list_scalar()).into())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        // Among equal keys, NULL comes last.
        let rank = |value: Option<f64>| value.unwrap_or(f64::NAN);
        self.points.sort_by(|left, right| left.0.cmp(&right.0).then(rank(left.1).total_cmp(&rank(right.1))));
        let times = if self.function.uses_only_order() {
            self.points.retain(|(_, value)| value.is_some());
            Int64Array::from_iter_values(0..self.points.len() as i64)
        } else {
            self.points.dedup_by_key(|(key, _)| decode_time(key));
            self.points.iter().map(|(key, _)| decode_time(key)).collect()
        };
        let mut result = SingleGroup(self.function.new_accumulator());
        result.update_batch(&[self.list_values(), Arc::new(times)])?;
        result.evaluate()
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.key_bytes + self.points.capacity() * size_of::<(Vec<u8>, Option<f64>)>()
    }
}
