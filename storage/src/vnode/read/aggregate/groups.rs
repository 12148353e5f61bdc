//! Assigns rows to groups by series and time window.

use std::ops::Range;

use model::TimeRange;
use model::aggregate::Windows;
use model::fast_hash::FastMap;

use crate::block::Keys;
use crate::vnode::read::cells::ColumnView;

/// The start of the window of NULL times. No timestamp has this value.
pub(super) const NULL_WINDOW: i64 = i64::MIN + 1;

/// Consecutive rows that belong to one group and one series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupSpan {
    pub(super) group: u32,
    pub(super) start: u32,
    pub(super) end: u32,
}

impl GroupSpan {
    /// Returns the rows as a range.
    pub(super) fn rows(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }
}

/// The distinct groups found so far. Rows usually arrive in series or window order, so most groups are found without a
/// hash lookup.
pub(super) struct Groups {
    pub(super) by_series: bool,
    windows: Option<Windows>,
    /// The times to which the windows of a time column are cut.
    pub(super) valid: TimeRange,
    /// The series of each group. It is meaningful only when grouping by series.
    pub(super) sids: Vec<u32>,
    /// The start of each group's window, if there are windows.
    pub(super) starts: Vec<i64>,
    /// Maps (series id, window start) to the group number. It is built lazily, once rows arrive out of group order.
    index: FastMap<(u32, i64), u32>,
    /// The greatest (series id, window start) of any group. A greater pair must be a new group, and needs no hash
    /// lookup.
    greatest: Option<(u32, i64)>,
    /// The number of the group that the previous lookup returned. The next lookup tries it first.
    last: usize,
    /// The timestamps, row range and first decoded row of the block that was last divided into time windows. If the
    /// next block has the same ones, that division is reused.
    last_split: Option<(Keys, Range<usize>, usize)>,
}

impl Groups {
    /// Creates an empty set of groups.
    pub(super) fn new(by_series: bool, windows: Option<Windows>) -> Self {
        let sids = Vec::new();
        let starts = Vec::new();
        Self {
            by_series,
            windows,
            valid: TimeRange::ALL,
            sids,
            starts,
            index: FastMap::default(),
            greatest: None,
            last: 0,
            last_split: None,
        }
    }

    /// Returns the number of groups.
    pub(super) fn len(&self) -> usize {
        self.sids.len()
    }

    /// Returns whether rows are grouped by time windows.
    pub(super) fn has_windows(&self) -> bool {
        self.windows.is_some()
    }

    /// Returns the number of distinct windows among the groups.
    pub(super) fn count_windows(&self) -> usize {
        if !self.by_series {
            return self.starts.len();
        }
        let mut starts = self.starts.clone();
        starts.sort_unstable();
        starts.dedup();
        starts.len()
    }

    /// Removes all groups.
    pub(super) fn clear(&mut self) {
        self.sids.clear();
        self.starts.clear();
        self.index.clear();
        self.greatest = None;
        self.last = 0;
        self.last_split = None;
    }

    /// Returns the group of a series' rows with keys in `first..=last`, or `None` if they span several groups.
    pub(super) fn group_of_range(&mut self, sid: u32, first: i64, last: i64) -> Option<u32> {
        let window = self.find_window(first);
        (last <= window.max).then(|| self.find_or_add(sid, window.min))
    }

    /// Returns the times that share a window with `time`. Without windows, all later ones do, and the start is 0.
    pub(super) fn find_window(&self, time: i64) -> TimeRange {
        match self.windows.as_ref().map(|windows| windows.bounds_of(time)) {
            None => TimeRange { min: 0, max: i64::MAX },
            Some((min, max)) if self.valid.contains(time) => self.valid.intersect(TimeRange { min, max }),
            Some(_) => TimeRange { min: time, max: time },
        }
    }

    /// Like [`Self::split_rows`], for the `times` of a column, which can be in any order.
    pub(super) fn split_unordered(
        &mut self,
        mut rows: Range<usize>,
        times: ColumnView<'_>,
        has_match: impl Fn(Range<usize>) -> bool,
        spans: &mut Vec<GroupSpan>,
    ) {
        while !rows.is_empty() {
            let window = times.integer(rows.start).map(|time| self.find_window(time));
            let length = match (window, times) {
                (Some(window), ColumnView::Longs(values, None)) => Some(count_leading(&values[rows.clone()], window)),
                (Some(window), _) => {
                    rows.clone().position(|row| !times.integer(row).is_some_and(|time| window.contains(time)))
                }
                (None, _) => rows.clone().position(|row| times.is_valid(row)),
            };
            let end = length.map_or(rows.end, |length| rows.start + length.max(1));
            if has_match(rows.start..end) {
                let group = self.find_or_add(0, window.map_or(NULL_WINDOW, |window| window.min));
                spans.push(GroupSpan { group, start: rows.start as u32, end: end as u32 });
            }
            rows.start = end;
        }
    }

