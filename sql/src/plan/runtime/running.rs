//! A physical plan under way: it starts over when it needs a slot and finds none, or has rows too wide for its batches, as
//! long as nobody has seen a row of it.
//!
//! Start reading at [`Running::rows`]. Who may hold how much is said in [`crate::memory::admission`].

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::memory::LazyMemoryExec;
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use futures::{StreamExt, TryStreamExt};
use model::Result;
use model::scan::RowStream;

use crate::error::from_datafusion;
use crate::exec::end_rows::SharedReads;
use crate::exec::pieces::in_pieces;
use crate::memory::admission::{QueryPool, Slot};
use crate::memory::work::Scoped;
use crate::memory::{Memory, Spilling};

/// The plan, its rows, and what it may hold. Fields are dropped in this order.
pub(in crate::plan) struct Running {
    rows: SendableRecordBatchStream,
    spilling: Spilling,
    plan: Arc<dyn ExecutionPlan>,
    tasks: Arc<TaskContext>,
    pool: Arc<QueryPool>,
    slot: Arc<Slot>,
    memory: Memory,
}

impl Running {
    /// Begins to run a plan, where tasks can be spawned: operators have some of their own from the beginning.
    pub(in crate::plan) fn start(
        memory: &Memory,
        plan: Arc<dyn ExecutionPlan>,
        tasks: Arc<TaskContext>,
        slot: Arc<Slot>,
    ) -> Result<Self> {
        let pool = Arc::new(QueryPool::new(memory.admission(), &slot));
        let runtime = RuntimeEnv { memory_pool: Arc::clone(&pool) as _, ..memory.runtime().as_ref().clone() };
        let (session, mut config) = (tasks.session_id(), tasks.session_config().clone());
        config.set_extension(Arc::new(SharedReads::default()));
        let plan = match slot.batch_rows() {
            Some(rows) => {
                config = config.with_batch_size(rows);
                with_batches_of(plan, rows).map_err(from_datafusion)?
            }
            None => plan,
        };
        let own = TaskContext::new(
            None,
            session,
            config,
            HashMap::new(),
            HashMap::new(),
            HashMap::new(),
            HashMap::new(),
            Arc::new(runtime),
        );
        let spilling = memory.spilling(&plan);
        let rows = Scoped::begin(&pool, || execute_stream(Arc::clone(&plan), Arc::new(own)));
        let rows = rows.map_err(from_datafusion)?;
        Ok(Self { rows, spilling, plan, tasks, pool, slot, memory: memory.clone() })
    }

    /// The rows.
    pub(in crate::plan) fn rows(mut self) -> RowStream {
        let begun = async move {
            loop {
                let first = tokio::select! {
                    biased;
                    () = self.pool.stopped() => None,
                    first = self.rows.next() => first,
                };
                if self.pool.begin() {
                    let rest = futures::stream::unfold(self, |mut running| async move {
                        running.rows.next().await.map(|batch| (batch, running))
                    });
                    return Ok::<_, model::Error>(futures::stream::iter(first).chain(rest).map_err(from_datafusion));
                }
                self = self.again().await?;
            }
        };
        futures::stream::once(begun).try_flatten().boxed()
    }

    /// Gives back everything, waits for a slot if that is what it needs, and begins anew.
    async fn again(self) -> Result<Self> {
        let Self { rows, spilling, plan, tasks, pool, slot, memory } = self;
        let waits = pool.waits();
        drop((rows, spilling, pool));
        // What operators keep in the plan goes with the old one.
        let plan = reset_plan_states(plan).map_err(from_datafusion)?;
        if waits {
            memory.admission().wait(&slot).await;
        }
        Self::start(&memory, plan, tasks, slot)
    }
}

/// The plan with batches of so many rows also where operators were told when it was made, or give as many as there are.
fn with_batches_of(plan: Arc<dyn ExecutionPlan>, rows: usize) -> datafusion::common::Result<Arc<dyn ExecutionPlan>> {
    plan.transform_up(|node| {
        if let Some(filter) = node.downcast_ref::<FilterExec>() {
            return Ok(Transformed::yes(Arc::new(filter.with_batch_size(rows)?) as _));
        }
        if node.is::<LazyMemoryExec>() || node.is::<UnnestExec>() {
            return Ok(Transformed::yes(in_pieces(node)));
        }
        Ok(Transformed::no(node))
    })
    .data()
}
