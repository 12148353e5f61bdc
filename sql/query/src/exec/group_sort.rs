//! Sorts groups by several keys, such as time and device. Each key has few distinct values, so only those are compared,
//! and the rows are then ordered by counting.

use std::fmt;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{SortColumn, concat_batches, sort_to_indices, take_record_batch};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::logical_expr::EmitTo;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::aggregates::group_values::new_group_values;
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use model::scan::cell_bytes;
use parking_lot::Mutex;

use super::aggregate::VgroupAggregateExec;
use super::boilerplate::plan_methods;
use super::encoding::{Decoder, Encoder, Portable, coding_error};
use super::local_aggregate::stream_to_plan;

type Plan = Arc<dyn ExecutionPlan>;

/// Larger partitions go to DataFusion's sort, which can spill and be cancelled.
const MEMORY_BYTES_MAX: usize = if cfg!(test) { 4096 } else { 64 << 20 };
/// The memory for the position of a row and the number of its key.
const ROW_OVERHEAD_BYTES: usize = 48;

/// Sorts each partition.
#[derive(Clone, Debug)]
pub(crate) struct GroupSortExec {
    input: Plan,
    order: LexOrdering,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
    /// The sorts of the large partitions, for their metrics.
    fallbacks: Arc<Mutex<Vec<Plan>>>,
}

impl GroupSortExec {
    /// Returns a replacement for `plan`, if that sorts the groups of several vgroups by several columns.
    pub(crate) fn replace(plan: &Plan) -> Option<Plan> {
        let sort =
            plan.downcast_ref::<SortExec>().filter(|sort| sort.fetch().is_none() && sort.preserve_partitioning())?;
        let leaf = std::iter::successors(Some(plan), |node| node.children().pop()).last()?;
        let is_hashable = |data_type: DataType| {
            data_type.is_integer()
                || data_type.is_decimal()
                || matches!(data_type, DataType::Utf8 | DataType::Date32 | DataType::Timestamp(..))
        };
        let is_fit = |key: &PhysicalSortExpr| {
            key.expr.is::<Column>() && key.expr.data_type(&plan.schema()).is_ok_and(is_hashable)
        };
        (leaf.is::<VgroupAggregateExec>() && sort.expr().len() > 1 && sort.expr().iter().all(is_fit))
            .then(|| Self::build(sort))
    }

    fn build(sort: &SortExec) -> Plan {
        Arc::new(Self {
            input: Arc::clone(sort.input()),
            order: sort.expr().clone(),
            properties: Arc::clone(sort.properties()),
            metrics: ExecutionPlanMetricsSet::new(),
            fallbacks: Arc::default(),
        })
    }

    async fn sort_partition(
        self,
        mut input: SendableRecordBatchStream,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        // Collect the input in memory. If it does not fit, DataFusion's sort takes over, because it can spill.
        let memory = MemoryConsumer::new("a sort").with_can_spill(true).register(context.memory_pool());
        let mut batches = Vec::new();
        while let Some(batch) = input.try_next().await? {
            // The rows are copied once.
            let bytes = 2 * cell_bytes(&batch) + ROW_OVERHEAD_BYTES * batch.num_rows();
            batches.push(batch);
            if memory.try_grow(bytes).is_err() || memory.size() > MEMORY_BYTES_MAX {
                let unsorted =
                    stream_to_plan(self.schema(), futures::stream::iter(batches).map(Ok).chain(input).boxed())?;
                let sort: Plan = Arc::new(SortExec::new(self.order, unsorted));
                self.fallbacks.lock().push(Arc::clone(&sort));
                return Ok(sort.execute(0, context)?.boxed());
            }
        }

        // Sort by one key at a time, from the last to the first.
        let combined = concat_batches(&self.schema(), &batches)?;
        let mut rows: Vec<u32> = (0..combined.num_rows() as u32).collect();
        for key in self.order.iter().rev() {
            rows = sort_by_key(&rows, key.evaluate_to_sort_column(&combined)?)?;
        }
        BaselineMetrics::new(&self.metrics, partition).record_output(rows.len());

        memory.shrink(memory.size() / 2);
        let rows = UInt32Array::from(rows);
        let step = context.session_config().batch_size();
        let sorted = (0..rows.len()).step_by(step).map(move |start| {
            let _held = &memory;
            Ok(take_record_batch(&combined, &rows.slice(start, step.min(rows.len() - start)))?)
        });
        Ok(futures::stream::iter(sorted).boxed())
    }
}

