//! Finds first and last values by reading inwards from the ends of the time range, until every group has them.

use model::TimeRange;
use model::scan::Order;

use crate::halt::Halt;
use crate::vnode::read::aggregate::states::{AggregateStates, RangeEnd};
use crate::vnode::read::scan::ScanInput;
use crate::vnode::read::segment::SeriesFilter;
use crate::vnode::read::steps::{ScanSteps, split_range};

/// A search from one end of the time range, in rounds of growing size. A request may need a search from each end. That
/// is correct, because reading a row twice does not change a first or last value.
pub(super) struct EndSearch {
    end: RangeEnd,
    by_series: bool,
    /// The series that still lacked a value when this round started.
    series: SeriesFilter,
    /// The range that is left after this round.
    unread: Option<TimeRange>,
    /// The series that got all their values in this round.
    complete: Vec<u32>,
    rounds: usize,
}

impl EndSearch {
    /// Returns the searches that answer these aggregates, or none if one of them needs every row.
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

    /// Records the groups that no unread row can change. `sids` has the series of each group.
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

    /// Returns the steps of the next round, or `None` when the search is over.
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
        self.unread = rest;
        Ok(Some(ScanSteps::new(self.series.clone(), range, Order::Any)))
    }
}
