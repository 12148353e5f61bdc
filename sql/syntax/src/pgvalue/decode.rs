//! Decodes query parameters from PostgreSQL's text and binary formats into DataFusion scalars.
//!
//! Start reading at [`decode`]. Dates and times are parsed in [`super::decode_time`].

use std::sync::Arc;

use arrow::datatypes::{DataType, IntervalMonthDayNano, i256};
use datafusion_common::ScalarValue;
use model::{Error, Result, error, fail};
use uuid::Uuid;

use super::decode_time as when;
use super::encode::scalar_type_name;
use super::inet::Inet;
use super::interval::IntervalQualifier;
use super::numeric::NumericShape;
use super::range::RangeText;
use super::settings::ValueSettings;
use super::time::{PG_EPOCH_DAYS, PG_EPOCH_US};
use crate::charset::{check_utf8, reject_nul};
use crate::pgtype::PgType;
use crate::scalar::{BinaryNumeric, DecimalText, InputRules, invalid_syntax, out_of_range};

/// Decodes a value of type `pg_type` from text or binary format.
///
/// The scalar has the type [`PgType::arrow`], with two exceptions that avoid losing digits. A numeric keeps the scale
/// it was written with, and is a Decimal256 if it has more than 38 digits. A timestamp with more than six fractional
/// digits is in nanoseconds.
///
/// # Errors
///
/// `InvalidTextRepresentation`, `InvalidBinaryRepresentation`, `NumericValueOutOfRange`, `InvalidDatetimeFormat`,
/// `DatetimeFieldOverflow` or `CharacterNotInRepertoire`.
pub fn decode(pg_type: PgType, binary: bool, bytes: &[u8], settings: &ValueSettings) -> Result<ScalarValue> {
    if binary { from_binary(pg_type, bytes) } else { from_text(pg_type, utf8(bytes)?, settings) }
}

fn utf8(bytes: &[u8]) -> Result<&str> {
    reject_nul(check_utf8(bytes)?)
}

/// Returns the error (22P02) for text that is not a valid value of `pg_type`.
pub(super) fn invalid_text(pg_type: PgType, text: &str) -> Error {
    invalid_syntax(text, scalar_type_name(pg_type))
}

fn from_text(pg_type: PgType, text: &str, settings: &ValueSettings) -> Result<ScalarValue> {
    let trimmed = text.trim();
    Ok(match pg_type {
        PgType::BOOL => ScalarValue::Boolean(Some(InputRules::CAST.parse_bool(text)?)),
        PgType::INT2 => ScalarValue::Int16(Some(parse_integer(pg_type, text)?)),
        PgType::INT4 => ScalarValue::Int32(Some(parse_integer(pg_type, text)?)),
        PgType::INT8 => ScalarValue::Int64(Some(parse_integer(pg_type, text)?)),
        PgType::OID | PgType::XID => ScalarValue::Int64(Some(i64::from(parse_oid(pg_type, text)?))),
        PgType::REGCLASS | PgType::REGTYPE | PgType::REGPROC | PgType::REGNAMESPACE => {
            let number = match &settings.oid_names {
                _ if trimmed == "-" => 0,
                // Anything that is not a number is an object name.
                Some(names) if !trimmed.starts_with(|c: char| c.is_ascii_digit() || c == '-') => {
                    names.oid(pg_type, text)?
                }
                _ => parse_oid(pg_type, text)?,
            };
            ScalarValue::Int32(Some(number.cast_signed()))
        }
        PgType::FLOAT4 => ScalarValue::Float32(Some(InputRules::CAST.parse_float(text, "real")?)),
        PgType::FLOAT8 => ScalarValue::Float64(Some(InputRules::CAST.parse_float(text, "double precision")?)),
        PgType::NUMERIC => parse_numeric(trimmed).ok_or_else(|| numeric_error(trimmed, text))?,
        PgType::BYTEA => ScalarValue::Binary(Some(parse_bytea(text)?)),
        PgType::DATE => ScalarValue::Date32(Some(when::parse_date(text, settings)?)),
        PgType::TIME => ScalarValue::Time64Microsecond(Some(when::parse_time(text)?)),
        PgType::TIMESTAMP => when::parse_timestamp(text, settings, false)?,
        PgType::TIMESTAMPTZ => when::parse_timestamp(text, settings, true)?,
        PgType::INTERVAL => {
            ScalarValue::IntervalMonthDayNano(Some(IntervalQualifier::NONE.parse(text, settings.interval_style)?))
        }
        PgType::UUID => ScalarValue::Utf8(Some(Uuid::from_bytes(parse_uuid(trimmed)?).to_string())),
        PgType::INET => Inet::parse(trimmed)?.to_string().into(),
        PgType::JSON => from_json(text)?,
        PgType::JSONB => ScalarValue::Utf8(Some(super::json::normalize(text)?)),
        vector if vector.vector_element().is_some() => {
            // Elements contain no spaces, whether or not the vector is written in braces.
            let members = text.split_whitespace().collect::<Vec<_>>().join(",");
            let members = if text.trim().starts_with('{') { members } else { format!("{{{members}}}") };
            let array = vector.vector_element().and_then(PgType::array_type).unwrap_or(vector);
            parse_array(array, &members, settings).map_err(|_| invalid_text(pg_type, text))?
        }
        array if array.element != 0 => parse_array(array, text, settings)?,
        _ => ScalarValue::Utf8(Some(text.to_owned())),
    })
}

