//! Lowers INTERVAL queries whose results depend on adjacent windows or on window boundaries: TWA, ELAPSED, and HAVING
//! with a window pseudo-column.
//!
//! TWA interpolates linearly to the last row before the window and the first row after it. ELAPSED extends to the
//! window boundary if such rows exist. This needs an extra query level: the inner SELECT computes the plain aggregates
//! (`_a0 …`), and the SELECT above it combines adjacent windows of each partition.
//!
//! Start reading at [`build_boundary_query`].

use std::cell::RefCell;

use model::{Result, error};
use sqlparser::ast::{Expr, Function, Query};

use super::{
    WINDOW_START, WindowClause, columns_in, grouped_select, is_pseudo_column, partition_columns, passthrough_select,
    replace_exprs,
};
use crate::lower::expressions::{at_expr, function_name, plain_args};
use crate::lower::group::{Aggregation, is_aggregate};
use crate::lower::select::Clauses;
use syntax::build;

/// The name of the column that holds the result of the HAVING condition.
const HAVING_COLUMN: &str = "_h";

/// Returns whether `expr` depends on adjacent windows or on window boundaries. It must then be computed in an extra
/// SELECT above the grouping one.
pub(crate) fn needs_boundary_query(expr: &Expr, having: bool) -> bool {
    let found = RefCell::new(false);
    let mut expr = expr.clone();
    replace_exprs(&mut expr, &|candidate| {
        *found.borrow_mut() |= as_boundary_call(candidate).is_some() || (having && is_pseudo_column(candidate));
        None
    });
    found.into_inner()
}

/// Returns the call and its name if `expr` needs the bounds of its window.
fn as_boundary_call(expr: &Expr) -> Option<(&Function, String)> {
    let Expr::Function(function) = expr else { return None };
    let name = function_name(function)?;
    let ours = function.over.is_none() && matches!(name.as_str(), "twa" | "__elapsed" | "__rate" | "__increase");
    ours.then_some((function, name))
}

/// Builds the subqueries for TWA and ELAPSED with INTERVAL: one aggregates each window, and the next computes `columns`
/// using the adjacent windows too. The result has the window start (`_w`), the partition keys (`_p0 …`) and `columns`
/// (`_e0 …`).
pub(crate) fn build_boundary_query(
    parts: &mut Clauses<'_>,
    window: &WindowClause,
    aggregation: &Aggregation<'_>,
    columns: Vec<Expr>,
    having: Option<Expr>,
    name: &str,
) -> Result<Query> {
    let rewriter = BoundaryRewriter { window, aggregation, calls: RefCell::default(), failure: RefCell::default() };
    let columns = columns.into_iter().map(|column| rewriter.rewrite(column)).collect::<Result<Vec<_>>>()?;
    let having = having.map(|having| rewriter.rewrite(having)).transpose()?;
    let calls = rewriter.calls.into_inner().into_iter().enumerate().map(|(n, call)| (call, format!("_a{n}")));
    let inner = grouped_select(parts, window.start(), &aggregation.groups, calls.collect(), None);

    let group_count = aggregation.groups.len();
    let outputs: Vec<String> = (0..columns.len()).map(|n| format!("_e{n}")).collect();
    let mut select = passthrough_select(group_count);
    select.projection.extend(columns.into_iter().zip(&outputs).map(|(column, name)| build::aliased_item(column, name)));
    select.from = build::from(build::derived(inner, name));
    let Some(having) = having else { return Ok(build::query(select)) };

    // A window that HAVING rejects still counts as a neighbour, so apply the filter one level higher.
    select.projection.push(build::aliased_item(having, HAVING_COLUMN));
    let mut above = passthrough_select(group_count);
    above.projection.extend(outputs.iter().map(|name| build::aliased_item(build::column(name), name)));
    above.from = build::from(build::derived(build::query(select), &format!("{name}+")));
    above.selection = Some(build::column(HAVING_COLUMN));
    Ok(build::query(above))
}

