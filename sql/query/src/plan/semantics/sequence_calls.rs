//! Makes a plan call `nextval` and `setval` as often as PostgreSQL does, and in the same order.
//!
//! DataFusion assumes that functions have no side effects. It computes a select list before it sorts, drops the outputs
//! of a subquery that nothing reads, and runs equal scalar subqueries only once. It also computes one column for a
//! whole batch before the next, so `currval` would see the `nextval` of a later row.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, Filter, LogicalPlan, Projection, Sort, Subquery, SubqueryAlias, lit, when};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;

use crate::exec::rebatch::split_into_rows;
use crate::tree::{PlanTree, Tree};
use sql_functions::pg::system::sequences::{evaluation_marker, row_marker};

/// Returns whether a plan calls a function that changes a sequence, at any depth.
pub(crate) fn changes_sequences(plan: &LogicalPlan) -> bool {
    plan.any_node(|node| node.any_expr(is_call))
}

/// Returns whether a plan has calls whose results depend on how they alternate with its changes of sequences.
pub(crate) fn reads_own_changes(plan: &LogicalPlan) -> bool {
    changes_sequences(plan) && plan.any_node(|node| node.any_expr(is_read))
}

fn is_read(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if matches!(call.name(), "currval" | "lastval"))
}

fn is_call(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if matches!(call.name(), "nextval" | "setval"))
}

fn has_call(expr: &Expr) -> bool {
    expr.exists(|part| Ok(is_call(part))).unwrap_or(false)
}

/// Rewrites a plan so that the optimizer neither reorders nor omits its calls.
pub(crate) fn preserve_calls(plan: LogicalPlan) -> Result<LogicalPlan> {
    if !changes_sequences(&plan) {
        return Ok(plan);
    }
    let mut subqueries = 0;
    let rewrite = |node: LogicalPlan| {
        Ok(Transformed::yes(match node {
            LogicalPlan::Projection(list) if list.expr.iter().any(has_call) => mark_as_varying(list)?,
            LogicalPlan::Sort(sort) => sort_before_calls(sort)?,
            LogicalPlan::SubqueryAlias(derived) if changes_sequences(&derived.input) => {
                LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(read_all_columns(derived.input, 0)?, derived.alias)?)
            }
            LogicalPlan::Subquery(inner)
                if inner.outer_ref_columns.is_empty() && changes_sequences(&inner.subquery) =>
            {
                subqueries += 1;
                LogicalPlan::Subquery(Subquery { subquery: read_all_columns(inner.subquery, subqueries)?, ..inner })
            }
            other => return Ok(Transformed::no(other)),
        }))
    };
    plan.rewrite_nodes_up(rewrite).data()
}

/// Makes the select lists and conditions with volatile calls take their rows one at a time.
pub(crate) fn evaluate_row_by_row(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    plan.transform_up(|node| {
        let node =
            if let Some(filter) = node.downcast_ref::<FilterExec>().filter(|filter| is_volatile(filter.predicate())) {
                Arc::new(filter.with_batch_size(1)?)
            } else if node
                .downcast_ref()
                .is_some_and(|list: &ProjectionExec| list.expr().iter().any(|item| is_volatile(&item.expr)))
            {
                node
            } else {
                return Ok(Transformed::no(node));
            };
        node.map_children(|input| Ok(Transformed::yes(split_into_rows(input))))
    })
    .data()
}

/// Wraps each call in a CASE. DataFusion takes any function of constants for a constant, and would not sort by it.
fn mark_as_varying(list: Projection) -> Result<LogicalPlan> {
    let wrap = |part: Expr| match is_call(&part) {
        true => when(row_marker().call(Vec::new()), part).end().map(Transformed::yes),
        false => Ok(Transformed::no(part)),
    };
    let names = NamePreserver::new_for_projection();
    let outputs = list.expr.into_iter().map(|expr| Ok(names.save(&expr).restore(expr.transform_up(wrap)?.data)));
    Projection::try_new(outputs.collect::<Result<_>>()?, list.input).map(LogicalPlan::Projection)
}

/// Moves a sort below the select list that makes the calls, unless it sorts by a volatile value.
fn sort_before_calls(sort: Sort) -> Result<LogicalPlan> {
    let LogicalPlan::Projection(list) = sort.input.as_ref() else { return Ok(LogicalPlan::Sort(sort)) };
    if !list.expr.iter().any(has_call) {
        return Ok(LogicalPlan::Sort(sort));
    }
    let inline = |expr: Expr| match &expr {
        Expr::Column(column) => Ok(Transformed::yes(list.expr[list.schema.index_of_column(column)?].clone().unalias())),
        _ => Ok(Transformed::no(expr)),
    };
    let keys = sort.expr.iter().map(|key| Ok(key.with_expr(key.expr.clone().transform_up(inline)?.data)));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    if keys.iter().any(|key| key.expr.is_volatile()) {
        return Ok(LogicalPlan::Sort(sort));
    }
    let sorted = Arc::new(LogicalPlan::Sort(Sort { expr: keys, input: Arc::clone(&list.input), fetch: sort.fetch }));
    Projection::try_new_with_schema(list.expr.clone(), sorted, Arc::clone(&list.schema)).map(LogicalPlan::Projection)
}

/// Adds a filter that reads every column and keeps every row. Plans with different values of `number` are not equal.
fn read_all_columns(plan: Arc<LogicalPlan>, number: i64) -> Result<Arc<LogicalPlan>> {
    let columns = plan.schema().columns().into_iter().map(|column| Expr::Column(column).is_null());
    let condition = evaluation_marker().call([lit(number)].into_iter().chain(columns).collect());
    Ok(Arc::new(LogicalPlan::Filter(Filter::try_new(condition, plan)?)))
}
