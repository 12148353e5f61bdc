//! The tables of a query: name resolution, table schemas, and the parts of WHERE that the vgroups can evaluate.
//!
//! Start reading at [`names::resolve`], and then at [`table::RelationTable`], which presents a table to DataFusion.

pub(crate) mod context;
pub(crate) mod extent;
pub mod filter;
pub(crate) mod layout;
pub mod names;
pub mod system;
pub mod table;

pub use context::{Near, PlanContext};
pub use layout::Layouts;
