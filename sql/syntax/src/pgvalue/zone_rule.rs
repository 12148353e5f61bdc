//! Time zones in POSIX notation, such as `UTC+3`, `<+03>-03` and `CET-1CEST,M3.5.0,M10.5.0/3`. Their offsets count west
//! of UTC.

use std::fmt;
use std::ops::RangeInclusive;

use super::calendar::Date;
use super::time::DAY_S;
use super::zone::{OFFSET_SECONDS_MAX, TimeZone, offset_text};

/// The transition dates of a zone that has daylight saving time but specifies no dates. As in PostgreSQL, they are
/// those of the United States.
const DEFAULT_DATES: &str = "M3.2.0,M11.1.0";
/// The maximum length of an abbreviation. Abbreviations are stored inline, so that a zone can be `Copy`.
const ABBREVIATION_BYTES_MAX: usize = 10;

/// A zone that switches between standard and daylight saving time by the same rule every year.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZoneRule {
    standard: ZonePeriod,
    daylight: ZonePeriod,
}

/// One of the two periods of a zone's year: standard time or daylight saving time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ZonePeriod {
    /// The abbreviation, padded with zero bytes.
    abbreviation: [u8; ABBREVIATION_BYTES_MAX],
    pub(super) east_s: i32,
    last_day: RuleDay,
    /// The local time at which the period ends, in seconds after the start of `last_day`.
    end_s: i32,
}

/// The day of the year on which a POSIX rule changes the offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RuleDay {
    /// `Jn`: the day of the year, starting at 1 and not counting February 29.
    Julian(u16),
    /// `n`: the day of the year, starting at 0.
    Ordinal(u16),
    /// The POSIX form `Mm.w.d`: the `w`th occurrence of weekday `d` (0 is Sunday) in month `m`. A `w` of 5 means the
    /// last occurrence.
    Weekday { month: u8, week: u8, weekday: u8 },
}

/// Parses a zone in POSIX notation. The abbreviation of standard time is optional.
pub(super) fn parse(text: &str) -> Option<TimeZone> {
    let text = text.to_ascii_uppercase();
    let (names, dates) = text.split_once(',').unwrap_or((&text, DEFAULT_DATES));
    let (standard_name, rest) = split_abbreviation(names)?;
    let (west, rest) = rest.split_at(rest.find(|c: char| c.is_ascii_alphabetic() || c == '<').unwrap_or(rest.len()));
    let standard_east = -parse_seconds(west, 23)?;
    if rest.is_empty() {
        return (names == text).then_some(TimeZone::Fixed(standard_east));
    }
    let (summer_name, west) = split_abbreviation(rest)?;
    let summer_east = if west.is_empty() { standard_east + 3600 } else { -parse_seconds(west, 23)? };
    let (start, end) = dates.split_once(',')?;
    let standard = ZonePeriod::parse(standard_name, standard_east, start)?;
    let summer = ZonePeriod::parse(summer_name, summer_east, end)?;
    (summer_east <= OFFSET_SECONDS_MAX).then_some(TimeZone::Rule(ZoneRule { standard, daylight: summer }))
}

fn split_abbreviation(text: &str) -> Option<(&str, &str)> {
    if let Some(quoted) = text.strip_prefix('<') {
        return quoted.split_once('>');
    }
    let letters = text.bytes().take_while(u8::is_ascii_alphabetic).count();
    matches!(letters, 0 | 3..).then(|| text.split_at(letters))
}

fn parse_number(text: &str, range: RangeInclusive<u16>) -> Option<u16> {
    text.parse().ok().filter(|number| range.contains(number) && !text.starts_with('+'))
}

/// Parses `[+-]h[:mm[:ss]]` into seconds.
fn parse_seconds(text: &str, hours_max: u16) -> Option<i32> {
    let parts = text.strip_prefix(['+', '-']).unwrap_or(text).splitn(3, ':');
    let mut seconds = 0;
    for (part, (unit, max)) in parts.zip([(3600, hours_max), (60, 59), (1, 59)]) {
        seconds += i32::from(parse_number(part, 0..=max)?) * unit;
    }
    Some(if text.starts_with('-') { -seconds } else { seconds })
}

