//! Sorts again where DataFusion has lost track of an order, and would reject its own plan.
//!
//! It sorts each side of a UNION. If two columns are equal on each side, the union may then report its order by the other one.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::physical_expr::OrderingRequirements;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, replace_children_if_necessary};

use super::around::{PhysicalRule, around_physical};

/// Returns the rule, which repairs a plan that it rejects if it is the one that checks plans.
pub(super) fn restore_orders(rule: PhysicalRule) -> PhysicalRule {
    around_physical(rule, "SanityCheckPlan", |rule, plan, config| {
        rule.optimize(Arc::clone(&plan), config)
            .or_else(|_| rule.optimize(plan.transform_up(sort_inputs)?.data, config))
    })
}

fn sort_inputs(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let mut inputs: Vec<_> = node.children().into_iter().cloned().collect();
    for (input, required) in inputs.iter_mut().zip(node.required_input_ordering()) {
        if let Some(order) = required.map(OrderingRequirements::into_single)
            && !input.equivalence_properties().ordering_satisfy_requirement(order.clone())?
        {
            *input = Arc::new(SortExec::new(order.into(), Arc::clone(input)).with_preserve_partitioning(true));
        }
    }
    replace_children_if_necessary(node, inputs).map(Transformed::yes)
}
