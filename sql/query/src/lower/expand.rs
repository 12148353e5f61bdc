//! Expands calls that stand for several columns of a select list: `last(*)`, `last(t.*)` and `cols(max(v), ts, f AS
//! peak)`.

use model::{Result, error};
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments};

use super::expressions::{called_name, function_name, plain_args, with_args};
use super::naming;
use super::scope::{ColumnRole, Scope};
use super::select::{SelectColumn, select_column};
use syntax::build::{self, fold_ident, fold_name_parts};
use syntax::parser::ALL_FIELDS;
use syntax::parser::markers::split_alias;

/// Splits the arguments of a call that expands to several columns. `cols(max(v), ts, f)` gives the row selector
/// `max(v)` and the columns `ts, f`. `last(*)` gives no selector and `*`. Returns `None` for other expressions.
fn split_arguments(expr: &Expr) -> Option<(Option<&Expr>, &[FunctionArg])> {
    use FunctionArg::Unnamed;
    let Expr::Function(function) = expr else { return None };
    let FunctionArguments::List(list) = &function.args else { return None };
    match (function_name(function)?.as_str(), list.args.as_slice()) {
        (
            "first" | "last" | "last_row",
            [Unnamed(FunctionArgExpr::Wildcard | FunctionArgExpr::QualifiedWildcard(_))],
        ) => Some((None, &list.args)),
        ("cols", [_, Unnamed(FunctionArgExpr::Expr(only))]) if split_alias(only).is_none() => None,
        ("cols", [Unnamed(FunctionArgExpr::Expr(selection)), columns @ ..]) if !columns.is_empty() => {
            Some((Some(selection), columns))
        }
        _ => None,
    }
}

/// Returns whether `expr` is a call that expands to several columns, such as `last(*)`. The expansion names those
/// columns, so the call needs no default alias.
pub(super) fn is_expanded(expr: &Expr) -> bool {
    split_arguments(expr).is_some()
}

/// Expands a multi-column call into its columns. Returns `None` if `expr` is an ordinary expression.
pub(super) fn expand_call(expr: &Expr, scope: &Scope) -> Result<Option<Vec<SelectColumn>>> {
    let (Expr::Function(function), Some((selection, arguments))) = (expr, split_arguments(expr)) else {
        return Ok(None);
    };
    let name = function_name(function).unwrap_or_default();
    let mut list = Vec::new();
    for argument in arguments {
        list.extend(list_columns(argument, selection.is_some(), scope)?);
    }
    for column in &mut list {
        let arguments = selection.cloned().into_iter().chain([build::take(&mut column.expr)]);
        column.expr = with_args(function, &name, arguments.collect());
    }
    Ok(Some(list))
}

fn list_columns(argument: &FunctionArg, with_tags: bool, scope: &Scope) -> Result<Vec<SelectColumn>> {
    let items = match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => {
            let (expr, name) = split_alias(expr)
                .map_or_else(|| (expr, naming::default_column_name(expr)), |(expr, alias)| (expr, fold_ident(alias)));
            return Ok(vec![select_column(expr.clone(), Some(name), scope)]);
        }
        FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => scope.items.as_slice(),
        FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => {
            let table = fold_name_parts(name).pop().unwrap_or_default();
            scope.check_visible(&table)?;
            let missing = || error!(UndefinedTable, "missing FROM-clause entry for table \"{table}\"");
            std::slice::from_ref(scope.item(&table).ok_or_else(missing)?)
        }
        other => return Err(error!(SyntaxError, "argument {other} of cols must be an expression, * or table.*")),
    };
    let mut list = Vec::new();
    for item in items {
        let columns =
            item.columns.iter().filter(|column| column.in_star && (with_tags || column.role != ColumnRole::Tag));
        list.extend(
            columns.map(|column| select_column(scope.reference(item, &column.name), Some(column.name.clone()), scope)),
        );
    }
    Ok(list)
}

/// Returns the row in `(row).*`.
pub(super) fn as_expanded_row(expr: &Expr) -> Option<&Expr> {
    let Expr::Function(call) = expr else { return None };
    let [row, field] = plain_args(call).filter(|_| function_name(call).as_deref() == Some("get_field"))?[..] else {
        return None;
    };
    (build::as_string_literal(field) == Some(ALL_FIELDS)).then_some(row)
}

/// Expands `(row).*` into a column for each field.
pub(super) fn expand_row(row: &Expr, scope: &Scope) -> Result<Vec<SelectColumn>> {
    let fields: Vec<(Expr, String)> = match (row, scope.whole_row(row), called_name(row).as_deref()) {
        (_, Some(table), _) => scope.expand_table_star(table, false),
        // A function with several output columns has become this call.
        (Expr::Function(call), _, Some("named_struct")) => {
            let arguments = plain_args(call).unwrap_or_default();
            let name = |key: &Expr| build::as_string_literal(key).unwrap_or_default().to_owned();
            arguments.as_chunks().0.iter().map(|[key, value]| (Expr::clone(value), name(key))).collect()
        }
        _ => {
            return Err(error!(FeatureNotSupported, ".* is supported only for a table or a call that returns rows")
                .with_hint("Name each field, as in (value).key."));
        }
    };
    Ok(fields.into_iter().map(|(value, name)| select_column(value, Some(name), scope)).collect())
}
