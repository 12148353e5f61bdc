//! Statements that write rows (INSERT, UPDATE, DELETE), with the defaults, conversions and constraints that apply to them.

mod coerce;
mod delete;
mod fill;
pub(super) mod insert;
mod plain;
mod query_rows;
mod replaced;
pub(super) mod serial;
mod staged;
pub(super) mod unique;
mod update;
