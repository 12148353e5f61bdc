//! Transactions: their start and end, the writes that they buffer until COMMIT, row locks and read-only mode.

mod coalesce;
mod control;
mod locking;
pub(super) mod read_only;
pub(super) mod row_locks;
pub(super) mod transaction;
mod uncommitted_rows;
