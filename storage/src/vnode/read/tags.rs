//! Lists the tables of a relation with their tags.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use model::Sid;
use model::scan::{Series, TagFilter, TagsRequest};

use crate::halt::Halt;
use crate::vnode::read::key_set::hash_rows;
use crate::vnode::read::scan::batch;
use crate::vnode::series::source::read_column;
use crate::vnode::series::{SeriesPart, TableAttribute};
use crate::vnode::values::array_of;
use crate::vnode::{SeriesMemory, Vnode};

/// A lookup is used if it finds at most one in this many tables. Otherwise all are returned, which needs no copy.
const SELECTIVITY_MIN: usize = 16;

impl Vnode {
    /// Lists the requested tables with their tags. Tables that fail one of `filters` may be omitted.
    pub(super) fn scan_tags(
        &self,
        request: TagsRequest,
        point: &crate::vnode::ReadPoint,
        filters: &[TagFilter],
    ) -> Result<impl Iterator<Item = Result<RecordBatch, Halt>> + Send + use<>, Halt> {
        let suid = request.relation.suid;
        let names: Vec<&str> = match &request.series {
            Series::Named(names) => names.iter().map(String::as_str).collect(),
            _ => Vec::new(),
        };
        let (view, named_tables) = self.view_with_tables(suid, &names, point)?;

        let select =
            |sids: &[Sid]| view.list.locate(sids).map(|(part, places)| TagsBatch::select(part, places)).collect();
        let batches: Vec<TagsBatch> = match &request.series {
            Series::All => view.list.parts().iter().map(TagsBatch::whole).collect(),
            Series::Sids(sids) => select(sids),
            Series::Named(_) => {
                let mut sids: Vec<Sid> = named_tables.into_iter().flatten().map(Sid).collect();
                sids.sort_unstable();
                sids.dedup();
                select(&sids)
            }
        };

        let lookups: Vec<_> = filters.iter().filter_map(|filter| TagLookup::new(&request, filter)).collect();
        let schema = request.schema();
        let mut columns = vec![TableAttribute::Sid];
        if !request.bare {
            columns.extend([TableAttribute::Name, TableAttribute::Uid, TableAttribute::Created]);
        }
        let tags = request.tags.iter().filter_map(|id| request.relation.tags.iter().find(|tag| tag.id == *id));
        columns.extend(tags.map(|tag| TableAttribute::Tag(tag.id, tag.data_type, request.precision)));

        // The snapshot is taken now, but the columns of a batch are not read until the caller asks for it.
        let memory = Arc::clone(self.env.series());
        let read = move |tables: TagsBatch| {
            let Some(tables) = tables.look_up(&lookups, &memory)? else { return Ok(None) };
            let arrays =
                columns.iter().map(|attribute| tables.column(attribute, &memory)).collect::<Result<_, Halt>>()?;
            Ok(Some(batch(&schema, arrays, tables.len())))
        };
        Ok(batches.into_iter().map(read).filter_map(Result::transpose))
    }
}

/// A [`TagFilter`] with its values hashed.
struct TagLookup {
    tag: TableAttribute,
    hashes: Vec<u64>,
}

impl TagLookup {
    /// Returns `None` if the relation lacks the tag.
    fn new(request: &TagsRequest, filter: &TagFilter) -> Option<Self> {
        let tag = request.relation.tags.iter().find(|tag| tag.id == filter.tag)?;
        let hashes = hash_rows(&[array_of(tag.data_type, request.precision, filter.values.iter())]);
        Some(Self { tag: TableAttribute::Tag(tag.id, tag.data_type, request.precision), hashes })
    }
}

/// The tables that form one batch of a tag scan.
struct TagsBatch {
    part: Arc<SeriesPart>,
    /// The indexes of the tables in the part, or `None` for all.
    places: Option<UInt32Array>,
}

impl TagsBatch {
    fn whole(part: &Arc<SeriesPart>) -> Self {
        Self { part: Arc::clone(part), places: None }
    }

    fn select(part: &Arc<SeriesPart>, places: Vec<u32>) -> Self {
        Self { part: Arc::clone(part), places: (places.len() < part.sids().len()).then(|| places.into()) }
    }

