//! Flattens lateral functions in FROM, such as `FROM t, generate_series(1, t.n) g`.
//!
//! DataFusion plans them as a join with a correlated subquery, for which it has no operator. If the subquery only
//! projects and unnests, these steps are applied directly to the rows of the other tables. [`crate::plan::decorrelate`]
//! handles the remaining cases.
//!
//! Start reading at [`flatten`].

use std::sync::Arc;

use crate::plan::decorrelate::{as_subquery, outer_columns};
use crate::tree::{PlanTree, Tree};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, Result, TableReference, internal_err};
use datafusion::logical_expr::{
    Expr, Filter, Join, JoinType, LogicalPlan, Projection, Subquery, SubqueryAlias, Unnest,
};

/// Replaces joins with simple lateral subqueries by projections and unnests, throughout `plan` and its subqueries.
///
/// # Errors
///
/// Fails if DataFusion rejects the rewritten plan.
pub(crate) fn flatten(plan: LogicalPlan) -> Result<LogicalPlan> {
    let flat = plan.rewrite_nodes_up(|node| match node {
        LogicalPlan::Join(join) => match inline_join(&join)? {
            Some(plan) => Ok(Transformed::yes(plan)),
            None => Ok(Transformed::no(LogicalPlan::Join(join))),
        },
        other => Ok(Transformed::no(other)),
    })?;
    Ok(flat.data)
}

/// Rewrites a lateral join as a chain of operators over its left side. Returns `None` if the join cannot be flattened.
fn inline_join(join: &Join) -> Result<Option<LogicalPlan>> {
    let (subquery, alias) = match join.right.as_ref() {
        LogicalPlan::Subquery(subquery) => (subquery, None),
        LogicalPlan::SubqueryAlias(SubqueryAlias { input, alias, .. }) => match input.as_ref() {
            LogicalPlan::Subquery(subquery) => (subquery, Some(alias)),
            _ => return Ok(None),
        },
        _ => return Ok(None),
    };
    let Some(steps) = list_inlinable_steps(subquery).filter(|_| join.join_type == JoinType::Inner) else {
        return Ok(None);
    };
    let left = join.left.schema();
    let kept: Vec<String> = (0..left.fields().len()).map(|n| format!("__left{n}")).collect();
    let outer = left.columns();
    let renamed = outer.iter().zip(&kept).map(|(column, name)| Expr::Column(column.clone()).alias(name));
    let mut plan = LogicalPlan::Projection(Projection::try_new(renamed.collect(), Arc::clone(&join.left))?);
    for step in steps {
        plan = match step {
            LogicalPlan::Projection(projection) => {
                let bound = projection.expr.iter().map(|expr| bind_outer_references(expr.clone(), &outer, &kept));
                let exprs =
                    kept.iter().map(|name| Ok(unqualified_column(name))).chain(bound).collect::<Result<Vec<_>>>()?;
                LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(plan))?)
            }
            LogicalPlan::Unnest(unnest) => LogicalPlan::Unnest(Unnest::try_new(
                Arc::new(plan),
                unnest.exec_columns.clone(),
                unnest.options.clone(),
            )?),
            other => return internal_err!("cannot flatten {}", other.display()),
        };
    }
    restore_join_output(join, alias, plan, &kept).map(Some)
}

/// Returns the operators of a subquery that only projects and unnests a single row, in execution order.
fn list_inlinable_steps(subquery: &Subquery) -> Option<Vec<&LogicalPlan>> {
    let mut steps = Vec::new();
    let mut node = subquery.subquery.as_ref();
    loop {
        match node {
            // The outer references of a nested subquery would not follow the renamed columns.
            LogicalPlan::Projection(projection) if !projection.expr.iter().any(has_correlated_subquery) => {
                steps.push(node);
                node = projection.input.as_ref();
            }
            LogicalPlan::Unnest(unnest) => {
                steps.push(node);
                node = unnest.input.as_ref();
            }
            LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => {
                steps.reverse();
                return Some(steps);
            }
            _ => return None,
        }
    }
}

fn has_correlated_subquery(expr: &Expr) -> bool {
    let is_correlated =
        |part: &Expr| as_subquery(part).map_or(Ok(false), |query| Ok(!outer_columns(&query.subquery)?.is_empty()));
    expr.exists(is_correlated).unwrap_or(true)
}

fn unqualified_column(name: &str) -> Expr {
    Expr::Column(Column::new_unqualified(name))
}

/// Rewrites an expression of the subquery so that its outer references read the renamed columns of the left side.
fn bind_outer_references(expr: Expr, outer: &[Column], kept: &[String]) -> Result<Expr> {
    let name = expr.qualified_name();
    let bound = expr.transform_up(|expr| {
        let Expr::OuterReferenceColumn(_, column) = &expr else { return Ok(Transformed::no(expr)) };
        match outer.iter().position(|known| known == column) {
            Some(at) => Ok(Transformed::yes(unqualified_column(&kept[at]))),
            None => Ok(Transformed::no(expr)),
        }
    })?;
    // Keep the old name, by which the operators above refer to the column.
    Ok(if bound.transformed { bound.data.alias_if_changed(name.1)? } else { bound.data })
}

/// Finishes `plan`, which replaces a lateral join: gives its columns the names that the join's output had, and applies
/// the join condition as filters.
fn restore_join_output(
    join: &Join,
    alias: Option<&TableReference>,
    plan: LogicalPlan,
    kept: &[String],
) -> Result<LogicalPlan> {
    let left = join.left.schema().iter().zip(kept);
    let mut exprs: Vec<Expr> = left
        .map(|((qualifier, field), name)| unqualified_column(name).alias_qualified(qualifier.cloned(), field.name()))
        .collect();
    let lateral_columns = plan.schema().columns().into_iter().skip(kept.len());
    for (column, (qualifier, field)) in lateral_columns.zip(join.right.schema().iter()) {
        let qualifier = alias.or(qualifier).cloned();
        exprs.push(Expr::Column(column).alias_qualified(qualifier, field.name()));
    }
    let mut plan = LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(plan))?);
    let equal = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
    for condition in equal.chain(join.filter.clone()) {
        plan = LogicalPlan::Filter(Filter::try_new(condition, Arc::new(plan))?);
    }
    Ok(plan)
}
