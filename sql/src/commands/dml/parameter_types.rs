//! Infers the types of the parameters of an INSERT from their expressions, and from the columns that receive them.

use model::Result;
use model::access::Privileges;
use sqlparser::ast;

use crate::statement::{StatementContext, resolve};
use crate::values::{column_type, parameter_number};
use sql_context::access::Need;
use syntax::build;
use syntax::pgtype::PgType;
use syntax::statement::{Insert, InsertSource};
use syntax::visit::for_each_expr;

/// Returns the types of an INSERT's parameters: the declared type if there is one, otherwise the one that its
/// expression needs, and otherwise that of the target column.
pub(crate) async fn infer_insert_parameters(
    context: &StatementContext,
    insert: &Insert,
    declared_types: &[Option<PgType>],
) -> Result<Vec<Option<PgType>>> {
    let mut types: Vec<Option<PgType>> = declared_types.to_vec();
    let mut cells = Vec::new();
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

        // In INSERT … SELECT, the planner infers what the target columns leave open.
        if let InsertSource::Query(query) = &target.source {
            let find_column = |at: usize| match &target.columns {
                Some(names) => relation.column(&names.get(at)?.name).or_else(|| relation.tag(&names[at].name)),
                None => relation.columns.get(at),
            };
            infer_selected_parameters(
                &query.body,
                &|at| find_column(at).map(|column| column_type(column.data_type)),
                &mut types,
            );
            return Ok(context.plan(query, &types).await?.parameters.into_iter().map(Some).collect());
        }

        // Otherwise collect the cells of TAGS and VALUES, each with the type of its tag or column.
        if let Some(using) = &target.using {
            for (index, expr) in using.values.iter().enumerate() {
                let tag = match &using.tags {
                    Some(names) => names.get(index).and_then(|name| relation.tag(&name.name)),
                    None => relation.tags.get(index),
                };
                cells.push((expr, tag.map(|tag| column_type(tag.data_type))));
            }
        }

        let InsertSource::Values(rows) = &target.source else { continue };
        for row in rows {
            for (index, expr) in row.values.iter().enumerate() {
                let column = match &target.columns {
                    Some(names) => names
                        .get(index)
                        .and_then(|name| relation.column(&name.name).or_else(|| relation.tag(&name.name))),
                    None => relation.columns.get(index),
                };
                cells.push((expr, column.map(|column| column_type(column.data_type))));
            }
        }
    }

    infer_from_cells(context, cells, &mut types).await;
    Ok(types)
}

/// Infers the parameters in the cells of VALUES and TAGS. Each cell comes with the type of its column.
async fn infer_from_cells(
    context: &StatementContext,
    mut cells: Vec<(&ast::Expr, Option<PgType>)>,
    types: &mut Vec<Option<PgType>>,
) {
    for (cell, column) in &cells {
        infer_parameter_types(cell, *column, types);
    }
    cells.retain(|(cell, _)| list_parameters(cell).into_iter().any(|at| types.get(at).is_none_or(Option::is_none)));
    for cells in cells.chunks(super::insert::CELLS_PER_QUERY) {
        let projection = cells.iter().map(|(cell, _)| ast::SelectItem::UnnamedExpr((*cell).clone())).collect();
        // An invalid cell is reported when the statement runs.
        let planned =
            context.plan(&build::query(ast::Select { projection, ..build::empty_select() }), types).await.ok();
        for (cell, column) in cells {
            for at in list_parameters(cell) {
                record_type(at, planned.as_ref().map(|planned| planned.parameters[at]).or(*column), types);
            }
        }
    }
}

/// Returns the zero-based indices of the parameters in an expression.
fn list_parameters(expr: &ast::Expr) -> Vec<usize> {
    let mut indices = Vec::new();
    for_each_expr(expr, |part| indices.extend(parameter_index(part)));
    indices
}

