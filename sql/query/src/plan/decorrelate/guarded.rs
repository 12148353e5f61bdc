//! Keeps CASE and OR effective as guards of subqueries, as in `n = 0 OR 8 / n IN (SELECT …)`.
//!
//! A subquery becomes a join, which is computed for all rows. Its divisions and casts of outer values therefore get a
//! copy of the guard.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator, Subquery, when};

use super::predicates::to_subquery;
use crate::plan::coerce::is_division_or_cast;
use crate::tree::Tree;
use crate::tree::has_subquery;
use crate::tree::rewrite_expressions;

/// Copies the guards in `expr`, which reads `schema`, into the subqueries that they protect.
pub(super) fn copy_guards(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    expr.transform_up(|mut part| {
        match &mut part {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
                guard_subqueries(right, left, Expr::is_not_true, schema)?
            }
            Expr::Case(case) if case.expr.is_none() => {
                for (condition, result) in &mut case.when_then_expr {
                    guard_subqueries(result, condition, |condition| condition, schema)?;
                    if let Some(otherwise) = &mut case.else_expr {
                        guard_subqueries(otherwise, condition, Expr::is_not_true, schema)?;
                    }
                }
            }
            _ => return Ok(Transformed::no(part)),
        }
        Ok(Transformed::yes(part))
    })
    .data()
}

/// Guards the subqueries in `value`, which is needed only where `test` holds for `condition`.
fn guard_subqueries(value: &mut Expr, condition: &Expr, test: fn(Expr) -> Expr, schema: &DFSchema) -> Result<()> {
    if !has_subquery(value) || has_subquery(condition) || condition.is_volatile() || condition.contains_outer() {
        return Ok(());
    }

    let guard = test(condition.clone());
    let checked = condition.column_refs();
    // A guard protects only what it looks at.
    let is_protected = |part: &Expr| {
        let is_checked = |leaf: &Expr| {
            Ok(matches!(leaf, Expr::Column(column) | Expr::OuterReferenceColumn(_, column) if checked.contains(column)))
        };
        is_division_or_cast(part) && !has_subquery(part) && part.exists(is_checked).unwrap_or(false)
    };

    let wrap = |expr: Expr, guard: &Expr, is_inside: bool| {
        let guard_value = |value: Expr| when(guard.clone(), value).end();
        let guard_outer_value = |leaf: Expr| match &leaf {
            Expr::OuterReferenceColumn(_, column) if checked.contains(column) => {
                guard_value(leaf).map(Transformed::yes)
            }
            _ => Ok(Transformed::no(leaf)),
        };
        expr.transform_down(|part| {
            let guarded = match is_protected(&part) {
                false => return Ok(Transformed::no(part)),
                // The subquery's own columns stay outside the guard, which then depends only on the outer row.
                true if is_inside && part.any_column_refs() => part.transform_up(guard_outer_value)?,
                true => Transformed::yes(guard_value(part)?),
            };
            Ok(Transformed::new(guarded.data, guarded.transformed, TreeNodeRecursion::Jump))
        })
    };

    // Inside a subquery, the columns of the guard are outer references.
    let outer_guard = guard.clone().transform_up(|part| match &part {
        Expr::Column(column) => {
            Ok(Transformed::yes(Expr::OuterReferenceColumn(part.to_field(schema)?.1, column.clone())))
        }
        _ => Ok(Transformed::no(part)),
    })?;
    let guard_query = |query: &mut Subquery| -> Result<()> {
        let plan = Arc::unwrap_or_clone(Arc::clone(&query.subquery));
        let plan = plan.transform_up(|node| {
            rewrite_expressions(node, is_division_or_cast, |expr| wrap(expr, &outer_guard.data, true))
        })?;
        if plan.transformed {
            *query = to_subquery(plan.data);
        }
        Ok(())
    };

    let guarded = std::mem::take(value).transform_up(|mut part| {
        match &mut part {
            Expr::ScalarSubquery(subquery) | Expr::Exists(Exists { subquery, .. }) => guard_query(subquery)?,
            Expr::InSubquery(InSubquery { expr, subquery, .. }) => {
                **expr = wrap(std::mem::take(expr), &guard, false)?.data;
                guard_query(subquery)?;
            }
            _ => return Ok(Transformed::no(part)),
        }
        Ok(Transformed::yes(part))
    })?;
    *value = guarded.data;
    Ok(())
}
