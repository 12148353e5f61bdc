//! A bounded record of the times that have changed in each table. To stay bounded it covers more, never less.

use std::sync::Arc;

use arrow::buffer::BooleanBuffer;
use indexmap::IndexMap;
use model::TimeRange;
use model::fast_hash::FastHashState;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::vnode::series::Series;

/// The most ranges of one table. A further one merges the nearest two.
const RANGES_MAX: usize = 4;
/// The most tables that are recorded separately. Changes of further ones count for all tables.
const TABLES_MAX: usize = if cfg!(test) { 8 } else { 100_000 };
/// The most ranges that [`merge_ranges`] returns.
const MERGED_RANGES_MAX: usize = 64;

/// A range of times with changes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct ChangedRange {
    pub(super) times: TimeRange,
    /// No changed row has a lower version.
    pub(super) version: u64,
    /// When the first of the changes was applied.
    pub(super) changed_ms: i64,
    /// Whether a REFRESH awaits one of the changes.
    pub(super) is_requested: bool,
}

impl ChangedRange {
    fn absorb(&mut self, other: &Self) {
        self.times = self.times.hull(other.times);
        self.version = self.version.min(other.version);
        self.changed_ms = self.changed_ms.min(other.changed_ms);
        self.is_requested |= other.is_requested;
    }

    fn clip(&self, times: TimeRange) -> Option<Self> {
        self.times.overlaps(times).then(|| Self { times: self.times.intersect(times), ..*self })
    }
}

/// Returns the distance from the end of one range to the start of a later one. It is not positive if they overlap.
fn measure_gap(earlier: TimeRange, later: TimeRange) -> i64 {
    later.min.saturating_sub(earlier.max)
}

/// Disjoint ranges in ascending order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RangeList(pub(super) Vec<ChangedRange>);

impl RangeList {
    /// Adds a range, and merges those that are at most `step` apart.
    #[inline(always)]
    pub(super) fn add(&mut self, new: &ChangedRange, step: i64) {
        match self.0.last_mut() {
            Some(last) if last.times.min <= new.times.min && measure_gap(last.times, new.times) <= step => {
                last.absorb(new)
            }
            _ => self.insert(new, step),
        }
    }

    #[cold]
    fn insert(&mut self, new: &ChangedRange, step: i64) {
        let ranges = &mut self.0;
        ranges.reserve_exact(1);
        ranges.insert(ranges.partition_point(|range| range.times.min < new.times.min), *new);
        while let Some((gap, at)) =
            (1..ranges.len()).map(|at| (measure_gap(ranges[at - 1].times, ranges[at].times), at)).min()
            && (gap <= step || ranges.len() > RANGES_MAX)
        {
            let later = ranges.remove(at);
            ranges[at - 1].absorb(&later);
        }
    }

    fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|range| self.add(range, 1));
    }

    /// Removes and returns the changes within `slice`.
    fn take(&mut self, slice: TimeRange) -> Self {
        let before = slice.min.checked_sub(1).map(|max| TimeRange { min: i64::MIN, max });
        let after = slice.max.checked_add(1).map(|min| TimeRange { min, max: i64::MAX });
        let all = std::mem::take(&mut self.0);
        self.0.extend(
            before.into_iter().chain(after).flat_map(|rest| all.iter().filter_map(move |range| range.clip(rest))),
        );
        Self(all.iter().filter_map(|range| range.clip(slice)).collect())
    }
}

/// The changes of single tables by sid, in the order of each table's first change.
type TableRanges = IndexMap<u32, RangeList, FastHashState>;

fn serialize_tables<S: Serializer>(tables: &TableRanges, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(tables)
}

fn deserialize_tables<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TableRanges, D::Error> {
    Vec::<(u32, RangeList)>::deserialize(deserializer).map(TableRanges::from_iter)
}

