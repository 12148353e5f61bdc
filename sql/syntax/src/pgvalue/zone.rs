//! Time zones: those of the tz database, fixed offsets and POSIX rules, as `SET TimeZone` takes them.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use chrono::{DateTime, FixedOffset, MappedLocalTime, NaiveDate, NaiveDateTime, Offset, TimeZone as _};
use chrono_tz::{Tz, TzOffset};
use model::{Error, Result, error};

use super::calendar::Date;
use super::fields::Cursor;
use super::time::DAY_S;
use super::zone_rule::{self, ZoneRule};
use super::{IntervalQualifier, IntervalStyle};
use crate::pgtype::PgType;

/// Offsets are less than a day, as Arrow's and chrono's are.
pub(super) const OFFSET_SECONDS_MAX: i32 = 86_399;
/// 2100-01-01, where chrono-tz's tables of transitions end.
const TABLES_END_S: i64 = 4_102_444_800;
/// From 2011-03-27 to 2014-10-26, when Moscow's standard time was four hours east instead of three.
const MOSCOW_PLUS_FOUR_S: Range<i64> = 1_301_180_400..1_414_274_400;

/// A time zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeZone {
    /// By name.
    Named(Tz),
    /// Seconds east of Greenwich, less than a day.
    Fixed(i32),
    /// A POSIX rule with summer time.
    Rule(ZoneRule),
    /// `MSK`, the one abbreviation that is neither a fixed offset nor the clock of a zone. No session has it.
    MoscowStandard,
}

impl TimeZone {
    /// UTC, printed as `UTC`.
    pub const UTC: Self = Self::Named(Tz::UTC);

    /// Reads a zone as `SET TimeZone` takes it: a name in any case, a number of hours east (`5.5`, `-3`), POSIX's
    /// `UTC+3`, `EST5EDT,M3.2.0,M11.1.0` and `-05:30` (west, as POSIX counts), or `INTERVAL '05:30'` (east).
    ///
    /// # Errors
    ///
    /// `InvalidParameterValue` for an unknown zone.
    pub fn parse(text: &str) -> Result<Self> {
        let bad = || error!(InvalidParameterValue, "invalid value for parameter \"TimeZone\": \"{text}\"");
        let far = || bad().with_detail("UTC timezone offset is out of range.");
        let word = text.trim();
        if let Some(interval) = interval_of(word) {
            return Self::of_interval(interval, bad);
        }
        if let Ok(hours) = word.parse::<f64>() {
            let seconds = (hours * 3600.0).round();
            let within = seconds.abs() <= f64::from(OFFSET_SECONDS_MAX);
            return if within { Ok(Self::Fixed(seconds as i32)) } else { Err(far()) };
        }
        Self::named(word).or_else(|| zone_rule::parse(word)).ok_or_else(|| {
            bad().with_hint("Use a name of the tz database such as Europe/Berlin, or a number of hours.")
        })
    }

    fn of_interval(text: &str, bad: impl Fn() -> Error) -> Result<Self> {
        let interval = IntervalQualifier::NONE.read(text, IntervalStyle::Postgres).map_err(|_| bad())?;
        if interval.months != 0 {
            return Err(bad().with_detail("Cannot specify months in time zone interval."));
        }
        if interval.days != 0 {
            return Err(bad().with_detail("Cannot specify days in time zone interval."));
        }
        match i32::try_from(interval.nanoseconds / 1_000_000_000) {
            Ok(seconds) if seconds.abs() <= OFFSET_SECONDS_MAX => Ok(Self::Fixed(seconds)),
            _ => Err(bad().with_detail("UTC timezone offset is out of range.")),
        }
    }

    /// A zone as it stands beside a time: an abbreviation first, then what `SET TimeZone` takes by name.
    #[must_use]
    pub fn beside(name: &str) -> Option<Self> {
        let is_word = name.starts_with(|first: char| first.is_ascii_alphabetic());
        Self::abbreviated(name).or_else(|| Self::named(name)).or_else(|| zone_rule::parse(name).filter(|_| is_word))
    }