/// Sorts a permutation of the rows of `key`. Rows with equal values keep their order.
fn sort_by_key(rows: &[u32], key: SortColumn) -> Result<Vec<u32>> {
    let schema = Schema::new(vec![Field::new("key", key.values.data_type().clone(), true)]);
    let mut distinct = new_group_values(schema.into(), &GroupOrdering::None)?;
    let mut numbers = Vec::new();
    distinct.intern(&[key.values], &mut numbers)?;
    let mut positions = vec![0; distinct.len()];
    let mut end = 0;
    numbers.iter().for_each(|number| positions[*number] += 1);
    for number in sort_to_indices(&distinct.emit(EmitTo::All)?[0], key.options, None)?.values() {
        end += std::mem::replace(&mut positions[*number as usize], end);
    }
    let mut sorted = vec![0; rows.len()];
    for row in rows {
        let position = &mut positions[numbers[*row as usize]];
        sorted[*position] = *row;
        *position += 1;
    }
    Ok(sorted)
}

impl DisplayAs for GroupSortExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupSortExec: expr=[{}]", self.order)
    }
}

impl ExecutionPlan for GroupSortExec {
    plan_methods!(name = "GroupSortExec", properties, one_input, no_expressions);

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        Ok(Self::build(&SortExec::new(self.order.clone(), children.swap_remove(0)).with_preserve_partitioning(true)))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.input.execute(partition, Arc::clone(&context))?;
        let rows = futures::stream::once(Self::clone(self).sort_partition(input, partition, context));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows.try_flatten())))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        let mut combined = self.metrics.clone_inner();
        for metrics in self.fallbacks.lock().iter().filter_map(|sort| sort.metrics()) {
            metrics.iter().for_each(|metric| combined.push(Arc::clone(metric)));
        }
        Some(combined)
    }
}

impl Portable for GroupSortExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&self.input)?;
        to.put_order(&self.order)
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Plan> {
        let input = from.take_plan()?;
        let order =
            LexOrdering::new(from.take_order(&input.schema())?).ok_or_else(|| coding_error("a sort has no keys"))?;
        Ok(Self::build(&SortExec::new(order, input).with_preserve_partitioning(true)))
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int64Array, StringArray};
    use datafusion::physical_plan::sorts::sort::sort_batch;

    use super::*;

    #[tokio::test]
    async fn small_and_large_partitions_are_sorted_as_by_comparisons() {
        for rows in [0, 1, 40, 400] {
            let times: ArrayRef = Arc::new(Int64Array::from_iter((0..rows).map(|n| (n % 7 != 0).then_some(n % 3 - 1))));
            let names: ArrayRef =
                Arc::new(StringArray::from_iter((0..rows).map(|n| (n % 5 != 0).then(|| (n * 7 % 11).to_string()))));
            let batch = RecordBatch::try_from_iter([("time", times), ("name", names)]).unwrap();
            let key = |name, at| PhysicalSortExpr::new_default(Arc::new(Column::new(name, at)));
            let order = LexOrdering::new([key("time", 0).desc(), key("name", 1).nulls_last()]).unwrap();
            let parts: Vec<_> = (0..batch.num_rows()).map(|row| Ok(batch.slice(row, 1))).collect();
            let input = stream_to_plan(batch.schema(), futures::stream::iter(parts).boxed()).unwrap();
            let sort = GroupSortExec::build(&SortExec::new(order.clone(), input));
            let sorted: Vec<_> = sort.execute(0, Arc::default()).unwrap().try_collect().await.unwrap();
            assert_eq!(concat_batches(&batch.schema(), &sorted).unwrap(), sort_batch(&batch, &order, None).unwrap());
        }
    }
}
