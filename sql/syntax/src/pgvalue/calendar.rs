//! The proleptic Gregorian calendar, and the names of time units.

use super::time::{civil_from_days, days_from_civil};

/// The Julian day number of 1970-01-01.
pub const EPOCH_JULIAN_DAY: i64 = 2_440_588;

/// The English names of the months.
#[rustfmt::skip]
pub const MONTH_NAMES: [&str; 12] = [
    "January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November",
    "December",
];

/// A calendar date. Unlike chrono's dates, it covers PostgreSQL's whole range of years.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Date {
    /// Days since 1970-01-01.
    pub days: i64,
    /// The astronomical year: 0 is 1 BC.
    pub year: i64,
    /// The month, from 1 to 12.
    pub month: i64,
    /// The day of the month, from 1 to 31.
    pub day: i64,
}

impl Date {
    /// Returns the date that is `days` after 1970-01-01.
    #[must_use]
    pub fn from_days(days: i64) -> Self {
        let (year, month, day) = civil_from_days(days);
        Self { days, year, month: month.into(), day: day.into() }
    }

    /// Returns the date with these fields, or `None` if there is no such day.
    #[must_use]
    pub fn new(year: i64, month: i64, day: i64) -> Option<Self> {
        if i32::try_from(year).is_err() || !(1..=12).contains(&month) || !(1..=31).contains(&day) {
            return None;
        }
        let date = Self { days: days_from_civil(year, month as u32, day as u32), year, month, day };
        (day <= 28 || Self::from_days(date.days) == date).then_some(date)
    }

    /// Returns the first day of a month. Months outside 1 to 12 carry over into other years.
    #[must_use]
    pub fn first_of_month(year: i64, month: i64) -> Self {
        let year = year + (month - 1).div_euclid(12);
        let month = (month - 1).rem_euclid(12) + 1;
        Self { days: days_from_civil(year, month as u32, 1), year, month, day: 1 }
    }

    /// Returns the Monday on which an ISO 8601 year begins.
    #[must_use]
    pub fn first_of_iso_year(year: i64) -> Self {
        Self::first_of_month(year, 1).add_days(3).monday()
    }

    /// Returns the date that is `days` later.
    #[must_use]
    pub fn add_days(self, days: i64) -> Self {
        Self::from_days(self.days + days)
    }

    /// Returns the Monday of this week.
    #[must_use]
    pub fn monday(self) -> Self {
        self.add_days(1 - self.iso_weekday())
    }

    /// Returns 1 for Monday to 7 for Sunday.
    #[must_use]
    pub fn iso_weekday(self) -> i64 {
        (self.days + 3).rem_euclid(7) + 1
    }

    /// Returns the day of the year, starting at 1.
    #[must_use]
    pub fn day_of_year(self) -> i64 {
        self.days - days_from_civil(self.year, 1, 1) + 1
    }

    /// Returns the ISO 8601 year (in astronomical numbering) and week.
    #[must_use]
    pub fn iso_week(self) -> (i64, i64) {
        let thursday = self.add_days(4 - self.iso_weekday());
        (thursday.year, (thursday.day_of_year() + 6) / 7)
    }
}

/// Returns which year, century or millennium (`length` 1, 100 or 1000) contains `year`: for example, 2024 is in
/// century 21. In `year`, 0 means 1 BC. Results BC are negative, and no result is 0.
#[must_use]
pub fn period_number(year: i64, length: i64) -> i64 {
    (year - 1).div_euclid(length) + i64::from(year > 0)
}

/// A time unit, given by its length in nanoseconds, days or months, which are the three fields of an SQL interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A unit of up to an hour, with its length in nanoseconds.
    Nanos(i64),
    /// A day or a week, with its length in days.
    Days(i64),
    /// A unit of a month or longer, with its length in months.
    Months(i64),
}

#[expect(missing_docs, reason = "the names of the units are self-explanatory")]
impl Unit {
    pub const MICROSECOND: Self = Self::Nanos(1_000);
    pub const MILLISECOND: Self = Self::Nanos(1_000_000);
    pub const SECOND: Self = Self::Nanos(1_000_000_000);
    pub const MINUTE: Self = Self::Nanos(60_000_000_000);
    pub const HOUR: Self = Self::Nanos(3_600_000_000_000);
    pub const DAY: Self = Self::Days(1);
    pub const WEEK: Self = Self::Days(7);
    pub const MONTH: Self = Self::Months(1);
    pub const QUARTER: Self = Self::Months(3);
    pub const YEAR: Self = Self::Months(12);
    pub const DECADE: Self = Self::Months(120);

    /// Parses the name of a unit in any of the spellings that PostgreSQL accepts.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "us" => Self::MICROSECOND,
            "ms" => Self::MILLISECOND,
            "s" => Self::SECOND,
            name => match name.strip_suffix('s').unwrap_or(name) {
                "nanosecond" => Self::Nanos(1),
                "u" | "usec" | "usecond" | "microsecond" => Self::MICROSECOND,
                "msec" | "msecond" | "millisecond" => Self::MILLISECOND,
                "sec" | "second" => Self::SECOND,
                "m" | "min" | "minute" => Self::MINUTE,
                "h" | "hr" | "hour" => Self::HOUR,
                "d" | "day" => Self::DAY,
                "w" | "week" => Self::WEEK,
                "mon" | "month" => Self::MONTH,
                "qtr" | "quarter" => Self::QUARTER,
                "y" | "yr" | "year" => Self::YEAR,
                "dec" | "decade" => Self::DECADE,
                "c" | "cent" | "century" | "centurie" => Self::Months(1_200),
                "mil" | "millennium" | "millennia" => Self::Months(12_000),
                _ => return None,
            },
        })
    }
}
