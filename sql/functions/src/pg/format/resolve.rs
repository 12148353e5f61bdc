//! Combines the fields parsed with a pattern into one date and time, following PostgreSQL's rules of precedence.

use model::{Result, error, fail};

use super::pattern::Keyword;
use crate::pg::time::SECOND_NS;
use syntax::pgvalue::calendar::{Date, EPOCH_JULIAN_DAY};
use syntax::pgvalue::{DateTimeFields, TimeZone};

/// The value that means PM in `ParsedFields::half_of_day` and BC in `ParsedFields::era`. In those fields, 1 means AM or
/// AD, and 0 means not given.
const PM_OR_BC: i64 = 2;

/// The date and time fields parsed from a text. As in PostgreSQL, a field that is 0 counts as missing.
#[derive(Default)]
pub(super) struct ParsedFields {
    era: i64,
    century: i64,
    year: i64,
    /// Whether the pattern's year has more than two digits, in which case the century field is ignored.
    has_long_year: bool,
    /// Whether the format uses ISO week fields (`IYYY`, `IW`) rather than Gregorian ones (`YYYY`, `MM`). The two kinds
    /// cannot be mixed. `None` until a field of either kind has been read.
    is_iso: Option<bool>,
    month: i64,
    week: i64,
    week_of_month: i64,
    day: i64,
    day_of_year: i64,
    /// The day of the week, starting with 1 for Monday.
    weekday: i64,
    julian_day: i64,
    half_of_day: i64,
    has_twelve_hours: bool,
    hour: i64,
    minute: i64,
    second: i64,
    second_of_day: i64,
    /// The parts of the fractional second, each converted to nanoseconds, which are added together. Index 0 comes from
    /// the format keyword `MS`, index 1 from `US` or `FF1` to `FF6`, and index 2 from `NS`.
    fractions: [i64; 3],
    /// The hours and minutes of the time zone offset.
    offset: Option<(i64, i64)>,
    pub(super) west: bool,
    pub(super) zone: Option<TimeZone>,
    /// The number of fractional digits to round the seconds to, if the format has one of the keywords `FF1` to `FF6`.
    pub(super) precision: Option<u32>,
}

impl ParsedFields {
    /// Stores the `value` parsed for the format keyword `keyword`. `length` is its number of characters in the input,
    /// which matters for fractions and abbreviated years. Fails with 22007 if the value contradicts a field parsed
    /// earlier.
    pub(super) fn set(&mut self, keyword: &Keyword, mut value: i64, length: usize) -> Result<()> {
        let name = keyword.name;
        let is_iso = name.starts_with('I');
        let is_gregorian =
            name.starts_with(['Y', 'W']) || matches!(name, "MM" | "MON" | "MONTH" | "RM" | "D" | "DD" | "DDD");
        if (is_iso || is_gregorian) && *self.is_iso.get_or_insert(is_iso) != is_iso {
            let error = error!(InvalidDatetimeFormat, "invalid combination of date conventions");
            return Err(error.with_hint(
                "Use either ISO week fields (IYYY, IW, ID) or Gregorian fields (YYYY, MM, DD) in a pattern, \
                     not both.",
            ));
        }

        self.has_twelve_hours |= matches!(name, "HH" | "HH12");
        let field = match name {
            _ if let Some(digits) = keyword.fraction_digits() => {
                let is_rounded = name.starts_with("FF");
                self.precision = is_rounded.then_some(digits).or(self.precision);
                value *= 10_i64.pow(9 - length.min(if is_rounded { 9 } else { digits as usize }) as u32);
                &mut self.fractions[if is_rounded { 1 } else { digits as usize / 3 - 1 }]
            }
            "Y,YYY" | "YYYY" | "YYY" | "YY" | "Y" | "IYYY" | "IYY" | "IY" | "I" => {
                self.has_long_year = name.len() > 2;
                if name.len() < 4 && length < 4 {
                    value = year_near_2020(value);
                }
                &mut self.year
            }
            "AD" | "BC" | "A.D." | "B.C." => &mut self.era,
            "CC" => &mut self.century,
            "MM" | "MON" | "MONTH" | "RM" => &mut self.month,
            "WW" | "IW" => &mut self.week,
            "W" => &mut self.week_of_month,
            "DD" => &mut self.day,
            "DDD" | "IDDD" => &mut self.day_of_year,
            "ID" | "DAY" | "DY" => {
                value = if value == 0 { 7 } else { value.min(7) };
                &mut self.weekday
            }
            "J" => &mut self.julian_day,
            "AM" | "PM" | "A.M." | "P.M." => &mut self.half_of_day,
            "HH" | "HH12" | "HH24" => &mut self.hour,
            "MI" => &mut self.minute,
            "SS" => &mut self.second,
            "SSSS" | "SSSSS" => &mut self.second_of_day,
            "TZH" => &mut self.offset.get_or_insert_default().0,
            "TZM" => &mut self.offset.get_or_insert_default().1,
            // A quarter and a Gregorian weekday do not affect the date.
            _ => return Ok(()),
        };

        if *field != 0 && *field != value {
            fail!(InvalidDatetimeFormat, "conflicting values for \"{name}\" field in formatting string");
        }
        *field = value;
        Ok(())
    }

