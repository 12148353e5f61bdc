//! Builds the result batches of an aggregation.

use arrow::array::{ArrayRef, RecordBatch};

use super::Aggregation;
use super::group_batch::GroupBatch;
use super::value_groups::ValueGroups;
use crate::halt::Halt;

/// The number of groups at which an aggregation returns its partial results and starts afresh, to bound its memory.
pub(super) const GROUPS_MAX: usize = if cfg!(test) { 7 } else { 65_536 };
/// The same limit for the size of the text keys.
const TEXT_BYTES_MAX: usize = 1 << 20;

impl Aggregation {
    pub(super) fn count_groups(&self) -> usize {
        self.value_groups.as_ref().map_or(self.groups.len(), ValueGroups::len)
    }

    /// Returns whether the groups should be emitted before more rows are read.
    pub(super) fn is_full(&self) -> bool {
        fail::fail_point!("aggregate.emit_early", |_| self.count_groups() > 0);
        self.count_groups() >= GROUPS_MAX
            || self.value_groups.as_ref().is_some_and(|groups| groups.estimate_bytes() >= TEXT_BYTES_MAX)
    }

    /// Returns the keys and states of all groups, and clears the groups.
    pub(super) fn emit(&mut self) -> Result<RecordBatch, Halt> {
        let states = self.emit_states();
        let mut sids = std::mem::take(&mut self.groups.sids);
        let mut starts = std::mem::take(&mut self.groups.starts);
        self.groups.clear();
        let mut texts = Vec::new();
        if let Some(value_groups) = &mut self.value_groups {
            let parents;
            (parents, texts) = value_groups.emit();
            (sids, starts) = parents.iter().map(|group| (sids[*group as usize], starts[*group as usize])).unzip();
        }
        let groups = GroupBatch { sids, starts, texts, states };
        match &self.refresh {
            Some(part) => part.record(groups, &self.tables),
            None => groups.into_result(&self.request, &self.tables),
        }
    }

    /// Returns the states of all groups, and clears them.
    pub(super) fn emit_states(&mut self) -> Vec<ArrayRef> {
        if let Some(search) = self.searches.last_mut() {
            search.record_complete(&self.groups.sids, &self.states);
        }
        let rows = self.count_groups();
        let precision = self.request.rows.precision;
        let mut columns = Vec::new();
        for states in &mut self.states {
            states.resize(rows);
            columns.extend(states.emit(precision));
        }
        columns
    }
}
