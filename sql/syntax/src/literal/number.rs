//! Fits numbers to the range and scale of a column, with fast paths for short integers.

use model::{Result, error};

use crate::scalar::{DecimalText, InputRules, invalid_syntax, out_of_range};

/// Parses the integer at the start of `text` and returns it with its length. Returns `None` if it has so many digits
/// that it could overflow.
#[inline]
pub fn leading_integer(text: &[u8]) -> Option<(i64, usize)> {
    text.first_chunk().and_then(|chunk| parse_short_digits(*chunk)).or_else(|| leading_digits(text))
}

/// Parses a number of one to seven digits at the start of eight bytes, and returns it with its length. The code does
/// not branch on the length, because the lengths of consecutive numbers are unpredictable.
#[inline]
pub(crate) fn parse_short_digits(chunk: [u8; 8]) -> Option<(i64, usize)> {
    const EACH: u64 = u64::MAX / 255;
    let digits = u64::from_le_bytes(chunk) ^ (EACH * 0x30);
    // Sets the top bit of the first byte that is not a digit, and possibly of later bytes.
    let others = ((digits.wrapping_add(EACH * 0x76)) | digits) & (EACH * 0x80);
    let length = others.trailing_zeros() / 8;
    if !(1..8).contains(&length) {
        return None;
    }
    // Pad the digits with leading zeros, then combine them in groups of two, four and eight.
    let digits = digits << (64 - 8 * length);
    let pairs = digits.wrapping_mul(10).wrapping_add(digits >> 8);
    let fours = (pairs & 0xff_0000_00ff).wrapping_mul(0x000f_4240_0000_0064);
    let rest = ((pairs >> 16) & 0xff_0000_00ff).wrapping_mul(0x0000_2710_0000_0001);
    Some(((fours.wrapping_add(rest) >> 32) as i64, length as usize))
}

fn leading_digits(text: &[u8]) -> Option<(i64, usize)> {
    let start = usize::from(text.first() == Some(&b'-'));
    let mut value = 0_i64;
    let mut at = start;
    while let Some(digit) = text.get(at).map(|byte| byte.wrapping_sub(b'0')).filter(|digit| *digit <= 9) {
        value = value.wrapping_mul(10).wrapping_add(i64::from(digit));
        at += 1;
    }
    let digits = at - start;
    (1..=18).contains(&digits).then(|| (if start > 0 { -value } else { value }, at))
}

/// Parses `text` if it is entirely an integer that is too short to overflow. Returns `None` otherwise.
pub(crate) fn parse_short_integer(text: &str) -> Option<i64> {
    let (value, length) = leading_integer(text.as_bytes())?;
    (length == text.len()).then_some(value)
}

/// Formats a number literal as PostgreSQL would store it in a string column. Returns `None` if it has an exponent.
pub(crate) fn normalize_number(digits: &str) -> Option<String> {
    if digits.contains(['e', 'E']) {
        return None;
    }
    let (sign, unsigned) = match digits.strip_prefix('-') {
        Some(unsigned) => ("-", unsigned),
        None => ("", digits.strip_prefix('+').unwrap_or(digits)),
    };
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let whole = whole.trim_start_matches('0');
    let whole = if whole.is_empty() { "0" } else { whole };
    let zero = whole == "0" && fraction.bytes().all(|byte| byte == b'0');
    let sign = if zero { "" } else { sign };
    Some(if fraction.is_empty() { format!("{sign}{whole}") } else { format!("{sign}{whole}.{fraction}") })
}

/// Parses an integer between `min` and `max`. `type_name` is the PostgreSQL type name used in errors.
///
/// # Errors
///
/// 22P02 if the text is not an integer, and 22003 if the value is out of range.
pub(crate) fn parse_integer(text: &str, min: i128, max: i128, type_name: &str) -> Result<i128> {
    InputRules::COLUMN.parse_integer(text, type_name, |value| (min..=max).contains(&value).then_some(value))
}

