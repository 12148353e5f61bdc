//! Correctly rounded casts from decimals to floats. Arrow casts a decimal by dividing two rounded doubles, which can
//! yield 6.300000000000001 for 6.3.

use std::fmt::Write;
use std::str::FromStr;
use std::sync::Arc;

use arrow::array::{ArrayRef, ArrowPrimitiveType, AsArray, PrimitiveArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Float32Type, Float64Type};
use datafusion::common::{Result, ScalarValue};

use super::pg::numeric::to_unscaled;

/// Returns whether Arrow's cast from the decimal type `from` to the float type `to` may be inexact, giving
/// 6.300000000000001 for 6.3. Arrow converts the digits and a power of ten to floats and divides them, which gives the
/// nearest float only as long as neither conversion rounds.
pub fn rounds_twice(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Decimal128(..=15, 0..=22), DataType::Float64) => false,
        _ => from.is_decimal() && matches!(to, DataType::Float32 | DataType::Float64),
    }
}

/// Casts values to a type. Decimals become the nearest floats.
pub fn cast_nearest(values: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    match (values.data_type(), to) {
        (from, _) if !rounds_twice(from, to) => Ok(cast(values, to)?),
        (DataType::Decimal128(_, 0..=22), DataType::Float64)
            if values
                .as_primitive::<Decimal128Type>()
                .values()
                .iter()
                .all(|digits| digits.unsigned_abs() <= 1 << 53) =>
        {
            Ok(cast(values, to)?)
        }
        (DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale), DataType::Float32) => {
            parse::<Float32Type>(values, *scale)
        }
        (DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale), _) => parse::<Float64Type>(values, *scale),
        _ => Ok(cast(values, to)?),
    }
}

/// Converts a decimal literal to the nearest float. Returns `None` for any other value.
pub fn nearest_literal(value: &ScalarValue, to: &DataType) -> Option<ScalarValue> {
    if value.is_null() || !value.data_type().is_decimal() {
        return None;
    }
    ScalarValue::try_from_array(&cast_nearest(&value.to_array().ok()?, to).ok()?, 0).ok()
}

/// Converts decimals to floats by printing and parsing their digits, because the standard library's parser rounds only
/// once.
fn parse<T: ArrowPrimitiveType<Native: FromStr>>(decimals: &ArrayRef, scale: i8) -> Result<ArrayRef> {
    let mut text = String::new();
    let exponent = -i16::from(scale);
    let floats: PrimitiveArray<T> = to_unscaled(decimals)?
        .iter()
        .map(|digits| {
            let digits = digits?;
            text.clear();
            match digits.to_i128() {
                Some(short) => write!(text, "{short}e{exponent}").ok()?,
                None => write!(text, "{digits}e{exponent}").ok()?,
            }
            text.parse().ok()
        })
        .collect();
    Ok(Arc::new(floats))
}
