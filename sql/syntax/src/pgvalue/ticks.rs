//! Conversions between timestamps and ticks. Arrow and storage represent a timestamp as a number of ticks of some time
//! unit.

use std::sync::Arc;

use arrow::datatypes::TimeUnit;
use datafusion_common::ScalarValue;

/// Returns the length of an Arrow time unit in nanoseconds.
#[must_use]
pub fn unit_nanos(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1_000_000_000,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1_000,
        TimeUnit::Nanosecond => 1,
    }
}

/// Returns a timestamp with time zone as nanoseconds since the Unix epoch, or `None` for NULL and for other types.
#[must_use]
pub fn instant_nanos(value: &ScalarValue) -> Option<i128> {
    nullable_instant_nanos(value).flatten()
}

/// Returns a timestamp with time zone as nanoseconds since the Unix epoch. The outer `None` means another type, and the
/// inner `None` means NULL.
pub fn nullable_instant_nanos(value: &ScalarValue) -> Option<Option<i128>> {
    let (ticks, scale) = match value {
        ScalarValue::TimestampSecond(ticks, Some(_)) => (ticks, 1_000_000_000),
        ScalarValue::TimestampMillisecond(ticks, Some(_)) => (ticks, 1_000_000),
        ScalarValue::TimestampMicrosecond(ticks, Some(_)) => (ticks, 1_000),
        ScalarValue::TimestampNanosecond(ticks, Some(_)) => (ticks, 1),
        _ => return None,
    };
    Some(ticks.map(|ticks| i128::from(ticks) * scale))
}

/// Builds a timestamp scalar from `ticks`, the time since the Unix epoch in `unit`.
pub fn timestamp_scalar(unit: TimeUnit, ticks: i64, zone: Arc<str>) -> ScalarValue {
    let ticks = Some(ticks);
    let zone = Some(zone);
    match unit {
        TimeUnit::Second => ScalarValue::TimestampSecond(ticks, zone),
        TimeUnit::Millisecond => ScalarValue::TimestampMillisecond(ticks, zone),
        TimeUnit::Microsecond => ScalarValue::TimestampMicrosecond(ticks, zone),
        TimeUnit::Nanosecond => ScalarValue::TimestampNanosecond(ticks, zone),
    }
}
