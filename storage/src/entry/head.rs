//! The head of a log entry: everything except the bulk arrays. It is serialized with postcard.

use std::borrow::Cow;

use model::command::{Operation, ReaderAck, SourcePosition, Stamp, TableCreation, Target};
use model::replication::pair::ReplicationOp;
use model::second_key::SecondKey;
use model::time::TimeRange;
use model::write::Keys;
use model::{ColumnId, DataType, DatabaseId, Precision, Sid, Suid, Value};
use serde::{Deserialize, Serialize};

use super::Rows;

/// The header of an encoded log [`Entry`](model::command::Entry): everything except the arrays of row data. `C` is the
/// header type of a batch of written rows, which depends on the format version.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Head<C> {
    pub(super) stamp: Stamp,
    pub(super) database: DatabaseId,
    pub(super) epoch: u64,
    pub(super) operations: Vec<HeadOperation<C>>,
}

/// An [`Operation`] as stored in the header of a log entry, without the arrays of row data. The order of the variants
/// is part of the stored format.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum HeadOperation<C> {
    Write(C),
    CreateTables { suid: Suid, tables: Vec<TableCreation>, if_not_exists: bool },
    DropTables { suid: Suid, names: Vec<String> },
    DropRelation { suid: Suid },
    SetTags { suid: Suid, name: String, values: Vec<(ColumnId, Value)> },
    DeleteRange { suid: Suid, sids: Option<Vec<Sid>>, range: TimeRange, counted: u64 },
    DeleteKeys { suid: Suid, sids: Vec<Sid>, keys: Vec<i64>, counted: u64 },
    ReaderAck(ReaderAck),
    SourcePosition(SourcePosition),
    Replication(ReplicationOp),
    Watch(model::watch::WatchOp),
    Cold(model::cold::ColdOp),
    DeleteCompositeKeys { suid: Suid, sids: Vec<Sid>, keys: Vec<i64>, second_keys: Vec<SecondKey>, counted: u64 },
    CompositeReplication { operation: ReplicationOp, second_keys: Vec<SecondKey> },
    Layout(model::chunk::ChunkLayout),
}

/// Returns whether an operation deletes rows by their second keys.
pub(super) fn deletes_second_keys(operation: &Operation) -> bool {
    match operation {
        Operation::DeleteKeys { second_keys, .. } => !second_keys.is_empty(),
        Operation::Replication(ReplicationOp::Apply(page) | ReplicationOp::ApplyChecked { page, .. }) => {
            page.deletes.iter().any(|delete| delete.second_key != SecondKey::Absent)
        }
        _ => false,
    }
}

/// Returns the second key of each replicated delete.
fn second_keys_mut(operation: &mut ReplicationOp) -> impl Iterator<Item = &mut SecondKey> {
    let deletes = match operation {
        ReplicationOp::Apply(page) | ReplicationOp::ApplyChecked { page, .. } => &mut page.deletes[..],
        _ => &mut [],
    };
    deletes.iter_mut().map(|delete| &mut delete.second_key)
}

/// Describes a batch of written rows (a [`Chunk`](model::command::Chunk)) in the header of a log entry. The row data
/// follows after the header.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HeadChunk<'a> {
    pub(super) suid: Suid,
    pub(super) version: u32,
    pub(super) targets: HeadTargets<'a>,
    /// The stored byte width of each row's index into the list of target tables, or 0 if no such indices are stored.
    pub(super) ordinals: u8,
    pub(super) keys: HeadKeys,
    pub(super) columns: Vec<HeadColumn>,
}

/// The tables that a batch of rows is written to, as stored in the header of a log entry.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum HeadTargets<'a> {
    Listed(Cow<'a, [Target]>),
    /// All target tables already exist, which is the usual case. Their table ids (uids) and series ids (sids) are
    /// stored as compact arrays after the entry's header.
    Existing {
        count: u32,
        uids: DeltaLayout<u64>,
        sids: DeltaLayout<u32>,
    },
}

/// Describes a buffer of numbers that are stored as offsets from `base`, each `bytes` wide (1, 2, 4 or 8).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct DeltaLayout<T> {
    pub(super) base: T,
    pub(super) bytes: u8,
}

/// The number of rows in a written batch, and whether their keys are stored in the log entry or assigned when it is
/// applied.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum HeadKeys {
    /// The writer supplied the row keys. They are stored after the entry's header as offsets from `base`, each `bytes`
    /// wide (1, 2, 4 or 8).
    Given {
        rows: u64,
        base: i64,
        bytes: u8,
    },
    Assigned(u64),
}

/// Describes a [`WriteColumn`](model::write::WriteColumn) in the header of a log entry. Its values and bitmaps follow
/// after the header.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HeadColumn {
    pub(super) id: ColumnId,
    pub(super) data_type: DataType,
    /// The unit of a TIMESTAMP column. It is ignored for other types.
    pub(super) precision: Precision,
    pub(super) nulls: bool,
    pub(super) absent: bool,
    /// The total size of the text or binary values.
    pub(super) bytes: u64,
    /// The stored byte width of each number, which may be less than the width of its type. It is 0 for text, binary and
    /// boolean columns.
    pub(super) width: u8,
}

