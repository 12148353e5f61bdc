//! Formats a timestamp or an interval according to a `to_char` pattern.

use arrow::datatypes::IntervalMonthDayNano;
use model::{Result, error};

use super::pattern::{Element, Keyword, LetterCase, WEEKDAY_NAMES, ordinal_suffix, roman_numeral};
use crate::pg::time::{SECOND_NS, split_local};
use syntax::pgvalue::TimeZone;
use syntax::pgvalue::calendar::{Date, EPOCH_JULIAN_DAY, MONTH_NAMES, period_number};

/// The fields of a timestamp or an interval. Those of an interval may be negative.
pub(super) struct TimeFields {
    year: i64,
    month: i64,
    day: i64,
    /// The time of day in nanoseconds.
    nanos: i64,
    /// The calendar date, or `None` for an interval.
    date: Option<Date>,
    /// The time zone, and the timestamp in seconds since the Unix epoch, which determines the zone's offset and
    /// abbreviation. `None` unless the value is a timestamp with time zone.
    zone: Option<(TimeZone, i64)>,
}

impl TimeFields {
    /// Splits a timestamp into its fields in `zone`, or in UTC if it has no time zone.
    pub(super) fn from_timestamp(ticks: i64, per_second: i64, zone: Option<TimeZone>) -> Self {
        let (days, nanos) = split_local(zone.unwrap_or(TimeZone::UTC), ticks, per_second);
        let date = Date::from_days(days);
        let zone = zone.map(|zone| (zone, ticks.div_euclid(per_second)));
        Self {
            year: period_number(date.year, 1).abs(),
            month: date.month,
            day: date.day,
            nanos,
            date: Some(date),
            zone,
        }
    }

    /// Splits an interval into its fields.
    pub(super) fn from_interval(interval: IntervalMonthDayNano) -> Self {
        let months = i64::from(interval.months);
        let day = interval.days.into();
        Self { year: months / 12, month: months % 12, day, nanos: interval.nanoseconds, date: None, zone: None }
    }

    /// Formats the value as `to_char` does. Fails with 22007 if the value is an interval and the pattern has a field
    /// that only dates have.
    pub(super) fn print(&self, pattern: &[Element]) -> Result<String> {
        let mut out = String::new();
        for element in pattern {
            match element {
                Element::Separator(c) | Element::Literal(c) => out.push(*c),
                Element::Keyword(keyword) if let Some(number) = self.print_number(keyword) => {
                    out.push_str(&number);
                    out.extend(
                        keyword.ordinal.map(|case| ordinal_suffix(number.as_bytes(), case == LetterCase::Upper)),
                    );
                }
                Element::Keyword(keyword) => {
                    let word = self.print_word(keyword).ok_or_else(|| {
                        error!(InvalidDatetimeFormat, "invalid format specification for an interval value")
                            .with_hint(format!("Pattern {} applies only to dates and timestamps.", keyword.name))
                    })?;
                    out.push_str(&match keyword.case {
                        LetterCase::Upper => word.to_uppercase(),
                        LetterCase::Lower => word.to_lowercase(),
                        LetterCase::Capitalized => word,
                    });
                }
            }
        }
        Ok(out)
    }