/// Rewrites expressions so that they read the output of the inner, grouping SELECT.
struct BoundaryRewriter<'a> {
    window: &'a WindowClause,
    aggregation: &'a Aggregation<'a>,
    /// The aggregate calls found so far. The subquery that groups by window returns them as `_a0`, `_a1` and so on.
    calls: RefCell<Vec<Expr>>,
    failure: RefCell<Option<model::Error>>,
}

impl BoundaryRewriter<'_> {
    fn rewrite(&self, mut expr: Expr) -> Result<Expr> {
        self.window.replace_pseudo_columns(&mut expr);
        replace_exprs(&mut expr, &|candidate| {
            if let Some((function, name)) = as_boundary_call(candidate) {
                let lowered = match name.as_str() {
                    "twa" => self.lower_twa(function),
                    "__elapsed" => self.lower_elapsed(function),
                    _ => self.lower_counter(function, &name),
                };
                return lowered.map_err(|error| self.failure.replace(Some(error))).ok();
            }
            if is_aggregate(candidate) {
                return Some(self.add_aggregate(candidate.clone()));
            }
            let group = self.aggregation.group_position(candidate)?;
            Some(build::column(&format!("_p{group}")))
        });
        self.failure.take().map_or(Ok(expr), Err)
    }

    fn add_aggregate(&self, call: Expr) -> Expr {
        let mut calls = self.calls.borrow_mut();
        let at = calls.iter().position(|known| *known == call).unwrap_or_else(|| {
            calls.push(call);
            calls.len() - 1
        });
        build::column(&format!("_a{at}"))
    }

    fn partition_columns(&self) -> Vec<Expr> {
        partition_columns(self.aggregation.groups.len())
    }

    fn lower_counter(&self, function: &Function, name: &str) -> Result<Expr> {
        let points = call_arguments(function)?.into_iter().map(|points| self.add_aggregate(points));
        let window = [build::column(WINDOW_START), self.window.end()];
        Ok(build::call(
            name,
            points
                .chain(super::counters::clip_window(window, &self.window.bounds, &build::column(WINDOW_START)))
                .collect(),
        ))
    }

    fn lower_twa(&self, function: &Function) -> Result<Expr> {
        let mut points = build::function("__twa_points", call_arguments(function)?);
        points.filter.clone_from(&function.filter);
        let points = self.add_aggregate(Expr::Function(points));
        let start = build::column(WINDOW_START);
        let order = vec![build::ordered(start.clone(), true)];
        Ok(build::over("__twa", vec![points, start, self.window.end()], self.partition_columns(), order))
    }

    /// Rewrites ELAPSED for INTERVAL windows. The measured time runs from a window's first row to its last, but extends
    /// to the window's start if the partition has earlier rows, and to its end if it has later rows.
    fn lower_elapsed(&self, function: &Function) -> Result<Expr> {
        let [min, max, unit] = <[Expr; 3]>::try_from(call_arguments(function)?)
            .map_err(|_| model::Error::internal("__elapsed requires a start, an end and a unit"))?;
        let time = if let Expr::Function(min) = &min { call_arguments(min)? } else { Vec::new() };
        let columns = time.iter().flat_map(columns_in);
        if let Some(column) =
            columns.into_iter().find(|column| !self.aggregation.is_same_column(column, &self.window.key))
        {
            let error = error!(
                InvalidColumnReference,
                "in a query with INTERVAL, the first argument of elapsed must be the primary timestamp column"
            );
            return Err(at_expr(error, &column));
        }
        let min = self.add_aggregate(min);
        let max = self.add_aggregate(max);
        let of_all = |name: &str, argument: &Expr| {
            build::over(name, vec![argument.clone()], self.partition_columns(), Vec::new())
        };
        let first = of_all("min", &min);
        let last = of_all("max", &max);
        let args = vec![min, max, unit, first, last, build::column(WINDOW_START), self.window.end()];
        Ok(build::call("__elapsed", args))
    }
}

fn call_arguments(function: &Function) -> Result<Vec<Expr>> {
    let args = plain_args(function).ok_or_else(|| {
        error!(FeatureNotSupported, "function {} accepts only plain positional arguments", function.name)
    })?;
    Ok(args.into_iter().cloned().collect())
}
