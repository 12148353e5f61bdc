//! The operator that keeps a subquery apart from its reader, and that lets all copies of a subquery return the rows of
//! one of them. [`crate::plan::sharing`] decides where it is needed.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::common::{Result, Statistics};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{Distribution, OrderingRequirements};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, SpillMetrics};
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, InputDistributionRequirements, PlanProperties,
    SendableRecordBatchStream, SpillManager, execute_stream,
};
use futures::{StreamExt, TryStreamExt};

use super::boilerplate::{describe_one_partition, plan_methods};
use super::shared_rows::{SharedReads, StoredRows};

type Plan = Arc<dyn ExecutionPlan>;

/// Returns the rows of its input in one partition. Of all barriers with the same name, only the first that is read runs
/// its input.
#[derive(Clone, Debug)]
pub(crate) struct BarrierExec {
    input: Plan,
    shared_as: Option<String>,
    /// Counts the steps of the recursive query whose work table the input reads.
    step: Option<Arc<AtomicU64>>,
    /// The order that the subquery has asked for. It decides which row gets which `nextval`.
    order: Option<OrderingRequirements>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl BarrierExec {
    pub(crate) fn new(input: Plan, shared_as: Option<String>, is_sorted: bool, reads_work_table: bool) -> Self {
        let order = input.properties().output_ordering().filter(|_| is_sorted).cloned().map(OrderingRequirements::from);
        Self {
            properties: describe_one_partition(input.schema()),
            input,
            shared_as,
            step: reads_work_table.then(Arc::default),
            order,
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }

    fn read_shared_rows(&self, name: &str, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let step = self.step.as_ref().map_or(0, |step| step.load(Ordering::Relaxed));
        let result = SharedReads::find_result(&context, name, step)?;
        let input = Arc::clone(&self.input);
        let spills = SpillManager::new(context.runtime_env(), SpillMetrics::new(&self.metrics, 0), input.schema());
        let rows = async move {
            let compute =
                async || StoredRows::collect(execute_stream(input, Arc::clone(&context))?, spills, &context).await;
            result.get_or_try_init(compute).await?.read()
        };

        // The copy that has computed the rows may have other names for their columns.
        let schema = self.schema();
        let rename = move |batch: Result<RecordBatch>| {
            let (_, columns, rows) = batch?.into_parts();
            let options = RecordBatchOptions::new().with_row_count(Some(rows));
            Ok(RecordBatch::try_new_with_options(Arc::clone(&schema), columns, &options)?)
        };
        let batches = futures::stream::once(rows).try_flatten().map(rename);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

impl DisplayAs for BarrierExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.shared_as.is_some() {
            "BarrierExec: computed once for all its readers"
        } else {
            "BarrierExec"
        })
    }
}

impl ExecutionPlan for BarrierExec {
    plan_methods!(name = "BarrierExec", properties, one_input, metrics, no_expressions);

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        InputDistributionRequirements::new(vec![Distribution::SinglePartition])
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![self.order.clone()]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn child_stats_requests(&self, _: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(None)]
    }

    /// Exact figures would let the optimizer answer an aggregate without running the input.
    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        Ok(Arc::new(inputs[0].as_ref().clone().to_inexact()))
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        let metrics = ExecutionPlanMetricsSet::new();
        Ok(Arc::new(Self { input: children.swap_remove(0), metrics, ..Arc::unwrap_or_clone(self) }))
    }

    /// A recursive query resets all its operators before each step, so all copies count the same steps.
    fn reset_state(self: Arc<Self>) -> Result<Plan> {
        if let Some(step) = &self.step {
            step.fetch_add(1, Ordering::Relaxed);
        }
        Ok(self)
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        match &self.shared_as {
            Some(name) => self.read_shared_rows(name, context),
            None => execute_stream(Arc::clone(&self.input), context),
        }
    }
}
