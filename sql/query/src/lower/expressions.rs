//! Lowers one expression of a SELECT. Its subqueries are lowered, and pseudo-columns and TDengine's functions are
//! replaced.
//!
//! Start reading at [`Lowering::lower_expr`].

use std::ops::ControlFlow;

use model::{Error, Result, error};
use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName, ObjectNamePart, Query, Value,
};

use super::scope::{ColumnRole, FromItem, Scope};
use super::{Env, Lowering, Recursion};
use crate::compat::rows;
use syntax::build;
use syntax::build::{fold_ident, fold_name_parts};
use syntax::parser::markers::position_of;
use syntax::visit::{VisitMut, VisitorMut};

/// The pseudo-columns that are valid only with a window clause.
pub(super) const WINDOW_COLUMNS: [&str; 3] = ["_wstart", "_wend", "_wduration"];

/// The visitor that lowers an expression and its subqueries.
struct ExprLowerer<'w, 'a> {
    lowering: &'w mut Lowering<'a>,
    scope: &'w Scope,
    env: &'w Env,
    /// The current subquery depth.
    depth: usize,
}

impl Lowering<'_> {
    /// Rewrites TDengine's functions and pseudo-columns in `expr` and its subqueries as SQL that DataFusion can plan.
    pub(super) fn lower_expr(&mut self, expr: &mut Expr, scope: &Scope, env: &Env) -> Result<()> {
        let mut walker = ExprLowerer { lowering: self, scope, env, depth: 0 };
        match expr.visit(&mut walker) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(error) => Err(error),
        }
    }
}

impl<'w> ExprLowerer<'w, '_> {
    /// Returns the column that a double-quoted word in VALUES names. In TDengine's dialects and in stored SQL, any
    /// other word is a string.
    fn resolve_quoted_word(&self, word: Ident) -> Result<Expr> {
        // Only the VALUES of MERGE have tables of their own. The last stored one is the target, which an INSERT
        // cannot read.
        let target = self.scope.items.iter().rposition(|item| item.relation.is_some());
        let sources = &self.scope.items[..target.unwrap_or(0)];
        Ok(match sources.iter().find(|item| item.column(&word.value).is_some()) {
            Some(source) => build::qualified(&source.qualifier, &word.value),
            None if self.env.outer_tables.iter().any(|table| table.column(&word.value).is_some()) => {
                Expr::Identifier(word)
            }
            None => {
                if !self.lowering.context.expects_ticks {
                    let error = error!(UndefinedColumn, "column \"{}\" does not exist", word.value);
                    self.lowering.refuse_mistake(error.with_hint("Write a string in single quotes."))?;
                }
                Expr::Value(Value::SingleQuotedString(word.value).with_span(word.span))
            }
        })
    }

    /// Returns the record for `t.*`, or for the name of a table of an enclosing query.
    fn build_named_record(&mut self, expr: &Expr) -> Option<Expr> {
        let name = match expr {
            Expr::QualifiedWildcard(name, _) => fold_name_parts(name).pop()?,
            Expr::Identifier(name) if !self.env.outer_tables.is_empty() => {
                Some(fold_ident(name)).filter(|name| !self.lowering.column_names.contains(name))?
            }
            _ => return None,
        };
        self.scope.item(&name).map(|table| self.scope.build_record(table)).or_else(|| self.build_outer_record(&name))
    }

    fn build_outer_record(&mut self, name: &str) -> Option<Expr> {
        let table = self.env.outer_tables.iter().rfind(|table| table.qualifier == name)?;
        let record = Scope::from_item(table.clone()).build_record(table);
        Some(self.refer_to_outer_table(record, name))
    }

    fn list_outer_columns(&mut self, name: &str) -> Option<Vec<Expr>> {
        let table = self.env.outer_tables.iter().rfind(|table| table.qualifier == name)?;
        let columns = Scope::from_item(table.clone()).expand_table_star(table, false);
        Some(columns.into_iter().map(|(column, _)| self.refer_to_outer_table(column, name)).collect())
    }

    /// Qualifies the columns in `expr` with the name of a table of an enclosing query.
    fn refer_to_outer_table(&mut self, mut expr: Expr, table: &str) -> Expr {
        syntax::visit::for_each_expr_mut(&mut expr, |part| {
            if let Expr::Identifier(column) = part {
                *part = build::qualified(table, &column.value);
            }
            self.lowering.aliases.add_reference(part, self.scope);
        });
        expr
    }

    /// Replaces each argument `t.*` of a call with a record, if `t` is a table of an enclosing query. The arguments of
    /// `row` are the columns themselves.
    fn expand_outer_rows(&mut self, call: &mut Function) {
        let is_row = function_name(call).as_deref() == Some("row");
        let FunctionArguments::List(list) = &mut call.args else { return };
        for argument in std::mem::take(&mut list.args) {
            if let FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) = &argument
                && let Some(table) = fold_name_parts(name).pop().filter(|table| self.scope.item(table).is_none())
                && let Some(values) = match is_row {
                    true => self.list_outer_columns(&table),
                    false => self.build_outer_record(&table).map(|record| vec![record]),
                }
            {
                list.args.extend(values.into_iter().map(|value| FunctionArg::Unnamed(FunctionArgExpr::Expr(value))));
            } else {
                list.args.push(argument);
            }
        }
    }

    /// Returns the table if `expr` is its name, and not also that of a column of an enclosing query.
    fn find_whole_row(&self, expr: &Expr) -> Option<&'w FromItem> {
        self.scope
            .whole_row(expr)
            .filter(|item| !item.columns.is_empty() && !self.lowering.column_names.contains(&item.qualifier))
    }
}

