//! The tables of a vnode. Start reading at [`SeriesRegistry`].
//!
//! Every table has a small identity in memory ([`index`]), which is all that a write needs. Names and tags begin in
//! memory too. When there are many, flushes move them to disk ([`page`], [`changes`]). Queries find them in either
//! place ([`list`], [`source`]), and cache them as columns ([`tag_cache`]) within the dnode's budget ([`memory`]).

pub(crate) mod changes;
pub(crate) mod expiry;
mod index;
mod list;
mod lookup;
pub(crate) mod memory;
pub(crate) mod page;
mod registry;
pub(crate) mod source;
mod tag_cache;

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, StringArray, UInt32Array};
use model::catalog::presets::Ttl;
use model::types::Value;
use model::{ColumnId, DataType, Precision, Sid, Suid};
use serde::{Deserialize, Serialize};

use crate::vnode::SeriesInfo;
use crate::vnode::values::array_of;
pub(crate) use index::SeriesId;
pub(crate) use list::{SeriesList, SeriesPart};
pub(crate) use registry::SeriesRegistry;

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

    /// Estimates the memory of the table, including the overhead of its allocations.
    fn bytes(&self) -> usize {
        192 + self.name.len() + 24 * self.tags.len() + model::schema::estimate_tag_bytes(&self.tags)
    }

    /// Returns the time at which the table's TTL ends.
    fn expiry_ms(&self) -> Option<i64> {
        Some(Ttl::from_tags(&self.tags)?.expiry_ms(self.created_ms))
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

impl TableAttribute {
    /// Builds an array with this attribute of each of `tables`.
    fn column<'a>(&self, tables: impl ExactSizeIterator<Item = &'a Arc<Series>>) -> ArrayRef {
        match self {
            Self::Sid => Arc::new(UInt32Array::from_iter_values(tables.map(|series| series.sid))),
            Self::Name => Arc::new(StringArray::from_iter_values(tables.map(|series| &*series.name))),
            Self::Uid => Arc::new(Int64Array::from_iter_values(tables.map(|series| series.uid as i64))),
            Self::Created => Arc::new(Int64Array::from_iter_values(tables.map(|series| series.created_ms))),
            Self::Tag(id, data_type, precision) => {
                array_of(*data_type, *precision, tables.map(|series| series.tag(*id)))
            }
        }
    }
}
