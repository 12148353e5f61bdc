//! Tells the two passes apart of the hour that the end of daylight saving time repeats.
//!
//! A series proves which instants it means in one of two ways: its times step back once, or each occurs exactly twice.

use std::collections::HashMap;

use chrono::{Datelike, NaiveDate, Weekday};
use syntax::pgvalue::DateTimeFields;

const HOUR: i64 = 3600;
/// The number of different rows of a series that are remembered in one hour.
const ROWS_MAX: usize = 4096;

/// Follows the local times of one column through the repeated hours.
#[derive(Default)]
pub(super) struct RepeatedHours {
    /// The last local time outside such an hour, in seconds. It shows whether the file runs backwards.
    last_clear: Option<i64>,
    /// The progress of each series on each day.
    passes: HashMap<(u64, i64), Pass>,
    /// The keys of the passes that have had a row since `last_clear`.
    open: Vec<(u64, i64)>,
    /// Whether a series has passed through an hour twice.
    pub(super) has_second_pass: bool,
}

/// The way of one series through a repeated hour. Times are local seconds.
#[derive(Default)]
struct Pass {
    first_line: u64,
    entered_from: Option<i64>,
    last: Option<i64>,
    longest_step: Option<i64>,
    /// The number of rows with each second key and time, until the times step back.
    counts: HashMap<(u64, i64, i64), u32>,
    has_stepped_back: bool,
    is_open: bool,
    /// Whether the order of the rows contradicts itself.
    is_disordered: bool,
}

/// The identity of a row, without its time.
#[derive(Clone, Copy)]
pub(super) struct RowIdentity {
    /// The hash of the tags.
    pub(super) series: u64,
    /// The hash of the tags and the second key.
    pub(super) row: u64,
    pub(super) line: u64,
}

impl RepeatedHours {
    /// Records a local time outside a repeated hour.
    pub(super) fn add_clear_time(&mut self, local: i64) {
        for key in self.open.drain(..) {
            let Some(pass) = self.passes.get_mut(&key) else { continue };
            let is_descending = pass.entered_from > pass.last;
            let has_turned = (Some(local) > pass.last) == is_descending;
            pass.is_open = false;
            pass.is_disordered |= has_turned;
            // A file that starts within the hour was taken to run forwards.
            self.has_second_pass &= !has_turned || self.last_clear.is_some();
        }
        self.last_clear = Some(local);
    }

    /// Returns whether a row's local time in a repeated hour is the earlier of its two instants.
    pub(super) fn is_earlier(&mut self, identity: RowIdentity, time: &DateTimeFields) -> bool {
        let local = time.local_seconds();
        let clear = self.last_clear;
        let enter = || Pass {
            first_line: identity.line,
            entered_from: clear,
            longest_step: clear.map(|clear| (local - clear).abs()),
            ..Pass::default()
        };
        let key = (identity.series, time.days);
        let pass = self.passes.entry(key).or_insert_with(enter);
        let is_descending = pass.entered_from > Some(local);
        if !pass.is_open {
            let is_resumed = pass.last.is_some();
            if is_resumed && (clear > Some(local)) == is_descending {
                *pass = enter();
            }
            (pass.is_open, pass.is_disordered) = (true, is_resumed);
            self.open.push(key);
        }

        if let Some(last) = pass.last.replace(local) {
            let step = if is_descending { last - local } else { local - last };
            // A slightly late row would imply an unusual gap.
            let usual_gap = pass.longest_step.map_or(HOUR, |longest| (longest * 3 / 2).max(HOUR / 2));
            if step < 0 && step + HOUR <= usual_gap {
                pass.is_disordered |= pass.has_stepped_back || pass.counts.values().any(|count| *count > 1);
                (pass.has_stepped_back, pass.counts) = (true, HashMap::new());
            }
            pass.longest_step = pass.longest_step.max(Some(step));
        }
        let mut is_second = pass.has_stepped_back;
        if !is_second && pass.counts.len() < ROWS_MAX {
            let count = pass.counts.entry((identity.row, local, time.nanos)).or_default();
            *count += 1;
            is_second = *count > 1;
        }
        self.has_second_pass |= is_second;
        is_second == is_descending
    }

    /// Returns the first line whose instant the rows do not prove. Pairs of equal times prove nothing if the file
    /// `has_other_pairs`, outside these hours.
    pub(super) fn find_unclear_line(&self, has_other_pairs: bool) -> Option<u64> {
        let is_proven = |pass: &Pass| {
            let has_pairs = !has_other_pairs && pass.counts.values().all(|count| *count == 2);
            !pass.is_disordered && (pass.has_stepped_back || has_pairs)
        };
        self.passes.values().filter(|pass| !is_proven(pass)).map(|pass| pass.first_line).min()
    }
}

/// Returns whether the clocks of Europe, North America or Australia may show this local time twice.
pub(super) fn is_commonly_repeated(time: &DateTimeFields) -> bool {
    let is_autumn_sunday = |date: NaiveDate| {
        date.weekday() == Weekday::Sun && matches!((date.month(), date.day()), (10, 25..) | (4 | 11, ..=7))
    };
    (HOUR..=4 * HOUR).contains(&time.seconds)
        && chrono::DateTime::from_timestamp_secs(time.local_seconds())
            .is_some_and(|at| is_autumn_sunday(at.date_naive()))
}
