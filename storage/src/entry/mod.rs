//! The binary format of log entries. Columns keep their in-memory layout, so decoding an entry copies no column.
//!
//! ```text
//! format u8 | 3 × 0 | length of the head u32 | head, padded to 8 | buffers, each padded to 8
//! ```
//!
//! The head is [`head::Head`] in postcard encoding, and holds everything except the bulk data. The buffers follow in
//! the order of the row chunks. A chunk starts with the uids and sids of existing tables, the ordinals and the keys,
//! each in as few bytes as needed. Then each column has its validity bits, absent bits, i32 offsets (for text and
//! bytes) and little-endian values. A buffer is present only if the head indicates it, and its length follows from the
//! head. An integer column uses the smallest of 1, 2, 4 and 8 bytes that holds all its values.
//!
//! The encoded entry goes unchanged to the log, to the peers and into the memtable, so every byte saved here is saved
//! three times.
//!
//! Start reading at [`encode_items`].

mod buffers;
mod head;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use model::command::{Chunk, Entry, Operation, Stamp, Target as Table};
use model::replication::pair::ReplicationOp;
use model::watch::{WatchAction, WatchOp};
use model::write::{Keys, WriteColumn};
use model::{DatabaseId, Sid};
use serde::Deserialize;

use crate::Corrupt;
use buffers::{BufferReader, BufferWriter};
use head::{Head, HeadChunk, HeadKeys, HeadOperation, HeadTargets, first, second};

/// The newest format version of log entries. It is written only for entries with a `Layout`.
const FORMAT: u8 = 11;
/// The format version for the action `IgnoreTagChange`.
const FORMAT_IGNORED_TAGS: u8 = 10;
/// The format version for rows and deletes with second keys.
const FORMAT_COMPOSITE: u8 = 9;
/// The format version for the operation `Cold`.
const FORMAT_COLD: u8 = 8;
/// The format version for the operation `Watch`.
const FORMAT_WATCHED: u8 = 7;
/// The format version for the replication operations `ApplyChecked`, `RaiseFloor` and `AcceptClockLead`.
const FORMAT_CHECKED: u8 = 6;
/// The format version that a log entry needs for the active-active replication operations `Begin`, `End`, `Confirm` and
/// `Apply`.
const FORMAT_PAIRED: u8 = 5;
/// The format version that a log entry needs for the operations `ReaderAck` and `SourcePosition`, which record how far
/// a log has been read or replayed.
const FORMAT_BOOKMARKED: u8 = 4;
/// The format version of ordinary log entries, such as writes, deletes and DDL. Versions 1 and 2 are only read: both
/// list all target tables in the header, and version 1 also stores every number at its full width.
const FORMAT_PLAIN: u8 = 3;
const ERROR_CONTEXT: &str = "log entry";
/// The size of the fixed prefix, which holds the format version and the length of the head.
const PREFIX_BYTES: usize = 8;

/// One operation to be encoded.
#[derive(Clone, Copy, Debug)]
pub enum Item<'a> {
    /// The rows of an [`Operation::Write`].
    Rows(Rows<'a>),
    /// Any operation other than a write.
    Other(&'a Operation),
}

impl<'a> Item<'a> {
    fn from_operation(operation: &'a Operation) -> Self {
        match operation {
            Operation::Write(chunk) => Self::Rows(Rows { chunk, targets: &chunk.targets, picked: None }),
            other => Self::Other(other),
        }
    }

    /// Returns the oldest format version that can represent this operation.
    fn format(&self) -> u8 {
        match self {
            Self::Rows(rows) if rows.chunk.columns.iter().any(|column| column.id == model::ColumnId::SECOND_KEY) => {
                FORMAT_COMPOSITE
            }
            Self::Other(operation) if head::deletes_second_keys(operation) => FORMAT_COMPOSITE,
            Self::Other(Operation::Watch(WatchOp { action: WatchAction::IgnoreTagChange(_), .. })) => {
                FORMAT_IGNORED_TAGS
            }
            Self::Other(Operation::Layout(_)) => FORMAT,
            Self::Other(Operation::Replication(
                ReplicationOp::Begin { .. }
                | ReplicationOp::End(_)
                | ReplicationOp::Confirm { .. }
                | ReplicationOp::Apply(_),
            )) => FORMAT_PAIRED,
            Self::Other(Operation::Replication(_)) => FORMAT_CHECKED,
            Self::Other(Operation::Watch(_)) => FORMAT_WATCHED,
            Self::Other(Operation::Cold(_)) => FORMAT_COLD,
            Self::Other(operation) if operation.is_bookmark() => FORMAT_BOOKMARKED,
            _ => FORMAT_PLAIN,
        }
    }

    fn head(&self) -> HeadOperation<HeadChunk<'a>> {
        match self {
            Self::Rows(rows) => HeadOperation::Write(HeadChunk::from_rows(rows)),
            Self::Other(operation) => {
                HeadOperation::from_operation(operation).expect("a write must be passed as Item::Rows")
            }
        }
    }
}