    /// Prints the field of a numeric keyword. Returns `None` for other keywords, or if the field needs a missing date.
    fn print_number(&self, keyword: &Keyword) -> Option<String> {
        if let Some(digits) = keyword.fraction_digits() {
            return Some(format!("{:01$}", self.nanos % SECOND_NS / 10_i64.pow(9 - digits), digits as usize));
        }

        let seconds = self.nanos / SECOND_NS;
        let day_of_year = || self.date.map_or((self.year * 12 + self.month) * 30 + self.day, Date::day_of_year);
        // A minus sign does not count toward the width of a field.
        let two_digits = |value: i64| (value, 2 + usize::from(value < 0));
        let year_digits = |year: i64| {
            let digits = keyword.name.len();
            let value = if digits < 4 { year % 10_i64.pow(digits as u32) } else { year };
            (value, digits + usize::from(year < 0 && digits > 1))
        };

        let (value, width) = match keyword.name {
            "HH24" => two_digits(seconds / 3600),
            "HH" | "HH12" => two_digits(if seconds / 3600 % 12 == 0 { 12 } else { seconds / 3600 % 12 }),
            "MI" => two_digits(seconds / 60 % 60),
            "SS" => two_digits(seconds % 60),
            "SSSS" | "SSSSS" => (seconds, 1),
            "Y,YYY" => return Some(format!("{},{:03}", self.year / 1000, self.year % 1000)),
            "YYYY" | "YYY" | "YY" | "Y" => year_digits(self.year),
            "IYYY" | "IYY" | "IY" | "I" => year_digits(period_number(self.date?.iso_week().0, 1).abs()),
            "CC" => two_digits(self.date.map_or(self.year / 100, |date| period_number(date.year, 100))),
            "Q" if self.month == 0 => return Some(String::new()),
            "Q" => ((self.month - 1) / 3 + 1, 1),
            "MM" => two_digits(self.month),
            "WW" => ((day_of_year() - 1) / 7 + 1, 2),
            "W" => ((self.day - 1) / 7 + 1, 1),
            "IW" => (self.date?.iso_week().1, 2),
            "DDD" => (day_of_year(), 3),
            "IDDD" => ((self.date?.iso_week().1 - 1) * 7 + self.date?.iso_weekday(), 3),
            "DD" => (self.day, 2),
            "D" => (self.date?.iso_weekday() % 7 + 1, 1),
            "ID" => (self.date?.iso_weekday(), 1),
            "J" => (self.date?.days + EPOCH_JULIAN_DAY, 1),
            _ => return None,
        };

        Some(if keyword.compact { value.to_string() } else { format!("{value:0width$}") })
    }

    fn print_word(&self, keyword: &Keyword) -> Option<String> {
        let pad = |word: &str, width: usize| if keyword.compact { word.to_owned() } else { format!("{word:width$}") };
        let month = || self.date.map(|date| MONTH_NAMES[date.month as usize - 1]);
        let weekday = || self.date.map(|date| WEEKDAY_NAMES[date.iso_weekday() as usize - 1]);
        let half = usize::from(self.nanos / SECOND_NS / 3600 % 24 >= 12);
        Some(match keyword.name {
            "FX" => String::new(),
            "AM" | "PM" => ["AM", "PM"][half].to_owned(),
            "A.M." | "P.M." => ["A.M.", "P.M."][half].to_owned(),
            "BC" | "AD" => ["BC", "AD"][usize::from(self.date?.year > 0)].to_owned(),
            "B.C." | "A.D." => ["B.C.", "A.D."][usize::from(self.date?.year > 0)].to_owned(),
            "MONTH" => pad(month()?, 9),
            "MON" => month()?[..3].to_owned(),
            "DAY" => pad(weekday()?, 9),
            "DY" => weekday()?[..3].to_owned(),
            "RM" => match self.year * 12 + self.month {
                0 => String::new(),
                // Negative months count back from December.
                months => pad(&roman_numeral((months - i64::from(months > 0)).rem_euclid(12) as usize + 1), 4),
            },
            _ => self.date.map(|_| self.print_zone(keyword))?,
        })
    }

    fn print_zone(&self, keyword: &Keyword) -> String {
        let east = self.zone.map_or(0, |(zone, epoch_s)| zone.offset_at(epoch_s));
        let sign = if east < 0 { '-' } else { '+' };
        let hours = east.abs() / 3600;
        let minutes = east.abs() / 60 % 60;
        let width = if keyword.compact { 1 } else { 2 };
        match keyword.name {
            "TZ" => self.zone.map(|(zone, epoch_s)| zone.abbreviation_at(epoch_s)).unwrap_or_default(),
            "TZH" => format!("{sign}{hours:02}"),
            "TZM" => format!("{minutes:02}"),
            _ if east % 3600 == 0 => format!("{sign}{hours:0width$}"),
            _ => format!("{sign}{hours:0width$}:{minutes:02}"),
        }
    }
}
