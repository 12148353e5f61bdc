//! Time zones as `SET TimeZone` accepts them: names from the tz database, fixed offsets and POSIX rules.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use chrono::{FixedOffset, MappedLocalTime, NaiveDate, NaiveDateTime, Offset};
use model::{Error, Result, error};

use super::datetime_fields::DateTimeParser;
use super::time::DAY_S;
use super::tzdata::NamedZone;
use super::zone_rule::{self, ZoneRule};
use super::{IntervalQualifier, IntervalStyle};
use crate::pgtype::PgType;

/// The maximum UTC offset in seconds. Arrow and chrono require offsets of less than a day.
pub(super) const OFFSET_SECONDS_MAX: i32 = 86_399;

/// The period from 2011-03-27 to 2014-10-26, when Moscow standard time was UTC+4 instead of UTC+3.
const MOSCOW_PLUS_FOUR_S: Range<i64> = 1_301_180_400..1_414_274_400;

/// A time zone, which maps instants to offsets from UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeZone {
    /// A zone from the tz database.
    Named(NamedZone),
    /// A fixed offset in seconds east of UTC, less than a day.
    Fixed(i32),
    /// A POSIX rule with daylight saving time.
    Rule(ZoneRule),
    /// The abbreviation `MSK`: UTC+3, but UTC+4 from 2011 to 2014. It has its own variant because no fixed offset or
    /// named zone matches it. It is never a session's time zone.
    MoscowStandard,
}

impl TimeZone {
    /// UTC, printed as `UTC`.
    pub const UTC: Self = Self::Named(NamedZone::UTC);

    /// Parses a time zone as `SET TimeZone` does. The text is one of:
    ///
    /// - a name from the tz database, in any case;
    /// - a number of hours east of UTC, such as `5.5` or `-3`;
    /// - a POSIX zone such as `UTC+3`, `EST5EDT,M3.2.0,M11.1.0` or `-05:30`, whose offsets count west of UTC;
    /// - an interval east of UTC, such as `INTERVAL '05:30'`.
    ///
    /// # Errors
    ///
    /// `InvalidParameterValue` for an unknown zone.
    pub fn parse(text: &str) -> Result<Self> {
        let bad = || error!(InvalidParameterValue, "invalid value for parameter \"TimeZone\": \"{text}\"");
        let far = || bad().with_detail("UTC timezone offset is out of range.");
        let word = text.trim();
        if let Some(interval) = interval_text(word) {
            return Self::from_interval(interval, bad);
        }
        if let Ok(hours) = word.parse::<f64>() {
            let seconds = (hours * 3600.0).round();
            let within = seconds.abs() <= f64::from(OFFSET_SECONDS_MAX);
            return if within { Ok(Self::Fixed(seconds as i32)) } else { Err(far()) };
        }
        Self::from_name(word)
            .or_else(|| zone_rule::parse(word))
            .ok_or_else(|| bad().with_hint("Use a time zone name such as Europe/Berlin, or an offset in hours."))
    }

    fn from_interval(text: &str, bad: impl Fn() -> Error) -> Result<Self> {
        let interval = IntervalQualifier::NONE.parse(text, IntervalStyle::Postgres).map_err(|_| bad())?;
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

    /// Looks up a zone name that appears in a timestamp. Abbreviations take precedence over the names that `SET
    /// TimeZone` accepts.
    #[must_use]
    pub fn from_abbreviation_or_name(name: &str) -> Option<Self> {
        let is_word = name.starts_with(|first: char| first.is_ascii_alphabetic());
        Self::from_abbreviation(name)
            .or_else(|| Self::from_name(name))
            .or_else(|| zone_rule::parse(name).filter(|_| is_word))
    }

    /// Parses a zone as it is written in a timestamp, where `+03` is east of UTC.
    ///
    /// # Errors
    ///
    /// The same as for [`TimeZone::parse`].
    pub fn parse_timestamp_zone(text: &str) -> Result<Self> {
        let mut cursor = DateTimeParser::new(text, PgType::TIMESTAMPTZ);
        cursor.zone().ok().filter(|_| cursor.rest.is_empty()).ok_or_else(|| unknown_zone(text))
    }

    /// Parses the zone of `AT TIME ZONE`. Offsets have POSIX signs, so `+03` is three hours west of UTC. A leading
    /// colon, as in `:CET`, selects the zone from the tz database instead of the abbreviation with the same name.
    ///
    /// # Errors
    ///
    /// The same as for [`TimeZone::parse`].
    pub fn parse_at_time_zone(text: &str) -> Result<Self> {
        if let Some(name) = text.strip_prefix(':') {
            return Self::parse(name);
        }
        let word = text.trim();
        let zone = Self::from_abbreviation(word).or_else(|| Self::from_name(word)).or_else(|| zone_rule::parse(word));
        zone.or_else(|| Self::parse(text).ok()).ok_or_else(|| unknown_zone(text))
    }

    /// Looks up a zone in the tz database by name, ignoring case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        NamedZone::find(name).map(Self::Named)
    }

