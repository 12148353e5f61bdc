//! Keeps versions of a row separate when merging them would be wrong.
//!
//! A merged row gets the version of its newest cell. Merging cell a at version 10 with cell b at version 20 would raise
//! a to version 20, so it would wrongly win over a version 15 of a that is stored elsewhere or arrives late. Versions
//! with such a [gap](VersionGaps) between them remain separate rows, called *layers*, as they are in a memtable.
//! There are no gaps if versions arrive in order.

use crate::block::ROWS_MAX;
use crate::vnode::read::merge::{MergedRows, RowVersion};

/// The ranges of row versions that may exist outside a merge's inputs, in other files or still to arrive by
/// replication. Two versions of a row must not be combined if such an unseen version could lie between them.
#[derive(Clone, Debug)]
pub(crate) struct VersionGaps {
    horizon: u64,
    others: Vec<(u64, u64)>,
}

impl VersionGaps {
    /// Creates a single gap that covers all row versions greater than `horizon`.
    pub(crate) fn above(horizon: u64) -> Self {
        Self { horizon, others: Vec::new() }
    }

    /// Adds more gaps. Each is an inclusive range of row versions, given as (smallest, greatest).
    pub(crate) fn with_ranges(mut self, more: impl IntoIterator<Item = (u64, u64)>) -> Self {
        self.others.extend(more);
        self
    }

    /// Returns whether a version up to `newest` may exist outside the merge's inputs. A cold run can hold that very
    /// version, merged with older cells.
    pub(crate) fn has_gap_up_to(&self, newest: u64) -> bool {
        self.horizon < newest || self.others.iter().any(|(least, _)| *least <= newest)
    }

    /// Returns whether a row version outside the merge's inputs may lie between `older` and `newer`, in which case the
    /// two must not be combined.
    pub(crate) fn has_gap_between(&self, older: u64, newer: u64) -> bool {
        let reaches_in = |(least, greatest): &(u64, u64)| *least < newer && older < *greatest;
        older < newer && (self.horizon < newer || self.others.iter().any(reaches_in))
    }
}

impl RowVersion {
    fn number(&self) -> u64 {
        self.segment.versions.get(self.row)
    }

    /// Clears the flags in `open` of the columns that this row version writes. Returns whether any flag changed. On
    /// entry, `open[i]` is true if no newer version of the row writes column `i`.
    fn fill_columns(&self, open: &mut [bool]) -> bool {
        let cell = self.segment.cell(self.row);
        let mut any = false;
        for (open, cells) in open.iter_mut().zip(&self.segment.columns) {
            if cells.as_ref().is_some_and(|cells| cells.absent.as_ref().is_none_or(|absent| !absent.value(cell))) {
                any |= std::mem::take(open);
            }
        }
        any
    }
}

impl MergedRows {
    /// Combines the `versions` of one row and appends the result to the merge output. Two versions stay separate if one
    /// of `gaps` lies between them. In that case the row is appended several times, oldest version first.
    pub(crate) fn push_layers(&mut self, versions: &mut Vec<RowVersion>, gaps: &VersionGaps) {
        let numbers = versions.iter().map(RowVersion::number);
        let oldest = numbers.clone().min().unwrap_or(0);
        let newest = numbers.max().unwrap_or(0);
        if !gaps.has_gap_between(oldest, newest) {
            return self.push_row(versions);
        }
        versions.sort_unstable_by_key(|version| std::cmp::Reverse(version.sort_key()));
        // Drop versions whose cells are all overwritten: a delete that hides the newer versions hides them too. But
        // keep the newest version below the horizon, because in an initial copy it represents the whole row, including
        // the cells that it lacks.
        let mut open = vec![true; versions[0].segment.columns.len()];
        let mut first = true;
        let mut settled = true;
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
