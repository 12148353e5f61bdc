//! The cost of a child table, and the errors with which a limit refuses new ones.

use std::fmt::Display;

use crate::{Error, SqlState};

/// The average memory of one replica of a table whose name and tags are on disk.
pub const IDENTITY_BYTES: u64 = 56;

const REFUSAL: &str = "cannot create table";

/// Returns the error for a table that would exceed a limit.
#[must_use]
pub fn refuse_table(state: SqlState, table: &str, reason: impl Display) -> Error {
    Error::new(state, format!("{REFUSAL} \"{table}\": {reason}"))
}

/// Returns the reason if an error comes from [`refuse_table`]. The same write can then succeed without its new tables.
#[must_use]
pub fn find_refusal_reason(error: &Error) -> Option<String> {
    Some(error.to_string().strip_prefix(REFUSAL)?.split_once("\": ")?.1.to_owned())
}
