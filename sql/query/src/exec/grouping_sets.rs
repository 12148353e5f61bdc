//! Hides the properties of the input from GROUPING SETS, ROLLUP and CUBE.
//!
//! DataFusion assumes that input columns that are equal, constant or sorted remain so after grouping. That is wrong for
//! subtotal rows, in which each column can be NULL independently, and it would cause a required sort to be removed.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::{ExecutionPlan, Partitioning, PlanProperties};

use crate::exec::pass_through::{PassThroughExec, Purpose};

/// The rule that inserts an operator below aggregations with grouping sets. It must run before all rules that use
/// equivalences or orderings.
pub(crate) fn hide_input_properties(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let sets = node.downcast_ref::<AggregateExec>().is_some_and(|groups| !groups.group_expr().is_single());
    let Some(input) = node.children().first().filter(|_| sets).map(|input| Arc::clone(input)) else {
        return Ok(Transformed::no(node));
    };
    if input.is::<AggregateExec>() {
        return Ok(Transformed::no(node));
    }
    replace_children_if_necessary(node, vec![PassThroughExec::derive(Purpose::Unknown, input, forget_properties)])
        .map(Transformed::yes)
}

fn forget_properties(input: &Arc<dyn ExecutionPlan>) -> PlanProperties {
    let known = input.properties();
    let partitions = Partitioning::UnknownPartitioning(known.output_partitioning().partition_count());
    PlanProperties::new(EquivalenceProperties::new(input.schema()), partitions, known.emission_type, known.boundedness)
}
