//! Tells whether rows of a plain table exist, and whether they have changed since a reading of the vnode's clock. The
//! leader asks this when it grants a lock, and before it proposes an update.

use std::collections::BTreeMap;

use model::Suid;
use model::shard::{routing_hash, shard_of_row};

use crate::halt::Halt;
use crate::vnode::Vnode;
use crate::vnode::read::overlap::RowPlace;
use crate::vnode::read::versions::RowVersions;
use crate::vnode::state::State;

impl Vnode {
    /// Returns for each id whether a plain table has that row.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::scan`].
    pub fn rows_exist(&self, suid: Suid, row_ids: &[i64]) -> Result<Vec<bool>, Halt> {
        Ok(self.find_newest_versions(suid, row_ids)?.iter().map(Option::is_some).collect())
    }

    /// Returns those of `row_ids` whose rows were written after `clock` or no longer exist.
    ///
    /// # Errors
    ///
    /// The same as for [`Vnode::scan`].
    pub fn find_changed_rows(&self, suid: Suid, row_ids: &[i64], clock: u64) -> Result<Vec<i64>, Halt> {
        let versions = row_ids.iter().zip(self.find_newest_versions(suid, row_ids)?);
        Ok(versions.filter(|(_, version)| version.is_none_or(|version| version > clock)).map(|(id, _)| *id).collect())
    }

    /// Returns the version of each row, or `None` if it does not exist.
    fn find_newest_versions(&self, suid: Suid, row_ids: &[i64]) -> Result<Vec<Option<u64>>, Halt> {
        let places = locate_rows(&self.inner.read().state, suid, row_ids);
        let mut sorted = places.clone();
        sorted.sort_unstable();
        sorted.dedup();
        let view = self.view(suid);
        let versions = RowVersions::find_without_cells(&view, &sorted)?;
        Ok(places.into_iter().map(|place| versions.find_newest(place)).collect())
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

/// Pairs the ids of a plain table's rows with their series.
fn locate_rows(state: &State, suid: Suid, row_ids: &[i64]) -> Vec<RowPlace> {
    let sids = state.relation(suid).sids();
    let shards: BTreeMap<u32, u32> =
        sids.iter().filter_map(|sid| Some((state.by_sid(*sid)?.routing_hash, *sid))).collect();
    let find_sid = |id: i64| shards.get(&routing_hash(shard_of_row(id))).or(sids.first()).copied().unwrap_or(u32::MAX);
    row_ids.iter().map(|id| (find_sid(*id), *id)).collect()
}
