//! The SQL engine: plans and executes statements over a [`model::DataPlane`].
//!
//! A statement passes through four stages. [`syntax`] parses the text into a [`syntax::statement::Statement`].
//! [`lower`] rewrites TDengine's SELECT clauses as plain SQL. [`plan`] builds a DataFusion plan whose leaves scan
//! vgroups. [`session`] runs it. INSERT and COPY have a fast path from text to typed columns that builds no AST
//! ([`syntax::insert`], [`copy`]).
//!
//! This crate does not depend on the cluster, the disk or the wire protocol, and it is the only crate that uses
//! DataFusion. Its modules are layered: see `MODULE_LAYERS` in `tests/tidy.rs`. Start reading at [`session::Session`].

pub(crate) mod background;
pub(crate) mod commands;
pub mod copy;
pub mod session;
mod staging;
pub(crate) mod statement;
pub(crate) mod values;
