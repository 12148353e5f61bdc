//! The list of each relation's tables, ordered by sid. Taking a snapshot of it is cheap.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, StringArray, UInt32Array};
use model::types::Value;
use model::{ColumnId, DataType, Precision, Sid, Suid};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::vnode::SeriesInfo;
use crate::vnode::read::tag_index::TagIndex;
use crate::vnode::values::array_of;

/// The maximum number of tables in one copy-on-write part of a [`SeriesList`]. It bounds the cost of changing a table,
/// which discards that part's cached tag columns, and copies the part if a scan is using it.
const PART_MAX: usize = if cfg!(test) { 64 } else { TagIndex::TABLES_MAX };

/// The metadata of one table: its ids, name, tags and creation time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Series {
    pub(crate) sid: u32,
    pub(crate) suid: Suid,
    pub(crate) uid: u64,
    pub(crate) name: Arc<str>,
    /// Tags that are not NULL, by ascending id.
    pub(crate) tags: Vec<(ColumnId, Value)>,
    pub(crate) created_ms: i64,
}

impl Series {
    /// Returns the tags that queries can read, without the TTL and the comment.
    pub(crate) fn visible_tags(&self) -> impl Iterator<Item = &(ColumnId, Value)> {
        self.tags.iter().filter(|(id, _)| !model::schema::ChildTable::is_hidden_tag(*id))
    }

    /// Returns the value of a tag, which is NULL if it is not set.
    pub(crate) fn tag(&self, id: ColumnId) -> &Value {
        match self.tags.binary_search_by_key(&id, |(tag, _)| *tag) {
            Ok(at) => &self.tags[at].1,
            Err(_) => &Value::Null,
        }
    }

    /// Sets a tag; NULL removes it.
    pub(crate) fn set_tag(&mut self, id: ColumnId, value: Value) {
        match (self.tags.binary_search_by_key(&id, |(tag, _)| *tag), value) {
            (Ok(at), Value::Null) => drop(self.tags.remove(at)),
            (Ok(at), value) => self.tags[at].1 = value,
            (Err(_), Value::Null) => {}
            (Err(at), value) => self.tags.insert(at, (id, value)),
        }
    }

    /// Returns a copy of the table's metadata for callers outside this crate.
    pub(crate) fn info(&self) -> SeriesInfo {
        SeriesInfo {
            suid: self.suid,
            uid: self.uid,
            sid: Sid(self.sid),
            name: self.name.to_string(),
            tags: self.tags.clone(),
            created_ms: self.created_ms,
        }
    }
}

/// The tables of one relation, sorted by series id. The list is stored in copy-on-write parts, so that cloning it for a
/// scan is cheap and a change copies only one part.
#[derive(Clone, Debug, Default)]
pub(crate) struct SeriesList {
    parts: Vec<Arc<SeriesPart>>,
    len: usize,
}

/// A group of tables with adjacent sids, and lazily built Arrow columns of their metadata. Tag predicates are evaluated
/// on these columns, because visiting a million tables one by one takes a tenth of a second.
#[derive(Debug, Default)]
pub(crate) struct SeriesPart {
    /// The sids, in ascending order.
    sids: Vec<u32>,
    /// The table for each of `sids`.
    series: Vec<Arc<Series>>,
    columns: AttributeCache<ArrayRef>,
    indexes: AttributeCache<Arc<TagIndex>>,
}

/// Data that is derived from attributes of a part's tables, and discarded when one of them changes.
type AttributeCache<T> = Mutex<Vec<(TableAttribute, T)>>;

/// Returns the cached data for `attribute`. If there is none, builds it without holding the lock.
fn get_or_build<T: Clone>(cache: &AttributeCache<T>, attribute: &TableAttribute, build: impl FnOnce() -> T) -> T {
    if let Some((_, cached)) = cache.lock().iter().find(|(other, _)| other == attribute) {
        return cached.clone();
    }
    let built = build();
    let mut cache = cache.lock();
    if !cache.iter().any(|(other, _)| other == attribute) {
        cache.push((attribute.clone(), built.clone()));
    }
    built
}

/// An attribute of tables that can be read as a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TableAttribute {
    Sid,
    Name,
    Uid,
    Created,
    /// A tag, with the type and timestamp precision in which it is returned.
    Tag(ColumnId, DataType, Precision),
}

impl Clone for SeriesPart {
    /// Copies the part without its caches, because the copy is about to be modified.
    fn clone(&self) -> Self {
        Self { sids: self.sids.clone(), series: self.series.clone(), ..Self::default() }
    }
}

impl SeriesPart {
    /// Returns the sids of the part in ascending order.
    pub(crate) fn sids(&self) -> &[u32] {
        &self.sids
    }

    /// Returns the tables of the part in ascending order of sid.
    pub(crate) fn series(&self) -> &[Arc<Series>] {
        &self.series
    }

    /// Returns one attribute of all tables in the part, building and caching the column at first use.
    pub(crate) fn column(&self, of: &TableAttribute) -> ArrayRef {
        get_or_build(&self.columns, of, || of.column(&self.series))
    }

    /// Returns the index of a tag, building and caching it at first use.
    pub(crate) fn index(&self, tag: &TableAttribute) -> Arc<TagIndex> {
        get_or_build(&self.indexes, tag, || Arc::new(TagIndex::new(&self.column(tag))))
    }

