//! The variances of bigints and numerics. Only the result is rounded, because a double would lose the last digits of
//! large values, and those are all that their variance consists of.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Float64Array, UInt64Array};
use arrow::datatypes::{DataType, Field, FieldRef, UInt64Type, i256};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::utils::format_state_name;
use datafusion::logical_expr::{Accumulator, EmitTo, GroupsAccumulator};
use num_bigint::BigInt;

use super::VarianceFormula;
use crate::aggregate::passes_filter;
use crate::pg::numeric::{to_big_integer, to_unscaled};
use syntax::pgvalue::numeric::NumericShape;

/// The decimals that a variance gets beyond those of a square. It then has more digits than a double.
const EXTRA_DIGITS: u32 = 40;

/// Returns whether a double cannot hold all values of an exact type.
pub(super) fn needs_exact_sums(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Int64 | DataType::UInt64) || data_type.is_decimal()
}

/// Returns the fields of the partial state: the count, and the bytes of the two sums.
pub(super) fn list_state_fields(call: &str) -> Vec<FieldRef> {
    let fields = [("count", DataType::UInt64), ("sum", DataType::Binary), ("squares", DataType::Binary)];
    fields.map(|(name, data_type)| Arc::new(Field::new(format_state_name(call, name), data_type, true))).into()
}

/// A sum of any size. It allocates memory only for what does not fit in 128 bits.
#[derive(Clone, Debug, Default)]
struct WideSum {
    small: i128,
    large: BigInt,
}

impl WideSum {
    fn add_product(&mut self, left: i256, right: i256) {
        let product = left.to_i128().zip(right.to_i128()).and_then(|(left, right)| left.checked_mul(right));
        match product.and_then(|product| self.small.checked_add(product)) {
            Some(sum) => self.small = sum,
            None => self.large += to_big_integer(left) * to_big_integer(right) + std::mem::take(&mut self.small),
        }
    }

    fn total(&self) -> BigInt {
        &self.large + self.small
    }
}

/// The count of some values, their sum and the sum of their squares, all without the decimal point.
#[derive(Clone, Debug, Default)]
struct Moments {
    count: u64,
    sum: WideSum,
    squares: WideSum,
}

impl Moments {
    /// Adds a value if `weight` is 1, and removes it if that is -1.
    fn add(&mut self, value: i256, weight: i64) {
        self.count = self.count.wrapping_add_signed(weight);
        self.sum.add_product(value, weight.into());
        self.squares.add_product(value, if weight < 0 { value.wrapping_neg() } else { value });
    }
}

/// The variance of each group, or of one window frame.
#[derive(Debug)]
pub(super) struct ExactVariances {
    formula: VarianceFormula,
    scale: u32,
    groups: Vec<Moments>,
}

impl ExactVariances {
    pub(super) fn new(formula: VarianceFormula, input: &DataType, groups: usize) -> Self {
        let scale = NumericShape::from_arrow(input).map_or(0, |shape| shape.scale.into());
        Self { formula, scale, groups: vec![Moments::default(); groups] }
    }

    /// Computes `(n * squares - sum²) / (n * (n - 1))` for a sample, or its root.
    fn compute_result(&self, Moments { count, sum, squares }: &Moments) -> Option<f64> {
        let divisor = count.checked_sub(self.formula.sample.into()).filter(|divisor| *divisor > 0)?;
        let spread = squares.total() * count - sum.total().pow(2);
        let scaled = spread * BigInt::from(10).pow(2 * EXTRA_DIGITS) / (u128::from(*count) * u128::from(divisor));
        let decimals = self.scale + EXTRA_DIGITS;
        let (digits, decimals) = if self.formula.root { (scaled.sqrt(), decimals) } else { (scaled, 2 * decimals) };
        format!("{digits}e-{decimals}").parse().ok()
    }
}

fn encode_states(groups: &[Moments]) -> Vec<ArrayRef> {
    let encode = |sum: fn(&Moments) -> &WideSum| {
        Arc::new(BinaryArray::from_iter_values(groups.iter().map(|group| sum(group).total().to_signed_bytes_le())))
    };
    let counts = UInt64Array::from_iter_values(groups.iter().map(|group| group.count));
    vec![Arc::new(counts), encode(|group| &group.sum), encode(|group| &group.squares)]
}

impl GroupsAccumulator for ExactVariances {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        total: usize,
    ) -> Result<()> {
        self.groups.resize(total, Moments::default());
        let values = to_unscaled(&values[0])?;
        for row in (0..values.len()).filter(|row| values.is_valid(*row) && passes_filter(filter, *row)) {
            self.groups[groups[row]].add(values.value(row), 1);
        }
        Ok(())
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], total: usize) -> Result<()> {
        self.groups.resize(total, Moments::default());
        let counts = states[0].as_primitive::<UInt64Type>();
        let decode = |column: usize, row| BigInt::from_signed_bytes_le(states[column].as_binary::<i32>().value(row));
        for (row, group) in groups.iter().enumerate() {
            let moments = &mut self.groups[*group];
            moments.count += counts.value(row);
            moments.sum.large += decode(1, row);
            moments.squares.large += decode(2, row);
        }
        Ok(())
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let groups = emit.take_needed(&mut self.groups);
        Ok(Arc::new(groups.iter().map(|group| self.compute_result(group)).collect::<Float64Array>()))
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(encode_states(&emit.take_needed(&mut self.groups)))
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let rows = values[0].len();
        let mut singles = Self::new(self.formula, values[0].data_type(), rows);
        GroupsAccumulator::update_batch(&mut singles, values, &Vec::from_iter(0..rows), filter, rows)?;
        Ok(encode_states(&singles.groups))
    }

    fn size(&self) -> usize {
        // The digits of the two large parts take about as much again.
        2 * self.groups.capacity() * size_of::<Moments>()
    }
}

impl Accumulator for ExactVariances {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        to_unscaled(&values[0])?.iter().flatten().for_each(|value| self.groups[0].add(value, 1));
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        to_unscaled(&values[0])?.iter().flatten().for_each(|value| self.groups[0].add(value, -1));
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        GroupsAccumulator::merge_batch(self, states, &vec![0; states[0].len()], 1)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(self.compute_result(&self.groups[0]).into())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        encode_states(&self.groups).iter().map(|array| ScalarValue::try_from_array(array, 0)).collect()
    }

    fn size(&self) -> usize {
        size_of_val(self) + GroupsAccumulator::size(self)
    }
}
