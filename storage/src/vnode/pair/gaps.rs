//! Detects that a source has lost changes which its sink already has, for example after a snapshot of a running machine
//! was restored.
//!
//! Every replication position of a sink was once the latest version of its source. A restored source jumps from the
//! latest version in the snapshot straight to the version of its first new write, and so skips the sink's position.

use std::ops::Range;

use model::replication::pair::SITE_BITS;
use serde::{Deserialize, Serialize};

/// The maximum number of skipped version ranges to remember. Only the widest are kept. That is enough to detect a
/// rollback to a machine snapshot, which skips a wide range: all the time from the snapshot to the restart.
const GAPS_MAX: usize = 256;

/// The widest ranges of versions that this vnode has jumped over since the partner cluster's last confirmation. If the
/// partner's replication position lies in one, this vnode has lost changes that it once sent.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct SkippedPositions {
    /// The ranges of versions that the vnode jumped over without assigning them to a change, widest first.
    gaps: Vec<Range<u64>>,
}

impl SkippedPositions {
    /// Records that the vnode's latest version rose from `from` to `to`, skipping the versions in between.
    pub(super) fn advance(&mut self, from: u64, to: u64) {
        let gap = (from | SITE_BITS) + 1..to | SITE_BITS;
        let place = self.gaps.partition_point(|known| known.end - known.start >= gap.end.saturating_sub(gap.start));
        if !gap.is_empty() && place < GAPS_MAX {
            self.gaps.insert(place, gap);
            self.gaps.truncate(GAPS_MAX);
        }
    }

    /// Forgets the skipped version ranges that end at or before `version`, the position that the partner cluster has
    /// confirmed.
    pub(super) fn forget_before(&mut self, version: u64) {
        self.gaps.retain(|gap| gap.end > version);
    }

    /// Returns whether `version` lies in a remembered range of skipped versions. The vnode cannot have sent such a
    /// version as a replication position.
    pub(super) fn contains(&self, version: u64) -> bool {
        self.gaps.iter().any(|gap| gap.contains(&version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn widest_gaps_are_kept_and_exclude_exported_positions() {
        let versions: Vec<u64> = [1].into_iter().chain((1_001..9_000).step_by(20)).collect();
        let mut skipped = SkippedPositions::default();
        versions.windows(2).for_each(|step| skipped.advance(step[0], step[1]));
        assert!(skipped.contains(503) && skipped.gaps.len() == GAPS_MAX);
        assert!(!versions.iter().any(|version| skipped.contains(version | SITE_BITS)));
        skipped.forget_before(1_003);
        assert!(!skipped.contains(503));
    }
}
