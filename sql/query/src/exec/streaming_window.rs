//! Executes streaming window functions ([`sql_functions::streaming`]) batch by batch. DataFusion's window operator
//! would buffer all rows of an execution partition.
//!
//! Only rows whose results are not known yet are buffered.
//!
//! Start reading at [`WindowStream::process_batch`].

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::concat;
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_expr::expressions::Literal;
use datafusion::physical_expr::{Distribution, EquivalenceProperties, LexOrdering, OrderingRequirements, PhysicalExpr};
use datafusion::physical_plan::distribution_requirements::InputDistributionRequirements;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{StandardWindowExpr, WindowExpr, WindowUDFExpr};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties, SendableRecordBatchStream,
    apply_expression_roots,
};
use futures::TryStreamExt;
use model::scan::cell_bytes;
use serde::{Deserialize, Serialize};

use super::boilerplate::plan_methods;
use super::encoding::{Decoder, Encoder, Portable, coding_error};
use super::key_runs::{ascending, evaluate_all, split_into_runs};
use sql_functions::streaming::{EvaluatorFactory, StreamingEvaluator, StreamingFunction, neighbours};

/// The way in which the input of a streaming window function is brought into PARTITION BY and ORDER BY order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InputOrder {
    /// DataFusion partitions and sorts the rows.
    Sorted,
    /// The vgroups return the rows table by table.
    ByTable,
}

/// The physical operator for streaming window functions. It outputs the input columns, followed by one column per
/// function.
#[derive(Clone, Debug)]
pub(crate) struct WalkExec {
    input: Arc<dyn ExecutionPlan>,
    input_order: InputOrder,
    /// The functions to compute. All have the same PARTITION BY and ORDER BY.
    functions: Vec<StreamingCall>,
    properties: Arc<PlanProperties>,
}

/// The greatest offset of `lag` and `lead`. So many rows are copied for each batch.
const OFFSET_MAX: i64 = 1024;

#[derive(Clone, Debug)]
struct StreamingCall {
    expr: Arc<dyn WindowExpr>,
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    factory: EvaluatorFactory,
}

impl StreamingCall {
    fn try_new(expr: &Arc<dyn WindowExpr>, input_order: InputOrder) -> Option<Self> {
        let call = as_function_call(expr)?;
        let (arguments, factory): (_, EvaluatorFactory) = match call.fun().name() {
            _ if let Some(function) = call.fun().inner().downcast_ref::<StreamingFunction>() => {
                (expr.expressions(), function.new_evaluator)
            }
            _ if input_order == InputOrder::Sorted => return None,
            "lag" if is_simple_shift(call) => (call.args().to_vec(), neighbours::start_lag),
            "lead" if is_simple_shift(call) => (call.args().to_vec(), neighbours::start_lead),
            // This holds only if no rows tie; see `WalkExec::has_ranks`.
            "row_number" | "rank" | "dense_rank" => {
                (vec![Arc::clone(&expr.order_by().first()?.expr)], neighbours::start_row_number)
            }
            _ => return None,
        };
        Some(Self { expr: Arc::clone(expr), arguments, factory })
    }
}

fn as_function_call(expr: &Arc<dyn WindowExpr>) -> Option<&WindowUDFExpr> {
    expr.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr().as_any().downcast_ref()
}

/// Returns whether `lag` or `lead` has a small offset and a constant default, and respects NULLs.
fn is_simple_shift(call: &WindowUDFExpr) -> bool {
    let constants: Vec<_> = call.args().iter().map(|arg| arg.downcast_ref().map(Literal::value)).collect();
    let is_small =
        |offset: &ScalarValue| matches!(offset.cast_to(&DataType::Int64), Ok(ScalarValue::Int64(Some(0..=OFFSET_MAX))));
    // DataFusion has no accessor for IGNORE NULLS.
    format!("{call:?}").ends_with("ignore_nulls: false }")
        && match constants[..] {
            [None] => true,
            [None, Some(offset)] | [None, Some(offset), Some(_)] => is_small(offset),
            _ => false,
        }
}

