//! A page holds the names and tags of up to 4,096 tables of one relation, in the vnode's metadata.
//!
//! ```text
//! I page           PageInfo: the only record that ever changes
//! J page           the identities, which opening the vnode reads
//! Z page R number  32 whole tables, for lookups
//! Z page N|U|C 0   the column of names, of uids, or of creation times, for scans
//! Z page T tag     the column of a tag
//! ```
//!
//! A page is retired by deleting its J. The other records remain until no scan can read them.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, UInt32Array};
use model::replication::pair::HashRange;
use model::{ColumnId, DataType, Precision, Suid, Value};
use serde::{Deserialize, Serialize};

use super::index::NameKey;
use super::list::find_sid;
use super::{Series, SeriesId, TableAttribute};
use crate::halt::Halt;
use crate::kv::{BlockStore, MetaBatch, StoredValue};
use crate::vnode::keys;
use crate::vnode::meta::encode;
use crate::vnode::values::array_of;

/// The number of tables in a record of whole tables.
const RECORD_TABLES: usize = if cfg!(test) { 3 } else { 32 };
/// A column is read if more than one in this many of its values are needed.
const COLUMN_SELECTIVITY: usize = 16;
/// The number of 32-bit words of a stored identity: sid, uid, routing hash and name hash.
const IDENTITY_WORDS: usize = 7;

/// The description of a page.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PageInfo {
    /// It overrides the relation in the records of tables, so that a restore changes only this.
    pub(crate) suid: Suid,
    tables: usize,
    /// The memory that the tables take when they are read.
    pub(super) bytes: usize,
    /// The tags that have a column.
    tags: BTreeSet<ColumnId>,
    /// The time at which the first TTL ends.
    pub(super) expiry_ms: Option<i64>,
    /// The ascending indexes of the tables that were dropped, or that a split gave to the other vnode.
    dropped: Vec<u16>,
}

impl PageInfo {
    /// Decodes the identities of all tables, each with whether the table exists.
    pub(super) fn decode_identities(&self, bytes: &[u8]) -> Result<Vec<(SeriesId, bool)>, Halt> {
        if bytes.len() != self.tables * IDENTITY_WORDS * 4 {
            return Err(Halt::corrupt(format!(
                "a page of {} tables has {} bytes of identities",
                self.tables,
                bytes.len()
            )));
        }
        let mut dropped = self.dropped.iter().peekable();
        let decode = |(words, index): (&[[u8; 4]; IDENTITY_WORDS], u16)| {
            let [sid, low, high, routing_hash, name_hash @ ..] = words.map(u32::from_le_bytes);
            let uid = u64::from(high) << 32 | u64::from(low);
            (SeriesId { sid, suid: self.suid, uid, routing_hash, name_hash }, dropped.next_if_eq(&&index).is_none())
        };
        Ok(bytes.as_chunks::<4>().0.as_chunks::<IDENTITY_WORDS>().0.iter().zip(0..).map(decode).collect())
    }

    /// Drops the tables outside `hashes`.
    pub(crate) fn restrict_to(&mut self, identities: &[u8], hashes: HashRange) -> Result<(), Halt> {
        let tables = self.decode_identities(identities)?.into_iter().zip(0..);
        let dropped = tables.filter(|((id, exists), _)| !exists || !hashes.contains_hash(id.routing_hash));
        self.dropped = dropped.map(|(_, index)| index).collect();
        Ok(())
    }
}

/// A stored page.
pub(crate) struct Page {
    pub(super) id: u64,
    pub(super) info: PageInfo,
    /// The ascending sids of its tables, including dropped ones.
    pub(super) sids: Arc<Vec<u32>>,
    pub(super) store: Arc<dyn BlockStore>,
}

impl Page {
    /// Adds a new page with `tables` to `batch`.
    pub(super) fn write(
        id: u64,
        tables: &[Arc<Series>],
        key: &NameKey,
        store: &Arc<dyn BlockStore>,
        batch: &mut MetaBatch,
    ) -> Self {
        let info = PageInfo {
            suid: tables[0].suid,
            tables: tables.len(),
            bytes: tables.iter().map(|table| table.bytes()).sum(),
            tags: tables.iter().flat_map(|table| &table.tags).map(|(id, _)| *id).collect(),
            expiry_ms: tables.iter().filter_map(|table| table.expiry_ms()).min(),
            dropped: Vec::new(),
        };
        let page =
            Self { id, info, sids: Arc::new(tables.iter().map(|table| table.sid).collect()), store: Arc::clone(store) };
        batch.put(page.key(b'I'), encode(&page.info));

        let words = tables.iter().flat_map(|table| {
            let SeriesId { sid, uid, routing_hash, name_hash: [a, b, c], .. } = key.identify(table);
            [sid, uid as u32, (uid >> 32) as u32, routing_hash, a, b, c]
        });
        batch.put(page.key(b'J'), words.flat_map(u32::to_le_bytes).collect());

        // Names and tags are stored twice: as whole tables for lookups, and as columns for scans.
        for (tables, number) in tables.chunks(RECORD_TABLES).zip(0..) {
            batch.put(page.content_key(b'R', number), encode(&tables.iter().map(encode).collect::<Vec<_>>()));
        }
        let mut put_column = |letter, value: fn(&Arc<Series>) -> Value| {
            batch.put(page.content_key(letter, 0), encode(&tables.iter().map(value).collect::<Vec<_>>()));
        };
        put_column(b'N', |table| Value::Text(table.name.to_string()));
        put_column(b'U', |table| Value::Int(table.uid as i64));
        put_column(b'C', |table| Value::Int(table.created_ms));
        for tag in &page.info.tags {
            batch.put(
                page.content_key(b'T', tag.0),
                encode(&tables.iter().map(|table| table.tag(*tag)).collect::<Vec<_>>()),
            );
        }
        page
    }

