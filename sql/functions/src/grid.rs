//! Computes where the windows of an INTERVAL clause start and end.
//!
//! Windows start at the numbered points of a grid, which are one SLIDING step apart. For units up to the hour, points
//! are counted in ticks from the epoch in UTC. Days, weeks, months and years are counted in the local time of the
//! session's time zone: a point is the first instant at which the local clock shows that time or a later one.
//!
//! Points therefore ascend across daylight saving changes, and windows leave no gaps. A local time that is skipped maps
//! to the end of the gap, and one that occurs twice maps to its first occurrence. A day that a zone skipped entirely
//! (Samoa, 2011-12-30) has no window.
//!
//! The unit of the width determines how to count: `INTERVAL(1d) SLIDING(6h)` counts its hours in local time, while
//! `INTERVAL(48h) SLIDING(1d)` uses days of 24 hours. Start reading at [`IntervalWindows::parse`].

use chrono::{DateTime, Datelike, Months, NaiveDate, NaiveDateTime, TimeDelta, TimeZone as _};
use datafusion::arrow::datatypes::TimeUnit;
use model::{Result, TimeRange, aggregate, error, fail};

use syntax::parser::markers::{Duration, Unit};
use syntax::pgvalue::{TimeZone, unit_nanos};

/// The maximum number of INTERVAL windows that one row may belong to.
pub const WINDOWS_PER_ROW_MAX: usize = 10_000;
/// The maximum number of COUNT_WINDOW windows that one row may belong to.
pub const COUNT_WINDOWS_PER_ROW_MAX: usize = 1_000;

/// The maximum number of window start times listed for an aggregation that is pushed down to storage. A list is needed
/// for windows of varying length, such as months or local days.
const GRID_MAX: usize = 10_000;

const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;

/// The width, SLIDING step and offset of INTERVAL windows. Window number `n` starts at `offset + n * sliding`. The
/// variant determines the unit of these numbers.
#[derive(Clone, Debug)]
enum Grid {
    /// Windows of a fixed length, such as `INTERVAL(1h)`, counted from the Unix epoch. The fields are in the unit of
    /// the timestamps (ms, µs or ns).
    Ticks { width: i64, sliding: i64, offset: i64 },
    /// Windows of days or weeks, which follow the local clock. The fields are in nanoseconds of local time, and windows
    /// are counted from local midnight on 1970-01-01.
    Wall { width: i128, sliding: i128, offset: i128 },
    /// Windows of months or years, counted from January 1900. `width`, `sliding` and `offset` are in months. Each
    /// window starts `after` nanoseconds of local time into its first month.
    Months { width: i64, sliding: i64, offset: i64, after: i128 },
    /// Windows that last `months` calendar months but advance by a shorter unit, such as a day. `sliding` and `offset`
    /// are in nanoseconds of local time.
    SlidingMonths { months: u32, sliding: i128, offset: i128 },
}

/// The windows defined by `INTERVAL(width, offset) SLIDING(sliding)` for one time zone and timestamp precision.
#[derive(Clone, Debug)]
pub struct IntervalWindows {
    grid: Grid,
    zone: TimeZone,
    /// The length of the timestamps' unit (a tick) in nanoseconds: 1,000,000 for millisecond precision.
    tick: i64,
}

