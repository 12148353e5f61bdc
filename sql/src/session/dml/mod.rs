//! Statements that write rows (INSERT, UPDATE, DELETE), with the defaults, conversions and constraints that apply to
//! them.

mod bulk_write;
mod coerce;
mod constraints;
mod defaults;
mod duplicates;
pub(super) mod insert;
mod inserted_rows;
mod modify;
mod query_rows;
mod range_delete;
mod returning;
pub(super) mod serial;
mod target_query;
pub(super) mod unique;
