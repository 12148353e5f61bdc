//! Reads time zones as files name them, and tells the two passes of a repeated hour apart.

use std::collections::HashMap;

use model::{Result, fail};
use syntax::pgvalue::{DateTimeFields, TimeZone};

use super::numbers::is_any_of;

/// Parses a zone. An offset counts eastwards, also after GMT or UTC.
pub(super) fn parse_zone(name: &str) -> Result<TimeZone> {
    check_abbreviation(name)?;
    let offset = name
        .split_at_checked(3)
        .filter(|(prefix, _)| is_any_of(prefix, &["GMT", "UTC"]))
        .map(|(_, rest)| rest.trim_start());
    match offset.filter(|offset| offset.starts_with(['+', '-'])) {
        Some(offset) => TimeZone::parse_timestamp_zone(offset),
        None => TimeZone::from_name(name).map_or_else(|| TimeZone::parse_timestamp_zone(name), Ok),
    }
}

pub(super) fn check_abbreviation(zone: &str) -> Result<()> {
    if is_any_of(zone, &["CST", "IST"]) {
        fail!(InvalidDatetimeFormat, "the time zone {zone} is ambiguous; replace it with an offset such as +08:00");
    }
    Ok(())
}

/// Returns whether a header or title names a zone other than UTC.
pub(super) fn names_zone(text: &str) -> bool {
    let compact = text.replace(' ', "").to_uppercase();
    let is_zone = |word: &str| match word.contains('/') {
        true => TimeZone::from_name(word).is_some_and(|zone| zone != TimeZone::UTC),
        false => word.split('_').any(|part| {
            (3..=5).contains(&part.len())
                && part.bytes().all(|byte| byte.is_ascii_alphabetic())
                && !is_any_of(part, &["UTC", "GMT"])
                && TimeZone::parse_timestamp_zone(part).is_ok()
        }),
    };
    ["GMT+", "GMT-", "UTC+", "UTC-", "(+0", "(-0", "(+1", "(-1"].iter().any(|offset| compact.contains(offset))
        || text.split(|next: char| !next.is_alphanumeric() && !"/_".contains(next)).any(is_zone)
}

/// Follows the local times of a file through the hours that the end of daylight saving time repeats.
#[derive(Default)]
pub(super) struct RepeatedHours {
    /// The last local time outside such an hour, in seconds. It shows whether the file runs backwards.
    pub(super) last_clear: Option<i64>,
    /// For each series and day, its last local time in the hour, and whether it has reached the second pass.
    passes: HashMap<(u64, i64), ((i64, i64), bool)>,
}

impl RepeatedHours {
    /// Returns whether a series' next local time in a repeated hour is the earlier of its two instants.
    pub(super) fn is_earlier(&mut self, series: u64, time: &DateTimeFields) -> bool {
        let (local, is_descending) = ((time.seconds, time.nanos), self.last_clear > Some(time.local_seconds()));
        let advance = |(last, is_second): &mut (_, bool)| {
            *is_second |= if is_descending { local >= *last } else { local <= *last };
            *last = local;
        };
        self.passes.entry((series, time.days)).and_modify(advance).or_insert((local, false)).1 == is_descending
    }

    /// Returns whether a series has passed through an hour twice.
    pub(super) fn has_second_pass(&self) -> bool {
        self.passes.values().any(|(_, is_second)| *is_second)
    }
}
