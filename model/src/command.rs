//! The entries of a vgroup's log. An entry contains only the changes for its vgroup, and its rows refer to tables
//! through a dictionary.
//!
//! Applying an entry is deterministic: it uses no clock, no randomness and no settings. The encoding is in
//! `storage::entry`.

use serde::{Deserialize, Serialize};

use crate::Name;
use crate::id::{ColumnId, DatabaseId, Sid, Suid, VgroupId};
use crate::replication::pair::ReplicationOp;
use crate::second_key::SecondKey;
use crate::time::TimeRange;
use crate::types::Value;
use crate::write::{Effect, Keys, WriteColumn};

/// The number of low bits of [`Stamp::hlc`] that hold the logical counter within a millisecond.
pub const COUNTER_BITS: u32 = 16;

/// The position of an entry in its group's log: the leader that wrote it, and its index.
///
/// Positions are ordered as in Raft: by term, then node, then index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The term of the leader that wrote the entry.
    pub term: u64,
    /// The Raft node id of the leader that wrote the entry.
    pub node: u64,
    /// The log index. Indexes are consecutive within a group.
    pub index: u64,
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "T{}-N{}-{}", self.term, self.node, self.index)
    }
}

/// The header that the leader gives a log entry: its timestamp, and the writer id and sequence number by which a retry
/// is recognized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// The hybrid logical clock (HLC) timestamp: milliseconds since the epoch << [`COUNTER_BITS`] | counter. It never
    /// decreases within a vgroup.
    pub hlc: u64,
    /// Unused and always 0. To find out which cluster made a change, see [`crate::replication::pair::SITE_BITS`].
    pub origin: u16,
    /// Identifies the process that submitted the write, on the dnode that the client is connected to. A dnode gets a
    /// new id at every start.
    pub writer: u128,
    /// The writer's sequence number. Each (writer, seq) is applied only once, which makes retries safe.
    pub seq: u64,
}

impl Stamp {
    /// Returns the leader's time, in milliseconds since the epoch.
    #[must_use]
    pub const fn millis(self) -> i64 {
        (self.hlc >> COUNTER_BITS) as i64
    }
}

/// One entry of a vgroup's log.
#[derive(Clone, Debug)]
pub struct Entry {
    /// When the leader created the entry, and which process submitted it.
    pub stamp: Stamp,
    /// The database. A vnode rejects entries of another database.
    pub database: DatabaseId,
    /// The vgroup's epoch that the writer knew. The epoch increases when the vgroup is split, and a vnode rejects
    /// entries with an older one.
    pub epoch: u64,
    /// The operations, which are applied in order and atomically.
    pub operations: Vec<Operation>,
}

/// One change to a vnode, as part of a log entry.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Writes rows.
    Write(Chunk),
    /// Creates tables.
    CreateTables {
        /// The id of the relation, usually a super table, that the new tables belong to.
        suid: Suid,
        /// The tables to create, each with the cluster-wide id that the leader has assigned to it.
        tables: Vec<TableCreation>,
        /// Whether to skip tables that already exist.
        if_not_exists: bool,
    },
    /// Drops tables by name. The entry is rejected if one of them does not exist.
    DropTables {
        /// The id of the relation, usually a super table, that the dropped tables belong to.
        suid: Suid,
        /// The names of the tables.
        names: Vec<String>,
    },
    /// Drops all tables of a relation. Later writes to the relation are rejected.
    DropRelation {
        /// The relation to drop.
        suid: Suid,
    },
    /// Sets tag values of a child table.
    SetTags {
        /// The super table.
        suid: Suid,
        /// The name of the child table.
        name: String,
        /// The tags and their new values.
        values: Vec<(ColumnId, Value)>,
    },
    /// Deletes a time range from tables. Before proposing this, the leader has resolved the table names to series ids
    /// and counted the affected rows.
    DeleteRange {
        /// The relation to delete rows from.
        suid: Suid,
        /// The series to delete from. `None` means every series of the relation.
        sids: Option<Vec<Sid>>,
        /// The timestamps to delete, or the row ids in a plain table.
        range: TimeRange,
        /// The number of rows that the leader found in the range.
        counted: u64,
    },
    /// Deletes single rows.
    DeleteKeys {
        /// The relation to delete rows from.
        suid: Suid,
        /// For each row to delete, the series id of its table. Parallel to `keys`.
        sids: Vec<Sid>,
        /// For each row to delete, its timestamp, or its row id in a plain table.
        keys: Vec<i64>,
        /// The second key of each row. If it is empty, all rows with these timestamps are deleted.
        second_keys: Vec<SecondKey>,
        /// The number of rows to delete that existed when the leader prepared this entry.
        counted: u64,
    },
    /// Records how far a log consumer, such as the WAL archiver, has read. All replicas retain the later entries for
    /// it.
    ReaderAck(ReaderAck),
    /// The position that a copied entry had in its original log, such as the log of a standby's primary. This is the
    /// entry's last operation. The whole entry is skipped if that position was already applied.
    SourcePosition(SourcePosition),
    /// Applies changes from the partner cluster, or records the state of a replication link.
    Replication(ReplicationOp),
    /// Changes or checks a watcher.
    Watch(crate::watch::WatchOp),
    /// Moves rows to or from cold storage. It is the only operation of its entry.
    Cold(crate::cold::ColdOp),
    /// Decides the ids of the rows that the rest of the entry inserts into a hypertable.
    Layout(crate::chunk::ChunkLayout),
}