    /// Returns the date, time and zone. Fails with 22008 if a field is out of range; `text` is quoted in the message.
    pub(super) fn resolve(&self, text: &str) -> Result<DateTimeFields> {
        let overflow = || error!(DatetimeFieldOverflow, "date/time field value out of range: \"{text}\"");
        let hour = self.resolve_hour()?;
        let minute = nonzero_or(self.minute, self.second_of_day / 60 % 60);
        let second = nonzero_or(self.second, self.second_of_day % 60);
        let nanos: i64 = self.fractions.iter().sum();
        let (zone_hours, zone_minutes) = self.offset.unwrap_or_default();
        let limits = [(hour, 25), (minute, 60), (second, 60), (nanos, SECOND_NS), (zone_hours, 16), (zone_minutes, 60)];
        if limits.iter().any(|(value, end)| !(0..*end).contains(value)) {
            return Err(overflow());
        }
        let counts_days = self.day_of_year != 0 || self.week != 0 && self.is_iso == Some(false);
        if counts_days && (self.month <= 1 || self.day <= 1) && [self.year, self.century, self.julian_day] == [0; 3] {
            fail!(InvalidDatetimeFormat, "cannot calculate day of year without year information");
        }
        let offset = (zone_hours * 3600 + zone_minutes * 60) as i32;
        let zone = self.offset.map(|_| TimeZone::Fixed(if self.west { -offset } else { offset })).or(self.zone);
        let days = self.resolve_date().ok_or_else(overflow)?.days;
        Ok(DateTimeFields { days, seconds: hour * 3600 + minute * 60 + second, nanos, zone })
    }

    fn resolve_hour(&self) -> Result<i64> {
        let hour = nonzero_or(self.hour, self.second_of_day / 3600);
        if self.half_of_day == 0 {
            return Ok(if self.has_twelve_hours && hour == 12 { 0 } else { hour });
        }
        if !(1..=12).contains(&hour) {
            let error = error!(InvalidDatetimeFormat, "hour \"{hour}\" is invalid for the 12-hour clock");
            return Err(error.with_hint("Use the 24-hour clock, or give an hour between 1 and 12."));
        }
        Ok(hour % 12 + if self.half_of_day == PM_OR_BC { 12 } else { 0 })
    }

    /// Combines the parsed year, century and era into one year number, in which 0 is 1 BC and -1 is 2 BC.
    fn resolve_year(&self) -> i64 {
        let sign = if self.era == PM_OR_BC { -1 } else { 1 };
        let century = sign * self.century;
        let in_century = |year: i64| century.signum() * ((century.abs() - 1) * 100 + year);
        let year = match self.year {
            // The earliest year of the century.
            0 => in_century(if century > 0 { 1 } else { 100 }),
            year if century != 0 && !self.has_long_year => in_century(nonzero_or(year % 100, 100)),
            year => sign * year,
        };
        year + i64::from(year < 0)
    }

    fn resolve_date(&self) -> Option<Date> {
        let base = match self.julian_day {
            0 => Date::new(self.resolve_year(), 1, 1)?,
            day => Date::from_days(day - EPOCH_JULIAN_DAY),
        };
        let start_of = |week: i64, otherwise| if week == 0 { otherwise } else { week * 7 - 6 };
        if self.is_iso == Some(true) {
            let day = if self.week == 0 { self.day_of_year } else { self.week * 7 - 7 + nonzero_or(self.weekday, 1) };
            return Some(if day == 0 { base } else { Date::first_of_iso_year(base.year).add_days(day - 1) });
        }
        let month = nonzero_or(self.month, base.month);
        let day = start_of(self.week_of_month, nonzero_or(self.day, base.day));
        match start_of(self.week, self.day_of_year) {
            day_of_year if day_of_year != 0 && (month == 1 || day == 1) => {
                let counted = Date::first_of_month(base.year, 1).add_days(day_of_year - 1);
                let month = if month == 1 { counted.month } else { month };
                Date::new(base.year, month, if day == 1 { counted.day } else { day })
                    .filter(|_| counted.year == base.year)
            }
            _ => Date::new(base.year, month, day),
        }
    }
}

fn nonzero_or(field: i64, default: i64) -> i64 {
    if field == 0 { default } else { field }
}

/// Expands a year of fewer than four digits to the matching year nearest to 2020.
fn year_near_2020(year: i64) -> i64 {
    match year {
        70..100 => year + 1900,
        520.. => year + 1000,
        _ => year + 2000,
    }
}
