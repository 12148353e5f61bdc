//! Lowers access to the fields of JSON tags and columns: `j->'key'`, `j->>'key'` and `j CONTAINS 'key'`.
//!
//! In TDengine, the other operand of a comparison determines whether a field is read as a string or as a number. The
//! comparison therefore selects the function of [`sql_functions::pg`] that extracts the field. If both operands turn
//! out to be `jsonb`, the planner compares them as PostgreSQL does.

mod records;

use sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, UnaryOperator, Value,
};

use super::expressions::{function_name, plain_args};
use super::group::is_aggregate;
use super::select::{Clauses, SelectColumn};
use super::window::replace_exprs;
use crate::lower::scope::{ColumnRole, Scope};
use syntax::build;
use syntax::build::strip_parentheses;

/// The functions that extract a field for a comparison.
const EXTRACTORS: [&str; 4] = ["__json_string", "__json_number", "__json_bool", "__json_operand"];

/// The function that turns a JSON null into SQL's NULL.
const NON_NULL: &str = "__json_non_null";

/// Returns the replacement for a JSON field access or comparison, or `None` for other expressions. The subexpressions
/// must be lowered already.
pub(super) fn lower_json_access(expr: &Expr, scope: &Scope, is_tdengine: bool) -> Option<Expr> {
    match expr {
        Expr::BinaryOp { left, op, right } => {
            let call_operator = |name: &str| {
                Some(build::call(name, vec![strip_parentheses(left).clone(), strip_parentheses(right).clone()]))
            };
            match op {
                BinaryOperator::Arrow if is_tdengine || is_tag(strip_parentheses(left), scope) => {
                    Some(build::call(NON_NULL, vec![call_operator("__json_get")?]))
                }
                BinaryOperator::Arrow => call_operator("__json_get"),
                BinaryOperator::LongArrow => call_operator("__json_text"),
                BinaryOperator::Question => call_operator("__json_has"),
                _ if is_comparison(op) => lower_comparison(left, op, right),
                _ => None,
            }
        }
        Expr::Like { expr: operand, .. }
        | Expr::ILike { expr: operand, .. }
        | Expr::SimilarTo { expr: operand, .. } => {
            let field = extract_field(operand, "__json_string")?;
            with_operand(expr, field)
        }
        Expr::InList { expr: operand, list, .. } => {
            with_operand(expr, extract_field(operand, choose_extractor(list.first()?))?)
        }
        Expr::Between { expr: operand, low, .. } => with_operand(expr, extract_field(operand, choose_extractor(low))?),
        _ => None,
    }
}

fn is_tag(column: &Expr, scope: &Scope) -> bool {
    scope.resolve(column).is_some_and(|(_, column)| column.role == ColumnRole::Tag)
}

/// Makes a cast of `j->'key'` to a number or a boolean return NULL for a JSON null. PostgreSQL 15 fails there, but
/// stored views and generated columns rely on it. Casts to text and to JSON have become other calls.
pub(super) fn cast_null_fields(expr: &mut Expr) {
    let operand = match expr {
        Expr::Cast { expr: operand, .. } => operand.as_mut(),
        Expr::Function(call) if function_name(call).as_deref() == Some("pg_numeric") => {
            let FunctionArguments::List(list) = &mut call.args else { return };
            let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(operand))) = list.args.first_mut() else { return };
            operand
        }
        _ => return,
    };
    if super::expressions::called_name(strip_parentheses(operand)).as_deref() == Some("__json_get") {
        *operand = build::call(NON_NULL, vec![build::take(operand)]);
    }
}

fn is_comparison(op: &BinaryOperator) -> bool {
    use BinaryOperator::{
        Eq, Gt, GtEq, Lt, LtEq, NotEq, PGRegexIMatch, PGRegexMatch, PGRegexNotIMatch, PGRegexNotMatch,
    };
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | PGRegexMatch | PGRegexIMatch | PGRegexNotMatch | PGRegexNotIMatch)
}

fn lower_comparison(left: &Expr, op: &BinaryOperator, right: &Expr) -> Option<Expr> {
    let new_left = extract_field(left, choose_extractor(right));
    let new_right = extract_field(right, choose_extractor(left));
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
    match function_name(inner)?.as_str() {
        "__json_get" => Some(build::call(with, plain_args(inner)?.into_iter().cloned().collect())),
        NON_NULL => extract_field(plain_args(inner)?.first()?, with),
        _ => None,
    }
}

