//! Turns expressions of parameters, such as `'host_' || $1`, into further parameters. A scan can then use them like the
//! constants that they become in an ordinary plan.

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};

use crate::plan::runtime::shared_states::has_subquery;
use crate::tables::filter::has_parameter;
use crate::tree::{PlanTree, Tree};

/// Returns the plan with new parameters after the `given` ones, and the expression for each.
pub(super) fn extract_parameters(plan: LogicalPlan, given: usize) -> Result<(LogicalPlan, Vec<Expr>)> {
    let mut derived = Vec::new();
    let mut extract = |part: Expr| {
        let computes = |part: &Expr| Ok(matches!(part, Expr::ScalarFunction(_) | Expr::BinaryExpr(_)));
        if part.any_column_refs()
            || !has_parameter(&part)
            || !part.exists(computes)?
            || has_subquery(&part)
            || part.contains_outer()
        {
            return Ok(Transformed::no(part));
        }
        let field = part.to_field(&DFSchema::empty())?.1;
        derived.push(part);
        Ok(Transformed::yes(Expr::Placeholder(Placeholder::new_with_field(
            format!("${}", given + derived.len()),
            Some(field),
        ))))
    };
    let plan = plan.rewrite_nodes_up(|node| match node {
        LogicalPlan::Filter(_) => node.rewrite_exprs(|expr| expr.transform_down(&mut extract)),
        other => Ok(Transformed::no(other)),
    });
    Ok((plan.data()?, derived))
}
