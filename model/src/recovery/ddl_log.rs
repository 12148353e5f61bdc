//! The log of archived DDL, in which an operator finds the point in time just before a mistake.
//!
//! Catalog changes are archived as [`crate::recovery::DdlEdit`]s. DROP TABLE of a child table and TRUNCATE do not
//! change the catalog, and a vgroup's log refers to their tables only by number, so they are recorded as
//! [`DestructiveDdl`]s.

use serde::{Deserialize, Serialize};

/// A statement that drops child tables or deletes all rows of tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DestructiveDdl {
    /// The time in milliseconds since the epoch. The statement takes effect no earlier than this.
    pub time_ms: i64,
    /// The statement text, for display.
    pub statement: String,
}

/// A DROP of child tables or a TRUNCATE that the catalog keeps until it has been written to the WAL archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingDestructiveDdl {
    /// The id of the WAL archive timeline (sequence of segments) to which the statement must be written.
    pub timeline: u64,
    /// The number of the next archive segment at the time the statement was recorded. The archiver may already have
    /// been writing that segment without the statement. So the statement is certainly archived only once segment
    /// `cut + 1` is written.
    pub cut: u64,
    /// The text and the time of the DROP or TRUNCATE statement.
    pub erasure: DestructiveDdl,
}

/// The clauses of SHOW ARCHIVED DDL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DdlFilter {
    /// The URL of the object store. `None` means all stores that this cluster archives to, and its `backup_dir`.
    pub url: Option<String>,
    /// If set, only databases that had this name are listed.
    pub database: Option<String>,
    /// If set, only statements at or after this time are listed, in milliseconds since the epoch.
    pub since_ms: Option<i64>,
}

/// One row of SHOW ARCHIVED DDL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchivedDdl {
    /// The time of the statement, in milliseconds since the epoch.
    pub time_ms: i64,
    /// The time to restore to in order to undo the statement: the last millisecond before it took effect. `None` if a
    /// restore cannot undo it, as for a database rename.
    pub restore_to_ms: Option<i64>,
    /// The name that the database had when the statement ran. The name is taken from the database's backups.
    pub database: String,
    /// The statement text, for display.
    pub statement: String,
    /// The id of the cluster that ran the statement.
    pub cluster: u64,
}
