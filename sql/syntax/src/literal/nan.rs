//! Gives every NaN the same bits. In SQL all NaNs are equal and sort last, but Arrow compares their sign and payload.

use std::sync::Arc;

use arrow::array::{ArrayRef, ArrowPrimitiveType, AsArray};
use arrow::datatypes::{Float32Type, Float64Type};

/// Replaces every NaN of a float array with the standard one. An array without NaN is not copied.
#[must_use]
pub fn normalize_nan(values: ArrayRef) -> ArrayRef {
    replace_nan::<Float64Type>(&values, f64::is_nan, f64::NAN)
        .or_else(|| replace_nan::<Float32Type>(&values, f32::is_nan, f32::NAN))
        .unwrap_or(values)
}

fn replace_nan<T: ArrowPrimitiveType>(
    values: &ArrayRef,
    is_nan: impl Fn(T::Native) -> bool,
    nan: T::Native,
) -> Option<ArrayRef> {
    let floats = values.as_primitive_opt::<T>()?;
    // Without an early exit, the loop is vectorized.
    let has_nan = floats.values().iter().fold(false, |found, value| found | is_nan(*value));
    has_nan.then(|| Arc::new(floats.unary::<_, T>(|value| if is_nan(value) { nan } else { value })) as ArrayRef)
}