    /// Returns the name that `SHOW TimeZone` prints. [`TimeZone::parse`] accepts it.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Named(tz) => tz.name().to_owned(),
            Self::Fixed(east) => format!("<{}>{}", offset_text(east), offset_text(-east)),
            Self::Rule(rule) => rule.to_string(),
            Self::MoscowStandard => "MSK".to_owned(),
        }
    }

    /// Returns a name that [`TimeZone::parse_at_time_zone`] parses back to this zone. A name that is also an
    /// abbreviation gets a leading colon, because the two differ: the zone `CET` has daylight saving time, but the
    /// abbreviation does not.
    #[must_use]
    pub fn at_time_zone_name(self) -> String {
        let name = self.name();
        if Self::from_abbreviation(&name).is_some_and(|other| other != self) { format!(":{name}") } else { name }
    }

    /// Returns the zone's name for Arrow and DataFusion, such as `Europe/Berlin` or `+05:30`. They do not support
    /// seconds in an offset, and cannot parse a POSIX rule.
    #[must_use]
    pub fn arrow_name(self) -> String {
        match self {
            Self::Fixed(east) => {
                let sign = if east < 0 { '-' } else { '+' };
                let minutes = east.abs() / 60;
                format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60)
            }
            _ => self.name(),
        }
    }

    /// Parses a name returned by [`TimeZone::arrow_name`], in which offsets are east of UTC.
    ///
    /// # Errors
    ///
    /// The same as for [`TimeZone::parse`].
    pub fn from_arrow_name(name: &str) -> Result<Self> {
        let fixed = || {
            let (hours, minutes) = name.strip_prefix(['+', '-'])?.split_once(':')?;
            let seconds = hours.parse::<i32>().ok()? * 3600 + minutes.parse::<i32>().ok()? * 60;
            Some(Self::Fixed(if name.starts_with('-') { -seconds } else { seconds }))
        };
        fixed().map_or_else(|| Self::parse(name), Ok)
    }

    /// Returns the offset in seconds east of UTC at `epoch_s`, which is in seconds since the Unix epoch.
    #[must_use]
    pub fn offset_at(self, epoch_s: i64) -> i32 {
        match self {
            Self::Fixed(east) => east,
            Self::Named(zone) => zone.period_at(epoch_s).map_or(0, |period| period.ut_offset()),
            Self::Rule(rule) => rule.period_at(epoch_s).east_s,
            Self::MoscowStandard => 3600 * (3 + i32::from(MOSCOW_PLUS_FOUR_S.contains(&epoch_s))),
        }
    }

    /// Returns the instant and the new offset of at least all clock changes from `since_s` on. A yearly change is
    /// listed once, and its instant is right only up to whole days.
    #[must_use]
    pub fn list_changes(self, since_s: i64) -> Vec<(i64, i32)> {
        match self {
            Self::Fixed(_) => Vec::new(),
            Self::Named(zone) => zone.list_changes(since_s),
            Self::Rule(rule) => rule.list_changes().into(),
            Self::MoscowStandard => {
                [MOSCOW_PLUS_FOUR_S.start, MOSCOW_PLUS_FOUR_S.end].map(|at| (at, self.offset_at(at))).into()
            }
        }
    }

    /// Returns the zone's abbreviation at `epoch_s`, such as `CET`, or an offset such as `+03` if it has none.
    #[must_use]
    pub fn abbreviation_at(self, epoch_s: i64) -> String {
        match self {
            Self::Fixed(east) => offset_text(east),
            Self::Named(zone) => {
                zone.period_at(epoch_s).map_or("UTC", |period| period.time_zone_designation()).to_owned()
            }
            Self::Rule(rule) => rule.period_at(epoch_s).abbreviation().to_owned(),
            Self::MoscowStandard => self.name(),
        }
    }

    /// Converts a local time in seconds to seconds since the Unix epoch. As in PostgreSQL, a time that occurs twice
    /// means the later instant, and a skipped time uses the offset from before the gap.
    #[must_use]
    pub fn local_to_epoch(self, local_s: i64) -> i64 {
        let offset = self.local_offsets(local_s).latest();
        // An abbreviation already has its new meaning in the gap.
        let outside_gap = local_s.saturating_add(if self == Self::MoscowStandard { DAY_S } else { -DAY_S });
        local_s.saturating_sub(offset.unwrap_or_else(|| self.offset_at(outside_gap)).into())
    }

    /// Returns the UTC offsets that can apply to the wall-clock time `local_s`. Usually there is one. A time that a
    /// clock change skips has none, and a time that it repeats has two.
    #[must_use]
    pub fn local_offsets(self, local_s: i64) -> MappedLocalTime<i32> {
        // The offsets one day before and one day after are the only candidates.
        let before = self.offset_at(local_s.saturating_sub(DAY_S));
        let after = self.offset_at(local_s.saturating_add(DAY_S));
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

/// The offset of a zone at some instant. It includes the zone, so that chrono can continue to calculate in that zone.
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
        let utc = FixedOffset::east_opt(0).expect("zero is a valid UTC offset");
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
        self.local_offsets(local.and_utc().timestamp()).map(|east| self.offset(east))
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

/// Formats an offset such as `+03` or `-05:30`.
pub(super) fn offset_text(seconds: i32) -> String {
    let (sign, seconds) = if seconds < 0 { ('-', -seconds) } else { ('+', seconds) };
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (h, 0, 0) => format!("{sign}{h:02}"),
        (h, m, 0) => format!("{sign}{h:02}:{m:02}"),
        (h, m, s) => format!("{sign}{h:02}:{m:02}:{s:02}"),
    }
}

