//! Lowers access to the fields of JSON tags and columns: `j->'key'`, `j->>'key'` and `j CONTAINS 'key'`.
//!
//! In TDengine, the other operand of a comparison determines whether a field is read as a string or as a number. The
//! comparison therefore selects the function of [`sql_functions::pg`] that extracts the field. If both operands turn
//! out to be `jsonb`, the planner compares them as PostgreSQL does.

mod records;

use sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value};

use super::expressions::{function_name, plain_args};
use syntax::build;

/// Returns the replacement for a JSON field access or comparison, or `None` for other expressions. The subexpressions
/// must be lowered already.
pub(super) fn lower_json_access(expr: &Expr) -> Option<Expr> {
    match expr {
        Expr::BinaryOp { left, op, right } => {
            let of = |name: &str| Some(build::call(name, vec![strip_parentheses(left), strip_parentheses(right)]));
            match op {
                BinaryOperator::Arrow => of("__json_get"),
                BinaryOperator::LongArrow => of("__json_text"),
                BinaryOperator::Question => of("__json_has"),
                _ if is_comparison(op) => lower_comparison(left, op, right),
                _ => None,
            }
        }
        Expr::Like { expr: of, .. } | Expr::ILike { expr: of, .. } | Expr::SimilarTo { expr: of, .. } => {
            let field = extract_field(of, "__json_string")?;
            with_operand(expr, field)
        }
        Expr::InList { expr: of, list, .. } => with_operand(expr, extract_field(of, choose_extractor(list.first()?))?),
        Expr::Between { expr: of, low, .. } => with_operand(expr, extract_field(of, choose_extractor(low))?),
        _ => None,
    }
}

fn is_comparison(op: &BinaryOperator) -> bool {
    use BinaryOperator::{
        Eq, Gt, GtEq, Lt, LtEq, NotEq, PGRegexIMatch, PGRegexMatch, PGRegexNotIMatch, PGRegexNotMatch,
    };
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | PGRegexMatch | PGRegexIMatch | PGRegexNotMatch | PGRegexNotIMatch)
}

fn lower_comparison(left: &Expr, op: &BinaryOperator, right: &Expr) -> Option<Expr> {
    let (new_left, new_right) =
        (extract_field(left, choose_extractor(right)), extract_field(right, choose_extractor(left)));
    if new_left.is_none() && new_right.is_none() {
        return None;
    }
    let side = |new: Option<Expr>, old: &Expr| Box::new(new.unwrap_or_else(|| old.clone()));
    Some(Expr::BinaryOp { left: side(new_left, left), op: op.clone(), right: side(new_right, right) })
}

/// Returns the function that extracts a JSON field in the right type for a comparison with `other`.
fn choose_extractor(other: &Expr) -> &'static str {
    match other {
        Expr::Nested(inner) => choose_extractor(inner),
        Expr::UnaryOp { op: UnaryOperator::Minus | UnaryOperator::Plus, .. } => "__json_number",
        Expr::Value(value) => match &value.value {
            Value::Number(..) => "__json_number",
            Value::Boolean(_) => "__json_bool",
            Value::SingleQuotedString(_) => "__json_string",
            _ => "__json_operand",
        },
        _ => "__json_operand",
    }
}

/// Rewrites `j->'key'` to extract the field with the function `with`. Returns `None` for other expressions.
fn extract_field(expr: &Expr, with: &str) -> Option<Expr> {
    let inner = match expr {
        Expr::Nested(inner) => return extract_field(inner, with),
        Expr::Function(inner) => inner,
        _ => return None,
    };
    (function_name(inner)? == "__json_get").then_some(())?;
    Some(build::call(with, plain_args(inner)?.into_iter().cloned().collect()))
}

fn with_operand(expr: &Expr, operand: Expr) -> Option<Expr> {
    let mut new = expr.clone();
    match &mut new {
        Expr::Like { expr, .. }
        | Expr::ILike { expr, .. }
        | Expr::SimilarTo { expr, .. }
        | Expr::InList { expr, .. }
        | Expr::Between { expr, .. } => **expr = operand,
        _ => return None,
    }
    Some(new)
}

fn strip_parentheses(expr: &Expr) -> Expr {
    match expr {
        Expr::Nested(inner) => strip_parentheses(inner),
        _ => expr.clone(),
    }
}
