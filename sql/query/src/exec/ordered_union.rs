//! Returns the branches of UNION ALL to the client in their written order. Programs rely on that for a row of totals,
//! and for a fallback before LIMIT 1.

use std::fmt;
use std::sync::Arc;

use datafusion::common::runtime::SpawnedTask;
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, Partitioning};
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream, execute_stream,
};
use futures::{StreamExt, TryStreamExt, stream};

use super::boilerplate::plan_methods;

/// The number of branches that compute their first batch at the same time.
const STARTED_BRANCHES_MAX: usize = 16;

/// Replaces the union whose rows reach the top of a finished plan without being sorted, grouped or joined.
pub(crate) fn keep_branch_order(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let rewrite_inputs = || plan.children().into_iter().cloned().map(keep_branch_order).collect::<Result<Vec<_>>>();
    match plan.name() {
        "UnionExec" | "InterleaveExec" => {
            let properties = PlanProperties::clone(plan.properties())
                .with_eq_properties(EquivalenceProperties::new(plan.schema()))
                .with_partitioning(Partitioning::UnknownPartitioning(1));
            Ok(Arc::new(OrderedUnionExec { inputs: rewrite_inputs()?, properties: Arc::new(properties) }))
        }
        "ProjectionExec"
        | "FilterExec"
        | "CoalescePartitionsExec"
        | "GlobalLimitExec"
        | "LocalLimitExec"
        | "CooperativeExec"
        | "ScalarSubqueryExec" => {
            let inputs = rewrite_inputs()?;
            replace_children_if_necessary(plan, inputs)
        }
        _ => Ok(plan),
    }
}

/// A union with one partition, which returns one input after the other.
#[derive(Debug)]
struct OrderedUnionExec {
    inputs: Vec<Arc<dyn ExecutionPlan>>,
    properties: Arc<PlanProperties>,
}

impl DisplayAs for OrderedUnionExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for OrderedUnionExec {
    plan_methods!(name = "OrderedUnionExec", properties, no_expressions);

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.inputs.iter().collect()
    }

    fn with_new_children(self: Arc<Self>, inputs: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { inputs, properties: Arc::clone(&self.properties) }))
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let starts: Vec<_> =
            self.inputs.iter().map(|input| start_branch(Arc::clone(input), Arc::clone(&context))).collect();
        let batches = stream::iter(starts).buffered(STARTED_BRANCHES_MAX).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

/// Runs a branch up to its first batch. It gets a task, so that it holds nothing up while an earlier branch is read.
async fn start_branch(plan: Arc<dyn ExecutionPlan>, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
    let schema = plan.schema();
    let task = SpawnedTask::spawn(StreamExt::into_future(execute_stream(plan, context)?.fuse()));
    let (first, rest) = task.join_unwind().await.map_err(|error| DataFusionError::ExecutionJoin(Box::new(error)))?;
    Ok(Box::pin(RecordBatchStreamAdapter::new(schema, stream::iter(first).chain(rest))))
}
