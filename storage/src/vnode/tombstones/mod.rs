//! Tombstones: deletes that are kept until compaction has removed the older rows that they hide.
//!
//! Start reading at [`Tombstones`]. Range deletes are few, and stay in memory ([`ranges`]). Deleted single rows can be
//! as many as written rows, and are treated like them: they collect in memory as immutable sorted lists ([`list`]), a
//! flush stores those in pages ([`page`]), and small lists are merged ([`changes`]). [`registry`] has the tombstones of
//! a whole vnode.

mod changes;
mod list;
mod page;
mod ranges;
mod registry;

use std::ops::RangeInclusive;
use std::sync::Arc;

use model::TimeRange;
use model::second_key::{SecondKey, SecondKeys};

pub(crate) use self::changes::{FlushContext, TombstoneChanges, WrittenTombstones};
use self::list::DeleteList;
pub(crate) use self::list::{ListInfo, PageStore};
pub(crate) use self::page::{DeletedRow, RowPlace};
use self::ranges::RangeDeletes;
pub(crate) use self::registry::{TombstoneRegistry, TombstoneUsers};
use crate::halt::Halt;

/// The size up to which lists in memory are merged. It bounds the time for which a delete holds the vnode's lock.
const UNFLUSHED_LIST_ROWS_MAX: usize = 1 << 16;

const FIRST_PLACE: RowPlace = (0, i64::MIN);
const LAST_PLACE: RowPlace = (u32::MAX, i64::MAX);

/// The tombstones of one relation. A tombstone hides the rows whose version is older than its own.
///
/// A clone shares all of them, so a scan that holds one costs a later delete nearly nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tombstones {
    ranges: Arc<RangeDeletes>,
    /// The lists since the last flush began, from oldest to newest.
    unflushed: Vec<Arc<DeleteList>>,
    /// The lists that the running flush writes.
    flushing: Vec<Arc<DeleteList>>,
    flushed: Arc<Vec<Arc<DeleteList>>>,
}

/// One tombstone of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tombstone {
    /// The series, or `None` for all series.
    pub(crate) sid: Option<u32>,
    pub(crate) range: TimeRange,
    pub(crate) version: u64,
    pub(crate) second_key: SecondKey,
}

/// A version of a row in a block or memtable chunk, which tombstones may hide.
#[derive(Clone, Copy)]
pub(crate) struct StoredRow {
    sid: u32,
    key: i64,
    version: u64,
    /// The index of the row among its second keys.
    pub(crate) index: u32,
    pub(crate) is_hidden: bool,
}

impl StoredRow {
    pub(crate) const fn new(index: usize, (sid, key): RowPlace, version: u64) -> Self {
        Self { sid, key, version, index: index as u32, is_hidden: false }
    }

    pub(crate) const fn place(&self) -> RowPlace {
        (self.sid, self.key)
    }

    pub(crate) const fn version(&self) -> u64 {
        self.version
    }
}

/// Returns the share of the values in `whole` that are also in `other`.
fn measure_overlap<T: Copy + Into<i128>>(whole: RangeInclusive<T>, other: RangeInclusive<T>) -> f64 {
    let [first, last, other_first, other_last] =
        [whole.start(), whole.end(), other.start(), other.end()].map(|end| (*end).into());
    let shared = last.min(other_last) - first.max(other_first) + 1;
    if shared <= 0 { 0.0 } else { shared as f64 / (last - first + 1) as f64 }
}

impl Tombstones {
    fn lists(&self) -> impl Iterator<Item = &Arc<DeleteList>> {
        self.unflushed.iter().chain(&self.flushing).chain(self.flushed.iter())
    }

    fn resident_flushed_lists(&self) -> impl Iterator<Item = &Arc<DeleteList>> {
        self.flushed.iter().filter(|list| !list.is_stored())
    }

