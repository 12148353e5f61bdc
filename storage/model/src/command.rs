//! The entries of a vgroup's log. An entry contains only the changes for its vgroup, and its rows refer to tables
//! through a dictionary.
//!
//! Applying an entry is deterministic: it uses no clock, no randomness and no settings. The encoding is in
//! `storage::entry`.

use serde::{Deserialize, Serialize};

use crate::id::{ColumnId, DatabaseId, Sid, Suid, VgroupId};
use crate::pair::ReplicationOp;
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

/// The timestamp and the writer of an entry, set by the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// The hybrid logical clock (HLC) timestamp: milliseconds since the epoch << [`COUNTER_BITS`] | counter. It never
    /// decreases within a vgroup.
    pub hlc: u64,
    /// Always 0. The cluster that made a change is recorded in the change's version instead
    /// ([`crate::pair::SITE_BITS`]).
    pub origin: u16,
    /// The incarnation of the gateway (the dnode that the client is connected to) that submitted the write.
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
    /// The timestamp and the writer.
    pub stamp: Stamp,
    /// The database. A vnode rejects entries of another database.
    pub database: DatabaseId,
    /// The epoch of the vgroup's hash range. A vnode rejects entries of an older epoch.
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
        /// The relation of the tables.
        suid: Suid,
        /// The tables to create, each with its uid.
        tables: Vec<TableCreation>,
        /// Whether to skip tables that already exist.
        if_not_exists: bool,
    },
    /// Drops tables by name. The entry is rejected if one of them does not exist.
    DropTables {
        /// The relation of the tables.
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
    /// Deletes a time range from tables. The leader has resolved the table names to `sids` and counted the rows.
    DeleteRange {
        /// The relation.
        suid: Suid,
        /// The series to delete from. `None` means every series of the relation.
        sids: Option<Vec<Sid>>,
        /// The range of keys to delete.
        range: TimeRange,
        /// The number of rows that the leader found in the range.
        counted: u64,
    },
    /// Deletes single rows.
    DeleteKeys {
        /// The relation.
        suid: Suid,
        /// The series of each row.
        sids: Vec<Sid>,
        /// The key of each row.
        keys: Vec<i64>,
        /// The number of listed rows that existed when the leader resolved the delete.
        counted: u64,
    },
    /// Records how far a reader has read the log. All replicas retain the later entries for that reader.
    ReaderAck(ReaderAck),
    /// The last operation of an entry that was copied from another log. The entry is applied only if this source
    /// position is new.
    SourcePosition(SourcePosition),
    /// Applies changes from the partner cluster, or records the state of a replication link.
    Replication(ReplicationOp),
}

/// A consumer of a vgroup's log, or a source of entries that are copied into it from another log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LogConsumer {
    /// A WAL archive, identified by its number in the catalog.
    Archive(u64),
    /// A standby, which copies every entry of the log that it follows.
    Standby,
    /// A stream.
    Stream(u64),
    /// A consumer group of a topic.
    Consumers(u64),
}

/// A reader's acknowledgement of the log up to an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReaderAck {
    /// The reader that acknowledges.
    pub reader: LogConsumer,
    /// The index of the last entry that the reader has, or [`ReaderAck::ALL`].
    pub index: u64,
    /// A value that the reader stores with its position, such as the time up to which windows are closed.
    pub mark: i64,
}

impl ReaderAck {
    /// The index that unregisters a reader, which then needs no more entries.
    pub const ALL: u64 = u64::MAX;
}

/// The position of a copied entry in the log that it came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourcePosition {
    /// The reader that copied the entry.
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
    /// Returns whether the operation only records a position in a log.
    #[must_use]
    pub const fn is_bookmark(&self) -> bool {
        matches!(self, Self::ReaderAck(_) | Self::SourcePosition(_))
    }
}

impl Entry {
    /// Returns whether the entry has epoch 0 and only records log positions (bookmarks). Such an entry changes nothing
    /// else in a vnode, not even its clock.
    #[must_use]
    pub fn is_bookkeeping(&self) -> bool {
        self.epoch == 0 && !self.operations.is_empty() && self.operations.iter().all(Operation::is_bookmark)
    }
}

/// A table that is created when the entry is applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableCreation {
    /// The table name.
    pub name: String,
    /// The table's cluster-wide unique id, assigned by the leader.
    pub uid: u64,
    /// Tags that are not NULL.
    pub tags: Vec<(ColumnId, Value)>,
}

/// A table that receives rows of a [`Chunk`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Target {
    /// An existing table that the leader has resolved.
    Existing {
        /// The table's uid. The entry is rejected if the sid belongs to a table with another uid.
        uid: u64,
        /// The table's series id.
        sid: Sid,
    },
    /// A table to create. If the relation has a table of this name by then, the rows go to that table. The variant is
    /// rare and every row may have its own target, so it is boxed to keep the enum small.
    Create(Box<TableCreation>),
}

/// Rows of one relation, in columnar form.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The relation.
    pub suid: Suid,
    /// The relation version that the session saw.
    pub version: u32,
    /// The tables that `ordinals` refer to.
    pub targets: Vec<Target>,
    /// For each row, the index of its table in `targets`. Empty if there is only one target.
    pub ordinals: Vec<u32>,
    /// Keys of the rows.
    pub keys: Keys,
    /// All columns except the key.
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
    /// The sid or the relation was dropped, or the sid now belongs to another table. The writer must look up the name
    /// again.
    Stale,
    /// The entry is for another hash range or database. The writer must refresh its map of vgroups.
    WrongVgroup,
    /// A table of this name exists.
    TableExists(String),
    /// A table of this name exists in another relation.
    OtherRelation(String),
    /// No table of this name exists.
    NoTable(String),
    /// The (writer, seq) is older than the outcomes that are kept for retries, so its outcome is no longer known.
    Forgotten,
}