    /// Reads a zone as it is written in a timestamp, where `+03` counts east.
    ///
    /// # Errors
    ///
    /// As [`TimeZone::parse`].
    pub fn of_timestamp(text: &str) -> Result<Self> {
        let mut cursor = Cursor::new(text, PgType::TIMESTAMPTZ);
        cursor.zone().ok().filter(|_| cursor.rest.is_empty()).ok_or_else(|| unknown_zone(text))
    }

    /// The zone of `AT TIME ZONE`, where even a bare `+03` counts west. A name after a colon is never an abbreviation.
    ///
    /// # Errors
    ///
    /// As [`TimeZone::parse`].
    pub fn of_clock(text: &str) -> Result<Self> {
        if let Some(name) = text.strip_prefix(':') {
            return Self::parse(name);
        }
        let word = text.trim();
        let zone = Self::abbreviated(word).or_else(|| Self::named(word)).or_else(|| zone_rule::parse(word));
        zone.or_else(|| Self::parse(text).ok()).ok_or_else(|| unknown_zone(text))
    }

    /// A zone of the tz database by its name in any case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let any_case = || chrono_tz::TZ_VARIANTS.iter().find(|tz| tz.name().eq_ignore_ascii_case(name)).copied();
        name.parse().ok().or_else(any_case).map(Self::Named)
    }

    /// As `SHOW TimeZone` prints it; [`TimeZone::parse`] reads it back.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Named(tz) => tz.name().to_owned(),
            Self::Fixed(east) => format!("<{}>{}", offset_text(east), offset_text(-east)),
            Self::Rule(rule) => rule.to_string(),
            Self::MoscowStandard => "MSK".to_owned(),
        }
    }

    /// Returns a name that [`TimeZone::of_clock`] reads back. The zone `CET` has a summer time, the abbreviation has none.
    #[must_use]
    pub fn clock_name(self) -> String {
        let name = self.name();
        if Self::abbreviated(&name).is_some_and(|other| other != self) { format!(":{name}") } else { name }
    }

    /// As Arrow and DataFusion name it: `Europe/Berlin`, `+05:30`. They know no seconds of an offset, and cannot read a rule.
    #[must_use]
    pub fn arrow_name(self) -> String {
        match self {
            Self::Fixed(east) => {
                let (sign, minutes) = (if east < 0 { '-' } else { '+' }, east.abs() / 60);
                format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60)
            }
            _ => self.name(),
        }
    }

    /// The zone of [`TimeZone::arrow_name`], which counts east.
    ///
    /// # Errors
    ///
    /// As [`TimeZone::parse`].
    pub fn of_arrow_name(name: &str) -> Result<Self> {
        let fixed = || {
            let (hours, minutes) = name.strip_prefix(['+', '-'])?.split_once(':')?;
            let seconds = hours.parse::<i32>().ok()? * 3600 + minutes.parse::<i32>().ok()? * 60;
            Some(Self::Fixed(if name.starts_with('-') { -seconds } else { seconds }))
        };
        fixed().map_or_else(|| Self::parse(name), Ok)
    }

    /// Seconds east of Greenwich at `epoch_s`, seconds since the Unix epoch in UTC.
    #[must_use]
    pub fn offset_at(self, epoch_s: i64) -> i32 {
        match self {
            Self::Named(Tz::UTC) => 0,
            Self::Fixed(east) => east,
            Self::Named(tz) => look_up(tz, epoch_s).fix().local_minus_utc(),
            Self::Rule(rule) => rule.season_at(epoch_s).east_s,
            Self::MoscowStandard => 3600 * (3 + i32::from(MOSCOW_PLUS_FOUR_S.contains(&epoch_s))),
        }
    }

    /// The zone's abbreviation at `epoch_s`, such as `CET`; an offset such as `+03` if it has none.
    #[must_use]
    pub fn abbreviation_at(self, epoch_s: i64) -> String {
        match self {
            Self::Fixed(east) => offset_text(east),
            Self::Named(tz) => look_up(tz, epoch_s).to_string(),
            Self::Rule(rule) => rule.season_at(epoch_s).abbreviation().to_owned(),
            Self::MoscowStandard => self.name(),
        }
    }

    /// Seconds since the Unix epoch of a local wall-clock second. A time that occurs twice is the earlier one in
    /// standard terms as PostgreSQL takes it (the later instant); one that is skipped is read with the offset before the gap.
    #[must_use]
    pub fn epoch_of_local(self, local_s: i64) -> i64 {
        let offset = self.offsets_of_local(local_s).latest();
        local_s.saturating_sub(offset.unwrap_or_else(|| self.offset_at(local_s.saturating_sub(DAY_S))).into())
    }

    /// Returns the offsets under which the clock shows `local_s`: none in a gap, two in an hour that is repeated.
    #[must_use]
    pub fn offsets_of_local(self, local_s: i64) -> MappedLocalTime<i32> {
        // The offset a day before and a day after bound every transition between them.
        let (before, after) =
            (self.offset_at(local_s.saturating_sub(DAY_S)), self.offset_at(local_s.saturating_add(DAY_S)));
        if before == after {
            return MappedLocalTime::Single(before);
        }
        let fits = |offset: i32| self.offset_at(local_s.saturating_sub(offset.into())) == offset;
        match (fits(before), fits(after)) {
            (true, true) => MappedLocalTime::Ambiguous(before, after),
            (true, false) => MappedLocalTime::Single(before),
            (false, true) => MappedLocalTime::Single(after),
            (false, false) => MappedLocalTime::None,
        }
    }
}

