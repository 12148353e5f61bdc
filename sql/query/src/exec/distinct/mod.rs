//! Aggregates with DISTINCT, which spill, read their input once, and leave the other aggregates as they are.
//!
//! | Step, from the input up | What it does with the argument of such a call |
//! |---|---|
//! | The partial aggregation | Collects a set for each group ([`sets`]), and passes the sets on when memory is short. |
//! | [`ValueRowsExec`] | Gives each value a row, so that the exchange above has batches of the usual size. |
//! | [`DistinctStatesExec`] | Removes the remaining duplicates, and computes the states of the call without DISTINCT. |
//! | The final aggregation | Merges these states like all others. |
//!
//! `plan::rules::distinct` builds this plan.

pub(crate) mod sets;
mod states;
mod value_rows;

pub(crate) use states::DistinctStatesExec;
pub(crate) use value_rows::ValueRowsExec;
