//! Rewrites `FETCH FIRST n ROWS WITH TIES` into a condition on the rank of each row.

use model::{Result, error, fail};
use sqlparser::ast::{
    BinaryOperator, DataType, Distinct, Expr, LimitClause, OrderBy, OrderByKind, Query, SelectItem, SetExpr, Value,
};
use syntax::build::{self, binary, fold_ident};
use syntax::parser::WITH_TIES;

use super::{contains_set_returning, system_name};

/// Replaces a LIMIT that the parser marked as WITH TIES by `QUALIFY rank() OVER (ORDER BY …) <= offset + n`.
pub(super) fn rewrite(query: &mut Query) -> Result<()> {
    let Some(LimitClause::LimitOffset { limit, offset, .. }) = &mut query.limit_clause else { return Ok(()) };
    let Some(count) = limit.as_ref().and_then(tied_count).map(to_bigint) else { return Ok(()) };
    let skipped = offset.iter().map(|offset| to_bigint(&offset.value)).chain([build::number(0)]).collect();
    let last = binary(count.clone(), BinaryOperator::Plus, build::call("coalesce", skipped));
    // A LIMIT remains for a count that is zero, or negative and so an error.
    *limit = Some(build::case(binary(count.clone(), BinaryOperator::Gt, build::number(0)), build::null(), count));

    let Some(OrderByKind::Expressions(order)) = query.order_by.as_mut().map(|order| &mut order.kind) else {
        fail!(SyntaxError, "WITH TIES cannot be specified without ORDER BY clause");
    };
    let items = select_list(&query.body);
    // Window functions run before QUALIFY, DISTINCT, set operations and set-returning functions.
    let keeps_rows = |select: &sqlparser::ast::Select| select.distinct.is_none() && select.qualify.is_none();
    let ranks_in_place = matches!(&*query.body, SetExpr::Select(select) if keeps_rows(select))
        && !items.iter().filter_map(named_expr).any(|(_, expr)| contains_set_returning(expr));
    let mut keys = order.clone();
    for key in &mut keys {
        if let Some((name, expr)) = find_output(items, &key.expr)? {
            key.expr = if ranks_in_place { expr.clone() } else { build::column(&name) };
        }
    }
    if !ranks_in_place {
        // DISTINCT ON needs the order to choose its rows.
        let kind = OrderByKind::Expressions(std::mem::replace(order, keys.clone()));
        let chooses_rows =
            matches!(&*query.body, SetExpr::Select(select) if matches!(select.distinct, Some(Distinct::On(_))));
        let order_by = chooses_rows.then_some(OrderBy { kind, interpolate: None });
        let rows = Query { order_by, ..build::query_from_body((*query.body).clone()) };
        let mut outer = build::select_star(Vec::new());
        outer.from = build::from(build::derived(rows, "ranked"));
        *query.body = SetExpr::Select(Box::new(outer));
    }

    if let SetExpr::Select(select) = &mut *query.body {
        let rank = build::over("rank", Vec::new(), Vec::new(), keys);
        build::add_condition(&mut select.qualify, binary(rank, BinaryOperator::LtEq, last));
    }
    Ok(())
}

/// Returns `n` if a LIMIT stands for `FETCH FIRST n ROWS WITH TIES`.
pub fn tied_count(limit: &Expr) -> Option<&Expr> {
    let Expr::Function(call) = limit else { return None };
    build::arguments(call)?.pop().filter(|_| system_name(&call.name).as_deref() == Some(WITH_TIES))
}

fn to_bigint(count: &Expr) -> Expr {
    build::cast(count.clone(), DataType::BigInt(None))
}

/// Returns the select list that names the output columns.
fn select_list(body: &SetExpr) -> &[SelectItem] {
    match body {
        SetExpr::Select(select) => &select.projection,
        SetExpr::Query(query) => select_list(&query.body),
        SetExpr::SetOperation { left, .. } => select_list(left),
        _ => &[],
    }
}

fn named_expr(item: &SelectItem) -> Option<(String, &Expr)> {
    match item {
        SelectItem::ExprWithAlias { expr, alias } | SelectItem::UnnamedExpr(expr @ Expr::Identifier(alias)) => {
            Some((fold_ident(alias), expr))
        }
        SelectItem::UnnamedExpr(expr @ Expr::CompoundIdentifier(parts)) => Some((fold_ident(parts.last()?), expr)),
        _ => None,
    }
}

/// Returns the output column that a sort key refers to by its position, name or expression.
fn find_output<'a>(items: &'a [SelectItem], key: &Expr) -> Result<Option<(String, &'a Expr)>> {
    let outputs = || items.iter().filter_map(named_expr);
    let named = match key {
        Expr::Value(value) if let Value::Number(digits, _) = &value.value => {
            let output = items.iter().map_while(named_expr).zip(1_usize..).find(|(_, at)| digits.parse() == Ok(*at));
            let unnamed = || error!(FeatureNotSupported, "WITH TIES needs a column name for ORDER BY {digits}");
            Some(output.ok_or_else(unnamed)?.0)
        }
        Expr::Identifier(key) => outputs().find(|(name, _)| *name == fold_ident(key)),
        _ => None,
    };
    Ok(named.or_else(|| outputs().find(|(_, expr)| *expr == key)))
}