/// Returns the quoted text in `INTERVAL '…'`, or `None` for any other input.
fn interval_text(text: &str) -> Option<&str> {
    let (word, rest) = text.split_at_checked(8)?;
    let rest = rest.trim();
    word.eq_ignore_ascii_case("interval").then(|| rest.strip_prefix('\'')?.strip_suffix('\'')).flatten()
}

#[cfg(test)]
mod tests {
    use chrono::TimeZone as _;

    use super::*;

    /// Each case has the offset in seconds east that PostgreSQL 15 uses, or `None` if it rejects the zone.
    #[test]
    fn zone_parsing_matches_postgresql() {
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
    fn names_round_trip() {
        for text in
            ["Europe/Berlin", "5.5", "-3", "0", "UTC", "AAA3BBB1:30,J60/-1,300/26:30", "CET-1CEST,M3.5.0,M10.5.0/3"]
        {
            let zone = TimeZone::parse(text).unwrap();
            assert_eq!(TimeZone::parse(&zone.name()), Ok(zone));
            assert_eq!(TimeZone::from_arrow_name(&zone.arrow_name()), Ok(zone));
        }
        assert_eq!(TimeZone::Fixed(19_800).name(), "<+05:30>-05:30");
        assert_eq!(TimeZone::Fixed(-19_800).arrow_name(), "-05:30");
    }

    #[test]
    fn datetime_arithmetic_keeps_zone() {
        let berlin = TimeZone::parse("Europe/Berlin").unwrap();
        let winter = berlin.with_ymd_and_hms(2024, 3, 30, 12, 0, 0).unwrap();
        let summer = winter + chrono::Duration::days(1);
        assert_eq!(summer.naive_local().to_string(), "2024-03-31 13:00:00");
    }
}
