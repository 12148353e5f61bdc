//! The variances of integers and numerics. Only the result is rounded, because a double would lose the last digits of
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
use crate::pg::numeric::{divide_big_integers, from_big_integer, from_unscaled, overflow, to_big_integer, to_unscaled};
use syntax::pgvalue::numeric::{NumericShape, division_scale};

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
        let multiply = |(left, right): (i128, i128)| match (i64::try_from(left), i64::try_from(right)) {
            (Ok(left), Ok(right)) => Some(i128::from(left) * i128::from(right)),
            _ => left.checked_mul(right),
        };
        let product = left.to_i128().zip(right.to_i128()).and_then(multiply);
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
    input: NumericShape,
    /// A double or a numeric.
    result: DataType,
    groups: Vec<Moments>,
}

impl ExactVariances {
    pub(super) fn new(formula: VarianceFormula, input: &DataType, result: DataType, groups: usize) -> Self {
        let input = NumericShape::from_arrow(input).unwrap_or(NumericShape::VARIABLE);
        Self { formula, input, result, groups: vec![Moments::default(); groups] }
    }

    fn compute_results(&self, groups: &[Moments]) -> Result<ArrayRef> {
        let fractions = groups.iter().map(|group| self.compute_fraction(group));
        let Some(shape) = NumericShape::from_arrow(&self.result) else {
            return Ok(Arc::new(fractions.map(|fraction| self.to_double(fraction?)).collect::<Float64Array>()));
        };
        let to_numeric =
            |fraction| from_big_integer(&self.to_digits(fraction, shape.scale.into())).ok_or_else(overflow);
        let values = fractions.map(|fraction| fraction.map(to_numeric).transpose());
        from_unscaled(values.collect::<Result<_>>()?, &self.result)
    }

    /// Returns the two terms of the variance, which for a sample is `(n * squares - sum²) / (n * (n - 1))`.
    fn compute_fraction(&self, Moments { count, sum, squares }: &Moments) -> Option<(BigInt, BigInt)> {
        let freedom = count.checked_sub(self.formula.sample.into()).filter(|freedom| *freedom > 0)?;
        Some((squares.total() * count - sum.total().pow(2), BigInt::from(*count) * freedom))
    }

    fn to_double(&self, (spread, divisor): (BigInt, BigInt)) -> Option<f64> {
        let scaled = spread * power_of_ten(2 * EXTRA_DIGITS) / divisor;
        let decimals = u32::from(self.input.scale) + EXTRA_DIGITS;
        let (digits, decimals) = if self.formula.root { (scaled.sqrt(), decimals) } else { (scaled, 2 * decimals) };
        format!("{digits}e-{decimals}").parse().ok()
    }

    /// Rounds the variance, and then its root, to the decimals of PostgreSQL's division. Returns the digits at `scale`.
    fn to_digits(&self, (mut spread, divisor): (BigInt, BigInt), scale: u32) -> BigInt {
        // The zeros with which a type pads its values are no decimals of theirs.
        let mut spread_scale = 2 * self.input.scale;
        while spread_scale > 2 * self.input.min_display_scale() && &spread % 10_u8 == BigInt::ZERO {
            (spread, spread_scale) = (spread / 10_u8, spread_scale - 1);
        }
        let to_operand = |value, scale| Some((from_big_integer(value)?, NumericShape::fixed(0, scale)));
        let operands = to_operand(&spread, spread_scale).zip(to_operand(&divisor, 0));
        let shown = operands.map_or(spread_scale.into(), |(spread, divisor)| division_scale(spread, divisor) as u32);

        let mut digits = divide_big_integers(spread * power_of_ten(shown - u32::from(spread_scale)), &divisor);
        if self.formula.root {
            // One more decimal decides how the root is rounded.
            digits = ((digits * power_of_ten(shown + 2)).sqrt() + 5_u8) / 10_u8;
        }
        divide_big_integers(digits * power_of_ten(scale), &power_of_ten(shown))
    }
}

fn power_of_ten(exponent: u32) -> BigInt {
    BigInt::from(10).pow(exponent)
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
        self.compute_results(&groups)
    }

    fn state(&mut self, emit: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(encode_states(&emit.take_needed(&mut self.groups)))
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        let rows = values[0].len();
        let mut singles = Self::new(self.formula, values[0].data_type(), self.result.clone(), rows);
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
        ScalarValue::try_from_array(&self.compute_results(&self.groups)?, 0)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        encode_states(&self.groups).iter().map(|array| ScalarValue::try_from_array(array, 0)).collect()
    }

    fn size(&self) -> usize {
        size_of_val(self) + GroupsAccumulator::size(self)
    }
}
