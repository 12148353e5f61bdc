//! Physical operators that DataFusion lacks.
//!
//! Start reading at [`scan`], the leaf of every plan that reads our tables.

pub mod aggregate;
pub(crate) mod asof_join;
pub(crate) mod barrier;
pub(crate) mod boilerplate;
pub(crate) mod checkpoints;
pub(crate) mod derived_groups;
pub(crate) mod distinct;
pub(crate) mod encoding;
pub(crate) mod end_rows;
pub mod fill;
pub(crate) mod fused;
pub mod gapfill;
pub(crate) mod group_sort;
pub(crate) mod grouping_sets;
pub(crate) mod guarded_subquery;
mod interp;
mod interpolation;
pub(crate) mod join_filter;
mod key_runs;
pub(crate) mod key_sets;
mod late_conditions;
pub(crate) mod local_aggregate;
pub(crate) mod memoized;
pub(crate) mod ordered_union;
pub(crate) mod ordinals;
pub(crate) mod partition_window;
pub(crate) mod pass_through;
pub(crate) mod pipe;
pub(crate) mod range_join;
pub(crate) mod rank;
pub(crate) mod rebatch;
pub(crate) mod recursive_distinct;
pub(crate) mod run_aggregate;
pub mod scan;
pub(crate) mod shared_rows;
pub(crate) mod snapshot_plane;
pub(crate) mod streaming_window;
pub(crate) mod time_bounds;
pub(crate) mod top_rows;
pub(crate) mod vgroup_read;
pub(crate) mod work_table;