impl IntervalWindows {
    /// Parses the durations of `INTERVAL(width, offset) SLIDING(sliding)`, each a text such as `10s`. `offset` and
    /// `sliding` are empty if they were omitted. `unit` is the precision of the timestamps.
    ///
    /// # Errors
    ///
    /// 22023 if the durations are incompatible, are not multiples of `unit`, or are too long.
    pub fn parse(width: &str, offset: &str, sliding: &str, zone: &str, unit: TimeUnit) -> Result<Self> {
        let tick = unit_nanos(unit);
        let zone = zone.parse().map_err(|_| error!(InvalidParameterValue, "time zone {zone:?} is not recognized"))?;
        let width = parse_length(width)?;
        let sliding = if sliding.is_empty() { width } else { parse_length(sliding)? };
        let offset = if offset.is_empty() { Duration { count: 0, unit: width.unit } } else { parse_length(offset)? };
        let grid = match width.unit {
            Unit::Month | Unit::Year if sliding.months().is_none() => sliding_month_grid(width, offset, sliding, tick)?,
            Unit::Month | Unit::Year => month_grid(width, offset, sliding, tick)?,
            Unit::Day | Unit::Week => {
                let [width, offset, sliding] = [
                    duration_to_nanos(width, tick)?,
                    duration_to_nanos(offset, tick)?,
                    duration_to_nanos(sliding, tick)?,
                ];
                check_lengths(width, offset, sliding)?;
                Grid::Wall { width, sliding, offset }
            }
            _ => {
                let [width, offset, sliding] = [
                    duration_to_ticks(width, tick)?,
                    duration_to_ticks(offset, tick)?,
                    duration_to_ticks(sliding, tick)?,
                ];
                check_lengths(width.into(), offset.into(), sliding.into())?;
                Grid::Ticks { width, sliding, offset }
            }
        };
        Ok(Self { grid, zone, tick })
    }

    /// Shifts all windows so that one of them starts at the timestamp `tick`.
    ///
    /// # Errors
    ///
    /// 22023 if monthly windows would start on a day that not every month has. 22008 if `tick` is outside the
    /// calendar's range.
    pub fn align_to(mut self, tick: i64) -> Result<Self> {
        let wall = self.to_local_time(tick).and_then(nanos_to_datetime).ok_or_else(out_of_range)?;
        self.grid = match self.grid {
            Grid::Ticks { width, sliding, .. } => Grid::Ticks { width, sliding, offset: tick.rem_euclid(sliding) },
            Grid::Wall { width, sliding, .. } => {
                Grid::Wall { width, sliding, offset: datetime_to_nanos(wall).rem_euclid(sliding) }
            }
            Grid::SlidingMonths { months, sliding, .. } => {
                Grid::SlidingMonths { months, sliding, offset: datetime_to_nanos(wall).rem_euclid(sliding) }
            }
            Grid::Months { width, sliding, .. } => {
                if wall.day() > 28 {
                    fail!(
                        InvalidParameterValue,
                        "windows or steps measured in months or years cannot start after day 28 of a month"
                    );
                }
                let after = i128::from(wall.day0()) * DAY + datetime_to_nanos(wall).rem_euclid(DAY);
                Grid::Months { width, sliding, offset: months_since_1900(wall).rem_euclid(sliding), after }
            }
        };
        Ok(self)
    }

    /// Converts the timestamp `tick` to the local time of the windows' time zone, in nanoseconds since local midnight
    /// on 1970-01-01. Returns `None` if it is out of range.
    fn to_local_time(&self, tick: i64) -> Option<i128> {
        let per_second = 1_000_000_000 / self.tick;
        let below = u32::try_from(tick.rem_euclid(per_second) * self.tick).ok()?;
        let instant = DateTime::from_timestamp(tick.div_euclid(per_second), below)?;
        Some(datetime_to_nanos(instant.with_timezone(&self.zone).naive_local()))
    }

    /// Converts the local time `wall`, in nanoseconds since 1970-01-01, to a timestamp. If a clock change repeats or
    /// skips that time, returns the first instant at which the clock shows it or a later time. Returns `None` if it is
    /// out of range.
    fn first_tick_at(&self, wall: i128) -> Option<i64> {
        let instant = first_instant(self.zone, nanos_to_datetime(wall)?)?;
        let nanos = i128::from(instant.timestamp()) * SECOND + i128::from(instant.timestamp_subsec_nanos());
        i64::try_from(nanos.div_euclid(self.tick.into())).ok()
    }

