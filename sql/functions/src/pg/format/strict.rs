//! Patterns of `to_timestamp` for imported data, where a value that matches only in part is an error.

use model::{Result, fail};

use super::pattern::{self, Element};
use super::read::read_prefix;
use syntax::pgvalue::DateTimeFields;

/// The first day of the year 100, in days since 1970. An earlier date comes from a two-digit year read as `YYYY`.
const DAYS_MIN: i64 = -683_003;

/// A date and time pattern that must match the whole text.
pub struct StrictPattern(Vec<Element>);

impl StrictPattern {
    /// Parses a pattern. Returns `None` if it has no year. Fractions of a second are read with up to nine digits.
    pub fn parse(text: &str) -> Option<Self> {
        let mut elements = pattern::parse(text, true);
        for element in &mut elements {
            if let Element::Keyword(keyword) = element
                && keyword.fraction_digits().is_some()
            {
                keyword.name = "NS";
            }
        }
        let has_year = keywords(&elements).any(|name| name.ends_with("YY"));
        has_year.then_some(Self(elements))
    }

    /// Reads a date and time. The text may end early if only its time of day, or the end of that, is missing.
    pub fn read(&self, text: &str) -> Result<DateTimeFields> {
        let (fields, rest, unread) = read_prefix(text, &self.0)?;
        if !rest.is_empty() {
            fail!(InvalidDatetimeFormat, "unexpected \"{}\" at the end", syntax::parser::excerpt(rest));
        }
        if let Some(name) = keywords(unread).find(|name| !matches!(*name, "HH24" | "MI" | "SS" | "NS")) {
            fail!(InvalidDatetimeFormat, "no value for \"{name}\"");
        }
        let fields = fields.resolve(text)?;
        if fields.days < DAYS_MIN {
            fail!(InvalidDatetimeFormat, "a year of two digits needs \"YY\"");
        }
        Ok(fields)
    }
}

fn keywords(elements: &[Element]) -> impl Iterator<Item = &'static str> {
    elements
        .iter()
        .filter_map(|element| if let Element::Keyword(keyword) = element { Some(keyword.name) } else { None })
}