fn parameter_index(expr: &ast::Expr) -> Option<usize> {
    parameter_number(expr)?.checked_sub(1).filter(|at| *at < sql_query::plan::PARAMETERS_MAX)
}

fn record_type(at: usize, pg_type: Option<PgType>, types: &mut Vec<Option<PgType>>) {
    types.resize(types.len().max(at + 1), None);
    types[at].get_or_insert(pg_type.unwrap_or(PgType::TEXT));
}

/// Records the parameter types that need no planning: that of a cast, and `column` where `expr` leaves the type open.
/// Without a column, such parameters become text.
pub(super) fn infer_parameter_types(expr: &ast::Expr, column: Option<PgType>, types: &mut Vec<Option<PgType>>) {
    match expr {
        ast::Expr::Array(array) => {
            let element = column.and_then(|column| PgType::from_oid(column.element));
            array.elem.iter().for_each(|expr| infer_parameter_types(expr, element, types));
        }
        ast::Expr::Cast { expr, data_type, .. } => {
            if let Some((at, cast)) = parameter_index(expr).zip(PgType::from_name(&data_type.to_string())) {
                record_type(at, Some(cast), types);
            }
        }
        // In `$1 + 1000`, the number counts ticks.
        ast::Expr::BinaryOp { left, op: ast::BinaryOperator::Plus | ast::BinaryOperator::Minus, right }
            if column == Some(PgType::TIMESTAMPTZ) && right.to_string().parse::<i64>().is_ok() =>
        {
            infer_parameter_types(left, column, types);
        }
        _ => find_open_parameters(expr).into_iter().flatten().for_each(|at| record_type(at, column, types)),
    }
}

/// Returns the parameters whose type is that of `expr`, or `None` if anything else has a say in that type.
fn find_open_parameters(expr: &ast::Expr) -> Option<Vec<usize>> {
    use ast::BinaryOperator::{Divide, Minus, Multiply, Plus};
    let operands: Vec<&ast::Expr> = match expr {
        ast::Expr::Value(value) if value.value == ast::Value::Null => Vec::new(),
        ast::Expr::Value(_) => return Some(vec![parameter_index(expr)?]),
        ast::Expr::Nested(inner)
        | ast::Expr::UnaryOp { op: ast::UnaryOperator::Minus | ast::UnaryOperator::Plus, expr: inner } => vec![inner],
        ast::Expr::BinaryOp { left, op: Plus | Minus, right } if matches!(**right, ast::Expr::Interval(_)) => {
            vec![left]
        }
        ast::Expr::BinaryOp { left, op: Plus | Minus | Multiply | Divide, right } => vec![left, right],
        ast::Expr::Case { conditions, else_result, .. } => {
            conditions.iter().map(|when| &when.result).chain(else_result.as_deref()).collect()
        }
        ast::Expr::Function(call)
            if matches!(
                build::fold_name_parts(&call.name).pop()?.as_str(),
                "coalesce" | "nullif" | "greatest" | "least"
            ) =>
        {
            build::arguments(call)?
        }
        _ => return None,
    };
    Some(operands.into_iter().map(find_open_parameters).collect::<Option<Vec<_>>>()?.concat())
}

/// Infers types for the parameters that are items of the select list in INSERT … SELECT. Each gets the type of its
/// target column.
fn infer_selected_parameters(
    body: &ast::SetExpr,
    find_type: &dyn Fn(usize) -> Option<PgType>,
    types: &mut Vec<Option<PgType>>,
) {
    let mut note = |at: usize, expr: &ast::Expr| {
        if matches!(expr, ast::Expr::Value(value) if matches!(value.value, ast::Value::Placeholder(_))) {
            infer_parameter_types(expr, find_type(at), types);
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
        ast::SetExpr::Query(query) => infer_selected_parameters(&query.body, find_type, types),
        ast::SetExpr::SetOperation { left, right, .. } => {
            infer_selected_parameters(left, find_type, types);
            infer_selected_parameters(right, find_type, types);
        }
        _ => {}
    }
}