    /// Narrows a whole part to the tables that the most selective of `lookups` finds. Returns `None` if there are none.
    fn look_up(mut self, lookups: &[TagLookup], memory: &Arc<SeriesMemory>) -> Result<Option<Self>, Halt> {
        if self.places.is_some() {
            return Ok(Some(self));
        }
        let mut limit = self.len().div_ceil(SELECTIVITY_MIN);
        for lookup in lookups {
            match self.part.index(&lookup.tag, memory)?.find_candidates(&lookup.hashes, limit) {
                Some(places) if places.is_empty() => return Ok(None),
                Some(places) => (limit, self.places) = (places.len(), Some(places.into())),
                None => {}
            }
        }
        Ok(Some(self))
    }

    fn len(&self) -> usize {
        self.places.as_ref().map_or(self.part.sids().len(), UInt32Array::len)
    }

    fn column(&self, attribute: &TableAttribute, memory: &Arc<SeriesMemory>) -> Result<ArrayRef, Halt> {
        let Some(places) = &self.places else { return self.part.column(attribute, memory) };
        // A few tables are read directly, because the column might first have to be built for all.
        if places.len() * SELECTIVITY_MIN < self.part.sids().len() {
            return read_column(attribute, places.values().iter().map(|place| self.part.source(*place as usize)));
        }
        Ok(arrow::compute::take(&self.part.column(attribute, memory)?, places, None)
            .expect("the indexes are inside the part"))
    }
}

#[cfg(test)]
mod tests {
    use model::{ColumnId, DataType, Precision, Suid, Value};

    use super::*;
    use crate::codec::native_values;
    use crate::vnode::series::{self, SeriesList};

    const DEVICE: ColumnId = ColumnId(8);
    const REGION: ColumnId = ColumnId(9);

    fn put_table(list: &mut SeriesList, sid: u32, device: Value) {
        let tags = vec![(REGION, Value::Int((sid % 2).into()))];
        let mut series = series::Series { sid, suid: Suid(1), uid: 0, name: "t".into(), tags, created_ms: 0 };
        series.set_tag(DEVICE, device);
        list.put(Arc::new(series));
    }

    fn find_sids(list: &SeriesList, filters: &[(ColumnId, &[i64])]) -> Vec<u32> {
        let to_lookup = |(tag, values): &(ColumnId, &[i64])| TagLookup {
            tag: TableAttribute::Tag(*tag, DataType::BigInt, Precision::Milli),
            hashes: hash_rows(&[Arc::new(arrow::array::Int64Array::from(values.to_vec()))]),
        };
        let lookups: Vec<_> = filters.iter().map(to_lookup).collect();
        let memory = SeriesMemory::new(1 << 20);
        let batches = list.parts().iter().filter_map(|part| TagsBatch::whole(part).look_up(&lookups, &memory).unwrap());
        batches
            .flat_map(|batch| native_values::<u32>(&batch.column(&TableAttribute::Sid, &memory).unwrap()).to_vec())
            .collect()
    }

    #[test]
    fn lookups_use_the_most_selective_tag_and_follow_changes() {
        let mut list = SeriesList::default();
        (0..200).for_each(|sid| put_table(&mut list, sid, Value::Int(sid.into())));
        assert_eq!(find_sids(&list, &[(DEVICE, &[199, 7, 7, 3, 500])]), [3, 7, 199]);
        assert_eq!(find_sids(&list, &[(REGION, &[1]), (DEVICE, &[71])]), [71]);
        assert_eq!(find_sids(&list, &[(REGION, &[1])]).len(), 200);

        let snapshot = list.clone();
        put_table(&mut list, 1, Value::Null);
        put_table(&mut list, 70, Value::Int(7));
        put_table(&mut list, 200, Value::Int(7));
        assert_eq!(find_sids(&list, &[(DEVICE, &[0, 7, 70])]), [0, 7, 70, 200]);
        list.remove(3);
        assert_eq!(find_sids(&list, &[(DEVICE, &[3, 4])]), [4]);
        assert_eq!(find_sids(&snapshot, &[(DEVICE, &[3, 7])]), [3, 7]);
    }
}
