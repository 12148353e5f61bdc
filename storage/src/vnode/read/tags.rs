//! Lists the tables of a relation with their tags.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use model::scan::{Series, TagFilter, TagsRequest};

use crate::halt::Halt;
use crate::vnode::read::key_set::hash_rows;
use crate::vnode::read::scan::batch;
use crate::vnode::values::array_of;
use crate::vnode::write::registry::{self, SeriesPart, TableAttribute};
use crate::vnode::{BATCH_ROWS_MAX, Vnode};

/// A lookup is used if it finds at most one in this many tables. Otherwise all are returned, which needs no copy.
const SELECTIVITY_MIN: usize = 16;

impl Vnode {
    /// Lists the requested tables with their tags. Tables that fail one of `filters` may be omitted.
    pub(super) fn scan_tags(
        &self,
        request: TagsRequest,
        filters: &[TagFilter],
    ) -> impl Iterator<Item = Result<RecordBatch, Halt>> + Send + use<> {
        let suid = request.relation.suid;
        let names: Vec<&str> = match &request.series {
            Series::Named(names) => names.iter().map(String::as_str).collect(),
            _ => Vec::new(),
        };
        let (view, named) = self.view_with_tables(suid, &names);
        let mut pieces: Vec<TagsBatch> = match &request.series {
            Series::All => {
                let lookups: Vec<_> = filters.iter().filter_map(|filter| TagLookup::new(&request, filter)).collect();
                view.list.parts().iter().filter_map(|part| TagsBatch::look_up(part, &lookups)).collect()
            }
            Series::Sids(sids) => {
                view.list.locate(sids).map(|(part, places)| TagsBatch::select(part, places)).collect()
            }
            Series::Named(_) => {
                let mut tables: Vec<_> = named.into_iter().flatten().filter(|series| series.suid == suid).collect();
                tables.sort_by_key(|series| series.sid);
                tables.dedup_by_key(|series| series.sid);
                tables.chunks(BATCH_ROWS_MAX).map(|some| TagsBatch::Few(some.to_vec())).collect()
            }
        };
        let schema = request.schema();
        let mut columns = vec![TableAttribute::Sid];
        if !request.bare {
            columns.extend([TableAttribute::Name, TableAttribute::Uid, TableAttribute::Created]);
        }
        let tags = request.tags.iter().filter_map(|id| request.relation.tags.iter().find(|tag| tag.id == *id));
        columns.extend(tags.map(|tag| TableAttribute::Tag(tag.id, tag.data_type, request.precision)));
        pieces.reverse();
        std::iter::from_fn(move || {
            let piece = pieces.pop()?;
            let arrays: Vec<ArrayRef> = columns.iter().map(|known| piece.column(known)).collect();
            Some(Ok(batch(&schema, arrays, piece.len())))
        })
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
enum TagsBatch {
    Whole(Arc<SeriesPart>),
    /// A subset of a group of tables ([`SeriesPart`]), given as indices into that group.
    Some(Arc<SeriesPart>, UInt32Array),
    Few(Vec<Arc<registry::Series>>),
}

impl TagsBatch {
    /// Builds a batch of the tables of `part` that the most selective of `lookups` finds. Returns `None` if it is empty.
    fn look_up(part: &Arc<SeriesPart>, lookups: &[TagLookup]) -> Option<Self> {
        let (mut best, mut limit) = (None, part.sids().len().div_ceil(SELECTIVITY_MIN));
        for lookup in lookups {
            match part.index(&lookup.tag).find_candidates(&lookup.hashes, limit) {
                Some(positions) if positions.is_empty() => return None,
                Some(positions) => (limit, best) = (positions.len(), Some(positions)),
                None => {}
            }
        }
        Some(match best {
            Some(positions) => Self::Some(Arc::clone(part), positions.into()),
            None => Self::Whole(Arc::clone(part)),
        })
    }

    /// Builds a batch of the tables at the indices `places` in `part`. A small selection reads its tags directly from
    /// the tables. It avoids the cached tag columns, which might first have to be built for all tables in `part`.
    fn select(part: &Arc<SeriesPart>, places: Vec<u32>) -> Self {
        if places.len() == part.sids().len() {
            Self::Whole(Arc::clone(part))
        } else if places.len() * 16 < part.sids().len() {
            Self::Few(places.iter().map(|place| Arc::clone(&part.series()[*place as usize])).collect())
        } else {
            Self::Some(Arc::clone(part), places.into())
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Whole(part) => part.sids().len(),
            Self::Some(_, places) => places.len(),
            Self::Few(tables) => tables.len(),
        }
    }

    fn column(&self, known: &TableAttribute) -> ArrayRef {
        match self {
            Self::Whole(part) => part.column(known),
            Self::Some(part, places) => {
                arrow::compute::take(&part.column(known), places, None).expect("the indices are inside the part")
            }
            Self::Few(tables) => known.column(tables),
        }
    }
}

#[cfg(test)]
mod tests {
    use model::{ColumnId, DataType, Precision, Suid, Value};

    use super::*;
    use crate::codec::native_values;
    use crate::vnode::write::registry::SeriesList;

    const DEVICE: ColumnId = ColumnId(8);
    const REGION: ColumnId = ColumnId(9);

    fn put_table(list: &mut SeriesList, sid: u32, device: Value) {
        let tags = vec![(REGION, Value::Int((sid % 2).into()))];
        let mut series = registry::Series { sid, suid: Suid(1), uid: 0, name: "t".into(), tags, created_ms: 0 };
        series.set_tag(DEVICE, device);
        list.put(Arc::new(series));
    }

    fn find_sids(list: &SeriesList, filters: &[(ColumnId, &[i64])]) -> Vec<u32> {
        let to_lookup = |(tag, values): &(ColumnId, &[i64])| TagLookup {
            tag: TableAttribute::Tag(*tag, DataType::BigInt, Precision::Milli),
            hashes: hash_rows(&[Arc::new(arrow::array::Int64Array::from(values.to_vec()))]),
        };
        let lookups: Vec<_> = filters.iter().map(to_lookup).collect();
        let batches = list.parts().iter().filter_map(|part| TagsBatch::look_up(part, &lookups));
        batches.flat_map(|batch| native_values::<u32>(&batch.column(&TableAttribute::Sid)).to_vec()).collect()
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
