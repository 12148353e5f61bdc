//! Aggregates each distinct value of a group once.
//!
//! Values that do not fit in memory are divided among temporary files by their hash, so that equal ones are in the same
//! part. Each part is then aggregated by itself, or divided again.
//!
//! Start reading at [`StateReader::next_batch`].

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{filter, filter_record_batch, is_not_null, take_arrays};
use arrow::datatypes::SchemaRef;
use datafusion::common::hash_utils::{QualityRandomState, create_hashes};
use datafusion::common::{Result, ScalarValue, internal_datafusion_err};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SpillFile, TaskContext};
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExprRef};
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, SpillMetrics};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, ExecutionPlanProperties, InputDistributionRequirements,
    PlanProperties, SendableRecordBatchStream, SpillManager,
};
use futures::{StreamExt, TryStreamExt};
use sql_context::memory::query_context::check_cancelled;

use super::sets::ValueSets;
use crate::exec::boilerplate::plan_methods;
use crate::exec::encoding::{Decoder, Encoder, Portable};
use crate::exec::run_aggregate::create_accumulator;

const CONSUMER: &str = "an aggregate with DISTINCT";
/// The number of parts into which values are divided.
const PART_COUNT: usize = 16;
/// Fewer bytes stay in memory, even if the query has none left.
const SPILL_BYTES_MIN: usize = 256 << 10;
/// The most times that values are divided. Only equal hashes can keep them together for so long.
const LEVELS_MAX: u64 = 8;

/// The operator. It reads the output of [`super::ValueRowsExec`], and returns keys and partial states.
///
/// A row with the states of the other calls is passed on. The states of each distinct call follow in rows of their own.
/// Wherever a row has nothing for a call, it has the state of an empty input.
#[derive(Clone, Debug)]
pub(crate) struct DistinctStatesExec {
    input: Arc<dyn ExecutionPlan>,
    /// The calls without their DISTINCT, in the order of the columns that are their arguments.
    calls: Vec<Arc<AggregateFunctionExpr>>,
    /// The states of all calls for an empty input. There is one for each output column after the keys.
    empty_states: Vec<ScalarValue>,
    /// Whether the groups may be divided among partitions.
    is_partitioned: bool,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

/// The columns of one distinct call.
struct CallColumns {
    argument: usize,
    states: Range<usize>,
}

impl DistinctStatesExec {
    pub(crate) fn new(
        input: Arc<dyn ExecutionPlan>,
        calls: Vec<Arc<AggregateFunctionExpr>>,
        empty_states: Vec<ScalarValue>,
        is_partitioned: bool,
        schema: SchemaRef,
    ) -> Self {
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(schema),
            input.output_partitioning().clone(),
            EmissionType::Both,
            Boundedness::Bounded,
        ));
        Self { input, calls, empty_states, is_partitioned, properties, metrics: ExecutionPlanMetricsSet::new() }
    }

    fn key_count(&self) -> usize {
        self.schema().fields().len() - self.empty_states.len()
    }

    fn locate_calls(&self) -> Result<Vec<CallColumns>> {
        let mut located: Vec<CallColumns> = Vec::new();
        for call in &self.calls {
            let argument = call.expressions()[0].downcast_ref::<Column>().map(Column::index);
            let argument = argument.ok_or_else(|| internal_datafusion_err!("distinct values must be a column"))?;
            let start = located.last().map_or(argument, |last| last.states.end + (argument - last.argument - 1));
            located.push(CallColumns { argument, states: start..start + call.state_fields()?.len() });
        }
        Ok(located)
    }

    /// Returns the empty states for some columns of the output.
    fn repeat_empty_states(&self, columns: Range<usize>, rows: usize) -> Result<Vec<ArrayRef>> {
        let key_count = self.key_count();
        columns.map(|at| self.empty_states[at - key_count].to_array_of_size(rows)).collect()
    }
}

