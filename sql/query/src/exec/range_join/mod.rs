//! A join whose bounds differ for each outer row, as in `r.ts BETWEEN b.began AND b.ended`, or which needs only the
//! best partners of each outer row, as for the reading before each event.
//!
//! The operator holds its left input, the *outer* rows, in an index of intervals. If they are few and its right input
//! is a scan, it [scans with each row's bounds](lookups). Otherwise it reads the right input once, and searches the
//! index for each row. Both ways only propose pairs, which the join's whole condition then tests.
//!
//! Start reading at [`matcher::Matcher`].

mod intervals;
mod lookups;
mod matcher;

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::{JoinType, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExprRef};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::joins::utils::{ColumnIndex, JoinFilter};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricBuilder};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties, SendableRecordBatchStream,
};
use futures::{StreamExt, TryStreamExt};

use super::boilerplate::plan_methods;
use super::rebatch::split_batches;
pub(crate) use lookups::ScanAccess;
use matcher::{Matcher, OuterRows};

type Plan = Arc<dyn ExecutionPlan>;

/// The expressions by which the rows of one side are matched. A pair can match only if its keys are equal and its
/// intervals overlap. A missing bound is infinite.
#[derive(Clone, Default)]
pub(crate) struct MatchColumns {
    pub(crate) keys: Vec<PhysicalExprRef>,
    pub(crate) lower: Option<PhysicalExprRef>,
    pub(crate) upper: Option<PhysicalExprRef>,
}

/// The definition of the join that a [`RangeJoinExec`] computes.
pub(crate) struct RangeJoin {
    /// Any type but a mark join.
    pub(crate) join_type: JoinType,
    pub(crate) left: MatchColumns,
    pub(crate) right: MatchColumns,
    /// The whole condition apart from the keys.
    pub(crate) filter: Option<JoinFilter>,
    /// The source of each column of `schema`.
    pub(crate) columns: Vec<ColumnIndex>,
    pub(crate) schema: SchemaRef,
    /// Set if the right input is a scan whose unmatched rows are not needed.
    pub(crate) access: Option<ScanAccess>,
}

/// Runs a [`RangeJoin`] on one thread.
#[derive(Clone)]
pub(crate) struct RangeJoinExec {
    inputs: [Plan; 2],
    join: Arc<RangeJoin>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl RangeJoinExec {
    pub(crate) fn new(inputs: [Plan; 2], join: RangeJoin) -> Self {
        let properties = PlanProperties::new(
            EquivalenceProperties::new(Arc::clone(&join.schema)),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Both,
            Boundedness::Bounded,
        );
        Self { inputs, join: Arc::new(join), properties: Arc::new(properties), metrics: ExecutionPlanMetricsSet::new() }
    }

    /// Returns whether the outer rows choose what the scan of the right input reads.
    pub(crate) fn narrows_scan(&self) -> bool {
        self.join.access.is_some()
    }

    async fn start_matching(self, context: Arc<TaskContext>) -> Result<Matcher> {
        let [left, right] = self.inputs;
        let outer = Arc::new(OuterRows::collect(left, &self.join.left, &context).await?);
        let batch_rows = context.session_config().batch_size();
        let lookups = MetricBuilder::new(&self.metrics).counter("lookups", 0);
        let inner = lookups::read_inner_rows(right, &self.join, &outer, lookups, context).await?;
        Ok(Matcher::new(self.join, outer, inner, batch_rows))
    }
}

impl fmt::Debug for RangeJoinExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_as(DisplayFormatType::Default, f)
    }
}

impl DisplayAs for RangeJoinExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RangeJoin { join_type, left, right, filter, access, .. } = &*self.join;
        write!(f, "RangeJoinExec: join_type={join_type}")?;
        left.keys.iter().zip(&right.keys).try_for_each(|(left, right)| write!(f, ", {left} = {right}"))?;
        filter.iter().try_for_each(|filter| write!(f, ", filter={}", filter.expression()))?;
        match access.as_ref().and_then(|access| access.ranking) {
            Some(ranking) => write!(f, ", best {} for each row", ranking.rows),
            None => Ok(()),
        }
    }
}

impl ExecutionPlan for RangeJoinExec {
    plan_methods!(name = "RangeJoinExec", properties, metrics, no_expressions);

    fn children(&self) -> Vec<&Plan> {
        self.inputs.iter().collect()
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false; 2]
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let inputs = [0, 1].map(|side| Arc::clone(&children[side]));
        Ok(Arc::new(Self { inputs, metrics: ExecutionPlanMetricsSet::new(), ..Arc::unwrap_or_clone(self) }))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let batch_rows = context.session_config().batch_size();
        let matcher = futures::stream::once(self.clone().start_matching(context));
        let batches = matcher.map_ok(Matcher::into_stream).try_flatten();
        let batches = batches.inspect_ok(move |batch| baseline.record_output(batch.num_rows())).boxed();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), split_batches(batches, batch_rows))))
    }
}
