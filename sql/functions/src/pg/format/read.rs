//! Parses the fields of a timestamp from text according to a pattern. [`super::resolve`] combines them into a
//! timestamp.

use model::{Error, Result, error, fail};

use super::pattern::{Element, Keyword, WEEKDAY_NAMES, is_separator, roman_numeral};
use super::resolve::ParsedFields;
use syntax::pgvalue::TimeZone;
use syntax::pgvalue::calendar::MONTH_NAMES;

/// Parses date and time fields from `text` according to a format such as `YYYY-MM-DD`. Stops when either of them ends.
/// Fails with 22007 if the text does not match the format.
pub(super) fn read_fields(text: &str, pattern: &[Element]) -> Result<ParsedFields> {
    read_prefix(text, pattern).map(|(fields, ..)| fields)
}

/// Like [`read_fields`], but also returns the unread ends of the text and of the pattern.
pub(super) fn read_prefix<'a>(text: &'a str, pattern: &'a [Element]) -> Result<(ParsedFields, &'a str, &'a [Element])> {
    let mut reader = FieldReader { text, rest: text, exact: false, surplus: 0, fields: ParsedFields::default() };
    for (at, element) in pattern.iter().enumerate() {
        if reader.rest.is_empty() {
            return Ok((reader.fields, "", &pattern[at..]));
        }
        reader.exact |= matches!(element, Element::Keyword(Keyword { name: "FX", .. }));
        if at == 0 {
            reader.skip_spaces();
        }
        match element {
            Element::Keyword(keyword) => reader.read_keyword(keyword, pattern.get(at + 1))?,
            Element::Separator(_) if !reader.exact && !reader.rest.starts_with(is_separator) => reader.surplus -= 1,
            Element::Literal(_) if !reader.exact && reader.surplus > 0 => reader.surplus -= 1,
            _ => reader.skip_chars(1),
        }
    }
    Ok((reader.fields, reader.rest, &[]))
}

/// Returns how many digits a format keyword stands for, such as 4 for `YYYY`, or `None` for a keyword such as `MONTH`
/// that is not read as a plain number.
fn digit_count(keyword: &Keyword) -> Option<usize> {
    Some(match keyword.name {
        "D" | "ID" | "Q" | "W" | "Y" | "I" => 1,
        "CC" | "DD" | "HH" | "HH12" | "HH24" | "IW" | "IY" | "MI" | "MM" | "SS" | "TZM" | "WW" | "YY" => 2,
        "DDD" | "IDDD" | "YYY" | "IYY" => 3,
        "YYYY" | "IYYY" | "Y,YYY" | "SSSS" => 4,
        "SSSSS" => 5,
        "J" => 7,
        _ => keyword.fraction_digits()? as usize,
    })
}

/// The state of parsing one text according to a pattern.
struct FieldReader<'a> {
    text: &'a str,
    rest: &'a str,
    /// Whether the pattern's `FX` (fixed format) keyword is in effect. Extra spaces in the input are then not skipped,
    /// and each separator in the pattern consumes exactly one character.
    exact: bool,
    /// The distance by which the input is ahead of the pattern since the last field. Each extra space skipped in the
    /// input adds one. Each separator missing from the input subtracts one.
    ///
    /// While the count is positive, a literal character in the pattern decrements it instead of consuming input.
    surplus: isize,
    fields: ParsedFields,
}