/// Types for reading log entries of format version 2, whose header always lists each target table of a write. This
/// version is no longer written.
pub(super) mod second {
    use super::{Deserialize, HeadColumn, HeadKeys, HeadTargets, Suid, Target};

    /// The header of a batch of written rows in log entries of format version 2.
    #[derive(Debug, Deserialize)]
    pub(crate) struct HeadChunk {
        suid: Suid,
        version: u32,
        targets: Vec<Target>,
        ordinals: u8,
        keys: HeadKeys,
        columns: Vec<HeadColumn>,
    }

    impl From<HeadChunk> for super::HeadChunk<'_> {
        fn from(chunk: HeadChunk) -> Self {
            let HeadChunk { suid, version, targets, ordinals, keys, columns } = chunk;
            Self { suid, version, targets: HeadTargets::Listed(targets.into()), ordinals, keys, columns }
        }
    }
}

/// Types for reading the headers of log entries of format version 1, which is no longer written.
pub(super) mod first {
    use super::{ColumnId, DataType, Deserialize, HeadTargets, Precision, Suid, Target};

    /// The header of a batch of written rows in log entries of format version 1.
    #[derive(Debug, Deserialize)]
    pub(crate) struct HeadChunk {
        suid: Suid,
        version: u32,
        targets: Vec<Target>,
        ordinals: bool,
        keys: HeadKeys,
        columns: Vec<HeadColumn>,
    }

    /// The form of [`super::HeadKeys`] in format version 1. Both variants hold the number of rows.
    #[derive(Debug, Deserialize)]
    enum HeadKeys {
        Given(u64),
        Assigned(u64),
    }

    /// The metadata of a written column in log entries of format version 1.
    #[derive(Debug, Deserialize)]
    struct HeadColumn {
        id: ColumnId,
        data_type: DataType,
        precision: Precision,
        nulls: bool,
        absent: bool,
        bytes: u64,
    }

    impl From<HeadChunk> for super::HeadChunk<'_> {
        /// Converts a row batch header from format version 1 to the current form. Version 1 stores every number at the
        /// full width of its type.
        fn from(chunk: HeadChunk) -> Self {
            let column = |column: HeadColumn| super::HeadColumn {
                id: column.id,
                data_type: column.data_type,
                precision: column.precision,
                nulls: column.nulls,
                absent: column.absent,
                bytes: column.bytes,
                width: crate::entry::buffers::native_width(&column.data_type.arrow(column.precision)),
            };
            Self {
                suid: chunk.suid,
                version: chunk.version,
                targets: HeadTargets::Listed(chunk.targets.into()),
                ordinals: if chunk.ordinals { 4 } else { 0 },
                keys: match chunk.keys {
                    HeadKeys::Given(rows) => super::HeadKeys::Given { rows, base: 0, bytes: 8 },
                    HeadKeys::Assigned(rows) => super::HeadKeys::Assigned(rows),
                },
                columns: chunk.columns.into_iter().map(column).collect(),
            }
        }
    }
}

impl<C> HeadOperation<C> {
    /// Converts an operation into the form stored in the header of a log entry. Returns `None` for a write of rows, for
    /// which [`HeadChunk::from_rows`] is used instead.
    pub(super) fn from_operation(operation: &Operation) -> Option<Self> {
        // Return early to avoid cloning the rows, which make up most of an entry.
        if matches!(operation, Operation::Write(_)) {
            return None;
        }
        Some(match operation.clone() {
            Operation::Write(_) => return None,
            Operation::CreateTables { suid, tables, if_not_exists } => {
                Self::CreateTables { suid, tables, if_not_exists }
            }
            Operation::DropTables { suid, names } => Self::DropTables { suid, names },
            Operation::DropRelation { suid } => Self::DropRelation { suid },
            Operation::SetTags { suid, name, values } => Self::SetTags { suid, name, values },
            Operation::DeleteRange { suid, sids, range, counted } => Self::DeleteRange { suid, sids, range, counted },
            Operation::DeleteKeys { suid, sids, keys, second_keys, counted } if !second_keys.is_empty() => {
                Self::DeleteCompositeKeys { suid, sids, keys, second_keys, counted }
            }
            Operation::DeleteKeys { suid, sids, keys, counted, .. } => Self::DeleteKeys { suid, sids, keys, counted },
            Operation::Replication(mut pair) if deletes_second_keys(operation) => Self::CompositeReplication {
                second_keys: second_keys_mut(&mut pair).map(std::mem::take).collect(),
                operation: pair,
            },
            Operation::ReaderAck(heard) => Self::ReaderAck(heard),
            Operation::SourcePosition(arrived) => Self::SourcePosition(arrived),
            Operation::Replication(pair) => Self::Replication(pair),
            Operation::Watch(operation) => Self::Watch(operation),
            Operation::Cold(operation) => Self::Cold(operation),
            Operation::Layout(layout) => Self::Layout(layout),
        })
    }

