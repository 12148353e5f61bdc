//! `gcd` and `lcm` of integers and numerics.

use arrow::array::ArrayRef;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, FieldRef, i256};
use datafusion::common::Result;
use datafusion::logical_expr::{ScalarUDF, TypeSignature};
use syntax::pgvalue::numeric::NumericShape;

use crate::checked::overflow_error;
use crate::pg::batch_function::{BatchFunction, plain_field, undefined_function};
use crate::pg::numeric::{from_unscaled, to_numeric, to_unscaled};

/// The shape of a numeric that holds any bigint, and most products of two.
const INTEGER: NumericShape = NumericShape::fixed(38, 0);

pub(super) fn functions() -> [ScalarUDF; 2] {
    [
        BatchFunction::immutable(
            "gcd",
            TypeSignature::Any(2),
            |fields| result_field("gcd", fields),
            |_, args, _, result| combine(args, result.data_type(), find_divisor),
        ),
        BatchFunction::immutable(
            "lcm",
            TypeSignature::Any(2),
            |fields| result_field("lcm", fields),
            |_, args, _, result| combine(args, result.data_type(), find_multiple),
        ),
    ]
}

/// Returns a bigint for two integers, and otherwise a numeric with room for the least common multiple.
fn result_field(name: &str, fields: &[FieldRef]) -> Result<FieldRef> {
    let find_shape = |field: &FieldRef| match field.data_type() {
        DataType::Null => Some(INTEGER),
        other => NumericShape::from_arrow(other),
    };
    let shapes: Option<Vec<_>> = fields.iter().map(find_shape).collect();
    let Some(&[left, right]) = shapes.as_deref() else { return Err(undefined_function(name, fields)) };
    if !fields.iter().any(|field| field.data_type().is_decimal()) {
        return plain_field(DataType::Int64);
    }
    let sum = left.sum(right);
    let whole = left.int_digits.saturating_add(right.int_digits).saturating_add(sum.scale);
    plain_field(NumericShape { int_digits: NumericShape::fixed_clamped(whole, sum.scale).int_digits, ..sum }.arrow())
}

/// Applies `operation` to the digits of each pair of numbers, at the scale of the result.
fn combine(args: &[ArrayRef], result: &DataType, operation: fn(i256, i256) -> Option<i256>) -> Result<ArrayRef> {
    let exact_type = if result.is_decimal() { result.clone() } else { INTEGER.arrow() };
    let left = to_unscaled(&to_numeric(&args[0], &exact_type, false)?)?;
    let right = to_unscaled(&to_numeric(&args[1], &exact_type, false)?)?;
    let apply = |(left, right)| operation(left, right).ok_or_else(overflow_error);
    let values = left.iter().zip(&right).map(|(left, right)| left.zip(right).map(apply).transpose());
    let values = from_unscaled(values.collect::<Result<_>>()?, &exact_type)?;
    cast_with_options(&values, result, &CastOptions { safe: false, ..CastOptions::default() })
        .map_err(|_| overflow_error())
}

fn find_divisor(mut left: i256, mut right: i256) -> Option<i256> {
    while right != i256::ZERO {
        (left, right) = (right, left.checked_rem(right)?);
    }
    left.checked_abs()
}

fn find_multiple(left: i256, right: i256) -> Option<i256> {
    if left == i256::ZERO {
        return Some(left);
    }
    left.checked_div(find_divisor(left, right)?)?.checked_mul(right)?.checked_abs()
}
