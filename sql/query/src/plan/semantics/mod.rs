//! Plans the SQL constructs that DataFusion's planner rejects or gives another meaning than PostgreSQL does.

mod closed_exprs;
pub(crate) mod frame_exclusion;
pub(crate) mod frame_offsets;
pub(crate) mod guards;
pub(crate) mod lateral;
mod local_frames;
pub(crate) mod nested;
pub(crate) mod null_rows;
pub(crate) mod outer_aggregates;
pub(crate) mod pinned_zone;
pub(super) mod range_frames;
pub(crate) mod sequence_calls;
pub(crate) mod shared_operands;
pub(super) mod stored_totals;
