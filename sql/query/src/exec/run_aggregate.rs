//! The first phase of an aggregation whose keys are constant over runs of adjacent rows, as tags and time windows are
//! in a scan. Keys are evaluated and hashed once for each run. The result is right for rows in any order.
//!
//! A row of the input can also stand for many stored rows, which were aggregated before a join ([`CallInput`]).

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, UInt32Array};
use arrow::compute::{take_arrays, take_record_batch};
use arrow::datatypes::{Field, Int64Type, Schema, SchemaRef};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::common::Result;
use datafusion::common::cast::as_boolean_array;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::logical_expr::{ColumnarValue, EmitTo, GroupsAccumulator};
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::{
    EquivalenceProperties, GroupsAccumulatorAdapter, LexOrdering, OrderingRequirements, PhysicalExprRef,
};
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning, PlanProperties,
    SendableRecordBatchStream,
};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use sql_context::memory::query_context::check_cancelled;

use super::boilerplate::plan_methods;
use super::encoding::{Decoder, Encoder, Portable};
use super::key_runs::{evaluate_all, find_run_starts};
use super::memoized::MemoizedExpr;
use super::rebatch::split_batches;

/// The states are passed on when they would fill this many batches.
const OUTPUT_BATCHES_MAX: usize = 4;
/// Runs that are shorter on average are not worth finding.
const RUN_ROWS_MIN: usize = 4;
/// The number of batches after such a one in which no runs are sought.
const PAUSE_BATCHES: usize = 16;
/// The number of copies of weighted rows that are aggregated at once.
const REPEATED_ROWS_MAX: usize = 4096;

/// One aggregate function with its FILTER.
pub(crate) struct AggregateCall {
    pub(crate) function: Arc<AggregateFunctionExpr>,
    pub(crate) filter: Option<PhysicalExprRef>,
    pub(crate) input: CallInput,
}

/// The way in which a function reads the input. All but `Rows` need the *weight* of a row in its last column: the
/// number of stored rows that it stands for, or NULL if an outer join has found none.
#[derive(Serialize, Deserialize)]
pub(crate) enum CallInput {
    /// Its arguments, once for each row.
    Rows,
    /// Its arguments, as often as the weight says.
    RepeatedRows,
    /// The weight itself, for `count(*)`.
    Weight,
    /// Its partial states, from these columns.
    States(Range<usize>),
}

/// The operator. Its output has the keys, and then the states of each function.
#[derive(Clone)]
pub(crate) struct RunAggregateExec {
    input: Arc<dyn ExecutionPlan>,
    keys: Arc<[PhysicalExprRef]>,
    calls: Arc<[AggregateCall]>,
    /// The order of the input, if calls with ORDER BY rely on it.
    order: Option<LexOrdering>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl RunAggregateExec {
    pub(crate) fn new(
        input: Arc<dyn ExecutionPlan>,
        keys: Arc<[PhysicalExprRef]>,
        calls: Arc<[AggregateCall]>,
        schema: SchemaRef,
    ) -> Self {
        let partitions = Partitioning::UnknownPartitioning(input.output_partitioning().partition_count());
        let properties = PlanProperties::new(
            EquivalenceProperties::new(schema),
            partitions,
            EmissionType::Both,
            Boundedness::Bounded,
        );
        let metrics = ExecutionPlanMetricsSet::new();
        Self { input, keys, calls, order: None, properties: Arc::new(properties), metrics }
    }

    /// Returns a replacement for a partial aggregation that has neither grouping sets nor volatile keys.
    pub(crate) fn from_partial(aggregate: &AggregateExec) -> Self {
        let input = aggregate.input();
        let calls = aggregate.aggr_expr().iter().zip(aggregate.filter_expr()).map(|(function, filter)| AggregateCall {
            function: Arc::clone(function),
            filter: filter.clone(),
            input: CallInput::Rows,
        });
        let is_ordered = aggregate.aggr_expr().iter().any(|call| !call.order_bys().is_empty());
        let order = input.output_ordering().filter(|_| is_ordered).cloned();
        let keys = aggregate.group_expr().input_exprs().into();
        Self { order, ..Self::new(Arc::clone(input), keys, calls.collect(), aggregate.schema()) }
    }

    pub(crate) fn keys(&self) -> &[PhysicalExprRef] {
        &self.keys
    }
}

impl Portable for RunAggregateExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&self.input)?;
        to.put_exprs(&self.keys)?;
        to.put_list(&self.calls, |to, AggregateCall { function, filter, input }| {
            to.put_aggregate(function)?;
            to.put_exprs(filter.as_slice())?;
            to.put(input)
        })?;
        to.put_schema(&self.schema())
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        let input = from.take_plan()?;
        let rows = input.schema();
        let keys = from.take_exprs(&rows)?;
        let calls = from.take_list(|from| {
            let function = from.take_aggregate(&rows)?;
            let filter = from.take_exprs(&rows)?.pop();
            Ok(AggregateCall { function, filter, input: from.take()? })
        })?;
        Ok(Arc::new(Self::new(input, keys.into(), calls.into(), from.take_schema()?)))
    }
}

