//! The write path: applies log entries to the tables and to the memtable. Start reading at [`apply`].

pub(crate) mod apply;
pub(crate) mod backpressure;
pub(crate) mod budget;
pub(crate) mod memtable;
pub(crate) mod retry;
pub(crate) mod write_stall;
