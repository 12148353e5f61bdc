//! Plans large queries on threads that serve no client, and cancels the planning when the caller stops waiting.
//!
//! A thread cannot be interrupted, so planning code calls [`check_planning_cancelled`] between its steps.
//!
//! Start reading at [`PlannerPool::run`].

use std::cell::RefCell;
use std::sync::{Arc, Weak};

use datafusion::common::Result as DataFusionResult;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::optimizer::ApplyOrder;
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::{PhysicalOptimizerContext, PhysicalOptimizerRule};
use datafusion::physical_plan::ExecutionPlan;
use model::{Error, Result, error};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use sql_context::error::to_datafusion;
use syntax::stack::with_large_stack;

/// The maximum number of large queries that are planned at the same time. They use the same blocking threads as scans,
/// so some threads must remain free.
const CONCURRENT_PLANS_MAX: usize = 32;

thread_local! {
    /// A weak reference that expires when the caller stops waiting for the plan that this thread is building.
    static WAITING: RefCell<Option<Weak<()>>> = const { RefCell::new(None) };
}

/// Checks that the caller is still waiting for the plan that this thread is building.
///
/// # Errors
///
/// 57014 if the caller has stopped waiting.
pub(crate) fn check_planning_cancelled() -> DataFusionResult<()> {
    let alone = WAITING.with_borrow(|waiting| waiting.as_ref().is_some_and(|waiting| waiting.strong_count() == 0));
    if alone {
        Err(to_datafusion(error!(QueryCanceled, "query planning was canceled because the client is no longer waiting")))
    } else {
        Ok(())
    }
}

/// The pool of threads on which large queries are planned.
#[derive(Clone, Debug)]
pub(in crate::plan) struct PlannerPool {
    permits: Arc<Semaphore>,
    threads: Option<Handle>,
}

impl PlannerPool {
    /// Creates a pool that uses the blocking threads of `threads`, or those of the caller's runtime if it is `None`.
    pub(in crate::plan) fn new(threads: Option<Handle>) -> Self {
        Self { permits: Arc::new(Semaphore::new(CONCURRENT_PLANS_MAX)), threads }
    }

    /// Waits for a free slot, then runs `work` on its own thread, with a stack that is large enough for deep trees.
    ///
    /// The future may be dropped at any time. The work then ends at its next cancellation check and releases its slot.
    pub(in crate::plan) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let waiting = Arc::new(());
        let place = Arc::clone(&self.permits).acquire_owned().await.map_err(Error::internal)?;
        let watched = Arc::downgrade(&waiting);
        let threads = self.threads.clone().unwrap_or_else(Handle::current);
        let task = threads.spawn_blocking(move || {
            let _place = place;
            let _watch = CancellationScope::enter(watched);
            with_large_stack(work)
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

/// A guard that associates the current thread with a waiting caller, for cancellation checks.
struct CancellationScope;

impl CancellationScope {
    fn enter(waiting: Weak<()>) -> Self {
        WAITING.set(Some(waiting));
        Self
    }
}

impl Drop for CancellationScope {
    fn drop(&mut self) {
        WAITING.set(None);
    }
}

/// A wrapper for an optimizer rule that fails instead of applying the rule once planning has been cancelled.
#[derive(Debug)]
pub(in crate::plan) struct CancellableRule<R: ?Sized>(pub(in crate::plan) Arc<R>);

impl OptimizerRule for CancellableRule<dyn OptimizerRule + Send + Sync> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> DataFusionResult<Transformed<LogicalPlan>> {
        check_planning_cancelled()?;
        self.0.rewrite(plan, config)
    }
}

impl PhysicalOptimizerRule for CancellableRule<dyn PhysicalOptimizerRule + Send + Sync> {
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
        check_planning_cancelled()?;
        self.0.optimize(plan, options)
    }

    fn optimize_with_context(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        context: &dyn PhysicalOptimizerContext,
    ) -> DataFusionResult<Arc<dyn ExecutionPlan>> {
        check_planning_cancelled()?;
        self.0.optimize_with_context(plan, context)
    }
}
