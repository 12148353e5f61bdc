//! Maps relation ids (suids) to the ids stored in the runs of a restored vnode. A restore assigns new suids, because
//! the original database may still exist. Blocks keep the old suids until a compaction rewrites them.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::Suid;
use serde::{Deserialize, Serialize};

/// Maps the current suid of each relation to its suid in the blocks of a run. Rows with any other suid belong to
/// dropped relations.
pub(crate) type SuidMap = Arc<BTreeMap<Suid, Suid>>;

/// The suid mappings of a vnode, one for each restore whose runs still exist. Each is keyed by the number of the first
/// run written after that restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Aliases(BTreeMap<u32, SuidMap>);

impl Aliases {
    /// Returns the suid mapping of a run, or `None` if the run uses the current suids.
    pub(crate) fn for_run(&self, run: u32) -> Option<&SuidMap> {
        self.0.range(run.saturating_add(1)..).next().map(|(_, stored)| stored)
    }

    /// Returns the mappings after another restore, which gives the relations the new `suids`. `runs` are the numbers of
    /// the existing runs, all below `next`.
    pub(crate) fn after_restore(
        &self,
        suids: &BTreeMap<Suid, Suid>,
        runs: impl Iterator<Item = u32>,
        next: u32,
    ) -> Self {
        let mut renamed = BTreeMap::new();
        for run in runs {
            let before = self.0.range(run + 1..).next();
            let stored = |old: &Suid| before.map_or(Some(*old), |(_, stored)| stored.get(old).copied());
            let all = || suids.iter().filter_map(|(old, new)| Some((*new, stored(old)?))).collect();
            renamed.entry(before.map_or(next, |(end, _)| *end)).or_insert_with(|| Arc::new(all()));
        }
        Self(renamed)
    }

    /// Returns the smallest number that a new run may have.
    pub(crate) fn min_next_run(&self) -> u32 {
        self.0.keys().next_back().copied().unwrap_or(0)
    }
}