/// Parses a decimal number to `scale` fractional digits, rounding halves away from zero. Returns the unscaled value.
///
/// # Errors
///
/// 22P02 if the text is not a number, and 22003 if it has more than 38 digits.
pub(crate) fn parse_decimal(text: &str, scale: i8, type_name: &str) -> Result<i128> {
    let number = DecimalText::parse(text.trim_ascii()).ok_or_else(|| invalid_syntax(text, type_name))?;
    let keep = number.count_digits_up_to(scale);
    let mut value = 0_i128;
    let too_large = || out_of_range(text, type_name);
    for (place, byte) in number.digits().enumerate() {
        let place = place as i64;
        if place < keep {
            let next = value.checked_mul(10).and_then(|value| value.checked_add(i128::from(byte - b'0')));
            value = next.ok_or_else(too_large)?;
        } else {
            if place == keep && byte >= b'5' {
                value = value.checked_add(1).ok_or_else(too_large)?;
            }
            break;
        }
    }
    let given = (number.whole.len() + number.fraction.len()) as i64;
    if value != 0 {
        for _ in given..keep.min(given.saturating_add(60)) {
            value = value.checked_mul(10).ok_or_else(too_large)?;
        }
    }
    Ok(if number.is_negative { -value } else { value })
}

/// Returns whether a number that [`parse_decimal`] accepted has nonzero digits beyond `scale` fractional places.
pub(crate) fn exceeds_scale(text: &str, scale: i8) -> bool {
    DecimalText::parse(text.trim_ascii()).is_some_and(|number| {
        let keep = number.count_digits_up_to(scale);
        (0..).zip(number.digits()).any(|(place, digit)| place >= keep && digit != b'0')
    })
}

/// Returns the error for a value with more than 19 fractional digits. That is the limit of a column declared as just
/// `NUMERIC`.
pub fn scale_overflow() -> model::Error {
    error!(NumericValueOutOfRange, "numeric value has more than 19 digits after the decimal point")
        .with_hint("Round the value, or declare the column with a larger scale, such as NUMERIC(38, 28).")
}

#[cfg(test)]
mod tests {
    use datafusion_common::ScalarValue;
    use model::{DataType, Precision};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use crate::literal::{ColumnBuilder, Literal};
    use crate::pgtype::PgType;

    /// Returns the value or the SQLSTATE that a column makes of `text`, and then that of a cast.
    fn store_and_cast(text: &str, column: DataType, cast: PgType) -> [Result<ScalarValue, &'static str>; 2] {
        let mut builder = ColumnBuilder::new(column, Precision::Milli);
        let stored = builder.append(Literal::Text(text), &crate::insert::fixtures::reading());
        let stored = stored.map(|()| ScalarValue::try_from_array(&builder.finish().0, 0).unwrap());
        let cast = crate::pgvalue::decode(cast, false, text.as_bytes(), &Default::default());
        [stored, cast].map(|value| {
            value
                .map(|value| value.cast_to(&column.arrow(Precision::Milli)).unwrap())
                .map_err(|error| error.state().code())
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn columns_and_casts_agree(text in r" ?[-+]?([0-9]{0,20}(\.[0-9]{0,9})?(e-?[0-9]?)?|t|NO|of?|0x1)\t?") {
            for (column, cast) in [
                (DataType::Bool, PgType::BOOL),
                (DataType::SmallInt, PgType::INT2),
                (DataType::BigInt, PgType::INT8),
                (DataType::Float, PgType::FLOAT4),
                (DataType::Double, PgType::FLOAT8),
                (DataType::Decimal(38, 4), PgType::NUMERIC),
            ] {
                let [stored, cast] = store_and_cast(&text, column, cast);
                prop_assert_eq!(stored, cast, "{}", column);
            }
        }
    }

    #[test]
    fn columns_and_casts_keep_their_two_differences() {
        let parse = |text| store_and_cast(text, DataType::Double, PgType::FLOAT8);
        assert_eq!(parse("1e-400"), [Ok(0.0.into()), Err("22003")]);
        assert_eq!(parse("\u{a0}1"), [Err("22P02"), Ok(1.0.into())]);
        assert_eq!(parse("1e400"), [Err("22003"), Err("22003")]);
    }
}
