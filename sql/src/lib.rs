//! The language: what a statement means, and how it runs over a [`model::DataPlane`].
//!
//! A statement's life: [`syntax`] makes a [`syntax::statement::Statement`] of the text; [`lower`] turns TDengine's SELECT into
//! plain SQL; [`plan`] makes a DataFusion plan whose leaves scan vgroups; [`session`] runs it. The hot way of INSERT
//! and COPY goes from text to typed columns without an AST ([`syntax::insert`], [`copy`]).
//!
//! This room never names the cluster, the disk or the wire. Only here is DataFusion known. Its rooms stand on floors: see
//! `FLOORS` in `tests/tidy.rs`. Start reading at [`session::Session`].

mod asynchronous;
pub mod catalogs;
pub mod compat;
pub mod copy;
pub mod error;
pub mod exec;
pub mod functions;
pub mod lower;
pub mod memory;
pub mod plan;
pub mod session;
pub mod settings;
mod staging;
pub mod tables;
#[cfg(test)]
pub mod testing;
