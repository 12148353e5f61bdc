//! Planning of large queries: on threads that serve no client, and no longer than somebody waits for it.
//!
//! A thread cannot be stopped, so what plans asks [`go_on`] between its steps. Start reading at [`Aside::run`].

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

use crate::error::to_datafusion;
use syntax::stack::with_room;

/// Large queries that are planned at the same time. Their threads are those that read for queries, too: some must be left.
const PLACES: usize = 32;

thread_local! {
    /// Dies with whoever waits for what this thread plans.
    static WAITING: RefCell<Option<Weak<()>>> = const { RefCell::new(None) };
}

/// Whether somebody still waits for what this thread plans.
///
/// # Errors
///
/// 57014 if nobody does.
pub(crate) fn go_on() -> DataFusionResult<()> {
    let alone = WAITING.with_borrow(|waiting| waiting.as_ref().is_some_and(|waiting| waiting.strong_count() == 0));
    if alone { Err(to_datafusion(error!(QueryCanceled, "nobody waits for this plan"))) } else { Ok(()) }
}

/// Where large queries are planned.
#[derive(Clone, Debug)]
pub(in crate::plan) struct Aside {
    places: Arc<Semaphore>,
    threads: Option<Handle>,
}

impl Aside {
    /// `threads` has them; None: the caller's runtime.
    pub(in crate::plan) fn new(threads: Option<Handle>) -> Self {
        Self { places: Arc::new(Semaphore::new(PLACES)), threads }
    }

    /// Runs `work` on a thread of its own, with room for deep trees, when there is a place for it. May be dropped at any time:
    /// the work then ends at the next step that asks, and gives its place back.
    pub(in crate::plan) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let waiting = Arc::new(());
        let place = Arc::clone(&self.places).acquire_owned().await.map_err(Error::internal)?;
        let watched = Arc::downgrade(&waiting);
        let threads = self.threads.clone().unwrap_or_else(Handle::current);
        let done = threads.spawn_blocking(move || {
            let _place = place;
            let _watch = Watch::begin(watched);
            with_room(work)
        });
        let done = done.await;
        drop(waiting);
        match done {
            Ok(done) => done,
            Err(failure) if failure.is_panic() => std::panic::resume_unwind(failure.into_panic()),
            Err(failure) => Err(Error::internal(failure)),
        }
    }
}

/// While it lives, this thread plans for somebody.
struct Watch;

impl Watch {
    fn begin(waiting: Weak<()>) -> Self {
        WAITING.set(Some(waiting));
        Self
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        WAITING.set(None);
    }
}

/// A rule that is not applied any more once nobody waits for the plan.
#[derive(Debug)]
pub(in crate::plan) struct Heeding<R: ?Sized>(pub(in crate::plan) Arc<R>);

impl OptimizerRule for Heeding<dyn OptimizerRule + Send + Sync> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> DataFusionResult<Transformed<LogicalPlan>> {
        go_on()?;
        self.0.rewrite(plan, config)
    }
}

impl PhysicalOptimizerRule for Heeding<dyn PhysicalOptimizerRule + Send + Sync> {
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
        go_on()?;
        self.0.optimize(plan, options)
    }

    fn optimize_with_context(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        context: &dyn PhysicalOptimizerContext,
    ) -> DataFusionResult<Arc<dyn ExecutionPlan>> {
        go_on()?;
        self.0.optimize_with_context(plan, context)
    }
}
