//! Statements that write rows (INSERT, UPDATE, DELETE, MERGE), with the defaults and conversions that apply to them.

pub(crate) mod bulk_write;
pub(crate) mod cascade;
pub(crate) mod copy;
pub(crate) mod defaults;
mod duplicates;
pub(crate) mod identity;
pub(crate) mod insert;
pub(crate) mod inserted_rows;
pub(crate) mod locking_query;
pub(crate) mod merge;
pub(crate) mod modify;
pub(crate) mod parameter_types;
pub(crate) mod prepared_insert;
mod query_rows;
mod range_delete;
mod restored_tags;
mod returned_sources;
pub(crate) mod returning;
mod row_editor;
mod row_locker;
pub(crate) mod target_query;
pub(crate) mod truncate;
mod upsert;
