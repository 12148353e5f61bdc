//! The tombstones of all relations of a vnode, and the decision which of them are still needed.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use model::second_key::SecondKey;
use model::{Suid, TimeRange};

use super::list::{DeleteList, ListInfo, PageStore};
use super::{DeletedRow, Tombstones};

/// Owns the tombstones of a vnode, and tracks what the next flush must write.
#[derive(Default)]
pub(crate) struct TombstoneRegistry {
    pub(super) relations: HashMap<Suid, Arc<Tombstones>>,
    /// The relations whose tombstones have changed since the last flush began.
    pub(super) changed: BTreeSet<Suid>,
    /// The stored lists that are no longer needed, but that a scan may still be reading.
    pub(super) retired: Vec<Arc<DeleteList>>,
    pub(super) next_list: u64,
    /// The memory of the deleted rows that are not yet counted in the memtable.
    added_bytes: usize,
}

/// Everything that may need the tombstones of a relation.
pub(crate) struct TombstoneUsers {
    /// The partner cluster or an upload to cold storage needs all tombstones above this version.
    pub(crate) horizon: u64,
    /// The keys of each run, and the version up to which deletes do not affect it.
    pub(crate) runs: Vec<(TimeRange, u64)>,
}

impl TombstoneUsers {
    /// Returns whether a tombstone with this range and version is needed.
    pub(crate) fn need(&self, range: TimeRange, version: u64) -> bool {
        self.horizon < version || self.runs.iter().any(|(keys, applied)| *applied < version && keys.overlaps(range))
    }

    /// Leaves out the runs outside `range`.
    pub(super) fn restrict_to(&self, range: TimeRange) -> Self {
        Self {
            horizon: self.horizon,
            runs: self.runs.iter().filter(|(keys, _)| keys.overlaps(range)).copied().collect(),
        }
    }
}

impl TombstoneRegistry {
    /// Returns the tombstones of a relation, if it has any.
    pub(crate) fn get(&self, suid: Suid) -> Option<&Arc<Tombstones>> {
        self.relations.get(&suid)
    }

    /// Returns the tombstones of every relation that has any, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Suid, &Arc<Tombstones>)> {
        self.relations.iter().map(|(suid, tombstones)| (*suid, tombstones))
    }

    /// Returns whether the next flush has anything to write.
    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty() || self.retired.iter().any(|list| Arc::strong_count(list) == 1)
    }

    /// Returns whether a scan keeps a list that is no longer needed.
    pub(crate) fn has_held_lists(&self) -> bool {
        self.retired.iter().any(|list| Arc::strong_count(list) > 1)
    }

    /// Makes the next flush leave out those deleted rows in memory that nobody needs.
    pub(crate) fn mark_all_changed(&mut self) {
        self.changed.extend(self.relations.keys());
    }

    pub(super) fn edit(&mut self, suid: Suid) -> &mut Tombstones {
        Arc::make_mut(self.relations.entry(suid).or_default())
    }

    pub(super) fn remove_if_empty(&mut self, suid: Suid) {
        if self.get(suid).is_some_and(|tombstones| tombstones.is_empty()) {
            self.relations.remove(&suid);
        }
    }

    /// Calls [`Tombstones::delete_range`]. A range of one key in some series is kept like deleted rows.
    pub(crate) fn delete_range(
        &mut self,
        suid: Suid,
        sids: Option<&[u32]>,
        range: TimeRange,
        (version, replaces): (u64, u64),
    ) {
        if let Some(sids) = sids.filter(|_| range.min == range.max) {
            let rows = sids.iter().map(|sid| DeletedRow::new(*sid, range.min, SecondKey::Absent, version));
            return self.delete_rows(suid, rows.collect());
        }
        self.edit(suid).delete_range(sids, range, version, replaces);
        self.changed.insert(suid);
        self.remove_if_empty(suid);
    }

    /// Adds the tombstones of single rows.
    pub(crate) fn delete_rows(&mut self, suid: Suid, rows: Vec<DeletedRow>) {
        self.added_bytes += rows.iter().map(DeletedRow::bytes).sum::<usize>();
        self.edit(suid).delete_rows(rows);
        self.changed.insert(suid);
        self.remove_if_empty(suid);
    }

    /// Returns the memory of the rows that were deleted since the last call.
    pub(crate) fn take_added_bytes(&mut self) -> usize {
        std::mem::take(&mut self.added_bytes)
    }

    /// Removes all tombstones of a dropped relation.
    pub(crate) fn drop_relation(&mut self, suid: Suid) {
        if let Some(tombstones) = self.relations.remove(&suid) {
            self.retired.extend(tombstones.flushed.iter().filter(|list| list.is_stored()).cloned());
            self.changed.insert(suid);
        }
    }

    /// Drops the ranges and the flushed lists of a relation that nobody needs. The next flush makes that durable.
    pub(crate) fn drop_obsolete(&mut self, suid: Suid, users: &TombstoneUsers) {
        let Some(tombstones) = self.get(suid) else { return };
        let ranges = tombstones.ranges.filter(|range, version| users.need(range, version));
        let lists = tombstones.flushed.iter().cloned();
        let (needed, obsolete): (Vec<_>, Vec<_>) =
            lists.partition(|list| users.need(list.summary.keys, list.summary.version_max));
        if ranges.is_none() && obsolete.is_empty() {
            return;
        }

        let tombstones = self.edit(suid);
        tombstones.flushed = Arc::new(needed);
        if let Some(ranges) = ranges {
            tombstones.ranges = Arc::new(ranges);
        }
        self.retired.extend(obsolete.into_iter().filter(|list| list.is_stored()));
        self.changed.insert(suid);
        self.remove_if_empty(suid);
    }

    /// Restores a list from its record `M`.
    pub(crate) fn load_list(&mut self, id: u64, info: ListInfo, pages: &PageStore) {
        self.next_list = self.next_list.max(id + 1);
        let suid = info.suid;
        let list = DeleteList::open(id, info, pages);
        match suid {
            Some(suid) => Arc::make_mut(&mut self.edit(suid).flushed).extend(list),
            None => self.retired.extend(list),
        }
    }
}
