//! Prints the stored expressions of constraints, indexes and defaults in PostgreSQL's layout, which clients parse.
//!
//! Implicit casts are not shown. An expression with syntax that is not known here is printed as it was written.

use model::quote::quote_standard_literal;
use sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value};
use syntax::build::{arguments, as_string_literal, fold_ident, fold_name_parts};
use syntax::parser::{parse_expression, to_standard_quotes};
use syntax::pgtype::PgType;
use syntax::visit::for_each_expr;

use crate::catalogs::names::{format_type, quote_ident};

/// The strength with which an expression binds its operands, weakest first.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Precedence {
    Lowest,
    Or,
    And,
    Not,
    Comparison,
    Sum,
    Product,
    Operand,
}

/// Formats a stored expression. Every operation gets parentheses, unless `pretty` asks for only the necessary ones.
pub fn format_expression(stored: &str, pretty: bool) -> String {
    let formatted = parse_expression(stored).ok().and_then(|expr| format_operand(&expr, Precedence::Lowest, pretty));
    formatted.unwrap_or_else(|| to_standard_quotes(stored))
}

/// Formats the expression of an index key, in parentheses unless it is a function call.
pub(crate) fn format_index_key(stored: &str, pretty: bool) -> String {
    let text = format_expression(stored, pretty);
    if matches!(parse_expression(&text), Ok(Expr::Function(_))) { text } else { format!("({text})") }
}

/// Formats the default of a column of type `pg_type`. A string gets the cast that PostgreSQL shows.
pub(crate) fn format_default(stored: &str, pg_type: PgType) -> String {
    let parsed = parse_expression(stored);
    let Some(text) = parsed.as_ref().ok().and_then(as_string_literal) else { return format_expression(stored, false) };
    match pg_type {
        PgType::INT4 if text.parse::<u32>().is_ok() => text.to_owned(),
        PgType::BOOL if matches!(text, "true" | "false") => text.to_owned(),
        _ => format!("{}::{}", quote_standard_literal(text), format_type(pg_type.oid, Some(-1))),
    }
}

/// Returns the distinct column names in a stored expression, in order of appearance.
pub(crate) fn referenced_columns(stored: &str) -> Vec<String> {
    let mut names = Vec::new();
    let Ok(parsed) = parse_expression(stored) else { return names };
    for_each_expr(&parsed, |expr| {
        if let Expr::Identifier(name) = expr
            && !names.contains(&fold_ident(name))
        {
            names.push(fold_ident(name));
        }
    });
    names
}

/// Formats `expr` for a place where anything weaker than `needed` must be in parentheses.
fn format_operand(expr: &Expr, needed: Precedence, pretty: bool) -> Option<String> {
    use Precedence::{And, Comparison, Lowest, Not, Operand, Or, Product, Sum};
    let operand = |expr, needed| format_operand(expr, needed, pretty);

    let (text, precedence) = match expr {
        Expr::Nested(inner) => return operand(inner, needed),
        Expr::Identifier(name) if name.quote_style.is_some() => (quote_ident(&name.value), Operand),
        Expr::Identifier(name) => (fold_ident(name), Operand),
        Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) => (quote_standard_literal(text), Operand),
            Value::Number(..) | Value::Boolean(_) | Value::Null => (value.to_string(), Operand),
            _ => return None,
        },
        Expr::Function(call) => {
            let [name] = <[String; 1]>::try_from(fold_name_parts(&call.name)).ok()?;
            let args = arguments(call).filter(|args| !args.is_empty() && !name.starts_with("__"))?;
            let args = args.into_iter().map(|arg| operand(arg, Lowest)).collect::<Option<Vec<_>>>()?;
            (format!("{name}({})", args.join(", ")), Operand)
        }
        Expr::IsNull(inner) => (format!("{} IS NULL", operand(inner, Operand)?), Comparison),
        Expr::IsNotNull(inner) => (format!("{} IS NOT NULL", operand(inner, Operand)?), Comparison),
        Expr::UnaryOp { op: UnaryOperator::Not, expr } => (format!("NOT {}", operand(expr, Not)?), Not),
        Expr::BinaryOp { left, op, right } => {
            use BinaryOperator as Op;
            let (precedence, left_needs, right_needs) = match op {
                Op::Or => (Or, Or, Or),
                Op::And => (And, And, And),
                Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq => (Comparison, Sum, Sum),
                Op::Plus | Op::Minus => (Sum, Sum, Product),
                Op::Multiply | Op::Divide | Op::Modulo => (Product, Product, Operand),
                Op::StringConcat => (Comparison, Operand, Operand),
                _ => return None,
            };
            let mut first = operand(left, left_needs)?;
            // A chain of AND or OR is one operation.
            if !pretty && precedence <= And && matches!(&**left, Expr::BinaryOp { op: inner, .. } if inner == op) {
                first = first[1..first.len() - 1].to_owned();
            }
            (format!("{first} {op} {}", operand(right, right_needs)?), precedence)
        }
        _ => return None,
    };

    // Unless `pretty` is set, every operation gets parentheses.
    let precedence_min = if pretty { needed } else { Operand };
    Some(if precedence < precedence_min { format!("({text})") } else { text })
}