    /// Returns the start timestamp of window number `at`, or its exclusive end if `end` is true. Consecutive numbers
    /// are one SLIDING step apart. Returns `None` if the time is out of range.
    fn grid_point(&self, at: i64, end: bool) -> Option<i64> {
        match self.grid {
            Grid::Ticks { width, sliding, offset } => {
                let start = sliding.checked_mul(at)?.checked_add(offset)?;
                if end { start.checked_add(width) } else { Some(start) }
            }
            Grid::Wall { width, sliding, offset } => {
                let start = sliding.checked_mul(at.into())?.checked_add(offset)?;
                self.first_tick_at(if end { start.checked_add(width)? } else { start })
            }
            Grid::SlidingMonths { months, sliding, offset } => {
                let start = nanos_to_datetime(sliding.checked_mul(at.into())?.checked_add(offset)?)?;
                self.first_tick_at(datetime_to_nanos(if end {
                    start.checked_add_months(Months::new(months))?
                } else {
                    start
                }))
            }
            Grid::Months { width, sliding, offset, after } => {
                let month = sliding.checked_mul(at)?.checked_add(offset)?;
                let month = if end { month.checked_add(width)? } else { month };
                let year = i32::try_from(1900 + month.div_euclid(12)).ok()?;
                let first = NaiveDate::from_ymd_opt(year, u32::try_from(month.rem_euclid(12)).ok()? + 1, 1)?;
                self.first_tick_at(datetime_to_nanos(first.and_hms_opt(0, 0, 0)?).checked_add(after)?)
            }
        }
    }

    /// Returns the sequence number of the latest window that starts at or before the timestamp `tick`, or `None` if the
    /// time is out of range. `grid_point` converts the number back to a time.
    fn grid_index(&self, tick: i64) -> Option<i64> {
        let near = match self.grid {
            Grid::Ticks { sliding, offset, .. } => return Some(tick.checked_sub(offset)?.div_euclid(sliding)),
            Grid::Wall { sliding, offset, .. } | Grid::SlidingMonths { sliding, offset, .. } => {
                i64::try_from((self.to_local_time(tick)? - offset).div_euclid(sliding)).ok()?
            }
            Grid::Months { sliding, offset, after, .. } => {
                let month = months_since_1900(nanos_to_datetime(self.to_local_time(tick)? - after)?);
                (month - offset).div_euclid(sliding)
            }
        };
        // The clock may have been set back or forward between the grid point and `tick`.
        let mut at = near;
        while self.grid_point(at, false)? > tick {
            at = at.checked_sub(1)?;
        }
        while self.grid_point(at.checked_add(1)?, false)? <= tick {
            at += 1;
        }
        Some(at)
    }

    /// Rounds the timestamp `tick` down to the start of a window. Returns `None` if the time is outside the calendar's
    /// range.
    #[must_use]
    pub fn floor(&self, tick: i64) -> Option<i64> {
        self.grid_point(self.grid_index(tick)?, false)
    }

    /// Returns the exclusive end timestamp of the window that starts at `start`, or `None` if it is out of range.
    #[must_use]
    pub fn end(&self, start: i64) -> Option<i64> {
        self.grid_point(self.grid_index(start)?, true)
    }

    /// Returns the start of the window that follows the one starting at `start`.
    #[must_use]
    pub fn next(&self, start: i64) -> Option<i64> {
        let mut at = self.grid_index(start)?;
        loop {
            // A clock change can map several grid points to the same tick. They count as one.
            at = at.checked_add(1)?;
            let next = self.grid_point(at, false)?;
            if next > start {
                return Some(next);
            }
        }
    }

    /// Returns the time between consecutive window starts, in the unit of the timestamps. Returns `None` for windows of
    /// days or longer units, where it can vary with the calendar.
    #[must_use]
    pub fn fixed_step(&self) -> Option<i64> {
        match self.grid {
            Grid::Ticks { sliding, .. } => Some(sliding),
            _ => None,
        }
    }

    /// Describes the windows that cover `range` for an aggregation pushed down to storage: as a fixed step or, if their
    /// length varies, as a list of start times. Returns `None` if windows overlap, or if the list would have more than
    /// [`GRID_MAX`] entries.
    #[must_use]
    pub fn storage_windows(&self, range: TimeRange) -> Option<aggregate::Windows> {
        let fixed = |step: i64, offset: i64| aggregate::Windows::Fixed { step, offset: offset.rem_euclid(step) };
        match self.grid {
            Grid::Ticks { width, sliding, offset } => return (width == sliding).then(|| fixed(sliding, offset)),
            // All days in UTC have the same length.
            Grid::Wall { width, sliding, offset } if width == sliding && self.zone == TimeZone::UTC => {
                let ticks = |nanos: i128| i64::try_from(nanos / i128::from(self.tick)).ok();
                return Some(fixed(ticks(sliding)?, ticks(offset)?));
            }
            Grid::SlidingMonths { .. } => return None,
            Grid::Wall { width, sliding, .. } if width != sliding => return None,
            Grid::Months { width, sliding, .. } if width != sliding => return None,
            _ => {}
        }
        Some(aggregate::Windows::Starts(self.starts(range)?.into()))
    }