impl Portable for DistinctStatesExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&self.input)?;
        to.put_list(&self.calls, |to, call| to.put_aggregate(call))?;
        to.put_list(&self.empty_states, |to, state| to.put_scalar(state))?;
        to.put(&self.is_partitioned)?;
        to.put_schema(&self.schema())
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        let input = from.take_plan()?;
        let calls = from.take_list(|from| from.take_aggregate(&input.schema()))?;
        let empty_states = from.take_list(|from| from.take_scalar())?;
        Ok(Arc::new(Self::new(input, calls, empty_states, from.take()?, from.take_schema()?)))
    }
}

impl DisplayAs for DistinctStatesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let calls: Vec<_> = self.calls.iter().map(|call| call.name()).collect();
        write!(f, "DistinctStatesExec: aggr=[{}]", calls.join(", "))
    }
}

impl ExecutionPlan for DistinctStatesExec {
    plan_methods!(name = "DistinctStatesExec", properties, one_input, no_expressions, metrics);

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        let schema = self.schema();
        let keys =
            (0..self.key_count()).map(|at| Arc::new(Column::new(schema.field(at).name(), at)) as PhysicalExprRef);
        InputDistributionRequirements::new(vec![match self.is_partitioned {
            true => Distribution::KeyPartitioned(keys.collect()),
            false => Distribution::SinglePartition,
        }])
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        let Self { calls, empty_states, is_partitioned, .. } = Self::clone(&self);
        Ok(Arc::new(Self::new(children.swap_remove(0), calls, empty_states, is_partitioned, self.schema())))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let columns = self.locate_calls()?;
        let metrics = SpillMetrics::new(&self.metrics, partition);
        let mut collectors = Vec::new();
        for (call, CallColumns { argument, .. }) in columns.iter().enumerate() {
            let schema = self.input.schema().project(&Vec::from_iter((0..self.key_count()).chain([*argument])))?;
            let spills = SpillManager::new(context.runtime_env(), metrics.clone(), Arc::new(schema));
            collectors.push(Collector::new(Part { call, level: 0, spills, files: Vec::new() })?);
        }
        let reader = StateReader {
            memory: MemoryConsumer::new(CONSUMER).with_can_spill(true).register(context.memory_pool()),
            batch_rows: context.session_config().batch_size(),
            input: self.input.execute(partition, context)?.fuse(),
            plan: self.clone(),
            columns,
            collectors,
            parts: Vec::new(),
            finished: Vec::new(),
        };
        let batches = futures::stream::try_unfold(reader, async |mut reader| {
            Ok(reader.next_batch().await?.map(|batch| (batch, reader)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

/// Processes one partition.
struct StateReader {
    plan: DistinctStatesExec,
    columns: Vec<CallColumns>,
    input: futures::stream::Fuse<SendableRecordBatchStream>,
    batch_rows: usize,
    memory: MemoryReservation,
    /// One for each call while the input is read, and afterwards one for the current part.
    collectors: Vec<Collector>,
    /// The parts that have yet to be read.
    parts: Vec<Part>,
    /// The groups that have yet to be returned, as the number of a call with batches of their keys and its states.
    finished: Vec<(usize, Vec<ArrayRef>)>,
}

impl StateReader {
    async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        while let Some(batch) = self.input.try_next().await? {
            let states = self.collect_values(&batch)?;
            if states.num_rows() > 0 {
                return self.complete_other_states(&states).map(Some);
            }
        }
        loop {
            if let Some((call, columns)) = self.finished.pop() {
                return self.complete_distinct_states(call, columns).map(Some);
            } else if let Some(collector) = self.collectors.pop() {
                self.finish_collector(collector)?;
            } else if let Some(part) = self.parts.pop() {
                self.read_part(part).await?;
            } else {
                self.memory.free();
                return Ok(None);
            }
        }
    }

    /// Passes the values in `batch` to their collectors, and returns the other rows.
    fn collect_values(&mut self, batch: &RecordBatch) -> Result<RecordBatch> {
        let keys = &batch.columns()[..self.plan.key_count()];
        let mut has_value = BooleanBuffer::new_unset(batch.num_rows());
        for (collector, CallColumns { argument, .. }) in self.collectors.iter_mut().zip(&self.columns) {
            let values = batch.column(*argument);
            let present = is_not_null(values)?;
            let columns = keys.iter().chain([values]).map(|column| filter(column, &present));
            collector.insert(&columns.collect::<Result<Vec<_>, _>>()?)?;
            has_value = &has_value | present.values();
        }
        self.fit_memory()?;
        Ok(filter_record_batch(batch, &BooleanArray::new(!&has_value, None))?)
    }

    fn complete_other_states(&self, states: &RecordBatch) -> Result<RecordBatch> {
        let mut columns = states.columns().to_vec();
        for CallColumns { states: place, .. } in &self.columns {
            columns.splice(place.start..=place.start, self.plan.repeat_empty_states(place.clone(), states.num_rows())?);
        }
        Ok(RecordBatch::try_new(self.plan.schema(), columns)?)
    }

    fn complete_distinct_states(&self, call: usize, mut columns: Vec<ArrayRef>) -> Result<RecordBatch> {
        let schema = self.plan.schema();
        let rows = columns[0].len();
        let place = &self.columns[call].states;
        let states = columns.split_off(self.plan.key_count());
        columns.extend(self.plan.repeat_empty_states(columns.len()..place.start, rows)?);
        columns.extend(states);
        columns.extend(self.plan.repeat_empty_states(place.end..schema.fields().len(), rows)?);
        Ok(RecordBatch::try_new(schema, columns)?)
    }

    /// Spills the largest collectors until the others fit.
    fn fit_memory(&mut self) -> Result<()> {
        check_cancelled()?;
        loop {
            let bytes = self.collectors.iter().map(Collector::size).sum();
            if self.memory.try_resize(bytes).is_ok() {
                return Ok(());
            }
            let candidates = self.collectors.iter_mut().filter(|collector| collector.is_worth_spilling());
            let Some(largest) = candidates.max_by_key(|collector| collector.size()) else {
                self.memory.resize(bytes);
                return Ok(());
            };
            largest.spill(self.batch_rows)?;
        }
    }

    fn finish_collector(&mut self, mut collector: Collector) -> Result<()> {
        if collector.parts.iter().any(|part| !part.files.is_empty()) {
            collector.spill(self.batch_rows)?;
            self.parts.extend(collector.parts);
        } else if collector.sets.count_members() > 0 {
            let call = collector.origin.call;
            let columns = collector.aggregate(&self.plan.calls[call], self.batch_rows)?;
            let rows = columns[0].len();
            for start in (0..rows).step_by(self.batch_rows) {
                let count = self.batch_rows.min(rows - start);
                self.finished.push((call, columns.iter().map(|column| column.slice(start, count)).collect()));
            }
        }
        self.fit_memory()
    }

    async fn read_part(&mut self, mut part: Part) -> Result<()> {
        let files = std::mem::take(&mut part.files);
        let spills = part.spills.clone();
        self.collectors = vec![Collector::new(part)?];
        for file in files {
            let mut batches = spills.read_spill_as_stream_unbuffered(file, None)?;
            while let Some(batch) = batches.try_next().await? {
                self.collectors[0].insert(batch.columns())?;
                self.fit_memory()?;
            }
        }
        Ok(())
    }
}

/// Some keys and values of one call. No other part has the same value for the same keys.
#[derive(Clone)]
struct Part {
    call: usize,
    /// The number of times that the values have been divided.
    level: u64,
    spills: SpillManager,
    files: Vec<Arc<dyn SpillFile>>,
}

/// Removes the duplicates from one part.
struct Collector {
    origin: Part,
    /// The keys of the groups, or `None` without GROUP BY.
    keys: Option<Box<dyn GroupValues>>,
    sets: ValueSets,
    /// The smaller parts to which it has spilled.
    parts: Vec<Part>,
}

impl Collector {
    fn new(origin: Part) -> Result<Self> {
        let schema = origin.spills.schema();
        let sets = ValueSets::new(schema.field(schema.fields().len() - 1).data_type())?;
        Ok(Self { keys: Self::create_keys(schema)?, sets, parts: Vec::new(), origin })
    }

    fn create_keys(schema: &SchemaRef) -> Result<Option<Box<dyn GroupValues>>> {
        let keys = schema.project(&Vec::from_iter(0..schema.fields().len() - 1))?;
        (!keys.fields().is_empty()).then(|| new_group_values(Arc::new(keys), &GroupOrdering::None)).transpose()
    }

    fn size(&self) -> usize {
        self.sets.size() + self.keys.as_ref().map_or(0, |keys| keys.size())
    }

    fn is_worth_spilling(&self) -> bool {
        self.size() >= SPILL_BYTES_MIN && self.sets.count_members() > 1 && self.origin.level < LEVELS_MAX
    }

    /// Adds rows that have the keys and then a value.
    fn insert(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let (key_columns, values) = columns.split_at(columns.len() - 1);
        let mut groups = Vec::new();
        match &mut self.keys {
            Some(keys) if !values[0].is_empty() => keys.intern(key_columns, &mut groups)?,
            _ => groups.resize(values[0].len(), 0),
        }
        self.sets.insert(&values[0], groups.into_iter())
    }

    /// Removes the keys of all groups and returns them. There must be a group.
    fn take_keys(&mut self) -> Result<Vec<ArrayRef>> {
        let keys = std::mem::replace(&mut self.keys, Self::create_keys(self.origin.spills.schema())?);
        keys.map_or(Ok(Vec::new()), |mut keys| keys.emit(EmitTo::All))
    }

    /// Moves all members to the files of their parts.
    fn spill(&mut self, batch_rows: usize) -> Result<()> {
        if self.sets.count_members() == 0 {
            return Ok(());
        }
        let keys = self.take_keys()?;
        let members = self.sets.take_members()?;
        let level = self.origin.level + 1;
        let seed = QualityRandomState::with_seed(level);
        let mut key_hashes = vec![0; keys.first().map_or(1, |key| key.len())];
        let mut value_hashes = vec![0; members.values.len()];
        create_hashes(&keys, &seed, &mut key_hashes)?;
        create_hashes([&members.values], &seed, &mut value_hashes)?;
        let mut divided = vec![Vec::new(); PART_COUNT];
        for &(group, value) in &members.pairs {
            let hash = key_hashes[group as usize] ^ (value_hashes[value as usize] >> 32);
            divided[hash as usize % PART_COUNT].push((group, value));
        }

        self.parts.resize(PART_COUNT, Part { level, ..self.origin.clone() });
        for (part, pairs) in self.parts.iter_mut().zip(divided).filter(|(_, pairs)| !pairs.is_empty()) {
            let mut file = part.spills.create_in_progress_file(CONSUMER)?;
            for pairs in pairs.chunks(batch_rows) {
                let groups = UInt32Array::from_iter_values(pairs.iter().map(|(group, _)| *group));
                let mut columns = take_arrays(&keys, &groups, None)?;
                columns.push(members.take_values(pairs)?);
                file.append_batch(&RecordBatch::try_new(Arc::clone(part.spills.schema()), columns)?)?;
            }
            part.files.extend(file.finish()?);
        }
        Ok(())
    }

    /// Returns the keys of all groups, followed by their states.
    fn aggregate(mut self, call: &Arc<AggregateFunctionExpr>, batch_rows: usize) -> Result<Vec<ArrayRef>> {
        let members = self.sets.take_members()?;
        let mut accumulator = create_accumulator(call)?;
        for pairs in members.pairs.chunks(batch_rows) {
            let groups: Vec<_> = pairs.iter().map(|(group, _)| *group as usize).collect();
            accumulator.update_batch(&[members.take_values(pairs)?], &groups, None, groups[groups.len() - 1] + 1)?;
        }
        Ok([self.take_keys()?, accumulator.state(EmitTo::All)?].concat())
    }
}
