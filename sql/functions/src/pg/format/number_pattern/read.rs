//! Parses a number according to a `to_number` pattern. As in PostgreSQL, each pattern element consumes about one
//! character, and any remaining text is ignored.

use std::iter::Peekable;
use std::str::Chars;

use model::{Result, fail};

use super::{Element, NumberPattern, SignStyle};

/// Returns `to_number(text, pattern)` as decimal text, or `None` if the pattern is empty.
pub fn parse_number(text: &str, pattern: &str) -> Result<Option<String>> {
    NumberPattern::parse(pattern)?.read(text)
}

impl NumberPattern {
    /// Returns the number in `text` as decimal text, or `None` if the pattern is empty.
    pub(crate) fn read(&self, text: &str) -> Result<Option<String>> {
        if self.scientific || self.is_roman() {
            fail!(FeatureNotSupported, "\"{}\" not supported for input", if self.scientific { "EEEE" } else { "RN" });
        }
        if self.elements.is_empty() {
            return Ok(None);
        }
        let mut reader = NumberReader {
            pattern: self,
            input: text.chars().peekable(),
            sign: None,
            digits: String::new(),
            scale: None,
        };
        self.elements.iter().for_each(|element| reader.read_element(*element));
        let NumberReader { sign, digits, scale, .. } = reader;
        if digits.is_empty() {
            fail!(InvalidTextRepresentation, "invalid input syntax for type numeric: \"{text}\"");
        }
        if digits.trim_start_matches('0').len() > self.integer_digits + scale.unwrap_or(0) {
            fail!(NumericValueOutOfRange, "numeric field overflow");
        }
        let sign = if matches!(sign, Some('-' | '<')) { "-" } else { "" };
        Ok(Some(format!("{sign}{digits}e-{}", scale.or(self.shift).unwrap_or(0))))
    }
}

/// The state of parsing one number according to a pattern.
struct NumberReader<'a> {
    pattern: &'a NumberPattern,
    input: Peekable<Chars<'a>>,
    sign: Option<char>,
    digits: String,
    /// The number of digits after the decimal point, or `None` before the point is read.
    scale: Option<usize>,
}

impl NumberReader<'_> {
    fn read_element(&mut self, element: Element) {
        match element {
            Element::Digit { .. } | Element::Point => self.read_digit_or_point(element),
            Element::GroupSeparator if !self.pattern.compact => _ = self.input.next_if_eq(&','),
            Element::Currency => self.skip_symbols(1),
            Element::Ordinal { .. } if self.pattern.fraction.is_none() => self.skip_symbols(2),
            Element::Sign { minus, plus } => match self.input.next_if(|c| minus && *c == '-' || plus && *c == '+') {
                None => self.skip_symbols(1),
                sign => self.sign = sign,
            },
            Element::Literal(_) => _ = self.input.next(),
            _ => {}
        }
    }

    /// Skips up to `count` characters that cannot be part of a number.
    fn skip_symbols(&mut self, count: usize) {
        for _ in 0..count {
            self.input.next_if(|c| !matches!(c, '0'..='9' | '.' | ',' | '+' | '-'));
        }
    }

    /// Reads a digit or the point, with a sign before or after it.
    fn read_digit_or_point(&mut self, element: Element) {
        let pattern = self.pattern;
        self.input.next_if_eq(&' ');
        if self.sign.is_none() && self.digits.is_empty() && element != Element::Point {
            self.sign =
                self.input.next_if(|c| matches!(c, '+' | '-') || *c == '<' && pattern.sign == SignStyle::Brackets);
        }
        match self.input.next() {
            Some(digit @ '0'..='9') if self.scale.is_none() || self.scale < pattern.fraction => {
                self.digits.push(digit);
                self.scale = self.scale.map(|scale| scale + 1);
            }
            Some('.') if pattern.fraction.is_some() && self.scale.is_none() => self.scale = Some(0),
            Some(sign @ ('+' | '-')) if !self.digits.is_empty() && pattern.has_sign_element() => {
                self.sign = self.sign.or(Some(sign));
            }
            _ => return,
        }
        if self.sign.is_none() && !self.digits.is_empty() && matches!(pattern.sign, SignStyle::Anchored(_)) {
            self.sign = self.input.next_if(|c| matches!(c, '+' | '-'));
        }
    }
}
