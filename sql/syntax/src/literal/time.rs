//! Parses timestamps into ticks. It accepts ISO 8601 as written by PostgreSQL and TDengine, integers in the database's
//! precision, and PostgreSQL's special words such as `now`.
//!
//! - Fractional digits beyond the precision are rounded to the nearest tick, with halves rounded up, as PostgreSQL does
//!   for `timestamptz(3)`.
//! - A timestamp without a zone is local time in the session's TimeZone. As in PostgreSQL, a time skipped by daylight
//!   saving uses the offset from before the change, and a repeated time means its second occurrence.
//! - A string of only digits is a tick count. Strings of 8 or 14 digits are rejected, because they could also be
//!   `YYYYMMDD[hhmmss]`.

use model::time::DAY_SECONDS;
use model::{DataType, Precision, Result, error};

use super::LiteralContext;
use crate::pgtype::PgType;
use crate::pgvalue::{DateOrder, DateTimeFields, has_month_name, scalar_type_name};

/// PostgreSQL's epoch, 2000-01-01, in nanoseconds since 1970.
const POSTGRES_EPOCH_NANOS: i128 = 946_684_800_000_000_000;

/// Converts timestamps of any unit, with or without a time zone, to the stored values of one timestamp column.
#[derive(Clone, Copy)]
pub struct TimestampConverter<'a> {
    /// The column's type.
    pub data_type: DataType,
    /// The precision of the column's database.
    pub precision: Precision,
    /// The session's time zone and other settings.
    pub context: &'a LiteralContext,
}

impl TimestampConverter<'_> {
    /// Converts `nanos` since 1970. They are a local time in the session's time zone unless `has_zone` is set.
    ///
    /// # Errors
    ///
    /// 22008 if the result is out of range or infinite.
    pub fn convert(self, nanos: i128, has_zone: bool) -> Result<i64> {
        let overflow = || error!(DatetimeFieldOverflow, "timestamp out of range");
        let seconds = || i64::try_from(nanos.div_euclid(1_000_000_000)).map_err(|_| overflow());
        let offset = match (has_zone, self.has_zone()) {
            (true, false) => self.context.timezone.offset_at(seconds()?).into(),
            (false, true) => self.context.timezone.local_to_epoch(seconds()?) - seconds()?,
            _ => 0,
        };
        let mut nanos = nanos + i128::from(offset) * 1_000_000_000;
        if let DataType::TimestampTz(Some(digits)) | DataType::LocalTimestamp(Some(digits)) = self.data_type {
            nanos = POSTGRES_EPOCH_NANOS + round_nanos(nanos - POSTGRES_EPOCH_NANOS, digits);
        }
        let tick = i128::from(self.data_type.precision(self.precision).nanos_per_tick());
        let ticks = i64::try_from((nanos + tick / 2).div_euclid(tick)).ok();
        ticks.filter(|ticks| !matches!(*ticks, i64::MIN | i64::MAX)).ok_or_else(overflow)
    }

    /// Returns the stored value of `infinity` or `-infinity`.
    ///
    /// # Errors
    ///
    /// 22008 for the timestamp type of time series, and 55000 while an older version must read the value.
    pub fn convert_infinity(self, is_negative: bool) -> Result<i64> {
        if self.data_type == DataType::Timestamp {
            return Err(error!(DatetimeFieldOverflow, "timestamps cannot be infinite"));
        }
        if self.context.refuses_infinity {
            return Err(model::feature_level::upgrade_required("has no infinite timestamps"));
        }
        Ok(if is_negative { i64::MIN } else { i64::MAX })
    }

    /// Converts an instant that is given in ticks of `unit`.
    pub(super) fn convert_ticks(self, ticks: i64, unit: Precision) -> Result<i64> {
        self.convert(i128::from(ticks) * i128::from(unit.nanos_per_tick()), true)
    }

    /// Parses a timestamp. A column without a time zone ignores a zone in the text, as in PostgreSQL.
    pub(super) fn parse(self, text: &str) -> Result<i64> {
        let trimmed = text.trim_ascii();
        if let Some(is_negative) = crate::pgvalue::parse_infinity(trimmed) {
            return self.convert_infinity(is_negative);
        }
        let unit = self.data_type.precision(self.precision);
        if trimmed.parse::<i64>().is_ok() {
            return self.convert_ticks(parse_non_key_timestamp(text, self.precision, self.context)?, self.precision);
        }
        if self.has_zone() {
            return self.convert_ticks(parse_timestamp(text, unit, self.context)?, unit);
        }
        let fields = match DateTimeFields::parse_iso(trimmed.as_bytes()) {
            Some(fields) => fields,
            None if trimmed.eq_ignore_ascii_case("epoch") => return Ok(0),
            None => match parse_special_word(trimmed, unit, self.context) {
                Some(ticks) => return self.convert_ticks(ticks?, unit),
                None => parse_fields(trimmed, PgType::TIMESTAMP, self.context)?,
            },
        };
        self.convert(i128::from(fields.local_seconds()) * 1_000_000_000 + i128::from(fields.nanos), false)
    }

    /// Decodes a value in the binary format of the column's type.
    pub(super) fn decode(self, bytes: &[u8]) -> Result<i64> {
        if let Ok(micros @ (i64::MIN | i64::MAX)) = bytes.try_into().map(i64::from_be_bytes) {
            return self.convert_infinity(micros < 0);
        }
        self.convert(i128::from(super::binary::timestamp(bytes, Precision::Micro)?) * 1000, self.has_zone())
    }

    fn has_zone(self) -> bool {
        !matches!(self.data_type, DataType::LocalTimestamp(_))
    }
}