fn parse_integer<N: TryFrom<i128>>(pg_type: PgType, text: &str) -> Result<N> {
    InputRules::CAST.parse_integer(text, scalar_type_name(pg_type), |value| N::try_from(value).ok())
}

/// Parses an OID. OIDs are unsigned, and negative numbers wrap around as in PostgreSQL.
fn parse_oid(pg_type: PgType, text: &str) -> Result<u32> {
    let value: i64 = parse_integer(pg_type, text)?;
    match u32::try_from(value) {
        Ok(oid) => Ok(oid),
        Err(_) => Ok(i32::try_from(value).map_err(|_| out_of_range(text, scalar_type_name(pg_type)))?.cast_unsigned()),
    }
}

fn is_infinity(word: &str) -> bool {
    let word = word.trim_start_matches(['+', '-']);
    word.eq_ignore_ascii_case("inf") || word.eq_ignore_ascii_case("infinity")
}

fn numeric_error(word: &str, text: &str) -> Error {
    let digits = word.bytes().filter(u8::is_ascii_digit).count();
    if digits > 0 && word.parse::<f64>().is_ok() {
        error!(NumericValueOutOfRange, "value \"{word}\" has too many digits for type numeric")
            .with_hint("A numeric may have at most 76 digits.")
    } else if word.eq_ignore_ascii_case("nan") || is_infinity(word) {
        error!(NumericValueOutOfRange, "numeric \"{word}\" is not supported")
            .with_hint("Use double precision for NaN and infinity.")
    } else {
        invalid_text(PgType::NUMERIC, text)
    }
}

/// Parses a numeric, keeping the scale it was written with. Returns `None` if the text is invalid or has more than 76
/// digits.
fn parse_numeric(word: &str) -> Option<ScalarValue> {
    let DecimalText { is_negative, whole, fraction, exponent } = DecimalText::parse(word)?;
    let mut digits = format!("{whole}{fraction}");
    let mut scale = i32::try_from(fraction.len()).ok()?.checked_sub(exponent.try_into().ok()?)?;
    if (-76..0).contains(&scale) {
        digits.extend(std::iter::repeat_n('0', scale.unsigned_abs() as usize));
        scale = 0;
    }
    let digits = digits.trim_start_matches('0');
    numeric_from_digits(is_negative, if digits.is_empty() { "0" } else { digits }, scale)
}

/// Builds a decimal scalar from a sign, unscaled digits and a scale.
fn numeric_from_digits(negative: bool, digits: &str, scale: i32) -> Option<ScalarValue> {
    let scale_i8 = i8::try_from(scale).ok().filter(|scale| (0..=76).contains(scale))?;
    let sign = if negative { "-" } else { "" };
    if digits.len() <= 38 && scale <= 38 {
        let value: i128 = format!("{sign}{digits}").parse().ok()?;
        return Some(ScalarValue::Decimal128(Some(value), 38, scale_i8));
    }
    if digits.len() > 76 {
        return None;
    }
    Some(ScalarValue::Decimal256(Some(i256::from_string(&format!("{sign}{digits}"))?), 76, scale_i8))
}

