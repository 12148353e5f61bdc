//! Rewrites aggregates into an `array_agg` that collects the input and a scalar function that reduces the array to one
//! value.

use std::collections::HashSet;
use std::sync::OnceLock;

use sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, Ident,
    ObjectName, OrderByExpr, WindowFrameBound, WindowSpec, WindowType,
};

use syntax::build::{boolean, call, ordered, text};
use syntax::functions::{self, FunctionKind};
use syntax::visit::{any_expr, has_subquery};

/// Rewrites an aggregate call into `array_agg` of its argument.
pub(super) fn collect_values(function: &mut Function) -> Expr {
    function.name = ObjectName::from(vec![Ident::new("array_agg")]);
    let Some(OrderByExpr { expr: key, options: order, .. }) = distinct_order(function).cloned() else {
        return Expr::Function(function.clone());
    };
    // The result is sorted below. Any other key stays, because only the planner can tell whether it is the argument.
    if let FunctionArguments::List(list) = &mut function.args
        && list.args == [FunctionArg::Unnamed(FunctionArgExpr::Expr(key))]
        && matches!(list.clauses.as_slice(), [FunctionArgumentClause::OrderBy(keys)] if keys.len() == 1)
    {
        list.clauses.clear();
    }
    let array = Expr::Function(function.clone());
    let descending = order.asc == Some(false);
    call("pg_distinct_elements", vec![array, boolean(descending), boolean(order.nulls_first.unwrap_or(descending))])
}

/// Rewrites an aggregate call with two arguments into `array_agg` of a struct that holds both. Returns `None` for other
/// argument lists.
pub(super) fn collect_pairs(function: &mut Function) -> Option<Expr> {
    let [first, second] = two_arguments(function)?.map(Expr::clone);
    let pair = call("named_struct", vec![text("first"), first.clone(), text("second"), second]);
    if let Some(order) = distinct_order(function).filter(|order| order.expr == first) {
        order.expr = pair.clone();
    }
    if let FunctionArguments::List(list) = &mut function.args {
        list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(pair))];
    }
    Some(collect_values(function))
}

/// Rewrites `string_agg` if its separator varies, the start of its frame moves, or it has DISTINCT on a subquery.
/// DataFusion supports none of these.
pub(super) fn string_agg(function: &mut Function) -> Option<Expr> {
    let sorts_subquery = distinct_order(function).is_some_and(|order| has_subquery(&order.expr));
    let [_, separator] = two_arguments(function)?;
    let varies = any_expr(separator, |part| {
        matches!(part, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Subquery(_))
    });
    let slides = matches!(&function.over, Some(WindowType::WindowSpec(WindowSpec { window_frame: Some(frame), .. }))
        if frame.start_bound != WindowFrameBound::Preceding(None));
    if !varies && !slides && !sorts_subquery {
        return None;
    }
    Some(call("pg_join_pairs", vec![collect_pairs(function)?]))
}

fn two_arguments(function: &Function) -> Option<[&Expr; 2]> {
    let FunctionArguments::List(list) = &function.args else { return None };
    match list.args.as_slice() {
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(first)), FunctionArg::Unnamed(FunctionArgExpr::Expr(second))] => {
            Some([first, second])
        }
        _ => None,
    }
}

/// Returns the first sort key of a call `agg(DISTINCT x ORDER BY …)`, or `None` if the call has no DISTINCT.
///
/// Adds `ORDER BY x` if the call has no order, because PostgreSQL aggregates distinct values in sorted order.
fn distinct_order(function: &mut Function) -> Option<&mut OrderByExpr> {
    let FunctionArguments::List(list) = &mut function.args else { return None };
    let FunctionArg::Unnamed(FunctionArgExpr::Expr(first)) = list.args.first()? else { return None };
    if list.duplicate_treatment != Some(DuplicateTreatment::Distinct) {
        return None;
    }
    if list.clauses.is_empty() {
        list.clauses.push(FunctionArgumentClause::OrderBy(vec![ordered(first.clone(), true)]));
    }
    let FunctionArgumentClause::OrderBy(order) = list.clauses.first_mut()? else { return None };
    order.first_mut()
}

/// Removes the quotes from the numbers in `sum(CASE … THEN '0' …)`, which DataFusion would take for text.
pub(super) fn unquote_numbers(function: &mut Function) {
    let FunctionArguments::List(list) = &mut function.args else { return };
    let [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Case { conditions, .. }))] = &mut list.args[..] else {
        return;
    };
    for result in conditions.iter_mut().map(|branch| &mut branch.result) {
        if let Some(value) = syntax::build::as_string_literal(result).and_then(|text| text.parse().ok()) {
            *result = syntax::build::number(value);
        }
    }
}

/// Returns whether `name` is an aggregate function, either DataFusion's or ours.
pub(crate) fn is_aggregate_name(name: &str) -> bool {
    static NAMES: OnceLock<HashSet<String>> = OnceLock::new();
    let names = NAMES.get_or_init(|| {
        let stock = datafusion::functions_aggregate::all_default_aggregate_functions();
        let ours = sql_functions::aggregate::all();
        let functions = stock.iter().map(std::convert::AsRef::as_ref).chain(ours.iter());
        functions.flat_map(|f| f.aliases().iter().cloned().chain([f.name().to_owned()])).collect()
    });
    names.contains(name)
}

/// Like [`is_aggregate_name`], but includes the aggregates that become other calls before DataFusion sees them.
pub(crate) fn is_written_aggregate(name: &str) -> bool {
    const REWRITTEN: &str = "variance every percentile_disc json_agg jsonb_agg json_object_agg jsonb_object_agg";
    is_aggregate_name(name)
        || REWRITTEN.split(' ').any(|known| known == name)
        || functions::Function::lookup(name).is_some_and(|known| known.kind == FunctionKind::Aggregate)
}
