//! Moves an aggregate out of a subquery if it reads only columns of the enclosing query. In SQL, such an aggregate
//! belongs to the enclosing query and groups its rows: `SELECT (SELECT max(t.n)) FROM t` returns one row.
//!
//! This is supported for subqueries directly in the select list or in HAVING. Elsewhere, such an aggregate is rejected.

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, DataFusionError, Result};
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, Projection};
use model::error;

use crate::plan::decorrelate::{as_subquery, has_subqueries, node_has_subqueries, outer_columns};
use crate::tree::{PlanTree, Tree};
use sql_context::error::to_datafusion;

/// Moves each aggregate that reads only columns of an enclosing query out of its subquery and into that query, as SQL
/// requires for `SELECT (SELECT max(t.n)) FROM t`.
pub(crate) fn lift(plan: LogicalPlan) -> Result<LogicalPlan> {
    if !has_subqueries(&plan)? {
        return Ok(plan);
    }
    let names = AliasGenerator::new();
    let plan = plan.rewrite_nodes_up(|node| match node_has_subqueries(&node) {
        true => node.rewrite_exprs(|expr| expr.transform_up(anchor_array)),
        false => Ok(Transformed::no(node)),
    })?;
    let plan = plan.data.rewrite_nodes_up(|node| lift_into(node, &names))?.data;
    plan.visit_nodes(|node| match node {
        LogicalPlan::Aggregate(aggregate) if aggregate.aggr_expr.iter().any(|call| is_outer(call, aggregate)) => {
            Err(unsupported_error())
        }
        _ => Ok(TreeNodeRecursion::Continue),
    })?;
    Ok(plan)
}

/// Keeps the `array_agg` that implements `ARRAY(SELECT …)` inside its subquery. An aggregate that reads only columns of
/// the enclosing query is normally moved to that query. To prevent this, the argument becomes a column of the subquery.
fn anchor_array(mut expr: Expr) -> Result<Transformed<Expr>> {
    if let Expr::ScalarFunction(array) = &mut expr
        && array.name() == "pg_array"
        && let [Expr::ScalarSubquery(query)] = array.args.as_mut_slice()
        && let LogicalPlan::Projection(list) = Arc::make_mut(&mut query.subquery)
        && let LogicalPlan::Aggregate(groups) = Arc::make_mut(&mut list.input)
        && is_all_outer(groups)
        && let [Expr::AggregateFunction(call)] = groups.aggr_expr.as_slice()
    {
        let mut call = call.clone();
        let name = "__element";
        let element = std::mem::replace(&mut call.params.args[0], Expr::Column(Column::new_unqualified(name)));
        groups.input = Arc::new(LogicalPlan::Projection(Projection::try_new(
            vec![element.alias(name)],
            Arc::clone(&groups.input),
        )?));
        groups.aggr_expr = vec![Expr::AggregateFunction(call).alias(groups.schema.field(0).name())];
        return Ok(Transformed::yes(expr));
    }
    Ok(Transformed::no(expr))
}

fn unsupported_error() -> DataFusionError {
    to_datafusion(
        error!(FeatureNotSupported, "aggregate over the columns of an outer query is not supported in this subquery")
            .with_hint("Compute the aggregate in the outer query, or in a subquery in its FROM clause"),
    )
}

