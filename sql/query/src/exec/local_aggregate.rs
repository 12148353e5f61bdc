//! The final phase of an aggregation in which all rows of a group are in one vgroup. This holds when grouping by table,
//! because a table is stored in a single vgroup.
//!
//! Such groups need no repartitioning. Each group also appears only once in a batch from a vgroup, so a single batch
//! needs no regrouping.
//!
//! Start reading at [`finalize_partition`].

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::EmitTo;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
    replace_children_if_necessary,
};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;

use super::aggregate::VgroupAggregateExec;
use super::encoding::{Decoder, Encoder, Portable};

/// Computes final aggregate results from the partial states of the vgroups, separately for each partition.
pub(crate) struct WholeGroupsExec {
    /// The DataFusion final aggregation that this operator replaces. Its input supplies the partial states from the
    /// vgroups.
    aggregate: Arc<AggregateExec>,
    metrics: ExecutionPlanMetricsSet,
    /// The DataFusion aggregations that were started for partitions with several input batches, where a group may
    /// repeat. They are kept to report their spill metrics.
    fallbacks: Arc<Mutex<Vec<Arc<dyn ExecutionPlan>>>>,
}

impl WholeGroupsExec {
    /// Returns a replacement for `plan` that skips repartitioning, if `plan` merges partial aggregates from the vgroups
    /// and no group spans several vgroups.
    pub(crate) fn try_from_plan(plan: &dyn ExecutionPlan) -> Option<Self> {
        let aggregate = plan.downcast_ref::<AggregateExec>()?;
        let whole = aggregate.input().downcast_ref::<VgroupAggregateExec>()?.has_local_groups();
        if whole { Self::try_from_aggregate(aggregate) } else { None }
    }

    /// Returns an operator that computes the final aggregation `aggregate` without repartitioning. The caller must
    /// ensure that no group spans several vgroups. Returns `None` if the aggregation has no GROUP BY or is not
    /// supported.
    pub(crate) fn try_from_aggregate(aggregate: &AggregateExec) -> Option<Self> {
        let fits = can_finalize(aggregate) && !aggregate.group_expr().is_empty();
        fits.then(|| Self::new(aggregate.clone()))
    }

    /// Returns the aggregation that this operator replaces.
    pub(crate) fn aggregate(&self) -> &AggregateExec {
        &self.aggregate
    }

    fn new(aggregate: AggregateExec) -> Self {
        Self { aggregate: Arc::new(aggregate), metrics: ExecutionPlanMetricsSet::new(), fallbacks: Arc::default() }
    }
}

/// Returns whether `aggregate` is a final aggregation that [`finalize_batch`] can compute.
pub(super) fn can_finalize(aggregate: &AggregateExec) -> bool {
    let groups = aggregate.group_expr();
    let in_place = |(at, (expr, _)): (usize, &(Arc<dyn PhysicalExpr>, String))| {
        expr.downcast_ref::<Column>().is_some_and(|column| column.index() == at)
    };
    matches!(aggregate.mode(), AggregateMode::Final | AggregateMode::FinalPartitioned)
        && (groups.is_empty() || groups.is_single())
        && groups.expr().iter().enumerate().all(in_place)
        && aggregate.limit_options().is_none()
        && aggregate.aggr_expr().iter().all(|function| function.groups_accumulator_supported())
}

