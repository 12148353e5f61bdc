//! Parses text into a date, a time of day and a time zone. It accepts ISO 8601, the numeric forms of every DateStyle,
//! month names, and zones given by offset or by name. All parsing of date and time literals goes through this module.

use model::{Error, Result, error};

use super::calendar;
use super::encode::scalar_type_name;
use super::settings::DateOrder;
use super::time::DAY_S;
use super::zone::TimeZone;
use crate::pgtype::PgType;

/// Returns the error (22007) for text that is not a valid date or time of type `pg_type`.
pub(super) fn invalid_syntax(pg_type: PgType, text: &str) -> Error {
    error!(InvalidDatetimeFormat, "invalid input syntax for type {}: \"{text}\"", scalar_type_name(pg_type))
}

fn field_overflow(text: &str) -> Error {
    error!(DatetimeFieldOverflow, "date/time field value out of range: \"{text}\"")
}

/// A cursor that parses date and time fields from the front of a text.
pub(super) struct DateTimeParser<'a> {
    text: &'a str,
    pub(super) rest: &'a str,
    pg_type: PgType,
}

/// A parsed date, with a time of day and a time zone if they were given.
pub struct DateTimeFields {
    /// The date as days since 1970-01-01.
    pub days: i64,
    /// Seconds since midnight, up to 86,400 for `24:00:00`.
    pub seconds: i64,
    /// The fractional second in nanoseconds. Rounding may make it a full second.
    pub nanos: i64,
    /// The time zone in the text, or `None` if the caller's default applies.
    pub zone: Option<TimeZone>,
}

impl DateTimeFields {
    /// Parses a date and an optional time and zone. `order` applies to all-numeric dates that do not start with the
    /// year.
    ///
    /// # Errors
    ///
    /// 22007 if the text is not a date or timestamp, 22008 for a field that is out of range, and 22023 for an unknown
    /// time zone.
    pub fn parse(text: &str, pg_type: PgType, order: DateOrder) -> Result<Self> {
        match Self::parse_iso(text.trim_ascii().as_bytes()) {
            Some(fields) => Ok(fields),
            None => DateTimeParser::new(text, pg_type).date_time(order),
        }
    }

    /// Parses the most common format, `2024-01-31[ 12:00:00[.5]][Z]`, as a fast path. Returns `None` for any other text
    /// and for invalid fields.
    pub fn parse_iso(text: &[u8]) -> Option<Self> {
        let two = |at: usize| match text.get(at..at + 2)? {
            [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some(u32::from(tens - b'0') * 10 + u32::from(ones - b'0')),
            _ => None,
        };
        let is = |at: usize, any: &[u8]| text.get(at).is_some_and(|byte| any.contains(byte));
        if !(is(4, b"-") && is(7, b"-")) {
            return None;
        }
        let year = i64::from(two(0)? * 100 + two(2)?);
        let days = checked_days(year, two(5)?, two(8)?).filter(|_| year > 0)?;
        let mut fields = Self { days, seconds: 0, nanos: 0, zone: None };
        let mut end = 10;
        if is(10, b" T") && is(13, b":") && is(16, b":") {
            let hour = two(11)?;
            let minute = two(14)?;
            let second = two(17)?;
            if hour > 23 || minute > 59 || second > 59 {
                return None;
            }
            fields.seconds = i64::from(hour * 3600 + minute * 60 + second);
            end = 19;
            if is(19, b".") {
                let digits = text[20..].iter().take_while(|byte| byte.is_ascii_digit()).count();
                fields.nanos = fraction_to_nanos(&text[20..20 + digits]);
                end += 1 + digits;
            }
        }
        match &text[end..] {
            b"" => {}
            b"Z" => fields.zone = Some(TimeZone::UTC),
            _ => return None,
        }
        Some(fields)
    }

    /// Returns the local time in seconds since 1970-01-01, ignoring the time zone.
    pub fn local_seconds(&self) -> i64 {
        self.days * DAY_S + self.seconds
    }

    /// Returns the seconds since the Unix epoch, using `zone` if the text had no time zone.
    pub fn epoch_seconds(&self, zone: TimeZone) -> i64 {
        self.zone.unwrap_or(zone).local_to_epoch(self.local_seconds())
    }
}

/// A year, month and day, before any `BC` suffix is applied.
type Date = (i64, u32, u32);
/// A time of day: seconds since midnight, and the fractional second in nanoseconds.
type TimeOfDay = (i64, i64);

impl<'a> DateTimeParser<'a> {
    /// Creates a cursor at the start of `text`. `pg_type` is used in error messages.
    pub(super) fn new(text: &'a str, pg_type: PgType) -> Self {
        Self { text, rest: text.trim(), pg_type }
    }

