//! Extracts the time bounds from a WHERE clause, for the pseudo-columns `_qstart`, `_qend` and `_qduration`.

use sqlparser::ast::{BinaryOperator, DataType, Expr, TimezoneInfo, Value};

use super::{columns_in, replace_exprs};
use crate::lower::scope::Scope;
use syntax::build;
use syntax::build::fold_ident;

/// The pseudo-columns that describe the time range of a query.
pub(crate) const RANGE_COLUMNS: [&str; 3] = ["_qstart", "_qend", "_qduration"];

/// Returns the constant bounds that the WHERE clause `selection` puts on the timestamp column `key`. For example,
/// `ts >= a AND b > ts` gives `(>=, a)` and `(<, b)`.
pub(crate) fn extract_time_bounds(selection: Option<&Expr>, key: &Expr, scope: &Scope) -> Vec<(BinaryOperator, Expr)> {
    let mut found = Vec::new();
    if let Some(selection) = selection {
        collect_bounds(selection, key, scope, &mut found);
    }
    found
}

fn collect_bounds(expr: &Expr, key: &Expr, scope: &Scope, found: &mut Vec<(BinaryOperator, Expr)>) {
    let same = |candidate: &Expr| match (scope.resolve(candidate), scope.resolve(key)) {
        (Some((left, a)), Some((right, b))) => left.qualifier == right.qualifier && a.name == b.name,
        _ => candidate == key,
    };
    let constant = |expr: &Expr| columns_in(expr).is_empty() && !matches!(expr, Expr::Subquery(_));
    match expr {
        Expr::Nested(inner) => collect_bounds(inner, key, scope, found),
        Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
            collect_bounds(left, key, scope, found);
            collect_bounds(right, key, scope, found);
        }
        Expr::BinaryOp { left, op, right } if same(left) && constant(right) => {
            found.push((op.clone(), as_time(right)));
        }
        Expr::BinaryOp { left, op, right } if same(right) && constant(left) => {
            found.extend(swap_operator(op).map(|op| (op, as_time(left))));
        }
        Expr::Between { expr, negated: false, low, high } if same(expr) && constant(low) && constant(high) => {
            found.push((BinaryOperator::GtEq, as_time(low)));
            found.push((BinaryOperator::LtEq, as_time(high)));
        }
        _ => {}
    }
}

/// Returns the comparison operator that results from swapping the operands. Returns `None` for operators other than
/// `=`, `<`, `<=`, `>` and `>=`.
pub(crate) fn swap_operator(op: &BinaryOperator) -> Option<BinaryOperator> {
    Some(match op {
        BinaryOperator::Eq => BinaryOperator::Eq,
        BinaryOperator::Lt => BinaryOperator::Gt,
        BinaryOperator::LtEq => BinaryOperator::GtEq,
        BinaryOperator::Gt => BinaryOperator::Lt,
        BinaryOperator::GtEq => BinaryOperator::LtEq,
        _ => return None,
    })
}

/// Casts a string literal to `timestamptz`. Returns other expressions unchanged.
pub(crate) fn as_time(expr: &Expr) -> Expr {
    match expr {
        Expr::Value(value) if matches!(value.value, Value::SingleQuotedString(_)) => {
            build::cast(expr.clone(), DataType::Timestamp(None, TimezoneInfo::Tz))
        }
        other => other.clone(),
    }
}

/// Returns the name of the pseudo-column if `expr` is `_qstart`, `_qend` or `_qduration`.
pub(crate) fn as_range_column(expr: &Expr) -> Option<String> {
    let Expr::Identifier(ident) = expr else { return None };
    let name = fold_ident(ident);
    (ident.quote_style.is_none() && RANGE_COLUMNS.contains(&name.as_str())).then_some(name)
}

/// Replaces `_qstart`, `_qend` and `_qduration` in `expr` with calls that compute them from `bounds`, the time
/// conditions of WHERE.
///
/// Each call also receives the timestamp expression `time`. Its values are ignored: it only sets the precision and the
/// number of rows of the result.
pub(crate) fn replace_range_columns(expr: &mut Expr, bounds: &[(BinaryOperator, Expr)], time: &Expr) {
    replace_exprs(expr, &|candidate| {
        Some(match as_range_column(candidate)?.as_str() {
            "_qstart" => build_range_bound(bounds, true, time),
            "_qend" => build_range_bound(bounds, false, time),
            _ => build::call(
                "__query_ticks",
                vec![build_range_bound(bounds, true, time), build_range_bound(bounds, false, time)],
            ),
        })
    });
}

/// Builds the expression for `_qstart` if `lower` is set, and for `_qend` otherwise. It yields the earliest or latest
/// timestamp that WHERE allows, or NULL if WHERE sets no such bound.
pub(crate) fn build_range_bound(bounds: &[(BinaryOperator, Expr)], lower: bool, start: &Expr) -> Expr {
    let mut args = vec![start.clone()];
    for (op, expr) in bounds {
        let strict = match (op, lower) {
            (BinaryOperator::Gt, true) => 1,
            (BinaryOperator::Lt, false) => -1,
            (BinaryOperator::GtEq | BinaryOperator::Eq, true) | (BinaryOperator::LtEq | BinaryOperator::Eq, false) => 0,
            _ => continue,
        };
        args.push(build::number(strict));
        args.push(expr.clone());
    }
    build::call(if lower { "__query_start" } else { "__query_end" }, args)
}
