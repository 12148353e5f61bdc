//! Gives the code that runs inside a query access to the query's memory pool, cancellation state and batch size.
//!
//! DataFusion passes none of this to functions, so it is kept in a task-local variable. [`ScopedStream`] sets it for a
//! query's stream, and [`ContextPropagator`] for the tasks that operators spawn. Start reading at [`reserve_batch`].

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::runtime::{JoinSetTracer, set_join_set_tracer};
use datafusion::common::{Result, resources_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use datafusion::execution::{RecordBatchStream, SendableRecordBatchStream};
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use model::error;

use super::admission::QueryPool;
use crate::error::to_datafusion;

/// The batch size in bytes above which a query restarts with fewer rows per batch.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// The target size of a batch, in bytes, when a query restarts because its batches were too large.
const BATCH_BYTES: usize = 4 << 20;
/// The maximum size of a constant that is computed during planning. Each row of a batch may hold a copy of it.
pub const CONSTANT_BYTES_MAX: usize = 4 << 10;

tokio::task_local! {
    static QUERY: Arc<QueryPool>;
    static PLANNING: Arc<dyn MemoryPool>;
}

/// Runs a step of planning that evaluates functions for many rows, such as a condition on tags. Their results count
/// towards `pool`, and need not be as small as constants.
pub async fn with_planning_pool<T>(pool: &Arc<dyn MemoryPool>, work: impl Future<Output = T>) -> T {
    PLANNING.scope(Arc::clone(pool), work).await
}

/// Lets a long-running SQL function stop early once its query has finished or been cancelled. Call it periodically.
///
/// # Errors
///
/// `QueryCanceled` (57014) if the query has ended.
pub fn check_cancelled() -> Result<()> {
    // The planner calls functions too, to fold constants.
    syntax::budget::spend(1);
    match QUERY.try_with(|query| query.is_ended()) {
        Ok(true) => {
            Err(to_datafusion(error!(QueryCanceled, "query execution was stopped because its statement has ended")))
        }
        _ => Ok(()),
    }
}

/// Reserves `bytes` that are about to be allocated for `rows` rows, until the returned reservation is dropped. If the
/// batch is too large and the query can still restart, it restarts with fewer rows per batch instead.
///
/// # Errors
///
/// 53200 if there is not enough memory, or if the query restarts.
pub fn reserve_batch(who: &str, bytes: usize, rows: usize) -> Result<Option<MemoryReservation>> {
    check_cancelled()?;
    let reserve = |pool: &Arc<dyn MemoryPool>| {
        let room = MemoryConsumer::new(who).register(pool);
        room.try_grow(bytes).map(|()| Some(room))
    };
    let reserved =
        QUERY.try_with(|query| query.fit_batches(bytes, rows).and_then(|()| reserve(&(Arc::clone(query) as _))));
    match reserved.or_else(|_| PLANNING.try_with(reserve)) {
        Ok(reserved) => reserved,
        Err(_) if bytes > CONSTANT_BYTES_MAX => {
            resources_err!("{who} would allocate {bytes} bytes, too much for a constant computed during planning")
        }
        Err(_) => Ok(None),
    }
}

/// Checks the width of scanned rows. If a full batch of them would be too large, restarts the query with smaller
/// batches if possible.
///
/// # Errors
///
/// 53200 if the query restarts.
pub fn check_row_width(bytes: usize, rows: usize, batch_rows: usize) -> Result<()> {
    let whole = bytes.checked_div(rows).unwrap_or(0).saturating_mul(batch_rows);
    QUERY.try_with(|query| query.fit_batches(whole, batch_rows)).unwrap_or(Ok(()))
}

/// Lets a test restart the running query when a scan has read its first batch.
pub fn restart_for_test(batch_rows: usize) {
    let _ = QUERY.try_with(|query| query.restart_for_test("input", batch_rows));
}

impl QueryPool {
    /// Restarts the query with fewer rows per batch if `rows` rows, taking `bytes` bytes, are too large for one batch.
    fn fit_batches(&self, bytes: usize, rows: usize) -> Result<()> {
        let bytes_max = BATCH_BYTES_MAX.min(self.quota() / 2);
        // An operator that ignored the reduced batch size would ignore it again after another restart.
        let rows_max = self.batch_rows().unwrap_or(usize::MAX);
        if rows <= 1 || bytes <= bytes_max || rows > rows_max {
            return Ok(());
        }
        let fewer = (rows as u128 * BATCH_BYTES.min(bytes_max / 2) as u128 / bytes as u128).max(1) as usize;
        if self.request_restart(fewer) {
            resources_err!("the query is restarting with smaller batches")
        } else {
            Ok(())
        }
    }
}

/// A stream that sets the task-local query context whenever it is polled.
pub struct ScopedStream {
    pub(crate) query: Arc<QueryPool>,
    pub(crate) rows: SendableRecordBatchStream,
}

impl ScopedStream {
    /// Calls `begin` to start a query, and wraps the resulting stream. The task-local memory pool is already set to
    /// `query` during that call, because operators may spawn tasks as soon as they start.
    pub fn start(
        query: &Arc<QueryPool>,
        begin: impl FnOnce() -> Result<SendableRecordBatchStream>,
    ) -> Result<SendableRecordBatchStream> {
        let rows = QUERY.sync_scope(Arc::clone(query), begin)?;
        Ok(Box::pin(Self { query: Arc::clone(query), rows }))
    }
}

impl Stream for ScopedStream {
    type Item = Result<RecordBatch>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let query = Arc::clone(&self.query);
        QUERY.sync_scope(query, || self.rows.as_mut().poll_next(context))
    }
}

