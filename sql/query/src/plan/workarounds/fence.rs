//! An operator that shields a part of a plan from DataFusion's rules.

use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, SendableRecordBatchStream,
};

use crate::exec::boilerplate::plan_methods;
use crate::tree::Tree;

/// Removes the optimization barriers ([`FenceExec`]) that were inserted only for the duration of one optimizer rule.
pub(crate) fn remove_fences(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let remove = |node: Arc<dyn ExecutionPlan>| match node.downcast_ref::<FenceExec>() {
        Some(fence) if !fence.is_permanent => Ok(Transformed::yes(Arc::clone(&fence.input))),
        _ => Ok(Transformed::no(node)),
    };
    plan.transform_up(remove).data()
}

/// Selects which sort orders of its input an optimization barrier ([`FenceExec`]) reports to the operators above it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VisibleOrder {
    All,
    /// Report only the sort orders that the wrapped operator inherits from its first input, such as the left side of a
    /// join. That input's columns must come first in the output.
    FirstChild,
    None,
}

/// Passes its input through unchanged. The optimizer cannot push anything below it.
#[derive(Debug)]
pub(crate) struct FenceExec {
    order: VisibleOrder,
    is_permanent: bool,
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl FenceExec {
    /// Wraps `input` in an optimization barrier that lasts until [`remove_fences`] is called.
    pub(crate) fn temporary(input: Arc<dyn ExecutionPlan>, order: VisibleOrder) -> Arc<dyn ExecutionPlan> {
        Arc::new(Self::new(input, order, false))
    }

    /// Wraps `input` in an optimization barrier that stays in the final plan.
    pub(crate) fn permanent(input: Arc<dyn ExecutionPlan>, order: VisibleOrder) -> Arc<dyn ExecutionPlan> {
        Arc::new(Self::new(input, order, true))
    }

    fn new(input: Arc<dyn ExecutionPlan>, order: VisibleOrder, is_permanent: bool) -> Self {
        let mut visible = input.properties().equivalence_properties().clone();
        match order {
            VisibleOrder::All => {}
            VisibleOrder::FirstChild => {
                visible.clear_orderings();
                visible.add_orderings(first_child_orders(&input));
            }
            VisibleOrder::None => visible = EquivalenceProperties::new(input.schema()),
        }
        let properties = Arc::new(PlanProperties::clone(input.properties()).with_eq_properties(visible));
        Self { order, is_permanent, input, properties }
    }
}

/// Returns the sort orders that the join or window operator `node` inherits from its first input. A later rule may have
/// put other operators on top of it. They are skipped if they keep the columns and the row order.
fn first_child_orders(node: &Arc<dyn ExecutionPlan>) -> Vec<LexOrdering> {
    match node.children().as_slice() {
        _ if node.maintains_input_order().first() != Some(&true) => Vec::new(),
        [child] if child.schema() == node.schema() => first_child_orders(child),
        [child, ..] => child.properties().equivalence_properties().oeq_class().to_vec(),
        [] => Vec::new(),
    }
}

impl DisplayAs for FenceExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for FenceExec {
    plan_methods!(name = "FenceExec", properties, one_input, no_expressions);

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        children.pop().map_or_else(
            || internal_err!("FenceExec has no input"),
            |input| Ok(Arc::new(Self::new(input, self.order, self.is_permanent)) as _),
        )
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}
