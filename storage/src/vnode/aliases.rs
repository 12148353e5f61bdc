//! The suids in the runs of a restored vnode. Its relations have got new ones, since the old database may be beside it; blocks
//! keep the old ones until a merge rewrites them.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::Suid;
use serde::{Deserialize, Serialize};

/// What each relation is called in the blocks of a run. Rows under any other suid are of relations that were dropped.
pub(crate) type Stored = Arc<BTreeMap<Suid, Suid>>;

/// One entry for each restore that runs are left of, by the number of the first run that was written after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Aliases(BTreeMap<u32, Stored>);

impl Aliases {
    /// Those of a run; None if it has today's suids.
    pub(crate) fn of(&self, run: u32) -> Option<&Stored> {
        self.0.range(run.saturating_add(1)..).next().map(|(_, stored)| stored)
    }

    /// After one more restore, which gives relations new `suids`. It finds these `runs`, all below the number `next`.
    pub(crate) fn renamed(&self, suids: &BTreeMap<Suid, Suid>, runs: impl Iterator<Item = u32>, next: u32) -> Self {
        let mut renamed = BTreeMap::new();
        for run in runs {
            let before = self.0.range(run + 1..).next();
            let stored = |old: &Suid| before.map_or(Some(*old), |(_, stored)| stored.get(old).copied());
            let all = || suids.iter().filter_map(|(old, new)| Some((*new, stored(old)?))).collect();
            renamed.entry(before.map_or(next, |(end, _)| *end)).or_insert_with(|| Arc::new(all()));
        }
        Self(renamed)
    }

    /// No new run may have a number below this.
    pub(crate) fn end(&self) -> u32 {
        self.0.keys().next_back().copied().unwrap_or(0)
    }
}
