//! Parses dates, times and timestamps as PostgreSQL does.

use std::sync::Arc;

use datafusion_common::ScalarValue;
use model::{Result, error};

use super::datetime_fields::{DateTimeFields, DateTimeParser};
use super::settings::ValueSettings;
use crate::pgtype::PgType;

/// Returns whether `text` is `-infinity` rather than `infinity`, or `None` if it is neither.
#[must_use]
pub fn parse_infinity(text: &str) -> Option<bool> {
    let word = text.trim();
    let (negative, word) = match word.strip_prefix(['-', '+']) {
        Some(rest) => (word.starts_with('-'), rest),
        None => (false, word),
    };
    word.eq_ignore_ascii_case("infinity").then_some(negative)
}

/// Parses a date and returns it as days since 1970-01-01.
pub(super) fn parse_date(text: &str, settings: &ValueSettings) -> Result<i32> {
    match parse_infinity(text) {
        Some(true) => return Ok(i32::MIN),
        Some(false) => return Ok(i32::MAX),
        None => {}
    }
    if text.trim().eq_ignore_ascii_case("epoch") {
        return Ok(0);
    }
    let fields = DateTimeFields::parse(text, PgType::DATE, settings.date_order)?;
    let days = i32::try_from(fields.days).ok().filter(|days| !matches!(*days, i32::MIN | i32::MAX));
    days.ok_or_else(|| error!(DatetimeFieldOverflow, "date out of range: \"{text}\""))
}

/// Parses a time of day and returns it as microseconds since midnight. A date before it is ignored.
pub(super) fn parse_time(text: &str) -> Result<i64> {
    let starts_with_date =
        text.contains(':') && text.split_once('-').is_some_and(|(year, _)| year.parse::<u32>().is_ok());
    if starts_with_date && let Ok(fields) = DateTimeFields::parse(text, PgType::TIMESTAMP, super::DateOrder::Ymd) {
        return Ok((fields.local_seconds() - fields.days * 86_400) * 1_000_000 + (fields.nanos + 500) / 1000);
    }
    let mut cursor = DateTimeParser::new(text, PgType::TIME);
    let (seconds, nanos) = cursor.time_of_day()?;
    cursor.skip_space();
    if !cursor.rest.is_empty() {
        // A time zone may follow, but a time without time zone discards it.
        cursor.zone()?;
        cursor.skip_space();
        if !cursor.rest.is_empty() {
            return Err(cursor.invalid_syntax());
        }
    }
    Ok(seconds * 1_000_000 + (nanos + 500) / 1000)
}

/// Parses a timestamp. The result is in microseconds, or in nanoseconds if the text has more than six fractional
/// digits.
pub(super) fn parse_timestamp(text: &str, settings: &ValueSettings, zoned: bool) -> Result<ScalarValue> {
    let zone_name: Option<Arc<str>> = zoned.then(|| Arc::from("UTC"));
    match parse_infinity(text) {
        Some(true) => return Ok(ScalarValue::TimestampMicrosecond(Some(i64::MIN), zone_name)),
        Some(false) => return Ok(ScalarValue::TimestampMicrosecond(Some(i64::MAX), zone_name)),
        None => {}
    }
    if text.trim().eq_ignore_ascii_case("epoch") {
        return Ok(ScalarValue::TimestampMicrosecond(Some(0), zone_name));
    }
    let pg_type = if zoned { PgType::TIMESTAMPTZ } else { PgType::TIMESTAMP };
    let fields = DateTimeFields::parse(text, pg_type, settings.date_order)?;
    let out_of_range = || error!(DatetimeFieldOverflow, "timestamp out of range: \"{text}\"");
    let seconds = if zoned { fields.epoch_seconds(settings.time_zone) } else { fields.local_seconds() };
    // The extreme values are reserved for infinity.
    let is_finite = |ticks: &i64| !matches!(*ticks, i64::MIN | i64::MAX);
    if fields.nanos % 1000 != 0 {
        let nanos = i64::try_from(i128::from(seconds) * 1_000_000_000 + i128::from(fields.nanos)).ok();
        if let Some(nanos) = nanos.filter(is_finite) {
            return Ok(ScalarValue::TimestampNanosecond(Some(nanos), zone_name));
        }
    }
    let micros = seconds.checked_mul(1_000_000).and_then(|micros| micros.checked_add((fields.nanos + 500) / 1000));
    Ok(ScalarValue::TimestampMicrosecond(Some(micros.filter(is_finite).ok_or_else(out_of_range)?), zone_name))
}
