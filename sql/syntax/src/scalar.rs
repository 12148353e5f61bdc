//! Parses booleans and numbers, for casts and parameters as well as for the values that INSERT and COPY store.
//!
//! Wherever the two differ, the caller chooses in [`InputRules`]. `type_name` is PostgreSQL's name, for errors.

use std::num::IntErrorKind;

use model::{Error, Result, error};

/// The differences between casts and stored values, on which programs may rely.
#[derive(Clone, Copy)]
pub struct InputRules {
    /// Whether spaces beyond ASCII, such as the no-break space, may surround a value.
    trims_unicode: bool,
    /// Whether a number that is too small for a float becomes 0 instead of failing.
    allows_underflow: bool,
}

impl InputRules {
    /// The rules for casts, settings and the parameters of queries.
    pub const CAST: Self = Self { trims_unicode: true, allows_underflow: false };
    /// The rules for values that go straight into a column.
    pub const COLUMN: Self = Self { trims_unicode: false, allows_underflow: true };

    fn trim(self, text: &str) -> &str {
        if self.trims_unicode { text.trim() } else { text.trim_ascii() }
    }

    /// Parses any prefix of true, false, yes and no, as well as on, off, 1 and 0.
    ///
    /// # Errors
    ///
    /// 22P02 for any other text.
    pub fn parse_bool(self, text: &str) -> Result<bool> {
        let word = self.trim(text);
        let begins = |whole: &str, least: usize| {
            (least..=whole.len()).contains(&word.len()) && whole[..word.len()].eq_ignore_ascii_case(word)
        };
        if begins("true", 1) || begins("yes", 1) || begins("on", 2) || word == "1" {
            return Ok(true);
        }
        if begins("false", 1) || begins("no", 1) || begins("off", 2) || word == "0" {
            return Ok(false);
        }
        Err(invalid_syntax(text, "boolean"))
    }

    /// Parses an integer, and lets `narrow` check its range.
    pub(crate) fn parse_integer<N>(self, text: &str, type_name: &str, narrow: impl Fn(i128) -> Option<N>) -> Result<N> {
        match self.trim(text).parse::<i128>().map_err(|error| *error.kind()) {
            Ok(value) => narrow(value).ok_or_else(|| out_of_range(text, type_name)),
            Err(IntErrorKind::PosOverflow | IntErrorKind::NegOverflow) => Err(out_of_range(text, type_name)),
            Err(_) => Err(invalid_syntax(text, type_name)),
        }
    }

    /// Parses a float, including `NaN` and `Infinity`.
    pub(crate) fn parse_float<F: fast_float2::FastFloat + Into<f64>>(self, text: &str, type_name: &str) -> Result<F> {
        let word = self.trim(text);
        // NaN must have no sign, because Arrow would compare the sign.
        let word = if word.eq_ignore_ascii_case("-nan") { "NaN" } else { word };
        let value: F = fast_float2::parse(word).map_err(|_| invalid_syntax(text, type_name))?;
        let wide: f64 = value.into();
        let is_extreme = wide.is_infinite() || wide == 0.0 && !self.allows_underflow;
        let mut mantissa = word.bytes().take_while(|byte| !matches!(byte, b'e' | b'E'));
        if is_extreme && mantissa.any(|byte| matches!(byte, b'1'..=b'9')) {
            return Err(error!(NumericValueOutOfRange, "\"{}\" is out of range for type {type_name}", excerpt(word)));
        }
        Ok(value)
    }
}

/// The parts of a decimal number such as `-1.50e3`.
pub(crate) struct DecimalText<'a> {
    pub(crate) is_negative: bool,
    pub(crate) whole: &'a str,
    pub(crate) fraction: &'a str,
    pub(crate) exponent: i64,
}

impl<'a> DecimalText<'a> {
    /// Returns `None` if `word` is not a number.
    pub(crate) fn parse(word: &'a str) -> Option<Self> {
        let unsigned = word.strip_prefix(['+', '-']).unwrap_or(word);
        let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse().ok()?),
            None => (unsigned, 0),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let number = Self { is_negative: word.starts_with('-'), whole, fraction, exponent };
        let is_valid = whole.len() + fraction.len() > 0 && number.digits().all(|byte| byte.is_ascii_digit());
        is_valid.then_some(number)
    }

    /// Returns the ASCII digits before and after the point.
    pub(crate) fn digits(&self) -> impl Iterator<Item = u8> {
        self.whole.bytes().chain(self.fraction.bytes())
    }

    /// Returns how many of the digits come before the end of the decimal place `scale`.
    pub(crate) fn count_digits_up_to(&self, scale: i8) -> i64 {
        (self.whole.len() as i64).saturating_add(self.exponent).saturating_add(scale.into())
    }
}

/// A numeric in PostgreSQL's binary format, whose digits have the base 10,000.
pub(crate) struct BinaryNumeric<'a> {
    pub(crate) is_negative: bool,
    pub(crate) is_finite: bool,
    /// The power of 10,000 of the first digit.
    pub(crate) weight: i32,
    /// The number of decimal places to display.
    pub(crate) scale: usize,
    digits: &'a [[u8; 2]],
}

impl<'a> BinaryNumeric<'a> {
    /// Returns `None` if the bytes are malformed.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (words, []) = bytes.as_chunks::<2>() else { return None };
        let (header, digits) = words.split_first_chunk::<4>()?;
        let [count, weight, sign, scale] = header.map(u16::from_be_bytes);
        let number = Self {
            is_negative: sign == 0x4000,
            is_finite: sign <= 0x4000,
            weight: weight.cast_signed().into(),
            scale: scale.into(),
            digits,
        };
        let is_valid = digits.len() == usize::from(count)
            && matches!(sign, 0 | 0x4000 | 0xc000 | 0xd000 | 0xf000)
            && number.digits().all(|digit| digit < 10_000);
        is_valid.then_some(number)
    }

    pub(crate) fn digits(&self) -> impl Iterator<Item = u16> {
        self.digits.iter().copied().map(u16::from_be_bytes)
    }
}

/// Returns the error (22P02) for text that is not a valid value of the type.
pub(crate) fn invalid_syntax(text: &str, type_name: &str) -> Error {
    error!(InvalidTextRepresentation, "invalid input syntax for type {type_name}: \"{}\"", excerpt(text))
}

/// Returns the error (22003) for an integer or decimal that is out of range for the type.
pub(crate) fn out_of_range(text: &str, type_name: &str) -> Error {
    error!(NumericValueOutOfRange, "value \"{}\" is out of range for type {type_name}", excerpt(text))
}

/// Returns the text to quote in an error message. Unlike PostgreSQL, it truncates long text.
pub fn excerpt(text: &str) -> String {
    const CHARACTERS_MAX: usize = 80;
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
