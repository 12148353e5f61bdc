//! Lowers INTERP.
//!
//! The rows between two adjacent interpolation points form a window, for which the vgroups return only the first and
//! the last sample. Rows from long before RANGE therefore count, without being transferred. FILL then computes the
//! points from these windows (`exec::interp`).

use std::cell::RefCell;

use model::{Result, error, fail};
use sql_functions::row_key::{REVERSED_ROW_KEY, ROW_KEY};
use sqlparser::ast::{BinaryOperator, Expr};

use super::range::{as_time, build_range_bound};
use super::{
    PartitionRange, WINDOW_START, apply_default_order, apply_partition_limits, columns_in, fill_values, grouped_select,
    is_output, partition_columns, replace_exprs,
};
use crate::exec::fill::FillSpec;
use crate::lower::calls::integer_in_range;
use crate::lower::expressions::{at_expr, function_name, plain_args, require_time_column};
use crate::lower::group::{Aggregation, contains_aggregate};
use crate::lower::scope::Scope;
use crate::lower::select::{Clauses, SelectColumn, finish_select_list};
use crate::lower::{Lowering, QueryColumn};
use syntax::build;
use syntax::parser::markers::WindowClauses;

/// Returns the arguments of `expr` if it is a call of INTERP.
fn interp_arguments(expr: &Expr) -> Option<Vec<&Expr>> {
    let Expr::Function(function) = expr else { return None };
    (function_name(function)? == "interp").then(|| plain_args(function))?
}

impl Lowering<'_> {
    /// Rewrites a SELECT with INTERP and RANGE. A new subquery computes the interpolated values, and the clauses in
    /// `parts` are changed to read from it.
    pub(crate) fn lower_interp(
        &mut self,
        mut list: Vec<SelectColumn>,
        mut parts: Clauses<'_>,
        windowing: &WindowClauses,
        (from, to): &(Expr, Option<Expr>),
        scope: &Scope,
    ) -> Result<Vec<QueryColumn>> {
        let key = require_time_column(scope, from)?;
        let width = match (windowing.every, to) {
            (Some(every), _) if every.count > 0 => every.to_string(),
            (None, None) => "1".to_owned(),
            _ => fail!(InvalidParameterValue, "RANGE requires an EVERY clause with a positive duration"),
        };

        // Collect the INTERP calls, and make the select list, ORDER BY and HAVING read the subquery's columns.
        let mut aggregation = Aggregation::new(scope, windowing.partition.clone(), &[])?;
        let calls = RefCell::new(Vec::new());
        let mut rewrite_for_outer = |expr: &mut Expr, is_listed: bool| {
            if contains_aggregate(expr) {
                return Err(at_expr(
                    error!(GroupingError, "INTERP cannot be used together with aggregate functions")
                        .with_hint("compute INTERP in a subquery"),
                    expr,
                ));
            }
            replace_exprs(expr, &|candidate| lower_point_expr(candidate, &mut calls.borrow_mut(), is_listed, scope));
            aggregation.rewrite_references(expr, &mut |column| column)
        };
        list.iter_mut().try_for_each(|listed| rewrite_for_outer(&mut listed.expr, true))?;
        let listed_calls = calls.borrow().len();
        let names: Vec<String> = list.iter().map(|listed| listed.name.clone()).collect();
        let mut having = parts.select.having.take();
        parts
            .order_exprs()
            .into_iter()
            .filter(|expr| !is_output(expr, &names))
            .chain(&mut having)
            .try_for_each(|expr| rewrite_for_outer(expr, false))?;
        let calls = calls.into_inner();
        let group_count = aggregation.groups.len();
        if calls.is_empty() {
            fail!(SyntaxError, "RANGE requires INTERP in the select list");
        }

        // The subquery groups the rows into the windows between the points, and FILL computes the points from those.
        let spec = FillSpec {
            width,
            anchored: true,
            calls: calls.len(),
            ..self.resolve_fill(windowing, group_count, listed_calls)?
        };
        let first = lower_range_bound(from, &key)?;
        let last = lower_range_bound(to.as_ref().unwrap_or(from), &key)?;
        let point = vec![key.clone(), build::text(&spec.width), first, build::text(""), build::text(&spec.zone), last];
        let windows = grouped_select(
            &mut parts,
            build::call("__window_point", point),
            &aggregation.groups,
            sample_aggregates(&calls, &key, scope.second_key(&key).as_ref())?,
            None,
        );
        parts.select.from = build::from(self.wrap_in_fill(windows, spec, fill_values(windowing)));
        parts.select.selection = having;

        let partition = partition_columns(group_count);
        let order = [build::column(WINDOW_START)];
        apply_default_order(&mut parts, &partition, &order);
        apply_partition_limits(&mut parts, &list, &partition, &PartitionRange::from_windowing(windowing), &order);
        Ok(finish_select_list(list, parts.select))
    }
}