impl WalkExec {
    /// Returns an operator for `calls`, which have one partitioning and order, if all can be computed batch by batch.
    pub(crate) fn try_new(
        window: &dyn ExecutionPlan,
        calls: &[Arc<dyn WindowExpr>],
        input: &Arc<dyn ExecutionPlan>,
        input_order: InputOrder,
    ) -> Option<Self> {
        let functions = calls.iter().map(|call| StreamingCall::try_new(call, input_order)).collect::<Option<_>>()?;
        let properties = Arc::clone(window.properties());
        Some(Self { input: Arc::clone(input), input_order, functions, properties }.with_input(Arc::clone(input)))
    }

    /// Returns whether a call gives equal results to rows that tie, which this operator cannot do.
    pub(crate) fn has_ranks(calls: &[Arc<dyn WindowExpr>]) -> bool {
        calls.iter().filter_map(as_function_call).any(|call| matches!(call.fun().name(), "rank" | "dense_rank"))
    }

    /// Returns a copy of this operator that reads from `input`.
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Self {
        let mut new = Self { input, ..self.clone() };
        let order = EquivalenceProperties::new_with_orderings(self.schema(), new.order());
        let partitions = new.input.output_partitioning().clone();
        new.properties =
            Arc::new(PlanProperties::new(order, partitions, EmissionType::Incremental, Boundedness::Bounded));
        new
    }

    /// Returns a window expression that has the partitioning and order common to all functions.
    fn window(&self) -> &dyn WindowExpr {
        self.functions[0].expr.as_ref()
    }

    /// Returns the order that the operator requires of its input and preserves in its output.
    fn order(&self) -> Option<LexOrdering> {
        let keys = self.window().partition_by().iter().map(ascending);
        LexOrdering::new(keys.chain(self.window().order_by().iter().cloned()))
            .filter(|_| self.input_order == InputOrder::Sorted)
    }
}

impl DisplayAs for WalkExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.functions.iter().filter_map(|call| call.expr.name().trim_start_matches('_').split('(').next());
        let feed = if self.input_order == InputOrder::Sorted { "" } else { ", table by table" };
        write!(f, "WalkExec: {}{feed}", names.collect::<Vec<_>>().join(", "))
    }
}