/// Rounds nanoseconds to `digits` fractional digits of a second, with halves away from zero.
#[must_use]
pub fn round_nanos(nanos: i128, digits: u8) -> i128 {
    let step = 10_i128.pow(9 - u32::from(digits.min(9)));
    (nanos + step / 2 * nanos.signum()) / step * step
}

/// Parses a timestamp and returns it in units of `precision` since 1970.
///
/// # Errors
///
/// 22007 if the text is not a timestamp. 22008 if a field is invalid or the result is out of range.
pub fn parse_timestamp(text: &str, precision: Precision, reading: &LiteralContext) -> Result<i64> {
    let trimmed = text.trim_ascii();
    let digits = trimmed.strip_prefix('-').unwrap_or(trimmed);
    if !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()) {
        if matches!(digits.len(), 8 | 14) {
            return Err(invalid_syntax(PgType::TIMESTAMPTZ, text).with_hint(
                "a string of 8 or 14 digits could be a date or an epoch time; write a date as 2024-01-31 or \
                     2024-01-31 12:00:00",
            ));
        }
        let number: i64 = trimmed.parse().map_err(|_| out_of_range(text))?;
        return match guess_digits_meaning(digits, number, precision.number_unit()) {
            Some(meaning) => Err(implausible_ticks(text, meaning, precision)),
            None => number.checked_mul(precision.ticks_per_number()).ok_or_else(|| out_of_range(text)),
        };
    }
    let fields = match DateTimeFields::parse_iso(trimmed.as_bytes()) {
        Some(fields) => fields,
        None => match parse_special_word(trimmed, precision, reading) {
            Some(read) => return read,
            None => parse_fields(trimmed, PgType::TIMESTAMPTZ, reading)?,
        },
    };
    let tick = precision.nanos_per_tick();
    let seconds = i128::from(fields.epoch_seconds(reading.timezone)) * i128::from(precision.ticks_per_second());
    i64::try_from(seconds + i128::from((fields.nanos + tick / 2) / tick)).map_err(|_| out_of_range(text))
}

/// Parses a timestamp for a column that is not the key of a time series. A short string of digits is rejected, because
/// it is more likely a year, a month or a spreadsheet date than a time in the first seconds of 1970.
pub(super) fn parse_non_key_timestamp(text: &str, precision: Precision, reading: &LiteralContext) -> Result<i64> {
    let trimmed = text.trim_ascii();
    match (4..=9).contains(&trimmed.len()) && trimmed.bytes().all(|byte| byte.is_ascii_digit()) {
        true => Err(implausible_ticks(text, "a date", precision)),
        false => parse_timestamp(text, precision, reading),
    }
}

/// Returns whether a time falls in 1970, as a number does that was counted in a coarser unit.
#[must_use]
pub fn is_in_1970(ticks: i64, precision: Precision) -> bool {
    (0..365 * DAY_SECONDS * precision.ticks_per_second()).contains(&ticks)
}

