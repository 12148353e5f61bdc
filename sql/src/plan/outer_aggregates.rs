//! Refuses an aggregate in a subquery that has columns of an outer query only. In SQL it belongs to that query, and groups its rows.

use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};
use model::error;

use crate::error::to_datafusion;

/// Returns the plan if it has no such aggregate.
pub(super) fn refuse(plan: LogicalPlan) -> Result<LogicalPlan> {
    plan.apply_with_subqueries(|node| match node {
        LogicalPlan::Aggregate(of) if of.aggr_expr.iter().any(is_outer) => Err(to_datafusion(
            error!(FeatureNotSupported, "an aggregate of an outer query's columns is not supported in a subquery")
                .with_hint("Compute it in the outer query, or in a subquery of its FROM"),
        )),
        _ => Ok(TreeNodeRecursion::Continue),
    })?;
    Ok(plan)
}

fn is_outer(call: &Expr) -> bool {
    let has_subquery = || call.exists(|part| Ok(matches!(part, Expr::ScalarSubquery(_)))).unwrap_or(true);
    call.contains_outer() && !call.any_column_refs() && !has_subquery()
}
