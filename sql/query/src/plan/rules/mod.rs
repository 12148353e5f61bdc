//! Rules that make plans faster. [`super::rule_order`] says when each runs.

pub(super) mod coalesce;
pub(super) mod distinct;
pub(super) mod memoize;
pub mod pushdown;
pub(super) mod range_joins;
pub(super) mod ranked_joins;
pub(super) mod run_aggregates;
pub(super) mod spills;
pub(super) mod streaming_windows;
pub(super) mod widening_casts;
