//! Checks that the timestamp of an inserted row is in the range that the database can store and retain.

use model::{Precision, Result, TimeRange, error};

/// Checks the timestamp `tick` of a row to be inserted. Fails if it exceeds the maximum for `precision` or is outside
/// the retention period `keep`.
pub(super) fn check_key(tick: i64, precision: Precision, keep: TimeRange) -> Result<()> {
    let precision_hint = || {
        format!(
            "the precision of this database is {}; check that integer timestamps use the same unit",
            precision.number_unit().name()
        )
    };
    if tick > precision.max_ticks() {
        return Err(error!(
            DatetimeFieldOverflow,
            "timestamp {} is later than the maximum supported timestamp",
            format_ticks(tick, precision)
        )
        .with_hint(precision_hint()));
    }
    if !keep.contains(tick) {
        let error = error!(
            DatetimeFieldOverflow,
            "timestamp {} is outside the retention period (KEEP) of the database",
            format_ticks(tick, precision)
        );
        return Err(
            if tick / precision.ticks_per_number() >= 1_000_000_000 && crate::literal::is_in_1970(tick, precision) {
                error.with_hint(precision_hint())
            } else {
                error.with_hint(
                    "increase the period with ALTER DATABASE … KEEP, for example KEEP 36500 for a hundred years; \
                 note that a super table can have its own KEEP",
                )
            },
        );
    }
    Ok(())
}

/// Formats a timestamp, given in units of `precision` since 1970, as UTC text. A value outside the calendar's range is
/// printed as a plain number.
fn format_ticks(tick: i64, precision: Precision) -> String {
    let per_second = precision.ticks_per_second();
    let nanos = tick.rem_euclid(per_second) * precision.nanos_per_tick();
    match chrono::DateTime::from_timestamp(tick.div_euclid(per_second), nanos as u32) {
        Some(time) => time.format("%Y-%m-%d %H:%M:%S%.f+00").to_string(),
        None => tick.to_string(),
    }
}
