//! The writes that a session submits, before they are split by vgroup and turned into log entries.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::buffer::BooleanBuffer;
use serde::{Deserialize, Serialize};

use crate::Name;
use crate::error::Error;
use crate::error::sqlstate::SqlState;
use crate::id::{ColumnId, DatabaseId, Suid, VgroupId};
use crate::second_key::SecondKey;
use crate::time::TimeRange;
use crate::types::{DataType, Value};

/// The largest row, in bytes. It fills a log entry of 16 MiB, except for what the entry and a replication link add.
const ROW_BYTES_MAX: usize = (16 << 20) - (4 << 10);
/// The most bytes that a log entry needs for one cell, besides its text or binary value.
const CELL_BYTES: usize = 64;

/// A batch of changes to one database. It is atomic within each vgroup, but not across vgroups.
#[derive(Clone, Debug)]
pub struct WriteBatch {
    /// The database to write to.
    pub database: DatabaseId,
    /// The changes, in statement order.
    pub changes: Vec<Change>,
}

/// One change in a [`WriteBatch`]. It refers to tables by name, and the vgroup that stores a table looks up its id.
#[derive(Clone, Debug)]
pub enum Change {
    /// Rows of one relation, for any number of its tables.
    Rows(RowBatch),
    /// Creates empty tables in their vgroups: child tables of a super table, or the storage of a normal or plain table.
    CreateTables {
        /// The id of the relation, usually a super table, that the new tables belong to.
        suid: Suid,
        /// The tables to create.
        tables: Vec<NewTable>,
        /// Whether to skip tables that already exist. Otherwise an existing table fails all changes for its vgroup with
        /// 42P07.
        if_not_exists: bool,
    },
    /// Drops tables from their vgroups: child tables of a super table, or the storage of a normal or plain table.
    DropTables {
        /// The id of the relation, usually a super table, that the dropped tables belong to.
        suid: Suid,
        /// The names of the tables.
        names: Vec<String>,
    },
    /// DROP STABLE, sent to every vgroup of the database. It drops all tables of the relation, and later writes to it
    /// are rejected.
    DropRelation {
        /// The relation to drop.
        suid: Suid,
    },
    /// ALTER TABLE child SET TAG.
    SetTags {
        /// The super table.
        suid: Suid,
        /// The name of the child table.
        name: String,
        /// The tags and their new values.
        values: Vec<(ColumnId, Value)>,
    },
    /// DELETE of whole time ranges.
    DeleteRange {
        /// The relation to delete rows from.
        suid: Suid,
        /// The tables to delete from.
        tables: Tables,
        /// The timestamps to delete, or the row ids in a plain table.
        range: TimeRange,
    },
    /// DELETE of single rows.
    DeleteKeys {
        /// The relation to delete rows from.
        suid: Suid,
        /// Table of each row, as an index into `names`.
        ordinals: Vec<u32>,
        /// The names of the tables to delete rows from.
        names: Vec<String>,
        /// For each row to delete, its timestamp, or its row id in a plain table.
        keys: Vec<i64>,
        /// The second key of each row. If it is empty, all rows with these timestamps are deleted.
        second_keys: Vec<SecondKey>,
    },
    /// Changes or checks a watcher. A fence applies to all later changes of the batch.
    Watch(crate::watch::WatchOp),
}

impl Change {
    /// Estimates the memory size of the change, for memory budgets.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Rows(rows) => rows.bytes(),
            Self::CreateTables { tables, .. } => tables.len() * 128,
            Self::DeleteKeys { keys, second_keys, .. } => {
                keys.len() * 16 + second_keys.iter().map(SecondKey::bytes).sum::<usize>()
            }
            _ => 64,
        }
    }

    /// Returns the relation that the change applies to.
    #[must_use]
    pub const fn suid(&self) -> Suid {
        match self {
            Self::Rows(RowBatch { suid, .. })
            | Self::CreateTables { suid, .. }
            | Self::DropTables { suid, .. }
            | Self::DropRelation { suid }
            | Self::SetTags { suid, .. }
            | Self::DeleteRange { suid, .. }
            | Self::DeleteKeys { suid, .. } => *suid,
            Self::Watch(operation) => operation.watcher.owner,
        }
    }
}

