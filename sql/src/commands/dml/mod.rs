//! Statements that write rows (INSERT, UPDATE, DELETE, MERGE), with the defaults and conversions that apply to them.

pub(crate) mod bulk_write;
pub(crate) mod cascade;
mod copy;
mod defaults;
mod duplicates;
pub(crate) mod identity;
pub(crate) mod insert;
mod inserted_rows;
mod locking_query;
pub(crate) mod merge;
mod modify;
mod query_rows;
mod range_delete;
mod restored_tags;
mod returned_sources;
mod returning;
mod row_editor;
mod row_locker;
mod target_query;
mod truncate;
mod upsert;
