//! Implements `results = 'tdengine'` for the scalar expressions whose value differs in TDengine. `pg_catalog.name(…)`
//! and `::` are not affected.

use std::ops::ControlFlow;

use sqlparser::ast::{BinaryOperator, CastKind, DataType, Expr, Query, Select, SelectItem};

use super::calls::parse_literal;
use super::expressions::{function_name, plain_args};
use super::scope::Scope;
use sql_functions::cast_markers::{AS_NCHAR, AS_VARCHAR};
use syntax::build::{self, call, take};
use syntax::parser::markers::as_duration;
use syntax::visit::{VisitMut, VisitorMut};

/// Rewrites the scalar expressions of a query so that they return the same values as in TDengine.
pub(super) fn rewrite(query: &mut Query) {
    /// A visitor that rewrites expressions to return TDengine's results.
    struct Rewriter;
    impl VisitorMut for Rewriter {
        type Break = ();

        fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
            for item in &mut select.projection {
                if let SelectItem::ExprWithAlias { expr, .. } = item {
                    add_as_number(expr);
                }
            }
            ControlFlow::Continue(())
        }

        fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            if let Some(new) = rewrite_expr(expr) {
                *expr = new;
            }
            ControlFlow::Continue(())
        }
    }
    let _ = query.visit(&mut Rewriter);
}

/// Makes a select list item of the form `integer ± duration` return a number, as in TDengine: `1 + 1s` is 1001 at
/// millisecond precision.
///
/// For months and years the unit is ignored, so `1 + 2n` (two months) is 3. The exception is an integer that does not
/// fit in 32 bits. It may be a timestamp in an INSERT, so calendar months or years are added to it.
fn add_as_number(expr: &mut Expr) {
    let Expr::BinaryOp { left, op: BinaryOperator::Plus | BinaryOperator::Minus, right } = expr else { return };
    match parse_literal::<i64>(left).and(as_duration(right)) {
        Some(duration) if duration.months().is_some() && parse_literal::<i32>(left).is_some() => {
            **right = build::number(duration.count)
        }
        Some(_) => *expr = build::cast(take(expr), DataType::BigInt(None)),
        None => {}
    }
}

/// Rewrites a substring, text cast, `length`, `ascii` or `to_json` so that it returns the same value as in TDengine.
/// Returns the replacement, or `None` if `expr` was changed in place or needs no change.
fn rewrite_expr(expr: &mut Expr) -> Option<Expr> {
    match expr {
        Expr::Substring { .. } => return super::dialect::call_substring("__substr_clamped", expr),
        Expr::Cast { kind: CastKind::Cast, expr, data_type, .. } if !build::is_placeholder(expr) => {
            let marker = match data_type {
                DataType::Varchar(_) | DataType::Binary(_) => AS_VARCHAR,
                DataType::Custom(name, _) if build::fold_name_parts(name) == ["nchar"] => AS_NCHAR,
                _ => return None,
            };
            **expr = call(marker, vec![take(expr)]);
        }
        Expr::Function(function) if function.name.0.len() == 1 => {
            let [argument] = plain_args(function)?[..] else { return None };
            return match function_name(function)?.as_str() {
                "length" => Some(call("__length", vec![argument.clone()])),
                "ascii" => Some(call("__first_byte", vec![argument.clone()])),
                "to_json" => build::as_string_literal(argument).map(|_| build::cast(argument.clone(), DataType::JSON)),
                _ => None,
            };
        }
        _ => {}
    }
    None
}

/// Returns an expression for the number of bytes in which TDengine stores `text`.
pub(super) fn stored_byte_length(text: &Expr, scope: &Scope) -> Expr {
    call(if is_nchar(text, scope) { "__nchar_bytes" } else { "octet_length" }, vec![text.clone()])
}

/// Returns whether a text expression has type NCHAR. A function returns NCHAR if any of its arguments is one.
pub(super) fn is_nchar(text: &Expr, scope: &Scope) -> bool {
    match text {
        Expr::Nested(expr) | Expr::Trim { expr, .. } | Expr::Cast { expr, .. } => is_nchar(expr, scope),
        Expr::Case { conditions, else_result, .. } => conditions
            .iter()
            .map(|when| &when.result)
            .chain(else_result.as_deref())
            .any(|result| is_nchar(result, scope)),
        Expr::Function(function) => match function_name(function).unwrap_or_default().as_str() {
            AS_NCHAR => true,
            AS_VARCHAR | "md5" | "to_base64" | "to_char" | "char_length" | "__length" | "__nchar_bytes" => false,
            _ => plain_args(function).unwrap_or_default().into_iter().any(|argument| is_nchar(argument, scope)),
        },
        _ => scope.resolve(text).is_some_and(|(_, column)| column.is_nchar),
    }
}