impl RecordBatchStream for ScopedStream {
    fn schema(&self) -> SchemaRef {
        self.rows.schema()
    }
}

/// Propagates the query context to the tasks that a query's operators spawn.
struct ContextPropagator;

impl JoinSetTracer for ContextPropagator {
    fn trace_future(&self, work: BoxFuture<'static, Box<dyn Any + Send>>) -> BoxFuture<'static, Box<dyn Any + Send>> {
        match QUERY.try_with(Arc::clone) {
            Ok(query) => {
                let is_running = query.tasks.subscribe();
                QUERY.scope(query, work.inspect(move |_| drop(is_running))).boxed()
            }
            Err(_) => work,
        }
    }

    fn trace_block(
        &self,
        work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
    ) -> Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> {
        match QUERY.try_with(Arc::clone) {
            Ok(query) => Box::new(move || QUERY.sync_scope(query, work)),
            Err(_) => work,
        }
    }
}

/// Installs the process-wide hook that propagates each query's context to its tasks.
pub(crate) fn install_propagator() {
    // This fails harmlessly if another planner in the process has already installed the hook.
    let _: std::result::Result<(), _> = set_join_set_tracer(&ContextPropagator);
}

#[cfg(test)]
mod tests {
    use super::super::admission::{Admission, QuerySlot};
    use super::*;

    #[test]
    fn running_work_observes_cancellation() {
        let slot = Arc::new(QuerySlot::default());
        let query = Arc::new(QueryPool::new(&Admission::new(1 << 30), &slot));
        QUERY.sync_scope(query, || {
            check_cancelled().expect("somebody waits");
            slot.mark_ended();
            check_cancelled().expect_err("nobody does");
            reserve_batch("repeat", 10, 1).expect_err("nothing is begun any more");
        });
        check_cancelled().expect("what is done for no query goes on");
    }

    #[test]
    fn wide_rows_restart_query_with_smaller_batches() {
        let admission = Admission::new(1 << 30);
        let slot = Arc::new(QuerySlot::default());
        let query = || Arc::new(QueryPool::new(&admission, &slot));
        let first = query();
        QUERY.sync_scope(Arc::clone(&first), || reserve_batch("repeat", 1 << 30, 8192).expect_err("it starts over"));
        assert!(!first.begin_output());
        assert_eq!(slot.batch_rows(), Some(32));
        let second = query();
        QUERY.sync_scope(Arc::clone(&second), || {
            reserve_batch("repeat", 17 << 20, 8192).expect("who gives more rows than it was told to would do so again");
        });
        assert!(second.begin_output());
    }
}
