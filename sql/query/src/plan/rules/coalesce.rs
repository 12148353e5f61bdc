//! Coalesces small batches. Passing a small batch to another task costs more than producing it, and a recursive query
//! or a cross join produces one for each step.
//!
//! Start reading at [`coalesce_rows`].

use std::sync::Arc;

use datafusion::arrow::compute::concat_batches;
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::common::tree_node::Transformed;
use datafusion::error::DataFusionError;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::CrossJoinExec;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use model::Error;
use model::scan::{RowStream, cell_bytes};

use crate::exec::pipe::wrap_in_pipe;

/// The row count up to which batches are coalesced. A batch of this size is never combined with another.
const ROWS_MAX: usize = 4096;
/// The size in bytes up to which batches are coalesced.
const BYTES_MAX: usize = 64 << 10;

type Batches<E> = BoxStream<'static, Result<RecordBatch, E>>;

/// The state of a stream that coalesces small batches.
struct BatchCoalescer<E> {
    rows: Batches<E>,
    rows_max: usize,
    /// The number of rows returned so far.
    emitted_rows: usize,
    /// An item that was read from the input but not included in the last output batch.
    pending: Option<Result<RecordBatch, E>>,
}

/// Combines the small batches of a stream. It takes only batches that are already available, so it adds no latency.
///
/// Output batches start small and grow: the target size is at most the number of rows returned so far. This helps a
/// reader that needs only the first few rows of a very large result.
pub(in crate::plan) fn coalesce_rows(rows: RowStream) -> RowStream {
    coalesce_batches(rows, ROWS_MAX, |fault| Error::internal(fault.to_string()))
}

fn coalesce_batches<E: Send + 'static>(rows: Batches<E>, rows_max: usize, failed: fn(ArrowError) -> E) -> Batches<E> {
    let coalescer = BatchCoalescer { rows: rows.fuse().boxed(), rows_max, emitted_rows: 0, pending: None };
    futures::stream::unfold(coalescer, move |mut from| async move {
        let first = match from.pending.take() {
            Some(behind) => behind,
            None => from.rows.next().await?,
        };
        let batch = match first {
            Ok(first) => from.append_ready(first).map_err(failed),
            Err(error) => Err(error),
        };
        from.emitted_rows += batch.as_ref().map_or(0, RecordBatch::num_rows);
        Some((batch, from))
    })
    .boxed()
}

impl<E> BatchCoalescer<E> {
    fn append_ready(&mut self, first: RecordBatch) -> Result<RecordBatch, ArrowError> {
        let target_rows = self.emitted_rows.min(self.rows_max);
        let mut rows = first.num_rows();
        if rows >= target_rows {
            return Ok(first);
        }
        let mut bytes = cell_bytes(&first);
        let mut parts = vec![first];
        while rows < target_rows && bytes < BYTES_MAX {
            match self.rows.next().now_or_never() {
                Some(Some(Ok(next))) if next.num_rows() < self.rows_max => {
                    rows += next.num_rows();
                    bytes += cell_bytes(&next);
                    parts.push(next);
                }
                Some(behind) => {
                    self.pending = behind;
                    break;
                }
                None => break,
            }
        }
        match parts.as_slice() {
            [only] => Ok(only.clone()),
            _ => concat_batches(&parts[0].schema(), &parts),
        }
    }
}

/// The name of the operator that [`gather_batches`] adds.
pub(in crate::plan) const GATHER_NAME: &str = "GatherExec";

/// Wraps `input` in an operator that combines its small batches.
pub(in crate::plan) fn gather_batches(input: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
    wrap_in_pipe(GATHER_NAME, input, |rows, context| {
        // Respect the batch size, which is small for queries with wide rows.
        coalesce_batches(rows.boxed(), context.session_config().batch_size().min(ROWS_MAX), DataFusionError::from)
    })
}

/// The rule that combines the many small output batches of a cross join into larger ones, because each batch that is
/// passed to another thread has a synchronization cost.
pub(crate) fn gather_cross_join(
    node: Arc<dyn ExecutionPlan>,
) -> Result<Transformed<Arc<dyn ExecutionPlan>>, DataFusionError> {
    if !node.is::<CrossJoinExec>() {
        return Ok(Transformed::no(node));
    }
    Ok(Transformed::yes(gather_batches(node)))
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{Array, Int64Array};

    use super::*;

    fn single_row_batch(n: i64) -> RecordBatch {
        RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from(vec![n])) as Arc<dyn Array>)]).expect("a batch")
    }

    #[tokio::test]
    async fn ready_batches_grow_and_error_comes_last() {
        let error = || Err(Error::internal("the end".to_owned()));
        let rows = futures::stream::iter((0..100).map(|n| Ok(single_row_batch(n))).chain([error()]));
        let batches: Vec<_> = coalesce_rows(rows.boxed()).collect().await;
        let lengths: Vec<usize> = batches.iter().map(|batch| batch.as_ref().map_or(0, RecordBatch::num_rows)).collect();
        assert_eq!(lengths, [1, 1, 2, 4, 8, 16, 32, 36, 0]);
    }

    #[tokio::test]
    async fn cross_join_output_is_coalesced() {
        let context = datafusion::prelude::SessionContext::new();
        let query = context.sql("SELECT * FROM range(1000) a, range(4) b").await.expect("a query");
        let plan = query.create_physical_plan().await.expect("a plan");
        let plan = gather_cross_join(plan).expect("a plan").data;
        let batches = datafusion::physical_plan::collect(plan, context.task_ctx()).await.expect("rows");
        assert_eq!(batches.iter().map(RecordBatch::num_rows).sum::<usize>(), 4000);
        assert!(batches.len() < 30, "{}", batches.len());
    }

    #[tokio::test]
    async fn coalescing_does_not_wait_for_input() {
        let rows = futures::stream::iter([Ok(single_row_batch(1)), Ok(single_row_batch(2)), Ok(single_row_batch(3))])
            .chain(futures::stream::pending());
        let mut batches = coalesce_rows(rows.boxed());
        let mut seen = 0;
        while seen < 3 {
            seen += batches.next().await.expect("rows").expect("no error").num_rows();
        }
    }
}
