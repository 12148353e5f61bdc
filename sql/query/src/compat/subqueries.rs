//! Rewrites subqueries that are used as values: `ARRAY(SELECT …)`, and scalar subqueries that are always empty.

use sqlparser::ast::{
    ArrayElemTypeDef, DataType, Expr, FunctionArgumentClause, FunctionArguments, GroupByExpr, Ident, OrderByKind,
    Query, Select, SelectItem, SetExpr, Value,
};

use super::empty_catalogs::{is_always_empty, remove_empty_recursion, typed_empty_query, typed_null};
use super::system_name;
use super::tables::contains_set_returning;
use syntax::build::{self, call, call_with_clauses, empty_query, fold_ident, take};
use syntax::visit::{any_expr, any_own_expr};

/// Returns whether a SELECT aggregates without GROUP BY, and so always returns exactly one row.
pub(super) fn is_scalar_aggregate(select: &Select) -> bool {
    let grouped = match &select.group_by {
        GroupByExpr::Expressions(exprs, modifiers) => !exprs.is_empty() || !modifiers.is_empty(),
        GroupByExpr::All(_) => true,
    };
    // Without GROUP BY, an aggregate returns a row even for empty input.
    let aggregate = |item: &SelectItem| match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => calls_aggregate(expr),
        _ => false,
    };
    !grouped && select.projection.iter().any(aggregate)
}

/// Returns whether an expression calls an aggregate function, outside of its subqueries.
pub(super) fn calls_aggregate(expr: &Expr) -> bool {
    let is_known = |name: String| super::aggregates::is_written_aggregate(&name);
    any_own_expr(expr, |part| {
        matches!(part, Expr::Function(call)
            if call.over.is_none() && system_name(&call.name).is_some_and(is_known))
    })
}

/// Rewrites `ARRAY(SELECT …)` into a subquery with `array_agg`. Also replaces a scalar subquery that can never return a
/// row, such as one on an empty system catalog, with a simpler expression that yields NULL.
pub(super) fn rewrite(expr: &mut Expr) {
    match expr {
        Expr::Function(function) if system_name(&function.name).as_deref() == Some("array") => {
            if let FunctionArguments::Subquery(query) = &mut function.args {
                remove_empty_recursion(query);
                let texts =
                    || typed_null(DataType::Array(ArrayElemTypeDef::SquareBracket(Box::new(DataType::Text), None)));
                let gathered = match is_always_empty(query) {
                    true => typed_empty_query(query)
                        .and_then(|mut query| inline_array_agg(&mut query))
                        .unwrap_or_else(texts),
                    false => inline_array_agg(query).unwrap_or_else(|| wrap_in_array_agg(query)),
                };
                *expr = call("pg_array", vec![gathered]);
            }
        }
        // DataFusion takes the compared value from a select list.
        Expr::InSubquery { subquery, .. } => add_select_list(subquery),
        Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } => {
            if let Expr::Subquery(subquery) = right.as_mut() {
                add_select_list(subquery);
            }
        }
        Expr::Subquery(query) if is_always_empty(query) => match typed_empty_query(query) {
            Some(typed) => **query = typed,
            None => *expr = typed_null(DataType::Text),
        },
        _ => {}
    }
}

fn select_of(query: &mut Query) -> Option<&mut Select> {
    match query.body.as_mut() {
        SetExpr::Select(select) => Some(select),
        _ => None,
    }
}

/// Wraps any query in `(SELECT array_agg(x) FROM (…))`.
fn wrap_in_array_agg(query: &mut Query) -> Expr {
    let column = Ident::with_quote('"', "_f0");
    let item = SelectItem::UnnamedExpr(call("array_agg", vec![Expr::Identifier(column.clone())]));
    let gathered = syntax::build::select_from_rows(item, std::mem::replace(query, empty_query()), vec![column]);
    Expr::Subquery(Box::new(gathered))
}

/// Rewrites `(SELECT x FROM … ORDER BY …)` into `(SELECT array_agg(x ORDER BY …) FROM …)`. Returns `None` if the query
/// is more complex than that.
fn inline_array_agg(query: &mut Query) -> Option<Expr> {
    if query.with.is_some() || query.limit_clause.is_some() || query.fetch.is_some() {
        return None;
    }

    // ORDER BY is taken out here, and must be put back wherever the rewrite gives up.
    select_of(query)?;
    let order = query.order_by.take();
    let select = select_of(query)?;
    let has_keys = select.group_by != GroupByExpr::Expressions(Vec::new(), Vec::new());
    if select.distinct.is_some() || has_keys || is_scalar_aggregate(select) || select.having.is_some() {
        query.order_by = order;
        return None;
    }
    let alias = match select.projection.first() {
        Some(SelectItem::ExprWithAlias { alias, .. }) => Some(fold_ident(alias)),
        _ => None,
    };
    let [SelectItem::UnnamedExpr(item) | SelectItem::ExprWithAlias { expr: item, .. }] =
        select.projection.as_mut_slice()
    else {
        query.order_by = order;
        return None;
    };
    if contains_set_returning(item) || any_expr(&*item, syntax::build::is_window_call) {
        query.order_by = order;
        return None;
    }

    // A sort key that refers to the output, by alias or by position, must repeat its expression inside the aggregate.
    let value = take(item);
    let mut clauses = Vec::new();
    if let Some(OrderByKind::Expressions(mut exprs)) = order.map(|order| order.kind) {
        for by in &mut exprs {
            let is_alias = matches!(&by.expr, Expr::Identifier(name) if Some(fold_ident(name)) == alias);
            if is_alias || matches!(&by.expr, Expr::Value(literal) if literal.value == Value::Number("1".into(), false))
            {
                by.expr = value.clone();
            }
        }
        clauses.push(FunctionArgumentClause::OrderBy(exprs));
    }

    let select = select_of(query)?;
    select.projection = vec![SelectItem::UnnamedExpr(call_with_clauses("array_agg", vec![value], clauses))];
    Some(Expr::Subquery(Box::new(std::mem::replace(query, empty_query()))))
}

/// Rewrites `VALUES …` into `SELECT * FROM (VALUES …)`. Leaves other queries unchanged.
fn add_select_list(query: &mut Query) {
    if matches!(*query.body, SetExpr::Values(_)) {
        let rows = build::derived(std::mem::replace(query, empty_query()), "*VALUES*");
        *query = build::query(Select { from: build::from(rows), ..build::select_star(Vec::new()) });
    }
}
