//! Splits the output of operators that emit arbitrarily large batches into batches of the session's batch size.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::physical_plan::ExecutionPlan;
use futures::{Stream, StreamExt, TryStreamExt};

use super::pipe::wrap_in_pipe;

/// Wraps `input` in an operator that limits its batches to the session's batch size.
pub(crate) fn limit_batch_size(input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    wrap_in_pipe("PiecesExec", input, |rows, context| {
        split_batches(rows, context.session_config().batch_size()).boxed()
    })
}

/// Wraps `input` in an operator that returns each row as a batch of its own.
pub(crate) fn split_into_rows(input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    wrap_in_pipe("SingleRowsExec", input, |rows, _| split_batches(rows, 1).boxed())
}

/// Splits `batches` so that each has at most `rows_max` rows. Empty batches are dropped.
pub(super) fn split_batches(
    batches: impl Stream<Item = Result<RecordBatch>>,
    rows_max: usize,
) -> impl Stream<Item = Result<RecordBatch>> {
    let pieces = move |batch: RecordBatch| {
        let rows = batch.num_rows();
        let piece = move |start| Ok(batch.slice(start, rows_max.min(rows - start)));
        futures::stream::iter((0..rows).step_by(rows_max.max(1)).map(piece))
    };
    batches.map_ok(pieces).try_flatten()
}
