//! The log of archived DDL, from which an operator reads the moment before a mistake.
//!
//! Changes of the catalog are in the archive as [`crate::recovery::Edit`]s. DROP TABLE of a child table and TRUNCATE do not change
//! the catalog, and the log of a vgroup names their tables only by number, so they are recorded as [`Erasure`]s.

use serde::{Deserialize, Serialize};

/// A statement that drops child tables or deletes all rows of tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    /// Milliseconds since the epoch. The statement takes effect no earlier.
    pub time_ms: i64,
    /// The statement, for people.
    pub statement: String,
}

/// An erasure that the catalog keeps until a cut has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingErasure {
    /// The timeline of its database.
    pub timeline: u64,
    /// The cut that was next when it was recorded. That cut may have been under way; the one after it has the erasure for certain.
    pub cut: u64,
    /// The erasure.
    pub erasure: Erasure,
}

/// The clauses of SHOW ARCHIVED DDL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DdlFilter {
    /// The store. None: those that this cluster archives to, and its `backup_dir`.
    pub url: Option<String>,
    /// Only databases that had this name.
    pub database: Option<String>,
    /// Only from this millisecond since the epoch on.
    pub since_ms: Option<i64>,
}

/// One row of SHOW ARCHIVED DDL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchivedDdl {
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    /// The last millisecond without the statement's effect. None for a row that is no statement to go back before.
    pub restore_to_ms: Option<i64>,
    /// The name under which the store has the database at that time.
    pub database: String,
    /// The statement, for people.
    pub statement: String,
    /// The cluster that ran it.
    pub cluster: u64,
}

/// Writes a name as SQL does: in double quotes, unless it reads the same without them.
#[must_use]
pub fn quote_name(name: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if name.bytes().all(plain) && name.starts_with(|first: char| !first.is_ascii_digit()) {
        return name.to_owned();
    }
    format!("\"{}\"", name.replace('"', "\"\""))
}