impl VisitorMut for ExprLowerer<'_, '_> {
    type Break = Error;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Error> {
        if self.depth == 0 {
            let env = self.env.forbid_recursion(Recursion::InSubquery).with_outer_columns(self.scope);
            if let Err(error) = self.lowering.lower_query(query, &env) {
                return ControlFlow::Break(error);
            }
        }
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Error> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    /// Rewrites the uses of a whole row that need no record.
    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Error> {
        let test = if matches!(expr, Expr::IsNull(_)) { Expr::IsNull } else { Expr::IsNotNull };
        match &*expr {
            _ if self.depth > 0 => {}
            Expr::Function(call)
                if let Some(table) = whole_row_argument(call, self.scope)
                    && function_name(call).as_deref() == Some("count") =>
            {
                if let Err(error) = self.scope.check_visible(&table) {
                    return ControlFlow::Break(at_expr(error, expr));
                }
                if let Some(row) = self.scope.count_argument(&table) {
                    *expr = with_args(call, "count", vec![row]);
                }
            }
            Expr::IsNull(row) | Expr::IsNotNull(row) if let Some(item) = self.find_whole_row(row) => {
                let columns: Vec<_> =
                    self.scope.expand_table_star(item, false).into_iter().map(|(column, _)| column).collect();
                *expr =
                    if columns.is_empty() { build::boolean(true) } else { test(Box::new(build::call("row", columns))) };
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Error> {
        if self.depth > 0 {
            return ControlFlow::Continue(());
        }
        if let Some(word) = build::as_quoted_word(expr) {
            *expr = self.resolve_quoted_word(word).map_or_else(ControlFlow::Break, ControlFlow::Continue)?;
        }
        if matches!(expr, Expr::Identifier(name) if name.quote_style.is_none() && fold_ident(name) == "today")
            && !self.lowering.column_names.contains("today")
        {
            *expr = build::call("today", Vec::new());
        }
        if let Expr::Function(call) = expr {
            self.expand_outer_rows(call);
        }
        if let Some(item) = self.find_whole_row(expr) {
            *expr = self.scope.build_record(item);
        } else if let Some(record) = self.build_named_record(expr) {
            *expr = record;
        }
        if self.lowering.context.tdengine_functions {
            super::json::read_fields_as_numbers(expr, self.scope);
        }
        super::json::cast_null_fields(expr);
        self.lowering.aliases.add_reference(expr, self.scope);

        // Only now are the fields of `ROW(t.*)` known.
        rows::rewrite_in_subquery(expr);
        let replacement = match rows::rewrite(expr, &mut self.lowering.counter) {
            Ok(None) => rewrite_expr(expr, self.scope, self.lowering.context.tdengine_functions),
            comparison => comparison,
        };
        match replacement {
            Ok(Some(new)) => *expr = new,
            Ok(None) => {}
            Err(error) => return ControlFlow::Break(error),
        }
        ControlFlow::Continue(())
    }
}

/// Returns the expression that replaces `expr`, or `None` if it needs no rewrite.
fn rewrite_expr(expr: &Expr, scope: &Scope, is_tdengine: bool) -> Result<Option<Expr>> {
    use sqlparser::ast::BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq};
    match expr {
        // References that lowering generated have no position, and are already unambiguous.
        Expr::Identifier(ident) if scope.resolve(expr).is_some() => match position_of(expr) {
            0 => Ok(None),
            _ => scope.merged_column(&fold_ident(ident), expr),
        },
        Expr::Identifier(ident) => match fold_ident(ident).as_str() {
            name @ ("ctid" | "tableoid" | "xmin" | "xmax") => {
                // A system column without a qualifier must belong to exactly one table.
                let mut candidates = scope.items.iter().filter_map(|item| system_column(item, name));
                Ok(candidates.next().filter(|_| candidates.next().is_none()))
            }
            _ if ident.quote_style.is_some() => Ok(None),
            "_c0" | "_rowts" => scope.key().map(Some).ok_or_else(|| no_time_column_error(expr)),
            "now" => Ok(Some(build::call("now", Vec::new()))),
            name => Ok(find_selected(name, scope)),
        },
        Expr::CompoundIdentifier(parts) => {
            let names: Vec<String> = parts.iter().map(fold_ident).collect();
            if let ([.., table, name], true) = (names.as_slice(), position_of(expr) > 0) {
                scope.check_qualified(table, name, expr)?;
            }

            match names.as_slice() {
                [table, name]
                    if matches!(name.as_str(), "ctid" | "tableoid" | "xmin" | "xmax")
                        && scope.resolve(expr).is_none() =>
                {
                    Ok(scope.item(table).and_then(|item| system_column(item, name)))
                }
                [table, name] if matches!(name.as_str(), "_c0" | "_rowts") => {
                    let item = scope.item(table);
                    let key = item.and_then(|item| item.columns.iter().find(|c| c.role == ColumnRole::Key));
                    Ok(key.map(|key| build::qualified(table, &key.name)))
                }
                _ => Ok(None),
            }
        }
        Expr::Function(function) => rewrite_call(function, expr, scope),
        Expr::BinaryOp { left, op: op @ (Lt | LtEq | Gt | GtEq), right }
            if let (Some(left), Some(right)) = (ctid_row_id(left), ctid_row_id(right)) =>
        {
            Ok(Some(build::binary(left.clone(), op.clone(), right.clone())))
        }
        // Comparing row ids lets the scan read only that row.
        Expr::BinaryOp { left, op: op @ Eq, right } if let Some(row_id) = ctid_row_id(left) => {
            Ok(Some(build::binary(row_id.clone(), op.clone(), build::call("pg_row_id", vec![(**right).clone()]))))
        }
        _ => Ok(super::json::lower_json_access(expr, scope, is_tdengine)),
    }
}

/// Lets an outer query write `v` for a subquery's output column named `first(v)`, `last(v)` or `last_row(v)`, as
/// TDengine does. Returns that column if exactly one of them exists.
fn find_selected(name: &str, scope: &Scope) -> Option<Expr> {
    let outputs = ["first", "last", "last_row"].map(|function| build::column(&format!("{function}({name})")));
    let mut found = outputs.into_iter().filter(|output| scope.resolve(output).is_some());
    found.next().filter(|_| found.next().is_none())
}

/// Returns the row id column if `expr` is a lowered `ctid`.
fn ctid_row_id(expr: &Expr) -> Option<&Expr> {
    let Expr::Function(call) = expr else { return None };
    build::arguments(call)?.pop().filter(|_| function_name(call).as_deref() == Some("pg_ctid"))
}

/// Returns the value of a system column: `tableoid` for any table, `ctid` for plain tables, and `xmin` and `xmax` for
/// system tables.
fn system_column(item: &FromItem, name: &str) -> Option<Expr> {
    let oid = item.oid?;
    match name {
        "tableoid" => Some(build::call("pg_oid", vec![build::number(oid.into())])),
        "ctid" => {
            let is_plain = item.columns.iter().any(|column| column.name == "_rowid");
            is_plain.then(|| build::call("pg_ctid", vec![build::qualified(&item.qualifier, "_rowid")]))
        }
        _ if item.relation.is_some() => None,
        "xmin" => Some(build::call("pg_xmin", Vec::new())),
        _ => Some(build::call("pg_xmax", Vec::new())),
    }
}

/// Returns the column that orders the rows of FROM by time: the timestamp key, or else the only timestamp column. If
/// there is neither, fails with an error that points to `at` in the SQL text.
pub(super) fn require_time_column(scope: &Scope, at: &Expr) -> Result<Expr> {
    scope.key().or_else(|| scope.only_time_column()).ok_or_else(|| no_time_column_error(at))
}

fn no_time_column_error(at: &Expr) -> Error {
    at_expr(error!(InvalidColumnReference, "could not find a time column to order the rows by"), at).with_hint(format!(
        "FROM must be a time series, or a subquery that returns its timestamp key or exactly one timestamp column. {}",
        model::schema::TIME_SERIES_HINT
    ))
}

/// Sets the position of `error` to that of `expr` in the SQL text, if it has one.
pub(super) fn at_expr(error: Error, expr: &Expr) -> Error {
    match position_of(expr) {
        0 => error,
        position => error.at(position),
    }
}

/// Returns the unqualified name of a function, in lower case unless it is quoted.
pub(super) fn function_name(function: &Function) -> Option<String> {
    let ObjectName(parts) = &function.name;
    let [.., ObjectNamePart::Identifier(ident)] = parts.as_slice() else { return None };
    Some(fold_ident(ident))
}

/// Returns the name of the function that `expr` calls.
pub(super) fn called_name(expr: &Expr) -> Option<String> {
    if let Expr::Function(function) = expr { function_name(function) } else { None }
}

/// Returns the arguments of a call if all are plain positional expressions. Returns `None` otherwise, or if the call
/// has DISTINCT.
pub(super) fn plain_args(function: &Function) -> Option<Vec<&Expr>> {
    let FunctionArguments::List(list) = &function.args else { return None };
    if list.duplicate_treatment.is_some() {
        return None;
    }
    let plain = |arg| match arg {
        &FunctionArg::Unnamed(FunctionArgExpr::Expr(ref expr)) => Some(expr),
        _ => None,
    };
    list.args.iter().map(plain).collect()
}

/// Returns the table `t` in a call of the form `name(t.*)` or `name(t)`.
fn whole_row_argument(function: &Function, scope: &Scope) -> Option<String> {
    let FunctionArguments::List(list) = &function.args else { return None };
    match list.args.as_slice() {
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))] if list.duplicate_treatment.is_none() => {
            scope.whole_row(expr).map(|item| item.qualifier.clone())
        }
        [FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name))] if list.duplicate_treatment.is_none() => {
            fold_name_parts(name).pop()
        }
        _ => None,
    }
}

