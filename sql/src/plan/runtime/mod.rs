//! Runs queries: the threads that plan large ones, the execution of a physical plan, and the stream of its results.

pub(super) mod apart;
pub(super) mod aside;
pub(super) mod running;
