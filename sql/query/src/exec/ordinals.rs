//! Maps numbers, dates and times to *ordinals*: integers that are ordered like them.

use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::Result;
use model::scan::float_to_ordinal;

/// Returns whether the values of a type have ordinals.
pub(crate) fn has_ordinals(data_type: &DataType) -> bool {
    data_type.is_integer() && *data_type != DataType::UInt64
        || matches!(data_type, DataType::Float32 | DataType::Float64 | DataType::Date32 | DataType::Timestamp(..))
}

/// Returns the ordinals of values. As in PostgreSQL, -0 equals 0, and NaN is the greatest number.
pub(crate) fn to_ordinals(values: &ArrayRef) -> Result<Int64Array> {
    if !values.data_type().is_floating() {
        return Ok(cast(values, &DataType::Int64)?.as_primitive::<Int64Type>().clone());
    }
    // Adding zero turns -0 into 0.
    let to_ordinal = |value: f64| float_to_ordinal(value + 0.0);
    Ok(cast(values, &DataType::Float64)?.as_primitive::<Float64Type>().unary(to_ordinal))
}
