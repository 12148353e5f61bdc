//! Numeric patterns such as `FM999G990D00`. [`print`] applies one for `to_char`, and [`read`] for `to_number`.

mod print;
mod read;

use model::{Result, fail};

use super::take_literal;
pub(super) use print::Number;
pub use read::parse_number;

/// The keywords of a numeric pattern. A keyword is listed before any keyword that is a prefix of it.
const KEYWORDS: [&str; 20] =
    ["9", "0", ".", ",", "B", "C", "D", "EEEE", "FM", "G", "L", "MI", "PL", "PR", "RN", "SG", "SP", "S", "TH", "V"];
/// The maximum number of digits in a pattern.
const DIGITS_MAX: usize = 10_000;

/// One part of a `to_char` number pattern that takes up space in the formatted text, such as a digit or the decimal
/// point. Modifiers such as `FM` are stored in [`NumberPattern`] instead.
#[derive(Clone, Copy, PartialEq)]
enum Element {
    /// A digit position, written `9` or `0`. `forced` is true for `0`, which also prints insignificant zeros.
    Digit {
        forced: bool,
    },
    Point,
    GroupSeparator,
    Currency,
    /// A sign at a fixed place in the pattern. The keyword `MI` prints only a minus sign, `PL` only a plus sign, and
    /// `SG` either.
    Sign {
        minus: bool,
        plus: bool,
    },
    Roman {
        upper: bool,
    },
    Ordinal {
        upper: bool,
    },
    Literal(char),
}

/// The style of the sign next to the digits.
#[derive(Clone, Copy, Default, PartialEq)]
enum SignStyle {
    /// A minus sign or a space precedes the digits.
    #[default]
    Plain,
    /// `S`: `+` or `-` is printed directly before or after the digits.
    ///
    /// Holds the number of digits before `S` in the pattern: 0 for `S999` and 3 for `999S`. Digits after the keyword
    /// `V` are not counted. Holds `None` if `S` follows the decimal point.
    Anchored(Option<usize>),
    /// `PR`: a negative number is enclosed in angle brackets.
    Brackets,
}

/// A parsed numeric pattern.
#[derive(Default)]
pub(crate) struct NumberPattern {
    elements: Vec<Element>,
    /// The number of digits before the decimal point of the pattern. Digits after the keyword `V` count too, so `99V9`
    /// has 3.
    integer_digits: usize,
    /// The number of digits after the decimal point, if the pattern has one.
    fraction: Option<usize>,
    /// The power of ten by which the number is multiplied before it is printed: 2 for the pattern `9V99`. `None` if the
    /// pattern has no keyword `V`.
    shift: Option<usize>,
    sign: SignStyle,
    /// `FM`: padding and trailing zeros are suppressed.
    compact: bool,
    /// `EEEE`: the number is written in scientific notation.
    scientific: bool,
}

impl NumberPattern {
    /// Parses a pattern. Fails with 42601 if its parts contradict each other.
    pub(crate) fn parse(mut text: &str) -> Result<Self> {
        let mut pattern = Self::default();
        while !text.is_empty() {
            match KEYWORDS.iter().find(|word| text.starts_with(**word) || text.starts_with(&word.to_lowercase())) {
                Some(word) => {
                    pattern.add_keyword(word, text.starts_with(word))?;
                    text = &text[word.len()..];
                }
                None => pattern.elements.extend(take_literal(&mut text).chars().map(Element::Literal)),
            }
        }
        let has_style = pattern.sign != SignStyle::Plain;
        if has_style && pattern.has_sign_element() {
            fail!(SyntaxError, "cannot use \"S\" or \"PR\" together with \"PL\", \"MI\" or \"SG\"");
        }
        if pattern.shift.is_some() && pattern.fraction.is_some() {
            fail!(SyntaxError, "cannot use \"V\" and decimal point together");
        }
        let has_sign = has_style || pattern.has_sign_element();
        if pattern.scientific && (has_sign || pattern.compact || pattern.shift.is_some() || pattern.is_roman()) {
            fail!(SyntaxError, "\"EEEE\" is incompatible with other formats");
        }
        if pattern.integer_digits + pattern.fraction.unwrap_or(0) > DIGITS_MAX {
            fail!(ProgramLimitExceeded, "a numeric pattern can have at most {DIGITS_MAX} digits");
        }
        Ok(pattern)
    }

    fn add_keyword(&mut self, word: &str, upper: bool) -> Result<()> {
        match word {
            _ if self.scientific => fail!(SyntaxError, "\"EEEE\" must be the last pattern used"),
            "9" | "0" if self.sign == SignStyle::Brackets => fail!(SyntaxError, "\"{word}\" must be ahead of \"PR\""),
            "9" | "0" => {
                *self.fraction.as_mut().unwrap_or(&mut self.integer_digits) += 1;
                self.shift = self.shift.map(|shift| shift + usize::from(word == "9"));
                self.elements.push(Element::Digit { forced: word == "0" });
            }
            "." | "D" if self.fraction.is_some() => fail!(SyntaxError, "multiple decimal points"),
            "." | "D" => {
                self.fraction = Some(0);
                self.elements.push(Element::Point);
            }
            "S" | "PR" if self.sign != SignStyle::Plain => {
                fail!(SyntaxError, "cannot use more than one \"S\" or \"PR\"")
            }
            "S" => {
                self.sign = SignStyle::Anchored(
                    self.fraction.is_none().then_some(self.integer_digits - self.shift.unwrap_or(0)),
                )
            }
            "PR" => self.sign = SignStyle::Brackets,
            "MI" | "PL" | "SG" => self.elements.push(Element::Sign { minus: word != "PL", plus: word != "MI" }),
            "," | "G" => self.elements.push(Element::GroupSeparator),
            "L" => self.elements.push(Element::Currency),
            "RN" => self.elements.push(Element::Roman { upper }),
            "TH" => self.elements.push(Element::Ordinal { upper }),
            "V" => self.shift = self.shift.or(Some(0)),
            "FM" => self.compact = true,
            "EEEE" => self.scientific = true,
            // PostgreSQL reserves B, C and SP, but they have no effect.
            _ => {}
        }
        Ok(())
    }

    fn has_sign_element(&self) -> bool {
        self.elements.iter().any(|element| matches!(element, Element::Sign { .. }))
    }

    fn is_roman(&self) -> bool {
        self.elements.iter().any(|element| matches!(element, Element::Roman { .. }))
    }
}