/// The changes of one relation in one vnode.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ChangeSet {
    #[serde(serialize_with = "serialize_tables", deserialize_with = "deserialize_tables")]
    tables: TableRanges,
    /// The position in `tables` of the latest change.
    #[serde(skip)]
    cursor: usize,
    /// Tables as they were before they were dropped or got other tags.
    pub(super) former_tables: Vec<(Arc<Series>, RangeList)>,
    /// The changes that count for all tables.
    pub(super) shared: RangeList,
}

impl ChangeSet {
    /// Returns the list in which to record the changes of a table. Devices usually report in the same order each time,
    /// so the neighbours of the latest change are tried before the hash table, whose memory is rarely in the CPU cache.
    #[inline(always)]
    pub(super) fn table_mut(&mut self, sid: u32) -> &mut RangeList {
        let is_at = |position: usize| self.tables.get_index(position).is_some_and(|(other, _)| *other == sid);
        if is_at(self.cursor + 1) {
            self.cursor += 1;
        } else if !is_at(self.cursor) {
            let Some(position) = self.find_or_add_table(sid) else { return &mut self.shared };
            self.cursor = position;
        }
        &mut self.tables[self.cursor]
    }

    /// Returns the position of a table, or `None` if there is no room for it.
    fn find_or_add_table(&mut self, sid: u32) -> Option<usize> {
        let position = self.tables.get_index_of(&sid);
        position
            .or_else(|| (self.tables.len() < TABLES_MAX).then(|| self.tables.insert_full(sid, RangeList::default()).0))
    }

    pub(super) fn add_former_table(&mut self, table: &Arc<Series>, ranges: RangeList) {
        if self.former_tables.len() < TABLES_MAX {
            self.former_tables.push((Arc::clone(table), ranges));
        } else {
            self.shared.extend(&ranges);
        }
    }

    /// Returns the tables in the order of their sids, which is the same in all replicas.
    pub(super) fn sorted_tables(&self) -> Vec<(u32, &RangeList)> {
        let mut tables: Vec<_> = self.tables.iter().map(|(sid, ranges)| (*sid, ranges)).collect();
        tables.sort_unstable_by_key(|(sid, _)| *sid);
        tables
    }

    pub(super) fn extend(&mut self, other: &Self) {
        other.sorted_tables().into_iter().for_each(|(sid, ranges)| self.table_mut(sid).extend(ranges));
        other.former_tables.iter().for_each(|(table, ranges)| self.add_former_table(table, ranges.clone()));
        self.shared.extend(&other.shared);
    }

    /// Removes and returns the changes within `slice`.
    pub(super) fn take(&mut self, slice: TimeRange) -> Self {
        let mut taken = Self {
            tables: self.tables.iter_mut().map(|(sid, ranges)| (*sid, ranges.take(slice))).collect(),
            former_tables: self
                .former_tables
                .iter_mut()
                .map(|(table, ranges)| (Arc::clone(table), ranges.take(slice)))
                .collect(),
            shared: self.shared.take(slice),
            cursor: 0,
        };
        for set in [self, &mut taken] {
            set.tables.retain(|_, ranges| !ranges.0.is_empty());
            set.former_tables.retain(|(_, ranges)| !ranges.0.is_empty());
        }
        taken
    }

    pub(super) fn mark_requested(&mut self) {
        let lists = self.tables.values_mut().chain(self.former_tables.iter_mut().map(|(_, ranges)| ranges));
        lists.chain([&mut self.shared]).flat_map(|list| &mut list.0).for_each(|range| range.is_requested = true);
    }

    /// Returns all ranges, each with the number of tables that it stands for.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (&ChangedRange, u64)> {
        let lists = self.tables.values().chain(self.former_tables.iter().map(|(_, ranges)| ranges));
        let single = lists.flat_map(|list| &list.0).map(|range| (range, 1));
        single.chain(self.shared.0.iter().map(|range| (range, u64::MAX)))
    }

    pub(crate) fn has_table(&self, sid: u32) -> bool {
        !self.shared.0.is_empty() || self.tables.contains_key(&sid)
    }

    /// Returns which of these rows may be among the changes.
    pub(crate) fn mask(&self, sids: &[u32], keys: &[i64], versions: &[u64]) -> BooleanBuffer {
        BooleanBuffer::collect_bool(sids.len(), |row| {
            let mut ranges = self.tables.get(&sids[row]).into_iter().chain([&self.shared]).flat_map(|list| &list.0);
            ranges.any(|range| range.times.contains(keys[row]) && range.version <= versions[row])
        })
    }
}

