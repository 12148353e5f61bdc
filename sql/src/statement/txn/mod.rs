//! The state of a transaction: the writes and DDL that wait for COMMIT, its locks, and read-only mode.

mod coalesce;
mod imported_results;
pub(crate) mod isolation;
mod locking;
pub(crate) mod overlay;
pub(crate) mod pending_access;
mod pending_drops;
pub(crate) mod read_only;
pub(crate) mod row_locks;
mod series_conflicts;
pub(crate) mod series_drops;
pub(crate) mod transaction;
pub(crate) mod transactional;
mod uncommitted_rows;
pub(crate) mod writes;
