//! Rows in batches of no more than the query wants, over operators that give as many as they have.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::physical_plan::ExecutionPlan;
use futures::{Stream, StreamExt, TryStreamExt};

use super::pipe::piped;

/// The operator.
pub(crate) fn in_pieces(input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    piped("PiecesExec", input, |rows, context| cut(rows, context.session_config().batch_size()).boxed())
}

/// The same rows, at most `most` in a batch and none in no batch.
pub(super) fn cut(
    batches: impl Stream<Item = Result<RecordBatch>>,
    most: usize,
) -> impl Stream<Item = Result<RecordBatch>> {
    let pieces = move |batch: RecordBatch| {
        let rows = batch.num_rows();
        let piece = move |start| Ok(batch.slice(start, most.min(rows - start)));
        futures::stream::iter((0..rows).step_by(most.max(1)).map(piece))
    };
    batches.map_ok(pieces).try_flatten()
}