/// Builds a call of `name` with `args` that keeps the FILTER and OVER clauses of `function`.
pub(super) fn with_args(function: &Function, name: &str, args: Vec<Expr>) -> Expr {
    let mut new = build::function(name, args);
    new.filter.clone_from(&function.filter);
    new.over.clone_from(&function.over);
    Expr::Function(new)
}

/// Replaces the whole-row arguments of a call, as in `row_to_json(t)`, with records. Returns `None` if it has no such
/// argument.
fn with_records(function: &Function, scope: &Scope) -> Option<Expr> {
    let whole_row = |arg: &FunctionArg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => scope.whole_row(expr),
        FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => scope.item(&fold_name_parts(name).pop()?),
        _ => None,
    };
    let FunctionArguments::List(list) = &function.args else { return None };
    list.args.iter().any(|arg| whole_row(arg).is_some()).then(|| {
        let mut new = function.clone();
        if let FunctionArguments::List(list) = &mut new.args {
            let is_row = function_name(function).as_deref() == Some("row");
            let unnamed = |value| FunctionArg::Unnamed(FunctionArgExpr::Expr(value));
            for arg in std::mem::take(&mut list.args) {
                match whole_row(&arg) {
                    Some(item)
                        if is_row && matches!(arg, FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(_))) =>
                    {
                        list.args.extend(
                            scope.expand_table_star(item, false).into_iter().map(|(column, _)| unnamed(column)),
                        );
                    }
                    Some(item) => list.args.push(unnamed(scope.build_record(item))),
                    None => list.args.push(arg),
                }
            }
        }
        Expr::Function(new)
    })
}

/// Returns the expression that replaces a function call, or `None` if it needs no rewrite.
fn rewrite_call(function: &Function, expr: &Expr, scope: &Scope) -> Result<Option<Expr>> {
    let Some(name) = function_name(function) else { return Ok(None) };

    if let Some(new) = with_records(function, scope) {
        return Ok(Some(new));
    }
    super::calls::lower_tdengine_call(function, &name, expr, scope)
}
