//! Finds the position in the SQL text at which a planning error is reported.
//!
//! A plan has no positions, so the statement is searched instead: for the name or literal that the message mentions, or
//! for the rejected construct if the statement has only one of its kind.
//!
//! Start reading at [`add_position`].

use std::ops::ControlFlow;

use datafusion::error::DataFusionError;
use model::{Error, SqlState};
use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Query, SelectItem, SetExpr, TableFactor, Value,
};

use sql_context::error::{LocatedError, from_datafusion};
use syntax::build::fold_ident;
use syntax::parser::markers::position_of;
use syntax::visit::{Visit, Visitor, any_table, find_expr, for_each_expr};

/// Converts a DataFusion error to a client error, with its position in `query` if that can be determined.
#[must_use]
pub(super) fn to_positioned_error(fault: DataFusionError, query: &Query) -> Error {
    let position = match &fault {
        DataFusionError::External(inner) => {
            inner.downcast_ref::<LocatedError>().and_then(|spotted| locate(spotted, query))
        }
        _ => None,
    };
    let error = from_datafusion(fault);
    match position {
        Some(position) if position > 0 => error.at(position),
        _ => add_position(error, query),
    }
}

/// Returns the position in the SQL text of the expression that caused a type error in a construct such as CASE or
/// UNION. Returns `None` unless the statement has exactly one construct of that kind.
fn locate(spotted: &LocatedError, query: &Query) -> Option<u32> {
    let mut candidates = ConstructFinder { construct: &spotted.construct, found: Vec::new(), set_depth: 0 };
    let _ = query.visit(&mut candidates);
    let [candidate] = candidates.found.as_slice() else { return None };
    let row = candidate.get(spotted.index)?;
    row.get(spotted.column).copied()
}

/// A visitor that finds all constructs of one kind, such as CASE or UNION. It records where each of their result
/// expressions starts in the SQL text, so that a type error can point at one.
struct ConstructFinder<'a> {
    construct: &'a str,
    found: Vec<Vec<Vec<u32>>>,
    /// The number of set operations that enclose the current node.
    set_depth: usize,
}

impl ConstructFinder<'_> {
    fn record_column(&mut self, exprs: &[&Expr]) {
        self.found.push(exprs.iter().map(|expr| vec![position_of(expr)]).collect());
    }

    fn visit_call(&mut self, function: &Function) {
        let name = function.name.0.last().and_then(|part| part.as_ident()).map(fold_ident).unwrap_or_default();
        let FunctionArguments::List(list) = &function.args else { return };
        if !name.eq_ignore_ascii_case(self.construct) {
            return;
        }
        let args: Vec<&Expr> = list
            .args
            .iter()
            .filter_map(|arg| match arg {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
                _ => None,
            })
            .collect();
        self.record_column(&args);
    }

    fn visit_body(&mut self, body: &SetExpr) {
        match body {
            SetExpr::SetOperation { .. } if is_set_operation(self.construct) => {
                let mut arms = Vec::new();
                collect_arms(body, &mut arms);
                self.found.push(arms);
            }
            SetExpr::Values(values) if self.construct == "VALUES" => {
                let rows = values.rows.iter();
                self.found.push(rows.map(|row| row.content.iter().map(position_of).collect()).collect());
            }
            _ => {}
        }
    }
}

fn is_set_operation(construct: &str) -> bool {
    matches!(construct, "UNION" | "INTERSECT" | "EXCEPT")
}

fn collect_arms(body: &SetExpr, arms: &mut Vec<Vec<u32>>) {
    match body {
        SetExpr::SetOperation { left, right, .. } => {
            collect_arms(left, arms);
            collect_arms(right, arms);
        }
        SetExpr::Query(query) => collect_arms(&query.body, arms),
        SetExpr::Select(select) => {
            let place = |item: &SelectItem| match item {
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => position_of(expr),
                _ => 0,
            };
            arms.push(select.projection.iter().map(place).collect());
        }
        SetExpr::Values(values) => {
            arms.push(values.rows.first().map_or_else(Vec::new, |row| row.content.iter().map(position_of).collect()));
        }
        _ => arms.push(Vec::new()),
    }
}