impl fmt::Debug for RunAggregateExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_as(DisplayFormatType::Default, f)
    }
}

impl DisplayAs for RunAggregateExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<_> = self.keys.iter().map(ToString::to_string).collect();
        let calls: Vec<_> = self.calls.iter().map(|call| call.function.name()).collect();
        write!(f, "RunAggregateExec: gby=[{}], aggr=[{}]", keys.join(", "), calls.join(", "))
    }
}

impl ExecutionPlan for RunAggregateExec {
    plan_methods!(name = "RunAggregateExec", properties, one_input, no_expressions, metrics);

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![self.order.clone().map(OrderingRequirements::from)]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        let plan = Self::new(children.swap_remove(0), Arc::clone(&self.keys), Arc::clone(&self.calls), self.schema());
        Ok(Arc::new(Self { order: self.order.clone(), ..plan }))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let batch_rows = context.session_config().batch_size();
        let reader = RunReader {
            memory: MemoryConsumer::new("an aggregation").with_can_spill(true).register(context.memory_pool()),
            baseline: BaselineMetrics::new(&self.metrics, partition),
            input: self.input.execute(partition, context)?.fuse(),
            plan: self.clone(),
            groups_max: batch_rows * OUTPUT_BATCHES_MAX,
            paused_batches: 0,
        };
        let batches = futures::stream::try_unfold(reader, async |mut reader| {
            Ok(reader.next_states().await?.map(|batch| (batch, reader)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), split_batches(batches, batch_rows))))
    }
}

/// Aggregates one partition.
struct RunReader {
    plan: RunAggregateExec,
    input: futures::stream::Fuse<SendableRecordBatchStream>,
    memory: MemoryReservation,
    baseline: BaselineMetrics,
    groups_max: usize,
    paused_batches: usize,
}

impl RunReader {
    /// Reads until the input ends, or the groups are too many to keep.
    async fn next_states(&mut self) -> Result<Option<RecordBatch>> {
        let describe_key = |key| {
            let hashed_expr = as_window_key(key).map_or(key, |memoized| &memoized.operand);
            Ok(Field::new("key", hashed_expr.data_type(&self.plan.input.schema())?, true))
        };
        let key_schema = Arc::new(Schema::new(self.plan.keys.iter().map(describe_key).collect::<Result<Vec<_>>>()?));
        let mut keys =
            (!self.plan.keys.is_empty()).then(|| new_group_values(key_schema, &GroupOrdering::None)).transpose()?;
        let mut accumulators =
            self.plan.calls.iter().map(|call| create_accumulator(&call.function)).collect::<Result<Vec<_>>>()?;

        // These are partial states, so a group may be returned more than once. If memory runs out, it is therefore
        // enough to return the groups early.
        let mut group_count = 0;
        while group_count < self.groups_max
            && let Some(batch) = self.input.try_next().await?
        {
            if batch.num_rows() == 0 {
                continue;
            }
            let groups = match &mut keys {
                Some(keys) => self.assign_groups(keys.as_mut(), &batch)?,
                None => BatchGroups::from_runs(vec![0, batch.num_rows()], vec![0]),
            };
            group_count = keys.as_ref().map_or(1, |keys| keys.len());
            for (call, accumulator) in self.plan.calls.iter().zip(&mut accumulators) {
                call.update(accumulator.as_mut(), &batch, &groups, group_count)?;
            }

            let bytes = accumulators
                .iter()
                .map(|accumulator| accumulator.size())
                .chain(keys.iter().map(|keys| keys.size()))
                .sum();
            if self.memory.try_resize(bytes).is_err() {
                break;
            }
        }
        if group_count == 0 {
            return Ok(None);
        }

        // Return the keys, followed by the states. A key that was grouped by its time window is only computed now.
        let mut columns = keys.map_or(Ok(Vec::new()), |mut keys| keys.emit(EmitTo::All))?;
        for (key, column) in self.plan.keys.iter().zip(&mut columns) {
            if let Some(function) = as_window_key(key) {
                *column = function.apply_to_distinct(Arc::clone(column))?;
            }
        }
        for mut accumulator in accumulators {
            columns.extend(accumulator.state(EmitTo::All)?);
        }
        self.memory.free();
        self.baseline.record_output(group_count);
        Ok(Some(RecordBatch::try_new(self.plan.schema(), columns)?))
    }