    /// Returns the error (22007) for invalid syntax in this cursor's text.
    pub(super) fn invalid_syntax(&self) -> Error {
        invalid_syntax(self.pg_type, self.text)
    }

    /// Skips white space.
    pub(super) fn skip_space(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn eat_any(&mut self, any: &[char]) -> Option<char> {
        let first = self.rest.chars().next().filter(|first| any.contains(first))?;
        self.rest = &self.rest[first.len_utf8()..];
        Some(first)
    }

    fn digits(&mut self) -> &'a str {
        let end = self.rest.bytes().position(|byte| !byte.is_ascii_digit()).unwrap_or(self.rest.len());
        let (digits, rest) = self.rest.split_at(end);
        self.rest = rest;
        digits
    }

    /// Parses a number of at most nine digits.
    fn number(&mut self) -> Result<i64> {
        let digits = self.digits();
        if digits.is_empty() {
            return Err(self.invalid_syntax());
        }
        digits.parse().ok().filter(|_| digits.len() <= 9).ok_or_else(|| field_overflow(self.text))
    }

    fn letters(&mut self) -> &'a str {
        let end = self.rest.bytes().position(|byte| !byte.is_ascii_alphabetic()).unwrap_or(self.rest.len());
        let (letters, rest) = self.rest.split_at(end);
        self.rest = rest;
        letters
    }

    /// Expands a year of one or two digits to the range 1970 to 2069, unless `BC` follows.
    fn full_year(&self, year: i64, digits: usize) -> i64 {
        let mut words = self.rest.split(|next: char| !next.is_ascii_alphabetic());
        if digits > 2 || words.any(|word| word.eq_ignore_ascii_case("bc")) {
            return year;
        }
        year + if year < 70 { 2000 } else { 1900 }
    }

    /// Parses the date at the front of the text.
    fn date(&mut self, order: DateOrder) -> Result<Date> {
        let first = self.digits();
        if first.is_empty() {
            return Err(self.invalid_syntax());
        }
        let separator = match self.eat_any(&['-', '/', '.']) {
            Some(separator) => separator,
            None if first.len() >= 8 => {
                let (year, rest) = first.split_at(first.len() - 4);
                let parse =
                    |part: &str| part.parse().ok().filter(|_| part.len() <= 9).ok_or_else(|| field_overflow(self.text));
                return Ok((parse(year)?, parse(&rest[..2])? as u32, parse(&rest[2..])? as u32));
            }
            None => return Err(self.invalid_syntax()),
        };
        let middle = if self.rest.starts_with(|next: char| next.is_ascii_alphabetic()) {
            let month = month_from_name(self.letters()).ok_or_else(|| self.invalid_syntax())?;
            return self.date_with_month_name(first, month, separator);
        } else {
            self.number()?
        };
        if self.eat_any(&[separator]).is_none() {
            return Err(self.invalid_syntax());
        }
        let last_digits = self.digits();
        let last = last_digits.parse::<i64>().map_err(|_| self.invalid_syntax())?;
        let head = first.parse::<i64>().ok().filter(|_| first.len() <= 9).ok_or_else(|| field_overflow(self.text))?;
        let (year, year_digits, month, day) = if first.len() >= 3 || order == DateOrder::Ymd {
            (head, first.len(), middle, last)
        } else if order == DateOrder::Dmy {
            (last, last_digits.len(), middle, head)
        } else {
            (last, last_digits.len(), head, middle)
        };
        Ok((self.full_year(year, year_digits), month as u32, day as u32))
    }

    fn date_with_month_name(&mut self, first: &str, month: u32, separator: char) -> Result<Date> {
        if self.eat_any(&[separator]).is_none() {
            return Err(self.invalid_syntax());
        }
        let last = self.digits();
        let parse =
            |part: &str| part.parse::<i64>().ok().filter(|_| part.len() <= 9).ok_or_else(|| self.invalid_syntax());
        if first.len() >= 3 {
            Ok((parse(first)?, month, parse(last)? as u32))
        } else {
            Ok((self.full_year(parse(last)?, last.len()), month, parse(first)? as u32))
        }
    }

