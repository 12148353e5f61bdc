//! Workarounds for bugs in DataFusion's optimizer.
//!
//! Each names a query that DataFusion 55 gets wrong. After an upgrade, take a workaround out of [`super::rule_order`],
//! and delete it if the SQL cases and `make random` still pass.

pub(super) mod coarse_times;
pub(super) mod computed_keys;
pub(crate) mod duplicates;
pub(crate) mod dynamic_filters;
pub(crate) mod equal_literals;
pub(crate) mod false_constants;
pub(crate) mod false_orders;
pub(crate) mod fence;
pub(crate) mod filters;
pub(crate) mod in_lists;
pub(super) mod lost_keys;
pub(crate) mod lost_orders;
pub(crate) mod merge_joins;
pub(crate) mod merges;
pub(super) mod nested_loops;
pub(super) mod null_keys;
pub(crate) mod offsets;
pub(crate) mod per_row;
pub(crate) mod pinned_filters;
pub(crate) mod top_k;
pub(super) mod wider_sums;