/// Identifies a reader of a vgroup's log, such as a WAL archiver or a standby. If the reader copies entries into
/// another log, the copies carry this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LogConsumer {
    /// A WAL archive, identified by its number in the catalog.
    Archive(u64),
    /// A standby, which copies every entry of the log that it follows.
    Standby,
    /// A stream (continuous query) that reads the log, identified by its id.
    Stream(u64),
    /// A consumer group that subscribes to the log through a topic, identified by its id.
    Consumers(u64),
}

/// Records that a log consumer, such as the WAL archiver, has processed the log up to an index and no longer needs
/// those entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReaderAck {
    /// The log consumer whose progress is recorded.
    pub reader: LogConsumer,
    /// The index of the last log entry that the consumer has processed. [`ReaderAck::ALL`] unregisters the consumer.
    pub index: u64,
    /// An extra progress value that a log consumer saves with its log index. The consumer defines its meaning, such as
    /// the time up to which it has computed its results.
    pub mark: i64,
}

impl ReaderAck {
    /// A special value of `index` that unregisters the log consumer, so that no more entries are retained for it.
    pub const ALL: u64 = u64::MAX;
}

/// The position of a copied entry in the log that it came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourcePosition {
    /// The log consumer, such as a standby, that copied the entry from the other log.
    pub source: LogConsumer,
    /// The vgroup of the source log.
    pub vgroup: VgroupId,
    /// The index in the source log.
    pub index: u64,
    /// The part number, for a source entry that is copied in several parts.
    pub part: u32,
    /// The HLC timestamp of the source entry.
    pub hlc: u64,
}

impl Operation {
    /// Returns whether the operation changes no data, and only records how far a log has been read or copied.
    #[must_use]
    pub const fn is_bookmark(&self) -> bool {
        matches!(self, Self::ReaderAck(_) | Self::SourcePosition(_))
    }
}

impl Entry {
    /// Returns whether the entry only changes where rows are stored.
    #[must_use]
    pub fn is_cold(&self) -> bool {
        matches!(self.operations[..], [Operation::Cold(_)])
    }

    /// Returns whether the entry only records how far a log has been read or copied. Such an entry has `epoch` 0. It
    /// changes neither the data nor the logical clock of a vnode.
    #[must_use]
    pub fn is_bookkeeping(&self) -> bool {
        self.epoch == 0 && !self.operations.is_empty() && self.operations.iter().all(Operation::is_bookmark)
    }
}

/// A table that is created when the entry is applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableCreation {
    /// The table name.
    pub name: Name,
    /// The table's cluster-wide unique id, assigned by the leader.
    pub uid: u64,
    /// Tags that are not NULL.
    pub tags: Vec<(ColumnId, Value)>,
}

/// A table that receives rows of a [`Chunk`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Target {
    /// A table that already exists, identified by the ids that the leader has looked up for its name.
    Existing {
        /// The table's cluster-wide id. It guards against a stale lookup: the entry is rejected if the series id `sid`
        /// belongs to another table.
        uid: u64,
        /// The table's series id.
        sid: Sid,
    },
    /// A table to create. If the relation already has it when the entry is applied, the existing table gets the rows.
    ///
    /// It is boxed to keep the enum small: this variant is rare, and there may be one `Target` for every row.
    Create(Box<TableCreation>),
}

/// Rows of one relation, in columnar form.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The relation that the rows are written to.
    pub suid: Suid,
    /// The version of the relation's schema that the writing session used for these rows.
    pub version: u32,
    /// The tables that receive the rows. `ordinals` holds an index into this list for each row.
    pub targets: Vec<Target>,
    /// For each row, the index of its table in `targets`. Empty if there is only one target.
    pub ordinals: Vec<u32>,
    /// The timestamp of each row, or its row id in a plain table.
    pub keys: Keys,
    /// The values to write, column by column, without the timestamp or row id.
    pub columns: Vec<WriteColumn>,
}

/// The result of applying an entry. It is deterministic, so every replica gets the same one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApplyOutcome {
    /// The entry was applied.
    Done(Effect),
    /// The entry was invalid, and had no effect on any replica.
    Rejected(Rejection),
}

/// The reason why an entry was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// The entry refers to a table or relation that was dropped, or to a series id that now belongs to another table.
    /// The writer must look up the table name again.
    Stale,
    /// The entry is for another hash range or database. The writer must refresh its map of vgroups.
    WrongVgroup,
    /// A table of this name exists.
    TableExists(String),
    /// A table with this name exists, but belongs to another relation. For example, it is a child of a different super
    /// table.
    OtherRelation(String),
    /// No table of this name exists.
    NoTable(String),
    /// The write is a retry that arrived too late: the vnode no longer remembers whether its sequence number was
    /// applied.
    Forgotten,
    /// The watcher has ended, or another runner or consumer holds it.
    Fenced,
    /// A plain table has used up its row ids or chunk numbers.
    RowIdsExhausted,
}