/// The rows of a write operation that is to be encoded.
#[derive(Clone, Copy, Debug)]
pub struct Rows<'a> {
    /// The batch of rows to encode. Its list of target tables is not encoded; [`Rows::targets`] replaces it.
    pub chunk: &'a Chunk,
    /// The tables that the rows are written to. They replace `chunk.targets`, element for element, in the encoded
    /// entry.
    pub targets: &'a [Table],
    /// The indices of the rows to encode from the column arrays of `chunk`, or `None` for all rows. They do not apply
    /// to `chunk.keys` and `chunk.ordinals`, which must already be reduced to these rows.
    pub picked: Option<&'a [u32]>,
}

/// Encodes a log entry.
///
/// # Panics
///
/// In the same cases as [`encode_items`].
#[must_use]
pub fn encode(entry: &Entry) -> Bytes {
    let items: Vec<Item<'_>> = entry.operations.iter().map(Item::from_operation).collect();
    encode_items(entry.stamp, entry.database, entry.epoch, &items)
}

/// Encodes a log entry that consists of the given operations.
///
/// # Panics
///
/// If a column's array does not have the column's type (integers may have a narrower one), lengths differ, or a
/// selected row does not exist. The caller must have checked this.
#[must_use]
pub fn encode_items(stamp: Stamp, database: DatabaseId, epoch: u64, items: &[Item<'_>]) -> Bytes {
    let head = Head { stamp, database, epoch, operations: items.iter().map(Item::head).collect() };
    let size: usize = head.operations.iter().map(size_of_operation).sum();
    let mut out = Vec::with_capacity(PREFIX_BYTES + 1024 + size);
    out.extend_from_slice(&[items.iter().map(Item::format).fold(FORMAT_PLAIN, u8::max), 0, 0, 0, 0, 0, 0, 0]);
    postcard::to_extend(&head, &mut out).expect("an entry head is always serializable");
    let length = u32::try_from(out.len() - PREFIX_BYTES).expect("an entry is at most 8 MiB");
    out[4..PREFIX_BYTES].copy_from_slice(&length.to_le_bytes());
    let mut target = BufferWriter::new(out);
    for (item, operation) in items.iter().zip(&head.operations) {
        if let (Item::Rows(rows), HeadOperation::Write(head)) = (item, operation) {
            put_chunk(&mut target, rows, head);
        }
    }
    // The cache of the WAL counts only the length of an entry, so it must have no spare capacity.
    Bytes::from(target.finish().into_boxed_slice())
}

/// Decodes a log entry. Its columns are slices of `bytes` if these are aligned to 8 bytes (16 for DECIMAL), and copies
/// otherwise.
///
/// A decoded entry is consistent: all columns of a chunk have the chunk's row count, every ordinal refers to a target,
/// and text is valid UTF-8.
///
/// # Errors
///
/// If the bytes are not an entry in a supported format.
pub fn decode(bytes: Bytes) -> Result<Entry, Corrupt> {
    let damaged = |what| Corrupt::damaged(ERROR_CONTEXT, what);
    let front = bytes.first_chunk::<PREFIX_BYTES>().ok_or_else(|| damaged("unexpected end of data"))?;
    if !(1..=FORMAT).contains(&front[0]) {
        return Err(Corrupt::Format { place: ERROR_CONTEXT, found: front[0], known: FORMAT });
    }
    let length = u32::from_le_bytes([front[4], front[5], front[6], front[7]]) as usize;
    let head = bytes
        .get(PREFIX_BYTES..)
        .and_then(|rest| rest.get(..length))
        .ok_or_else(|| damaged("unexpected end of data"))?;
    let buffers = PREFIX_BYTES + length;
    match front[0] {
        1 => {
            let head = take_head::<first::HeadChunk>(head)?;
            take_entry(BufferReader::new(bytes, buffers), head)
        }
        2 => {
            let head = take_head::<second::HeadChunk>(head)?;
            take_entry(BufferReader::new(bytes, buffers), head)
        }
        _ => {
            let head = take_head::<HeadChunk<'static>>(head)?;
            take_entry(BufferReader::new(bytes, buffers), head)
        }
    }
}

/// Reads the clock timestamp ([`Stamp`]) of an encoded log entry without decoding the rest. Returns `None` if the bytes
/// are invalid.
#[must_use]
pub fn stamp(bytes: &[u8]) -> Option<Stamp> {
    postcard::from_bytes(bytes.get(PREFIX_BYTES..)?).ok()
}

/// Returns whether an encoded log entry changes no data and only records how far a log has been read or replayed. Most
/// entries are ruled out by their format version, without decoding.
#[must_use]
pub fn is_bookkeeping(bytes: &Bytes) -> bool {
    bytes.first() == Some(&FORMAT_BOOKMARKED) && decode(bytes.clone()).is_ok_and(|entry| entry.is_bookkeeping())
}

fn take_head<C: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<Head<C>, Corrupt> {
    let damaged = |what| Corrupt::damaged(ERROR_CONTEXT, what);
    let (head, rest) = postcard::take_from_bytes(bytes).map_err(|_| damaged("could not decode the entry header"))?;
    if rest.is_empty() { Ok(head) } else { Err(damaged("unexpected trailing bytes in the entry header")) }
}

fn take_entry<C: Into<HeadChunk<'static>>>(mut source: BufferReader, head: Head<C>) -> Result<Entry, Corrupt> {
    let damaged = |what| Corrupt::damaged(ERROR_CONTEXT, what);
    let mut operations = Vec::with_capacity(head.operations.len());
    for operation in head.operations {
        operations.push(match operation {
            HeadOperation::Write(chunk) => Operation::Write(take_chunk(&mut source, chunk.into())?),
            other => other
                .into_operation()
                .ok_or_else(|| damaged("a delete has different numbers of keys and series ids"))?,
        });
    }
    source.expect_end()?;
    Ok(Entry { stamp: head.stamp, database: head.database, epoch: head.epoch, operations })
}

