//! Plans large queries on threads that serve no client, and cancels the planning when the caller stops waiting.
//!
//! A thread cannot be interrupted, so all planning runs under a [`Budget`], which its walks and rules spend.
//!
//! Start reading at [`PlannerPool::run`].

use std::sync::Arc;

use datafusion::common::Result as DataFusionResult;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::optimizer::ApplyOrder;
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::{PhysicalOptimizerContext, PhysicalOptimizerRule};
use datafusion::physical_plan::ExecutionPlan;
use model::{Error, Result};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use syntax::budget::{Budget, spend};
use syntax::stack::with_large_stack;

/// The maximum number of large queries that are planned at the same time. They use the same blocking threads as scans,
/// so some threads must remain free. Each also reserves a large stack, which counts against `ulimit -d`.
const CONCURRENT_PLANS_MAX: usize = 8;

/// The nodes that planning may visit on a thread that serves clients. That takes a few milliseconds.
const INLINE_NODES_MAX: u64 = 100_000;
/// The memory that planning may take on such a thread.
const INLINE_BYTES_MAX: usize = 4 << 20;
/// The nodes that planning may visit on the pool.
const POOL_NODES_MAX: u64 = 500_000_000;
/// Planning on the pool may take as much memory as all queries together, but at least this much.
const POOL_BYTES_MIN: usize = 128 << 20;
/// It may never take more than this, because one copy of a tree cannot be interrupted.
const POOL_BYTES_MAX: usize = 1 << 30;
/// The nodes that count for applying an optimizer rule once, because DataFusion's own walks are not charged.
const RULE_NODES: u64 = 8;

/// Returns the budget for planning on a thread that serves clients. Work that exceeds it starts again on the pool.
pub(in crate::plan) fn inline_budget() -> Budget {
    Budget::new(INLINE_NODES_MAX, INLINE_BYTES_MAX)
}

/// The pool of threads on which large queries are planned.
#[derive(Clone, Debug)]
pub(in crate::plan) struct PlannerPool {
    permits: Arc<Semaphore>,
    threads: Option<Handle>,
    plan_bytes_max: usize,
}

impl PlannerPool {
    /// Creates a pool that uses the blocking threads of `threads`, or those of the caller's runtime if it is `None`.
    /// `memory_bytes` is the memory of all queries.
    pub(in crate::plan) fn new(threads: Option<Handle>, memory_bytes: usize) -> Self {
        let permits = Arc::new(Semaphore::new(CONCURRENT_PLANS_MAX));
        Self { permits, threads, plan_bytes_max: memory_bytes.clamp(POOL_BYTES_MIN, POOL_BYTES_MAX) }
    }

    /// Runs a step of planning as [`Self::run`] does. Fails with 54001 if it takes too many nodes or too much memory.
    pub(in crate::plan) async fn plan<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.run(Budget::new(POOL_NODES_MAX, self.plan_bytes_max), work).await
    }

    /// Waits for a free slot, then runs `work` on its own thread, with a stack that is large enough for deep trees.
    ///
    /// The future may be dropped at any time. The work then ends at its next node, and releases its slot.
    pub(in crate::plan) async fn run<T: Send + 'static>(
        &self,
        budget: Budget,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let waiting = Arc::new(());
        let place = Arc::clone(&self.permits).acquire_owned().await.map_err(Error::internal)?;
        let mut budget = budget.while_alive(Arc::downgrade(&waiting));
        let threads = self.threads.clone().unwrap_or_else(Handle::current);
        let task = threads.spawn_blocking(move || {
            let _place = place;
            with_large_stack(|| budget.run(work))?
        });
        let joined = task.await;
        drop(waiting);
        match joined {
            Ok(result) => result,
            Err(failure) if failure.is_panic() => std::panic::resume_unwind(failure.into_panic()),
            Err(failure) => Err(Error::internal(failure)),
        }
    }
}

/// A wrapper that charges each application of an optimizer rule to the statement's budget.
#[derive(Debug)]
pub(in crate::plan) struct BudgetedRule<R: ?Sized>(pub(in crate::plan) Arc<R>);

impl OptimizerRule for BudgetedRule<dyn OptimizerRule + Send + Sync> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> DataFusionResult<Transformed<LogicalPlan>> {
        spend(RULE_NODES);
        self.0.rewrite(plan, config)
    }
}

impl PhysicalOptimizerRule for BudgetedRule<dyn PhysicalOptimizerRule + Send + Sync> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        options: &ConfigOptions,
    ) -> DataFusionResult<Arc<dyn ExecutionPlan>> {
        spend(RULE_NODES);
        self.0.optimize(plan, options)
    }

    fn optimize_with_context(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        context: &dyn PhysicalOptimizerContext,
    ) -> DataFusionResult<Arc<dyn ExecutionPlan>> {
        spend(RULE_NODES);
        self.0.optimize_with_context(plan, context)
    }
}