impl ExecutionPlan for WalkExec {
    plan_methods!(name = "WalkExec", properties, one_input);

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        InputDistributionRequirements::new(match (self.input_order, self.window().partition_by()) {
            (InputOrder::ByTable, _) => vec![Distribution::UnspecifiedDistribution],
            (InputOrder::Sorted, []) => vec![Distribution::SinglePartition],
            (InputOrder::Sorted, keys) => vec![Distribution::KeyPartitioned(keys.to_vec())],
        })
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![self.order().map(OrderingRequirements::from)]
    }

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        apply_expression_roots(self.window().partition_by(), f)
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(self.with_input(children.swap_remove(0))))
    }

    fn execute(&self, at: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let lane = |call: &StreamingCall| FunctionState {
            arguments: call.arguments.clone(),
            factory: call.factory,
            evaluator: None,
            results: VecDeque::new(),
            result_count: 0,
        };
        let walking = WindowStream {
            reserved: MemoryConsumer::new("a streaming window function").register(context.memory_pool()),
            input: Some(self.input.execute(at, context)?),
            schema: self.schema(),
            keys: self.window().partition_by().to_vec(),
            key: None,
            functions: self.functions.iter().map(lane).collect(),
            buffered: VecDeque::new(),
        };
        let batches = futures::stream::try_unfold(walking, |mut walking| async move {
            Ok(walking.next().await?.map(|batch| (batch, walking)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

impl Portable for WalkExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&self.input)?;
        to.put(&self.input_order)?;
        to.put_list(&self.functions, |to, call| to.put_window(&call.expr))?;
        to.put_properties(&self.properties)
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        let input = from.take_plan()?;
        let input_order = from.take()?;
        let functions = from.take_list(|from| {
            let call = StreamingCall::try_new(&from.take_window(&input.schema())?, input_order);
            call.ok_or_else(|| coding_error("a window function does not stream"))
        })?;
        Ok(Arc::new(Self { input, input_order, functions, properties: from.take_properties()? }))
    }
}

/// The execution state of one streaming window function.
struct FunctionState {
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    factory: EvaluatorFactory,
    evaluator: Option<Box<dyn StreamingEvaluator>>,
    /// The function's results that have not been output yet, in row order, starting with that of the oldest buffered
    /// input row.
    results: VecDeque<ArrayRef>,
    /// The total number of values in the arrays of `results`.
    result_count: usize,
}

impl FunctionState {
    fn process_rows(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        let walk = match &mut self.evaluator {
            Some(walk) => walk,
            none => none.insert((self.factory)(arguments)?),
        };
        let cells = walk.process_rows(arguments)?;
        self.push_results(cells);
        Ok(())
    }

    fn finish_partition(&mut self) {
        if let Some(cells) = self.evaluator.take().and_then(|mut walk| walk.finish()) {
            self.push_results(cells);
        }
    }

    fn push_results(&mut self, cells: ArrayRef) {
        self.result_count += cells.len();
        self.results.push_back(cells);
    }

    /// Removes and returns the results for the oldest `rows` rows.
    fn pop_results(&mut self, mut rows: usize) -> Result<ArrayRef> {
        self.result_count -= rows;
        let mut parts = Vec::new();
        while rows > 0
            && let Some(mut cells) = self.results.pop_front()
        {
            if cells.len() > rows {
                self.results.push_front(cells.slice(rows, cells.len() - rows));
                cells = cells.slice(0, rows);
            }
            rows -= cells.len();
            parts.push(cells);
        }
        Ok(concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())?)
    }
}

/// The execution state of one output partition of [`WalkExec`].
struct WindowStream {
    reserved: MemoryReservation,
    /// The input stream, or `None` after it has ended.
    input: Option<SendableRecordBatchStream>,
    schema: SchemaRef,
    keys: Vec<Arc<dyn PhysicalExpr>>,
    /// The partition key of the last row.
    key: Option<Box<[u8]>>,
    functions: Vec<FunctionState>,
    buffered: VecDeque<RecordBatch>,
}

impl WindowStream {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            let decided =
                |batch: &mut RecordBatch| self.functions.iter().all(|lane| lane.result_count >= batch.num_rows());
            if let Some(batch) = self.buffered.pop_front_if(decided) {
                self.reserved.shrink(cell_bytes(&batch));
                let cells = self.functions.iter_mut().map(|lane| lane.pop_results(batch.num_rows()));
                let columns = batch.columns().iter().cloned().map(Ok).chain(cells).collect::<Result<_>>()?;
                return Ok(Some(RecordBatch::try_new(Arc::clone(&self.schema), columns)?));
            }
            let Some(input) = &mut self.input else { return Ok(None) };
            match input.try_next().await? {
                Some(batch) if batch.num_rows() == 0 => {}
                Some(batch) => self.process_batch(batch)?,
                None => {
                    self.input = None;
                    self.functions.iter_mut().for_each(FunctionState::finish_partition);
                }
            }
        }
    }

    /// Passes a batch to every function. Each function restarts at the start of a window partition.
    fn process_batch(&mut self, batch: RecordBatch) -> Result<()> {
        self.reserved.try_grow(cell_bytes(&batch))?;
        let mut runs = split_into_runs(&self.keys, &batch)?;
        for lane in &mut self.functions {
            let arguments = evaluate_all(&lane.arguments, &batch)?;
            for (at, run) in runs.iter().enumerate() {
                if at > 0 || self.key.as_ref() != Some(&run.key) {
                    lane.finish_partition();
                }
                lane.process_rows(
                    &arguments
                        .iter()
                        .map(|argument| argument.slice(run.rows.start, run.rows.len()))
                        .collect::<Vec<_>>(),
                )?;
            }
        }
        self.key = runs.pop().map(|run| run.key);
        self.buffered.push_back(batch);
        Ok(())
    }
}