    /// Returns the number of the most recently used group. Returns `None` if there is no group yet, or rows are grouped
    /// by series and that group is not for `sid`.
    pub(super) fn last_group_of(&self, sid: u32) -> Option<usize> {
        let known = self.sids.get(self.last)?;
        (!self.by_series || *known == sid).then_some(self.last)
    }

    /// Returns whether the caller can reuse the [`GroupSpan`]s of the previous block. For that, `rows` must fall into
    /// the same time windows as in the previous call. This is common, because devices that are polled together have the
    /// same timestamps. `offset` is the block's first decoded row.
    pub(super) fn can_reuse_split(&mut self, rows: &[(u32, Range<usize>)], keys: &Keys, offset: usize) -> bool {
        let cut = match (rows, keys) {
            ([(_, rows)], Keys::Even { .. }) if !self.by_series => Some((keys.clone(), rows.clone(), offset)),
            _ => None,
        };
        let same = cut.is_some() && cut == self.last_split;
        self.last_split = cut;
        same
    }

    /// Divides `rows` of series `sid` by time window, and appends each part with its group number to `spans`. The
    /// timestamps `keys` must ascend. Without windows, there is one part and `keys` is not read. A part for which
    /// `has_match` is false does not become a group.
    pub(super) fn split_rows(
        &mut self,
        sid: u32,
        rows: Range<usize>,
        keys: &Keys,
        has_match: impl Fn(Range<usize>) -> bool,
        spans: &mut Vec<GroupSpan>,
    ) {
        let mut at = rows.start;
        // The number of rows in each complete window, if that is constant.
        let rows_per_window = match (&self.windows, keys) {
            (Some(Windows::Fixed { step: window, .. }), Keys::Even { step, .. }) => {
                window.checked_rem(*step).filter(|rest| *rest == 0).and_then(|_| usize::try_from(window / step).ok())
            }
            _ => None,
        };

        // The last tick of the previous window.
        let mut previous_end: Option<i64> = None;
        while at < rows.end {
            let (start, end) = match (&self.windows, previous_end, rows_per_window) {
                (None, ..) => (0, rows.end),
                // With evenly spaced keys, the windows after the first are found without reading a key.
                (Some(Windows::Fixed { step, .. }), Some(last), Some(rows_per_window)) => {
                    previous_end = Some(last.saturating_add(*step));
                    (last.saturating_add(1), at.saturating_add(rows_per_window).min(rows.end))
                }
                (Some(windows), ..) => {
                    let key = keys.at(at);
                    let (start, last) = match (windows, previous_end) {
                        // The next row is usually in the next window, which can be found without a division.
                        (Windows::Fixed { step, .. }, Some(previous_end))
                            if key <= previous_end.saturating_add(*step) =>
                        {
                            (previous_end + 1, previous_end.saturating_add(*step))
                        }
                        _ => windows.bounds_of(key),
                    };
                    previous_end = Some(last);
                    (start, keys.first_row_after(at, rows.end, last))
                }
            };

            if has_match(at..end) {
                let group = self.find_or_add(sid, start);
                spans.push(GroupSpan { group, start: at as u32, end: end as u32 });
            }
            at = end;
        }
    }

    /// Returns the identity of a group: its series (0 unless grouping by series) and its window start.
    fn group_key(&self, group: usize) -> Option<(u32, i64)> {
        Some((if self.by_series { *self.sids.get(group)? } else { 0 }, *self.starts.get(group)?))
    }

    fn find_or_add(&mut self, sid: u32, start: i64) -> u32 {
        let place = (if self.by_series { sid } else { 0 }, start);
        // Groups usually recur in the same order, so try the last group and its successor first.
        for guess in [self.last, self.last + 1] {
            if self.group_key(guess) == Some(place) {
                self.last = guess;
                return guess as u32;
            }
        }
        let next = self.sids.len();
        if self.greatest.is_none_or(|greatest| greatest < place) {
            self.greatest = Some(place);
        } else {
            for group in self.index.len()..next {
                if let Some(place) = self.group_key(group) {
                    self.index.insert(place, group as u32);
                }
            }
            if let Some(group) = self.index.get(&place) {
                self.last = *group as usize;
                return *group;
            }
        }
        self.sids.push(sid);
        self.starts.push(start);
        self.last = next;
        next as u32
    }
}

