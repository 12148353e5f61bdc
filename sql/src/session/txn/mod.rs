//! Transactions: their start and end, the writes that they buffer until COMMIT, row locks and read-only mode.

pub(super) mod claims;
mod own_rows;
pub(super) mod read_only;
mod transact;
pub(super) mod transaction;