    fn assign_groups(&mut self, known: &mut dyn GroupValues, batch: &RecordBatch) -> Result<BatchGroups> {
        let mut groups = Vec::new();
        let rows = batch.num_rows();
        if self.paused_batches > 0 {
            self.paused_batches -= 1;
            known.intern(&evaluate_keys(&self.plan.keys, batch)?, &mut groups)?;
            return Ok(BatchGroups { of_rows: groups.into(), ..BatchGroups::default() });
        }
        let starts = UInt32Array::from(find_run_starts(&self.plan.keys, batch)?);
        if starts.len() * RUN_ROWS_MIN > rows {
            self.paused_batches = PAUSE_BATCHES;
        }
        let firsts = if batch.num_columns() == 0 { batch.slice(0, 1) } else { take_record_batch(batch, &starts)? };
        known.intern(&evaluate_keys(&self.plan.keys, &firsts)?, &mut groups)?;
        Ok(BatchGroups::from_runs(starts.values().iter().map(|start| *start as usize).chain([rows]).collect(), groups))
    }
}

/// The group numbers of the rows of a batch.
#[derive(Default)]
struct BatchGroups {
    /// The first row of each run, followed by the number of rows. Empty if the rows were hashed one by one.
    borders: Vec<usize>,
    of_runs: Vec<usize>,
    of_rows: std::cell::OnceCell<Vec<usize>>,
}

impl BatchGroups {
    fn from_runs(borders: Vec<usize>, of_runs: Vec<usize>) -> Self {
        Self { borders, of_runs, ..Self::default() }
    }

    fn list_by_row(&self) -> &[usize] {
        self.of_rows.get_or_init(|| {
            let mut groups = Vec::with_capacity(self.borders[self.of_runs.len()]);
            self.borders[1..].iter().zip(&self.of_runs).for_each(|(end, group)| groups.resize(*end, *group));
            groups
        })
    }
}

/// Returns a key that is constant within time windows. Rows are grouped by the window, and the key is computed at the
/// end.
fn as_window_key(key: &PhysicalExprRef) -> Option<&MemoizedExpr> {
    key.downcast_ref::<MemoizedExpr>().filter(|memoized| memoized.windows.is_some())
}

fn evaluate_keys(keys: &[PhysicalExprRef], batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
    let evaluate = |key| match as_window_key(key) {
        Some(MemoizedExpr { operand, windows: Some(windows), .. }) => {
            let times = operand.evaluate(batch)?.into_array(batch.num_rows())?;
            let starts = windows.list_starts(sql_functions::to_numbers::<Int64Type>(&times)?.values()).collect();
            Ok(arrow::compute::cast(&Int64Array::new(starts, times.nulls().cloned()), times.data_type())?)
        }
        _ => key.evaluate(batch)?.into_array(batch.num_rows()),
    };
    keys.iter().map(evaluate).collect()
}