    /// Returns the starts of the windows that cover `range`, or `None` if there are more than [`GRID_MAX`].
    #[must_use]
    pub fn starts(&self, range: TimeRange) -> Option<Vec<i64>> {
        let mut start = self.floor(range.min)?;
        let mut starts = Vec::new();
        while start <= range.max {
            if starts.len() == GRID_MAX {
                return None;
            }
            starts.push(start);
            start = self.next(start)?;
        }
        Some(starts)
    }

    /// Returns the sequence number of the earliest of the overlapping windows that contain the timestamp `tick`.
    /// `latest` is the number of the latest one, from `grid_index`. Returns `None` if a time is out of range.
    fn earliest_index(&self, tick: i64, latest: i64) -> Option<i64> {
        match self.grid {
            Grid::Ticks { width, sliding, .. } => {
                let back = (width - (tick.checked_sub(self.grid_point(latest, false)?)?) - 1).div_euclid(sliding);
                latest.checked_sub(back)
            }
            Grid::SlidingMonths { months, sliding, .. } => {
                let max_back = i64::try_from((i128::from(months) * 31 + 1) * DAY / sliding).ok()?;
                (latest.checked_sub(max_back)?..=latest).find(|at| self.grid_point(*at, true) > Some(tick))
            }
            Grid::Wall { width, sliding, .. } if width == sliding => Some(latest),
            Grid::Months { width, sliding, .. } if width == sliding => Some(latest),
            _ => {
                let mut at = latest;
                for _ in 0..WINDOWS_PER_ROW_MAX {
                    let before = at.checked_sub(1)?;
                    if self.grid_point(before, true)? <= tick {
                        break;
                    }
                    at = before;
                }
                Some(at)
            }
        }
    }

    /// Returns the start of the earliest window that contains the timestamp `tick`, or `None` if it is out of range.
    /// With SLIDING, several windows can contain it.
    #[must_use]
    pub fn earliest_start(&self, tick: i64) -> Option<i64> {
        let latest = self.grid_index(tick)?;
        self.grid_point(self.earliest_index(tick, latest)?, false)
    }

    /// Appends to `starts` the start time of each window that contains the timestamp `tick`, in ascending order.
    ///
    /// # Errors
    ///
    /// 53400 if there are more than [`WINDOWS_PER_ROW_MAX`] windows. 22008 if a window is outside the calendar's range.
    pub fn starts_containing(&self, tick: i64, starts: &mut Vec<i64>) -> Result<()> {
        let latest = self.grid_index(tick).ok_or_else(out_of_range)?;
        let earliest = self.earliest_index(tick, latest).ok_or_else(out_of_range)?;
        if latest - earliest >= WINDOWS_PER_ROW_MAX as i64 {
            return Err(too_many_windows());
        }
        let before = starts.len();
        // Such windows do not end in strictly ascending order: those starting on January 29 to 31 all end on
        // February 28.
        let has_ended =
            |at: &i64| matches!(self.grid, Grid::SlidingMonths { .. }) && self.grid_point(*at, true) <= Some(tick);
        for at in (earliest..=latest).filter(|at| !has_ended(at)) {
            let start = self.grid_point(at, false).ok_or_else(out_of_range)?;
            if starts.len() == before || starts.last() != Some(&start) {
                starts.push(start);
            }
        }
        Ok(())
    }
}