impl Visitor for ConstructFinder<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        if self.set_depth == 0 || !is_set_operation(self.construct) {
            self.visit_body(&query.body);
        }
        self.set_depth += usize::from(matches!(query.body.as_ref(), SetExpr::SetOperation { .. }));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        self.set_depth -= usize::from(matches!(query.body.as_ref(), SetExpr::SetOperation { .. }));
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        match expr {
            Expr::Case { conditions, else_result, .. } if self.construct == "CASE" => {
                let results = conditions.iter().map(|when| &when.result);
                let branches: Vec<&Expr> = else_result.iter().map(AsRef::as_ref).chain(results).collect();
                self.record_column(&branches);
            }
            Expr::Array(array) if self.construct == "ARRAY" => {
                let elements: Vec<&Expr> = array.elem.iter().collect();
                self.record_column(&elements);
            }
            Expr::Function(function) => self.visit_call(function),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// Adds a position to `error`: that of the name or literal in `query` which its message mentions. Returns the error
/// unchanged if there is none.
#[must_use]
pub(super) fn add_position(error: Error, query: &Query) -> Error {
    if error.fields().position.is_some() {
        return error;
    }
    if is_literal_error(error.state()) {
        return at_literal(error, query);
    }
    let error = detect_missing_table(error, query);
    let named = matches!(
        error.state(),
        SqlState::UndefinedColumn | SqlState::AmbiguousColumn | SqlState::GroupingError | SqlState::UndefinedFunction
    );
    if !named {
        return error;
    }
    let message = error.fields().message.clone();
    let words: Vec<&str> = message.split(|c: char| c.is_whitespace() || c == '"' || c == '.' || c == '(').collect();
    let found = find_expr(query, |expr| {
        let name = match (expr, error.state() == SqlState::UndefinedFunction) {
            (Expr::Identifier(name), false) => name,
            (Expr::CompoundIdentifier(parts), false) => parts.last()?,
            (Expr::Function(call), true) => call.name.0.last()?.as_ident()?,
            _ => return None,
        };
        words.contains(&fold_ident(name).as_str()).then(|| position_of(expr))
    });
    if let Some(position @ 1..) = found { error.at(position) } else { error }
}

/// Converts an error about an undefined qualified column into one about a missing FROM-clause entry, if no table in the
/// statement has that qualifier.
fn detect_missing_table(error: Error, query: &Query) -> Error {
    let message = &error.fields().message;
    let may_be_named = |item: &TableFactor, qualifier: &str| match item {
        TableFactor::Table { alias: None, name, .. } => {
            syntax::build::fold_name_parts(name).pop().is_some_and(|name| name == qualifier)
        }
        TableFactor::Table { alias, .. }
        | TableFactor::Derived { alias, .. }
        | TableFactor::Function { alias, .. }
        | TableFactor::UNNEST { alias, .. }
        | TableFactor::NestedJoin { alias, .. } => {
            alias.as_ref().is_some_and(|alias| fold_ident(&alias.name) == qualifier)
        }
        _ => true,
    };
    let qualified = message.strip_prefix("column ").and_then(|rest| rest.strip_suffix(" does not exist"));
    let table = qualified.filter(|name| !name.starts_with('"')).and_then(|name| name.split_once('.'));
    match table {
        Some((table, _))
            if error.state() == SqlState::UndefinedColumn && !any_table(query, |item| may_be_named(item, table)) =>
        {
            model::error!(UndefinedTable, "missing FROM-clause entry for table \"{table}\"")
        }
        _ => error,
    }
}

/// Returns whether an error with this SQLSTATE can be caused by a literal in the statement.
fn is_literal_error(state: SqlState) -> bool {
    use SqlState::{
        DatetimeFieldOverflow, InvalidDatetimeFormat, InvalidParameterValue, InvalidTextRepresentation,
        NumericValueOutOfRange,
    };
    matches!(
        state,
        InvalidParameterValue
            | InvalidTextRepresentation
            | NumericValueOutOfRange
            | InvalidDatetimeFormat
            | DatetimeFieldOverflow
    )
}

/// Positions an error at the first literal whose text its message quotes.
fn at_literal(error: Error, query: &Query) -> Error {
    let message = error.fields().message.clone();
    if message.contains("bytea") || message.contains("hexadecimal") {
        return at_bytea(error, query);
    }
    let Some((from, to)) = message.find('"').zip(message.rfind('"')).filter(|(from, to)| from < to) else {
        return error;
    };
    let quoted_name = Some(&message[from + 1..to]);
    let found = find_expr(query, |expr| match expr {
        Expr::Value(value) if text_of(&value.value) == quoted_name => Some(position_of(expr)),
        Expr::TypedString(typed) if text_of(&typed.value.value) == quoted_name => {
            Some(typed.value.span.start.column as u32)
        }
        _ => None,
    });
    if let Some(position @ 1..) = found { error.at(position) } else { error }
}

/// Makes an error about invalid bytea input point at the offending literal in the SQL text. The message does not quote
/// the literal, so this works only if the query has a single cast to bytea.
fn at_bytea(error: Error, query: &Query) -> Error {
    let mut positions = Vec::new();
    for_each_expr(query, |expr| match expr {
        Expr::Cast { expr, data_type: sqlparser::ast::DataType::Bytea, .. } => positions.push(position_of(expr)),
        Expr::TypedString(typed) => positions.push(typed.value.span.start.column as u32),
        _ => {}
    });
    if let [position @ 1..=u32::MAX] = positions[..] { error.at(position) } else { error }
}

fn text_of(value: &Value) -> Option<&str> {
    match value {
        Value::SingleQuotedString(text) | Value::EscapedStringLiteral(text) => Some(text),
        Value::DollarQuotedString(text) => Some(&text.value),
        _ => None,
    }
}
