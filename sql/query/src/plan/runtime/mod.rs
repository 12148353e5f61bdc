//! Runs queries: the threads that plan large ones, the execution of a physical plan, and the stream of its results.

pub(super) mod batch_size;
pub(super) mod execution;
pub(super) mod inline;
pub(super) mod planner_pool;
pub(crate) mod prefetch;
pub(crate) mod query_state;
pub(super) mod result_stream;
pub(super) mod series;
pub(super) mod tuning;