/// Checks a time that was given as a number. If it falls in 1970, it was most likely counted in another unit.
///
/// # Errors
///
/// 22008 in that case, if the context checks times.
pub fn check_epoch_number(number: i64, precision: Precision, reading: &LiteralContext) -> Result<()> {
    if reading.checks_times && is_in_1970(number, precision.number_unit()) {
        let unit = precision.number_unit().name();
        return Err(error!(DatetimeFieldOverflow, "timestamp {number} falls in 1970, because a number counts {unit}")
            .with_hint("Convert seconds with to_timestamp(). If you mean 1970, write the time as text."));
    }
    Ok(())
}

/// Returns the nanoseconds of a timestamp that lie below a tick of `precision`.
#[must_use]
pub fn read_excess_nanos(literal: super::Literal<'_>, precision: Precision) -> i64 {
    let nanos = match literal {
        super::Literal::Text(text)
            if let Some((before, after)) = text.rsplit_once('.')
                && before.contains(':') =>
        {
            let digits = after.bytes().take_while(u8::is_ascii_digit).chain(std::iter::repeat(b'0'));
            digits.take(9).fold(0, |nanos, digit| 10 * nanos + i64::from(digit - b'0'))
        }
        super::Literal::Binary(bytes) if let Ok(micros) = bytes.try_into() => {
            i64::from_be_bytes(micros).rem_euclid(1000) * 1000
        }
        _ => 0,
    };
    nanos % precision.nanos_per_tick()
}

fn implausible_ticks(text: &str, meaning: &str, precision: Precision) -> model::Error {
    invalid_syntax(PgType::TIMESTAMPTZ, text).with_hint(format!(
        "a string of digits is read as {} since 1970, but this value looks like {meaning}; convert it first, \
             for example with to_timestamp",
        precision.number_unit().name()
    ))
}

/// Guesses what the user meant by digits that are an unlikely timestamp in `precision`. Returns a phrase for an error
/// hint, such as "a date", or `None` if the timestamp is plausible.
///
/// Two cases are unlikely: digits that spell a date such as `202401311200`, and ten or more digits that give a time
/// within a year of the epoch.
fn guess_digits_meaning(digits: &str, ticks: i64, precision: Precision) -> Option<&'static str> {
    let field =
        |at: usize, max: u8| digits.get(at..at + 2).and_then(|two| two.parse().ok()).is_some_and(|n: u8| n <= max);
    if digits.len() == 12 && digits.starts_with("20") && field(4, 12) && field(6, 31) && field(8, 23) && field(10, 59) {
        return Some("a date");
    }
    let first_year = is_in_1970(ticks.saturating_abs(), precision);
    (digits.len() >= 10 && first_year).then_some(if digits.len() == 10 {
        "seconds or a date"
    } else {
        "a timestamp in another unit"
    })
}

/// Parses a date and returns it as days since the Unix epoch. A time of day after the date is ignored, as in
/// PostgreSQL.
///
/// # Errors
///
/// The same as for [`parse_timestamp`].
pub(crate) fn parse_date(text: &str, reading: &LiteralContext) -> Result<i32> {
    let trimmed = text.trim_ascii();
    if let Some(is_negative) = crate::pgvalue::parse_infinity(text) {
        return Ok(if is_negative { i32::MIN } else { i32::MAX });
    }
    let days = match parse_special_word(trimmed, Precision::Milli, reading) {
        Some(ticks) => {
            let seconds = ticks?.div_euclid(1000);
            (seconds + i64::from(reading.timezone.offset_at(seconds))).div_euclid(DAY_SECONDS)
        }
        None => parse_fields(trimmed, PgType::DATE, reading)?.days,
    };
    i32::try_from(days).map_err(|_| out_of_range(text))
}

/// Returns the statement's start time in units of `precision` since 1970.
pub fn now(precision: Precision, reading: &LiteralContext) -> i64 {
    reading.now_nanos.div_euclid(precision.nanos_per_tick())
}

/// Returns the start of the current day in the session's TimeZone, in units of `precision` since 1970.
pub fn today(precision: Precision, reading: &LiteralContext) -> i64 {
    midnight(0, precision, reading)
}