/// Creates an accumulator for many groups, also if the function has none of its own.
pub(super) fn create_accumulator(function: &Arc<AggregateFunctionExpr>) -> Result<Box<dyn GroupsAccumulator>> {
    if function.groups_accumulator_supported() {
        return function.create_groups_accumulator();
    }
    let function = Arc::clone(function);
    Ok(Box::new(GroupsAccumulatorAdapter::new(move || function.create_accumulator())))
}

impl AggregateCall {
    /// Computes `count` for each run between `borders`.
    fn count_runs(&self, batch: &RecordBatch, borders: &[usize]) -> Result<ArrayRef> {
        let mut counted = BooleanBuffer::new_set(batch.num_rows());
        for argument in self.function.expressions() {
            match argument.evaluate(batch)? {
                ColumnarValue::Scalar(value) if !value.is_null() => {}
                values => {
                    if let Some(nulls) = values.into_array(batch.num_rows())?.logical_nulls() {
                        counted &= nulls.inner();
                    }
                }
            }
        }
        if let Some(filter) = &self.filter {
            let passed = filter.evaluate(batch)?.into_array(batch.num_rows())?;
            counted &= as_boolean_array(&passed)?.values();
            if let Some(nulls) = passed.nulls() {
                counted &= nulls.inner();
            }
        }
        let count = |run: &[usize]| counted.slice(run[0], run[1] - run[0]).count_set_bits() as i64;
        Ok(Arc::new(Int64Array::from_iter_values(borders.windows(2).map(count))))
    }

    fn update(
        &self,
        accumulator: &mut dyn GroupsAccumulator,
        batch: &RecordBatch,
        groups: &BatchGroups,
        total: usize,
    ) -> Result<()> {
        let is_count = self.function.fun().name() == "count" && !self.function.is_distinct();
        if is_count && matches!(self.input, CallInput::Rows) && !groups.borders.is_empty() {
            return accumulator.merge_batch(&[self.count_runs(batch, &groups.borders)?], &groups.of_runs, total);
        }
        let groups = groups.list_by_row();
        let read_counts = |at: usize, null: i64| {
            batch.column(at).as_primitive::<Int64Type>().iter().map(move |count| count.unwrap_or(null))
        };
        let counts = || read_counts(batch.num_columns() - 1, 1);

        let evaluate = || {
            let mut inputs = self.function.expressions();
            inputs.extend(self.function.order_bys().iter().map(|key| Arc::clone(&key.expr)).chain(self.filter.clone()));
            evaluate_all(&inputs, batch)
        };
        let mut add_rows = |columns: &[ArrayRef], groups: &[usize]| {
            let (args, filter) = columns.split_at(columns.len() - usize::from(self.filter.is_some()));
            accumulator.update_batch(
                args,
                groups,
                filter.first().map(|filter| as_boolean_array(filter)).transpose()?,
                total,
            )
        };
        match &self.input {
            CallInput::Rows => add_rows(&evaluate()?, groups),
            CallInput::RepeatedRows => {
                let columns = evaluate()?;
                // An accumulator assumes that each new group has a row in the batch.
                add_rows(&columns, groups)?;
                let mut rows = (0..)
                    .zip(counts())
                    .flat_map(|(row, count)| std::iter::repeat_n(row, count as usize - 1))
                    .peekable();
                while rows.peek().is_some() {
                    check_cancelled()?;
                    let rows = UInt32Array::from(Vec::from_iter(rows.by_ref().take(REPEATED_ROWS_MAX)));
                    let groups: Vec<_> = rows.values().iter().map(|row| groups[*row as usize]).collect();
                    add_rows(&take_arrays(&columns, &rows, None)?, &groups)?;
                }
                Ok(())
            }
            CallInput::Weight => {
                accumulator.merge_batch(&[Arc::new(Int64Array::from_iter_values(counts()))], groups, total)
            }
            CallInput::States(columns) if is_count => accumulator.merge_batch(
                &[Arc::new(Int64Array::from_iter_values(read_counts(columns.start, 0)))],
                groups,
                total,
            ),
            CallInput::States(columns) => accumulator.merge_batch(&batch.columns()[columns.clone()], groups, total),
        }
    }
}