impl FromStr for TimeZone {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::parse(text)
    }
}

/// A zone's offset at some time: it remembers its zone, so that chrono can count on with a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZoneOffset {
    zone: TimeZone,
    offset: FixedOffset,
}

impl Offset for ZoneOffset {
    fn fix(&self) -> FixedOffset {
        self.offset
    }
}

impl fmt::Display for ZoneOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.offset.fmt(f)
    }
}

impl TimeZone {
    fn offset(self, seconds_east: i32) -> ZoneOffset {
        let utc = FixedOffset::east_opt(0).expect("no offset is an offset");
        ZoneOffset { zone: self, offset: FixedOffset::east_opt(seconds_east).unwrap_or(utc) }
    }
}

impl chrono::TimeZone for TimeZone {
    type Offset = ZoneOffset;

    fn from_offset(offset: &ZoneOffset) -> Self {
        offset.zone
    }

    fn offset_from_local_date(&self, local: &NaiveDate) -> MappedLocalTime<ZoneOffset> {
        self.offset_from_local_datetime(&local.and_time(chrono::NaiveTime::MIN))
    }

    fn offset_from_local_datetime(&self, local: &NaiveDateTime) -> MappedLocalTime<ZoneOffset> {
        self.offsets_of_local(local.and_utc().timestamp()).map(|east| self.offset(east))
    }

    fn offset_from_utc_date(&self, utc: &NaiveDate) -> ZoneOffset {
        self.offset_from_utc_datetime(&utc.and_time(chrono::NaiveTime::MIN))
    }

    fn offset_from_utc_datetime(&self, utc: &NaiveDateTime) -> ZoneOffset {
        self.offset(self.offset_at(utc.and_utc().timestamp()))
    }
}

fn unknown_zone(name: &str) -> Error {
    error!(InvalidParameterValue, "time zone \"{name}\" not recognized")
}

