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
        false if is_any_of(word, &["Eastern", "Central", "Mountain", "Pacific"]) => compact.contains("TIME"),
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
    last_clear: Option<i64>,
    /// The progress of each series on each day.
    passes: HashMap<(u64, i64), Pass>,
    /// Whether a series has passed through an hour twice.
    pub(super) has_second_pass: bool,
}

/// The way of one series through a repeated hour. Times are local seconds.
struct Pass {
    entered_from: Option<i64>,
    last: Option<i64>,
    longest_step: Option<i64>,
    is_second: bool,
}

impl RepeatedHours {
    /// Records a local time outside a repeated hour.
    pub(super) fn add_clear_time(&mut self, local: i64) {
        // A file that starts within the hour was taken to run forwards.
        if self.last_clear.replace(local).is_none() && self.passes.values().any(|pass| pass.last > Some(local)) {
            self.has_second_pass = false;
        }
    }

    /// Returns whether a series' next local time in a repeated hour is the earlier of its two instants.
    pub(super) fn is_earlier(&mut self, series: u64, time: &DateTimeFields) -> bool {
        const HOUR: i64 = 3600;
        let local = time.local_seconds();
        let clear = self.last_clear;
        let enter = || Pass {
            entered_from: clear,
            last: None,
            longest_step: clear.map(|clear| (local - clear).abs()),
            is_second: false,
        };
        let pass = self.passes.entry((series, time.days)).or_insert_with(enter);
        let is_descending = pass.entered_from > Some(local);
        if clear != pass.entered_from && (clear > Some(local)) == is_descending {
            *pass = enter();
        }
        if let Some(last) = pass.last.replace(local) {
            let step = if is_descending { last - local } else { local - last };
            // A duplicate or a slightly late row would imply an unusual gap.
            let usual_gap = pass.longest_step.map_or(HOUR, |longest| (longest * 3 / 2).max(HOUR / 2));
            pass.is_second |= step <= 0 && step + HOUR <= usual_gap && (step < 0 || time.nanos == 0);
            pass.longest_step = pass.longest_step.max(Some(step));
        }
        self.has_second_pass |= pass.is_second;
        pass.is_second == is_descending
    }
}