    /// Returns whether a date written with words comes next, such as `Jan 8, 1999`, `8 January 1999` or `Fri Jan 08
    /// 04:05:06 1999`.
    fn has_words(&self) -> bool {
        let behind = self.rest.trim_start_matches(|next: char| next.is_ascii_digit());
        let digits = behind.len() < self.rest.len();
        let word = behind.trim_start();
        // Text directly after the digits, such as the T of `20200101T120000` or another separator, is not a word.
        if digits && word.len() == behind.len() {
            return false;
        }
        let name = word.split(|next: char| !next.is_ascii_alphabetic()).next().unwrap_or("");
        month_from_name(name).is_some() || (!digits && is_weekday(name))
    }

    /// Parses a date written with words. Also returns the time of day if it appears inside the date, as in DateStyle
    /// `Postgres`.
    fn date_in_words(&mut self) -> Result<(Date, Option<TimeOfDay>)> {
        let mut year = None;
        let mut month = None;
        let mut day = None;
        let mut clock = None;
        loop {
            if let (Some(year), Some(month), Some(day)) = (year, month, day) {
                return Ok(((year, month, day), clock));
            }
            while self.eat_any(&[' ', ',', '-', '/', '.']).is_some() {}
            let digits = self.rest.bytes().take_while(u8::is_ascii_digit).count();
            if digits == 0 {
                let name = self.letters();
                match month_from_name(name) {
                    Some(found) if month.is_none() => month = Some(found),
                    None if is_weekday(name) => {}
                    _ => return Err(self.invalid_syntax()),
                }
            } else if self.rest[digits..].starts_with(':') && clock.is_none() {
                clock = Some(self.time_of_day()?);
            } else if digits <= 2 && day.is_none() {
                day = Some(self.number()? as u32);
            } else if year.is_none() {
                let number = self.number()?;
                year = Some(self.full_year(number, digits));
            } else {
                return Err(self.invalid_syntax());
            }
        }
    }

    /// Parses a time of day: `HH:MM[:SS[.fraction]]`, `HHMM` or `HHMMSS`, with an optional AM or PM.
    pub(super) fn time_of_day(&mut self) -> Result<TimeOfDay> {
        let first = self.digits();
        let (mut hours, minutes, seconds);
        let two = |part: &str| part.parse::<i64>().map_err(|_| invalid_syntax(PgType::TIME, part));
        if self.eat_any(&[':']).is_some() {
            hours = two(first)?;
            minutes = self.number()?;
            seconds = if self.eat_any(&[':']).is_some() { self.number()? } else { 0 };
        } else if first.len() == 6 || first.len() == 4 {
            hours = two(&first[..2])?;
            minutes = two(&first[2..4])?;
            seconds = if first.len() == 6 { two(&first[4..])? } else { 0 };
        } else {
            return Err(self.invalid_syntax());
        }
        let nanos = if self.eat_any(&['.', ',']).is_some() { fraction_to_nanos(self.digits().as_bytes()) } else { 0 };
        let before = self.rest;
        self.skip_space();
        let word = self.letters();
        if word.eq_ignore_ascii_case("pm") || word.eq_ignore_ascii_case("am") {
            if !(1..=12).contains(&hours) {
                return Err(field_overflow(self.text));
            }
            hours = hours % 12 + if word.eq_ignore_ascii_case("pm") { 12 } else { 0 };
        } else {
            self.rest = before;
        }
        let end_of_day = hours == 24 && minutes == 0 && seconds == 0 && nanos == 0;
        if (hours > 23 && !end_of_day) || minutes > 59 || seconds > 60 {
            return Err(field_overflow(self.text));
        }
        Ok((hours * 3600 + minutes * 60 + seconds, nanos))
    }

