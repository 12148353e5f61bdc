//! The syntax of client input and output. This crate parses SQL text into statements, reads literals and whole INSERTs
//! into typed columns, and converts values to and from PostgreSQL's formats.
//!
//! It does not know which tables exist or how a query runs. It can therefore be compiled in parallel with DataFusion
//! instead of after it.
//!
//! Start reading at [`message::parse`].

#[cfg(test)]
extern crate self as syntax;

pub mod budget;
pub mod build;
pub mod charset;
pub mod expansion;
pub mod function_class;
pub mod functions;
pub mod insert;
pub mod kill;
pub mod literal;
pub mod message;
pub mod parser;
pub mod pgtype;
pub mod pgvalue;
pub mod points;
pub mod scalar;
pub mod side_effects;
pub mod stack;
pub mod statement;
pub mod visit;
