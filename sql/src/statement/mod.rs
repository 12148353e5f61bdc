//! What a running statement can use: the data plane, its user, settings, locks and transaction.
//!
//! Start reading at [`StatementContext`].

pub(crate) mod authorize;
pub(crate) mod constraints;
pub(crate) mod ingest;
pub(crate) mod internal_queries;
pub(crate) mod plan_cache;
pub(crate) mod planning;
pub(crate) mod resolve;
pub(crate) mod role;
pub(crate) mod row_query;
pub(crate) mod sequences;
pub(crate) mod txn;