/// Returns the start of the day that is `days_from_today` days away in the session's TimeZone, in units of `precision`
/// since 1970.
pub fn midnight(days_from_today: i64, precision: Precision, reading: &LiteralContext) -> i64 {
    let seconds = reading.now_nanos.div_euclid(1_000_000_000);
    let local = seconds + i64::from(reading.timezone.offset_at(seconds));
    let midnight = (local.div_euclid(DAY_SECONDS) + days_from_today) * DAY_SECONDS;
    reading.timezone.local_to_epoch(midnight) * precision.ticks_per_second()
}

/// Parses a timestamp into its fields. An all-numeric date that does not start with the year is rejected unless the
/// field order was set explicitly.
fn parse_fields(text: &str, pg_type: PgType, reading: &LiteralContext) -> Result<DateTimeFields> {
    let year = text.find(|next: char| !next.is_ascii_digit()).unwrap_or(0);
    let is_plain = (4..=6).contains(&year) && text[year..].starts_with(['-', '/', '.']);
    if is_plain || has_month_name(text) || reading.date_order.is_some() {
        return DateTimeFields::parse(text, pg_type, reading.date_order.unwrap_or(DateOrder::Mdy));
    }
    let in_order = |order| DateTimeFields::parse(text, pg_type, order).is_ok();
    let error = invalid_syntax(pg_type, text);
    Err(
        if text.starts_with(|first: char| first.is_ascii_digit())
            && [DateOrder::Dmy, DateOrder::Mdy].map(in_order).contains(&true)
        {
            error.with_hint(
                "The order of day and month is ambiguous. Specify it with SET DateStyle = 'ISO, DMY' or \
                     'ISO, MDY'.",
            )
        } else {
            error
        },
    )
}

/// Parses a word that stands for a timestamp, such as `now` or `epoch`. Returns `None` for any other text.
fn parse_special_word(text: &str, precision: Precision, reading: &LiteralContext) -> Option<Result<i64>> {
    Some(match text.to_ascii_lowercase().as_str() {
        "now" => Ok(now(precision, reading)),
        "today" => Ok(midnight(0, precision, reading)),
        "tomorrow" => Ok(midnight(1, precision, reading)),
        "yesterday" => Ok(midnight(-1, precision, reading)),
        "epoch" => Ok(0),
        "infinity" | "-infinity" | "+infinity" => {
            Err(error!(DatetimeFieldOverflow, "timestamps cannot be infinite: \"{text}\""))
        }
        _ => return None,
    })
}

fn invalid_syntax(pg_type: PgType, text: &str) -> model::Error {
    error!(
        InvalidDatetimeFormat,
        "invalid input syntax for type {}: \"{}\"",
        scalar_type_name(pg_type),
        super::value_excerpt(text)
    )
}