    /// Converts this part of an entry's header back into an operation. Returns `None` for a write, whose row data is
    /// outside the header, and for a malformed delete with different numbers of series ids and keys.
    pub(super) fn into_operation(self) -> Option<Operation> {
        Some(match self {
            Self::Write(_) => return None,
            Self::CreateTables { suid, tables, if_not_exists } => {
                Operation::CreateTables { suid, tables, if_not_exists }
            }
            Self::DropTables { suid, names } => Operation::DropTables { suid, names },
            Self::DropRelation { suid } => Operation::DropRelation { suid },
            Self::SetTags { suid, name, values } => Operation::SetTags { suid, name, values },
            Self::DeleteRange { suid, sids, range, counted } => Operation::DeleteRange { suid, sids, range, counted },
            Self::DeleteKeys { sids, keys, .. } if sids.len() != keys.len() => return None,
            Self::DeleteKeys { suid, sids, keys, counted } => {
                Operation::DeleteKeys { suid, sids, keys, second_keys: Vec::new(), counted }
            }
            Self::DeleteCompositeKeys { suid, sids, keys, second_keys, counted } => {
                let is_valid = sids.len() == keys.len() && second_keys.len() == keys.len();
                is_valid.then_some(Operation::DeleteKeys { suid, sids, keys, second_keys, counted })?
            }
            Self::CompositeReplication { mut operation, second_keys } => {
                let mut stored = second_keys.into_iter();
                for second_key in second_keys_mut(&mut operation) {
                    *second_key = stored.next()?;
                }
                Operation::Replication(operation)
            }
            Self::ReaderAck(heard) => Operation::ReaderAck(heard),
            Self::SourcePosition(arrived) => Operation::SourcePosition(arrived),
            Self::Replication(pair) => Operation::Replication(pair),
            Self::Watch(operation) => Operation::Watch(operation),
            Self::Cold(operation) => Operation::Cold(operation),
            Self::Layout(layout) if layout.number_bits > model::chunk::CHUNK_SHIFT => return None,
            Self::Layout(layout) => Operation::Layout(layout),
        })
    }
}

impl<'a> HeadChunk<'a> {
    /// Builds the metadata that describes `rows` in the header of a log entry, choosing the smallest byte width for
    /// each integer array.
    pub(super) fn from_rows(rows: &Rows<'a>) -> Self {
        let chunk = rows.chunk;
        Self {
            suid: chunk.suid,
            version: chunk.version,
            targets: HeadTargets::from_targets(rows.targets),
            ordinals: match chunk.ordinals.len() {
                0 => 0,
                _ => bytes_for((rows.targets.len() as u64).saturating_sub(1)),
            },
            keys: match &chunk.keys {
                Keys::Given(keys) => explicit_keys_head(keys),
                Keys::Assigned(rows) => HeadKeys::Assigned(*rows as u64),
            },
            columns: chunk.columns.iter().map(|column| super::buffers::column_head(column, rows.picked)).collect(),
        }
    }
}

impl<'a> HeadTargets<'a> {
    fn from_targets(targets: &'a [Target]) -> Self {
        let mut uids = (u64::MAX, 0);
        let mut sids = (u32::MAX, 0);
        for target in targets {
            let Target::Existing { uid, sid } = target else { return Self::Listed(targets.into()) };
            uids = (uids.0.min(*uid), uids.1.max(*uid));
            sids = (sids.0.min(sid.0), sids.1.max(sid.0));
        }
        match u32::try_from(targets.len()) {
            Ok(count @ 1..) => Self::Existing {
                count,
                uids: DeltaLayout { base: uids.0, bytes: bytes_for(uids.1 - uids.0) },
                sids: DeltaLayout { base: sids.0, bytes: bytes_for((sids.1 - sids.0).into()) },
            },
            _ => Self::Listed(targets.into()),
        }
    }
}

/// Chooses how a log entry stores the row keys `keys`: as offsets from the smallest key, in the fewest bytes that fit.
fn explicit_keys_head(keys: &[i64]) -> HeadKeys {
    let (min, max) = keys.iter().fold((i64::MAX, i64::MIN), |(min, max), key| (min.min(*key), max.max(*key)));
    let base = if keys.is_empty() { 0 } else { min };
    HeadKeys::Given { rows: keys.len() as u64, base, bytes: bytes_for(max.wrapping_sub(min) as u64) }
}

/// Returns the smallest width of 1, 2, 4 or 8 bytes that holds `most`. It is never 0, so that a reader can check a
/// stored row count against the size of the entry.
fn bytes_for(most: u64) -> u8 {
    match most {
        0..=0xff => 1,
        0x100..=0xffff => 2,
        0x1_0000..=0xffff_ffff => 4,
        _ => 8,
    }
}
