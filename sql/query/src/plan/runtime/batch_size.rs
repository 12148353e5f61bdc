//! Adapts a plan to the smaller batches with which its query restarts.
//!
//! Rows can be wide from the start, or become so in an aggregate such as `percentile`, whose state holds all values of
//! its group. Such an aggregate can merge its temporary files only if their batches have few groups.

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::memory::LazyMemoryExec;
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};

use crate::exec::boilerplate::plan_methods;
use crate::exec::encoding::{Decoder, Encoder, Portable};
use crate::exec::guarded_subquery::GuardedSubqueryExec;
use crate::exec::rebatch::limit_batch_size;
use crate::tree::Tree;

/// The number of batches of aggregate states that must fit in the quota of each partition.
const STATE_BATCHES_MIN: usize = 64;

/// Limits batches to `rows` rows in the operators that ignore the session's batch size. A filter keeps the size that it
/// was planned with. Row generators and `unnest` need an operator above them that splits their batches.
pub(in crate::plan) fn apply_batch_size(plan: Arc<dyn ExecutionPlan>, rows: usize) -> Result<Arc<dyn ExecutionPlan>> {
    if plan.is::<BatchSizeExec>() {
        return Ok(plan);
    }
    if let Some(subquery) = plan.downcast_ref::<GuardedSubqueryExec>() {
        return subquery.map_input(|input| apply_batch_size(input, rows));
    }
    let plan = plan.map_children(|input| apply_batch_size(input, rows).map(Transformed::yes))?.data;
    Ok(match plan.downcast_ref::<FilterExec>() {
        Some(filter) => Arc::new(filter.with_batch_size(rows)?),
        None if plan.is::<LazyMemoryExec>() || plan.is::<UnnestExec>() => limit_batch_size(plan),
        None => plan,
    })
}

/// Returns the aggregation if its states are lists, which grow with their groups.
fn as_collecting_aggregate(plan: &Arc<dyn ExecutionPlan>) -> Option<&AggregateExec> {
    let aggregate = plan.downcast_ref::<AggregateExec>()?;
    let mut states = aggregate.aggr_expr().iter().flat_map(|call| call.state_fields().unwrap_or_default());
    states.any(|state| matches!(state.data_type(), DataType::List(_))).then_some(aggregate)
}

/// Returns whether a plan has an aggregation for which [`find_smaller_batch`] may ask for a restart.
pub(in crate::plan) fn collects_groups(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.exists(|node| Ok(as_collecting_aggregate(node).is_some())).unwrap_or(false)
}

/// Returns the batch size with which a plan must restart, if its spilled groups are too large to be merged in batches
/// of `rows`. It has its first result, which can be a batch although another partition is about to fail.
pub(in crate::plan) fn find_smaller_batch(
    plan: &Arc<dyn ExecutionPlan>,
    first: Result<(), &DataFusionError>,
    rows: usize,
    quota: usize,
) -> Option<usize> {
    let excess_allowed = match first.map_err(DataFusionError::find_root) {
        Ok(()) => 16,
        Err(DataFusionError::ResourcesExhausted(_)) => 1,
        Err(_) => return None,
    };
    let groups = estimate_groups_per_batch(plan, quota)?;
    (groups * excess_allowed < rows).then(|| groups.min(rows / 2))
}

/// Estimates how many groups a batch may have, from what the collecting aggregations of a running plan have spilled.
/// Returns `None` if they have spilled nothing.
fn estimate_groups_per_batch(plan: &Arc<dyn ExecutionPlan>, quota: usize) -> Option<usize> {
    let estimate = || {
        let metrics = as_collecting_aggregate(plan)?.metrics()?;
        // A group can have a part in each file of its partition, and all partitions merge at the same time.
        let part_bytes = metrics.spilled_bytes()?.checked_div(metrics.spilled_rows()?)?;
        Some((quota / STATE_BATCHES_MIN).checked_div(part_bytes * metrics.spill_count()?)?.max(1))
    };
    plan.children().into_iter().filter_map(|input| estimate_groups_per_batch(input, quota)).chain(estimate()).min()
}

/// Lets the inputs of the lowest collecting aggregations keep batches of `rows` rows.
pub(in crate::plan) fn pin_input_batches(plan: Arc<dyn ExecutionPlan>, rows: usize) -> Result<Arc<dyn ExecutionPlan>> {
    plan.transform_up(|node| {
        let reads_rows = as_collecting_aggregate(&node).is_some_and(|aggregate| {
            !matches!(aggregate.mode(), AggregateMode::Final | AggregateMode::FinalPartitioned)
        });
        if !reads_rows || node.exists(|below| Ok(below.is::<BatchSizeExec>()))? {
            return Ok(Transformed::no(node));
        }
        node.map_children(|input| Ok(Transformed::yes(Arc::new(BatchSizeExec { input, rows }) as _)))
    })
    .data()
}

/// Runs its input with a batch size of its own.
#[derive(Debug)]
pub(in crate::plan) struct BatchSizeExec {
    input: Arc<dyn ExecutionPlan>,
    rows: usize,
}

impl Portable for BatchSizeExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&self.input)?;
        to.put(&self.rows)
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { input: from.take_plan()?, rows: from.take()? }))
    }
}

impl DisplayAs for BatchSizeExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BatchSizeExec: rows={}", self.rows)
    }
}

impl ExecutionPlan for BatchSizeExec {
    plan_methods!(name = "BatchSizeExec", one_input, no_expressions);

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { input: children.swap_remove(0), rows: self.rows }))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let config = context.session_config().clone().with_batch_size(self.rows);
        self.input
            .execute(partition, super::query_state::task_context(context.session_id(), config, context.runtime_env()))
    }
}
