//! The writer's view of each group, as of the last record that it has added to a batch.
//!
//! This lags behind [`super::group::GroupCore`] by the queued operations. The opening of each new segment stores this
//! state. It also determines which segments are still needed, because a purge must not release a segment before it has
//! been written.

use std::collections::{BTreeMap, VecDeque};

use model::VgroupId;

use super::format::{BatchRecord, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES, StateRecord, put_record};
use super::types::Position;

/// The state of one group as it has been written to the log.
#[derive(Debug, Default)]
pub(crate) struct WriterGroupState {
    /// The serial number of the last written record.
    pub(crate) serial: u64,
    pub(crate) state: StateRecord,
    /// The range of log indices that the group still has in each segment file, oldest segment first.
    pub(crate) spans: VecDeque<Span>,
    /// If the group's log is damaged, the number of the oldest segment that mentions the group. That segment and all
    /// later ones are kept until the group is dropped.
    pub(crate) pinned: Option<u64>,
}

/// The range of one group's entries within one segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) sequence: u64,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl WriterGroupState {
    /// Records that entry `index` was written to segment `sequence`.
    pub(crate) fn record_entry(&mut self, sequence: u64, index: u64) {
        match self.spans.back_mut() {
            Some(span) if span.sequence == sequence => span.last = index,
            _ => self.spans.push_back(Span { sequence, first: index, last: index }),
        }
    }

    /// Removes the entries after `index`, or all entries for `None`.
    pub(crate) fn truncate_after(&mut self, index: Option<u64>) {
        let end = index.map_or(0, |index| index + 1);
        while self.spans.back().is_some_and(|span| span.first >= end) {
            self.spans.pop_back();
        }
        if let Some(span) = self.spans.back_mut() {
            span.last = span.last.min(end - 1);
        }
    }

    /// Removes the entries up to and including `position`.
    pub(crate) fn purge(&mut self, position: Position) {
        if self.state.purged.is_some_and(|purged| purged.index >= position.index) {
            return;
        }
        self.state.purged = Some(position);
        while self.spans.front().is_some_and(|span| span.last <= position.index) {
            self.spans.pop_front();
        }
    }

    /// Returns the oldest segment that the group still needs.
    pub(crate) fn oldest_needed_segment(&self) -> Option<u64> {
        let entries = self.spans.front().map(|span| span.sequence);
        [entries, self.pinned].into_iter().flatten().min()
    }
}

/// Encodes the records that start a segment and hold the state of every Raft group. Each group appears both in a
/// leading list and in its own `State` record, so that one damaged record cannot make it disappear.
pub(crate) fn encode_opening(groups: &BTreeMap<VgroupId, WriterGroupState>, seed: u32) -> Vec<u8> {
    let mut states = Vec::new();
    for (id, carried) in groups {
        let header = RecordHeader::new(RecordKind::State, *id, carried.serial);
        put_record(&mut states, seed, header, &carried.state.encode());
    }
    let bytes = (BatchRecord::record_bytes(groups.len()) + states.len()) as u64;
    let synced = SEGMENT_HEADER_BYTES as u64 + bytes;
    let names = BatchRecord { synced, bytes, groups: Some(groups.keys().copied().collect()) };
    let mut opening = names.encode(seed, groups.len());
    opening.append(&mut states);
    opening
}
