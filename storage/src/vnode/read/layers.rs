//! Versions of a row that must not be made one.
//!
//! A merged row has the version of its newest cell. Of a@10 and b@20 that makes a@20, which would win over an a@15 that is elsewhere or
//! comes late. So versions with a [gap](Gaps) between them stay rows of their own, *layers*, as they are in a memtable. Where versions
//! arrive in order there are no such gaps.

use crate::block::ROWS_MAX;
use crate::vnode::read::merge::{Picks, Version};

/// Stretches of versions, from least to greatest, of which a merge does not see all.
#[derive(Clone, Debug)]
pub(crate) struct Gaps {
    horizon: u64,
    others: Vec<(u64, u64)>,
}

impl Gaps {
    /// All that lies above a horizon.
    pub(crate) fn above(horizon: u64) -> Self {
        Self { horizon, others: Vec::new() }
    }

    /// These, and more.
    pub(crate) fn and(mut self, more: impl IntoIterator<Item = (u64, u64)>) -> Self {
        self.others.extend(more);
        self
    }

    /// Whether a version that is not seen may lie between two.
    pub(crate) fn between(&self, older: u64, newer: u64) -> bool {
        let reaches_in = |(least, greatest): &(u64, u64)| *least < newer && older < *greatest;
        older < newer && (self.horizon < newer || self.others.iter().any(reaches_in))
    }
}

impl Version {
    fn number(&self) -> u64 {
        self.segment.versions.get(self.row)
    }

    /// Whether it has a cell that is still `open`, which it is no longer then.
    fn fills(&self, open: &mut [bool]) -> bool {
        let (cell, mut any) = (self.segment.cell(self.row), false);
        for (open, cells) in open.iter_mut().zip(&self.segment.columns) {
            if cells.as_ref().is_some_and(|cells| cells.absent.as_ref().is_none_or(|absent| !absent.value(cell))) {
                any |= std::mem::take(open);
            }
        }
        any
    }
}

impl Picks {
    /// Adds one row, given all its versions: in as few layers as the gaps allow, the oldest first.
    pub(crate) fn layers(&mut self, versions: &mut Vec<Version>, gaps: &Gaps) {
        let numbers = versions.iter().map(Version::number);
        let (oldest, newest) = (numbers.clone().min().unwrap_or(0), numbers.max().unwrap_or(0));
        if !gaps.between(oldest, newest) {
            return self.row(versions);
        }
        versions.sort_unstable_by_key(|version| std::cmp::Reverse(version.age()));
        // What newer versions cover does not show again: a delete that hides these hides it too. But the last one below the
        // horizon stays: in a first copy it stands for the whole row, also for the cells that it lacks.
        let (mut open, mut first, mut settled) = (vec![true; versions[0].segment.columns.len()], true, true);
        versions.retain(|version| {
            let is_base = version.number() <= gaps.horizon && std::mem::take(&mut settled);
            version.fills(&mut open) | std::mem::take(&mut first) | is_base
        });
        let edges = (1..versions.len()).filter(|at| gaps.between(versions[*at].number(), versions[at - 1].number()));
        // They must fit into one block.
        let edges: Vec<usize> = [0].into_iter().chain(edges).take(ROWS_MAX).chain([versions.len()]).collect();
        edges.windows(2).rev().for_each(|layer| self.row(&mut versions[layer[0]..layer[1]]));
    }
}