/// Estimates the encoded size of an operation, so that the buffer need not grow while it is filled.
fn size_of_operation(operation: &HeadOperation<HeadChunk<'_>>) -> usize {
    let HeadOperation::Write(chunk) = operation else { return 64 };
    let target = |target: &Table| match target {
        Table::Existing { .. } => 20,
        Table::Create(created) => 64 + created.name.len() + created.tags.len() * 32,
    };
    let targets: usize = match &chunk.targets {
        HeadTargets::Listed(targets) => targets.iter().map(target).sum(),
        HeadTargets::Existing { count, uids, sids } => *count as usize * usize::from(uids.bytes + sids.bytes),
    };
    let (rows, key) = match chunk.keys {
        HeadKeys::Given { rows, bytes, .. } => (rows as usize, usize::from(bytes)),
        HeadKeys::Assigned(rows) => (rows as usize, 0),
    };
    let column = |column: &head::HeadColumn| {
        let bits = usize::from(column.nulls) + usize::from(column.absent) + usize::from(column.width == 0);
        // A text column needs four bytes per row for its offsets.
        let row_bytes = if column.bytes > 0 { 4 } else { usize::from(column.width) };
        rows * row_bytes + bits * rows / 8 + column.bytes as usize + 64
    };
    targets + rows * (key + usize::from(chunk.ordinals)) + chunk.columns.iter().map(column).sum::<usize>()
}