impl FieldReader<'_> {
    fn skip_spaces(&mut self) {
        if !self.exact {
            let rest = self.rest.trim_ascii_start();
            self.surplus += (self.rest.len() - rest.len()).cast_signed();
            self.rest = rest;
        }
    }

    fn skip_chars(&mut self, count: usize) {
        self.rest = self.rest.char_indices().nth(count).map_or("", |(at, _)| &self.rest[at..]);
    }

    fn invalid(&self, keyword: &Keyword) -> Error {
        let length = digit_count(keyword).unwrap_or(32);
        let found: String = self.rest.chars().take_while(|c| !c.is_whitespace()).take(length).collect();
        error!(InvalidDatetimeFormat, "invalid value \"{found}\" for \"{}\"", keyword.name)
    }

    fn read_keyword(&mut self, keyword: &Keyword, next: Option<&Element>) -> Result<()> {
        self.skip_spaces();
        let digits_follow = match next {
            Some(Element::Keyword(next)) => digit_count(next).is_some(),
            Some(Element::Literal(c)) => c.is_ascii_digit(),
            _ => false,
        };
        let is_fixed = digits_follow && !keyword.compact && keyword.ordinal.is_none();
        match (keyword.name, digit_count(keyword)) {
            ("FX", _) => {}
            ("TZ" | "OF", _) => self.read_zone(keyword)?,
            ("TZH", _) => {
                // A separator in the pattern may have consumed the sign.
                let sign_taken = self.surplus > 0 && self.text[..self.text.len() - self.rest.len()].ends_with('-');
                self.fields.west = self.rest.starts_with('-') || sign_taken && !self.rest.starts_with('+');
                self.rest = self.rest.strip_prefix(['+', '-']).unwrap_or(self.rest);
                let (hours, _) = self.read_number(keyword, is_fixed.then_some(2))?;
                self.fields.set(keyword, hours, 2)?;
            }
            (name, Some(digits)) => {
                let (value, length) = match name {
                    "Y,YYY" => (self.read_year_with_comma(keyword)?, digits),
                    _ => self.read_number(keyword, is_fixed.then_some(digits))?,
                };
                self.fields.set(keyword, value, length)?;
                self.skip_chars(if keyword.ordinal.is_some() { 2 } else { 0 });
            }
            (_, None) => {
                let number = self.read_word(keyword).ok_or_else(|| self.invalid(keyword))?;
                self.fields.set(keyword, number, 0)?;
            }
        }
        self.surplus = 0;
        self.skip_spaces();
        Ok(())
    }

    /// Consumes an integer of exactly `width` characters, or of any length if `width` is `None`. Returns its value and
    /// the number of characters read.
    fn read_number(&mut self, keyword: &Keyword, width: Option<usize>) -> Result<(i64, usize)> {
        self.rest = self.rest.trim_ascii_start();
        let sign = usize::from(self.rest.starts_with(['+', '-']));
        let available =
            sign + self.rest[sign..].bytes().take(width.unwrap_or(usize::MAX)).take_while(u8::is_ascii_digit).count();
        let length = width.unwrap_or(available);
        if length > available || length == sign {
            return Err(self.invalid(keyword));
        }
        let Ok(value) = self.rest[..length].parse::<i32>() else {
            fail!(DatetimeFieldOverflow, "value for \"{}\" in source string is out of range", keyword.name);
        };
        self.rest = &self.rest[length..];
        Ok((value.into(), length))
    }

    fn read_year_with_comma(&mut self, keyword: &Keyword) -> Result<i64> {
        let (thousands, _) = self.read_number(keyword, None)?;
        self.rest = self.rest.strip_prefix(',').ok_or_else(|| self.invalid(keyword))?;
        let width = self.rest.bytes().take(3).take_while(u8::is_ascii_digit).count();
        Ok(thousands * 1000 + self.read_number(keyword, Some(width))?.0)
    }

    /// Consumes the word for a keyword such as `MONTH`, `DAY` or `AM`, and returns its number, counted from 1:
    /// February, Tuesday and PM all give 2. Returns `None` if no such word comes next.
    fn read_word(&mut self, keyword: &Keyword) -> Option<i64> {
        match keyword.name {
            "MONTH" => self.read_one_of(&MONTH_NAMES),
            "MON" => self.read_one_of(&MONTH_NAMES.map(|name| &name[..3])),
            "DAY" => self.read_one_of(&WEEKDAY_NAMES),
            "DY" => self.read_one_of(&WEEKDAY_NAMES.map(|name| &name[..3])),
            "RM" => self.read_one_of(&(1..=12).map(roman_numeral).collect::<Vec<_>>()),
            "AM" | "PM" | "A.M." | "P.M." => {
                self.read_one_of(&["AM", "PM"]).or_else(|| self.read_one_of(&["A.M.", "P.M."]))
            }
            _ => self.read_one_of(&["AD", "BC"]).or_else(|| self.read_one_of(&["A.D.", "B.C."])),
        }
    }

    /// Consumes whichever of `words` comes next in the input, ignoring case, and returns its index in `words` plus one.
    /// If several match, the last one in `words` is taken, so the Roman numeral `III` is not read as `I`.
    fn read_one_of(&mut self, words: &[impl AsRef<str>]) -> Option<i64> {
        let is_next = |word: &str| self.rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
        let at = words.iter().rposition(|word| is_next(word.as_ref()))?;
        self.rest = &self.rest[words[at].as_ref().len()..];
        Some(at as i64 + 1)
    }

    /// Reads `Z`, `+01`, `-05:30`, an abbreviation or the name of a zone.
    fn read_zone(&mut self, keyword: &Keyword) -> Result<()> {
        let (name, rest) = self.rest.split_at(self.rest.find(char::is_whitespace).unwrap_or(self.rest.len()));
        // A separator in the pattern may have consumed the sign.
        let sign = self.text[..self.text.len() - self.rest.len()].chars().next_back();
        let name = match name.starts_with(|c: char| c.is_ascii_digit()) {
            true => format!("{}{name}", if sign == Some('-') { '-' } else { '+' }),
            false => name.to_owned(),
        };
        self.fields.zone = Some(TimeZone::parse_timestamp_zone(&name).map_err(|_| self.invalid(keyword))?);
        self.rest = rest;
        Ok(())
    }
}