/// Computes the final results for all groups of one partition.
async fn finalize_partition(
    aggregate: Arc<AggregateExec>,
    mut states: SendableRecordBatchStream,
    context: Arc<TaskContext>,
    baseline: BaselineMetrics,
    aggregations: Arc<Mutex<Vec<Arc<dyn ExecutionPlan>>>>,
) -> Result<SendableRecordBatchStream> {
    let first = states.next().await.transpose()?;
    let more = if first.is_some() { states.next().await } else { None };
    let Some(more) = more else {
        let results = first.map(|first| {
            finalize_batch(aggregate.group_expr().expr().len(), aggregate.aggr_expr(), &aggregate.schema(), &first)
        });
        let results = results.transpose()?;
        baseline.record_output(results.as_ref().map_or(0, RecordBatch::num_rows));
        let results = futures::stream::iter(results.map(Ok));
        return Ok(Box::pin(RecordBatchStreamAdapter::new(aggregate.schema(), results)));
    };
    // A group may appear in several batches, so fall back to DataFusion's aggregation.
    let schema = states.schema();
    let again = futures::stream::iter(first.map(Ok).into_iter().chain([more])).chain(states);
    let aggregation = replace_children_if_necessary(aggregate, vec![stream_to_plan(schema, again.boxed())?])?;
    aggregations.lock().push(Arc::clone(&aggregation));
    aggregation.execute(0, context)
}

/// Computes final results from a batch in which each group appears once. `states` has `groups` key columns, followed by
/// the state columns of each function.
pub(super) fn finalize_batch(
    groups: usize,
    functions: &[Arc<AggregateFunctionExpr>],
    schema: &SchemaRef,
    states: &RecordBatch,
) -> Result<RecordBatch> {
    let rows = states.num_rows();
    let group_indices: Vec<usize> = (0..rows).collect();
    let mut at = groups;
    let mut columns: Vec<ArrayRef> = states.columns()[..at].to_vec();
    for function in functions {
        let end = at + function.state_fields()?.len();
        let mut accumulator = function.create_groups_accumulator()?;
        accumulator.merge_batch(&states.columns()[at..end], &group_indices, rows)?;
        columns.push(accumulator.evaluate(EmitTo::All)?);
        at = end;
    }
    Ok(RecordBatch::try_new(Arc::clone(schema), columns)?)
}

/// Wraps a stream that has already started in a leaf operator, which can be executed only once.
pub(super) fn stream_to_plan(
    schema: SchemaRef,
    rest: futures::stream::BoxStream<'static, Result<RecordBatch>>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let resumed = OneShotPartition { schema: Arc::clone(&schema), rest: Mutex::new(Some(rest)) };
    Ok(Arc::new(StreamingTableExec::try_new(schema, vec![Arc::new(resumed)], None, [], false, None)?))
}

/// A partition that yields a stream that has already started. It can be read only once.
struct OneShotPartition {
    schema: SchemaRef,
    rest: Mutex<Option<futures::stream::BoxStream<'static, Result<RecordBatch>>>>,
}

impl fmt::Debug for OneShotPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Resumed")
    }
}

impl PartitionStream for OneShotPartition {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let rest = self.rest.lock().take();
        let rest = rest.unwrap_or_else(|| {
            futures::stream::iter([internal_err!("cannot execute the operator again: its input was consumed")]).boxed()
        });
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), rest))
    }
}

impl fmt::Debug for WholeGroupsExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WholeGroupsExec").field("aggregate", &self.aggregate).finish()
    }
}

impl DisplayAs for WholeGroupsExec {
    fn fmt_as(&self, kind: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WholeGroupsExec: ")?;
        self.aggregate.fmt_as(kind, f)
    }
}

impl ExecutionPlan for WholeGroupsExec {
    fn name(&self) -> &'static str {
        "WholeGroupsExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.aggregate.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.aggregate.children()
    }

    /// Spreading the batches of a vgroup over threads would separate the states of one group.
    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.aggregate.apply_expressions(visit)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        let aggregate = replace_children_if_necessary(Arc::clone(&self.aggregate) as _, children)?;
        match aggregate.downcast_ref::<AggregateExec>() {
            Some(aggregate) => Ok(Arc::new(Self::new(aggregate.clone()))),
            None => internal_err!("replacing the input of an aggregation did not yield an aggregation"),
        }
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let states = self.aggregate.input().execute(partition, Arc::clone(&context))?;
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let results =
            finalize_partition(Arc::clone(&self.aggregate), states, context, baseline, Arc::clone(&self.fallbacks));
        let results = futures::stream::once(results).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), results)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        let mut metrics = self.metrics.clone_inner();
        let again: Vec<MetricsSet> = self.fallbacks.lock().iter().filter_map(|plan| plan.metrics()).collect();
        again.iter().flat_map(MetricsSet::iter).for_each(|metric| metrics.push(Arc::clone(metric)));
        Some(metrics)
    }
}