/// Parses a bytea value in hex format (`\x…`) or escape format.
pub fn parse_bytea(text: &str) -> Result<Vec<u8>> {
    let invalid = || error!(InvalidTextRepresentation, "invalid input syntax for type bytea");

    if let Some(hex) = text.strip_prefix("\\x") {
        let mut bytes = Vec::with_capacity(hex.len() / 2);
        let mut high = None;
        for character in hex.chars().filter(|character| !character.is_ascii_whitespace()) {
            let digit = character
                .to_digit(16)
                .ok_or_else(|| error!(InvalidParameterValue, "invalid hexadecimal digit: \"{character}\""))?
                as u8;
            match high.take() {
                None => high = Some(digit),
                Some(first) => bytes.push(first << 4 | digit),
            }
        }
        return match high {
            Some(_) => Err(error!(InvalidParameterValue, "invalid hexadecimal data: odd number of digits")),
            None => Ok(bytes),
        };
    }

    // In the escape format, a backslash precedes another backslash or three octal digits.
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        if byte != b'\\' {
            bytes.push(byte);
            continue;
        }
        match *rest {
            [b'\\', ..] => {
                bytes.push(b'\\');
                rest = &rest[1..];
            }
            [a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', ..] => {
                bytes.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest = &rest[3..];
            }
            _ => return Err(invalid()),
        }
    }
    Ok(bytes)
}

/// Parses a UUID into its 16 bytes. Enclosing braces are allowed, and so is a hyphen after any group of four digits.
pub(super) fn parse_uuid(text: &str) -> Result<[u8; 16]> {
    let bad = || invalid_text(PgType::UUID, text);
    let inner = text.trim();
    let inner = match inner.strip_prefix('{') {
        Some(rest) => rest.strip_suffix('}').ok_or_else(bad)?,
        None => inner,
    };
    let mut bytes = [0; 16];
    let mut digits = 0;
    for character in inner.chars() {
        if character == '-' && digits > 0 && digits % 4 == 0 {
            continue;
        }
        let digit = character.to_digit(16).filter(|_| digits < 32).ok_or_else(bad)? as u8;
        bytes[digits / 2] = bytes[digits / 2] << 4 | digit;
        digits += 1;
    }
    if digits == 32 { Ok(bytes) } else { Err(bad()) }
}

/// Checks that `text` is valid JSON.
pub(super) fn validate_json(text: &str) -> Result<()> {
    match serde_json::from_str::<serde::de::IgnoredAny>(text) {
        Ok(_) => Ok(()),
        Err(fault) => {
            Err(error!(InvalidTextRepresentation, "invalid input syntax for type json").with_detail(fault.to_string()))
        }
    }
}

/// Parses an array literal such as `{1,NULL,"a b",{…}}`, optionally preceded by bounds such as `[1:3]=`.
fn parse_array(pg_type: PgType, text: &str, settings: &ValueSettings) -> Result<ScalarValue> {
    let malformed =
        |detail: &str| error!(InvalidTextRepresentation, "malformed array literal: \"{text}\"").with_detail(detail);
    let mut body = text.trim();
    if body.starts_with('[') {
        let (bounds, members) =
            body.split_once('=').ok_or_else(|| malformed("Missing \"=\" after array dimensions."))?;
        if bounds.split('[').filter_map(|bound| bound.split_once(':')).any(|(lower, _)| lower.trim().parse() != Ok(1)) {
            fail!(FeatureNotSupported, "arrays with a lower bound other than 1 are not supported");
        }
        body = members.trim_start();
    }
    let element = PgType::from_oid(pg_type.element).unwrap_or(PgType::TEXT);
    let mut reader = ArrayReader { rest: body, element, settings, depth: 0 };
    let value = reader.list().map_err(|fault| match fault {
        ArrayError::Malformed(detail) => malformed(detail),
        ArrayError::Element(error) => error,
    })?;
    if !reader.rest.trim().is_empty() {
        return Err(malformed("Junk after closing right brace."));
    }
    Ok(value)
}

/// An error in an array literal: either malformed syntax or an invalid element.
enum ArrayError {
    Malformed(&'static str),
    Element(Error),
}

/// The state of parsing one array literal.
struct ArrayReader<'a> {
    rest: &'a str,
    element: PgType,
    settings: &'a ValueSettings,
    depth: u8,
}

