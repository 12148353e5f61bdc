//! Executes ASOF and WINDOW joins, which match each row of the preserved side with the rows of the other side that are
//! close to it in time.
//!
//! Both sides arrive sorted by keys and time, or are sorted here ([`sort`]). [`merge`] then reads each side once.

mod merge;
mod sort;

use std::fmt;
use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch};
use arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{Distribution, EquivalenceProperties, LexOrdering, OrderingRequirements, PhysicalExpr};
use datafusion::physical_plan::distribution_requirements::InputDistributionRequirements;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, SpillMetrics};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties, SendableRecordBatchStream,
    apply_expression_roots,
};
use serde::{Deserialize, Serialize};

use super::boilerplate::plan_methods;
use super::encoding::{Decoder, Encoder, Portable};
use super::key_runs::ascending;
use merge::MergeJoinStream;
use sql_functions::to_numbers;

/// Defines which rows an ASOF or WINDOW join matches to an outer row (a left row in a LEFT join). It limits their
/// distance in time from that row, and their number.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct MatchRange {
    /// The minimum of a match's time minus the outer row's time, in the unit of the time column. `None` means
    /// unbounded.
    pub(crate) from: Option<i64>,
    /// The maximum of a match's time minus the outer row's time, in the unit of the time column. `None` means
    /// unbounded.
    pub(crate) to: Option<i64>,
    /// The maximum number of matches per row.
    pub(crate) limit: usize,
    /// Whether the limit keeps the newest matches rather than the oldest.
    pub(crate) newest: bool,
}

impl MatchRange {
    /// Returns the earliest time that a match of a row at `time` can have.
    pub(crate) fn earliest_match(&self, time: i64) -> i64 {
        self.from.map_or(i64::MIN, |from| time.saturating_add(from))
    }

    /// Returns the latest time that a match of a row at `time` can have.
    pub(crate) fn latest_match(&self, time: i64) -> i64 {
        self.to.map_or(i64::MAX, |to| time.saturating_add(to))
    }
}

/// One input of the join, with its key and time expressions.
#[derive(Clone, Debug)]
pub(crate) struct JoinInput {
    pub(crate) input: Arc<dyn ExecutionPlan>,
    pub(crate) keys: Vec<Arc<dyn PhysicalExpr>>,
    pub(crate) time: Arc<dyn PhysicalExpr>,
    /// Orders the rows with equal times, if the input has a composite key.
    pub(crate) second_key: Option<Arc<dyn PhysicalExpr>>,
    /// Whether the join sorts this input itself.
    pub(crate) needs_sort: bool,
}

impl JoinInput {
    fn evaluate_times(&self, batch: &RecordBatch) -> Result<Int64Array> {
        to_numbers(&self.time.evaluate(batch)?.into_array(batch.num_rows())?)
    }

    fn order(&self) -> Option<LexOrdering> {
        LexOrdering::new(self.keys.iter().chain([&self.time]).chain(&self.second_key).map(ascending))
    }
}

/// The physical operator for ASOF and WINDOW joins. It outputs each row of the outer input with the columns of its
/// matches from the other input, or with NULLs if it has none.
#[derive(Debug)]
pub(crate) struct NearestExec {
    sides: [JoinInput; 2],
    match_range: MatchRange,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl NearestExec {
    /// Creates the join. `sides[0]` is the preserved side, whose order and partitioning the output keeps.
    pub(crate) fn new(sides: [JoinInput; 2], reach: MatchRange, schema: SchemaRef) -> Self {
        let order = EquivalenceProperties::new_with_orderings(schema, sides[0].order());
        let partitions = sides[0].input.output_partitioning().clone();
        let properties = PlanProperties::new(order, partitions, EmissionType::Incremental, Boundedness::Bounded);
        Self { sides, match_range: reach, properties: Arc::new(properties), metrics: ExecutionPlanMetricsSet::new() }
    }

    /// Returns a copy of the join that sorts its inputs itself, replacing the sorts that DataFusion inserted below it.
    pub(crate) fn with_internal_sort(&self) -> Self {
        let sides = self.sides.clone().map(|side| match side.input.downcast_ref::<SortExec>() {
            Some(sort) if sort.fetch().is_none() && side.second_key.is_none() => {
                JoinInput { input: Arc::clone(sort.input()), needs_sort: true, ..side }
            }
            _ => side,
        });
        Self::new(sides, self.match_range, self.schema())
    }

    /// Executes one partition of an input and returns its rows sorted by keys and time.
    fn execute_input(
        &self,
        side: &JoinInput,
        at: usize,
        context: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let rows = side.input.execute(at, Arc::clone(context))?;
        Ok(if side.needs_sort {
            sort::sort_partition(rows, side, context, SpillMetrics::new(&self.metrics, at))
        } else {
            rows
        })
    }
}

impl DisplayAs for NearestExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MatchRange { from, to, limit, newest } = self.match_range;
        let end = |end: Option<i64>, none: &str| end.map_or_else(|| none.to_owned(), |ticks| ticks.to_string());
        write!(f, "NearestExec: within=[{}, {}]", end(from, "-∞"), end(to, "∞"))?;
        if self.sides.iter().any(|side| side.needs_sort) {
            f.write_str(", sorting")?;
        }
        if limit < usize::MAX {
            write!(f, ", {}={limit}", if newest { "newest" } else { "oldest" })?;
        }
        Ok(())
    }
}

impl ExecutionPlan for NearestExec {
    plan_methods!(name = "NearestExec", properties, metrics);

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.sides.iter().map(|side| &side.input).collect()
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        if self.sides[0].keys.is_empty() {
            return InputDistributionRequirements::new(vec![Distribution::SinglePartition; 2]);
        }
        InputDistributionRequirements::co_partitioned(
            self.sides.iter().map(|side| Distribution::KeyPartitioned(side.keys.clone())).collect(),
        )
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        self.sides
            .iter()
            .map(|side| side.order().filter(|_| !side.needs_sort).map(OrderingRequirements::from))
            .collect()
    }

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        apply_expression_roots(
            self.sides.iter().flat_map(|side| side.keys.iter().chain([&side.time]).chain(&side.second_key)),
            f,
        )
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        let mut sides = self.sides.clone();
        sides.iter_mut().zip(children).for_each(|(side, input)| side.input = input);
        Ok(Arc::new(Self::new(sides, self.match_range, self.schema())))
    }

    fn execute(&self, at: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let merge = MergeJoinStream::new(self, at, &context)?;
        let batches = futures::stream::try_unfold(merge, |mut merge| async move {
            Ok(merge.next().await?.map(|batch| (batch, merge)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

impl Portable for NearestExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        for JoinInput { input, keys, time, second_key, needs_sort } in &self.sides {
            to.put_plan(input)?;
            to.put_exprs(keys)?;
            to.put_expr(time)?;
            to.put_exprs(second_key.as_slice())?;
            to.put(needs_sort)?;
        }
        to.put(&self.match_range)?;
        to.put_schema(&self.schema())
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        let mut take_side = || -> Result<JoinInput> {
            let input = from.take_plan()?;
            let keys = from.take_exprs(&input.schema())?;
            let time = from.take_expr(&input.schema())?;
            let second_key = from.take_exprs(&input.schema())?.pop();
            Ok(JoinInput { input, keys, time, second_key, needs_sort: from.take()? })
        };
        let sides = [take_side()?, take_side()?];
        Ok(Arc::new(Self::new(sides, from.take()?, from.take_schema()?)))
    }
}
