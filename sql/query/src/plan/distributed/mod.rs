//! Runs large queries on the dnodes that lead their vgroups.
//!
//! The dnode that receives a query is its *coordinator*. It divides the finished physical plan into *stages*
//! ([`placement`]), each of which runs as one *task* on each of its dnodes. `datafusion-distributed` sends the tasks
//! and carries the rows between them ([`exchange`], [`channel`]). A dnode's [`Worker`] runs a query's tasks for as long
//! as the coordinator holds a [`lease`] there.
//!
//! Placement never decides correctness. A task reads through `DataPlane::scan`, wherever the leader is by then. A query
//! whose stages fail before its first row runs again without them.
//!
//! Start reading at [`Planner::start_stages`].

mod channel;
mod codec;
mod exchange;
mod execution;
mod groups;
mod lease;
mod placement;
mod size;
mod task;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::common::ScalarValue;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::ExecutionPlan;
use model::Result;

pub(super) use exchange::{CoordinatorExec, StageExec};
pub(super) use execution::{StageReports, StagedRun};
pub(super) use task::TaskReport;
pub use worker::{HttpRequest, HttpResponse, Peers, Worker};

use super::rules::spills::{Strategy, has_hash_join};
use super::runtime::batch_size::{apply_batch_size, pin_input_batches};
use super::runtime::query_state::{QueryState, task_context};
use super::{PlannedQuery, Planner};
use crate::exec::range_join::RangeJoinExec;
use crate::plan::rules::ranked_joins::RankedJoinExec;
use crate::tables::PlanContext;
use crate::tree::Tree;
use execution::{Fallback, Setback};
use lease::SlotPolicy;
use placement::Placement;
use size::ScanSizes;
use sql_context::error::from_datafusion;
use task::SessionValues;

type Plan = Arc<dyn ExecutionPlan>;

/// The reason why a query runs on its coordinator alone. It completes the words "Stages: none, because".
pub(super) type Obstacle = String;

/// The outcome of trying to run a query in stages.
pub(super) enum Staging {
    Running(Box<StagedRun>),
    /// The query must run on this dnode. The plan has not been executed.
    Declined {
        state: QueryState,
        plan: Plan,
        strategy: Strategy,
        obstacle: Obstacle,
    },
}

impl Planner {
    /// Returns the worker of this dnode, if a statement's queries are candidates for stages at all.
    pub(super) fn worker_for(&self, context: &PlanContext) -> Option<&Arc<Worker>> {
        let rows_min = context.distributed_rows_min?;
        self.worker.as_ref().filter(|_| rows_min == 0 || context.catalog.dnodes.len() > 1)
    }

    /// Runs a query in stages, until its first batch is known.
    pub(super) async fn start_stages(
        &self,
        worker: &Arc<Worker>,
        planned: &PlannedQuery,
        values: &[ScalarValue],
        snapshots: &super::QuerySnapshots,
    ) -> Result<Staging> {
        // Each setback changes one of these and starts another attempt. After a failure that cannot be remedied, the
        // next attempt only builds the plan that runs without stages.
        let mut strategy = Strategy::FASTEST;
        let mut policy = SlotPolicy::Try;
        let mut failure = None;
        let mut batch_rows = None;
        loop {
            // Operators keep state, so each attempt has a plan of its own.
            let (state, plan) = self.build_physical(planned, values.to_vec(), strategy).await?;
            let (resized, tasks) = resize_batches(&plan, state.task_ctx(), batch_rows).map_err(from_datafusion)?;
            let staged = match failure {
                Some(obstacle) => Err(obstacle),
                None => self.divide_plan(worker, planned, &resized, &tasks).await?,
            };
            let staged = match staged {
                Ok(staged) => staged,
                Err(obstacle) => return Ok(Staging::Declined { state, plan, strategy, obstacle }),
            };

            snapshots.open(placement::list_vgroups(&plan)).await?;
            let session = SessionValues::collect(&planned.catalogs, tasks.session_config());
            failure = None;
            match StagedRun::start(worker, staged, &tasks, session, policy).await {
                Ok(run) => {
                    metrics::counter!("marigraph_distributed_queries_total").increment(1);
                    return Ok(Staging::Running(Box::new(run)));
                }
                Err(Setback::NeedsSlots) => policy = SlotPolicy::Wait,
                Err(Setback::NeedsSmallerBatches(rows)) => batch_rows = Some(rows),
                Err(Setback::Failed(Fallback::Memory, _)) if strategy.hash_joins && has_hash_join(&plan) => {
                    strategy.hash_joins = false;
                }
                Err(Setback::Failed(fallback, error)) => {
                    fallback.record(&error);
                    strategy = Strategy::FASTEST;
                    failure = Some(format!("they failed: {error}"));
                }
            }
        }
    }

