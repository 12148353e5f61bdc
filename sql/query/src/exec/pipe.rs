//! A generic pass-through operator. It returns the rows of its input unchanged, and applies a function to the stream of
//! batches.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};
use futures::stream::BoxStream;

use crate::exec::boilerplate::plan_methods;

/// A function that transforms the stream of batches of one partition.
pub(crate) type StreamTransform =
    fn(SendableRecordBatchStream, &TaskContext) -> BoxStream<'static, Result<RecordBatch>>;

/// Wraps `input` in an operator that applies `pipe` to each partition. EXPLAIN shows the operator as `name`.
pub(crate) fn wrap_in_pipe(
    name: &'static str,
    input: Arc<dyn ExecutionPlan>,
    pipe: StreamTransform,
) -> Arc<dyn ExecutionPlan> {
    Arc::new(PipeExec { name, input, pipe })
}

/// An operator that applies a [`StreamTransform`] to its input and preserves the input's order and other properties.
#[derive(Debug)]
struct PipeExec {
    name: &'static str,
    input: Arc<dyn ExecutionPlan>,
    pipe: StreamTransform,
}

impl DisplayAs for PipeExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl ExecutionPlan for PipeExec {
    plan_methods!(one_input, no_expressions);

    fn name(&self) -> &'static str {
        self.name
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        match children.pop() {
            Some(input) => Ok(wrap_in_pipe(self.name, input, self.pipe)),
            None => internal_err!("{} has no input", self.name),
        }
    }

    fn execute(&self, at: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let rows = (self.pipe)(self.input.execute(at, Arc::clone(&context))?, &context);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}