/// Returns the number of `times` before the first one outside `window`.
fn count_leading(times: &[i64], window: TimeRange) -> usize {
    let is_inside = |time: &&i64| time.wrapping_sub(window.min).cast_unsigned() <= window.max.abs_diff(window.min);
    let whole = 8 * times.as_chunks::<8>().0.iter().take_while(|part| part.iter().all(|time| is_inside(&time))).count();
    whole + times[whole..].iter().take_while(is_inside).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window_ranges(groups: &Groups, stretches: &[GroupSpan]) -> Vec<(i64, Range<usize>)> {
        stretches.iter().map(|s| (groups.starts[s.group as usize], s.rows())).collect()
    }

    /// Computing the windows of evenly spaced keys gives the same result as searching, for any key step and window
    /// size.
    #[test]
    fn computed_keys_split_like_decoded_keys() {
        for (step, offset) in [(1, 0), (7, 3), (10, -4), (60, 0), (1000, 1), (i64::MAX, 0)] {
            let windows = Windows::Fixed { step, offset };
            for (first, every) in [(-500, 1), (0, 10), (3, 10), (-7, 60), (5, 7), (9, 0), (i64::MAX - 5000, 10)] {
                let even = Keys::Even { first, step: every, rows: 300 };
                let each = Keys::Decoded { start: 0, keys: even.slice(0..300).into_owned() };
                for rows in [0..300, 7..211, 299..300] {
                    let cut = |keys: &Keys| {
                        let mut groups = Groups::new(true, Some(windows.clone()));
                        let mut stretches = Vec::new();
                        groups.split_rows(1, rows.clone(), keys, |_| true, &mut stretches);
                        window_ranges(&groups, &stretches)
                    };
                    assert_eq!(cut(&even), cut(&each), "{windows:?} {first}+{every} {rows:?}");
                }
            }
        }
    }

    /// A split is reused for a series with the same keys and rows, but not when anything differs.
    #[test]
    fn split_is_reused_for_equal_rows() {
        let even = |first| Keys::Even { first, step: 10, rows: 100 };
        let mut groups = Groups::new(false, Some(Windows::Fixed { step: 60, offset: 0 }));
        let asked = |groups: &mut Groups, sid, rows, keys| groups.can_reuse_split(&[(sid, rows)], &keys, 0);
        assert!(!asked(&mut groups, 1, 0..100, even(0)));
        assert!(asked(&mut groups, 2, 0..100, even(0)));
        assert!(!asked(&mut groups, 3, 0..99, even(0)));
        assert!(!asked(&mut groups, 3, 0..99, even(10)));
        assert!(asked(&mut groups, 4, 0..99, even(10)));
        assert!(
            !groups.can_reuse_split(&[(5, 7..9)], &even(10), 7) && !groups.can_reuse_split(&[(6, 7..9)], &even(10), 3)
        );
        assert!(!asked(&mut groups, 4, 0..99, even(10)) && asked(&mut groups, 5, 0..99, even(10)));
        groups.clear();
        assert!(!asked(&mut groups, 5, 0..99, even(10)));
        let each = Keys::Decoded { start: 0, keys: (0..9).collect() };
        assert!(!asked(&mut groups, 5, 0..9, each.clone()) && !asked(&mut groups, 6, 0..9, each));
        let mut groups = Groups::new(true, Some(Windows::Fixed { step: 60, offset: 0 }));
        assert!(!asked(&mut groups, 1, 0..100, even(0)) && !asked(&mut groups, 2, 0..100, even(0)));
    }

    #[test]
    fn groups_are_not_duplicated() {
        for by_series in [false, true] {
            let mut groups = Groups::new(by_series, Some(Windows::Fixed { step: 10, offset: 0 }));
            let mut stretches = Vec::new();
            let keys = Keys::Even { first: 0, step: 5, rows: 8 };
            // First some rows of two series, then rows that fall before, between and after them.
            for (sid, rows) in [(2, 2..4), (4, 2..4), (4, 0..8), (2, 0..8), (1, 4..8), (3, 2..4), (4, 6..8)] {
                groups.split_rows(sid, rows, &keys, |_| true, &mut stretches);
            }
            let mut places: Vec<_> = groups.sids.iter().copied().zip(groups.starts.iter().copied()).collect();
            let expected = if by_series { 4 + 4 + 2 + 1 } else { 4 };
            assert_eq!(places.len(), expected);
            places.sort_unstable();
            places.dedup();
            assert_eq!(places.len(), expected);
        }
    }

    #[test]
    fn spans_end_at_window_boundaries() {
        let mut groups = Groups::new(false, Some(Windows::Fixed { step: 10, offset: 3 }));
        let each = Keys::Decoded { start: 0, keys: (-20..30).collect() };
        for keys in [each, Keys::Even { first: -20, step: 1, rows: 50 }] {
            let mut stretches = Vec::new();
            groups.split_rows(1, 0..50, &keys, |_| true, &mut stretches);
            groups.split_rows(2, 0..3, &keys, |_| true, &mut stretches);
            let shown = window_ranges(&groups, &stretches);
            let expected =
                [(-27, 0..3), (-17, 3..13), (-7, 13..23), (3, 23..33), (13, 33..43), (23, 43..50), (-27, 0..3)];
            assert_eq!(shown, expected);
            assert_eq!(groups.count_windows(), 6);
        }
    }
}
