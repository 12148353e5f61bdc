//! Detects that a source has lost changes which its sink already has, for example after a snapshot of a running machine
//! was restored.
//!
//! Every replication position of a sink was once the latest version of its source. A restored source jumps from the
//! latest version in the snapshot straight to the version of its first new write, and so skips the sink's position.

use std::ops::Range;

use model::pair::SITE_BITS;

/// The number of skipped version ranges (gaps) that are remembered. Only the widest are kept. The gap left by restoring
/// a machine snapshot spans the lost time and the restart, so it is among the widest.
const GAPS_MAX: usize = 16;

/// The widest ranges of replication positions that a vnode has skipped since it was opened.
#[derive(Default)]
pub(crate) struct SkippedPositions {
    /// The skipped ranges, widest first.
    gaps: Vec<Range<u64>>,
}

impl SkippedPositions {
    /// Records that the latest version jumped from `from` to `to`.
    pub(super) fn advance(&mut self, from: u64, to: u64) {
        let gap = (from | SITE_BITS) + 1..to | SITE_BITS;
        let place = self.gaps.partition_point(|known| known.end - known.start >= gap.end.saturating_sub(gap.start));
        if !gap.is_empty() && place < GAPS_MAX {
            self.gaps.insert(place, gap);
            self.gaps.truncate(GAPS_MAX);
        }
    }

    /// Forgets the gaps that the sink has passed.
    pub(super) fn forget_before(&mut self, version: u64) {
        self.gaps.retain(|gap| gap.end > version);
    }

    /// Returns whether `version` lies in one of the remembered gaps.
    pub(super) fn contains(&self, version: u64) -> bool {
        self.gaps.iter().any(|gap| gap.contains(&version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn widest_gaps_are_kept_and_exclude_exported_positions() {
        let versions: Vec<u64> = [1].into_iter().chain((1_001..2_000).step_by(20)).collect();
        let mut skipped = SkippedPositions::default();
        versions.windows(2).for_each(|step| skipped.advance(step[0], step[1]));
        assert!(skipped.contains(503) && skipped.gaps.len() == GAPS_MAX);
        assert!(!versions.iter().any(|version| skipped.contains(version | SITE_BITS)));
        skipped.forget_before(1_003);
        assert!(!skipped.contains(503));
    }
}
