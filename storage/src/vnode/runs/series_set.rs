//! The set of series that have rows in a run. A query for other series skips the run without reading a block header.

use serde::{Deserialize, Serialize};

/// A set of sids, stored as ascending, disjoint, inclusive ranges.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SeriesSet {
    ranges: Vec<(u32, u32)>,
}

impl SeriesSet {
    /// Builds the set from sids in any order, possibly with duplicates.
    pub(crate) fn new(mut sids: Vec<u32>) -> Self {
        sids.sort_unstable();
        let ranges = sids.chunk_by(|a, b| b - a <= 1).map(|range| (range[0], range[range.len() - 1]));
        Self { ranges: ranges.collect() }
    }

    /// Returns whether the set contains any of `sids`, which must be sorted.
    pub(crate) fn contains_any(&self, mut sids: &[u32]) -> bool {
        while let Some(sid) = sids.first() {
            match self.ranges.get(self.ranges.partition_point(|(_, last)| last < sid)) {
                Some((first, _)) if first <= sid => return true,
                Some((first, _)) => sids = &sids[sids.partition_point(|sid| sid < first)..],
                None => break,
            }
        }
        false
    }

    /// Returns the memory used by the set in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.ranges.capacity() * size_of::<(u32, u32)>()
    }

    /// Encodes the set for storing in a run.
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a series set is always serializable")
    }

    /// Decodes a stored set. Returns `None` if the bytes are invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}