    /// Returns whether there are no tombstones.
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.lists().next().is_none()
    }

    /// Returns the number of tombstones.
    pub(crate) fn len(&self) -> usize {
        self.ranges.len() + self.lists().map(|list| list.summary.rows).sum::<usize>()
    }

    /// Returns the number of tombstones that stay in memory after a flush.
    pub(crate) fn count_resident(&self) -> usize {
        self.ranges.len() + self.resident_flushed_lists().map(|list| list.summary.rows).sum::<usize>()
    }

    /// Returns the number of tombstones that are newer than `version`.
    pub(crate) fn count_above(&self, version: u64) -> usize {
        let ranges = self.ranges.list().filter(|(_, at)| version < *at).count();
        ranges + self.lists().map(|list| list.count_above(version)).sum::<usize>()
    }

    /// Returns whether any tombstone is newer than `version`.
    pub(crate) fn has_any_above(&self, version: u64) -> bool {
        self.may_hide_any_of_run(TimeRange::ALL, version)
    }

    /// Adds a tombstone with `version` for the time `range`. It applies to the series `sids`, or to all for `None`. It
    /// replaces each range tombstone of the same series that lies inside `range` and whose version is at most
    /// `replaces`.
    pub(crate) fn delete_range(&mut self, sids: Option<&[u32]>, range: TimeRange, version: u64, replaces: u64) {
        Arc::make_mut(&mut self.ranges).insert(sids, range, version, replaces);
    }

    /// Adds the tombstones of single rows.
    pub(crate) fn delete_rows(&mut self, mut rows: Vec<DeletedRow>) {
        // Each list is more than twice as large as the next, so there are few, and a row is rarely copied.
        let is_absorbed = |list: &DeleteList, count: usize| {
            list.summary.rows <= 2 * count && list.summary.rows + count <= UNFLUSHED_LIST_ROWS_MAX
        };
        while let Some(list) = self.unflushed.pop_if(|list| is_absorbed(list, rows.len())) {
            rows.extend(list.resident_rows().cloned());
        }
        self.unflushed.extend(DeleteList::from_rows(rows));
    }

    /// Marks the rows that a tombstone hides. They must be ordered by sid and key. Deletes up to the version `applied`
    /// are known to hide none.
    pub(crate) fn mark_hidden_rows(
        &self,
        rows: &mut [StoredRow],
        second_keys: &SecondKeys,
        applied: u64,
    ) -> Result<(), Halt> {
        let keys = TimeRange::covering(rows.iter().map(|row| row.key));
        let version = rows.iter().map(|row| row.version).min().unwrap_or(u64::MAX).max(applied);
        for list in self.lists().filter(|list| list.summary.may_hide(keys, version)) {
            list.mark_hidden_rows(rows, second_keys, (keys, version))?;
        }

        let series = rows.chunk_by_mut(|one, other| one.sid == other.sid);
        for row in series.filter(|rows| self.ranges.hides_any((rows[0].sid, rows[0].sid), keys, version)).flatten() {
            let key = TimeRange { min: row.key, max: row.key };
            row.is_hidden |= self.ranges.hides_any((row.sid, row.sid), key, row.version);
        }
        Ok(())
    }

    /// Returns whether some tombstone may delete any of a set of rows, such as a block. The set is described by its
    /// series ids `first..=last`, its time `range`, and its oldest row `version`. This may read pages.
    pub(crate) fn may_hide_any(&self, sids: (u32, u32), range: TimeRange, version: u64) -> bool {
        self.ranges.hides_any(sids, range, version) || self.lists().any(|list| list.may_hide_any(sids, range, version))
    }

    /// Does the same for the rows of all series, without reading pages.
    pub(crate) fn may_hide_any_of_run(&self, range: TimeRange, version: u64) -> bool {
        self.lists().any(|list| list.summary.may_hide(range, version))
            || self.ranges.hides_any((0, u32::MAX), range, version)
    }

    /// Returns whether one tombstone deletes a whole set of rows, such as a block. The set is described by its series
    /// ids `first..=last`, its time `range`, and its newest row `version`. Tombstones newer than the version `until`
    /// are ignored.
    pub(crate) fn hides_all(&self, sids: (u32, u32), range: TimeRange, version: u64, until: u64) -> bool {
        self.ranges.hides_all(sids, range, version, until)
    }

    /// Returns whether any tombstone with these versions that stays in memory after a flush lies in `range`.
    pub(crate) fn has_resident(&self, range: TimeRange, versions: &RangeInclusive<u64>) -> bool {
        self.resident_flushed_lists().any(|list| list.estimate_rows(range, versions) > 0.0)
            || self.ranges.list().any(|(deleted, at)| deleted.overlaps(range) && versions.contains(&at))
    }

    /// Returns the number of keys in `range` that deletes of all series with these versions cover.
    pub(crate) fn count_deleted_keys(&self, range: TimeRange, versions: &RangeInclusive<u64>) -> u64 {
        self.ranges.count_deleted_keys(range, versions)
    }

    /// Returns the share of `range` that range deletes with these versions cover in one series, or in all for `None`.
    pub(crate) fn measure_deleted_share(
        &self,
        sid: Option<u32>,
        range: TimeRange,
        versions: &RangeInclusive<u64>,
    ) -> f64 {
        self.ranges.measure_share(sid, range, versions)
    }

    /// Returns the keys and the oldest version of each flushed list of deleted rows.
    pub(crate) fn summarize_flushed_lists(&self) -> impl Iterator<Item = (TimeRange, u64)> {
        self.flushed.iter().map(|list| (list.summary.keys, list.summary.version_min))
    }

    /// Estimates how many of `rows` rows of `tables` series in `range` are hidden by flushed deletes of single rows or
    /// single series with these versions.
    pub(crate) fn estimate_deleted_rows(
        &self,
        range: TimeRange,
        versions: &RangeInclusive<u64>,
        (rows, tables): (u64, usize),
    ) -> u64 {
        let single_rows: f64 = self.flushed.iter().map(|list| list.estimate_rows(range, versions)).sum();
        // Deletes in a small part of the series cannot make a compaction worthwhile.
        let is_widespread = self.ranges.count_series() * 8 >= tables;
        let series = if is_widespread { self.ranges.count_deleted_series(range, versions) } else { 0.0 };
        (single_rows + rows as f64 * series / tables.max(1) as f64) as u64
    }

    /// Lists the tombstones that are newer than `version`, ordered by sid, range, version and second key. They start at
    /// the place `start`, or with the deletes of all series for `None`. Pages are read only when they are reached.
    pub(crate) fn list_from(
        &self,
        start: Option<RowPlace>,
        version: u64,
    ) -> impl Iterator<Item = Result<Tombstone, Halt>> {
        let first = self.read_next_few(start, version);
        let steps = std::iter::successors(Some(first), move |step| {
            let (_, next) = step.as_ref().ok()?;
            next.map(|place| self.read_next_few(Some(place), version))
        });
        steps.flat_map(|step| match step {
            Ok((tombstones, _)) => tombstones.into_iter().map(Ok).collect(),
            Err(halt) => vec![Err(halt)],
        })
    }

    /// Lists tombstones up to the nearest end of a page. Also returns where to continue, unless they are the last.
    fn read_next_few(&self, start: Option<RowPlace>, version: u64) -> Result<(Vec<Tombstone>, Option<RowPlace>), Halt> {
        let first = start.unwrap_or(FIRST_PLACE);
        let last = self.lists().filter_map(|list| list.find_page_end(first, version)).min().unwrap_or(LAST_PLACE);

        let of_all = self.ranges.list_for_all().filter(|_| start.is_none()).map(|(range, at)| (None, range, at));
        let of_series = self.ranges.list_for_series(first.0..=last.0);
        let of_series = of_series.filter(|(sid, range, _)| (first..=last).contains(&(*sid, range.min)));
        let ranges = of_all.chain(of_series.map(|(sid, range, at)| (Some(sid), range, at)));
        let mut tombstones: Vec<Tombstone> = ranges
            .filter(|(.., at)| version < *at)
            .map(|(sid, range, version)| Tombstone { sid, range, version, second_key: SecondKey::Absent })
            .collect();
        for list in self.lists() {
            list.visit_rows((first, last), version, |row| {
                let range = TimeRange { min: row.key, max: row.key };
                let second_key = row.second_key().into_owned();
                tombstones.push(Tombstone { sid: Some(row.sid), range, version: row.version, second_key });
            })?;
        }
        tombstones.sort_by(|one, other| {
            let order =
                |tombstone: &Tombstone| (tombstone.sid, tombstone.range.min, tombstone.range.max, tombstone.version);
            order(one).cmp(&order(other)).then_with(|| one.second_key.cmp(&other.second_key))
        });

        let next = last.1.checked_add(1).map(|key| (last.0, key));
        Ok((tombstones, next.or_else(|| Some((last.0.checked_add(1)?, i64::MIN)))))
    }

    /// Returns only the tombstones that were flushed, given the version of the last flushed entry.
    pub(crate) fn select_flushed(&self, clock: u64) -> Self {
        let ranges = self.ranges.filter(|_, at| at <= clock).map_or_else(|| Arc::clone(&self.ranges), Arc::new);
        Self { ranges, flushed: Arc::clone(&self.flushed), ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hides(tombstones: &Tombstones, place: RowPlace, version: u64) -> bool {
        let mut rows = [StoredRow::new(0, place, version)];
        tombstones.mark_hidden_rows(&mut rows, &SecondKeys::Absent, 0).unwrap();
        rows[0].is_hidden
    }

    #[test]
    fn a_delete_hides_older_versions_only() {
        let mut tombstones = Tombstones::default();
        tombstones.delete_range(Some(&[3]), TimeRange { min: 10, max: 20 }, 5, 5);
        tombstones.delete_rows(vec![DeletedRow::new(4, 7, SecondKey::Absent, 6)]);
        assert!(hides(&tombstones, (3, 10), 4) && !hides(&tombstones, (3, 10), 5));
        assert!(!hides(&tombstones, (3, 21), 4) && !hides(&tombstones, (2, 10), 4));
        assert!(hides(&tombstones, (4, 7), 5) && !hides(&tombstones, (4, 7), 6) && !hides(&tombstones, (4, 8), 5));
        assert!(tombstones.may_hide_any((0, 9), TimeRange { min: 20, max: 30 }, 1));
        assert!(!tombstones.may_hide_any((0, 2), TimeRange::ALL, 1));
        assert_eq!((tombstones.select_flushed(5).len(), tombstones.select_flushed(4).len()), (1, 0));
        let inner = TimeRange { min: 11, max: 20 };
        assert!(tombstones.hides_all((3, 3), inner, 4, 9) && !tombstones.hides_all((3, 4), inner, 4, 9));
        assert!(!tombstones.hides_all((3, 3), inner, 5, 9) && !tombstones.hides_all((3, 3), inner, 4, 4));
        assert!(!tombstones.hides_all((3, 3), TimeRange { min: 11, max: 21 }, 4, 9));
        tombstones.delete_range(None, TimeRange::ALL, 9, 9);
        tombstones.delete_range(None, TimeRange::ALL, 10, 10);
        assert_eq!(tombstones.len(), 3);
        assert!(hides(&tombstones, (99, i64::MAX), 9));
    }

    #[test]
    fn composite_keys_are_found_across_pages_and_lists() {
        let mut tombstones = Tombstones::default();
        let delete = |number, version| DeletedRow::new(1, 5, SecondKey::Integer(number), version);
        tombstones.delete_rows((0..40).step_by(2).map(|number| delete(number, 8)).collect());
        tombstones.delete_rows(vec![delete(7, 9), delete(9, 2), DeletedRow::new(1, 6, SecondKey::Absent, 9)]);

        let second_keys = SecondKeys::Signed((0..42).collect::<Vec<i64>>().into());
        let mut rows: Vec<_> = (0..42).map(|index| StoredRow::new(index, (1, 5 + index as i64 / 40), 3)).collect();
        tombstones.mark_hidden_rows(&mut rows, &second_keys, 0).unwrap();
        assert!(rows.iter().all(|row| row.is_hidden == (row.index % 2 == 0 || [7, 41].contains(&row.index))));
    }

    #[test]
    fn listing_continues_in_order_where_it_stopped() {
        let mut tombstones = Tombstones::default();
        let delete = |key: i64, version| DeletedRow::new(key as u32 % 3, key, SecondKey::Absent, version);
        tombstones.delete_rows((0..30).map(|key| delete(key, 5 + key as u64 % 2)).collect());
        tombstones.delete_rows((40..45).map(|key| delete(key, 7)).collect());
        tombstones.delete_range(Some(&[0, 2]), TimeRange { min: 12, max: 20 }, 8, 0);
        tombstones.delete_range(None, TimeRange { min: 50, max: 60 }, 9, 0);

        let list_from = |start| tombstones.list_from(start, 5).map(Result::unwrap).collect::<Vec<_>>();
        let listed = list_from(None);
        assert_eq!(list_from(Some((listed[9].sid.unwrap(), listed[9].range.min))), listed[9..]);
        assert!(tombstones.read_next_few(None, 5).unwrap().0.len() < 6);
        assert_eq!((listed.len(), tombstones.count_above(5)), (15 + 5 + 2 + 1, 23));
        assert!(listed.is_sorted_by_key(|tombstone| (tombstone.sid, tombstone.range.min)));
    }
}
