//! Infers the types of the parameters of an INSERT from the columns that receive them.

use model::Result;
use model::access::Privileges;
use sqlparser::ast;

use crate::statement::{StatementContext, resolve};
use crate::values::column_type;
use sql_context::access::Need;
use syntax::pgtype::PgType;
use syntax::statement::{Insert, InsertSource};
use syntax::visit::visit_expressions;

/// Returns the types of an INSERT's parameters: the declared type if there is one, otherwise the type of the target
/// column.
pub(crate) async fn infer_insert_parameters(
    context: &StatementContext,
    insert: &Insert,
    given: &[Option<PgType>],
) -> Result<Vec<Option<PgType>>> {
    let mut types: Vec<Option<PgType>> = given.to_vec();
    for target in &insert.targets {
        let stable = target.using.as_ref().map(|using| &using.stable);
        let found = resolve::table(
            context.plane(),
            &context.name_scope(),
            stable.unwrap_or(&target.table),
            Need::Any(Privileges::INSERT),
        )
        .await?;
        let relation = found.relation()?.clone();
        if let InsertSource::Query(query) = &target.source {
            let place = |at: usize| match &target.columns {
                Some(names) => relation.column(&names.get(at)?.name).or_else(|| relation.tag(&names[at].name)),
                None => relation.columns.get(at),
            };
            infer_selected_parameters(
                &query.body,
                &|at| place(at).map(|column| column_type(column.data_type)),
                &mut types,
            );
            return Ok(context.plan(query, &types).await?.parameters.into_iter().map(Some).collect());
        }
        if let Some(using) = &target.using {
            for (i, expr) in using.values.iter().enumerate() {
                let tag = match &using.tags {
                    Some(names) => names.get(i).and_then(|name| relation.tag(&name.name)),
                    None => relation.tags.get(i),
                };
                infer_parameter_types(expr, tag.map(|tag| column_type(tag.data_type)), &mut types);
            }
        }
        let InsertSource::Values(rows) = &target.source else { continue };
        for row in rows {
            for (i, expr) in row.values.iter().enumerate() {
                let column = match &target.columns {
                    Some(names) => {
                        names.get(i).and_then(|name| relation.column(&name.name).or_else(|| relation.tag(&name.name)))
                    }
                    None => relation.columns.get(i),
                };
                infer_parameter_types(expr, column.map(|column| column_type(column.data_type)), &mut types);
            }
        }
    }
    Ok(types)
}

/// Gives each untyped parameter in `expr` the type `place`, and records it in `types`. `place` is the type of the
/// column that receives `expr`. If it is `None`, the parameters become text.
pub(super) fn infer_parameter_types(expr: &ast::Expr, place: Option<PgType>, types: &mut Vec<Option<PgType>>) {
    if let ast::Expr::Array(array) = expr {
        let element = place.and_then(|place| PgType::from_oid(place.element));
        return array.elem.iter().for_each(|expr| infer_parameter_types(expr, element, types));
    }
    let mut note = |name: &str, pg_type: PgType| {
        let Some(n) = name.strip_prefix('$').and_then(|n| n.parse::<usize>().ok()).filter(|n| *n > 0) else { return };
        if types.len() < n {
            types.resize(n, None);
        }
        types[n - 1].get_or_insert(pg_type);
    };
    if let ast::Expr::Value(value) = expr
        && let ast::Value::Placeholder(name) = &value.value
    {
        note(name, place.unwrap_or(PgType::TEXT));
        return;
    }
    let _ = visit_expressions(expr, |inner| {
        if let ast::Expr::Value(value) = inner
            && let ast::Value::Placeholder(name) = &value.value
        {
            note(name, place.unwrap_or(PgType::TEXT));
        }
        std::ops::ControlFlow::<()>::Continue(())
    });
}

/// Infers types for the parameters that are items of the select list in INSERT … SELECT. Each gets the type of its
/// target column.
fn infer_selected_parameters(
    body: &ast::SetExpr,
    place: &dyn Fn(usize) -> Option<PgType>,
    types: &mut Vec<Option<PgType>>,
) {
    let mut note = |at: usize, expr: &ast::Expr| {
        if matches!(expr, ast::Expr::Value(value) if matches!(value.value, ast::Value::Placeholder(_))) {
            infer_parameter_types(expr, place(at), types);
        }
    };
    match body {
        ast::SetExpr::Select(select) => {
            for (at, item) in select.projection.iter().enumerate() {
                match item {
                    ast::SelectItem::UnnamedExpr(expr) | ast::SelectItem::ExprWithAlias { expr, .. } => note(at, expr),
                    _ => return,
                }
            }
        }
        ast::SetExpr::Values(values) => {
            values.rows.iter().for_each(|row| row.iter().enumerate().for_each(|(at, expr)| note(at, expr)));
        }
        ast::SetExpr::Query(query) => infer_selected_parameters(&query.body, place, types),
        ast::SetExpr::SetOperation { left, right, .. } => {
            infer_selected_parameters(left, place, types);
            infer_selected_parameters(right, place, types);
        }
        _ => {}
    }
}
