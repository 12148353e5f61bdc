//! Plans and executes queries over a [`model::DataPlane`].
//!
//! [`lower`] resolves names and rewrites TDengine's SELECT clauses as plain SQL, and [`compat`] rewrites the PostgreSQL
//! syntax that DataFusion lacks. [`plan`] builds a DataFusion plan, whose leaves in [`exec`] scan vgroups.
//!
//! Start reading at [`plan::Planner`].

pub mod compat;
mod copies;
pub mod exec;
pub mod lower;
pub mod plan;
pub mod tables;
#[cfg(test)]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod tree;
