//! A page holds the tombstones of up to 1,024 single rows, in ascending order.
//!
//! ```text
//! page = postcard of (column of sids, column of keys, column of versions, second keys or none)
//! ```

use model::TimeRange;
use model::second_key::SecondKey;
use serde::{Deserialize, Serialize};

use crate::codec::{VECTOR_ROWS, decode_longs, encode_longs};
use crate::vnode::meta;

/// The number of tombstones in a full page.
pub(super) const PAGE_ROWS: usize = if cfg!(test) { 3 } else { VECTOR_ROWS };

/// The sid and key of a row.
pub(crate) type RowPlace = (u32, i64);

/// The tombstone of a single row. Without a second key, it hides all rows with its sid and key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeletedRow {
    pub(super) sid: u32,
    pub(super) key: i64,
    /// It is boxed because it is large and rare.
    second_key: Option<Box<SecondKey>>,
    pub(super) version: u64,
}

impl DeletedRow {
    pub(crate) fn new(sid: u32, key: i64, second_key: SecondKey, version: u64) -> Self {
        Self { sid, key, second_key: (second_key != SecondKey::Absent).then(|| Box::new(second_key)), version }
    }

    pub(super) const fn place(&self) -> RowPlace {
        (self.sid, self.key)
    }

    pub(super) fn second_key(&self) -> SecondKey<&str> {
        self.second_key.as_ref().map_or(SecondKey::Absent, |key| key.borrowed())
    }

    /// Returns the size in memory.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.second_key.as_ref().map_or(0, |key| key.bytes())
    }
}

/// What stays in memory of a page, or of several pages.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) first: RowPlace,
    pub(super) last: RowPlace,
    pub(super) keys: TimeRange,
    pub(super) version_min: u64,
    pub(super) version_max: u64,
    pub(super) rows: usize,
}

impl Summary {
    /// Summarizes ascending tombstones. Returns `None` if there are none.
    pub(super) fn from_rows(rows: &[DeletedRow]) -> Option<Self> {
        let summarize = |row: &DeletedRow| Self {
            first: row.place(),
            last: row.place(),
            keys: TimeRange { min: row.key, max: row.key },
            version_min: row.version,
            version_max: row.version,
            rows: 1,
        };
        rows.iter().map(summarize).reduce(Self::append)
    }

    /// Adds the tombstones that follow.
    pub(super) fn append(self, next: Self) -> Self {
        Self {
            first: self.first,
            last: next.last,
            keys: self.keys.hull(next.keys),
            version_min: self.version_min.min(next.version_min),
            version_max: self.version_max.max(next.version_max),
            rows: self.rows + next.rows,
        }
    }

    /// Returns whether a tombstone may lie in `keys` and be newer than `version`.
    pub(super) fn may_hide(&self, keys: TimeRange, version: u64) -> bool {
        version < self.version_max && self.keys.overlaps(keys)
    }
}

/// Encodes the tombstones of one page.
pub(super) fn encode_page(rows: &[DeletedRow]) -> Vec<u8> {
    let encode_column = |field: fn(&DeletedRow) -> i64| {
        let mut column = Vec::new();
        encode_longs(&rows.iter().map(field).collect::<Vec<_>>(), &mut column);
        column
    };
    let columns = [
        |row: &DeletedRow| i64::from(row.sid),
        |row: &DeletedRow| row.key,
        |row: &DeletedRow| row.version.cast_signed(),
    ];
    let has_second_keys = rows.iter().any(|row| row.second_key.is_some());
    let second_keys: Vec<_> = rows.iter().filter(|_| has_second_keys).map(DeletedRow::second_key).collect();
    meta::encode(&(columns.map(encode_column), second_keys))
}

/// Decodes a page. Returns `None` if it is damaged.
pub(super) fn decode_page(bytes: &[u8], summary: &Summary) -> Option<Vec<DeletedRow>> {
    let count = Some(summary.rows).filter(|count| *count <= VECTOR_ROWS)?;
    let (columns, second_keys): ([&[u8]; 3], Vec<SecondKey>) = postcard::from_bytes(bytes).ok()?;
    let [sids, keys, versions] = columns.map(|column| decode_longs(column, count, 0..count).ok());

    let mut second_keys = second_keys.into_iter();
    let build_row = |((sid, key), version): ((i64, i64), i64)| {
        DeletedRow::new(sid as u32, key, second_keys.next().unwrap_or_default(), version.cast_unsigned())
    };
    let rows: Vec<DeletedRow> = sids?.into_iter().zip(keys?).zip(versions?).map(build_row).collect();
    (rows.first()?.place() == summary.first && rows.last()?.place() == summary.last).then_some(rows)
}
