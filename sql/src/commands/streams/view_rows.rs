//! Rewrites a query on a materialized view so that it can read the view's table, whose rows have other names, another
//! order and hidden keys.

use std::ops::ControlFlow;

use model::Result;
use model::catalog::Database;
use model::schema::Relation;
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Select, SelectItem};
use syntax::build::{self, fold_ident};
use syntax::parser::markers::WindowClauses;
use syntax::visit::{for_each_expr_mut, visit_expressions_mut};

use super::shape::find_named_item;
use super::source::{TABLE_NAME_TAG, column_name, parse_select};

/// Replaces the view's `tbname` and its whole rows, which the query calls `alias`, with columns of `table`.
pub(super) fn bind_to_table(select: &mut Select, alias: &str, database: &Database, table: &Relation) -> Result<()> {
    for_each_expr_mut(select, |expr| {
        if column_name(expr).is_some_and(|name| name == "tbname") {
            *expr = build::column(TABLE_NAME_TAG);
        }
    });
    let Some(view) = table.stream().and_then(|stream| database.views.get(&stream.name)) else { return Ok(()) };
    let row = ViewRow::parse(&view.query)?;
    let expand = |expr: &mut Expr| {
        row.expand(expr, alias);
        ControlFlow::<()>::Continue(())
    };
    if find_named_item(&select.projection, alias).is_some() {
        select.projection.iter_mut().for_each(|item| _ = visit_expressions_mut(item, expand));
        let _ = visit_expressions_mut(&mut select.selection, expand);
        // In the other clauses, the name means that result, unless it is the argument of a function.
        let _ = visit_expressions_mut(select, |expr| {
            let is_function =
                matches!(expr, Expr::Function(_)) && WindowClauses::from_markers(std::slice::from_ref(expr)).is_none();
            if is_function { expand(expr) } else { ControlFlow::Continue(()) }
        });
    } else {
        let _ = visit_expressions_mut(select, expand);
    }
    Ok(())
}

/// The columns of a view, in terms of its table.
struct ViewRow {
    names: Vec<String>,
    values: Vec<Expr>,
    record: Expr,
}

impl ViewRow {
    fn parse(view_query: &str) -> Result<Self> {
        let columns = parse_select(view_query)?.projection.into_iter().filter_map(|item| match item {
            SelectItem::ExprWithAlias { expr, alias } => Some((fold_ident(&alias), expr)),
            SelectItem::UnnamedExpr(expr) => Some((column_name(&expr)?, expr)),
            _ => None,
        });
        let (names, values): (Vec<String>, Vec<Expr>) = columns.unzip();
        let fields = names.iter().zip(&values).flat_map(|(name, value)| [build::text(name), value.clone()]);
        Ok(Self { record: build::call("named_struct", fields.collect()), names, values })
    }

    /// Spells out a use of the whole row. The operands of `expr` have been expanded already.
    fn expand(&self, expr: &mut Expr, alias: &str) {
        let is_row = |name: &Ident| fold_ident(name) == alias && self.names.iter().all(|name| name != alias);
        match expr {
            Expr::Identifier(name) if is_row(name) => *expr = self.record.clone(),
            Expr::IsNull(row) if **row == self.record => *expr = self.test_all(Expr::IsNull),
            Expr::IsNotNull(row) if **row == self.record => *expr = self.test_all(Expr::IsNotNull),
            Expr::Function(call) => {
                let FunctionArguments::List(list) = &mut call.args else { return };
                let is_constructor = call.name.to_string().eq_ignore_ascii_case("row");
                let values = if is_constructor { &self.values[..] } else { std::slice::from_ref(&self.record) };
                let expand = |argument| match argument {
                    FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(_)) => {
                        values.iter().map(|value| FunctionArg::Unnamed(FunctionArgExpr::Expr(value.clone()))).collect()
                    }
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Identifier(name))) if is_row(&name) => {
                        vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(self.record.clone()))]
                    }
                    other => vec![other],
                };
                list.args = std::mem::take(&mut list.args).into_iter().flat_map(expand).collect();
            }
            _ => {}
        }
    }

    fn test_all(&self, test: fn(Box<Expr>) -> Expr) -> Expr {
        let tests = self.values.iter().map(|value| test(Box::new(value.clone())));
        Expr::Nested(Box::new(build::all_of(tests.collect()).unwrap_or_else(|| build::boolean(true))))
    }
}
