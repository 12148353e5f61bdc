//! Makes every operator give way to other queries, and stop when its statement has ended.
//!
//! DataFusion yields only where rows enter a plan, but a join, a sort or a recursion can work for hours without reading
//! any. So each operator gets a [`CheckpointExec`], which checks before every batch. Two kinds of work can take long
//! even without a batch of output, and have checks of their own: join conditions ([`joins`]) and [`windows`].
//!
//! Start reading at [`add_checkpoint`].

mod joins;
pub(crate) mod windows;

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, ready};

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, Statistics};
use datafusion::config::ConfigOptions;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{OrderingRequirements, PhysicalExprRef};
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::execution_plan::CardinalityEffect;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::filter_pushdown::{
    ChildPushdownResult, FilterDescription, FilterPushdownPhase, FilterPushdownPropagation,
};
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildStats, ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, InputDistributionRequirements,
    PlanProperties, ReplaceChildrenOptions, StatisticsArgs, replace_children_if_necessary,
};
use futures::StreamExt;
use tokio::task::coop::poll_proceed;

use super::rebatch::split_batches;
use sql_context::memory::query_context::check_cancelled;

type Plan = Arc<dyn ExecutionPlan>;

/// The most rows, times grouping sets, that an aggregation processes between two checks.
const GROUPED_ROWS_MAX: usize = 1 << 16;

/// Wraps an operator in a checkpoint, unless it does little for each batch of its input.
pub(crate) fn add_checkpoint(mut operator: Plan) -> Result<Transformed<Plan>> {
    if operator.is::<ProjectionExec>() || operator.is::<FilterExec>() || find_operator(&operator).is_some() {
        return Ok(Transformed::no(operator));
    }
    if let Some(aggregate) = operator.downcast_ref::<AggregateExec>()
        && let sets @ 2.. = aggregate.group_expr().groups().len()
    {
        let input = remove_checkpoint(Arc::clone(aggregate.input())).data;
        let input = CheckpointExec::wrap(input, Some(GROUPED_ROWS_MAX.div_ceil(sets)));
        operator = replace_children_if_necessary(operator, vec![input])?;
    }
    Ok(Transformed::yes(CheckpointExec::wrap(operator, None)))
}

/// Reverses [`add_checkpoint`].
pub(crate) fn remove_checkpoint(node: Plan) -> Transformed<Plan> {
    find_operator(&node).cloned().map_or(Transformed::no(node), Transformed::yes)
}

fn find_operator(node: &Plan) -> Option<&Plan> {
    (node.as_ref() as &dyn Any).downcast_ref().map(|checkpoint: &CheckpointExec| &checkpoint.operator)
}

/// Takes the place of an operator in a plan. EXPLAIN, walks and downcasts see only that operator.
#[derive(Debug)]
struct CheckpointExec {
    operator: Plan,
    /// The operator as it runs, which all partitions share. A join has a check in its condition.
    running: OnceLock<Plan>,
    /// The size to which batches are split, if the operator above does much for each row.
    rows_max: Option<usize>,
}

impl CheckpointExec {
    fn wrap(operator: Plan, rows_max: Option<usize>) -> Plan {
        Arc::new(Self { operator, running: OnceLock::new(), rows_max })
    }
}

impl DisplayAs for CheckpointExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.operator.fmt_as(format, f)
    }
}

/// Implements methods of `ExecutionPlan` by calling those of the operator.
macro_rules! forward_to_operator {
    ($($method:ident($($name:ident: $type:ty),*) -> $output:ty;)+) => {$(
        fn $method(&self, $($name: $type),*) -> $output {
            self.operator.$method($($name),*)
        }
    )+};
}

impl ExecutionPlan for CheckpointExec {
    forward_to_operator! {
        name() -> &str;
        properties() -> &Arc<PlanProperties>;
        children() -> Vec<&Plan>;
        apply_expressions(
            visit: &mut dyn FnMut(&PhysicalExprRef) -> Result<TreeNodeRecursion>
        ) -> Result<TreeNodeRecursion>;
        dynamic_expressions_produced() -> Vec<PhysicalExprRef>;
        input_distribution_requirements() -> InputDistributionRequirements;
        required_input_ordering() -> Vec<Option<OrderingRequirements>>;
        maintains_input_order() -> Vec<bool>;
        benefits_from_input_partitioning() -> Vec<bool>;
        statistics_from_inputs(inputs: &[Arc<Statistics>], args: &StatisticsArgs) -> Result<Arc<Statistics>>;
        child_stats_requests(partition: Option<usize>) -> Vec<ChildStats>;
        cardinality_effect() -> CardinalityEffect;
        fetch() -> Option<usize>;
        gather_filters_for_pushdown(
            phase: FilterPushdownPhase, filters: Vec<PhysicalExprRef>, config: &ConfigOptions
        ) -> Result<FilterDescription>;
    }

    fn downcast_delegate(&self) -> Option<&dyn ExecutionPlan> {
        Some(self.operator.as_ref())
    }

    fn replace_children(self: Arc<Self>, children: Vec<Plan>, options: ReplaceChildrenOptions) -> Result<Plan> {
        Arc::clone(&self.operator)
            .replace_children(children, options)
            .map(|operator| Self::wrap(operator, self.rows_max))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        self.replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
    }

    fn reset_state(self: Arc<Self>) -> Result<Plan> {
        Arc::clone(&self.operator).reset_state().map(|operator| Self::wrap(operator, self.rows_max))
    }

    fn with_new_state(&self, state: Arc<dyn Any + Send + Sync>) -> Option<Plan> {
        self.operator.with_new_state(state).map(|operator| Self::wrap(operator, self.rows_max))
    }

    fn with_fetch(&self, limit: Option<usize>) -> Option<Plan> {
        self.operator.with_fetch(limit).map(|operator| Self::wrap(operator, self.rows_max))
    }

    /// A plan that runs again gets new filters for its joins, after it has got its checkpoints.
    fn handle_child_pushdown_result(
        &self,
        phase: FilterPushdownPhase,
        result: ChildPushdownResult,
        config: &ConfigOptions,
    ) -> Result<FilterPushdownPropagation<Plan>> {
        let mut propagation = self.operator.handle_child_pushdown_result(phase, result, config)?;
        propagation.updated_node = propagation.updated_node.map(|operator| Self::wrap(operator, self.rows_max));
        Ok(propagation)
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.running.get().unwrap_or(&self.operator).metrics()
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let running = match self.running.get() {
            Some(running) => running,
            None => {
                let checked = joins::check_condition(&self.operator)?;
                self.running.get_or_init(|| checked)
            }
        };
        let mut rows = running.execute(partition, context)?;
        let schema = rows.schema();
        if let Some(rows_max) = self.rows_max {
            rows = Box::pin(RecordBatchStreamAdapter::new(rows.schema(), split_batches(rows, rows_max)));
        }
        let checked_rows = futures::stream::poll_fn(move |context| {
            check_cancelled()?;
            // The task's turn is used up by batches, not by polls. Otherwise no poll would reach a deep plan's leaves.
            drop(ready!(poll_proceed(context)));
            let batch = ready!(rows.poll_next_unpin(context));
            if let Poll::Ready(step) = poll_proceed(context) {
                step.made_progress();
            }
            Poll::Ready(batch)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, checked_rows)))
    }
}
