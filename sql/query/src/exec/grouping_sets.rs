//! Hides the properties of the input from GROUPING SETS, ROLLUP and CUBE.
//!
//! DataFusion assumes that input columns that are equal, constant or sorted remain so after grouping. That is wrong for
//! subtotal rows, in which each column can be NULL independently, and it would cause a required sort to be removed.

use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties, SendableRecordBatchStream,
};

use crate::exec::boilerplate::plan_methods;

/// Passes its input through, but hides all of its orderings, equivalences and partitioning keys from the optimizer.
#[derive(Debug)]
pub(crate) struct UnknownExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl UnknownExec {
    fn new(input: Arc<dyn ExecutionPlan>) -> Self {
        let of = input.properties();
        let count = of.output_partitioning().partition_count();
        let properties = PlanProperties::new(
            EquivalenceProperties::new(input.schema()),
            Partitioning::UnknownPartitioning(count),
            of.emission_type,
            of.boundedness,
        );
        Self { input, properties: Arc::new(properties) }
    }
}

impl DisplayAs for UnknownExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UnknownExec")
    }
}

impl ExecutionPlan for UnknownExec {
    plan_methods!(name = "UnknownExec", properties, one_input, no_expressions);

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        match children.pop() {
            Some(input) => Ok(Arc::new(Self::new(input))),
            None => internal_err!("UnknownExec has no input"),
        }
    }

    fn execute(&self, at: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(at, context)
    }
}

/// The rule that inserts [`UnknownExec`] below aggregations with grouping sets. It must run before all rules that use
/// equivalences or orderings.
pub(crate) fn hide_input_properties(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let sets = node.downcast_ref::<AggregateExec>().is_some_and(|groups| !groups.group_expr().is_single());
    let Some(input) = node.children().first().filter(|_| sets).map(|input| Arc::clone(input)) else {
        return Ok(Transformed::no(node));
    };
    if input.is::<AggregateExec>() {
        return Ok(Transformed::no(node));
    }
    replace_children_if_necessary(node, vec![Arc::new(UnknownExec::new(input))]).map(Transformed::yes)
}
