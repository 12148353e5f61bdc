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

/// A destructive statement that the catalog keeps until it is in an archive segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingDestructiveDdl {
    /// The timeline of the statement's database.
    pub timeline: u64,
    /// The number of the next archive segment when the statement was recorded. That segment may already have been in
    /// progress, but the one after it is certain to contain the statement.
    pub cut: u64,
    /// The statement and its time.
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
    /// The last millisecond before the statement took effect. `None` if the row is not a statement that a restore can
    /// undo.
    pub restore_to_ms: Option<i64>,
    /// The name that the database has in the object store at that time.
    pub database: String,
    /// The statement text, for display.
    pub statement: String,
    /// The id of the cluster that ran the statement.
    pub cluster: u64,
}

/// Formats a name as an SQL identifier, with double quotes if it needs them.
#[must_use]
pub fn quote_name(name: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if name.bytes().all(plain) && name.starts_with(|first: char| !first.is_ascii_digit()) {
        return name.to_owned();
    }
    format!("\"{}\"", name.replace('"', "\"\""))
}