    fn contents_mut(&mut self) -> (&mut Vec<u32>, &mut Vec<Arc<Series>>) {
        self.columns.get_mut().clear();
        self.indexes.get_mut().clear();
        (&mut self.sids, &mut self.series)
    }
}

impl TableAttribute {
    /// Builds an array with this attribute of each of `tables`.
    pub(crate) fn column(&self, tables: &[Arc<Series>]) -> ArrayRef {
        match self {
            Self::Sid => Arc::new(UInt32Array::from_iter_values(tables.iter().map(|series| series.sid))),
            Self::Name => Arc::new(StringArray::from_iter_values(tables.iter().map(|series| &*series.name))),
            Self::Uid => Arc::new(Int64Array::from_iter_values(tables.iter().map(|series| series.uid as i64))),
            Self::Created => Arc::new(Int64Array::from_iter_values(tables.iter().map(|series| series.created_ms))),
            Self::Tag(id, data_type, precision) => {
                array_of(*data_type, *precision, tables.iter().map(|series| series.tag(*id)))
            }
        }
    }
}

impl SeriesList {
    /// Returns the number of tables.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Iterates over the tables in ascending order of sid.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Series>> {
        self.parts.iter().flat_map(|part| part.series.iter())
    }

    /// Returns the groups of tables in which the list is stored, in ascending order of series id.
    pub(crate) fn parts(&self) -> &[Arc<SeriesPart>] {
        &self.parts
    }

    /// Returns all sids in ascending order.
    pub(crate) fn sids(&self) -> Vec<u32> {
        let mut sids = Vec::with_capacity(self.len);
        self.parts.iter().for_each(|part| sids.extend_from_slice(&part.sids));
        sids
    }

    /// Looks up the sorted series ids `wanted`. Returns each group of tables ([`SeriesPart`]) that has a match, with
    /// the indices of the matching tables in it. Unknown ids are skipped.
    pub(crate) fn locate<'a>(&'a self, wanted: &'a [Sid]) -> impl Iterator<Item = (&'a Arc<SeriesPart>, Vec<u32>)> {
        let mut rest = wanted;
        self.parts.iter().filter_map(move |part| {
            let (first, last) = (*part.sids.first()?, *part.sids.last()?);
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

    /// Returns the table with this sid.
    pub(crate) fn get(&self, sid: u32) -> Option<&Arc<Series>> {
        let (part, at) = self.find(sid)?;
        Some(&self.parts[part].series[at])
    }

    fn find(&self, sid: u32) -> Option<(usize, usize)> {
        let part = self.parts.partition_point(|part| part.sids.first().is_some_and(|first| *first <= sid));
        let part = part.checked_sub(1)?;
        let at = self.parts[part].sids.binary_search(&sid).ok()?;
        Some((part, at))
    }

    /// Adds a series, or replaces the one with the same sid. A new sid must be greater than all others.
    pub(crate) fn put(&mut self, series: Arc<Series>) {
        if let Some((part, at)) = self.find(series.sid) {
            Arc::make_mut(&mut self.parts[part]).contents_mut().1[at] = series;
            return;
        }
        self.len += 1;
        match self.parts.last_mut() {
            Some(part) if part.sids.len() < PART_MAX => {
                let (sids, all) = Arc::make_mut(part).contents_mut();
                sids.push(series.sid);
                all.push(series);
            }
            _ => {
                let (sids, series) = (vec![series.sid], vec![series]);
                self.parts.push(Arc::new(SeriesPart { sids, series, ..SeriesPart::default() }));
            }
        }
    }

    /// Removes the table with this sid, if it exists.
    pub(crate) fn remove(&mut self, sid: u32) {
        if let Some((part, at)) = self.find(sid) {
            self.len -= 1;
            let (sids, series) = Arc::make_mut(&mut self.parts[part]).contents_mut();
            sids.remove(at);
            series.remove(at);
            if self.parts[part].sids.is_empty() {
                self.parts.remove(part);
            }
        }
    }
}

#[cfg(test)]
mod tests {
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
        assert_eq!(snapshot.iter().count(), 2000);
        assert_eq!(list.len(), list.iter().count());
        assert!(list.get(3).is_none() && list.get(4).is_some() && list.get(5000).is_some());
        assert!(snapshot.get(3).is_some() && snapshot.get(5000).is_none());
        for sid in 0..5001 {
            list.remove(sid);
        }
        assert_eq!((list.len(), list.iter().count()), (0, 0));
    }

    #[test]
    fn columns_follow_changes() {
        let tagged = |sid: u32, tag: i64| {
            let mut series = Series::clone(&series(sid));
            series.set_tag(ColumnId(9), Value::Int(tag));
            Arc::new(series)
        };
        let known = TableAttribute::Tag(ColumnId(9), DataType::Int, Precision::Milli);
        let column = |list: &SeriesList| {
            let parts = list.parts().iter().map(|part| part.column(&known));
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
        (100..130).for_each(|sid| list.remove(sid));
        let wanted: Vec<Sid> = (0..400).filter(|sid| sid % 7 == 0 || sid % 7 == 1).map(Sid).collect();
        let found = list
            .locate(&wanted)
            .flat_map(|(part, places)| places.into_iter().map(|place| part.sids()[place as usize]).collect::<Vec<_>>());
        let expected = wanted.iter().map(|sid| sid.0).filter(|sid| list.get(*sid).is_some());
        assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        assert_eq!(list.sids(), list.iter().map(|series| series.sid).collect::<Vec<_>>());
    }
}
