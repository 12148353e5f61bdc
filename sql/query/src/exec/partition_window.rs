//! Evaluates the window functions that need a whole partition at once.
//!
//! DataFusion's operator buffers all its input, and reserves no memory for it. This one holds only the current
//! partition, and fails with 53200 if that does not fit.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::{concat, concat_batches};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_expr::window::WindowExpr;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::WindowAggExec;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};
use futures::{StreamExt, TryStreamExt};
use model::scan::cell_bytes;

use super::boilerplate::plan_methods;
use super::encoding::{Decoder, Encoder, Portable};
use super::key_runs::split_into_runs;

/// The number of copies of a partition that exist while it is evaluated: its batches, and their concatenation.
const INPUT_COPIES: usize = 2;

/// The rule that substitutes [`PartitionWindowExec`] for DataFusion's operator. It must run after all rules that match
/// on the shape of the plan.
pub(crate) fn replace_window(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(window) = node.downcast_ref::<WindowAggExec>() else { return Ok(Transformed::no(node)) };
    let input = Arc::clone(window.input());
    let properties = Arc::clone(window.properties());
    Ok(Transformed::yes(Arc::new(PartitionWindowExec { input, calls: window.window_expr().into(), properties })))
}

/// Appends the results of window functions to rows that are sorted by their partition keys.
#[derive(Clone, Debug)]
pub(crate) struct PartitionWindowExec {
    input: Arc<dyn ExecutionPlan>,
    calls: Arc<[Arc<dyn WindowExpr>]>,
    properties: Arc<PlanProperties>,
}

impl DisplayAs for PartitionWindowExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.calls.iter().map(|call| call.name()).collect();
        write!(f, "WindowAggExec: wdw=[{}]", names.join(", "))
    }
}

impl ExecutionPlan for PartitionWindowExec {
    plan_methods!(name = "WindowAggExec", properties, one_input, no_expressions);

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self { input: children.swap_remove(0), ..Self::clone(&self) }))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let batch_rows = context.session_config().batch_size();
        let reader = PartitionReader {
            memory: MemoryConsumer::new("a window function").register(context.memory_pool()),
            input: self.input.execute(partition, context)?.fuse(),
            window: self.clone(),
            pending: Vec::new(),
            last_key: Box::default(),
        };
        let batches = futures::stream::try_unfold(reader, async |mut reader| {
            Ok(reader.next_batch().await?.map(|batch| (batch, reader)))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), super::rebatch::split_batches(batches, batch_rows))))
    }
}

impl Portable for PartitionWindowExec {
    fn encode(&self, to: &mut Encoder<'_>) -> Result<()> {
        to.put_plan(&self.input)?;
        to.put_list(&self.calls, Encoder::put_window)?;
        to.put_properties(&self.properties)
    }

    fn decode(from: &mut Decoder<'_>) -> Result<Arc<dyn ExecutionPlan>> {
        let input = from.take_plan()?;
        let calls = from.take_list(|from| from.take_window(&input.schema()))?.into();
        Ok(Arc::new(Self { input, calls, properties: from.take_properties()? }))
    }
}

/// Collects the rows of one thread until their partition is complete.
struct PartitionReader {
    window: PartitionWindowExec,
    input: futures::stream::Fuse<SendableRecordBatchStream>,
    /// The rows that have not been evaluated yet.
    pending: Vec<RecordBatch>,
    /// The partition key of the last row that was read.
    last_key: Box<[u8]>,
    memory: MemoryReservation,
}

impl PartitionReader {
    /// Returns the results for one or more whole partitions.
    async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        while let Some(batch) = self.input.try_next().await? {
            if batch.num_rows() == 0 {
                continue;
            }
            let Some(last) = split_into_runs(self.window.calls[0].partition_by(), &batch)?.pop() else { continue };
            let mut results = None;
            if last.rows.start > 0 || last.key != self.last_key {
                self.hold(batch.slice(0, last.rows.start))?;
                results = self.evaluate_pending()?;
            }
            self.hold(batch.slice(last.rows.start, last.rows.len()))?;
            self.last_key = last.key;
            if results.is_some() {
                return Ok(results);
            }
        }
        self.evaluate_pending()
    }

    fn hold(&mut self, rows: RecordBatch) -> Result<()> {
        if rows.num_rows() > 0 {
            self.memory.try_grow(INPUT_COPIES * cell_bytes(&rows))?;
            self.pending.push(rows);
        }
        Ok(())
    }

    fn evaluate_pending(&mut self) -> Result<Option<RecordBatch>> {
        if self.pending.is_empty() {
            return Ok(None);
        }
        let rows = concat_batches(&self.window.input.schema(), &std::mem::take(&mut self.pending))?;
        let partitions = split_into_runs(self.window.calls[0].partition_by(), &rows)?;
        let mut columns = rows.columns().to_vec();
        for call in self.window.calls.iter() {
            let results = partitions.iter().map(|run| call.evaluate(&rows.slice(run.rows.start, run.rows.len())));
            let results = results.collect::<Result<Vec<_>>>()?;
            columns.push(concat(&results.iter().map(AsRef::as_ref).collect::<Vec<_>>())?);
        }
        self.memory.free();
        Ok(Some(RecordBatch::try_new(self.window.schema(), columns)?))
    }
}
