//! Finds first and last values by reading inwards from the ends of the time range, until every group has them.

use model::TimeRange;
use model::scan::Order;

use crate::halt::Halt;
use crate::vnode::read::aggregate::states::{AggregateStates, RangeEnd};
use crate::vnode::read::scan::ScanInput;
use crate::vnode::read::segment::SeriesFilter;
use crate::vnode::read::steps::{ScanSteps, split_range};
use crate::vnode::read::view::View;

/// The rows of each series that the first rounds read, where the newest rows need a merge.
const NARROW_ROUND_ROWS: [u64; 2] = [2, 32];

/// Finds first or last values without a full scan. The search starts at one end of the query's time range and moves
/// inwards in rounds, reading ever larger time spans.
///
/// A query may run one search from each end. Both may read the same row, which does not change the result.
pub(super) struct EndSearch {
    end: RangeEnd,
    by_series: bool,
    /// The series whose first or last value had not been found when the search began reading its current time span.
    series: SeriesFilter,
    /// The time range left to search after the span that is being read, or `None` if that span is the last.
    unread: Option<TimeRange>,
    /// The series whose first or last values were all found in the current time span, so that the search can drop them.
    complete: Vec<u32>,
    rounds: usize,
}

impl EndSearch {
    /// Returns one search for each end of the time range that the aggregates need: the oldest for `first`, the newest
    /// for `last`. The list is empty if some aggregate, such as `sum`, needs every row.
    pub(super) fn plan(
        states: &[AggregateStates],
        series: &SeriesFilter,
        range: TimeRange,
        by_series: bool,
    ) -> Vec<Self> {
        let ends: Vec<RangeEnd> = states.iter().map(AggregateStates::end).collect::<Option<_>>().unwrap_or_default();
        let search =
            |end| Self { end, by_series, series: series.clone(), unread: Some(range), complete: Vec::new(), rounds: 0 };
        [RangeEnd::Oldest, RangeEnd::Newest].into_iter().filter(|end| ends.contains(end)).map(search).collect()
    }

    /// Marks the series that the search can stop reading, because no unread row can change their first or last values.
    /// `sids[i]` is the series id of group `i`.
    pub(super) fn record_complete(&mut self, sids: &[u32], states: &[AggregateStates]) {
        let Some(unread) = self.unread else { return };
        let is_final = |key: i64| if self.end == RangeEnd::Newest { key > unread.max } else { key < unread.min };
        for (group, sid) in sids.iter().enumerate() {
            let mut searched = states.iter().filter(|states| states.end() == Some(self.end));
            if searched.all(|states| states.chosen_key(group).is_some_and(is_final)) {
                self.complete.push(*sid);
            }
        }
    }

    /// Plans the scan of the next time span, for the series that still lack a first or last value. Returns `None` if
    /// all have one, or the whole range has been read.
    pub(super) fn start_round(&mut self, prepared: &ScanInput) -> Result<Option<ScanSteps>, Halt> {
        let Some(unread) = self.unread else { return Ok(None) };
        let mut complete = std::mem::take(&mut self.complete);
        if !complete.is_empty() {
            let mut sids = if self.by_series { prepared.list_series(&self.series) } else { Vec::new() };
            complete.sort_unstable();
            sids.retain(|sid| complete.binary_search(sid).is_err());
            if sids.is_empty() {
                return Ok(None);
            }
            self.series = SeriesFilter::Set(sids.into());
        }
        self.rounds += 1;
        let (range, rest) =
            split_range(prepared, &self.series, unread, self.rounds.div_ceil(2), self.end == RangeEnd::Newest)?;
        if self.end == RangeEnd::Newest
            && (self.series.few().is_none() || cfg!(test))
            && let Some(min) =
                NARROW_ROUND_ROWS.get(self.rounds - 1).and_then(|rows| find_newest_rows(&prepared.view, range, *rows))
        {
            self.unread = Some(TimeRange { max: min - 1, ..unread });
            return Ok(Some(ScanSteps::new(self.series.clone(), TimeRange { min, ..range }, Order::Any)));
        }
        self.unread = rest;
        Ok(Some(ScanSteps::new(self.series.clone(), range, Order::Any)))
    }
}

/// Returns the time from which each series has about `rows` rows in `range`. Returns `None` if the whole range has few
/// more, or if block headers probably answer the search.
fn find_newest_rows(view: &View, range: TimeRange, rows: u64) -> Option<i64> {
    let needs_merge = view.chunks.iter().any(|chunk| chunk.key_range.overlaps(range))
        || view.runs.slices(range).iter().any(|slice| view.runs.runs_of(slice).len() > 1);
    let row_target = rows * view.list.len() as u64;
    let TimeRange { min: mut enough, max: mut too_late } =
        view.find_stored_range(range).filter(|_| needs_merge && view.estimate_rows(range) > 2 * row_target)?;
    while too_late.abs_diff(enough) > 1 {
        let min = enough.midpoint(too_late);
        if view.estimate_rows(TimeRange { min, ..range }) >= row_target { enough = min } else { too_late = min }
    }
    (enough > range.min).then_some(enough)
}
