//! Formats a number according to a `to_char` pattern.

use arrow::datatypes::i256;

use super::{Element, NumberPattern, SignStyle};
use crate::pg::format::{ordinal_suffix, roman_numeral};
use syntax::pgvalue::numeric;

/// A number to print.
#[derive(Clone, Copy)]
pub(crate) enum Number {
    /// An integer or a numeric: its unscaled value and its scale.
    Exact(i256, i64),
    /// A float, and how many significant digits its type has.
    Float(f64, usize),
}

impl Number {
    /// Returns the number times 10^`shift` as text, rounded to `places` fractional digits. A float gets fewer
    /// fractional digits if they would exceed the precision of its type.
    fn to_fixed(self, shift: usize, places: usize) -> String {
        match self {
            Self::Float(value, significant) => {
                let value = value * 10_f64.powi(shift as i32);
                let places = places.min(significant.saturating_sub(format!("{:.0}", value.abs()).len()));
                format!("{value:.places$}").replace("inf", "Infinity")
            }
            Self::Exact(value, scale) => {
                let excess = scale - (shift + places) as i64;
                let power = numeric::power_of_ten(excess.max(0) as u32);
                let value = power.and_then(|power| numeric::divide_rounded(value, power)).unwrap_or(i256::ZERO);
                let digits = value.wrapping_abs().to_string() + &"0".repeat((-excess).max(0) as usize);
                let digits = format!("{:0>1$}", digits.trim_start_matches('0'), places + 1);
                let (whole, fraction) = digits.split_at(digits.len() - places);
                [if value.is_negative() { "-" } else { "" }, whole, if places > 0 { "." } else { "" }, fraction]
                    .concat()
            }
        }
    }

    /// Returns the mantissa and the exponent, or `None` for NaN and infinity.
    fn to_scientific(self, places: usize) -> Option<(String, i64)> {
        match self {
            Self::Float(value, _) => {
                let text = format!("{value:.places$e}");
                let (mantissa, exponent) = text.split_once('e')?;
                Some((mantissa.to_owned(), exponent.parse().ok()?))
            }
            Self::Exact(value, scale) => {
                let after_first = i64::from(numeric::count_digits(value)) - 1;
                let exponent = if value == i256::ZERO { 0 } else { after_first - scale };
                Some((Self::Exact(value, after_first).to_fixed(0, places), exponent))
            }
        }
    }
}

impl NumberPattern {
    /// Prints a number as `to_char` does.
    pub(crate) fn print(&self, number: Number) -> String {
        let places = self.fraction.unwrap_or(0);
        let overflow = |places| format!("{}.{}", "#".repeat(self.integer_digits), "#".repeat(places));
        if self.scientific {
            return match number.to_scientific(places) {
                Some((mantissa, exponent)) if mantissa.starts_with('-') => format!("{mantissa}e{exponent:+03}"),
                Some((mantissa, exponent)) => format!(" {mantissa}e{exponent:+03}"),
                None => format!(" {}", overflow(places + 4)),
            };
        }
        if self.is_roman() {
            return self.print_roman(number);
        }
        let text = number.to_fixed(self.shift.unwrap_or(0), places);
        let digits = text.trim_start_matches('-');
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let aligned = match self.integer_digits.checked_sub(whole.len()) {
            Some(padding) => " ".repeat(padding) + digits,
            None => overflow(fraction.len()),
        };
        self.lay_out(&self.adjust_zeros(aligned.into_bytes()), text.starts_with('-'))
    }

    fn print_roman(&self, number: Number) -> String {
        let value = number.to_fixed(0, 0).parse().ok().filter(|value| (1..4000).contains(value));
        let numeral = value.map_or_else(|| "#".repeat(15), roman_numeral);
        let numeral = if self.compact { numeral } else { format!("{numeral:>15}") };
        let print = |element: &Element| match element {
            Element::Roman { upper: true } => numeral.clone(),
            Element::Roman { upper: false } => numeral.to_lowercase(),
            Element::Literal(c) => c.to_string(),
            _ => String::new(),
        };
        self.elements.iter().map(print).collect()
    }

    /// Applies the pattern's rules for leading and trailing zeros: 7 becomes `007` under `000`, and trailing zeros
    /// become spaces under `FM9.99`. `cells` is the space-padded number, with one character for each digit and decimal
    /// point of the pattern.
    fn adjust_zeros(&self, mut cells: Vec<u8>) -> Vec<u8> {
        let places = self.elements.iter().filter(|element| matches!(element, Element::Digit { .. } | Element::Point));
        let forced: Vec<bool> = places.map(|element| *element == Element::Digit { forced: true }).collect();
        cells.truncate(forced.len());
        let (whole, fraction) = cells.split_at_mut(self.integer_digits);
        if self.compact {
            let from_end = fraction.iter_mut().zip(&forced[self.integer_digits..]).rev();
            from_end.take_while(|(cell, forced)| **cell == b'0' && !**forced).for_each(|(cell, _)| *cell = b' ');
        }
        if let Some(first) = forced[..self.integer_digits].iter().position(|forced| *forced) {
            whole[first..].iter_mut().filter(|cell| **cell == b' ').for_each(|cell| *cell = b'0');
        } else if whole.trim_ascii() == b"0" && fraction.iter().any(u8::is_ascii_digit) {
            whole.fill(b' ');
        }
        cells
    }

    /// Returns the sign text that goes directly before and directly after the digits.
    fn signs(&self, negative: bool) -> (&'static str, &'static str) {
        let sign = if negative { "-" } else { "+" };
        let blank = if self.compact { "" } else { " " };
        match self.sign {
            SignStyle::Anchored(Some(digits)) if digits < self.integer_digits => (sign, ""),
            SignStyle::Anchored(_) => ("", sign),
            SignStyle::Brackets if negative => ("<", ">"),
            SignStyle::Brackets => (blank, blank),
            _ if self.elements.iter().any(|element| matches!(element, Element::Sign { minus: true, .. })) => ("", ""),
            _ => (if negative { sign } else { blank }, ""),
        }
    }

    fn lay_out(&self, cells: &[u8], negative: bool) -> String {
        let (mut before, after) = self.signs(negative);
        let blank = if self.compact { "" } else { " " };
        let mut out = String::new();
        let mut rest = cells.iter();
        let mut after_digit = false;
        for element in &self.elements {
            match *element {
                Element::Digit { .. } | Element::Point => {
                    let Some(&cell) = rest.next() else { continue };
                    after_digit = !matches!(cell, b' ' | b'.');
                    if cell == b' ' {
                        out.push_str(blank);
                    } else {
                        out.push_str(std::mem::take(&mut before));
                        out.push(cell.into());
                    }
                    if rest.as_slice().is_empty() {
                        out.push_str(after);
                    }
                }
                Element::GroupSeparator if after_digit => out.push(','),
                Element::Sign { minus: true, .. } if negative => out.push('-'),
                Element::Sign { plus: true, .. } if !negative => out.push('+'),
                Element::GroupSeparator | Element::Sign { .. } => out.push_str(blank),
                Element::Currency => out.push(' '),
                Element::Ordinal { upper } if !negative && self.fraction.is_none() => {
                    out.push_str(ordinal_suffix(cells, upper))
                }
                Element::Ordinal { .. } | Element::Roman { .. } => {}
                Element::Literal(c) => out.push(c),
            }
        }
        out
    }
}
