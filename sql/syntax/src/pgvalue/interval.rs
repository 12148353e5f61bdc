//! Parses intervals in all of PostgreSQL's styles, and applies qualifiers such as `DAY TO SECOND(3)`.
//!
//! Fractions are rounded to microseconds. The only finer unit is `nanoseconds`, into which TDengine's `1b` is
//! translated.

use arrow::datatypes::IntervalMonthDayNano;
use model::{Result, error};

use super::calendar::Unit;
use super::datetime_fields::invalid_syntax;
use super::settings::IntervalStyle;
use crate::pgtype::PgType;

/// The qualifier of an SQL interval type, such as `DAY TO SECOND(3)`, which limits its fields and its fractional
/// digits.
#[derive(Clone, Copy, Debug)]
pub struct IntervalQualifier {
    /// The qualifier's smallest unit, such as MINUTE in `DAY TO MINUTE`. A number without a unit is read in it, and
    /// anything finer is dropped.
    last_field: Unit,
    /// Whether the qualifier is `MINUTE TO SECOND`, under which `1:30` means 90 seconds.
    minute_to_second: bool,
    /// Seconds are rounded to a multiple of this many nanoseconds.
    step_nanos: i64,
}

impl IntervalQualifier {
    /// No qualifier, as in the plain type `interval`: all fields and digits are kept.
    pub const NONE: Self = Self { last_field: Unit::SECOND, minute_to_second: false, step_nanos: 1 };

    /// Builds a qualifier from fields such as `DAY` or `HOUR TO SECOND` and an optional precision. Returns `None` if
    /// the fields are not valid in SQL.
    #[must_use]
    pub fn new(fields: &str, digits: Option<u64>) -> Option<Self> {
        let position =
            |name| ["YEAR", "MONTH", "DAY", "HOUR", "MINUTE", "SECOND"].iter().position(|field| *field == name);
        let (first, last) = fields.split_once(" TO ").unwrap_or((fields, fields));
        (position(first)? <= position(last)?).then_some(Self {
            last_field: Unit::parse(last)?,
            minute_to_second: fields == "MINUTE TO SECOND",
            step_nanos: digits.map_or(1, |digits| 10_i64.pow(9 - digits.min(6) as u32)),
        })
    }

    /// Parses an interval and applies this qualifier.
    ///
    /// # Errors
    ///
    /// 22007 if the text is not an interval, and 22008 if it is out of range.
    pub fn parse(self, text: &str, style: IntervalStyle) -> Result<IntervalMonthDayNano> {
        let mut sum = IntervalSum::default();
        let added = match text.trim().strip_prefix(['P', 'p']) {
            Some(iso) => sum.add_iso(iso),
            None => sum.add_words(text, self, style),
        };
        added.ok_or_else(|| invalid_syntax(PgType::INTERVAL, text))?;
        let overflow = || error!(DatetimeFieldOverflow, "interval field value out of range: \"{text}\"");
        self.apply(sum.finish().ok_or_else(overflow)?)
    }

    /// Drops the fields that this qualifier excludes, and rounds the seconds.
    ///
    /// # Errors
    ///
    /// 22008 if the rounded interval is out of range.
    pub fn apply(self, interval: IntervalMonthDayNano) -> Result<IntervalMonthDayNano> {
        if self.last_field != Unit::SECOND {
            return Ok(truncate_interval(interval, self.last_field));
        }
        let nanoseconds = interval.nanoseconds.checked_add(self.step_nanos / 2 * interval.nanoseconds.signum());
        let nanoseconds = nanoseconds.ok_or_else(|| error!(DatetimeFieldOverflow, "interval out of range"))?;
        Ok(truncate_interval(IntervalMonthDayNano { nanoseconds, ..interval }, Unit::Nanos(self.step_nanos)))
    }
}

/// Truncates an interval to a multiple of `unit`, dropping all smaller fields.
#[must_use]
pub fn truncate_interval(interval: IntervalMonthDayNano, unit: Unit) -> IntervalMonthDayNano {
    let IntervalMonthDayNano { months, days, nanoseconds } = interval;
    match unit {
        Unit::Nanos(step) => IntervalMonthDayNano::new(months, days, nanoseconds - nanoseconds % step),
        Unit::Days(step) => IntervalMonthDayNano::new(months, days - days % step as i32, 0),
        Unit::Months(step) => IntervalMonthDayNano::new(months - months % step as i32, 0, 0),
    }
}

