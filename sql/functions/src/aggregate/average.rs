//! The average of numerics. Their exact sum is divided with the result scale that PostgreSQL uses. DataFusion's average
//! has only four more digits than its input.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, UInt64Array};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, UInt64Type, i256};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Accumulator, EmitTo, GroupsAccumulator};
use model::error;

use super::{passes_filter, take_emitted};
use crate::pg::numeric;
use sql_context::error::to_datafusion;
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

    #[inline]
    fn add(&mut self, value: i256) -> Result<()> {
        add_checked(&mut self.sum, value)
    }
}

#[inline(always)]
fn add_checked(sum: &mut i256, value: i256) -> Result<()> {
    let overflow = || to_datafusion(error!(NumericValueOutOfRange, "value overflows numeric format"));
    *sum = sum.checked_add(value).ok_or_else(overflow)?;
    Ok(())
}

/// Returns the averages for pairs of a sum and a count of values of the type `input`.
fn divide_totals(input: &DataType, totals: &[(i256, u64)]) -> Result<ArrayRef> {
    let to = average_type(input);
    let [own, result] =
        [input, &to].map(|data_type| NumericShape::from_arrow(data_type).unwrap_or(NumericShape::VARIABLE));
    let divide = |&(sum, count): &(i256, u64)| {
        let divisor = (i256::from_i128(count.into()), NumericShape::fixed(19, 0));
        (count > 0).then(|| numeric::quotient((sum, own), divisor, result)).transpose()
    };
    numeric::from_unscaled(totals.iter().map(divide).collect::<Result<_>>()?, &to)
}

/// The sums and counts of many groups. Its states are those of [`NumericAverage`].
pub(super) struct GroupedAverages {
    input: DataType,
    totals: Vec<(i256, u64)>,
}

impl GroupedAverages {
    pub(super) const fn new(input: DataType) -> Self {
        Self { input, totals: Vec::new() }
    }

    /// Adds each value to its group. `count` gives the number of input values that a row stands for.
    fn add_rows(
        &mut self,
        values: &ArrayRef,
        groups: &[usize],
        total: usize,
        count: impl Fn(usize) -> u64,
    ) -> Result<()> {
        self.totals.resize(total, (i256::ZERO, 0));
        let values = numeric::to_unscaled(values)?;
        for (row, (value, group)) in values.values().iter().zip(groups).enumerate() {
            if let count @ 1.. = count(row)
                && values.is_valid(row)
            {
                add_checked(&mut self.totals[*group].0, *value)?;
                self.totals[*group].1 += count;
            }
        }
        Ok(())
    }
}

impl GroupsAccumulator for GroupedAverages {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.add_rows(&values[0], groups, total, |row| passes_filter(filter, row).into())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        let counts = states[1].as_primitive::<UInt64Type>();
        self.add_rows(&states[0], groups, total, |row| counts.value(row))
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        divide_totals(&self.input, &take_emitted(&mut self.totals, emit))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        let (sums, counts): (_, Vec<u64>) =
            take_emitted(&mut self.totals, emit).into_iter().map(|(sum, count)| (Some(sum), count)).unzip();
        Ok(vec![numeric::from_unscaled(sums, &sum_type(&self.input))?, Arc::new(UInt64Array::from(counts))])
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let (mut single, rows) = (Self::new(self.input.clone()), Vec::from_iter(0..values[0].len()));
        single.update_batch(values, &rows, filter, rows.len())?;
        single.state(EmitTo::All)
    }

    fn size(&self) -> usize {
        self.totals.capacity() * size_of::<(i256, u64)>()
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
        ScalarValue::try_from_array(&divide_totals(&self.input, &[(self.sum, self.count)])?, 0)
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