/// A selection of tables of one relation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tables {
    /// All tables, in every vgroup.
    All,
    /// The tables with these names.
    Named(Vec<String>),
}

/// A table to be created.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewTable {
    /// The table name.
    pub name: String,
    /// The tags and their values. Omitted tags are NULL. Empty for normal and plain tables.
    pub tags: Vec<(ColumnId, Value)>,
}

/// A table that receives rows of a [`RowBatch`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableRef {
    /// The table name.
    pub name: Name,
    /// The tags of `USING … TAGS`, with which the table is created if it does not exist. The tags of an existing table
    /// are never changed.
    pub create: Option<Vec<(ColumnId, Value)>>,
}

/// Rows of one relation, in columnar form. All arrays and `keys` have the same length, and `ordinals` are indexes into
/// `tables`.
#[derive(Clone, Debug)]
pub struct RowBatch {
    /// The relation that the rows are written to.
    pub suid: Suid,
    /// The version of the relation that the columns were checked against.
    pub version: u32,
    /// The tables that rows go to, each once.
    pub tables: Vec<TableRef>,
    /// For each row its table, as an index into `tables`. Empty when there is one table.
    pub ordinals: Vec<u32>,
    /// The timestamp of each row, or its row id in a plain table.
    pub keys: Keys,
    /// The values of the columns that the statement specifies, without the timestamp or row id. In a row that already
    /// exists, the other columns keep their values.
    pub columns: Vec<WriteColumn>,
}

/// The first of the temporary row ids that a transaction gives to its uncommitted rows in a plain table; further rows
/// count up from it. These ids must never appear in a write that is sent to storage.
pub const UNCOMMITTED_ROW_ID: i64 = 1 << 62;

/// The keys of a batch of rows: either explicit, or assigned by the vnode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Keys {
    /// Keys that the writer supplies: timestamps in the database's precision, or the row ids of existing rows (UPDATE
    /// of a plain table).
    Given(Vec<i64>),
    /// This many new rows of a plain table, whose row ids are assigned when the entry is applied.
    Assigned(usize),
}

impl Keys {
    /// Returns the number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Given(keys) => keys.len(),
            Self::Assigned(rows) => *rows,
        }
    }

    /// Returns whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// One column of a [`RowBatch`].
#[derive(Clone, Debug)]
pub struct WriteColumn {
    /// The column id.
    pub id: ColumnId,
    /// The column type. `values` has the type `data_type.arrow(precision)`.
    pub data_type: DataType,
    /// The column's value for each row. A null here writes NULL, unless `absent` marks the row as not specifying the
    /// column.
    pub values: ArrayRef,
    /// The rows that do not specify this column, and so keep their old value. `None` if every row specifies it.
    pub absent: Option<BooleanBuffer>,
}

impl WriteColumn {
    /// Returns the values, with NULL for the absent cells.
    #[must_use]
    pub fn present_values(&self) -> ArrayRef {
        let masked = self.absent.clone().and_then(|absent| arrow::compute::nullif(&self.values, &absent.into()).ok());
        masked.unwrap_or_else(|| Arc::clone(&self.values))
    }

    /// Returns the most bytes that a log entry needs for the values from row `start` to before row `end`.
    fn measure_values(&self, start: usize, end: usize) -> usize {
        let texts = self.values.as_string_opt::<i32>().map(|texts| texts.value_offsets());
        let offsets = texts.or_else(|| Some(self.values.as_binary_opt::<i32>()?.value_offsets()));
        CELL_BYTES + offsets.map_or(0, |offsets| (offsets[end] - offsets[start]) as usize)
    }
}