impl RuleDay {
    fn parse(text: &str) -> Option<Self> {
        if let Some(day) = text.strip_prefix('J') {
            return parse_number(day, 1..=365).map(Self::Julian);
        }
        let Some(parts) = text.strip_prefix('M') else { return parse_number(text, 0..=365).map(Self::Ordinal) };
        let mut parts = parts.splitn(3, '.');
        let mut next = |range| parse_number(parts.next()?, range).map(|number| number as u8);
        Some(Self::Weekday { month: next(1..=12)?, week: next(1..=5)?, weekday: next(0..=6)? })
    }

    /// Returns this day of `year`, in days since 1970-01-01.
    fn in_year(self, year: i64) -> i64 {
        let first = |month: u8| Date::first_of_month(year, month.into());
        match self {
            Self::Julian(day @ 60..) => first(3).days + i64::from(day) - 60,
            Self::Julian(day) => first(1).days + i64::from(day) - 1,
            Self::Ordinal(day) => first(1).days + i64::from(day),
            Self::Weekday { month, week, weekday } => {
                let wait = (i64::from(weekday) - first(month).iso_weekday()).rem_euclid(7);
                let day = first(month).days + wait + 7 * i64::from(week - 1);
                if day < first(month + 1).days { day } else { day - 7 }
            }
        }
    }
}

impl ZonePeriod {
    fn parse(name: &str, east_s: i32, end: &str) -> Option<Self> {
        let mut abbreviation = [0; ABBREVIATION_BYTES_MAX];
        abbreviation.get_mut(..name.len())?.copy_from_slice(name.as_bytes());
        let (day, time) = end.split_once('/').unwrap_or((end, "2"));
        Some(Self { abbreviation, east_s, last_day: RuleDay::parse(day)?, end_s: parse_seconds(time, 167)? })
    }

    /// Returns the period's abbreviation without its padding.
    pub(super) fn abbreviation(&self) -> &str {
        std::str::from_utf8(&self.abbreviation).unwrap_or_default().trim_end_matches('\0')
    }

    /// Returns when the zone last switched out of this period (standard or daylight saving time), at or before
    /// `epoch_s`. Both times are in seconds since the Unix epoch.
    fn last_end(&self, epoch_s: i64) -> Option<i64> {
        let year = Date::from_days(epoch_s.div_euclid(DAY_S)).year;
        let end = |year| self.last_day.in_year(year) * DAY_S + i64::from(self.end_s - self.east_s);
        (year - 2..=year + 1).rev().map(end).find(|end| *end <= epoch_s)
    }
}

impl ZoneRule {
    /// See [`TimeZone::list_changes`].
    pub(super) fn list_changes(self) -> [(i64, i32); 2] {
        [(self.standard, self.daylight), (self.daylight, self.standard)]
            .map(|(old, new)| ((old.end_s - old.east_s).into(), new.east_s))
    }

    fn is_daylight_at(&self, epoch_s: i64) -> bool {
        // Only infinite timestamps lie outside this range.
        let epoch_s = epoch_s.clamp(i64::MIN / 2, i64::MAX / 2);
        self.standard.last_end(epoch_s) >= self.daylight.last_end(epoch_s)
    }

    /// Returns the period, standard or daylight saving time, that is in effect at `epoch_s`.
    pub(super) fn period_at(&self, epoch_s: i64) -> &ZonePeriod {
        if self.is_daylight_at(epoch_s) { &self.daylight } else { &self.standard }
    }
}

impl fmt::Display for ZoneRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for season in [self.standard, self.daylight] {
            write!(f, "<{}>{}", season.abbreviation(), offset_text(-season.east_s))?;
        }
        for season in [self.standard, self.daylight] {
            match season.last_day {
                RuleDay::Julian(day) => write!(f, ",J{day}")?,
                RuleDay::Ordinal(day) => write!(f, ",{day}")?,
                RuleDay::Weekday { month, week, weekday } => write!(f, ",M{month}.{week}.{weekday}")?,
            }
            write!(f, "/{}", offset_text(season.end_s))?;
        }
        Ok(())
    }
}
