//! Tests of the write-ahead log: golden scripts, random histories checked against a model, and the threaded log on real
//! files.

mod property;
mod script;
mod threaded;