    /// Parses a time zone such as `Z`, `+05:30`, `-0800`, `UTC` or `Europe/Berlin`.
    pub(super) fn zone(&mut self) -> Result<TimeZone> {
        if let Some(sign) = self.eat_any(&['+', '-']) {
            let digits = self.digits();
            let mut parts = match digits.len() {
                1 | 2 => vec![digits],
                3 | 4 => vec![&digits[..digits.len() - 2], &digits[digits.len() - 2..]],
                6 => vec![&digits[..2], &digits[2..4], &digits[4..]],
                _ => return Err(self.invalid_syntax()),
            };
            while parts.len() < 3 && self.eat_any(&[':']).is_some() {
                parts.push(self.digits());
            }
            let mut seconds = 0;
            for (part, unit) in parts.iter().zip([3600, 60, 1]) {
                seconds += i32::from(part.parse::<u8>().map_err(|_| self.invalid_syntax())?) * unit;
            }
            if seconds > 16 * 3600 {
                return Err(error!(DatetimeFieldOverflow, "time zone displacement out of range: \"{}\"", self.text));
            }
            return Ok(TimeZone::Fixed(if sign == '-' { -seconds } else { seconds }));
        }
        let end = self.rest.find(|next: char| next.is_ascii_whitespace()).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        TimeZone::from_abbreviation_or_name(name).ok_or_else(|| {
            if name.bytes().all(|byte| byte.is_ascii_alphabetic() || matches!(byte, b'/' | b'_')) && name.contains('/')
            {
                error!(InvalidParameterValue, "time zone \"{name}\" not recognized")
            } else {
                self.invalid_syntax()
            }
        })
    }

    /// Parses a date, followed by an optional time and time zone.
    fn date_time(&mut self, order: DateOrder) -> Result<DateTimeFields> {
        let ((mut year, month, day), inside) =
            if self.has_words() { self.date_in_words()? } else { (self.date(order)?, None) };
        let (mut seconds, mut nanos) = inside.unwrap_or_default();
        let mut zone = None;
        if year < 1 {
            return Err(field_overflow(self.text));
        }
        let before = self.rest;
        self.skip_space();
        self.eat_any(&['T', 't']);
        if inside.is_none() && self.rest.starts_with(|next: char| next.is_ascii_digit()) {
            (seconds, nanos) = self.time_of_day()?;
        } else if before.starts_with('-') {
            // In `2024-01-31-06:00`, the last part could be either a time or a zone.
            return Err(self.invalid_syntax());
        } else {
            self.rest = before;
        }
        loop {
            self.skip_space();
            if self.rest.is_empty() {
                break;
            }
            let era = self.rest.get(..2).filter(|_| !self.rest[2..].starts_with(|next: char| next.is_alphanumeric()));
            if era.is_some_and(|era| era.eq_ignore_ascii_case("bc")) {
                year = 1 - year;
                self.rest = &self.rest[2..];
            } else if era.is_some_and(|era| era.eq_ignore_ascii_case("ad")) {
                self.rest = &self.rest[2..];
            } else if zone.is_none() {
                zone = Some(self.zone()?);
            } else {
                return Err(self.invalid_syntax());
            }
        }
        let days = checked_days(year, month, day).ok_or_else(|| field_overflow(self.text))?;
        Ok(DateTimeFields { days, seconds, nanos, zone })
    }
}

/// Returns whether a date is written with the name of its month, so that its meaning does not depend on DateStyle.
pub fn has_month_name(text: &str) -> bool {
    DateTimeParser::new(text, PgType::TIMESTAMPTZ).has_words()
}

/// Returns the days since 1970-01-01 of a date, or `None` if there is no such day.
fn checked_days(year: i64, month: u32, day: u32) -> Option<i64> {
    calendar::Date::new(year, month.into(), day.into()).map(|date| date.days)
}

/// Returns the number of a month, given its full or abbreviated name.
fn month_from_name(name: &str) -> Option<u32> {
    let name = if name.eq_ignore_ascii_case("sept") { "sep" } else { name };
    let is = |month: &&str| month.eq_ignore_ascii_case(name) || month[..3].eq_ignore_ascii_case(name);
    calendar::MONTH_NAMES.iter().position(is).map(|at| at as u32 + 1)
}

fn is_weekday(name: &str) -> bool {
    const NAMES: &str =
        "sun sunday mon monday tue tues tuesday wed weds wednesday thu thur thurs thursday fri friday sat saturday";
    NAMES.split(' ').any(|day| day.eq_ignore_ascii_case(name))
}

/// Converts the digits after a decimal point to nanoseconds, rounding any further digits.
fn fraction_to_nanos(digits: &[u8]) -> i64 {
    let place = |nanos, at| nanos * 10 + digits.get(at).map_or(0, |digit| i64::from(digit - b'0'));
    (0..9).fold(0, place) + i64::from(digits.get(9).is_some_and(|next| *next >= b'5'))
}
