//! Decodes column values from PostgreSQL's binary format.
//!
//! An integer column accepts integers of any width, and a float column accepts floats of both widths, because clients
//! bind whichever type holds their number. The range is checked.

use model::{DataType, Precision, Result, Value, error};

use super::pg_type_name;
use crate::charset::{check_utf8, reject_nul};
use crate::scalar::BinaryNumeric;

/// Seconds from 1970-01-01 to 2000-01-01, PostgreSQL's epoch.
pub const EPOCH_SECONDS: i64 = 946_684_800;

/// Days from 1970-01-01 to 2000-01-01, PostgreSQL's epoch.
const EPOCH_DAYS: i64 = 10_957;

/// Decodes one value. The caller checks its range and length when storing it.
///
/// # Errors
///
/// 22P03 for a wrong length or format, 22021 for text that is not UTF-8, and 22003 or 22008 for a value that is out of
/// range.
pub(super) fn decode_value(bytes: &[u8], data_type: DataType, precision: Precision) -> Result<Value> {
    let invalid =
        || error!(InvalidBinaryRepresentation, "incorrect binary data format for type {}", pg_type_name(data_type));

    Ok(match data_type {
        DataType::Bool => match bytes {
            [0] => Value::Bool(false),
            [1] => Value::Bool(true),
            _ => return Err(invalid()),
        },
        DataType::Float | DataType::Double => Value::Float(match bytes.len() {
            4 => f32::from_be_bytes(to_array(bytes).ok_or_else(invalid)?).into(),
            8 if data_type == DataType::Double => f64::from_be_bytes(to_array(bytes).ok_or_else(invalid)?),
            8 => {
                let value = f64::from_be_bytes(to_array(bytes).ok_or_else(invalid)?);
                if value.is_finite() && !(value as f32).is_finite() {
                    return Err(error!(NumericValueOutOfRange, "\"{value}\" is out of range for type real"));
                }
                value
            }
            _ => return Err(invalid()),
        }),
        DataType::Timestamp => Value::Int(timestamp(bytes, precision)?),
        DataType::Date => {
            let days = i32::from_be_bytes(to_array(bytes).ok_or_else(invalid)?);
            let is_infinite = matches!(days, i32::MIN | i32::MAX);
            Value::Int(i64::from(days) + if is_infinite { 0 } else { EPOCH_DAYS })
        }
        DataType::Varbinary(_) | DataType::Geometry(_) => Value::Bytes(bytes.to_vec()),
        // A leading 1 is the version number of jsonb's binary format.
        DataType::Json | DataType::Jsonb if bytes.first() == Some(&1) => decode_text(&bytes[1..])?,
        _ if data_type.is_text() => decode_text(bytes)?,
        DataType::Decimal(_, scale) => {
            let is_exact = data_type == DataType::NUMERIC;
            Value::Decimal(decode_numeric(bytes, scale, is_exact).ok_or_else(invalid)??)
        }
        // PostgreSQL has no unsigned 64-bit integer, so clients see such a column as a numeric.
        DataType::UBigInt => Value::Decimal(decode_numeric(bytes, 0, false).ok_or_else(invalid)??),
        _ => Value::Int(match bytes.len() {
            2 => i16::from_be_bytes(to_array(bytes).ok_or_else(invalid)?).into(),
            4 => i32::from_be_bytes(to_array(bytes).ok_or_else(invalid)?).into(),
            8 => i64::from_be_bytes(to_array(bytes).ok_or_else(invalid)?),
            _ => return Err(invalid()),
        }),
    })
}

/// Decodes a timestamp in PostgreSQL's binary format, and returns it in units of `precision` since 1970.
///
/// # Errors
///
/// The same as for [`decode_value`].
pub fn timestamp(bytes: &[u8], precision: Precision) -> Result<i64> {
    match to_array(bytes) {
        Some(micros) => micros_to_ticks(i64::from_be_bytes(micros), precision),
        None => {
            let name = pg_type_name(DataType::Timestamp);
            Err(error!(InvalidBinaryRepresentation, "incorrect binary data format for type {name}"))
        }
    }
}

fn to_array<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    bytes.try_into().ok()
}

fn decode_text(bytes: &[u8]) -> Result<Value> {
    Ok(Value::Text(reject_nul(check_utf8(bytes)?)?.to_owned()))
}

/// Converts microseconds since 2000 to units of `precision` since 1970, rounding to the nearest unit.
fn micros_to_ticks(micros: i64, precision: Precision) -> Result<i64> {
    let out_of_range = || error!(DatetimeFieldOverflow, "timestamp out of range");
    if matches!(micros, i64::MIN | i64::MAX) {
        return Err(error!(DatetimeFieldOverflow, "timestamps cannot be infinite"));
    }
    let micros = micros.checked_add(EPOCH_SECONDS * 1_000_000).ok_or_else(out_of_range)?;
    match precision {
        Precision::Milli => Ok(micros.checked_add(500).ok_or_else(out_of_range)?.div_euclid(1000)),
        Precision::Micro | Precision::Mixed => Ok(micros),
        Precision::Nano => micros.checked_mul(1000).ok_or_else(out_of_range),
    }
}

/// Decodes a PostgreSQL numeric to an unscaled integer with `scale` fractional digits. Returns `None` if the bytes are
/// malformed. With `exact`, additional digits are rejected instead of rounded.
fn decode_numeric(bytes: &[u8], scale: i8, exact: bool) -> Option<Result<i128>> {
    let number = BinaryNumeric::parse(bytes)?;
    let out_of_range = || Some(Err(error!(NumericValueOutOfRange, "numeric field overflow")));
    if !number.is_finite {
        return Some(Err(error!(NumericValueOutOfRange, "NaN and infinity cannot be stored as numeric")));
    }
    // Each base-10000 digit holds four decimal digits. `exponent` counts the decimal digits that remain to be read up
    // to the target scale.
    let mut value = 0_i128;
    let mut exponent = (number.weight + 1) * 4 + i32::from(scale);
    for digit in number.digits() {
        for power in [1000, 100, 10, 1] {
            let decimal_digit = i128::from(digit / power % 10);
            if exponent > 0 {
                let Some(next) = value.checked_mul(10).and_then(|value| value.checked_add(decimal_digit)) else {
                    return out_of_range();
                };
                value = next;
            } else if exact && decimal_digit != 0 {
                return Some(Err(super::number::scale_overflow()));
            } else if exponent == 0 && decimal_digit >= 5 {
                value = value.saturating_add(1);
            }
            exponent -= 1;
        }
    }
    while exponent > 0 && value != 0 {
        let Some(next) = value.checked_mul(10) else { return out_of_range() };
        value = next;
        exponent -= 1;
    }
    Some(Ok(if number.is_negative { -value } else { value }))
}
