//! Parses numbers and booleans from text. The frequently used paths are hand-optimized.

use model::{Result, error};

use super::value_excerpt;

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
    let (mut value, mut at) = (0_i64, start);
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
    let bytes = text.trim_ascii().as_bytes();
    let (negative, digits) = match bytes.first() {
        Some(b'-') => (true, &bytes[1..]),
        Some(b'+') => (false, &bytes[1..]),
        _ => (false, bytes),
    };
    // Eighteen digits cannot overflow.
    const SAFE_DIGITS: usize = 18;
    let mut value = 0_i64;
    for byte in digits.iter().take(SAFE_DIGITS) {
        if !byte.is_ascii_digit() {
            return Err(invalid_syntax(text, type_name));
        }
        value = value * 10 + i64::from(byte - b'0');
    }
    let mut value = i128::from(value);
    for byte in digits.iter().skip(SAFE_DIGITS) {
        if !byte.is_ascii_digit() {
            return Err(invalid_syntax(text, type_name));
        }
        value = value.saturating_mul(10).saturating_add(i128::from(byte - b'0'));
    }
    if digits.is_empty() {
        return Err(invalid_syntax(text, type_name));
    }
    if negative {
        value = -value;
    }
    if value < min || value > max {
        return Err(out_of_range(text, type_name));
    }
    Ok(value)
}

/// Parses a decimal number to `scale` fractional digits, rounding halves away from zero. Returns the unscaled value.
///
/// # Errors
///
/// 22P02 if the text is not a number, and 22003 if it has more than 38 digits.
pub(crate) fn parse_decimal(text: &str, scale: i8, type_name: &str) -> Result<i128> {
    let bytes = text.trim_ascii().as_bytes();
    let negative = bytes.first() == Some(&b'-');
    let unsigned = if matches!(bytes.first(), Some(b'-' | b'+')) { &bytes[1..] } else { bytes };
    let (mantissa, exponent) = match unsigned.iter().position(|byte| matches!(byte, b'e' | b'E')) {
        Some(at) => {
            let digits = std::str::from_utf8(&unsigned[at + 1..]).unwrap_or_default();
            let exponent: i64 = digits.parse().map_err(|_| invalid_syntax(text, type_name))?;
            (&unsigned[..at], exponent)
        }
        None => (unsigned, 0),
    };
    let point = mantissa.iter().position(|byte| *byte == b'.').unwrap_or(mantissa.len());
    let fraction = mantissa.get(point + 1..).unwrap_or_default();
    let digits = || mantissa[..point].iter().chain(fraction);
    if digits().next().is_none() || !digits().all(u8::is_ascii_digit) {
        return Err(invalid_syntax(text, type_name));
    }
    // Digits to keep: those before the point, shifted by the exponent, and `scale` more.
    let keep = (point as i64).saturating_add(exponent).saturating_add(i64::from(scale));
    let mut value = 0_i128;
    let too_large = || out_of_range(text, type_name);
    for (place, byte) in digits().enumerate() {
        let place = place as i64;
        if place < keep {
            let next = value.checked_mul(10).and_then(|value| value.checked_add(i128::from(byte - b'0')));
            value = next.ok_or_else(too_large)?;
        } else {
            if place == keep && *byte >= b'5' {
                value += 1;
            }
            break;
        }
    }
    let given = (point + fraction.len()) as i64;
    if value != 0 {
        for _ in given..keep.min(given.saturating_add(60)) {
            value = value.checked_mul(10).ok_or_else(too_large)?;
        }
    }
    Ok(if negative { -value } else { value })
}

/// Returns whether a number that [`parse_decimal`] accepted has nonzero digits beyond `scale` fractional places.
pub(crate) fn exceeds_scale(text: &str, scale: i8) -> bool {
    let text = text.trim_ascii();
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let fraction = mantissa.split_once('.').map_or("", |(_, fraction)| fraction).len() as i64;
    let digits = mantissa.trim_end_matches(['0', '.']);
    // Without a decimal point, trailing zeros of the integer part count too.
    let zeros = mantissa.bytes().filter(u8::is_ascii_digit).count() - digits.bytes().filter(u8::is_ascii_digit).count();
    let exponent = exponent.parse::<i64>().unwrap_or(0);
    digits.bytes().any(|byte| matches!(byte, b'1'..=b'9')) && fraction - zeros as i64 - exponent > i64::from(scale)
}

/// Returns the error for a value with more than 19 fractional digits. That is the limit of a column declared as just
/// `NUMERIC`.
pub fn scale_overflow() -> model::Error {
    error!(NumericValueOutOfRange, "numeric value has more than 19 digits after the decimal point")
        .with_hint("Round the value, or declare the column with a larger scale, such as NUMERIC(38, 28).")
}

/// Parses a double, including `NaN` and `Infinity`.
///
/// # Errors
///
/// 22P02 if the text is not a number, and 22003 if the value is out of range.
pub(crate) fn parse_float(text: &str, type_name: &str) -> Result<f64> {
    let trimmed = text.trim_ascii();
    match fast_float2::parse::<f64, _>(trimmed) {
        Ok(value) if value.is_finite() => Ok(value),
        Ok(value) if is_non_finite_word(trimmed) => Ok(value),
        Ok(_) => Err(float_out_of_range(text, type_name)),
        Err(_) => Err(invalid_syntax(text, type_name)),
    }
}

/// Parses a single-precision float.
///
/// # Errors
///
/// The same as for [`parse_float`].
pub(crate) fn parse_float4(text: &str) -> Result<f32> {
    let trimmed = text.trim_ascii();
    match fast_float2::parse::<f32, _>(trimmed) {
        Ok(value) if value.is_finite() => Ok(value),
        Ok(value) if is_non_finite_word(trimmed) => Ok(value),
        Ok(_) => Err(float_out_of_range(text, "real")),
        Err(_) => Err(invalid_syntax(text, "real")),
    }
}

/// Returns whether the text spells out infinity or NaN, as opposed to being a number that is too large.
fn is_non_finite_word(text: &str) -> bool {
    text.bytes().any(|byte| matches!(byte, b'i' | b'I' | b'n' | b'N'))
}

/// Parses a boolean as PostgreSQL does. It accepts any prefix of true, false, yes and no, as well as on, off, 1 and 0.
pub(crate) fn parse_bool(text: &str) -> Result<bool> {
    let word = text.trim_ascii();
    let begins = |whole: &str, least: usize| {
        word.len() >= least && word.len() <= whole.len() && whole[..word.len()].eq_ignore_ascii_case(word)
    };
    if begins("true", 1) || begins("yes", 1) || begins("on", 2) || word == "1" {
        return Ok(true);
    }
    if begins("false", 1) || begins("no", 1) || begins("off", 2) || word == "0" {
        return Ok(false);
    }
    Err(invalid_syntax(text, "boolean"))
}

/// Returns the error (22P02) for text that is not a valid value of the type.
pub(crate) fn invalid_syntax(text: &str, type_name: &str) -> model::Error {
    error!(InvalidTextRepresentation, "invalid input syntax for type {type_name}: \"{}\"", value_excerpt(text))
}

/// Returns the error (22003) for an integer or decimal that is out of range for the type.
pub(crate) fn out_of_range(text: &str, type_name: &str) -> model::Error {
    error!(NumericValueOutOfRange, "value \"{}\" is out of range for type {type_name}", value_excerpt(text))
}

fn float_out_of_range(text: &str, type_name: &str) -> model::Error {
    error!(NumericValueOutOfRange, "\"{}\" is out of range for type {type_name}", value_excerpt(text))
}
