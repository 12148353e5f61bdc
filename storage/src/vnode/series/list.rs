//! The list of each relation's tables, ordered by sid. Taking a snapshot of it is cheap.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use arrow::array::{ArrayRef, UInt32Array};
use model::Sid;

use super::memory::SeriesMemory;
use super::page::Page;
use super::source::{TableSource, read_column, read_tables};
use super::tag_cache::PartCache;
use super::{Series, TableAttribute};
use crate::halt::Halt;
use crate::vnode::read::tag_index::TagIndex;

/// The maximum number of tables in one copy-on-write part of a [`SeriesList`]. It bounds the cost of changing a table,
/// which discards that part's cached tag columns, and copies the part if a scan is using it.
pub(super) const PART_MAX: usize = if cfg!(test) { 64 } else { TagIndex::TABLES_MAX };
/// The size of its tables at which a part takes no more.
const PART_BYTES_MAX: usize = 4 << 20;

/// The tables of one relation, sorted by series id. The list is stored in copy-on-write parts, so that cloning it for a
/// scan is cheap and a change copies only one part.
#[derive(Clone, Default)]
pub(crate) struct SeriesList {
    parts: Arc<Vec<Arc<SeriesPart>>>,
    len: usize,
    /// All sids. They are listed at first use, and shared until a table is added or removed.
    sids: Arc<OnceLock<Arc<[u32]>>>,
}

/// A group of tables with adjacent sids. Tag predicates are evaluated on its columns, because visiting a million tables
/// one by one takes a tenth of a second.
#[derive(Clone, Default)]
pub(crate) struct SeriesPart {
    /// The first sid that the part has ever had, which identifies it.
    pub(super) start: u32,
    /// The sids, in ascending order. While they are those of the page, the two share them.
    pub(super) sids: Arc<Vec<u32>>,
    /// The tables in memory, by ascending sid. They override the page.
    pub(super) resident: Vec<(u32, Arc<Series>)>,
    /// Has all other tables, and possibly dropped ones.
    pub(super) page: Option<Arc<Page>>,
    /// The size of the tables when they were added.
    bytes: usize,
    cache: Arc<PartCache>,
}

impl SeriesPart {
    /// Returns the sids of the part in ascending order.
    pub(crate) fn sids(&self) -> &[u32] {
        &self.sids
    }

    /// Returns where the table at an index of [`Self::sids`] is.
    pub(crate) fn source(&self, index: usize) -> TableSource<'_> {
        let Some(page) = &self.page else { return TableSource::Memory(&self.resident[index].1) };
        let sid = self.sids[index];
        self.find_resident(sid).map_or(TableSource::Page(page, sid), |at| TableSource::Memory(&self.resident[at].1))
    }

    /// Returns where each table is.
    pub(crate) fn sources(&self) -> impl Iterator<Item = TableSource<'_>> {
        (0..self.sids.len()).map(|index| self.source(index))
    }

    pub(super) fn find_resident(&self, sid: u32) -> Result<usize, usize> {
        self.resident.binary_search_by_key(&sid, |(sid, _)| *sid)
    }

    /// Returns one attribute of all tables in the part, from the cache if possible.
    pub(crate) fn column(&self, attribute: &TableAttribute, memory: &Arc<SeriesMemory>) -> Result<ArrayRef, Halt> {
        if *attribute == TableAttribute::Sid {
            return Ok(Arc::new(UInt32Array::from(self.sids.to_vec())));
        }
        self.cache.column(attribute, memory, || read_column(attribute, self.sources()))
    }

    /// Returns the index of a tag, from the cache if possible.
    pub(crate) fn index(&self, tag: &TableAttribute, memory: &Arc<SeriesMemory>) -> Result<Arc<TagIndex>, Halt> {
        self.cache.index(tag, memory, || Ok(Arc::new(TagIndex::new(&read_column(tag, self.sources())?))))
    }

    fn accepts(&self, sid: u32) -> bool {
        self.sids.last() >= Some(&sid) || (self.sids.len() < PART_MAX && self.bytes < PART_BYTES_MAX)
    }
}

impl SeriesList {
    /// Returns the number of tables.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the groups of tables in which the list is stored, in ascending order of series id.
    pub(crate) fn parts(&self) -> &[Arc<SeriesPart>] {
        &self.parts
    }

