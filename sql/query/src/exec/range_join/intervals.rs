//! An index of intervals in groups, which finds those that overlap a given one.

use std::ops::Range;

/// An inclusive range of ordinals. It may be reversed, and then still matches the intervals that cover it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    pub(super) lower: i64,
    pub(super) upper: i64,
}

/// The interval of one row, and the number of its group of equal keys.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub(super) group: u32,
    pub(super) row: u32,
    pub(super) interval: Interval,
}

/// The entries of each group are sorted by their lower bounds. They form a binary tree, rooted in the middle.
pub(super) struct IntervalIndex {
    entries: Vec<Entry>,
    /// For each entry, the greatest upper bound in its subtree.
    subtree_uppers: Vec<i64>,
    /// The entries of each group.
    groups: Vec<Range<usize>>,
}

impl IntervalIndex {
    /// The memory that each entry takes at most.
    pub(super) const ENTRY_BYTES: usize = size_of::<(Entry, i64, Range<usize>)>();

    /// Indexes entries whose groups are numbered from zero without gaps.
    pub(super) fn new(mut entries: Vec<Entry>) -> Self {
        entries.sort_unstable_by_key(|entry| (entry.group, entry.interval.lower, entry.row));
        let mut index = Self { subtree_uppers: vec![i64::MIN; entries.len()], groups: Vec::new(), entries };

        let mut start = 0;
        while let Some(&Entry { group, .. }) = index.entries.get(start) {
            let end = index.entries.partition_point(|entry| entry.group <= group);
            index.fill_subtree(start..end);
            index.groups.push(start..end);
            start = end;
        }
        index
    }

    /// Sets the greatest upper bounds of a subtree, and returns that of its root.
    fn fill_subtree(&mut self, subtree: Range<usize>) -> i64 {
        if subtree.is_empty() {
            return i64::MIN;
        }
        let root = subtree.start.midpoint(subtree.end);
        let below = self.fill_subtree(subtree.start..root).max(self.fill_subtree(root + 1..subtree.end));
        self.subtree_uppers[root] = below.max(self.entries[root].interval.upper);
        self.subtree_uppers[root]
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(super) fn count_groups(&self) -> usize {
        self.groups.len()
    }

    /// Appends the rows of a group whose intervals neither start after `probe` nor end before it.
    pub(super) fn find_overlaps(&self, group: u32, probe: Interval, rows: &mut Vec<u32>) {
        self.search_subtree(self.groups[group as usize].clone(), probe, rows);
    }

    fn search_subtree(&self, subtree: Range<usize>, probe: Interval, rows: &mut Vec<u32>) {
        let root = subtree.start.midpoint(subtree.end);
        if subtree.is_empty() || self.subtree_uppers[root] < probe.lower {
            return;
        }
        self.search_subtree(subtree.start..root, probe, rows);

        let Entry { row, interval, .. } = self.entries[root];
        if interval.lower <= probe.upper {
            rows.extend((probe.lower <= interval.upper).then_some(row));
            self.search_subtree(root + 1..subtree.end, probe, rows);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_finds_what_comparing_all_intervals_finds() {
        let to_entry = |row: u32| {
            let lower = i64::from(row * 37 % 101);
            Entry { group: row % 3, row, interval: Interval { lower, upper: lower + i64::from(row * row % 23) - 3 } }
        };
        let entries: Vec<Entry> = (0..200).map(to_entry).collect();
        let index = IntervalIndex::new(entries.clone());

        for Entry { group, interval: probe, .. } in (200..400).map(to_entry) {
            let overlaps = |entry: &&Entry| {
                entry.group == group && entry.interval.lower <= probe.upper && probe.lower <= entry.interval.upper
            };
            let mut rows = Vec::new();
            index.find_overlaps(group, probe, &mut rows);
            rows.sort_unstable();
            assert_eq!(rows, entries.iter().filter(overlaps).map(|entry| entry.row).collect::<Vec<_>>());
        }
    }
}
