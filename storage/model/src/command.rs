//! What a vgroup's log says: one entry, already cut to the vgroup, with names turned into a table dictionary.
//!
//! Apply is a pure function of these: it reads no clock, no randomness and no settings. Encoding: `storage::entry`.

use serde::{Deserialize, Serialize};

use crate::id::{ColumnId, DatabaseId, Sid, Suid, VgroupId};
use crate::pair::Pair;
use crate::time::TimeRange;
use crate::types::Value;
use crate::write::{Effect, Keys, WriteColumn};

/// Bits of [`Stamp::hlc`] that count inside a millisecond.
pub const COUNTER_BITS: u32 = 16;

/// Where an entry stands in its group's log: which leader wrote it, and its index.
///
/// Ordered as Raft orders logs: by term, then node, then index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The term of the leader that wrote it.
    pub term: u64,
    /// The leader that wrote it.
    pub node: u64,
    /// Consecutive inside one group.
    pub index: u64,
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "T{}-N{}-{}", self.term, self.node, self.index)
    }
}

/// Who wrote an entry and when, stamped by the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// Hybrid logical clock: milliseconds since the epoch << [`COUNTER_BITS`] | counter. Never goes back inside a vgroup.
    pub hlc: u64,
    /// Always 0: whose a change is, its version says ([`crate::pair::SITE_BITS`]).
    pub origin: u16,
    /// The gateway incarnation that asked.
    pub writer: u128,
    /// Its request number: (writer, seq) is applied once.
    pub seq: u64,
}

impl Stamp {
    /// Milliseconds since the epoch at the leader.
    #[must_use]
    pub const fn millis(self) -> i64 {
        (self.hlc >> COUNTER_BITS) as i64
    }
}

/// One entry of a vgroup's log.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Who and when.
    pub stamp: Stamp,
    /// The database; a vnode refuses another one's entries.
    pub database: DatabaseId,
    /// The vgroup's hash range epoch; a vnode refuses an older one.
    pub epoch: u64,
    /// Applied in order, all or nothing.
    pub operations: Vec<Operation>,
}

/// One change of a vnode.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Rows.
    Write(Chunk),
    /// Creates tables.
    CreateTables {
        /// Their relation.
        suid: Suid,
        /// Which, with a uid each.
        tables: Vec<Creation>,
        /// Pass over the ones that exist.
        if_not_exists: bool,
    },
    /// Drops tables by name; one that is not there is refused.
    DropTables {
        /// Their relation.
        suid: Suid,
        /// Which.
        names: Vec<String>,
    },
    /// Drops all tables of a relation and refuses late writes to it.
    DropRelation {
        /// Which.
        suid: Suid,
    },
    /// New tag values of a table.
    SetTags {
        /// The super table.
        suid: Suid,
        /// The child.
        name: String,
        /// Tag and value.
        values: Vec<(ColumnId, Value)>,
    },
    /// Deletes time ranges; `sids` were resolved by the leader. `counted` is how many rows existed.
    DeleteRange {
        /// The relation.
        suid: Suid,
        /// Which series; None is every series of the relation.
        sids: Option<Vec<Sid>>,
        /// Which keys.
        range: TimeRange,
        /// Rows that the leader found there.
        counted: u64,
    },
    /// Deletes single rows.
    DeleteKeys {
        /// The relation.
        suid: Suid,
        /// Series of each row.
        sids: Vec<Sid>,
        /// Key of each row.
        keys: Vec<i64>,
        /// Rows that the leader found there.
        counted: u64,
    },
    /// A reader has the log up to here: all replicas keep what follows for it.
    Heard(Heard),
    /// Ends an entry that comes from another log. The entry is applied only if it is new by this.
    Arrived(Arrived),
    /// Changes of another cluster, or how far these have come.
    Pair(Pair),
}

/// Who reads the log of a vgroup, or brings it entries of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reader {
    /// An archive of the log, by its number in the catalog.
    Archive(u64),
    /// A standby, which brings every entry of the log that it follows.
    Standby,
    /// A stream.
    Stream(u64),
    /// A group of consumers of a topic.
    Consumers(u64),
}

/// How far a reader has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heard {
    /// Who.
    pub reader: Reader,
    /// The last entry that it has, or [`Heard::ALL`].
    pub index: u64,
    /// What it wants to find again with this position, such as the time up to which windows are closed.
    pub mark: i64,
}

impl Heard {
    /// The reader needs nothing any more, and is forgotten.
    pub const ALL: u64 = u64::MAX;
}

/// Where an entry stood in the log that it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrived {
    /// Who brings it.
    pub source: Reader,
    /// Whose log it was.
    pub vgroup: VgroupId,
    /// Its index there.
    pub index: u64,
    /// Which part of that entry it is.
    pub part: u32,
    /// Its stamp there.
    pub hlc: u64,
}

impl Operation {
    /// Whether it only says where somebody stands in a log.
    #[must_use]
    pub const fn is_bookmark(&self) -> bool {
        matches!(self, Self::Heard(_) | Self::Arrived(_))
    }
}

impl Entry {
    /// Whether it consists of bookmarks and is of no epoch: it changes nothing else of a vnode, not even its clock.
    #[must_use]
    pub fn is_bookkeeping(&self) -> bool {
        self.epoch == 0 && !self.operations.is_empty() && self.operations.iter().all(Operation::is_bookmark)
    }
}

/// A table to be created by apply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Creation {
    /// Its name.
    pub name: String,
    /// Unique in the cluster: given out by the leader.
    pub uid: u64,
    /// Tags that are not NULL.
    pub tags: Vec<(ColumnId, Value)>,
}

/// A table that rows of a [`Chunk`] go to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Target {
    /// One that the leader knows.
    Existing {
        /// Its uid: another one under this sid is refused.
        uid: u64,
        /// Its sid.
        sid: Sid,
    },
    /// Creates it, unless a table of this name and relation exists by now: then rows go there. Rarely so, and of a batch
    /// of rows each may have a target of its own: in a box it does not make the others long.
    Create(Box<Creation>),
}

/// Rows of one relation, in columns.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The relation.
    pub suid: Suid,
    /// Its version at the session.
    pub version: u32,
    /// The dictionary of `ordinals`.
    pub targets: Vec<Target>,
    /// Target of each row; empty when there is one target.
    pub ordinals: Vec<u32>,
    /// Keys of the rows.
    pub keys: Keys,
    /// Columns without the key.
    pub columns: Vec<WriteColumn>,
}

/// What applying an entry gave: part of the replicated history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// Done.
    Done(Effect),
    /// Merely wrong: nothing of the entry was done, on any replica.
    Rejected(Rejection),
}

/// Why an entry was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// The sid or relation was dropped, or belongs to another table now: look the name up again.
    Stale,
    /// The hash range or database is not this vgroup's: fetch the map again.
    WrongVgroup,
    /// A table of this name exists.
    TableExists(String),
    /// A table of this name exists in another relation.
    OtherRelation(String),
    /// No table of this name.
    NoTable(String),
    /// (writer, seq) is below the floor of the retry table: the outcome is not known any more.
    Forgotten,
}
