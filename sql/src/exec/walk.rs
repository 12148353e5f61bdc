//! Executes streaming window functions ([`crate::functions::walk`]) batch by batch. DataFusion's window operator would
//! buffer all rows of an execution partition.
//!
//! Only rows whose results are not known yet are buffered.
//!
//! Start reading at [`Walking::take`].

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::concat;
use arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_expr::{Distribution, EquivalenceProperties, LexOrdering, OrderingRequirements, PhysicalExpr};
use datafusion::physical_plan::distribution_requirements::InputDistributionRequirements;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{StandardWindowExpr, WindowAggExec, WindowExpr, WindowUDFExpr};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties, SendableRecordBatchStream,
    apply_expression_roots,
};
use futures::TryStreamExt;
use model::scan::cell_bytes;

use super::boilerplate::plan_methods;
use super::runs::{ascending, evaluate, runs};
use crate::functions::walk::{Begin, Walk, Walker};

/// The way in which the input of a streaming window function is brought into PARTITION BY and ORDER BY order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feed {
    /// DataFusion partitions and sorts the rows.
    Sorted,
    /// The vgroups return the rows table by table.
    ByTable,
    /// Like `ByTable`, but the input is hidden from optimizer rules that would distribute its batches over threads.
    Sealed,
}

/// The physical operator for streaming window functions. It outputs the input columns, followed by one column per
/// function.
#[derive(Clone, Debug)]
pub(crate) struct WalkExec {
    pub(crate) input: Arc<dyn ExecutionPlan>,
    pub(crate) feed: Feed,
    /// The functions to compute. All have the same PARTITION BY and ORDER BY.
    functions: Vec<(Arc<dyn WindowExpr>, Begin)>,
    properties: Arc<PlanProperties>,
}

impl WalkExec {
    /// Returns a replacement for `windows` if all its functions are streaming window functions with the same
    /// partitioning and order.
    pub(crate) fn instead_of(windows: &WindowAggExec) -> Option<Self> {
        let first = windows.window_expr().first()?;
        let walk = |expr: &Arc<dyn WindowExpr>| {
            let call = expr.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr();
            let walker = call.as_any().downcast_ref::<WindowUDFExpr>()?.fun().inner().downcast_ref::<Walker>()?;
            let alike = expr.partition_by() == first.partition_by() && expr.order_by() == first.order_by();
            alike.then(|| (Arc::clone(expr), walker.begin))
        };
        let functions = windows.window_expr().iter().map(walk).collect::<Option<_>>()?;
        let (input, properties) = (Arc::clone(windows.input()), Arc::clone(windows.properties()));
        Some(Self { input: Arc::clone(&input), feed: Feed::Sorted, functions, properties }.over(input, Feed::Sorted))
    }

    /// Returns a copy of this operator that reads from `input`.
    pub(crate) fn over(&self, input: Arc<dyn ExecutionPlan>, feed: Feed) -> Self {
        let mut new = Self { input, feed, ..self.clone() };
        let order = EquivalenceProperties::new_with_orderings(self.schema(), new.order());
        let partitions = new.input.output_partitioning().clone();
        new.properties =
            Arc::new(PlanProperties::new(order, partitions, EmissionType::Incremental, Boundedness::Bounded));
        new
    }

    /// Returns a window expression that has the partitioning and order common to all functions.
    pub(crate) fn window(&self) -> &dyn WindowExpr {
        self.functions[0].0.as_ref()
    }

    /// Returns the order that the operator requires of its input and preserves in its output.
    fn order(&self) -> Option<LexOrdering> {
        let keys = self.window().partition_by().iter().map(ascending);
        LexOrdering::new(keys.chain(self.window().order_by().iter().cloned())).filter(|_| self.feed == Feed::Sorted)
    }
}

impl DisplayAs for WalkExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.functions.iter().filter_map(|(expr, _)| expr.name().trim_start_matches('_').split('(').next());
        let feed = if self.feed == Feed::Sorted { "" } else { ", table by table" };
        write!(f, "WalkExec: {}{feed}", names.collect::<Vec<_>>().join(", "))
    }
}

