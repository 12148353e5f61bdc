//! `lag`, `lead` and `row_number` on whole arrays. DataFusion computes them row by row.

use std::sync::Arc;

use arrow::array::{ArrayRef, UInt64Array};
use arrow::compute::concat;
use arrow::datatypes::Int64Type;
use datafusion::common::{Result, ScalarValue};

use super::StreamingEvaluator;
use crate::to_numbers;

/// Returns the default as often as the offset says. Both are constant, and the offset is not negative.
fn repeat_default(arguments: &[ArrayRef]) -> Result<ArrayRef> {
    let offset = arguments.get(1).map(to_numbers::<Int64Type>).transpose()?.map_or(1, |offsets| offsets.value(0));
    let default =
        arguments.get(2).map_or(Ok(ScalarValue::Null), |defaults| ScalarValue::try_from_array(defaults, 0))?;
    default.cast_to(arguments[0].data_type())?.to_array_of_size(offset as usize)
}

/// Starts `lag(value [, offset [, default]])`.
pub fn start_lag(arguments: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    let mut delayed = repeat_default(arguments)?;
    Ok(Box::new(move |arguments: &[ArrayRef]| {
        let joined = concat(&[&delayed, &arguments[0]])?;
        let rows = arguments[0].len();
        delayed = joined.slice(rows, delayed.len());
        Ok(joined.slice(0, rows))
    }))
}

/// Starts `lead(value [, offset [, default]])`.
pub fn start_lead(arguments: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    Ok(Box::new(Lead { defaults: repeat_default(arguments)?, skipped: 0 }))
}

struct Lead {
    defaults: ArrayRef,
    skipped: usize,
}

impl StreamingEvaluator for Lead {
    fn process_rows(&mut self, arguments: &[ArrayRef]) -> Result<ArrayRef> {
        let values = &arguments[0];
        let skipped = arguments[0].len().min(self.defaults.len() - self.skipped);
        self.skipped += skipped;
        Ok(values.slice(skipped, values.len() - skipped))
    }

    fn finish(&mut self) -> Option<ArrayRef> {
        Some(self.defaults.slice(0, self.skipped))
    }
}

/// Starts `row_number()`. It needs some argument, for the number of rows.
pub fn start_row_number(_: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    let mut next = 1;
    Ok(Box::new(move |arguments: &[ArrayRef]| {
        let numbers = next..next + arguments[0].len() as u64;
        next = numbers.end;
        Ok(Arc::new(UInt64Array::from_iter_values(numbers)) as ArrayRef)
    }))
}