/// Covers the changes within `times` with a few ascending ranges, each with an upper bound of its number of tables.
pub(crate) fn merge_ranges(sets: &[&ChangeSet], times: TimeRange) -> Vec<(TimeRange, u64)> {
    let clipped =
        sets.iter().flat_map(|set| set.ranges()).filter_map(|(range, tables)| Some((range.clip(times)?.times, tables)));
    let mut ranges: Vec<(TimeRange, u64)> = clipped.collect();
    ranges.sort_unstable_by_key(|(range, _)| range.min);
    let mut step = 1_i64;
    loop {
        ranges.dedup_by(|later, earlier| {
            let is_near = measure_gap(earlier.0, later.0) <= step;
            if is_near {
                *earlier = (earlier.0.hull(later.0), earlier.1.saturating_add(later.1));
            }
            is_near
        });
        if ranges.len() <= MERGED_RANGES_MAX {
            return ranges;
        }
        step = step.saturating_mul(4);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn point(key: i64, version: u64) -> ChangedRange {
        ChangedRange { times: TimeRange { min: key, max: key }, version, changed_ms: 0, is_requested: false }
    }

    #[test]
    fn tables_are_stored_as_a_map() {
        let mut set = ChangeSet::default();
        [3, 7].into_iter().for_each(|sid| set.table_mut(sid).add(&point(sid.into(), 1), 1));
        let map: std::collections::BTreeMap<_, _> = set.tables.iter().collect();
        let bytes = postcard::to_vec(&(map, &set.former_tables, &set.shared)).expect("encode");
        assert_eq!(postcard::to_vec(&set).expect("encode"), bytes);
        let decoded: ChangeSet = postcard::from_bytes(&bytes).expect("decode");
        assert!(decoded.mask(&[3, 7, 7], &[3, 3, 7], &[1; 3]).iter().eq([true, false, true]));
    }

    #[test]
    fn a_late_row_stays_apart_from_new_rows() {
        let mut list = RangeList::default();
        for key in [1000, 1010, 5, 1020, 1030, 1040] {
            list.add(&point(key, 1), 10);
        }
        let ranges: Vec<_> = list.0.iter().map(|range| (range.times.min, range.times.max)).collect();
        assert_eq!(ranges, [(5, 5), (1000, 1040)]);
    }

    #[test]
    fn every_change_is_taken_and_the_set_stays_bounded() {
        let mut set = ChangeSet::default();
        let mut pending = BTreeSet::new();
        for version in 0..5000_u64 {
            let random = version.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
            let sid = (random % 13) as u32;
            let key = (random / 13 % 1000) as i64;
            set.table_mut(sid).add(&point(key, version), 3);
            pending.insert((sid, key, version));
            assert!(set.tables.len() <= TABLES_MAX && set.tables.values().all(|list| list.0.len() <= RANGES_MAX));
            if version % 50 == 0 {
                let slice = if random % 2 == 0 {
                    TimeRange { min: i64::MIN, max: key }
                } else {
                    TimeRange { min: key, max: i64::MAX }
                };
                let taken = set.take(slice);
                assert!(set.ranges().all(|(range, _)| !range.times.overlaps(slice)));
                for &(sid, key, version) in &pending {
                    let holder = if slice.contains(key) { &taken } else { &set };
                    assert!(holder.mask(&[sid], &[key], &[version]).value(0), "{sid} {key} {version}");
                }
                if version % 150 == 0 {
                    set.extend(&taken)
                } else {
                    pending.retain(|(_, key, _)| !slice.contains(*key))
                }
            }
        }
    }
}
