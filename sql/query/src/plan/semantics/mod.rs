//! Plans the SQL constructs that DataFusion's planner rejects or gives another meaning than PostgreSQL does.

pub(crate) mod frame_exclusion;
pub(crate) mod frame_offsets;
pub(crate) mod guards;
pub(crate) mod lateral;
pub(crate) mod nested;
pub(crate) mod outer_aggregates;
pub(crate) mod sequence_calls;