impl ExecutionPlan for WalkExec {
    plan_methods!(name = "WalkExec", properties);

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        if self.feed == Feed::Sealed { Vec::new() } else { vec![&self.input] }
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        InputDistributionRequirements::new(match (self.feed, self.window().partition_by()) {
            (Feed::Sealed, _) => Vec::new(),
            (Feed::ByTable, _) => vec![Distribution::UnspecifiedDistribution],
            (Feed::Sorted, []) => vec![Distribution::SinglePartition],
            (Feed::Sorted, keys) => vec![Distribution::KeyPartitioned(keys.to_vec())],
        })
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![self.order().map(OrderingRequirements::from); self.children().len()]
    }

    fn apply_expressions(
        &self,
        f: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        apply_expression_roots(self.window().partition_by(), f)
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(match children.pop() {
            Some(input) => Arc::new(self.over(input, self.feed)),
            None => self,
        })
    }

    fn execute(&self, at: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let lane = |(expr, begin): &(Arc<dyn WindowExpr>, Begin)| Lane {
            arguments: expr.expressions(),
            begin: *begin,
            walk: None,
            cells: VecDeque::new(),
            decided: 0,
        };
        let walking = Walking {
            reserved: MemoryConsumer::new("a streaming window function").register(context.memory_pool()),
            input: Some(self.input.execute(at, context)?),
            schema: self.schema(),
            keys: self.window().partition_by().to_vec(),
            key: None,
            lanes: self.functions.iter().map(lane).collect(),
            waiting: VecDeque::new(),
        };
        let batches = futures::stream::try_unfold(walking, |mut walking| async move {
            Ok(walking.next().await?.map(|batch| (batch, walking)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

/// The execution state of one streaming window function.
struct Lane {
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    begin: Begin,
    walk: Option<Box<dyn Walk>>,
    /// The computed results for the oldest buffered rows, and their number.
    cells: VecDeque<ArrayRef>,
    decided: usize,
}

impl Lane {
    fn rows(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        let walk = match &mut self.walk {
            Some(walk) => walk,
            none => none.insert((self.begin)(arguments)?),
        };
        let cells = walk.rows(arguments)?;
        self.push(cells);
        Ok(())
    }

    fn end(&mut self) {
        if let Some(cells) = self.walk.take().and_then(|mut walk| walk.end()) {
            self.push(cells);
        }
    }

    fn push(&mut self, cells: ArrayRef) {
        self.decided += cells.len();
        self.cells.push_back(cells);
    }

    /// Removes and returns the results for the oldest `rows` rows.
    fn pop(&mut self, mut rows: usize) -> Result<ArrayRef> {
        self.decided -= rows;
        let mut parts = Vec::new();
        while rows > 0
            && let Some(mut cells) = self.cells.pop_front()
        {
            if cells.len() > rows {
                self.cells.push_front(cells.slice(rows, cells.len() - rows));
                cells = cells.slice(0, rows);
            }
            rows -= cells.len();
            parts.push(cells);
        }
        Ok(concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())?)
    }
}

/// The execution state of one output partition of [`WalkExec`].
struct Walking {
    reserved: MemoryReservation,
    /// The input stream, or `None` after it has ended.
    input: Option<SendableRecordBatchStream>,
    schema: SchemaRef,
    keys: Vec<Arc<dyn PhysicalExpr>>,
    /// The partition key of the last row.
    key: Option<Box<[u8]>>,
    lanes: Vec<Lane>,
    waiting: VecDeque<RecordBatch>,
}

impl Walking {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            let decided = |batch: &mut RecordBatch| self.lanes.iter().all(|lane| lane.decided >= batch.num_rows());
            if let Some(batch) = self.waiting.pop_front_if(decided) {
                self.reserved.shrink(cell_bytes(&batch));
                let cells = self.lanes.iter_mut().map(|lane| lane.pop(batch.num_rows()));
                let columns = batch.columns().iter().cloned().map(Ok).chain(cells).collect::<Result<_>>()?;
                return Ok(Some(RecordBatch::try_new(Arc::clone(&self.schema), columns)?));
            }
            let Some(input) = &mut self.input else { return Ok(None) };
            match input.try_next().await? {
                Some(batch) if batch.num_rows() == 0 => {}
                Some(batch) => self.take(batch)?,
                None => {
                    self.input = None;
                    self.lanes.iter_mut().for_each(Lane::end);
                }
            }
        }
    }

    /// Passes a batch to every function. Each function restarts at the start of a window partition.
    fn take(&mut self, batch: RecordBatch) -> Result<()> {
        self.reserved.try_grow(cell_bytes(&batch))?;
        let mut runs = runs(&self.keys, &batch)?;
        for lane in &mut self.lanes {
            let arguments = evaluate(&lane.arguments, &batch)?;
            for (at, run) in runs.iter().enumerate() {
                if at > 0 || self.key.as_ref() != Some(&run.key) {
                    lane.end();
                }
                lane.rows(&arguments.iter().map(|of| of.slice(run.rows.start, run.rows.len())).collect::<Vec<_>>())?;
            }
        }
        self.key = runs.pop().map(|run| run.key);
        self.waiting.push_back(batch);
        Ok(())
    }
}
