//! The head of a log entry: everything except the bulk arrays. It is serialized with postcard.

use std::borrow::Cow;

use model::command::{Operation, ReaderAck, SourcePosition, Stamp, TableCreation, Target};
use model::pair::ReplicationOp;
use model::time::TimeRange;
use model::write::Keys;
use model::{ColumnId, DataType, DatabaseId, Precision, Sid, Suid, Value};
use serde::{Deserialize, Serialize};

use super::Rows;

/// An [`Entry`](model::command::Entry) without its arrays. `C` is the representation of a [`PendingBatch`] in the
/// entry's format version.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Head<C> {
    pub(super) stamp: Stamp,
    pub(super) database: DatabaseId,
    pub(super) epoch: u64,
    pub(super) operations: Vec<HeadOperation<C>>,
}

/// An [`Operation`] without its arrays. The order of the variants is part of the format.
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
}

/// A [`PendingBatch`](model::command::Chunk) without its arrays.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HeadChunk<'a> {
    pub(super) suid: Suid,
    pub(super) version: u32,
    pub(super) targets: HeadTargets<'a>,
    /// The byte width of each ordinal, or 0 if the chunk has no ordinals.
    pub(super) ordinals: u8,
    pub(super) keys: HeadKeys,
    pub(super) columns: Vec<HeadColumn>,
}

/// The target tables of a chunk's rows.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum HeadTargets<'a> {
    Listed(Cow<'a, [Target]>),
    /// All tables already exist, which is the usual case. Their uids and sids follow in buffers.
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

/// The row count of a chunk, and whether its keys follow in a buffer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum HeadKeys {
    /// The keys follow as offsets from `base`, each `bytes` wide (1, 2, 4 or 8).
    Given {
        rows: u64,
        base: i64,
        bytes: u8,
    },
    Assigned(u64),
}

/// A [`WriteColumn`](model::write::WriteColumn) without its arrays.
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

/// The chunk head of format version 2, which lists every table. This version is read but no longer written.
pub(super) mod second {
    use super::{Deserialize, HeadColumn, HeadKeys, HeadTargets, Suid, Target};

    /// A chunk head as stored in format version 2.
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

/// The heads of format version 1, which is read but no longer written.
pub(super) mod first {
    use super::{ColumnId, DataType, Deserialize, HeadTargets, Precision, Suid, Target};

    /// A chunk head as stored in format version 1.
    #[derive(Debug, Deserialize)]
    pub(crate) struct HeadChunk {
        suid: Suid,
        version: u32,
        targets: Vec<Target>,
        ordinals: bool,
        keys: HeadKeys,
        columns: Vec<HeadColumn>,
    }

    /// The row count of a chunk in format version 1, and whether its keys follow.
    #[derive(Debug, Deserialize)]
    enum HeadKeys {
        Given(u64),
        Assigned(u64),
    }

    /// A column head as stored in format version 1.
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
        /// Converts to the current head. In format version 1, every number has the full width of its type.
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
    /// Builds the head of an operation. Returns `None` for a write, whose head is built separately.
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
            Operation::DeleteKeys { suid, sids, keys, counted } => Self::DeleteKeys { suid, sids, keys, counted },
            Operation::ReaderAck(heard) => Self::ReaderAck(heard),
            Operation::SourcePosition(arrived) => Self::SourcePosition(arrived),
            Operation::Replication(pair) => Self::Replication(pair),
        })
    }

    /// Converts the head back into an operation. Returns `None` for a write, which needs its buffers, and for a delete
    /// with different numbers of sids and keys.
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
            Self::DeleteKeys { suid, sids, keys, counted } => Operation::DeleteKeys { suid, sids, keys, counted },
            Self::ReaderAck(heard) => Operation::ReaderAck(heard),
            Self::SourcePosition(arrived) => Operation::SourcePosition(arrived),
            Self::Replication(pair) => Operation::Replication(pair),
        })
    }
}

impl<'a> HeadChunk<'a> {
    /// Builds the head of the given rows, choosing the narrowest width for each buffer.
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
        let (mut uids, mut sids) = ((u64::MAX, 0), (u32::MAX, 0));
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

/// Builds the head for explicit keys, with the byte width that their range needs.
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
