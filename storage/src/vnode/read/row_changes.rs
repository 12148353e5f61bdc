//! Detects changes to a plain table since a reading of the vnode's clock. The leader asks this when it grants a lock.

use model::{Suid, TimeRange};

use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::segment::{ScanSpec, SeriesFilter};

impl Vnode {
    /// Returns those of the ascending `row_ids` whose rows were written after `clock` or no longer exist.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::scan`].
    pub fn find_changed_rows(&self, suid: Suid, row_ids: &[i64], clock: u64) -> Result<Vec<i64>, Halt> {
        let mut view = self.view(suid);
        let rows = self.locate_rows(suid, row_ids);
        let mut is_current = self.rows_exist(suid, row_ids)?;
        let indexes_in = |range: TimeRange| {
            row_ids.partition_point(|id| *id < range.min)..row_ids.partition_point(|id| *id <= range.max)
        };
        for chunk in view.chunks.iter().filter(|chunk| chunk.version_max > clock) {
            for index in indexes_in(chunk.key_range) {
                is_current[index] &= chunk.rows_at(rows[index]).all(|row| chunk.versions.get(row) <= clock);
            }
        }
        view.restrict_to_keys(row_ids.to_vec());
        view.retain_runs(|run| run.header.version_max > clock);
        let range = TimeRange::covering(row_ids.iter().copied());
        let spec = ScanSpec { columns: Vec::new(), series: SeriesFilter::All, range, tombstones: Vec::new() };
        for (run, blocks) in view.blocks(&spec)? {
            for block in blocks.iter().filter(|block| !indexes_in(block.keys()).is_empty()) {
                let Some(segment) = run.read(block, &spec)? else { continue };
                let newer = (0..segment.rows()).filter(|row| segment.versions.get(*row) > clock);
                for index in newer.filter_map(|row| row_ids.binary_search(&segment.keys[row]).ok()) {
                    is_current[index] = false;
                }
            }
        }
        Ok(row_ids.iter().zip(is_current).filter(|(_, is_current)| !is_current).map(|(id, _)| *id).collect())
    }

    /// Returns whether any row of a table may have been written or deleted after `clock`.
    #[must_use]
    pub fn may_have_changed(&self, suid: Suid, clock: u64) -> bool {
        let view = self.view(suid);
        view.chunks.iter().any(|chunk| chunk.version_max > clock)
            || view.runs.iter().any(|run| run.header.version_max > clock)
            || view.tombstones.iter().any(|tombstones| tombstones.has_any_above(clock))
    }
}
