//! Updates the types of outer references. An outer reference records the type that its column had when the subquery was
//! planned, and coercion may change that type afterwards.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::{has_subqueries, node_has_subqueries};
use crate::tree::{PlanTree, Tree};

/// Gives each outer reference the current type of its column. If this changes the plan, it must be coerced again.
pub(crate) fn retype_references(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if has_subqueries(&plan)? { retype(plan, &[]) } else { Ok(Transformed::no(plan)) }
}

/// Updates the outer references in `plan`. `outer` holds the schemas of the enclosing queries, with the innermost last.
fn retype(plan: LogicalPlan, outer: &[&DFSchema]) -> Result<Transformed<LogicalPlan>> {
    let near = if node_has_subqueries(&plan) { merge_schema(&plan.inputs()) } else { DFSchema::empty() };
    let mut before_lateral = match &plan {
        LogicalPlan::Join(join) if is_lateral(&join.right) => vec![None, Some(Arc::clone(join.left.schema()))],
        _ => Vec::new(),
    }
    .into_iter();
    let retype_input = |input| match before_lateral.next().flatten() {
        Some(left) => retype(input, &[outer, &[left.as_ref()]].concat()),
        None => retype(input, outer),
    };
    let retype_reference = |expr: Expr| {
        let Expr::OuterReferenceColumn(old, column) = &expr else { return Ok(Transformed::no(expr)) };
        let new = outer.iter().rev().find_map(|schema| Some(schema.field(schema.maybe_index_of_column(column)?)));
        Ok(match new.filter(|new| new.data_type() != old.data_type()) {
            Some(new) => Transformed::yes(Expr::OuterReferenceColumn(Arc::clone(new), column.clone())),
            None => Transformed::no(expr),
        })
    };
    plan.rewrite_subqueries(|query| retype(query, &[outer, &[&near]].concat()))?
        .transform_data(|plan| plan.map_children(retype_input))?
        .transform_data(|plan| match plan {
            LogicalPlan::Unnest(_) => Ok(Transformed::no(plan)),
            _ => plan.rewrite_exprs(|expr| expr.transform_up(retype_reference)),
        })
}

/// Returns whether an input of a join is a lateral subquery, which refers to the tables before it.
pub(crate) fn is_lateral(side: &LogicalPlan) -> bool {
    match side {
        LogicalPlan::SubqueryAlias(aliased) => is_lateral(&aliased.input),
        LogicalPlan::Join(join) => is_lateral(&join.left) || is_lateral(&join.right),
        other => matches!(other, LogicalPlan::Subquery(_)),
    }
}
