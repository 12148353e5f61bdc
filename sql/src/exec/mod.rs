//! Physical operators that DataFusion lacks.
//!
//! Start reading at [`scan`], the leaf of every plan that reads our tables.

pub mod aggregate;
pub(crate) mod boilerplate;
pub(crate) mod end_rows;
pub mod fill;
pub mod gapfill;
pub(crate) mod grouped;
pub(crate) mod held;
mod interp;
pub(crate) mod nearest;
pub(crate) mod once;
pub(crate) mod partners;
pub(crate) mod pieces;
pub(crate) mod pipe;
pub(crate) mod rank;
pub(crate) mod reading;
mod runs;
pub mod scan;
pub(crate) mod short;
pub(crate) mod time_bounds;
pub(crate) mod walk;
pub(crate) mod whole;