/// Returns the outer columns that an expression reads, also in its subqueries.
fn outer_references(expr: &Expr) -> Result<Vec<Column>> {
    let mut columns = Vec::new();
    expr.apply(|part| {
        if let Expr::OuterReferenceColumn(_, column) = part {
            columns.push(column.clone());
        } else if let Some(query) = as_subquery(part) {
            columns.extend(outer_columns(&query.subquery)?);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(columns)
}

/// Returns whether an aggregate call in a subquery reads at least one column of an enclosing query, and no column of
/// the subquery itself.
fn is_outer(call: &Expr, node: &Aggregate) -> bool {
    let is_own = |column: &Column| node.input.schema().has_column(column);
    !call.any_column_refs() && outer_references(call).is_ok_and(|read| !read.is_empty() && !read.iter().any(is_own))
}

fn is_all_outer(groups: &Aggregate) -> bool {
    groups.group_expr.is_empty() && groups.aggr_expr.iter().all(|call| is_outer(call, groups))
}

/// Returns the aggregation below a node of a SELECT, looking through window functions and HAVING.
pub(crate) fn find_aggregation(input: &LogicalPlan) -> Option<&Aggregate> {
    match input {
        LogicalPlan::Aggregate(groups) => Some(groups),
        LogicalPlan::Filter(filter) => find_aggregation(&filter.input),
        LogicalPlan::Window(window) => find_aggregation(&window.input),
        _ => None,
    }
}

/// Moves aggregates out of the subqueries of `node` and into the SELECT that `node` belongs to. An aggregate moves if
/// it reads only columns of that SELECT.
fn lift_into(node: LogicalPlan, names: &AliasGenerator) -> Result<Transformed<LogicalPlan>> {
    let input = match &node {
        _ if !node_has_subqueries(&node) => return Ok(Transformed::no(node)),
        LogicalPlan::Projection(projection) => Arc::clone(&projection.input),
        LogicalPlan::Filter(filter) if find_aggregation(&filter.input).is_some() => Arc::clone(&filter.input),
        _ => return Ok(Transformed::no(node)),
    };
    let rows = find_aggregation(&input).map_or(&input, |groups| &groups.input).schema();
    let mut lifter = AggregateLifter { rows, names, calls: Vec::new() };
    let node = node.rewrite_subqueries(|query| lifter.rewrite_subquery(query))?.data;
    if lifter.calls.is_empty() {
        return Ok(Transformed::no(node));
    }
    let grouped = add_calls(&input, &lifter.calls)?;
    for expr in node.expressions() {
        let mut read = expr.column_refs().into_iter().cloned().chain(outer_references(&expr)?);
        if let Some(column) = read.find(|column| rows.has_column(column) && !grouped.schema().has_column(column)) {
            return Err(to_datafusion(error!(
                GroupingError,
                "column \"{column}\" must appear in the GROUP BY clause or be used in an aggregate function"
            )));
        }
    }
    node.map_children(|_| Ok(Transformed::yes(grouped.clone())))
}

/// Adds aggregate calls to the aggregation of a SELECT. If it has none, adds one that makes a single group of all rows.
pub(crate) fn add_calls(input: &LogicalPlan, calls: &[Expr]) -> Result<LogicalPlan> {
    let groups = match input {
        LogicalPlan::Aggregate(aggregate) => Aggregate::try_new(
            Arc::clone(&aggregate.input),
            aggregate.group_expr.clone(),
            [aggregate.aggr_expr.as_slice(), calls].concat(),
        ),
        _ if find_aggregation(input).is_some() => {
            let node = input.clone().map_children(|below| add_calls(&below, calls).map(Transformed::yes))?;
            return node.data.recompute_schema();
        }
        LogicalPlan::Window(_) | LogicalPlan::Unnest(_) => return Err(unsupported_error()),
        _ => Aggregate::try_new(Arc::new(input.clone()), Vec::new(), calls.to_vec()),
    };
    groups.map(LogicalPlan::Aggregate)
}

/// Collects the aggregates in subqueries that belong to one enclosing SELECT.
struct AggregateLifter<'a> {
    /// The columns of the enclosing SELECT's FROM clause.
    rows: &'a DFSchema,
    names: &'a AliasGenerator,
    calls: Vec<Expr>,
}

impl AggregateLifter<'_> {
    fn rewrite_subquery(&mut self, query: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let rewritten = query.transform_down(|node| match &node {
            // HAVING would still need a group, although no aggregate would remain.
            LogicalPlan::Filter(filter) if find_aggregation(&filter.input).is_some_and(is_all_outer) => {
                Err(unsupported_error())
            }
            // The outer references of a lateral subquery refer to a different query.
            LogicalPlan::Join(_) => Ok(Transformed::new(node, false, TreeNodeRecursion::Jump)),
            LogicalPlan::Aggregate(aggregate) if aggregate.aggr_expr.iter().any(|call| is_outer(call, aggregate)) => {
                self.take_calls(aggregate).map(Transformed::yes)
            }
            _ => Ok(Transformed::no(node)),
        })?;
        let is_changed = rewritten.transformed;
        Ok(rewritten.update_data(|mut plan| {
            if is_changed && let LogicalPlan::Subquery(query) = &mut plan {
                query.outer_ref_columns = query.subquery.all_out_ref_exprs();
            }
            plan
        }))
    }

    /// Removes the calls that read only outer columns from a subquery's aggregation, `groups`, and collects them for
    /// the enclosing query to compute. Returns a replacement plan that reads their results through outer references.
    fn take_calls(&mut self, groups: &Aggregate) -> Result<LogicalPlan> {
        let mut columns: Vec<_> = groups.schema.columns().into_iter().map(Expr::Column).collect();
        let mut inner_calls = Vec::new();
        for (at, call) in (columns.len() - groups.aggr_expr.len()..).zip(&groups.aggr_expr) {
            if !is_outer(call, groups) {
                inner_calls.push(call.clone());
                continue;
            }
            if !outer_references(call)?.iter().all(|column| self.rows.has_column(column)) {
                return Err(unsupported_error());
            }
            let call = call.clone().unalias().transform_up(|part| match part {
                Expr::OuterReferenceColumn(_, column) => Ok(Transformed::yes(Expr::Column(column))),
                other => Ok(Transformed::no(other)),
            });
            let name = self.names.next("__lifted");
            let field = groups.schema.field(at);
            self.calls.push(call.data()?.alias(&name));
            columns[at] =
                Expr::OuterReferenceColumn(Arc::clone(field), Column::new_unqualified(name)).alias(field.name());
        }
        let mut input = Arc::clone(&groups.input);
        if !inner_calls.is_empty() || !groups.group_expr.is_empty() {
            input =
                Arc::new(LogicalPlan::Aggregate(Aggregate::try_new(input, groups.group_expr.clone(), inner_calls)?));
        }
        Projection::try_new(columns, input).map(LogicalPlan::Projection)
    }
}
