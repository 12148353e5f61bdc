//! The tombstones of range deletes. They are few, and stay in memory.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use model::TimeRange;
use serde::{Deserialize, Serialize};

use super::measure_overlap;

/// The range deletes of one relation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RangeDeletes {
    /// Those that apply to all series.
    all: DeletedRanges,
    /// Those of a single series, by sid.
    series: BTreeMap<u32, DeletedRanges>,
}

/// Range deletes with their versions. Retention leaves one for each device, so they are sorted for searching: by the
/// number of bits of their length, and then by their start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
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
            let similar = rest.split_off(..rest.partition_point(|(deleted, _)| round_length(*deleted) == length))?;
            let first = similar.partition_point(|(deleted, _)| deleted.min < range.min.saturating_sub_unsigned(length));
            Some(similar[first..].iter().take_while(move |(deleted, _)| deleted.min <= range.max))
        });
        candidates.flatten().filter(move |(deleted, _)| deleted.overlaps(range))
    }

    fn hides_any(&self, range: TimeRange, version: u64) -> bool {
        self.find_overlapping(range).any(|(_, at)| version < *at)
    }

    /// Returns the share of `keys` that the deletes with these versions cover.
    fn measure_share(&self, keys: TimeRange, versions: &RangeInclusive<u64>) -> f64 {
        let deleted = self.find_overlapping(keys).filter(|(_, at)| versions.contains(at));
        deleted.map(|(range, _)| measure_overlap(keys.min..=keys.max, range.min..=range.max)).sum::<f64>().min(1.0)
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

impl RangeDeletes {
    /// Returns the number of tombstones.
    pub(super) fn len(&self) -> usize {
        self.all.0.len() + self.series.values().map(|list| list.0.len()).sum::<usize>()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.0.is_empty() && self.series.is_empty()
    }

    /// Returns the range and version of the tombstones of all series.
    pub(super) fn list_for_all(&self) -> impl Iterator<Item = (TimeRange, u64)> {
        self.all.0.iter().copied()
    }

    /// Returns the sid, range and version of the tombstones of single series.
    pub(super) fn list_for_series(&self, sids: RangeInclusive<u32>) -> impl Iterator<Item = (u32, TimeRange, u64)> {
        self.series.range(sids).flat_map(|(sid, list)| list.0.iter().map(|(range, at)| (*sid, *range, *at)))
    }

    /// Returns the range and version of every tombstone.
    pub(super) fn list(&self) -> impl Iterator<Item = (TimeRange, u64)> {
        self.list_for_all().chain(self.series.values().flat_map(|list| list.0.iter().copied()))
    }

    /// Does the work of [`Tombstones::delete_range`](super::Tombstones::delete_range).
    pub(super) fn insert(&mut self, sids: Option<&[u32]>, range: TimeRange, version: u64, replaces: u64) {
        let add = |list: &mut DeletedRanges| list.insert(range, version, replaces);
        match sids {
            None => add(&mut self.all),
            Some(sids) => sids.iter().for_each(|sid| add(self.series.entry(*sid).or_default())),
        }
    }

    /// Does the work of [`Tombstones::may_hide_any`](super::Tombstones::may_hide_any).
    pub(super) fn hides_any(&self, (first, last): (u32, u32), keys: TimeRange, version: u64) -> bool {
        self.all.hides_any(keys, version)
            || self.series.range(first..=last).any(|(_, ranges)| ranges.hides_any(keys, version))
    }

    /// Does the work of [`Tombstones::hides_all`](super::Tombstones::hides_all).
    pub(super) fn hides_all(&self, (first, last): (u32, u32), keys: TimeRange, version: u64, until: u64) -> bool {
        let covers_keys = |list: &DeletedRanges| {
            list.find_overlapping(TimeRange { max: keys.min, ..keys })
                .any(|(range, at)| version < *at && *at <= until && keys.max <= range.max)
        };
        covers_keys(&self.all) || (first == last && self.series.get(&first).is_some_and(covers_keys))
    }

    /// Returns the number of keys in `keys` that deletes of all series with these versions cover.
    pub(super) fn count_deleted_keys(&self, keys: TimeRange, versions: &RangeInclusive<u64>) -> u64 {
        let deleted = self.all.find_overlapping(keys).filter(|(_, at)| versions.contains(at));
        let lengths = deleted.map(|(range, _)| range.intersect(keys)).map(|both| both.max.abs_diff(both.min));
        lengths.fold(0, u64::saturating_add)
    }

    /// Returns how many whole series the deletes of single series with these versions amount to, within `keys`.
    pub(super) fn count_deleted_series(&self, keys: TimeRange, versions: &RangeInclusive<u64>) -> f64 {
        self.series.values().map(|list| list.measure_share(keys, versions)).sum()
    }

    /// Does the work of [`Tombstones::measure_deleted_share`](super::Tombstones::measure_deleted_share).
    pub(super) fn measure_share(&self, sid: Option<u32>, keys: TimeRange, versions: &RangeInclusive<u64>) -> f64 {
        let lists = sid.and_then(|sid| self.series.get(&sid)).into_iter().chain([&self.all]);
        lists.map(|list| list.measure_share(keys, versions)).sum::<f64>().min(1.0)
    }

    /// Returns the number of series that have range deletes of their own.
    pub(super) fn count_series(&self) -> usize {
        self.series.len()
    }

    /// Returns a copy with the tombstones whose range and version pass `keep`, or `None` if all of them pass.
    pub(super) fn filter(&self, keep: impl Fn(TimeRange, u64) -> bool) -> Option<Self> {
        self.list().find(|(range, at)| !keep(*range, *at))?;
        let mut rest = self.clone();
        rest.all.0.retain(|(range, at)| keep(*range, *at));
        rest.series.retain(|_, DeletedRanges(list)| {
            list.retain(|(range, at)| keep(*range, *at));
            !list.is_empty()
        });
        Some(rest)
    }
}
