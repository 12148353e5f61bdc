//! Keeps LIMIT and OFFSET correct while DataFusion inserts sorts.
//!
//! DataFusion pushes a sort below a limit together with the number of rows to fetch, but ignores the rows that the
//! limit skips. While that rule runs, each OFFSET below an operator that needs an order is therefore hidden behind a
//! fence that exposes no order.
//!
//! DataFusion also removes the sort below a limit if a projection between them drops the sort keys. The limit is
//! therefore moved directly above its sort.
//!
//! Without this module, the SQL case `query/pages` fails at:
//!
//! ```sql
//! SELECT n FROM (SELECT n, tag FROM t ORDER BY n LIMIT 3 OFFSET 2) p ORDER BY n, tag
//! ```

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;

use super::fence::{VisibleOrder, add_fence, remove_fences};
use crate::plan::rule_wrapper::{PhysicalRule, wrap_physical_rule};
use crate::tree::Tree;

/// Wraps DataFusion's rule that inserts sorts, so that it cannot push a sort below an OFFSET. The rule would give that
/// sort a row limit that does not count the skipped rows. Returns other rules unchanged.
pub(crate) fn fence_offsets(rule: PhysicalRule) -> PhysicalRule {
    wrap_physical_rule(rule, "EnsureRequirements", |rule, plan, config| {
        let plan = plan.transform_down(push_limit_to_sort)?.data;
        if !plan.exists(|node| Ok(skips_rows(node)))? {
            return rule.optimize(plan, config);
        }
        remove_fences(rule.optimize(add_fences(plan, false)?, config)?)
    })
}

/// Reorders `limit(projection(sort))` to `projection(limit(sort))`. DataFusion would otherwise remove the sort if the
/// projection drops its keys.
fn push_limit_to_sort(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let input = node.downcast_ref::<GlobalLimitExec>().map(|limit| Arc::clone(limit.input()));
    let Some(projection) = input.filter(|input| input.is::<ProjectionExec>() && projects_sort(input)) else {
        return Ok(Transformed::no(node));
    };
    let limit = replace_children_if_necessary(node, projection.children().into_iter().cloned().collect())?;
    replace_children_if_necessary(projection, vec![limit]).map(Transformed::yes)
}

fn projects_sort(node: &Arc<dyn ExecutionPlan>) -> bool {
    node.is::<SortExec>()
        || node.downcast_ref::<ProjectionExec>().is_some_and(|projection| projects_sort(projection.input()))
}

fn skips_rows(node: &Arc<dyn ExecutionPlan>) -> bool {
    node.downcast_ref::<GlobalLimitExec>().is_some_and(|limit| limit.skip() > 0)
}

/// Puts a temporary optimization barrier above each OFFSET that is below a sort, so that the sort cannot be pushed past
/// it. `is_sorted_above` is true if an operator above `node` sorts its input or requires sorted input.
fn add_fences(node: Arc<dyn ExecutionPlan>, is_sorted_above: bool) -> Result<Arc<dyn ExecutionPlan>> {
    let sorts = node.downcast_ref::<SortExec>().is_some() || node.required_input_ordering().iter().any(Option::is_some);
    let children = node.children().into_iter().map(|child| add_fences(Arc::clone(child), is_sorted_above || sorts));
    let children = children.collect::<Result<_>>()?;
    let node = replace_children_if_necessary(node, children)?;
    Ok(if is_sorted_above && skips_rows(&node) { add_fence(node, VisibleOrder::None, false) } else { node })
}