fn out_of_range(text: &str) -> model::Error {
    error!(DatetimeFieldOverflow, "date/time field value out of range: \"{}\"", super::value_excerpt(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pgvalue::TimeZone;

    fn read(text: &str, precision: Precision, zone: TimeZone) -> std::result::Result<i64, String> {
        let reading = LiteralContext::new(zone, 1_700_000_000_123_456_789);
        parse_timestamp(text, precision, &reading).map_err(|error| format!("{} {error}", error.state().code()))
    }

    fn millis(text: &str) -> std::result::Result<i64, String> {
        read(text, Precision::Milli, TimeZone::UTC)
    }

    #[test]
    fn infinity_waits_for_the_upgrade() {
        let context = LiteralContext { refuses_infinity: true, ..LiteralContext::new(TimeZone::UTC, 0) };
        let converter = TimestampConverter {
            data_type: DataType::TimestampTz(None),
            precision: Precision::Micro,
            context: &context,
        };
        for outcome in [converter.parse("-infinity"), converter.decode(&i64::MAX.to_be_bytes())] {
            assert_eq!(outcome.unwrap_err().state().code(), "55000");
        }
    }

    #[test]
    fn parses_all_formats() {
        for (text, expected) in [
            ("1970-01-01", 0),
            ("2024-02-29 00:00:00.123", 1_709_164_800_123),
            ("2024-02-29T00:00:00Z", 1_709_164_800_000),
            ("2024-02-29T08:00:00+08:00", 1_709_164_800_000),
            ("2024-02-29 08:00:00+0800", 1_709_164_800_000),
            ("2024-02-28 19:30:00-04:30", 1_709_164_800_000),
            ("2024-02-29 08:00+08", 1_709_164_800_000),
            ("2024-02-29 01:00:00 Europe/Berlin", 1_709_164_800_000),
            ("2024-02-29 00:00:00 UTC", 1_709_164_800_000),
            ("2024-07-03 06:00 CET", 1_719_982_800_000),
            ("2024-07-03 06:00 cest", 1_719_979_200_000),
            ("2024-02-29 6:00 PM", 1_709_229_600_000),
            ("2024.2.29 0600", 1_709_186_400_000),
            ("2024/2/29", 1_709_164_800_000),
            ("2024-02-28 24:00:00", 1_709_164_800_000),
            ("2024-02-28 23:59:60", 1_709_164_800_000),
            ("1969-12-31 23:59:59.999", -1),
            ("0001-01-01 00:00:00", -62_135_596_800_000),
            ("1700000000000", 1_700_000_000_000),
            ("-5", -5),
            ("Feb 29, 2024", 1_709_164_800_000),
            ("Thu Feb 29 01:00:00.0006 2024 CET", 1_709_164_800_001),
            ("now", 1_700_000_000_123),
            ("today", 1_699_920_000_000),
            ("epoch", 0),
            ("  2024-02-29  ", 1_709_164_800_000),
        ] {
            assert_eq!(millis(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn rounds_to_precision() {
        assert_eq!(millis("1970-01-01 00:00:00.0004"), Ok(0));
        assert_eq!(millis("1970-01-01 00:00:00.0005"), Ok(1));
        assert_eq!(millis("1970-01-01 23:59:59.9999"), Ok(86_400_000));
        assert_eq!(read("1970-01-01 00:00:00.0000005", Precision::Micro, TimeZone::UTC), Ok(1));
        assert_eq!(read("1970-01-01 00:00:00.1234567894", Precision::Nano, TimeZone::UTC), Ok(123_456_789));
        assert_eq!(read("1970-01-01 00:00:00.1234567895", Precision::Nano, TimeZone::UTC), Ok(123_456_790));
    }

    #[test]
    fn handles_daylight_saving_gaps_and_overlaps() {
        let berlin = |text| {
            read(text, Precision::Milli, TimeZone::parse("Europe/Berlin").expect("a zone")).expect("a time") / 1000
        };
        assert_eq!(berlin("2024-01-01 00:00:00"), 1_704_063_600);
        // 02:30 does not exist on 31 March 2024. PostgreSQL returns 03:30 daylight saving time.
        assert_eq!(berlin("2024-03-31 02:30:00"), berlin("2024-03-31 03:30:00"));
        // 02:30 occurs twice on 27 October 2024. PostgreSQL returns the second occurrence.
        assert_eq!(berlin("2024-10-27 02:30:00"), berlin("2024-10-27 02:30:00+01"));
    }

    #[test]
    fn rejects_invalid_timestamps() {
        for (text, code) in [
            ("", "22007"),
            ("x", "22007"),
            ("2024", "ok"),
            ("20240101", "22007"),
            ("January 8", "22007"),
            // These are ambiguous unless DateStyle specifies the field order.
            ("12/11/2024", "22007"),
            ("12.11.2024 10:00 UTC", "22007"),
            ("20240101 10:00", "22007"),
            ("Jan 32, 1999", "22008"),
            ("2024-13-01", "22008"),
            ("2023-02-29", "22008"),
            ("2024-01-01 25:00:00", "22008"),
            ("2024-01-01 24:00:01", "22008"),
            ("2024-01-01 00:60:00", "22008"),
            ("2024-01-01 00:00:00.", "ok"),
            ("2024-01-01 00:00:00 x", "22007"),
            ("2024-01-01 00:00:00 Europe/Nowhere", "22023"),
            ("2024-01-01-06:00", "22007"),
            ("0000-01-01", "22008"),
            ("2024-01-01 00:00:00+99", "22008"),
            ("2024-01", "22007"),
            ("infinity", "22008"),
            ("99999999999999999999", "22008"),
        ] {
            let code_of = |result: std::result::Result<i64, String>| match result {
                Ok(_) => "ok".to_owned(),
                Err(error) => error[..5].to_owned(),
            };
            assert_eq!(code_of(millis(text)), code, "{text}");
        }
        assert!(read("2300-01-01", Precision::Nano, TimeZone::UTC).is_err());
    }
}