/// Converts the start or end time in `RANGE(start, end)` to the precision of the timestamp column `key`, rounding down.
fn lower_range_bound(written: &Expr, key: &Expr) -> Result<Expr> {
    if !columns_in(written).is_empty() || matches!(written, Expr::Subquery(_)) {
        return Err(at_expr(error!(InvalidParameterValue, "bounds of RANGE must be constant timestamps"), written));
    }
    Ok(build_range_bound(&[(BinaryOperator::Eq, as_time(written))], false, key))
}

/// Rewrites an INTERP call or pseudo-column to read from the subquery that interpolates. The arguments of a call are
/// appended to `calls`. Returns `None` for other expressions.
///
/// The pseudo-columns `_irowts_origin` and `_isfilled` describe the query's first INTERP call.
fn lower_point_expr(expr: &Expr, calls: &mut Vec<Vec<Expr>>, is_listed: bool, scope: &Scope) -> Option<Expr> {
    if let Some(args) = interp_arguments(expr) {
        // Each call of the select list has its own FILL value, which equal calls in other clauses share.
        let is_equal = |known: &Vec<Expr>| {
            known.iter().map(|arg| scope.normalize(arg)).eq(args.iter().map(|arg| scope.normalize(arg)))
        };
        let at = calls.iter().position(is_equal).filter(|_| !is_listed).unwrap_or(calls.len());
        if at == calls.len() {
            calls.push(args.into_iter().cloned().collect());
        }
        return Some(build::column(&format!("_e{}", 2 * at + 1)));
    }
    let Expr::Identifier(ident) = expr else { return None };
    let point = build::column(WINDOW_START);
    let origin = build::column("_e0");
    match build::fold_ident(ident).as_str() {
        "_irowts" => Some(point),
        "_irowts_origin" => Some(origin),
        "_isfilled" => Some(Expr::Nested(Box::new(Expr::IsDistinctFrom(Box::new(origin), Box::new(point))))),
        _ => None,
    }
}

/// Returns the aggregates that find the first and last row between two adjacent interpolation times, with their
/// aliases. All can be pushed down to the vgroups.
///
/// The first half of the list gives the time and value of the first row, for each INTERP call. The second half does so
/// for the last row.
fn sample_aggregates(calls: &[Vec<Expr>], key: &Expr, second_key: Option<&Expr>) -> Result<Vec<(Expr, String)>> {
    // At both ends, the row with the smallest second key stands for its timestamp.
    let row_key = |function| {
        second_key.map_or_else(|| key.clone(), |second| build::call(function, vec![key.clone(), second.clone()]))
    };
    let mut firsts = Vec::new();
    let mut lasts = Vec::new();
    for args in calls {
        let value = |name| {
            build::call(name, vec![args[0].clone(), row_key(if name == "first" { ROW_KEY } else { REVERSED_ROW_KEY })])
        };
        let time = |name, value: &Expr| build::call(name, vec![key.clone(), value.clone(), key.clone()]);
        if args.get(1).map_or(Ok(0), |skips| integer_in_range(skips, 0..=1, "the second argument of interp"))? == 1 {
            firsts.extend([time("__at_first", &args[0]), value("first")]);
            lasts.extend([time("__at_last", &args[0]), value("last")]);
        } else {
            let has_value = build::binary(time("__at_first", &args[0]), BinaryOperator::Eq, time("__at_first", key));
            let first = match second_key {
                Some(_) => build::call("__at_first", vec![args[0].clone(), key.clone(), row_key(ROW_KEY)]),
                None => build::case(has_value, value("first"), build::null()),
            };
            firsts.extend([time("__at_first", key), first]);
            lasts.extend([time("__at_last", key), value("last_row")]);
        }
    }
    Ok(firsts.into_iter().chain(lasts).enumerate().map(|(n, column)| (column, format!("_e{n}"))).collect())
}
