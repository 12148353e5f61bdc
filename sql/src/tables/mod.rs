//! The tables of a query: which ones it names, what each looks like, and what of a WHERE their vgroups can do.
//!
//! Start reading at [`names::resolve`], then [`table::RelationTable`], which is such a table for DataFusion.

pub(crate) mod context;
pub(crate) mod extent;
pub mod filter;
pub(crate) mod layout;
pub mod names;
pub mod system;
pub mod table;

pub use context::{Near, PlanContext};
pub use layout::Layouts;