/// An accumulator that sums the fields of an interval.
#[derive(Default)]
pub struct IntervalSum {
    months: i128,
    days: i128,
    nanos: i128,
}

impl IntervalSum {
    /// Adds a whole number of units.
    pub fn add(&mut self, count: i64, unit: Unit) {
        let (part, length) = match unit {
            Unit::Nanos(length) => (&mut self.nanos, length),
            Unit::Days(length) => (&mut self.days, length),
            Unit::Months(length) => (&mut self.months, length),
        };
        *part = part.saturating_add(i128::from(count) * i128::from(length));
    }

    /// Returns the sum as an interval, or `None` if it is out of range.
    #[must_use]
    pub fn finish(self) -> Option<IntervalMonthDayNano> {
        let Self { months, days, nanos } = self;
        Some(IntervalMonthDayNano::new(months.try_into().ok()?, days.try_into().ok()?, nanos.try_into().ok()?))
    }

    /// Adds a fraction of a unit. A fraction of a year becomes whole months, and other fractions become days and
    /// microseconds.
    fn add_fraction(&mut self, fraction: f64, unit: Unit) {
        match unit {
            Unit::MONTH => self.add_fraction(fraction, Unit::Days(30)),
            Unit::Months(length) => self.add((fraction * length as f64).round_ties_even() as i64, Unit::MONTH),
            Unit::Days(length) => {
                let days = fraction * length as f64;
                self.add(days as i64, Unit::DAY);
                self.add_fraction(days.fract(), Unit::Nanos(86_400_000_000_000));
            }
            Unit::Nanos(length) => {
                let micros = fraction * (length / 1000) as f64;
                self.add(micros as i64 + micros.fract().round_ties_even() as i64, Unit::MICROSECOND);
            }
        }
    }

    fn add_number(&mut self, sign: i64, digits: &str, unit: Unit) -> Option<()> {
        let (whole, fraction) = split_number(digits)?;
        self.add(sign * whole, unit);
        self.add_fraction(sign as f64 * fraction, unit);
        Some(())
    }

    /// Parses a time written as `h:m`, `h:m:s[.f]` or `m:s.f`, and adds it to the interval. Returns `None` if it is
    /// malformed.
    fn add_clock(&mut self, sign: i64, text: &str, minute_to_second: bool) -> Option<()> {
        let (hours, minutes, seconds) = match text.splitn(3, ':').collect::<Vec<_>>()[..] {
            [minutes, seconds] if minute_to_second || seconds.contains('.') => ("0", minutes, seconds),
            [hours, minutes] => (hours, minutes, "0"),
            [hours, minutes, seconds] => (hours, minutes, seconds),
            _ => return None,
        };
        let (seconds, fraction) = split_number(seconds)?;
        self.add(sign * seconds, Unit::SECOND);
        self.add(sign * (fraction * 1e6).round_ties_even() as i64, Unit::MICROSECOND);
        self.add_number(sign, minutes, Unit::MINUTE)?;
        self.add_number(sign, hours, Unit::HOUR)
    }

    /// Parses an ISO 8601 interval without its leading `P`, such as `1DT2H`, and adds it to the sum. Returns `None` if
    /// it is malformed.
    fn add_iso(&mut self, text: &str) -> Option<()> {
        let (date, time) = text.split_once(['T', 't']).unwrap_or((text, ""));
        let date_units = [('Y', Unit::YEAR), ('M', Unit::MONTH), ('D', Unit::DAY), ('W', Unit::WEEK)];
        self.add_iso_part(date, &date_units, '-', 8)?;
        self.add_iso_part(time, &[('H', Unit::HOUR), ('M', Unit::MINUTE), ('S', Unit::SECOND)], ':', 6)?;
        (!text.is_empty()).then_some(())
    }

