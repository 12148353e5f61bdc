//! Runs the statements of client sessions over a [`model::DataPlane`].
//!
//! [`syntax`] parses a statement, and a [`session::Session`] dispatches it. A query goes to [`sql_query`], and any
//! other statement to a function in [`commands`]. INSERT and COPY have a fast path from text to typed columns that
//! builds no AST ([`syntax::insert`], [`copy`]).
//!
//! A public function returns a `BoxFuture` instead of being `async`. The body of an `async fn` is compiled again in
//! each crate that awaits it, so the server would otherwise compile every statement a second time.
//!
//! This crate does not depend on the cluster, the disk or the wire protocol. Its modules are layered: see
//! `MODULE_LAYERS` in `tests/tidy.rs`. Start reading at [`session::Session`].

pub mod background;
pub mod commands;
pub mod copy;
pub mod session;
mod staging;
pub mod statement;
pub mod values;

pub use staging::spool::Spool;
