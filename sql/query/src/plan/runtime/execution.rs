//! Executes a physical plan. Until the first row is returned, execution restarts if the query needs an admission slot
//! and none is free, or if its rows are too wide for its batch size.
//!
//! The memory limits are described in [`sql_context::memory::admission`].
//!
//! Start reading at [`QueryExecution::into_stream`].

use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use futures::{StreamExt, TryStreamExt};
use model::Result;
use model::scan::RowStream;

use super::batch_size::{apply_batch_size, find_smaller_batch, pin_input_batches};
use crate::exec::shared_rows::SharedReads;
use crate::plan::workarounds::dynamic_filters::connect_filters;
use sql_context::error::from_datafusion;
use sql_context::memory::admission::{QueryPool, QuerySlot};
use sql_context::memory::query_context::ScopedStream;
use sql_context::memory::{SpillGuard, SqlMemory};

/// The longest time that a restart waits for the tasks of the previous run to end.
const TASKS_END_TIMEOUT: Duration = Duration::from_secs(1);

/// A plan that is being executed, with its output stream and its memory pool. The fields are dropped in declaration
/// order.
pub(in crate::plan) struct QueryExecution {
    rows: SendableRecordBatchStream,
    spill_guard: SpillGuard,
    plan: Arc<dyn ExecutionPlan>,
    tasks: Arc<TaskContext>,
    pool: Arc<QueryPool>,
    slot: Arc<QuerySlot>,
    memory: SqlMemory,
}

impl QueryExecution {
    /// Starts executing a plan. Must be called inside a Tokio runtime, because some operators spawn tasks immediately.
    pub(in crate::plan) fn start(
        memory: &SqlMemory,
        plan: Arc<dyn ExecutionPlan>,
        tasks: Arc<TaskContext>,
        slot: Arc<QuerySlot>,
    ) -> Result<Self> {
        let pool = Arc::new(QueryPool::new(memory.admission(), &slot));
        let runtime = RuntimeEnv { memory_pool: Arc::clone(&pool) as _, ..memory.runtime().as_ref().clone() };

        let session = tasks.session_id();
        let mut config = tasks.session_config().clone();
        config.set_extension(Arc::new(SharedReads::default()));
        let plan = match slot.batch_rows() {
            Some(rows) => {
                config = config.with_batch_size(rows);
                apply_batch_size(plan, rows).map_err(from_datafusion)?
            }
            None => plan,
        };

        let query_tasks = super::query_state::task_context(session, config, Arc::new(runtime));
        let spill_guard = memory.track_spills(&plan);
        let rows = ScopedStream::start(&pool, || execute_stream(Arc::clone(&plan), query_tasks));
        let rows = rows.map_err(from_datafusion)?;
        Ok(Self { rows, spill_guard, plan, tasks, pool, slot, memory: memory.clone() })
    }

    /// Returns the stream of result rows. The query may restart as long as it has returned no batch. It does so if it
    /// must queue for an admission slot, or if it needs smaller batches.
    pub(in crate::plan) fn into_stream(mut self) -> RowStream {
        let start_rows = async move {
            loop {
                let first = tokio::select! {
                    biased;
                    () = self.pool.wait_for_restart() => None,
                    first = self.rows.next() => first,
                };
                if let Some(first) = &first {
                    self.fit_spilled_groups(first)?;
                }
                self.pool.restart_for_test("output", self.tasks.session_config().batch_size());
                if self.pool.begin_output() {
                    let rest = futures::stream::unfold(self, |mut running| async move {
                        running.rows.next().await.map(|batch| (batch, running))
                    });
                    return Ok::<_, model::Error>(futures::stream::iter(first).chain(rest).map_err(from_datafusion));
                }
                self = self.restart().await?;
            }
        };
        futures::stream::once(start_rows).try_flatten().boxed()
    }

    /// Requests a restart with smaller batches if spilled groups are too large to be merged. `first` is the query's
    /// first result.
    fn fit_spilled_groups(&mut self, first: &datafusion::common::Result<RecordBatch>) -> Result<()> {
        let rows = self.slot.batch_rows().unwrap_or_else(|| self.tasks.session_config().batch_size());
        if self.spill_guard.may_have_spilled()
            && let Some(groups) =
                find_smaller_batch(&self.plan, first.as_ref().map(drop), rows, self.memory.admission().quota())
            && self.pool.request_restart(groups)
        {
            self.plan = pin_input_batches(Arc::clone(&self.plan), rows).map_err(from_datafusion)?;
        }
        Ok(())
    }

    /// Releases all resources, waits for an admission slot if the query needs one, and restarts execution.
    async fn restart(self) -> Result<Self> {
        let Self { rows, spill_guard: spilling, plan, tasks, pool, slot, memory } = self;
        let waits = pool.needs_slot();
        let tasks_end = pool.until_tasks_end();
        drop((rows, spilling, pool));

        // Discarding the operators' state aborts their tasks. One that is running may still store the value of a
        // subquery, which all copies of the plan share, so the state is discarded again afterwards.
        let plan = reset_plan_states(plan).map_err(from_datafusion)?;
        tokio::time::timeout(TASKS_END_TIMEOUT, tasks_end).await.ok();
        // The state includes the filters that joins pass to scans.
        let plan = reset_plan_states(plan)
            .and_then(|plan| connect_filters(plan, tasks.session_config().options()))
            .map_err(from_datafusion)?;
        if waits {
            memory.admission().acquire_slot(&slot).await;
        }
        Self::start(&memory, plan, tasks, slot)
    }
}
