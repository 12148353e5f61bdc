//! Shields a part of a plan from DataFusion's rules.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::physical_expr::{EquivalenceProperties, LexOrdering};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, PlanProperties};

use crate::exec::pass_through::{PassThroughExec, Purpose};
use crate::tree::Tree;

/// Removes the optimization barriers that were inserted only for the duration of one optimizer rule.
pub(crate) fn remove_fences(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let find_input = |node: &_| PassThroughExec::find_input(node, Purpose::Fence { is_permanent: false });
    plan.transform_up(|node| Ok(find_input(&node).map_or(Transformed::no(node), Transformed::yes))).data()
}

/// Selects which sort orders of its input an optimization barrier reports to the operators above it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VisibleOrder {
    All,
    /// Report only the sort orders that the wrapped operator inherits from its first input, such as the left side of a
    /// join. That input's columns must come first in the output.
    FirstChild,
    None,
}

/// Wraps `input` in an optimization barrier. Unless it is permanent, it lasts until [`remove_fences`] is called.
pub(crate) fn add_fence(
    input: Arc<dyn ExecutionPlan>,
    order: VisibleOrder,
    is_permanent: bool,
) -> Arc<dyn ExecutionPlan> {
    let derive: fn(&Arc<dyn ExecutionPlan>) -> PlanProperties = match order {
        VisibleOrder::All => |input| replace_orders(input, input.equivalence_properties().clone()),
        VisibleOrder::FirstChild => |input| {
            let mut visible = input.equivalence_properties().clone();
            visible.clear_orderings();
            visible.add_orderings(first_child_orders(input));
            replace_orders(input, visible)
        },
        VisibleOrder::None => |input| replace_orders(input, EquivalenceProperties::new(input.schema())),
    };
    PassThroughExec::derive(Purpose::Fence { is_permanent }, input, derive)
}

fn replace_orders(input: &Arc<dyn ExecutionPlan>, visible: EquivalenceProperties) -> PlanProperties {
    PlanProperties::clone(input.properties()).with_eq_properties(visible)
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