impl RowBatch {
    /// Returns the number of rows.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.keys.len()
    }

    /// Returns the index in `tables` of the table that row `row` belongs to.
    #[must_use]
    pub fn table_of(&self, row: usize) -> usize {
        self.ordinals.get(row).map_or(0, |ordinal| *ordinal as usize)
    }

    /// Estimates the memory size of the batch, for memory budgets.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // Count values rather than buffers, because the columns of a batch that was read from a file share one buffer.
        self.columns.iter().map(|column| crate::scan::column_bytes(&column.values)).sum::<usize>()
            + self.rows() * 12
            + self.tables.len() * 64
    }

    /// Checks that each row fits in a log entry.
    ///
    /// # Errors
    ///
    /// 54001 if a row is too large.
    pub fn check_row_sizes(&self) -> Result<(), Error> {
        let measure = |start, end| self.columns.iter().map(|column| column.measure_values(start, end)).sum::<usize>();
        if measure(0, self.rows()) <= ROW_BYTES_MAX {
            return Ok(());
        }
        match (0..self.rows()).map(|row| measure(row, row + 1)).find(|bytes| *bytes > ROW_BYTES_MAX) {
            Some(bytes) => {
                crate::fail!(
                    StatementTooComplex,
                    "row is too large: it has {bytes} bytes, the maximum is {ROW_BYTES_MAX}"
                )
            }
            None => Ok(()),
        }
    }
}

impl WriteBatch {
    /// Estimates the memory size of the batch, for memory budgets.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.changes.iter().map(Change::bytes).sum()
    }

    /// Returns the changes that write rows.
    pub fn row_batches(&self) -> impl Iterator<Item = &RowBatch> {
        self.changes.iter().filter_map(|change| if let Change::Rows(rows) = change { Some(rows) } else { None })
    }
}

/// The outcome of a [`WriteBatch`], for each vgroup.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// One outcome for each vgroup that received a part of the batch.
    pub shards: Vec<ShardOutcome>,
    /// Set if the only failure is that some vgroups had lost the writer's locks.
    pub refused: Option<RefusedPart>,
}

/// The changes that complete a partly applied write, once its locks have been taken again.
#[derive(Clone, Debug, Default)]
pub struct RefusedPart {
    /// The changes that were not applied.
    pub changes: Vec<Change>,
    /// The hash ranges of their vgroups.
    pub hashes: Vec<crate::replication::pair::HashRange>,
}

impl std::ops::AddAssign for Effect {
    fn add_assign(&mut self, other: Self) {
        self.written += other.written;
        self.deleted += other.deleted;
        self.created += other.created;
        self.dropped += other.dropped;
    }
}

/// The outcome of one vgroup's part of a [`WriteBatch`].
#[derive(Clone, Debug)]
pub struct ShardOutcome {
    /// The vgroup.
    pub vgroup: VgroupId,
    /// The counts of affected rows and tables, if the vgroup applied its part of the write. An error means that it
    /// applied nothing, except for SQLSTATE 40003, which means that the outcome is unknown.
    pub result: Result<Effect, Error>,
}

/// The numbers of rows and tables that an applied write affected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    /// Rows written.
    pub written: u64,
    /// Rows that existed and were deleted.
    pub deleted: u64,
    /// The number of tables that the write created.
    pub created: u64,
    /// Tables dropped.
    pub dropped: u64,
}

impl Outcome {
    /// Returns the sum of the effects over all vgroups.
    ///
    /// # Errors
    ///
    /// The error of the first vgroup whose outcome is unknown, or else of the first whose part was rejected. If other
    /// vgroups applied their parts, the error's detail reports that.
    pub fn total(&self) -> Result<Effect, Error> {
        let mut total = Effect::default();
        let mut applied = 0;
        for share in &self.shards {
            if let Ok(effect) = &share.result {
                total += *effect;
                applied += 1;
            }
        }
        let failures = self.shards.iter().filter_map(|share| Some((share.vgroup, share.result.as_ref().err()?)));
        match failures.min_by_key(|(_, error)| error.state() != SqlState::StatementCompletionUnknown) {
            None => Ok(total),
            Some((_, error)) if applied == 0 => Err(error.clone()),
            Some((vgroup, error)) => {
                let vgroup_count = self.shards.len();
                Err(error.clone().add_detail(&format!(
                    "{applied} of {vgroup_count} vgroups applied their part of the write ({} rows written), but vgroup \
                         {} did not: writes are atomic within a vgroup, not across vgroups",
                    total.written, vgroup.0
                )))
            }
        }
    }
}

/// The uncommitted changes that a transaction's own reads must see, oldest first. All are newer than anything stored.
///
/// A scan applies the [`Change::Rows`], [`Change::DeleteRange`] and [`Change::DeleteKeys`] of its relation, and ignores
/// the rest. A table that does not exist yet has the tags of its first [`TableRef::create`].
pub type Overlay = Vec<Arc<Change>>;