fn put_chunk(target: &mut BufferWriter, rows: &Rows<'_>, head: &HeadChunk<'_>) {
    let Rows { chunk, picked, .. } = *rows;
    let count = chunk.keys.len();
    assert!(chunk.ordinals.is_empty() || chunk.ordinals.len() == count, "ordinals and keys differ in length");
    assert!(picked.is_none_or(|picked| picked.len() == count), "selected rows and keys differ in number");
    if let HeadTargets::Existing { uids, sids, .. } = head.targets {
        let known = |table: &Table| match table {
            Table::Existing { uid, sid } => (*uid, sid.0),
            Table::Create(_) => unreachable!("targets that include a new table are listed in the head"),
        };
        target.put_deltas(rows.targets, uids.bytes, |table| known(table).0 - uids.base);
        target.put_deltas(rows.targets, sids.bytes, |table| (known(table).1 - sids.base).into());
    }
    target.put_deltas(&chunk.ordinals, head.ordinals, |ordinal| u64::from(*ordinal));
    if let (Keys::Given(keys), HeadKeys::Given { base, bytes, .. }) = (&chunk.keys, head.keys) {
        target.put_deltas(keys, bytes, |key| key.wrapping_sub(base) as u64);
    }
    for (column, head) in chunk.columns.iter().zip(&head.columns) {
        let there = column.values.len();
        assert!(picked.is_some() || there == count, "column {} and the keys differ in length", column.id);
        target.put_column(column, head, picked);
    }
}

fn take_chunk(source: &mut BufferReader, head: HeadChunk<'_>) -> Result<Chunk, Corrupt> {
    let damaged = |what| Corrupt::damaged(ERROR_CONTEXT, what);
    let rows = match head.keys {
        HeadKeys::Given { rows, .. } | HeadKeys::Assigned(rows) => {
            usize::try_from(rows).map_err(|_| damaged("row count is too large"))?
        }
    };
    // Applying the entry adds row numbers to ids, which must not overflow. No valid entry comes near this limit.
    if rows > u32::MAX as usize {
        return Err(damaged("row count is too large"));
    }

    let targets = match head.targets {
        HeadTargets::Listed(targets) => targets.into_owned(),
        HeadTargets::Existing { count, uids, sids } => {
            let count = count as usize;
            let uids = source.take_deltas(count, uids.bytes, |distance| uids.base.wrapping_add(distance))?;
            let sids = source.take_deltas(count, sids.bytes, |distance| sids.base.wrapping_add(distance as u32))?;
            uids.into_iter().zip(sids).map(|(uid, sid)| Table::Existing { uid, sid: Sid(sid) }).collect()
        }
    };

    let ordinals: Vec<u32> = match head.ordinals {
        0 => Vec::new(),
        bytes => source.take_deltas(rows, bytes, |distance| distance as u32)?,
    };
    let ordinal_max = ordinals.iter().copied().max().unwrap_or(0) as usize;
    if rows > 0 && ordinal_max >= targets.len() {
        return Err(damaged("a row refers to a target table that is not listed"));
    }

    let keys = match head.keys {
        HeadKeys::Given { base, bytes, .. } => {
            Keys::Given(source.take_deltas(rows, bytes, |distance| base.wrapping_add(distance as i64))?)
        }
        HeadKeys::Assigned(_) => Keys::Assigned(rows),
    };

    let mut columns = Vec::with_capacity(head.columns.len());
    for column in head.columns {
        let (values, absent) = source.take_column(&column, rows)?;
        columns.push(WriteColumn { id: column.id, data_type: column.data_type, values, absent });
    }
    Ok(Chunk { suid: head.suid, version: head.version, targets, ordinals, keys, columns })
}
