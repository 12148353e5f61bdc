//! What clients write and read: text to statements, literals and whole INSERTs to typed columns, values to PostgreSQL's
//! formats and back.
//!
//! Nothing here knows which tables there are or how a query runs, so it is built beside DataFusion, not after it.
//! Start reading at [`message::parse`].

#[cfg(test)]
extern crate self as syntax;

pub mod build;
pub mod calls;
pub mod functions;
pub mod insert;
pub mod kill;
pub mod literal;
pub mod message;
pub mod parser;
pub mod pgtype;
pub mod pgvalue;
pub mod stack;
pub mod statement;
pub mod visit;