    /// Returns all sids in ascending order.
    pub(crate) fn sids(&self) -> Arc<[u32]> {
        let list = || self.parts.iter().map(|part| part.sids()).collect::<Vec<_>>().concat().into();
        Arc::clone(self.sids.get_or_init(list))
    }

    /// Looks up the sorted series ids `wanted`. Returns each group of tables ([`SeriesPart`]) that has a match, with
    /// the indices of the matching tables in it. Unknown ids are skipped.
    pub(crate) fn locate<'a>(&'a self, wanted: &'a [Sid]) -> impl Iterator<Item = (&'a Arc<SeriesPart>, Vec<u32>)> {
        let mut rest = wanted;
        self.parts.iter().filter_map(move |part| {
            let first = *part.sids.first()?;
            let last = *part.sids.last()?;
            rest = &rest[rest.partition_point(|sid| sid.0 < first)..];
            let (here, after) = rest.split_at(rest.partition_point(|sid| sid.0 <= last));
            rest = after;
            let mut at = 0;
            let place = |sid: &Sid| {
                // Sids are assigned in order, so the next sid is usually at the next index.
                if part.sids.get(at) != Some(&sid.0) {
                    at += part.sids[at..].partition_point(|other| *other < sid.0);
                }
                let found = part.sids.get(at) == Some(&sid.0);
                at += usize::from(found);
                found.then(|| at as u32 - 1)
            };
            let places: Vec<u32> = here.iter().filter_map(place).collect();
            (!places.is_empty()).then_some((part, places))
        })
    }

    /// Returns where the table with this sid is.
    pub(crate) fn get(&self, sid: u32) -> Option<TableSource<'_>> {
        let part = &self.parts[self.find_part(sid)?];
        Some(part.source(find_sid(&part.sids, sid)?))
    }

    /// Returns the names and sids of the tables that the later list `newest` no longer has.
    pub(crate) fn find_dropped(&self, newest: &Self) -> Result<HashMap<Arc<str>, u32>, Halt> {
        let mut dropped = Vec::new();
        for part in self.parts.iter() {
            if newest.find_part(part.start).is_none_or(|at| !newest.parts[at].sids.starts_with(&part.sids)) {
                let places = (0..part.sids.len()).filter(|at| newest.get(part.sids[*at]).is_none());
                dropped.extend(places.map(|at| part.source(at)));
            }
        }
        Ok(read_tables(dropped.into_iter())?.iter().map(|table| (Arc::clone(&table.name), table.sid)).collect())
    }

    /// Returns the index of the only part that can have `sid`.
    pub(super) fn find_part(&self, sid: u32) -> Option<usize> {
        self.parts.partition_point(|part| part.start <= sid).checked_sub(1)
    }

    pub(super) fn part_mut(&mut self, index: usize) -> &mut SeriesPart {
        Arc::make_mut(&mut Arc::make_mut(&mut self.parts)[index])
    }

    fn insert_part(&mut self, part: SeriesPart) -> usize {
        let index = self.find_part(part.start).map_or(0, |before| before + 1);
        Arc::make_mut(&mut self.parts).insert(index, Arc::new(part));
        index
    }

    /// Adds the tables `sids` of a stored page.
    pub(super) fn add_page(&mut self, page: Arc<Page>, sids: Arc<Vec<u32>>) {
        (self.len, self.sids) = (self.len + sids.len(), Arc::default());
        self.insert_part(SeriesPart {
            start: sids[0],
            sids,
            bytes: page.info.bytes,
            page: Some(page),
            ..SeriesPart::default()
        });
    }

    /// Adds a series, or replaces the one with the same sid.
    pub(crate) fn put(&mut self, series: Arc<Series>) {
        let sid = series.sid;
        let index = self.find_part(sid).filter(|index| self.parts[*index].accepts(sid));
        let index = index.unwrap_or_else(|| self.insert_part(SeriesPart { start: sid, ..SeriesPart::default() }));
        let part = self.part_mut(index);
        let bytes = series.bytes();
        part.cache = Arc::default();
        match part.find_resident(sid) {
            Ok(at) => part.resident[at].1 = series,
            Err(at) => part.resident.insert(at, (sid, series)),
        }
        if let Err(at) = part.sids.binary_search(&sid) {
            Arc::make_mut(&mut part.sids).insert(at, sid);
            part.bytes += bytes;
            (self.len, self.sids) = (self.len + 1, Arc::default());
        }
    }

    /// Removes the table with this sid, if it exists. Returns its page if no other table needs it.
    pub(crate) fn remove(&mut self, sid: u32) -> Option<Arc<Page>> {
        let index = self.find_part(sid)?;
        let at = find_sid(&self.parts[index].sids, sid)?;
        (self.len, self.sids) = (self.len - 1, Arc::default());
        let part = self.part_mut(index);
        part.cache = Arc::default();
        Arc::make_mut(&mut part.sids).remove(at);
        if let Ok(at) = part.find_resident(sid) {
            part.resident.remove(at);
        }
        if part.sids.is_empty() { Arc::make_mut(&mut self.parts).remove(index).page.clone() } else { None }
    }
}