impl ArrayReader<'_> {
    fn skip_space(&mut self) {
        self.rest = self.rest.trim_ascii_start();
    }

    fn eat(&mut self, character: char) -> bool {
        match self.rest.strip_prefix(character) {
            Some(rest) => {
                self.rest = rest;
                true
            }
            None => false,
        }
    }

    fn list(&mut self) -> Result<ScalarValue, ArrayError> {
        // PostgreSQL allows at most six dimensions.
        if self.depth == 6 {
            return Err(ArrayError::Malformed("The number of array dimensions exceeds the maximum allowed (6)."));
        }
        if !self.eat('{') {
            return Err(ArrayError::Malformed("Array value must start with \"{\" or dimension information."));
        }
        self.depth += 1;
        let mut values = Vec::new();
        self.skip_space();
        if !self.eat('}') {
            loop {
                self.skip_space();
                values.push(if self.rest.starts_with('{') { self.list()? } else { self.value()? });
                self.skip_space();
                if self.eat('}') {
                    break;
                }
                if !self.eat(',') {
                    return Err(ArrayError::Malformed("Unexpected end of input."));
                }
            }
        }
        self.depth -= 1;
        build_list(values, self.element).map_err(ArrayError::Element)
    }

    fn value(&mut self) -> Result<ScalarValue, ArrayError> {
        let is_quoted = self.eat('"');
        let mut has_escape = false;
        let mut text = String::new();
        // Trailing white space in an unquoted element is dropped, unless it is escaped with a backslash.
        let mut kept_length = 0;
        loop {
            let mut characters = self.rest.chars();
            let next = characters.next().ok_or(ArrayError::Malformed("Unexpected end of input."))?;
            match next {
                '"' if is_quoted => {
                    self.rest = characters.as_str();
                    kept_length = text.len();
                    break;
                }
                ',' | '}' if !is_quoted => break,
                '"' | '{' if !is_quoted => return Err(ArrayError::Malformed("Unexpected array element.")),
                '\\' => {
                    has_escape = true;
                    text.push(characters.next().ok_or(ArrayError::Malformed("Unexpected end of input."))?);
                    kept_length = text.len();
                }
                other => {
                    text.push(other);
                    if !other.is_ascii_whitespace() {
                        kept_length = text.len();
                    }
                }
            }
            self.rest = characters.as_str();
        }

        text.truncate(kept_length);
        if !is_quoted && text.is_empty() {
            return Err(ArrayError::Malformed("Unexpected \",\" or \"}\" character."));
        }
        if !is_quoted && !has_escape && text.eq_ignore_ascii_case("null") {
            return Ok(ScalarValue::Null);
        }
        from_text(self.element, &text, self.settings).map_err(ArrayError::Element)
    }
}

/// Builds a list from values that may themselves be lists. NULLs take the type of the other values.
fn build_list(values: Vec<ScalarValue>, element: PgType) -> Result<ScalarValue> {
    let nested = values.iter().find(|value| matches!(value, ScalarValue::List(_))).map(ScalarValue::data_type);
    let with_nanos = values.iter().find(|value| matches!(value, ScalarValue::TimestampNanosecond(..)));
    let finer = || with_nanos.map(ScalarValue::data_type).or_else(|| finer_numeric_type(&values));
    let data_type = nested.or_else(finer).unwrap_or_else(|| element.arrow());
    let typed = values.into_iter().map(|value| match value {
        ScalarValue::Null => ScalarValue::try_from(&data_type).map_err(Error::internal),
        value if value.data_type() == data_type => Ok(value),
        ScalarValue::List(_) => Err(error!(
            InvalidTextRepresentation,
            "multidimensional arrays must have sub-arrays with matching dimensions"
        )),
        value => {
            value.cast_to(&data_type).map_err(|fault| error!(NumericValueOutOfRange, "invalid array element: {fault}"))
        }
    });
    let typed = typed.collect::<Result<Vec<_>>>()?;
    Ok(ScalarValue::List(ScalarValue::new_list_nullable(&typed, &data_type)))
}

/// Returns a type for the numerics in `values` if some have more decimal places than the default numeric type.
fn finer_numeric_type(values: &[ScalarValue]) -> Option<DataType> {
    let scale = |data_type| NumericShape::from_arrow(&data_type).map(|shape| shape.scale);
    let finest = values.iter().filter_map(|value| scale(value.data_type())).max()?;
    (Some(finest) > scale(PgType::NUMERIC.arrow())).then(|| NumericShape::VARIABLE.arrow())
}

fn invalid_binary(pg_type: PgType) -> Error {
    error!(InvalidBinaryRepresentation, "incorrect binary data format for type {}", scalar_type_name(pg_type))
}

fn fixed_bytes<const N: usize>(pg_type: PgType, bytes: &[u8]) -> Result<[u8; N]> {
    bytes.try_into().map_err(|_| invalid_binary(pg_type))
}

