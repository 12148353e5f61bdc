//! Maps relation ids (suids) to the ids stored in the runs of a restored vnode. A restore assigns new suids, because
//! the original database may still exist. Blocks keep the old suids until a compaction rewrites them.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::Suid;
use serde::{Deserialize, Serialize};

/// Maps each relation's current id (suid) to its id before a restore. Restored run files still use the old ids. If a
/// stored id is not among the map's values, its relation was dropped.
pub(crate) type SuidMap = Arc<BTreeMap<Suid, Suid>>;

/// The relation id translations needed to read run files written before a restore, which gives relations new ids. There
/// is one map per restore, keyed by the number of the first run written after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Aliases(BTreeMap<u32, SuidMap>);

impl Aliases {
    /// Returns the map from current relation ids to those stored in run file number `run`, or `None` if no restore has
    /// changed the ids since that run was written.
    pub(crate) fn for_run(&self, run: u32) -> Option<&SuidMap> {
        self.0.range(run.saturating_add(1)..).next().map(|(_, stored)| stored)
    }

    /// Returns these id translations, updated for a further restore. `suids` maps each relation's id before that
    /// restore to its new id. `runs` are the numbers of the existing run files, and `next` is the first unused number.
    pub(crate) fn after_restore(
        &self,
        suids: &BTreeMap<Suid, Suid>,
        runs: impl Iterator<Item = u32>,
        next: u32,
    ) -> Self {
        let mut renamed = BTreeMap::new();
        for run in runs {
            let before = self.0.range(run + 1..).next();
            renamed
                .entry(before.map_or(next, |(end, _)| *end))
                .or_insert_with(|| compose(before.map(|(_, stored)| stored), suids));
        }
        Self(renamed)
    }

    /// Returns the smallest number that a new run file may have. A lower number would be mistaken for a run from before
    /// a restore, with old relation ids.
    pub(crate) fn min_next_run(&self) -> u32 {
        self.0.keys().next_back().copied().unwrap_or(0)
    }
}

/// Returns the map of a run after a restore that changes ids as `suids` says (old to new), given its map `before`.
pub(crate) fn compose(before: Option<&SuidMap>, suids: &BTreeMap<Suid, Suid>) -> SuidMap {
    let stored = |old: &Suid| before.map_or(Some(*old), |stored| stored.get(old).copied());
    Arc::new(suids.iter().filter_map(|(old, new)| Some((*new, stored(old)?))).collect())
}
