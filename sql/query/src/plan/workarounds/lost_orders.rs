//! Adds a sort where DataFusion has lost track of an order and would reject its own plan.
//!
//! This happens when it sorts each input of a UNION. If two columns are equal in every input, the union may report its
//! order in terms of the other column.
//!
//! Without this module, the SQL case `query/planner_rules` fails at:
//!
//! ```sql
//! SELECT k, g AS x, g AS y FROM t UNION ALL SELECT k, g, g FROM t ORDER BY k DESC, y
//! ```

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::OrderingRequirements;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, replace_children_if_necessary};

use crate::plan::rule_wrapper::{PhysicalRule, wrap_physical_rule};
use crate::tree::Tree;

/// Wraps DataFusion's plan sanity check so that a rejected plan is repaired with sorts and checked again. Returns other
/// rules unchanged.
pub(crate) fn restore_orders(rule: PhysicalRule) -> PhysicalRule {
    wrap_physical_rule(rule, "SanityCheckPlan", |rule, plan, config| {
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
