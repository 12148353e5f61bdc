//! Counts the rows that would replace each other in a time series, in bounded memory.
//!
//! Rows that come in time order within each series, rising or falling, are proven unique in one pass. Otherwise the
//! hashes of the keys are sorted. If they do not fit in memory, each further pass over the input takes a share of them.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use super::format_count;
use super::options::{AskedOption, Choice, Question};
use model::TimeRange;

/// The key of a row in a time series.
#[derive(Clone, Copy, Hash)]
pub(crate) struct RowKey {
    /// The hash of the tags or the name of the child table.
    pub(super) series: u64,
    pub(super) ticks: i64,
}

/// The bit of a key's hash that says that a time zone may explain its repetition.
const ZONE_BIT: u64 = 1 << 63;

/// Finds rows with equal keys, in one or more passes over all rows.
#[derive(Default)]
pub(crate) struct DuplicateFinder {
    capacity: usize,
    state: RandomState,
    /// The earliest and latest time of each series, or `None` once the order proves nothing.
    ranges: Option<HashMap<u64, (i64, i64)>>,
    /// The hash and the position of each row.
    entries: Vec<(u64, u64)>,
    rows: u64,
    /// The index of the current share and the number of shares, or `None` in the first pass.
    share: Option<(u64, u64)>,
    /// The number of rows that replace an earlier one.
    pub(crate) replaced: u64,
    /// Whether one of them has a time that no time zone could explain.
    has_true_duplicate: bool,
    /// The positions of the first such row and of the row that it replaces.
    example: Option<(u64, u64)>,
    /// The span of all times.
    pub(super) times: Option<TimeRange>,
}

impl DuplicateFinder {
    /// Creates a finder that holds about `capacity` rows of 16 bytes at a time.
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity, ranges: Some(HashMap::new()), ..Self::default() }
    }

    /// Adds a row. Positions must increase.
    pub(crate) fn add(&mut self, key: RowKey, position: u64) {
        self.add_local(key, position, false);
    }

    /// Adds a row. `may_need_zone` means that its time was read without a zone, and daylight saving time may repeat it.
    pub(super) fn add_local(&mut self, key: RowKey, position: u64, may_need_zone: bool) {
        let hash = (self.state.hash_one(key) & !ZONE_BIT) | if may_need_zone { ZONE_BIT } else { 0 };
        self.rows += 1;
        self.times = Some(self.times.unwrap_or(TimeRange::NONE).hull(TimeRange { min: key.ticks, max: key.ticks }));
        if self.share.map_or(self.entries.len() < self.capacity, |(share, shares)| hash % shares == share) {
            self.entries.push((hash, position));
            // A key that repeats very often makes its share larger than the others.
            if self.entries.len().is_multiple_of(2 * self.capacity) {
                self.remove_repeats();
            }
        }
        if let Some(ranges) = &mut self.ranges {
            let (earliest, latest) = ranges.entry(key.series).or_insert((i64::MAX, i64::MIN));
            let is_inside = (*earliest..=*latest).contains(&key.ticks);
            (*earliest, *latest) = (key.ticks.min(*earliest), key.ticks.max(*latest));
            self.ranges.take_if(|ranges| is_inside || ranges.len() > self.capacity / 8);
        }
    }

    fn remove_repeats(&mut self) {
        self.entries.sort_unstable();
        self.entries.dedup_by(|later, earlier| {
            if later.0 == earlier.0 {
                self.replaced += 1;
                self.has_true_duplicate |= later.0 & ZONE_BIT == 0;
                self.example = self.example.into_iter().chain([(later.1, earlier.1)]).min();
            }
            later.0 == earlier.0
        });
    }

    /// Ends a pass, and returns whether the count is still incomplete.
    pub(crate) fn finish_pass(&mut self) -> bool {
        if self.ranges.is_some() {
            return false;
        }
        self.remove_repeats();
        self.entries.clear();
        self.share.map_or(self.rows > self.capacity as u64, |(share, shares)| share + 1 < shares)
    }

    /// Starts a pass after the first.
    pub(super) fn begin_pass(&mut self) {
        self.share = Some(match self.share {
            Some((share, shares)) => (share + 1, shares),
            None => {
                self.replaced = 0;
                (0, self.rows.div_ceil(self.capacity as u64))
            }
        });
    }

    /// Returns a question if rows replace each other. `describe` names the line at a position.
    pub(crate) fn ask(&self, is_new_table: bool, describe: impl Fn(u64) -> String) -> Option<Question> {
        let (later, earlier) = self.example?;
        let rows = format_count(self.replaced, "row");
        let later = describe(later);
        let earlier = describe(earlier);
        let mut message =
            format!("{rows} would be replaced by later ones: {later} has the same time and tags as {earlier}");
        if !self.has_true_duplicate {
            message = format!(
                "the file repeats an hour in which clocks are set back, so name its time zone with --timezone, \
                 such as Europe/Berlin; otherwise {message}"
            );
        }
        let mut choices = vec![offer_replacing()];
        if is_new_table {
            message.push_str("; if a column tells them apart, make it one of the tags");
            choices.push(Choice::new("keep", "keep all rows, in a plain table"));
        }
        Some(Question { option: AskedOption::Duplicates, message, choices })
    }

    /// Returns the question for an input that cannot be read again, although the count is incomplete.
    pub(crate) fn ask_about_unchecked_rows(&self) -> Question {
        let message = format!(
            "the file is not in time order, so only its first {} rows were checked for equal times and tags; \
             marigraph import checks all of them",
            self.capacity
        );
        Question { option: AskedOption::Duplicates, message, choices: vec![offer_replacing()] }
    }
}

fn offer_replacing() -> Choice {
    Choice::new("replace", "keep only the last row for each time")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of replaced rows and of passes.
    fn count(ticks_at: impl Fn(i64) -> i64) -> (u64, u32) {
        let mut finder = DuplicateFinder::new(100);
        let mut passes = 1;
        loop {
            (0..1000).for_each(|row| finder.add(RowKey { series: row % 2, ticks: ticks_at(row as i64 / 2) }, row));
            if !finder.finish_pass() {
                return (finder.replaced, passes);
            }
            finder.begin_pass();
            passes += 1;
        }
    }

    #[test]
    fn input_larger_than_memory_is_counted_exactly() {
        assert_eq!(count(|row| row), (0, 1));
        assert_eq!(count(|row| -row), (0, 1));
        assert_eq!(count(|row| row * 7 % 500), (0, 11));
        assert_eq!(count(|row| row % 499), (2, 11));
        assert_eq!(count(|_| 5), (998, 11));
    }
}
