//! Keeps versions of a row separate when merging them would be wrong.
//!
//! A merged row gets the version of its newest cell. Merging cell a at version 10 with cell b at version 20 would raise
//! a to version 20, so it would wrongly win over a version 15 of a that is stored elsewhere or arrives late. Versions
//! with such a [gap](Gaps) between them therefore remain separate rows, called *layers*, as they are in a memtable.
//! There are no gaps if versions arrive in order.

use crate::block::ROWS_MAX;
use crate::vnode::read::merge::{MergedRows, RowVersion};

/// The version ranges in which rows may exist that a merge does not see.
#[derive(Clone, Debug)]
pub(crate) struct VersionGaps {
    horizon: u64,
    others: Vec<(u64, u64)>,
}

impl VersionGaps {
    /// Creates gaps that cover all versions above `horizon`.
    pub(crate) fn above(horizon: u64) -> Self {
        Self { horizon, others: Vec::new() }
    }

    /// Adds more version ranges, each given as its smallest and greatest version.
    pub(crate) fn with_ranges(mut self, more: impl IntoIterator<Item = (u64, u64)>) -> Self {
        self.others.extend(more);
        self
    }

    /// Returns whether a version that the merge does not see may lie between `older` and `newer`.
    pub(crate) fn has_gap_between(&self, older: u64, newer: u64) -> bool {
        let reaches_in = |(least, greatest): &(u64, u64)| *least < newer && older < *greatest;
        older < newer && (self.horizon < newer || self.others.iter().any(reaches_in))
    }
}

impl RowVersion {
    fn number(&self) -> u64 {
        self.segment.versions.get(self.row)
    }

    /// Clears `open` for the columns in which this version has a cell. Returns whether any of them was still open.
    fn fill_columns(&self, open: &mut [bool]) -> bool {
        let (cell, mut any) = (self.segment.cell(self.row), false);
        for (open, cells) in open.iter_mut().zip(&self.segment.columns) {
            if cells.as_ref().is_some_and(|cells| cells.absent.as_ref().is_none_or(|absent| !absent.value(cell))) {
                any |= std::mem::take(open);
            }
        }
        any
    }
}

impl MergedRows {
    /// Adds one row, given all its versions. Versions are merged unless one of `gaps` lies between them. Each result is
    /// added as a separate row (a layer), oldest first.
    pub(crate) fn push_layers(&mut self, versions: &mut Vec<RowVersion>, gaps: &VersionGaps) {
        let numbers = versions.iter().map(RowVersion::number);
        let (oldest, newest) = (numbers.clone().min().unwrap_or(0), numbers.max().unwrap_or(0));
        if !gaps.has_gap_between(oldest, newest) {
            return self.push_row(versions);
        }
        versions.sort_unstable_by_key(|version| std::cmp::Reverse(version.sort_key()));
        // Drop versions whose cells are all overwritten: a delete that hides the newer versions hides them too. But
        // keep the newest version below the horizon, because in an initial copy it represents the whole row, including
        // the cells that it lacks.
        let (mut open, mut first, mut settled) = (vec![true; versions[0].segment.columns.len()], true, true);
        versions.retain(|version| {
            let is_base = version.number() <= gaps.horizon && std::mem::take(&mut settled);
            version.fill_columns(&mut open) | std::mem::take(&mut first) | is_base
        });
        let edges =
            (1..versions.len()).filter(|at| gaps.has_gap_between(versions[*at].number(), versions[at - 1].number()));
        // All layers of a row must fit into one block.
        let edges: Vec<usize> = [0].into_iter().chain(edges).take(ROWS_MAX).chain([versions.len()]).collect();
        edges.windows(2).rev().for_each(|layer| self.push_row(&mut versions[layer[0]..layer[1]]));
    }
}
