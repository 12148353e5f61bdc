//! The statements other than queries and transaction control. Each is a function of a [`StatementContext`].
//!
//! Commands may call each other, but never the session that dispatches them. Start reading at [`run_ddl`] and [`dml`].

pub(crate) mod admin;
pub(crate) mod ddl;
pub(crate) mod dml;
pub mod ingest;
pub(crate) mod objects;
pub(crate) mod rights;
pub(crate) mod show;
pub(crate) mod streams;
