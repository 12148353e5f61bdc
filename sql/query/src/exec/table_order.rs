//! Lets a window read rows that come table by table as if they were sorted.
//!
//! A window needs the rows of each partition together, but DataFusion can only ask for sorted partitions. One
//! [`TableOrderExec`] below the window therefore claims that order, and another above it takes the claim back.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};

use super::boilerplate::plan_methods;

/// Passes its input through, and declares another order.
#[derive(Clone, Debug)]
pub(crate) struct TableOrderExec {
    pub(crate) input: Arc<dyn ExecutionPlan>,
    /// Whether the input is hidden from the optimizer, which would repartition it.
    pub(crate) is_hidden: bool,
    properties: Arc<PlanProperties>,
}

impl TableOrderExec {
    pub(crate) fn new(input: Arc<dyn ExecutionPlan>, order: Option<LexOrdering>, is_hidden: bool) -> Self {
        let order = EquivalenceProperties::new_with_orderings(input.schema(), order);
        Self {
            properties: Arc::new(PlanProperties::clone(input.properties()).with_eq_properties(order)),
            input,
            is_hidden,
        }
    }
}

impl DisplayAs for TableOrderExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for TableOrderExec {
    plan_methods!(name = "TableOrderExec", properties, no_expressions);

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        if self.is_hidden { Vec::new() } else { vec![&self.input] }
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(children.pop().map(|input| Arc::new(Self { input, ..Self::clone(&self) })).unwrap_or(self))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}