fn from_binary(pg_type: PgType, bytes: &[u8]) -> Result<ScalarValue> {
    Ok(match pg_type {
        PgType::BOOL => ScalarValue::Boolean(Some(fixed_bytes::<1>(pg_type, bytes)?[0] != 0)),
        PgType::INT2 => ScalarValue::Int16(Some(i16::from_be_bytes(fixed_bytes(pg_type, bytes)?))),
        PgType::INT4 => ScalarValue::Int32(Some(i32::from_be_bytes(fixed_bytes(pg_type, bytes)?))),
        PgType::INT8 => ScalarValue::Int64(Some(i64::from_be_bytes(fixed_bytes(pg_type, bytes)?))),
        PgType::OID | PgType::XID => {
            ScalarValue::Int64(Some(i64::from(u32::from_be_bytes(fixed_bytes(pg_type, bytes)?))))
        }
        PgType::REGCLASS | PgType::REGTYPE | PgType::REGPROC | PgType::REGNAMESPACE => {
            ScalarValue::Int32(Some(i32::from_be_bytes(fixed_bytes(pg_type, bytes)?)))
        }
        // Every NaN gets the same bits, because Arrow compares their sign and payload.
        PgType::FLOAT4 => {
            let value = f32::from_be_bytes(fixed_bytes(pg_type, bytes)?);
            ScalarValue::from(if value.is_nan() { f32::NAN } else { value })
        }
        PgType::FLOAT8 => {
            let value = f64::from_be_bytes(fixed_bytes(pg_type, bytes)?);
            ScalarValue::from(if value.is_nan() { f64::NAN } else { value })
        }
        PgType::NUMERIC => decode_numeric(bytes)?,
        PgType::BYTEA => ScalarValue::Binary(Some(bytes.to_vec())),
        PgType::DATE => {
            let days = i32::from_be_bytes(fixed_bytes(pg_type, bytes)?);
            ScalarValue::Date32(Some(match days {
                // The extreme values stand for the infinities in both epochs.
                i32::MIN | i32::MAX => days,
                _ => {
                    days.checked_add(PG_EPOCH_DAYS).ok_or_else(|| error!(DatetimeFieldOverflow, "date out of range"))?
                }
            }))
        }
        PgType::TIME => match i64::from_be_bytes(fixed_bytes(pg_type, bytes)?) {
            micros @ 0..=86_400_000_000 => ScalarValue::Time64Microsecond(Some(micros)),
            _ => fail!(DatetimeFieldOverflow, "time out of range"),
        },
        PgType::TIMESTAMP => ScalarValue::TimestampMicrosecond(Some(decode_micros(pg_type, bytes)?), None),
        PgType::TIMESTAMPTZ => {
            ScalarValue::TimestampMicrosecond(Some(decode_micros(pg_type, bytes)?), Some(Arc::from("UTC")))
        }
        PgType::INTERVAL => decode_interval(&fixed_bytes(pg_type, bytes)?)?,
        PgType::UUID => ScalarValue::Utf8(Some(Uuid::from_bytes(fixed_bytes(pg_type, bytes)?).to_string())),
        PgType::INET => Inet::decode(bytes).ok_or_else(|| invalid_binary(pg_type))?.to_string().into(),
        // The first byte is the version of the format.
        PgType::JSONB => match bytes.split_first() {
            Some((1, text)) => ScalarValue::Utf8(Some(super::json::normalize(utf8(text)?)?)),
            _ => return Err(invalid_binary(pg_type)),
        },
        PgType::JSON => from_json(utf8(bytes)?)?,
        range if let Some(bound) = range.range_bound() => {
            RangeText::decode(bound, bytes)?.ok_or_else(|| invalid_binary(pg_type))?.to_string().into()
        }
        array if array.element != 0 => decode_array(array, bytes)?,
        vector if vector.vector_element().is_some() => decode_array(vector, bytes)?,
        _ => ScalarValue::Utf8(Some(utf8(bytes)?.to_owned())),
    })
}

fn from_json(text: &str) -> Result<ScalarValue> {
    validate_json(text)?;
    Ok(ScalarValue::Utf8(Some(text.to_owned())))
}

/// Decodes a binary timestamp to microseconds since 1970. `i64::MIN` and `i64::MAX` represent infinity and are left
/// unchanged.
fn decode_micros(pg_type: PgType, bytes: &[u8]) -> Result<i64> {
    let value = i64::from_be_bytes(fixed_bytes(pg_type, bytes)?);
    match value {
        i64::MIN | i64::MAX => Ok(value),
        _ => value.checked_add(PG_EPOCH_US).ok_or_else(|| error!(DatetimeFieldOverflow, "timestamp out of range")),
    }
}

