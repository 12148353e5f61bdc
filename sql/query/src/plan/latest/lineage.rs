//! Traces a column down to the operator that produces it, through operators that process each row independently.

use datafusion::logical_expr::expr::AggregateFunctionParams;
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan, TableScan};
use model::scan::Output;

use crate::plan::scans::table_of;
use crate::tree::strip_aliases;
use sql_functions::pg::is_conversion;

/// The plan operator and output column that produce a value, found by following a column reference down through
/// projections, filters and joins.
#[derive(Clone)]
pub(in crate::plan) struct ColumnOrigin<'p> {
    pub(in crate::plan) node: &'p LogicalPlan,
    pub(in crate::plan) column: usize,
    /// The route down the plan tree to the operator that produces the column, as a child index per level. It
    /// distinguishes two uses of the same subplan.
    pub(super) path: Vec<usize>,
    /// Whether the column passes through an outer join that may add rows in which it is NULL.
    pub(in crate::plan) is_nullable: bool,
}

impl<'p> ColumnOrigin<'p> {
    /// Finds the operator and column that produce the value of `expr`, one of `node`'s own expressions. `path` locates
    /// `node` in the plan tree. Returns `None` unless `expr` just passes on a column's value.
    pub(in crate::plan) fn trace_expr(node: &'p LogicalPlan, expr: &'p Expr, path: &[usize]) -> Option<Self> {
        let mut sides =
            node.inputs().into_iter().enumerate().filter(|(_, input)| match expr.column_refs().iter().next() {
                Some(column) => input.schema().maybe_index_of_column(column).is_some(),
                None => true,
            });
        let (side, input) = sides.next()?;
        sides.next().is_none().then(|| Self::trace_input(input, expr, &[path, &[side]].concat()))?
    }

    /// Finds the operator and column that produce the value of `expr`, which is evaluated on the output of `input`.
    /// `path` locates `input` in the plan tree. Returns `None` unless `expr` just passes on a column's value.
    pub(super) fn trace_input(input: &'p LogicalPlan, expr: &'p Expr, path: &[usize]) -> Option<Self> {
        let operand = match expr {
            Expr::Column(column) => {
                return Some(Self::trace_column(input, input.schema().maybe_index_of_column(column)?, path));
            }
            Expr::Alias(alias) => return Self::trace_input(input, &alias.expr, path),
            Expr::ScalarSubquery(query) if query.outer_ref_columns.is_empty() => {
                let step = std::sync::Arc::as_ptr(&query.subquery).addr();
                return Some(Self::trace_column(&query.subquery, 0, &[path, &[step]].concat()));
            }
            Expr::Cast(cast) if cast.field.data_type().is_integer() => &cast.expr,
            Expr::ScalarFunction(call) if is_conversion(&call.func) && call.name() == "int8" => call.args.first()?,
            _ => return None,
        };
        // A cast between integers keeps the value or fails.
        Self::trace_input(input, operand, path)
            .filter(|origin| origin.node.schema().field(origin.column).data_type().is_integer())
    }

    fn trace_column(node: &'p LogicalPlan, column: usize, path: &[usize]) -> Self {
        let descend = |side: usize, column| Self::trace_column(node.inputs()[side], column, &[path, &[side]].concat());
        let below = match node {
            LogicalPlan::Projection(projection) => Self::trace_expr(node, &projection.expr[column], path),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) => Some(descend(0, column)),
            LogicalPlan::Join(join) => locate_column(join, column).map(|(side, column)| {
                let mut origin = descend(side, column);
                origin.is_nullable |=
                    matches!((join.join_type, side), (JoinType::Full, _) | (JoinType::Left, 1) | (JoinType::Right, 0));
                origin
            }),
            _ => None,
        };
        below.unwrap_or_else(|| Self { node, column, path: path.to_vec(), is_nullable: false })
    }

    /// If the value originates in a time-series scan, returns that scan and what the value is: a data column, a tag or
    /// the table name.
    pub(super) fn as_scan_output(&self) -> Option<(&'p TableScan, Output)> {
        let LogicalPlan::TableScan(scan) = self.node else { return None };
        Some((scan, *list_outputs(scan)?.get(self.column)?))
    }
}

impl PartialEq for ColumnOrigin<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.column == other.column && self.path == other.path
    }
}

/// Returns the side of a join from which an output column comes, and its position in that side.
pub(super) fn locate_column(join: &Join, column: usize) -> Option<(usize, usize)> {
    match join.join_type {
        JoinType::LeftMark | JoinType::RightMark => None,
        JoinType::RightSemi | JoinType::RightAnti => Some((1, column)),
        _ => Some(column.checked_sub(join.left.schema().fields().len()).map_or((0, column), |column| (1, column))),
    }
}

/// Returns the positions of a scan's output columns in its table.
pub(in crate::plan) fn list_positions(scan: &TableScan) -> Vec<usize> {
    scan.projection.clone().unwrap_or_else(|| (0..scan.projected_schema.fields().len()).collect())
}

/// Returns the column, tag or table name behind each output of a scan, if the scan reads the rows of a time series
/// without a limit.
pub(super) fn list_outputs(scan: &TableScan) -> Option<Vec<Output>> {
    let table = table_of(scan)
        .filter(|table| table.reads_all_rows() && table.relation().second_key().is_none() && scan.fetch.is_none())?;
    Some(list_positions(scan).into_iter().map(|at| table.outputs()[at]).collect())
}

/// Returns whether the vgroups evaluate all predicates of a scan exactly, so that they can find the newest row that
/// satisfies them.
pub(super) fn has_only_exact_filters(scan: &TableScan) -> bool {
    table_of(scan).is_some_and(|table| scan.filters.iter().all(|filter| table.is_exact_filter(filter)))
}

/// Returns the name and the parameters of an aggregate call without IGNORE NULLS.
pub(super) fn as_aggregate(expr: &Expr) -> Option<(&str, &AggregateFunctionParams)> {
    match strip_aliases(expr) {
        Expr::AggregateFunction(call) if call.params.null_treatment.is_none() => Some((call.func.name(), &call.params)),
        _ => None,
    }
}
