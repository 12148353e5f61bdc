//! Tombstones: deletes that are kept until compaction has removed the older rows that they hide.

use std::collections::BTreeMap;

use model::TimeRange;
use model::second_key::SecondKey;
use serde::{Deserialize, Serialize};

/// The tombstones of one relation. A tombstone hides the rows whose version is older than its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tombstones {
    /// Range deletes that apply to all series, each with its version.
    all: DeletedRanges,
    /// Range deletes of a single series, by sid.
    series: BTreeMap<u32, DeletedRanges>,
    /// Deletes of single rows: maps a row's series id and key to the version of the delete.
    keys: BTreeMap<(u32, i64), u64>,
    /// The same for rows with a composite key. The metadata has them in a record of their own.
    #[serde(skip)]
    pub(super) composite_keys: BTreeMap<(u32, i64), BTreeMap<SecondKey, u64>>,
}

/// Range deletes with their versions. Retention leaves one for each device, so they are sorted for searching: by the
/// number of bits of their length, and then by their start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<(TimeRange, u64)>")]
struct DeletedRanges(Vec<(TimeRange, u64)>);

/// Returns an upper bound for the length of a range, which similar ranges share.
const fn round_length(range: TimeRange) -> u64 {
    u64::MAX >> (range.max.abs_diff(range.min) | 1).leading_zeros()
}

impl From<Vec<(TimeRange, u64)>> for DeletedRanges {
    fn from(mut list: Vec<(TimeRange, u64)>) -> Self {
        list.sort_by_key(|(range, _)| (round_length(*range), range.min));
        Self(list)
    }
}

impl DeletedRanges {
    fn find_overlapping(&self, range: TimeRange) -> impl Iterator<Item = &(TimeRange, u64)> {
        let mut rest = &self.0[..];
        let candidates = std::iter::from_fn(move || {
            let length = round_length(rest.first()?.0);
            let similar = rest.split_off(..rest.partition_point(|(own, _)| round_length(*own) == length))?;
            let first = similar.partition_point(|(own, _)| own.min < range.min.saturating_sub_unsigned(length));
            Some(similar[first..].iter().take_while(move |(own, _)| own.min <= range.max))
        });
        candidates.flatten().filter(move |(own, _)| own.overlaps(range))
    }

    fn hides_any(&self, range: TimeRange, version: u64) -> bool {
        self.find_overlapping(range).any(|(_, at)| version < *at)
    }

    fn insert(&mut self, range: TimeRange, version: u64, replaces: u64) {
        let is_replaced =
            |(old, at): &(TimeRange, u64)| range.min <= old.min && old.max <= range.max && *at <= replaces;
        if self.find_overlapping(range).any(is_replaced) {
            self.0.retain(|old| !is_replaced(old));
        }
        let at = self.0.partition_point(|(old, _)| (round_length(*old), old.min) <= (round_length(range), range.min));
        self.0.insert(at, (range, version));
    }
}

impl Tombstones {
    /// Returns the number of keys in `range` that deletes of all series with these versions cover.
    pub(crate) fn count_deleted_keys(&self, range: TimeRange, versions: std::ops::RangeInclusive<u64>) -> u64 {
        let deleted = self
            .all
            .find_overlapping(range)
            .filter(|(_, at)| versions.contains(at))
            .map(|(own, _)| own.intersect(range));
        deleted.map(|keys| keys.max.abs_diff(keys.min)).fold(0, u64::saturating_add)
    }

    /// Returns whether there are no tombstones.
    pub(crate) fn is_empty(&self) -> bool {
        self.all.0.is_empty() && self.series.is_empty() && self.keys.is_empty() && self.composite_keys.is_empty()
    }

    /// Returns the number of tombstones.
    pub(crate) fn len(&self) -> usize {
        self.all.0.len()
            + self.series.values().map(|list| list.0.len()).sum::<usize>()
            + self.keys.len()
            + self.composite_keys.values().map(BTreeMap::len).sum::<usize>()
    }

    /// Returns the number of tombstones that are newer than `version`.
    pub(crate) fn count_above(&self, version: u64) -> usize {
        let ranges = self.all.0.iter().chain(self.series.values().flat_map(|list| &list.0)).map(|(_, at)| at);
        let rows = self.keys.values().chain(self.composite_keys.values().flat_map(BTreeMap::values));
        ranges.chain(rows).filter(|at| **at > version).count()
    }

    /// Adds a tombstone with `version` for the time `range`. It applies to the series `sids`, or to all for `None`. It
    /// replaces each range tombstone of the same series that lies inside `range` and whose version is at most
    /// `replaces`.
    pub(crate) fn delete_range(&mut self, sids: Option<&[u32]>, range: TimeRange, version: u64, replaces: u64) {
        let add = |list: &mut DeletedRanges| list.insert(range, version, replaces);
        match sids {
            None => add(&mut self.all),
            Some(sids) => sids.iter().for_each(|sid| add(self.series.entry(*sid).or_default())),
        }
    }

    /// Adds a tombstone for a single row. Without a second key, it hides all rows with this timestamp.
    pub(crate) fn delete_key(&mut self, sid: u32, key: i64, second_key: SecondKey, version: u64) {
        let known = match second_key {
            SecondKey::Absent => self.keys.entry((sid, key)).or_default(),
            present => self.composite_keys.entry((sid, key)).or_default().entry(present).or_default(),
        };
        *known = version.max(*known);
    }