/// Returns the first instant at which the clock of `zone` shows `wall` or a later time.
fn first_instant(zone: TimeZone, wall: NaiveDateTime) -> Option<DateTime<TimeZone>> {
    if let Some(instant) = zone.from_local_datetime(&wall).earliest() {
        return Some(instant);
    }
    // `wall` lies in a gap: the clock jumped over it, starting less than two days earlier.
    let mut back = TimeDelta::minutes(15);
    let before = loop {
        if let Some(before) = zone.from_local_datetime(&wall.checked_sub_signed(back)?).latest() {
            break before;
        }
        back = back.checked_mul(2).filter(|back| *back < TimeDelta::days(4))?;
    };
    let mut early = before.timestamp();
    let mut late = before.timestamp() + back.num_seconds();
    while late - early > 1 {
        let middle = early.midpoint(late);
        if zone.timestamp_opt(middle, 0).single()?.naive_local() < wall {
            early = middle;
        } else {
            late = middle;
        }
    }
    zone.timestamp_opt(late, 0).single()
}

fn out_of_range() -> model::Error {
    error!(DatetimeFieldOverflow, "cannot compute time window: its bounds are outside the timestamp range")
}

/// Returns the number of months since 1900-01.
fn months_since_1900(wall: NaiveDateTime) -> i64 {
    i64::from(wall.year() - 1900) * 12 + i64::from(wall.month0())
}

fn datetime_to_nanos(wall: NaiveDateTime) -> i128 {
    let wall = wall.and_utc();
    i128::from(wall.timestamp()) * SECOND + i128::from(wall.timestamp_subsec_nanos())
}

fn nanos_to_datetime(nanos: i128) -> Option<NaiveDateTime> {
    let below = u32::try_from(nanos.rem_euclid(SECOND)).ok()?;
    Some(DateTime::from_timestamp(i64::try_from(nanos.div_euclid(SECOND)).ok()?, below)?.naive_utc())
}

fn parse_length(text: &str) -> Result<Duration> {
    Duration::parse(text).ok_or_else(|| error!(InvalidParameterValue, "invalid duration: {text}"))
}

/// Converts a duration to nanoseconds. Fails unless it is a multiple of `tick`, the timestamp precision in nanoseconds.
fn duration_to_nanos(length: Duration, tick: i64) -> Result<i128> {
    let wrong = || error!(InvalidParameterValue, "duration {length} is not a multiple of the timestamp precision");
    let unit = if length.unit == Unit::Tick { tick } else { length.unit.nanos().ok_or_else(wrong)? };
    let nanos = i128::from(length.count) * i128::from(unit);
    if nanos % i128::from(tick) == 0 { Ok(nanos) } else { Err(wrong()) }
}

/// Parses a duration such as `10s` and returns its length in `unit`: 10,000 for milliseconds.
///
/// # Errors
///
/// 22023 if the duration is not a multiple of `unit`.
pub fn parse_duration_ticks(length: &str, unit: TimeUnit) -> Result<i64> {
    duration_to_ticks(parse_length(length)?, unit_nanos(unit))
}

fn duration_to_ticks(length: Duration, tick: i64) -> Result<i64> {
    i64::try_from(duration_to_nanos(length, tick)? / i128::from(tick))
        .map_err(|_| error!(InvalidParameterValue, "duration {length} is too long"))
}

fn month_grid(width: Duration, offset: Duration, sliding: Duration, tick: i64) -> Result<Grid> {
    let count = |length: Duration| {
        let months = length.months().filter(|months| months.abs() <= 12 * 10_000);
        months.ok_or_else(|| {
            error!(InvalidParameterValue, "duration {length} cannot be used for a window measured in months or years")
        })
    };
    let width = count(width)?;
    let sliding = count(sliding)?;
    let (offset, after) = match offset.months() {
        Some(_) => (count(offset)?, 0),
        None => (0, duration_to_nanos(offset, tick)?),
    };
    check_lengths(width.into(), offset.into(), sliding.into())?;
    // A month has at least 28 days, so a longer offset could fall into the previous window.
    check_lengths(i128::from(width) * 28 * DAY, after, 1)?;
    Ok(Grid::Months { width, sliding, offset, after })
}

fn sliding_month_grid(width: Duration, offset: Duration, sliding: Duration, tick: i64) -> Result<Grid> {
    let months = width.months().and_then(|months| u32::try_from(months).ok()).unwrap_or(0);
    let sliding = duration_to_nanos(sliding, tick)?;
    let offset = if offset.count == 0 { 0 } else { duration_to_nanos(offset, tick)? };
    check_lengths(i128::from(months) * 28 * DAY, offset, sliding)?;
    if i128::from(months) * 31 * DAY / sliding > WINDOWS_PER_ROW_MAX as i128 {
        return Err(too_many_windows());
    }
    Ok(Grid::SlidingMonths { months, sliding, offset })
}

