//! Lowers Prometheus' aggregates. `rate(v)` becomes `__rate(__series_points(v, time, tbname), start, end)`, in which
//! the bounds are added once the grouping is known.

use std::cell::Cell;

use model::schema::RelationKind;
use model::{Result, error, fail};
use sqlparser::ast::{BinaryOperator, DataType, Expr, Function, FunctionArguments, GroupByExpr};
use syntax::build;
use syntax::parser::markers::WindowClauses;

use super::range::{build_range_bound, extract_time_bounds};
use super::time_origin::{TimeOrigin, as_call};
use super::{columns_in, replace_exprs};
use crate::lower::expressions::with_args;
use crate::lower::group::contains_aggregate;
use crate::lower::scope::Scope;
use crate::lower::select::{Clauses, SelectColumn};

pub(in crate::lower) fn lower_call(function: &Function, name: &str, args: &[Expr], scope: &Scope) -> Result<Expr> {
    if function.over.is_some()
        || matches!(&function.args, FunctionArguments::List(list) if list.duplicate_treatment.is_some())
    {
        fail!(FeatureNotSupported, "function {name} does not support OVER or DISTINCT");
    } else if args.iter().any(contains_aggregate) {
        return Err(error!(GroupingError, "aggregate function calls cannot be nested")
            .with_hint("Compute the inner one in a subquery."));
    }
    let number = |at: usize| build::cast(Expr::Nested(Box::new(args[at].clone())), DataType::DoublePrecision);
    let collect = |y, x, series| with_args(function, "__series_points", vec![y, x, series]);
    if name == "histogram_quantile" {
        let series = args.get(3).map_or_else(|| build::text(""), |series| build::call("concat", vec![series.clone()]));
        return Ok(build::call("__histogram_quantile", vec![collect(number(2), number(1), series), number(0)]));
    }
    let (time, series) = find_series(scope).ok_or_else(|| {
        error!(FeatureNotSupported, "{name} needs exactly one time series in FROM").with_hint(format!(
            "A subquery or view must select the timestamp and tbname. {}",
            model::schema::TIME_SERIES_HINT
        ))
    })?;
    Ok(build::call(&format!("__{name}"), vec![collect(number(0), time, series)]))
}

/// Returns the time of a row, and the name of its series.
fn find_series(scope: &Scope) -> Option<(Expr, Expr)> {
    let mut timed = scope
        .items
        .iter()
        .filter(|item| item.relation.as_ref().is_none_or(|table| table.kind != RelationKind::Plain))
        .filter_map(|item| Some((item, item.key()?)));
    let ((item, key), None) = (timed.next()?, timed.next()) else { return None };
    let series = match item.column("tbname") {
        Some(name) => scope.reference(item, &name.name),
        None => item.relation.as_ref().map(|_| build::text(""))?,
    };
    Some((scope.reference(item, &key.name), series))
}

/// Returns the part of a window that WHERE allows. `sample` has the type of the time column.
pub(super) fn clip_window([start, end]: [Expr; 2], bounds: &[(BinaryOperator, Expr)], sample: &Expr) -> [Expr; 2] {
    let [from, to] = build_range(bounds, sample);
    [build::call("greatest", vec![start, from]), build::call("least", vec![end, to])]
}

/// Returns the times that WHERE names, which have the type of `sample`.
fn build_range(bounds: &[(BinaryOperator, Expr)], sample: &Expr) -> [Expr; 2] {
    let include = |operator| match operator {
        BinaryOperator::Gt => BinaryOperator::GtEq,
        BinaryOperator::Lt => BinaryOperator::LtEq,
        other => other,
    };
    let bounds: Vec<_> = bounds.iter().cloned().map(|(operator, time)| (include(operator), time)).collect();
    [true, false].map(|is_lower| build_range_bound(&bounds, is_lower, sample))
}

/// Checks WHERE, and adds the bounds in a query without a window clause: those of its time bucket, or else those of
/// WHERE.
pub(in crate::lower) fn bind_to_groups(
    list: &mut [SelectColumn],
    parts: &mut Clauses<'_>,
    windowing: &WindowClauses,
    scope: &Scope,
) -> Result<()> {
    let Some((time, _)) = find_series(scope) else { return Ok(()) };
    // This pass replaces nothing. It only finds out whether there is a call.
    let is_used = Cell::new(false);
    replace_counters(list, parts, &|_, _| {
        is_used.set(true);
        None
    });
    if !is_used.get() {
        return Ok(());
    }

    // The bounds come from WHERE, so each of its conditions on the time must be understood.
    let is_time = |expr: &Expr| scope.normalize(expr) == scope.normalize(&time);
    for condition in parts.select.selection.iter().flat_map(build::conjuncts) {
        if columns_in(condition).iter().any(is_time) && extract_time_bounds(Some(condition), &time, scope).is_empty() {
            return Err(error!(FeatureNotSupported, "rate and increase cannot find the time range of this WHERE")
                .with_hint("Compare the timestamp itself with constants, and join the comparisons with AND."));
        }
    }
    if windowing.interval.is_some() || windowing.row_window.is_some() {
        return Ok(());
    }

    // Only the keys that depend on the time affect the bounds of a group.
    let mut keys = parts.group_keys(list, scope);
    if matches!(&parts.select.group_by, GroupByExpr::Expressions(written, _) if written.len() != keys.len()) {
        fail!(FeatureNotSupported, "rate and increase do not support grouping sets");
    }
    if let GroupByExpr::All(_) = parts.select.group_by {
        keys.extend(list.iter().map(|column| column.expr.clone()).filter(|expr| !contains_aggregate(expr)));
    }
    keys.extend(windowing.partition.iter().cloned());
    keys.retain(|key| TimeOrigin::trace(key, scope) != TimeOrigin::Unrelated);

    let bounds = extract_time_bounds(parts.select.selection.as_ref(), &time, scope);
    let sample = build::call("min", vec![time.clone()]);
    let window = match &keys[..] {
        [] => build_range(&bounds, &sample),
        [key] if let Some(window) = TimeOrigin::trace(key, scope).bounds(&build::call("min", vec![key.clone()])) => {
            clip_window(window, &bounds, &sample)
        }
        _ => {
            return Err(error!(FeatureNotSupported, "rate and increase cannot find the bounds of these groups")
                .with_hint("Group by one time bucket, from INTERVAL, time_bucket, date_bin or date_trunc."));
        }
    };

    replace_counters(list, parts, &|name, points| {
        Some(build::call(name, [points].into_iter().chain(&window).cloned().collect()))
    });
    Ok(())
}

fn replace_counters(list: &mut [SelectColumn], parts: &mut Clauses<'_>, with: &dyn Fn(&str, &Expr) -> Option<Expr>) {
    for expr in list.iter_mut().map(|column| &mut column.expr).chain(parts.output_exprs()) {
        replace_exprs(expr, &|call| match as_call(call)? {
            (name, args) if args.len() == 1 && matches!(name.as_str(), "__rate" | "__increase") => with(&name, args[0]),
            _ => None,
        });
    }
}