    /// Returns whether a tombstone hides this version of a row.
    pub(crate) fn hides(&self, sid: u32, key: i64, second_key: SecondKey<&str>, version: u64) -> bool {
        let hit = |list: &DeletedRanges| list.hides_any(TimeRange { min: key, max: key }, version);
        hit(&self.all)
            || self.series.get(&sid).is_some_and(hit)
            || self.keys.get(&(sid, key)).is_some_and(|at| version < *at)
            || self
                .composite_keys
                .get(&(sid, key))
                .is_some_and(|rows| rows.get(&second_key.into_owned()) > Some(&version))
    }

    /// Returns whether some tombstone may delete any of a set of rows, such as a block. The set is described by its
    /// series ids `first..=last`, its time `range`, and its oldest row `version`.
    pub(crate) fn may_hide_any(&self, (first, last): (u32, u32), range: TimeRange, version: u64) -> bool {
        let hit = |list: &DeletedRanges| list.hides_any(range, version);
        hit(&self.all)
            || self.series.range(first..=last).any(|(_, list)| hit(list))
            || self
                .keys
                .range((first, range.min)..=(last, range.max))
                .any(|((_, key), at)| version < *at && range.contains(*key))
            || self
                .composite_keys
                .range((first, range.min)..=(last, range.max))
                .any(|((_, key), rows)| range.contains(*key) && rows.values().any(|at| version < *at))
    }

    /// Returns whether one tombstone deletes a whole set of rows, such as a block. The set is described by its series
    /// ids `first..=last`, its time `range`, and its newest row `version`. Tombstones newer than the version `until`
    /// are ignored.
    pub(crate) fn hides_all(&self, (first, last): (u32, u32), range: TimeRange, version: u64, until: u64) -> bool {
        let whole = |list: &DeletedRanges| {
            let inside = |old: &TimeRange| old.min <= range.min && range.max <= old.max;
            list.find_overlapping(TimeRange { max: range.min, ..range })
                .any(|(old, at)| version < *at && *at <= until && inside(old))
        };
        whole(&self.all) || (first == last && self.series.get(&first).is_some_and(whole))
    }

    /// Keeps only the tombstones for which `keep(sids, range, version)` returns true.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut((u32, u32), TimeRange, u64) -> bool) {
        self.all.0.retain(|(range, at)| keep((0, u32::MAX), *range, *at));
        self.series.retain(|sid, DeletedRanges(list)| {
            list.retain(|(range, at)| keep((*sid, *sid), *range, *at));
            !list.is_empty()
        });
        self.keys.retain(|(sid, key), at| keep((*sid, *sid), TimeRange { min: *key, max: *key }, *at));
        self.composite_keys.retain(|(sid, key), rows| {
            rows.retain(|_, at| keep((*sid, *sid), TimeRange { min: *key, max: *key }, *at));
            !rows.is_empty()
        });
    }

    /// Returns every tombstone as its sid (`None` for all series), its time range, its version and its second key.
    pub(crate) fn list(&self) -> Vec<(Option<u32>, TimeRange, u64, SecondKey<&str>)> {
        let all = self.all.0.iter().map(|(range, at)| (None, *range, *at));
        let series =
            self.series.iter().flat_map(|(sid, list)| list.0.iter().map(|(range, at)| (Some(*sid), *range, *at)));
        let keys = self.keys.iter().map(|((sid, key), at)| (Some(*sid), TimeRange { min: *key, max: *key }, *at));
        let composite = self.composite_keys.iter().flat_map(|((sid, key), rows)| {
            rows.iter()
                .map(|(second_key, at)| (Some(*sid), TimeRange { min: *key, max: *key }, *at, second_key.borrowed()))
        });
        all.chain(series)
            .chain(keys)
            .map(|(sid, range, at)| (sid, range, at, SecondKey::Absent))
            .chain(composite)
            .collect()
    }

    /// Returns a copy with only the tombstones whose version is at most `clock`.
    pub(crate) fn up_to_version(&self, clock: u64) -> Self {
        let mut copy = self.clone();
        copy.retain(|_, _, at| at <= clock);
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delete_hides_older_versions_only() {
        let mut tombstones = Tombstones::default();
        tombstones.delete_range(Some(&[3]), TimeRange { min: 10, max: 20 }, 5, 5);
        tombstones.delete_key(4, 7, SecondKey::Absent, 6);
        assert!(tombstones.hides(3, 10, SecondKey::Absent, 4) && !tombstones.hides(3, 10, SecondKey::Absent, 5));
        assert!(!tombstones.hides(3, 21, SecondKey::Absent, 4) && !tombstones.hides(2, 10, SecondKey::Absent, 4));
        assert!(tombstones.hides(4, 7, SecondKey::Absent, 5) && !tombstones.hides(4, 8, SecondKey::Absent, 5));
        assert!(tombstones.may_hide_any((0, 9), TimeRange { min: 20, max: 30 }, 1));
        assert!(!tombstones.may_hide_any((0, 2), TimeRange::ALL, 1));
        assert_eq!(tombstones.up_to_version(5).len(), 1);
        let inner = TimeRange { min: 11, max: 20 };
        assert!(tombstones.hides_all((3, 3), inner, 4, 9) && !tombstones.hides_all((3, 4), inner, 4, 9));
        assert!(!tombstones.hides_all((3, 3), inner, 5, 9) && !tombstones.hides_all((3, 3), inner, 4, 4));
        assert!(!tombstones.hides_all((3, 3), TimeRange { min: 11, max: 21 }, 4, 9));
        tombstones.delete_range(None, TimeRange::ALL, 9, 9);
        tombstones.delete_range(None, TimeRange::ALL, 10, 10);
        assert_eq!(tombstones.len(), 3);
        assert!(tombstones.hides(99, i64::MAX, SecondKey::Absent, 9));
    }
}
