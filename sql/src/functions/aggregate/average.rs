//! The average of numerics. Their exact sum is divided with the result scale that PostgreSQL uses. DataFusion's average
//! has only four more digits than its input.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, UInt64Type, i256};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Accumulator;
use model::error;

use crate::error::to_datafusion;
use crate::functions::pg::numeric;
use syntax::pgvalue::numeric::NumericShape;

/// An accumulator that holds the exact sum and the count of decimal values of one type.
#[derive(Debug)]
pub(super) struct NumericAverage {
    input: DataType,
    sum: i256,
    count: u64,
}

/// Returns the result type of `avg` for the decimal or interval type `input`.
pub(super) fn average_type(input: &DataType) -> DataType {
    if matches!(input, DataType::Interval(_)) {
        return input.clone();
    }
    let own = NumericShape::from_arrow(input).unwrap_or(NumericShape::VARIABLE);
    // The count has no digits after the decimal point.
    own.quotient(NumericShape::fixed(19, 0)).arrow()
}

/// Returns the state fields passed from the partial to the final aggregation step: the sum and the count.
pub(super) fn state_fields(name: impl Fn(&str) -> String, input: &DataType) -> Vec<FieldRef> {
    let field = |part: &str, data_type| Arc::new(Field::new(name(part), data_type, true));
    vec![field("sum", sum_type(input)), field("count", DataType::UInt64)]
}

fn sum_type(input: &DataType) -> DataType {
    match input {
        DataType::Decimal32(_, scale)
        | DataType::Decimal64(_, scale)
        | DataType::Decimal128(_, scale)
        | DataType::Decimal256(_, scale) => DataType::Decimal256(76, *scale),
        DataType::Interval(_) => input.clone(),
        _ => DataType::Decimal256(76, 0),
    }
}

impl NumericAverage {
    pub(super) fn new(input: DataType) -> Self {
        Self { input, sum: i256::ZERO, count: 0 }
    }

    fn add(&mut self, value: i256) -> Result<()> {
        let overflow = || to_datafusion(error!(NumericValueOutOfRange, "value overflows numeric format"));
        self.sum = self.sum.checked_add(value).ok_or_else(overflow)?;
        Ok(())
    }
}

impl Accumulator for NumericAverage {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = numeric::to_unscaled(&values[0])?;
        for value in values.iter().flatten() {
            self.add(value)?;
            self.count += 1;
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = numeric::to_unscaled(&values[0])?;
        for value in values.iter().flatten() {
            self.add(value.wrapping_neg())?;
            self.count -= 1;
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let to = average_type(&self.input);
        if self.count == 0 {
            return ScalarValue::try_from(&to);
        }
        let own = NumericShape::from_arrow(&self.input).unwrap_or(NumericShape::VARIABLE);
        let count = (i256::from_i128(self.count.into()), NumericShape::fixed(19, 0));
        let quotient =
            numeric::quotient((self.sum, own), count, NumericShape::from_arrow(&to).unwrap_or(NumericShape::VARIABLE))?;
        ScalarValue::try_from_array(&numeric::from_unscaled(vec![Some(quotient)], &to)?, 0)
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let sum = numeric::from_unscaled(vec![Some(self.sum)], &sum_type(&self.input))?;
        Ok(vec![ScalarValue::try_from_array(&sum, 0)?, ScalarValue::UInt64(Some(self.count))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let sums = numeric::to_unscaled(&states[0])?;
        let counts = states[1].as_primitive::<UInt64Type>();
        for row in 0..sums.len() {
            if sums.is_valid(row) && counts.is_valid(row) {
                self.add(sums.value(row))?;
                self.count += counts.value(row);
            }
        }
        Ok(())
    }
}