/// Returns the index of `sid` in the ascending `sids`, which are often consecutive.
pub(super) fn find_sid(sids: &[u32], sid: u32) -> Option<usize> {
    let guess = sid.checked_sub(*sids.first()?)? as usize;
    if sids.get(guess) == Some(&sid) { Some(guess) } else { sids.binary_search(&sid).ok() }
}

#[cfg(test)]
mod tests {
    use model::{ColumnId, DataType, Precision, Suid, Value};

    use super::*;

    fn series(sid: u32) -> Arc<Series> {
        Arc::new(Series { sid, suid: Suid(1), uid: 0, name: "t".into(), tags: Vec::new(), created_ms: 0 })
    }

    #[test]
    fn a_snapshot_does_not_see_later_changes() {
        let mut list = SeriesList::default();
        for sid in 0..2000 {
            list.put(series(sid));
        }
        let snapshot = list.clone();
        for sid in (0..2000).step_by(3) {
            list.remove(sid);
        }
        list.put(series(5000));
        assert_eq!(snapshot.len(), 2000);
        assert_eq!(snapshot.sids().len(), 2000);
        assert_eq!(list.len(), list.sids().len());
        assert!(list.get(3).is_none() && list.get(4).is_some() && list.get(5000).is_some());
        assert!(snapshot.get(3).is_some() && snapshot.get(5000).is_none());
        for sid in 0..5001 {
            list.remove(sid);
        }
        assert_eq!((list.len(), list.sids().len()), (0, 0));
    }

    #[test]
    fn columns_follow_changes() {
        let tagged = |sid: u32, tag: i64| {
            let mut series = Series::clone(&series(sid));
            series.set_tag(ColumnId(9), Value::Int(tag));
            Arc::new(series)
        };
        let known = TableAttribute::Tag(ColumnId(9), DataType::Int, Precision::Milli);
        let memory = SeriesMemory::new(1 << 20);
        let column = |list: &SeriesList| {
            let parts = list.parts().iter().map(|part| part.column(&known, &memory).unwrap());
            parts.flat_map(|part| crate::codec::native_values::<i32>(&part).to_vec()).collect::<Vec<_>>()
        };
        let mut list = SeriesList::default();
        (0..150).for_each(|sid| list.put(tagged(sid, i64::from(sid))));
        let before = list.clone();
        assert_eq!(column(&list), (0..150).collect::<Vec<_>>());
        list.put(tagged(70, -1));
        list.remove(3);
        list.put(tagged(150, 7));
        let mut expected: Vec<i32> = (0..150).collect();
        expected[70] = -1;
        expected.remove(3);
        expected.push(7);
        assert_eq!(column(&list), expected);
        assert_eq!(column(&before), (0..150).collect::<Vec<_>>());
    }

    #[test]
    fn sids_are_located_in_their_parts() {
        let mut list = SeriesList::default();
        (0..300).for_each(|sid| list.put(series(sid)));
        (100..130).for_each(|sid| drop(list.remove(sid)));
        let wanted: Vec<Sid> = (0..400).filter(|sid| sid % 7 == 0 || sid % 7 == 1).map(Sid).collect();
        let found = list
            .locate(&wanted)
            .flat_map(|(part, places)| places.into_iter().map(|place| part.sids()[place as usize]).collect::<Vec<_>>());
        let expected = wanted.iter().map(|sid| sid.0).filter(|sid| list.get(*sid).is_some());
        assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        assert_eq!(list.sids().to_vec(), (0..100).chain(130..300).collect::<Vec<_>>());
    }
}
