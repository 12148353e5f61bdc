//! Finds the values that an expression compares.

use std::mem::take;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};

use super::operators::is_comparison;
use crate::tree::Tree;

/// Returns whether `expr` is a comparison, a BETWEEN or an IN list.
pub(super) fn compares_operands(expr: &Expr) -> bool {
    match expr {
        Expr::BinaryExpr(binary) => is_comparison(binary.op),
        other => matches!(other, Expr::Between(_) | Expr::InList(_)),
    }
}

/// Returns the direct operands of `expr`, in the order in which they are written.
pub(super) fn list_operands(expr: &Expr) -> Vec<&Expr> {
    let mut operands = Vec::new();
    let _ = expr.apply_children(|operand| {
        operands.push(operand);
        Ok(TreeNodeRecursion::Continue)
    });
    operands
}

/// Returns whether a direct operand of `expr` satisfies `matches`.
pub(super) fn any_operand(expr: &Expr, matches: impl Fn(&Expr) -> bool) -> bool {
    list_operands(expr).into_iter().any(matches)
}

/// Replaces each value that an expression compares: the subject and the WHEN values of a CASE, both sides of
/// `x IN (SELECT …)`, or all operands of anything else.
pub(super) fn map_compared(mut expr: Expr, build_key: impl Fn(Expr) -> Expr) -> Result<Expr> {
    match &mut expr {
        Expr::Case(case) => {
            let compared = case.when_then_expr.iter_mut().map(|(when, _)| when).chain(&mut case.expr);
            compared.for_each(|value| **value = build_key(take(value)));
        }
        Expr::InSubquery(test) => {
            let rows = Arc::clone(&test.subquery.subquery);
            let keys = rows.schema().columns().into_iter().map(Expr::Column).map(&build_key).collect();
            test.subquery.subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(keys, rows)?));
            *test.expr = build_key(take(&mut test.expr));
        }
        _ => return expr.map_children(|operand| Ok(Transformed::yes(build_key(operand)))).data(),
    }
    Ok(expr)
}