fn decode_interval(bytes: &[u8; 16]) -> Result<ScalarValue> {
    let (micros, rest) = bytes.split_at(8);
    let (days, months) = rest.split_at(4);
    let micros = i64::from_be_bytes(fixed_bytes(PgType::INTERVAL, micros)?);
    let nanos = micros.checked_mul(1000).ok_or_else(|| error!(DatetimeFieldOverflow, "interval out of range"))?;
    let days = i32::from_be_bytes(fixed_bytes(PgType::INTERVAL, days)?);
    let months = i32::from_be_bytes(fixed_bytes(PgType::INTERVAL, months)?);
    Ok(ScalarValue::IntervalMonthDayNano(Some(IntervalMonthDayNano::new(months, days, nanos))))
}

fn decode_numeric(bytes: &[u8]) -> Result<ScalarValue> {
    let number = BinaryNumeric::parse(bytes).ok_or_else(|| invalid_binary(PgType::NUMERIC))?;
    let BinaryNumeric { is_negative, is_finite: true, weight, scale, .. } = number else {
        return Err(numeric_error("NaN", "NaN"));
    };
    let too_long = || error!(NumericValueOutOfRange, "a numeric may have at most 76 digits");
    // Emit the base-10000 digits from the highest down to the last one that the scale needs.
    let lowest = -(scale.div_ceil(4) as i32);
    let highest = weight.max(0);
    if highest > 20 || scale > 76 {
        return Err(too_long());
    }
    let mut digits = String::new();
    for group in (lowest..=highest).rev() {
        let value = usize::try_from(weight - group).ok().and_then(|index| number.digits().nth(index)).unwrap_or(0);
        digits += &format!("{value:04}");
    }
    digits.truncate(digits.len() - (scale.div_ceil(4) * 4 - scale));
    let digits = digits.trim_start_matches('0');
    numeric_from_digits(is_negative, if digits.is_empty() { "0" } else { digits }, scale as i32).ok_or_else(too_long)
}

/// Decodes a binary array. Its header has the number of dimensions, flags and the element type, followed by the length
/// and lower bound of each dimension.
fn decode_array(pg_type: PgType, bytes: &[u8]) -> Result<ScalarValue> {
    let invalid = || invalid_binary(pg_type);
    let mut rest = bytes;
    let read_i32 = |rest: &mut &[u8]| -> Result<i32> {
        let (head, tail) = rest.split_first_chunk::<4>().ok_or_else(invalid)?;
        *rest = tail;
        Ok(i32::from_be_bytes(*head))
    };

    // Read the header. The flags and the lower bounds are ignored.
    let dimensions = usize::try_from(read_i32(&mut rest)?).ok().filter(|count| *count <= 6).ok_or_else(invalid)?;
    read_i32(&mut rest)?;
    let element = PgType::from_oid(read_i32(&mut rest)?.cast_unsigned()).ok_or_else(invalid)?;
    let mut lengths = Vec::with_capacity(dimensions);
    let mut element_count = 1usize;
    for _ in 0..dimensions {
        let length = usize::try_from(read_i32(&mut rest)?).map_err(|_| invalid())?;
        read_i32(&mut rest)?;
        element_count = element_count.checked_mul(length).ok_or_else(invalid)?;
        lengths.push(length);
    }
    if dimensions == 0 {
        element_count = 0;
    }

    // Every element takes at least four bytes, which bounds the allocation below.
    if element_count.checked_mul(4).is_none_or(|needed| needed > rest.len()) {
        return Err(invalid());
    }
    let mut values = Vec::with_capacity(element_count);
    for _ in 0..element_count {
        let length = read_i32(&mut rest)?;
        if length == -1 {
            values.push(ScalarValue::Null);
            continue;
        }
        let length = usize::try_from(length).ok().filter(|length| *length <= rest.len()).ok_or_else(invalid)?;
        let (value, tail) = rest.split_at(length);
        values.push(from_binary(element, value)?);
        rest = tail;
    }

    // Nest the elements, from the innermost dimension outward.
    for length in lengths.iter().skip(1).rev() {
        let mut lists = Vec::new();
        for chunk in values.chunks(*length.max(&1)) {
            lists.push(build_list(chunk.to_vec(), element)?);
        }
        values = lists;
    }
    if rest.is_empty() { build_list(values, element) } else { Err(invalid()) }
}