/// Makes a comparison after `GROUP BY j->'key'` read that key. It would otherwise read `j`, which is not grouped.
pub(super) fn read_grouped_fields(list: &mut [SelectColumn], parts: &mut Clauses<'_>, scope: &Scope) {
    let (mut keys, keys_in_sets) = parts.split_group_keys(list, scope);
    keys.extend(keys_in_sets);
    let read_key = |part: &Expr| {
        if is_aggregate(part) || keys.contains(part) {
            return Some(part.clone());
        }
        let Expr::Function(call) = part else { return None };
        let extractor = function_name(call).filter(|name| EXTRACTORS.contains(&name.as_str()))?;
        let key = keys.iter().find(|key| extract_field(key, &extractor).as_ref() == Some(part))?;

        // The extractor needs a container, so the key becomes the only field of an object.
        let concatenate = |left, right| build::binary(left, BinaryOperator::StringConcat, right);
        let value = build::call("pg_text", vec![key.clone()]);
        let object = concatenate(concatenate(build::text(r#"{"key":"#), value), build::text("}"));
        let cast = if is_tag(plain_args(call)?.first()?, scope) { "pg_json" } else { "pg_jsonb" };
        Some(build::call(&extractor, vec![build::call(cast, vec![object]), build::text("key")]))
    };
    if keys.iter().any(|key| extract_field(key, "__json_get").is_some()) {
        let outputs = list.iter_mut().map(|listed| &mut listed.expr).chain(parts.output_exprs());
        outputs.for_each(|output| replace_exprs(output, &read_key));
    }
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

/// Regroups `j->'key' + 1`, which was parsed as `j->('key' + 1)`. In TDengine, `->` binds before arithmetic.
pub(super) fn bind_arrows_first(expr: &mut Expr) {
    if !matches!(expr, Expr::BinaryOp { op: BinaryOperator::Arrow, .. }) {
        return;
    }
    let mut operands = Vec::new();
    let mut operators = Vec::new();
    split_operators(expr, &mut operands, &mut operators);
    // Any other chain is meant for jsonb, as in `j - 'a' -> 'b'` or `j -> n + 1`.
    let is_key = |operand: &Expr| build::as_string_literal(operand).is_some();
    if operators.iter().zip(&operands[1..]).any(|(op, right)| (*op == BinaryOperator::Arrow) != is_key(right)) {
        return;
    }
    while let Some(at) = (0..operators.len()).min_by_key(|at| binding_order(&operators[*at])) {
        let left = Box::new(build::take(&mut operands[at]));
        let right = Box::new(operands.remove(at + 1));
        operands[at] = Expr::BinaryOp { left, op: operators.remove(at), right };
    }
    *expr = operands.swap_remove(0);
}

/// Returns how late `->` or an arithmetic operator binds in TDengine.
fn binding_order(op: &BinaryOperator) -> Option<u8> {
    match op {
        BinaryOperator::Arrow => Some(0),
        BinaryOperator::Multiply | BinaryOperator::Divide | BinaryOperator::Modulo => Some(1),
        BinaryOperator::Plus | BinaryOperator::Minus => Some(2),
        _ => None,
    }
}

fn split_operators(expr: &Expr, operands: &mut Vec<Expr>, operators: &mut Vec<BinaryOperator>) {
    match expr {
        Expr::BinaryOp { left, op, right } if binding_order(op).is_some() => {
            split_operators(left, operands, operators);
            operators.push(op.clone());
            split_operators(right, operands, operators);
        }
        operand => operands.push(operand.clone()),
    }
}

/// Makes the JSON fields in an arithmetic expression numbers, as TDengine does. Its operands must be lowered already.
pub(super) fn read_fields_as_numbers(expr: &mut Expr, scope: &Scope) {
    let Expr::BinaryOp { left, op, right } = expr else { return };
    for mut operand in [left.as_mut(), right.as_mut()].into_iter().filter(|_| binding_order(op) > Some(0)) {
        // A divisor has been wrapped, so that zero gives NULL.
        if super::expressions::called_name(operand).as_deref() == Some("nullif") {
            let Expr::Function(Function { args: FunctionArguments::List(list), .. }) = operand else { continue };
            let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(divisor))) = list.args.first_mut() else { continue };
            operand = divisor;
        }
        // For a jsonb column, `-` removes an element.
        if let Some(number) = extract_field(operand, "__json_number")
            && (*op != BinaryOperator::Minus
                || super::window::columns_in(&number).iter().any(|column| is_tag(column, scope)))
        {
            *operand = number;
        }
    }
}