/// Looks an offset up in the tz database. Beyond its tables, the last rules stay in force.
fn look_up(tz: Tz, mut epoch_s: i64) -> TzOffset {
    if epoch_s >= TABLES_END_S {
        // All lasting rules name days from March on, so any year whose March begins on the same weekday will do.
        let march = |year| Date::first_of_month(year, 3).days;
        let own_march = march(Date::from_days(epoch_s / DAY_S).year);
        let days_back = (2088..2100).map(|year| own_march - march(year)).find(|days| days % 7 == 0);
        epoch_s -= days_back.unwrap_or(0) * DAY_S;
    }
    // chrono's years begin later than ours.
    let at = DateTime::from_timestamp(epoch_s.max(-8_000_000_000_000), 0).unwrap_or_default();
    tz.offset_from_utc_datetime(&at.naive_utc())
}

/// `+03`, `-05:30`.
pub(super) fn offset_text(seconds: i32) -> String {
    let (sign, seconds) = if seconds < 0 { ('-', -seconds) } else { ('+', seconds) };
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (h, 0, 0) => format!("{sign}{h:02}"),
        (h, m, 0) => format!("{sign}{h:02}:{m:02}"),
        (h, m, s) => format!("{sign}{h:02}:{m:02}:{s:02}"),
    }
}

/// The text of `INTERVAL '…'`.
fn interval_of(text: &str) -> Option<&str> {
    let (word, rest) = text.split_at_checked(8)?;
    let rest = rest.trim();
    word.eq_ignore_ascii_case("interval").then(|| rest.strip_prefix('\'')?.strip_suffix('\'')).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What PostgreSQL 15 takes each for, in seconds east; None where it refuses.
    #[test]
    fn zones_are_read_as_postgresql_reads_them() {
        let cases = [
            ("3", Some(10_800)),
            ("+03", Some(10_800)),
            ("-3", Some(-10_800)),
            ("5.5", Some(19_800)),
            ("-05:30", Some(19_800)),
            ("+05:30", Some(-19_800)),
            ("05:30", Some(-19_800)),
            ("UTC+3", Some(-10_800)),
            ("FOO3", Some(-10_800)),
            ("IST-5:30", Some(19_800)),
            ("<+03>-03", Some(10_800)),
            ("INTERVAL '05:30'", Some(19_800)),
            ("interval '-3:30'", Some(-12_600)),
            ("europe/berlin", Some(3600)),
            ("EST5EDT", Some(-18_000)),
            ("INTERVAL '1 day'", None),
            ("INTERVAL '1 month'", None),
            ("200", None),
            ("FOO", None),
            ("PST", None),
            ("z", None),
            ("default", None),
            ("", None),
        ];
        for (text, offset) in cases {
            let read = TimeZone::parse(text).ok().map(|zone| zone.offset_at(0));
            assert_eq!(read, offset, "{text}");
        }
    }

    #[test]
    fn names_are_read_back() {
        for text in
            ["Europe/Berlin", "5.5", "-3", "0", "UTC", "AAA3BBB1:30,J60/-1,300/26:30", "CET-1CEST,M3.5.0,M10.5.0/3"]
        {
            let zone = TimeZone::parse(text).unwrap();
            assert_eq!(TimeZone::parse(&zone.name()), Ok(zone));
            assert_eq!(TimeZone::of_arrow_name(&zone.arrow_name()), Ok(zone));
        }
        assert_eq!(TimeZone::Fixed(19_800).name(), "<+05:30>-05:30");
        assert_eq!(TimeZone::Fixed(-19_800).arrow_name(), "-05:30");
    }

    #[test]
    fn a_moment_counts_on_in_its_zone() {
        let berlin = TimeZone::parse("Europe/Berlin").unwrap();
        let winter = berlin.with_ymd_and_hms(2024, 3, 30, 12, 0, 0).unwrap();
        let summer = winter + chrono::Duration::days(1);
        assert_eq!(summer.naive_local().to_string(), "2024-03-31 13:00:00");
    }
}
