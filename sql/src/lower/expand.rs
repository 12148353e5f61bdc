//! Expands calls that stand for several columns of a select list: `last(*)`, `last(t.*)` and `cols(max(v), ts, f AS
//! peak)`.

use model::{Result, error};
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments};

use super::naming;
use super::scope::{Class, Scope};
use super::select::{Listed, listed};
use super::walk::{name_of, with_args};
use syntax::build::{self, folded, parts_of};
use syntax::parser::markers::split_alias;

/// Splits a multi-column call into the argument that is repeated for each column, and the arguments that select the
/// columns.
fn split_arguments(expr: &Expr) -> Option<(Option<&Expr>, &[FunctionArg])> {
    use FunctionArg::Unnamed;
    let Expr::Function(function) = expr else { return None };
    let FunctionArguments::List(list) = &function.args else { return None };
    match (name_of(function)?.as_str(), list.args.as_slice()) {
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

/// Returns whether `expr` is a call that expands to several columns, such as `last(*)`. Such a call names its own
/// columns.
pub(super) fn is_expanded(expr: &Expr) -> bool {
    split_arguments(expr).is_some()
}

/// Expands a multi-column call into its columns. Returns `None` if `expr` is an ordinary expression.
pub(super) fn expand_call(expr: &Expr, scope: &Scope) -> Result<Option<Vec<Listed>>> {
    let (Expr::Function(function), Some((selection, arguments))) = (expr, split_arguments(expr)) else {
        return Ok(None);
    };
    let name = name_of(function).unwrap_or_default();
    let mut list = Vec::new();
    for argument in arguments {
        list.extend(list_columns(argument, scope)?);
    }
    for column in &mut list {
        let arguments = selection.cloned().into_iter().chain([build::take(&mut column.expr)]);
        column.expr = with_args(function, &name, arguments.collect());
    }
    Ok(Some(list))
}

fn list_columns(argument: &FunctionArg, scope: &Scope) -> Result<Vec<Listed>> {
    let items = match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => {
            let (expr, name) =
                split_alias(expr).map_or_else(|| (expr, naming::name_of(expr)), |(expr, alias)| (expr, folded(alias)));
            return Ok(vec![listed(expr.clone(), Some(name), scope)]);
        }
        FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => scope.items.as_slice(),
        FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => {
            let table = parts_of(name).pop().unwrap_or_default();
            scope.check_open(&table)?;
            let missing = || error!(UndefinedTable, "missing FROM-clause entry for table \"{table}\"");
            std::slice::from_ref(scope.item(&table).ok_or_else(missing)?)
        }
        other => return Err(error!(SyntaxError, "invalid argument {other} for function cols")),
    };
    let mut list = Vec::new();
    for item in items {
        let columns =
            item.columns.iter().filter(|column| column.starred && matches!(column.class, Class::Key | Class::Data));
        list.extend(
            columns.map(|column| listed(scope.reference(item, &column.name), Some(column.name.clone()), scope)),
        );
    }
    Ok(list)
}