    /// Returns `plan` with stages in place of the parts that run on other dnodes.
    pub(super) async fn divide_plan(
        &self,
        worker: &Arc<Worker>,
        planned: &PlannedQuery,
        plan: &Plan,
        tasks: &Arc<TaskContext>,
    ) -> Result<Result<Plan, Obstacle>> {
        let sizes = match self.measure_plan(&planned.plan, plan, tasks, &planned.context).await? {
            Ok(sizes) => sizes,
            Err(obstacle) => return Ok(Err(obstacle.to_owned())),
        };
        let vgroups = placement::list_vgroups(plan);
        let found =
            futures::future::try_join_all(vgroups.iter().map(|vgroup| worker.peers.find_leader(*vgroup))).await?;
        let leaders = vgroups.into_iter().zip(found).map(|(vgroup, leader)| Some((vgroup, leader?)));
        let Some(leaders) = leaders.collect::<Option<BTreeMap<_, _>>>() else {
            return Ok(Err("a vgroup has no leader".to_owned()));
        };
        let check = |operator: &Plan| worker.create_codec().check(operator, tasks);
        let placement = Placement::new(worker.peers.local_dnode(), leaders, &sizes, &check);
        syntax::stack::with_large_stack(|| placement.divide(plan)).map_err(from_datafusion)
    }

    /// Estimates the rows of the scans, if they are enough for stages and nothing else rules those out.
    pub(super) async fn measure_plan(
        &self,
        logical: &LogicalPlan,
        plan: &Plan,
        tasks: &TaskContext,
        context: &PlanContext,
    ) -> Result<Result<ScanSizes, &'static str>> {
        let Some(rows_min) = context.distributed_rows_min.filter(|_| context.pushdown.limits) else {
            return Ok(Err("distributed is off"));
        };
        Ok(Err(if context.follower_read.is_some() {
            "max_staleness reads from near replicas"
        } else if context.catalog.pending_vgroups().next().is_some() {
            "a vgroup is being split"
        } else if plan.exists(|node| Ok(repeats_scans(node))).unwrap_or(true) {
            "a join chooses the rows of its scan"
        } else {
            return ScanSizes::estimate(self.plane.as_ref(), logical, plan, tasks, rows_min).await;
        }))
    }
}

/// Returns whether an operator changes a scan below it while it runs, which it could not do on another dnode.
fn repeats_scans(node: &Plan) -> bool {
    node.is::<RankedJoinExec>() || node.downcast_ref::<RangeJoinExec>().is_some_and(RangeJoinExec::narrows_scan)
}

/// Returns a plan and its context with `rows` groups in each batch, or as they are for `None`.
fn resize_batches(
    plan: &Plan,
    tasks: Arc<TaskContext>,
    rows: Option<usize>,
) -> datafusion::common::Result<(Plan, Arc<TaskContext>)> {
    let Some(rows) = rows else { return Ok((Arc::clone(plan), tasks)) };
    let config = tasks.session_config();
    let plan = apply_batch_size(pin_input_batches(Arc::clone(plan), config.batch_size())?, rows)?;
    Ok((plan, task_context(tasks.session_id(), config.clone().with_batch_size(rows), tasks.runtime_env())))
}