    /// Parses the date or the time part of an ISO 8601 interval, and adds it to the sum. The part may use unit letters
    /// (`1Y2M3D`), separators (`0001-02-03`) or exactly `width` digits (`00010203`). Returns `None` if it is malformed.
    fn add_iso_part(&mut self, text: &str, units: &[(char, Unit)], separator: char, width: usize) -> Option<()> {
        if !text.ends_with(|last: char| last.is_ascii_digit()) {
            return text.split_inclusive(|c: char| c.is_ascii_alphabetic()).try_for_each(|field| {
                let letter = field.chars().next_back()?.to_ascii_uppercase();
                let (_, unit) = units.iter().find(|(known, _)| *known == letter)?;
                let (sign, digits) = split_sign(&field[..field.len() - 1]);
                self.add_number(sign, digits, *unit)
            });
        }
        let numbers = if text.bytes().take_while(u8::is_ascii_digit).count() == width && !text.contains(separator) {
            vec![&text[..width - 4], &text[width - 4..width - 2], &text[width - 2..]]
        } else {
            text.splitn(3, separator).collect()
        };
        numbers.iter().zip(units).try_for_each(|(digits, (_, unit))| self.add_number(1, digits, *unit))
    }

    /// Parses an interval that is not in ISO 8601 format, and adds it to the sum. Examples are
    /// `1 year 2 mons -3 days 04:05:06 ago`, `1-2 3 4:05:06`, `1d2h` and a bare number. Returns `None` if it is
    /// malformed.
    fn add_words(&mut self, text: &str, qualifier: IntervalQualifier, style: IntervalStyle) -> Option<()> {
        let (ago, mut words): (Vec<_>, Vec<_>) =
            split_words(text)?.into_iter().partition(|word| word.eq_ignore_ascii_case("ago"));
        let (first, others) = words.split_first()?;
        // In standard SQL a leading minus applies to all fields.
        let all_negative = style == IntervalStyle::SqlStandard
            && first.starts_with('-')
            && !others.iter().any(|word| word.starts_with(['+', '-']));
        // Work from right to left, because the unit of a bare number depends on what follows it.
        let mut implied_unit = Some(qualifier.last_field);
        while let Some(word) = words.pop() {
            let named_unit = Unit::parse(word);
            let (sign, digits) = split_sign(if named_unit.is_some() { words.pop()? } else { word });
            let sign = if all_negative { -1 } else { sign };
            let sign = if ago.is_empty() { sign } else { -sign };
            let unit = if digits.contains(':') {
                self.add_clock(sign, digits, qualifier.minute_to_second)?;
                Unit::HOUR
            } else if let Some((years, months)) = digits.split_once('-') {
                self.add_number(sign, years, Unit::YEAR)?;
                self.add_number(sign, months, Unit::MONTH)?;
                Unit::YEAR
            } else {
                let unit = named_unit.or(implied_unit)?;
                self.add_number(sign, digits, unit)?;
                unit
            };
            implied_unit = (unit == Unit::HOUR).then_some(Unit::DAY);
        }
        Some(())
    }
}

fn split_sign(text: &str) -> (i64, &str) {
    (if text.starts_with('-') { -1 } else { 1 }, text.strip_prefix(['+', '-']).unwrap_or(text).trim_start())
}

/// Returns the integer part and the fraction of an unsigned decimal number.
fn split_number(text: &str) -> Option<(i64, f64)> {
    if matches!(text, "" | ".") || !text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return None;
    }
    let (whole, fraction) = text.split_at(text.find('.').unwrap_or(text.len()));
    let whole = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    Some((whole, if fraction.len() > 1 { fraction.parse().ok()? } else { 0.0 }))
}

/// Splits an interval literal into words and signed numbers. Returns `None` if it has 256 or more, which no sensible
/// interval needs.
fn split_words(mut text: &str) -> Option<Vec<&str>> {
    const WORDS_MAX: usize = 256;
    let is_separator = |c: char| c.is_whitespace() || matches!(c, ',' | '@');
    let mut words = Vec::new();
    while words.len() < WORDS_MAX {
        text = text.trim_start_matches(is_separator);
        let rest = match text.chars().next() {
            None => return Some(words),
            Some(first) if first.is_ascii_alphabetic() => text.trim_start_matches(|c: char| c.is_ascii_alphabetic()),
            Some(_) => split_sign(text).1.trim_start_matches(|c: char| !c.is_ascii_alphabetic() && !is_separator(c)),
        };
        words.push(&text[..text.len() - rest.len()]);
        text = rest;
    }
    None
}
