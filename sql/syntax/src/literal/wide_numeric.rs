//! The stored form of [`model::DataType::WideNumeric`]: the unscaled value as 32 big-endian bytes, with the sign bit
//! inverted so that the bytes sort like the numbers.

use arrow::array::{BinaryArray, Decimal256Array};
use arrow::datatypes::{Decimal256Type, DecimalType, i256};
use datafusion_common::ScalarValue;
use model::{Result, error, fail};

use crate::pgvalue::numeric::{NumericShape, rescale_value};

/// Encodes a numeric. It is never rounded.
pub(super) fn encode(value: &ScalarValue) -> Result<[u8; 32]> {
    let (digits, scale) = match *value {
        ScalarValue::Decimal128(Some(digits), _, scale) => (i256::from_i128(digits), scale.unsigned_abs()),
        ScalarValue::Decimal256(Some(digits), _, scale) => (digits, scale.unsigned_abs()),
        _ => fail!(InternalError, "{value:?} is not a numeric"),
    };
    let kept = NumericShape::VARIABLE.scale;
    let fits = |stored: &i256| {
        Decimal256Type::is_valid_decimal_precision(*stored, Decimal256Type::MAX_PRECISION)
            && rescale_value(*stored, kept, scale) == Some(digits)
    };
    let stored = rescale_value(digits, scale, kept).filter(fits).ok_or_else(|| {
        error!(NumericValueOutOfRange, "numeric field overflow")
            .with_detail("The column holds 48 digits before the decimal point and 28 after it.")
    })?;
    Ok((stored ^ i256::MIN).to_be_bytes())
}

/// Decodes a stored column.
pub(super) fn decode(cells: &BinaryArray) -> Result<Decimal256Array> {
    let decode_cell = |cell: &[u8]| cell.try_into().map(|bytes| i256::from_be_bytes(bytes) ^ i256::MIN);
    let values: Result<Decimal256Array, _> = cells.iter().map(|cell| cell.map(decode_cell).transpose()).collect();
    Ok(values
        .map_err(|_| error!(DataCorrupted, "a stored numeric is malformed"))?
        .with_data_type(NumericShape::VARIABLE.arrow()))
}
