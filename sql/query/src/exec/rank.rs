//! Computes `row_number`, `rank` or `dense_rank` of sorted rows by comparing each row with the one before.
//!
//! DataFusion's operator keeps a batch and a state for each partition, which takes most of the time when partitions
//! have few rows.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, RecordBatch, UInt64Array, make_comparator};
use datafusion::arrow::compute::SortOptions;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, StandardWindowExpr, WindowUDFExpr};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, InputOrderMode, PlanProperties, SendableRecordBatchStream,
    apply_expression_roots,
};
use futures::StreamExt;
use serde::{Deserialize, Serialize};

use super::encoding::{Decoder, Encoder, Portable};
use crate::exec::boilerplate::plan_methods;

type Plan = Arc<dyn ExecutionPlan>;

/// The rule that replaces DataFusion's window operator with the faster [`RankExec`] for `row_number`, `rank` and
/// `dense_rank`. It must run after the rules that sort and partition the input.
pub(crate) fn replace_ranking(node: Plan) -> Result<Transformed<Plan>> {
    let rank = node.downcast_ref().and_then(RankExec::replace_window);
    Ok(rank.map_or(Transformed::no(node), |rank| Transformed::yes(Arc::new(rank) as Plan)))
}

/// The ranking functions that [`RankExec`] computes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum RankFunction {
    RowNumber,
    Rank,
    DenseRank,
}

/// Appends the result of a ranking function to each row.
#[derive(Clone, Debug)]
pub(crate) struct RankExec {
    input: Plan,
    function: RankFunction,
    /// The keys of PARTITION BY, followed by those of ORDER BY if ties matter.
    keys: Vec<Arc<dyn PhysicalExpr>>,
    partition_keys: usize,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

/// The ranking state that is carried from one batch to the next.
#[derive(Default)]
struct RankState {
    /// The partition and sort key columns of the previous non-empty batch. Its last row is compared with the first row
    /// of the next batch.
    keys: Vec<ArrayRef>,
    row_number: u64,
    rank: u64,
}

impl RankExec {
    fn replace_window(window: &BoundedWindowAggExec) -> Option<Self> {
        let [expr] = window.window_expr() else { return None };
        let call = expr.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr();
        let function = match call.as_any().downcast_ref::<WindowUDFExpr>()?.fun().name() {
            "row_number" => RankFunction::RowNumber,
            "rank" => RankFunction::Rank,
            "dense_rank" => RankFunction::DenseRank,
            _ => return None,
        };

        let mut keys = expr.partition_by().to_vec();
        let partition_keys = keys.len();
        if function != RankFunction::RowNumber {
            keys.extend(expr.order_by().iter().map(|sort| Arc::clone(&sort.expr)));
        }

        let input = Arc::clone(window.input());
        // Equal values of other types may have different representations.
        let is_comparable = keys.iter().all(|key| {
            key.data_type(&input.schema())
                .is_ok_and(|data_type| data_type.is_integer() || data_type.is_temporal() || data_type.is_string())
        });
        let properties = Arc::clone(window.properties());
        let metrics = ExecutionPlanMetricsSet::new();
        (is_comparable && window.input_order_mode == InputOrderMode::Sorted).then_some(Self {
            input,
            function,
            keys,
            partition_keys,
            properties,
            metrics,
        })
    }

    fn rank_batch(&self, batch: &RecordBatch, state: &mut RankState) -> Result<RecordBatch> {
        let rows = batch.num_rows();
        if rows == 0 {
            return Ok(RecordBatch::new_empty(self.schema()));
        }
        let keys: Vec<ArrayRef> =
            self.keys.iter().map(|key| key.evaluate(batch)?.into_array(rows)).collect::<Result<_>>()?;

        // For each row, the first key in which it differs from the row before.
        let mut changes = vec![None; rows];
        for (at, key) in keys.iter().enumerate().rev() {
            if let Some(before) = state.keys.get(at)
                && make_comparator(before, key, SortOptions::default())?(before.len() - 1, 0).is_ne()
            {
                changes[0] = Some(at);
            }
            let compare = make_comparator(key, key, SortOptions::default())?;
            (1..rows).filter(|row| compare(row - 1, *row).is_ne()).for_each(|row| changes[row] = Some(at));
        }
        state.keys = keys;

        // A change in a partition key restarts the numbering. A change in a sort key starts a new rank.
        let ranks = UInt64Array::from_iter_values(changes.into_iter().map(|change| {
            state.row_number =
                if change.is_some_and(|key| key < self.partition_keys) { 1 } else { state.row_number + 1 };
            state.rank = match (self.function, change) {
                _ if state.row_number == 1 => 1,
                (RankFunction::RowNumber, _) | (RankFunction::Rank, Some(_)) => state.row_number,
                (RankFunction::DenseRank, Some(_)) => state.rank + 1,
                (_, None) => state.rank,
            };
            state.rank
        }));

        let mut columns = batch.columns().to_vec();
        columns.push(Arc::new(ranks));
        Ok(RecordBatch::try_new(self.schema(), columns)?)
    }
}

impl DisplayAs for RankExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<_> = self.keys[..self.partition_keys].iter().map(ToString::to_string).collect();
        write!(f, "RankExec: {:?}, partition_by=[{}]", self.function, keys.join(", "))
    }
}

impl ExecutionPlan for RankExec {
    plan_methods!(name = "RankExec", properties, one_input, metrics);

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        apply_expression_roots(&self.keys, f)
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        let Some(input) = children.pop() else { return internal_err!("RankExec has no input") };
        Ok(Arc::new(Self { input, metrics: ExecutionPlanMetricsSet::new(), ..self.as_ref().clone() }))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let operator = self.clone();
        let mut state = RankState::default();
        let baseline = BaselineMetrics::new(&self.metrics, partition);
        let batches = self.input.execute(partition, context)?.map(move |batch| {
            let _timer = baseline.elapsed_compute().timer();
            operator.rank_batch(&batch?, &mut state).inspect(|batch| baseline.record_output(batch.num_rows()))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

impl Portable for RankExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&self.input)?;
        to.put(&(self.function, self.partition_keys))?;
        to.put_exprs(&self.keys)?;
        to.put_properties(&self.properties)
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Plan> {
        let input = from.take_plan()?;
        let (function, partition_keys) = from.take()?;
        let keys = from.take_exprs(&input.schema())?;
        let properties = from.take_properties()?;
        Ok(Arc::new(Self {
            input,
            function,
            keys,
            partition_keys,
            properties,
            metrics: ExecutionPlanMetricsSet::new(),
        }))
    }
}
