//! The tables of a query: name resolution, table schemas, and the parts of WHERE that the vgroups can evaluate.
//!
//! Start reading at [`names::resolve`], and then at [`table::RelationTable`], which presents a table to DataFusion.

pub mod changed_rows;
pub(crate) mod conditions;
pub mod context;
mod derived_times;
pub mod filter;
pub mod keys;
pub(crate) mod layout;
pub mod names;
mod origin;
pub(crate) mod query_size;
pub mod real_time;
pub mod system;
pub mod table;
mod text_bounds;
pub(crate) mod unique_tags;
pub(crate) mod used_definitions;

pub use context::{FollowerRead, PlanContext};
pub use layout::LayoutCache;
pub use origin::SqlOrigin;
pub(crate) use origin::{DATE_BUCKET, INSTANT_BUCKET};