fn too_many_windows() -> model::Error {
    error!(
        ConfigurationLimitExceeded,
        "SLIDING is too short: each row would belong to more than {WINDOWS_PER_ROW_MAX} windows"
    )
}

fn check_lengths(width: i128, offset: i128, sliding: i128) -> Result<()> {
    if width <= 0 {
        fail!(InvalidParameterValue, "INTERVAL must be greater than zero");
    }
    if sliding <= 0 || sliding > width {
        fail!(InvalidParameterValue, "SLIDING must be greater than zero and must not exceed INTERVAL");
    }
    if offset < 0 || offset >= width {
        fail!(InvalidParameterValue, "window offset must be shorter than INTERVAL");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use syntax::pgvalue::tzdata::NamedZone;

    use super::*;

    fn windows(width: &str, offset: &str, sliding: &str, zone: NamedZone) -> IntervalWindows {
        IntervalWindows::parse(width, offset, sliding, zone.name(), TimeUnit::Millisecond)
            .expect("the lengths go together")
    }

    fn utc(text: &str) -> i64 {
        DateTime::parse_from_rfc3339(text).expect("a time").timestamp_millis()
    }

    /// Covers days on which midnight is skipped or occurs twice, and a day that is skipped entirely.
    #[test]
    fn days_start_at_their_first_instant() {
        let day = |zone: NamedZone, at: &str| {
            let windows = windows("1d", "", "", zone);
            let start = windows.floor(utc(at)).expect("inside the calendar");
            let shown = |tick| DateTime::from_timestamp_millis(tick).expect("inside the calendar").to_rfc3339();
            format!("{} {}", shown(start), shown(windows.end(start).expect("inside the calendar")))
        };
        // 00:00 to 01:00 is skipped on 2024-03-10 and occurs twice on 2024-11-03.
        let havana = NamedZone::find("America/Havana").expect("a zone");
        assert_eq!(day(havana, "2024-03-10T12:00:00Z"), "2024-03-10T05:00:00+00:00 2024-03-11T04:00:00+00:00");
        assert_eq!(day(havana, "2024-03-10T04:59:59Z"), "2024-03-09T05:00:00+00:00 2024-03-10T05:00:00+00:00");
        assert_eq!(day(havana, "2024-11-03T05:30:00Z"), "2024-11-03T04:00:00+00:00 2024-11-04T05:00:00+00:00");
        assert_eq!(day(havana, "2024-11-03T04:30:00Z"), "2024-11-03T04:00:00+00:00 2024-11-04T05:00:00+00:00");
        // 23:00 to 24:00 occurred twice on 2018-02-17, and 00:00 to 01:00 was skipped on 2018-11-04.
        let paulo = NamedZone::find("America/Sao_Paulo").expect("a zone");
        assert_eq!(day(paulo, "2018-02-18T02:30:00Z"), "2018-02-17T02:00:00+00:00 2018-02-18T03:00:00+00:00");
        assert_eq!(day(paulo, "2018-11-04T03:00:00Z"), "2018-11-04T03:00:00+00:00 2018-11-05T02:00:00+00:00");
        // 2011-12-30 was skipped.
        let apia = NamedZone::find("Pacific/Apia").expect("a zone");
        assert_eq!(day(apia, "2011-12-30T09:59:59Z"), "2011-12-29T10:00:00+00:00 2011-12-30T10:00:00+00:00");
        assert_eq!(day(apia, "2011-12-30T10:00:00Z"), "2011-12-30T10:00:00+00:00 2011-12-31T10:00:00+00:00");
    }

    /// Generates valid combinations of width, offset and sliding step.
    fn lengths() -> impl Strategy<Value = (String, String, String)> {
        let hours = |days: i64| (0..days * 24, 1..=days * 24, any::<[bool; 2]>());
        let wall = (1i64..20).prop_flat_map(move |days| {
            hours(days).prop_map(move |(offset, sliding, [moved, slides])| {
                let offset = if moved { format!("{offset}h") } else { String::new() };
                let sliding = if slides { format!("{sliding}h") } else { String::new() };
                (format!("{days}d"), offset, sliding)
            })
        });
        let fixed = (1i64..100, 0i64..100, 1i64..100).prop_map(|(width, offset, sliding)| {
            (format!("{width}m"), format!("{}m", offset % width), format!("{}m", 1 + sliding % width))
        });
        let months =
            (1i64..30, 0i64..27, 1i64..30, any::<bool>()).prop_map(|(width, days, sliding, is_month_offset)| {
                let offset = if is_month_offset { format!("{}n", days % width) } else { format!("{days}d") };
                (format!("{width}n"), offset, format!("{}n", 1 + sliding % width))
            });
        prop_oneof![4 => wall, 1 => fixed, 2 => months]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]

        /// Every instant is in a window, and window starts ascend. Without SLIDING, windows have no gaps and do not
        /// overlap.
        #[test]
        fn windows_cover_every_instant(
            zone in prop::sample::select(Vec::from_iter(NamedZone::all())),
            (width, offset, sliding) in lengths(),
            second in -2_000_000_000i64..2_200_000_000,
        ) {
            let tiled = sliding.is_empty();
            let windows = windows(&width, &offset, &sliding, zone);
            let mut tick = second * 1000;
            for _ in 0..12 {
                let window = windows.floor(tick).expect("inside the calendar");
                let next = windows.next(window).expect("inside");
                let end = windows.end(window).expect("inside");
                prop_assert!(window <= tick && tick < next && tick < end, "{window} {tick} {next} {end}");
                prop_assert_eq!(windows.floor(window), Some(window));
                prop_assert_eq!(windows.floor(next), Some(next));
                prop_assert_eq!(windows.floor(next - 1), Some(window));
                prop_assert!(!tiled || end == next, "{end} {next}");
                let mut all = Vec::new();
                windows.starts_containing(tick, &mut all).expect("few windows");
                prop_assert!(all.is_sorted_by(|a, b| a < b) && all.last() == Some(&window));
                prop_assert!(all.iter().all(|start| windows.end(*start).is_some_and(|end| end > tick)));
                prop_assert_eq!(windows.earliest_start(tick), all.first().copied());
                let before = windows.floor(all[0] - 1).expect("inside");
                prop_assert!(windows.end(before).expect("inside") <= tick, "{before} {tick}");
                tick = next;
            }
        }

        /// The grid sent to storage defines the same windows as `Windows` does.
        #[test]
        fn storage_has_the_same_windows(
            zone in prop::sample::select(Vec::from_iter(NamedZone::all())),
            (width, offset, sliding) in lengths(),
            second in -2_000_000_000i64..2_200_000_000,
            days in prop::collection::vec(0i64..400, 1..8),
        ) {
            let windows = windows(&width, &offset, &sliding, zone);
            let min = second * 1000;
            let max = min + 400 * 86_400_000;
            if let Some(grid) = windows.storage_windows(TimeRange { min, max }) {
                for tick in days.into_iter().map(|day| min + day * 86_400_000) {
                    let (start, last) = grid.bounds_of(tick);
                    prop_assert_eq!(Some(start), windows.floor(tick));
                    prop_assert!(last == i64::MAX || Some(last + 1) == windows.next(start));
                }
            } else {
                prop_assert!(!sliding.is_empty(), "{width} {offset} {sliding}");
            }
        }

        /// A local day starts at the first instant that has its date or a later one.
        #[test]
        fn day_windows_match_local_dates(
            zone in prop::sample::select(Vec::from_iter(NamedZone::all())),
            second in -2_000_000_000i64..2_200_000_000,
        ) {
            let windows = windows("1d", "", "", zone);
            let start = windows.floor(second * 1000).expect("inside the calendar");
            let zone = TimeZone::Named(zone);
            let date = |tick: i64|
                DateTime::from_timestamp_millis(tick).expect("a time").with_timezone(&zone).date_naive();
            prop_assert!(date(start - 1) < date(start));
            prop_assert!(date(second * 1000) <= date(start), "rows of a later date");
            prop_assert!(date(windows.end(start).expect("inside") - 1) <= date(start));
        }
    }
}
