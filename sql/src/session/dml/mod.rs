//! Statements that write rows (INSERT, UPDATE, DELETE), with the defaults, conversions and constraints that apply to
//! them.

mod bulk_write;
mod coerce;
mod constraints;
mod defaults;
mod delete;
mod duplicates;
pub(super) mod insert;
mod query_rows;
pub(super) mod serial;
pub(super) mod unique;
mod update;