    /// Records that only the tables `live` still exist.
    pub(super) fn write_drops(&self, live: &[u32], batch: &mut MetaBatch) {
        let dropped = self.sids.iter().zip(0..).filter(|(sid, _)| find_sid(live, **sid).is_none());
        let info = PageInfo { dropped: dropped.map(|(_, index)| index).collect(), ..self.info.clone() };
        batch.put(self.key(b'I'), encode(&info));
    }

    /// Removes the page from the stored vnode, but keeps it readable.
    pub(super) fn retire(&self, batch: &mut MetaBatch) {
        batch.delete(self.key(b'J'));
    }

    /// Deletes all records of the page.
    pub(super) fn delete(&self, batch: &mut MetaBatch) {
        self.retire(batch);
        batch.delete(self.key(b'I'));
        let records = (0..self.info.tables.div_ceil(RECORD_TABLES) as u16).map(|number| (b'R', number));
        let tags = self.info.tags.iter().map(|tag| (b'T', tag.0));
        for (letter, number) in records.chain(tags).chain([(b'N', 0), (b'U', 0), (b'C', 0)]) {
            batch.delete(self.content_key(letter, number));
        }
    }

    /// Reads the tables `sids`, which must be in the page.
    pub(super) fn read_tables(&self, sids: &[u32]) -> Result<Vec<Arc<Series>>, Halt> {
        let mut tables = Vec::with_capacity(sids.len());
        for indexes in self.find_indexes(sids).chunk_by(|a, b| a / RECORD_TABLES == b / RECORD_TABLES) {
            let stored = self.read(b'R', (indexes[0] / RECORD_TABLES) as u16)?;
            let record: Vec<&[u8]> = postcard::from_bytes(&stored).map_err(|_| self.damage())?;
            for index in indexes {
                let table =
                    record.get(index % RECORD_TABLES).and_then(|bytes| postcard::from_bytes::<Series>(bytes).ok());
                let table = table.filter(|table| table.sid == self.sids[*index]).ok_or_else(|| self.damage())?;
                tables.push(Arc::new(Series { suid: self.info.suid, ..table }));
            }
        }
        Ok(tables)
    }

    /// Reads one attribute of the tables `sids`, which must be in the page.
    pub(super) fn read_column(&self, attribute: &TableAttribute, sids: &[u32]) -> Result<ArrayRef, Halt> {
        let (letter, number, data_type, precision) = match *attribute {
            TableAttribute::Sid => return Ok(Arc::new(UInt32Array::from(sids.to_vec()))),
            TableAttribute::Tag(id, data_type, precision) if !self.info.tags.contains(&id) => {
                return Ok(array_of(data_type, precision, sids.iter().map(|_| &Value::Null)));
            }
            _ if sids.len() * COLUMN_SELECTIVITY <= self.sids.len() => {
                return Ok(attribute.column(self.read_tables(sids)?.iter()));
            }
            TableAttribute::Name => (b'N', 0, DataType::Text, Precision::Milli),
            TableAttribute::Uid => (b'U', 0, DataType::BigInt, Precision::Milli),
            TableAttribute::Created => (b'C', 0, DataType::BigInt, Precision::Milli),
            TableAttribute::Tag(id, data_type, precision) => (b'T', id.0, data_type, precision),
        };
        let values = postcard::from_bytes::<Vec<Value>>(&self.read(letter, number)?).ok();
        let values = values.filter(|values| values.len() == self.sids.len()).ok_or_else(|| self.damage())?;
        Ok(array_of(data_type, precision, self.find_indexes(sids).into_iter().map(|index| &values[index])))
    }

    fn find_indexes(&self, sids: &[u32]) -> Vec<usize> {
        if sids == self.sids.as_slice() {
            return (0..sids.len()).collect();
        }
        sids.iter()
            .map(|sid| find_sid(&self.sids, *sid).expect("a table that is not in memory is in its page"))
            .collect()
    }

    fn read(&self, letter: u8, number: u16) -> Result<StoredValue<'_>, Halt> {
        self.store.get_meta(&self.content_key(letter, number))?.ok_or_else(|| self.damage())
    }

    fn damage(&self) -> Halt {
        Halt::corrupt(format!("page {} of the tables of relation {} is damaged", self.id, self.info.suid))
    }

    fn key(&self, letter: u8) -> Vec<u8> {
        keys::meta(letter, &self.id.to_be_bytes())
    }

    fn content_key(&self, letter: u8, number: u16) -> Vec<u8> {
        [&b"Z"[..], &self.id.to_be_bytes(), &[letter], &number.to_be_bytes()].concat()
    }
}