impl Portable for WholeGroupsExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&(Arc::clone(&self.aggregate) as _))
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        match from.take_plan()?.downcast_ref::<AggregateExec>() {
            Some(aggregate) => Ok(Arc::new(Self::new(aggregate.clone()))),
            None => internal_err!("WholeGroupsExec has no aggregation"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use datafusion::arrow::array::{AsArray, Int64Array, StringArray};
    use datafusion::arrow::datatypes::{DataType, Field, Int64Type, Schema};
    use datafusion::functions_aggregate::count::count_udaf;
    use datafusion::physical_expr::aggregate::AggregateExprBuilder;
    use datafusion::physical_plan::aggregates::PhysicalGroupBy;
    use datafusion::physical_plan::empty::EmptyExec;

    use super::*;

    /// A single batch is finalized directly. Groups that repeat across several batches are merged.
    #[tokio::test]
    async fn groups_are_merged_across_batches() {
        let field = |name: &str, data_type: DataType| Field::new(name, data_type, true);
        let rows = Arc::new(Schema::new(vec![field("g", DataType::Utf8), field("v", DataType::Int64)]));
        let states = Arc::new(Schema::new(vec![field("g", DataType::Utf8), field("n[count]", DataType::Int64)]));
        let count = AggregateExprBuilder::new(count_udaf(), vec![Arc::new(Column::new("v", 1))]);
        let count = count.schema(Arc::clone(&rows)).alias("n").build().expect("an aggregate");
        let by = PhysicalGroupBy::new_single(vec![(Arc::new(Column::new("g", 0)), "g".to_owned())]);
        let input = Arc::new(EmptyExec::new(Arc::clone(&states)));
        let count = vec![Arc::new(count)];
        let mode = AggregateMode::FinalPartitioned;
        let aggregate = Arc::new(AggregateExec::try_new(mode, by, count, vec![None], input, rows).expect("a plan"));
        let batch = |groups: &[(&str, i64)]| {
            let names = StringArray::from_iter_values(groups.iter().map(|(name, _)| name));
            let counts = Int64Array::from_iter_values(groups.iter().map(|(_, count)| *count));
            RecordBatch::try_new(Arc::clone(&states), vec![Arc::new(names), Arc::new(counts)]).expect("states")
        };
        let batches = [batch(&[("a", 1), ("b", 2)]), batch(&[("b", 3), ("c", 4)]), batch(&[("a", 5)])];
        for (many, expected) in [(0, vec![]), (1, vec![("a", 1), ("b", 2)]), (3, vec![("a", 6), ("b", 5), ("c", 4)])] {
            let some: Vec<Result<RecordBatch>> = batches[..many].iter().cloned().map(Ok).collect();
            let some = RecordBatchStreamAdapter::new(Arc::clone(&states), futures::stream::iter(some));
            let baseline = BaselineMetrics::new(&ExecutionPlanMetricsSet::new(), 0);
            let results =
                finalize_partition(Arc::clone(&aggregate), Box::pin(some), Arc::default(), baseline, Arc::default());
            let results: Vec<RecordBatch> = results.await.expect("it begins").try_collect().await.expect("it ends");
            let mut found = BTreeMap::new();
            for batch in &results {
                let names = batch.column(0).as_string::<i32>();
                let counts = batch.column(1).as_primitive::<Int64Type>();
                for (name, count) in names.iter().flatten().zip(counts.values()) {
                    assert_eq!(found.insert(name.to_owned(), *count), None, "{name} comes twice");
                }
            }
            let expected: BTreeMap<String, i64> = expected.into_iter().map(|(name, n)| (name.to_owned(), n)).collect();
            assert_eq!(found, expected);
        }
    }
}
