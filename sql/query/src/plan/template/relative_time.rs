//! Recognizes times such as `now() - 1h`, so that a plan can take them as parameters.

use datafusion::common::ScalarValue;
use sqlparser::ast::{self, BinaryOperator, Expr, FunctionArguments};

use crate::tables::PlanContext;
use syntax::build::{fold_ident, fold_name_parts};
use syntax::parser::markers::{Unit, as_duration};
use syntax::pgtype::PgType;
use syntax::pgvalue::{TimeZone, decode};
use syntax::visit::for_each_expr_mut;

const DAY_NANOS: i64 = 86_400_000_000_000;

/// Replaces the relative times in comparisons by parameters, which follow the `existing` ones. Returns their offsets.
pub(crate) fn replace_with_parameters(query: &mut ast::Query, existing: usize, context: &PlanContext) -> Vec<i64> {
    use BinaryOperator::{Gt, GtEq, Lt, LtEq};
    let mut offsets = Vec::new();
    for_each_expr_mut(query, |expr| {
        if let Expr::BinaryOp { left, op: Gt | GtEq | Lt | LtEq, right }
        | Expr::Between { low: left, high: right, .. } = expr
        {
            for operand in [left, right] {
                if let Some(offset) = offset_from_now(operand, context) {
                    offsets.push(offset);
                    **operand = Expr::value(ast::Value::Placeholder(format!("${}", existing + offsets.len())));
                }
            }
        }
    });
    offsets
}

/// Returns `values`, followed by the values of the parameters with these offsets.
pub(crate) fn append_values(values: &[ScalarValue], offsets: &[i64], now_us: i64) -> Vec<ScalarValue> {
    let times =
        offsets.iter().map(|offset| ScalarValue::TimestampMicrosecond(now_us.checked_add(*offset), Some("UTC".into())));
    values.iter().cloned().chain(times).collect()
}

/// Returns the microseconds by which `expr` is later than `now()`, if that is the same at all times.
fn offset_from_now(expr: &Expr, context: &PlanContext) -> Option<i64> {
    match expr {
        Expr::Nested(inner) => offset_from_now(inner, context),
        Expr::BinaryOp { left, op, right } => {
            let start = offset_from_now(left, context)?;
            let nanos = fixed_length_nanos(right, context)?;
            let micros = (nanos % 1000 == 0).then_some(nanos / 1000)?;
            match op {
                BinaryOperator::Minus => start.checked_sub(micros),
                BinaryOperator::Plus => start.checked_add(micros),
                _ => None,
            }
        }
        _ => is_now(expr).then_some(0),
    }
}

fn fixed_length_nanos(expr: &Expr, context: &PlanContext) -> Option<i64> {
    // Outside UTC, a day does not always have 24 hours.
    let has_fixed_days = context.timezone == TimeZone::UTC;
    if let Some(length) = as_duration(expr) {
        return length.unit.nanos().filter(|_| has_fixed_days || length.unit < Unit::Day)?.checked_mul(length.count);
    }
    let Expr::Interval(ast::Interval { value, leading_field: None, leading_precision: None, .. }) = expr else {
        return None;
    };
    let Expr::Value(ast::ValueWithSpan { value: ast::Value::SingleQuotedString(text), .. }) = &**value else {
        return None;
    };
    match decode(PgType::INTERVAL, false, text.as_bytes(), &context.value_settings()).ok()? {
        ScalarValue::IntervalMonthDayNano(Some(length))
            if length.months == 0 && (has_fixed_days || length.days == 0) =>
        {
            DAY_NANOS.checked_mul(length.days.into())?.checked_add(length.nanoseconds)
        }
        _ => None,
    }
}

/// Returns whether `expr` is `now()` or TDengine's `now`.
fn is_now(expr: &Expr) -> bool {
    match expr {
        Expr::Identifier(ident) => ident.quote_style.is_none() && fold_ident(ident) == "now",
        Expr::Function(function) => {
            let bare = function.filter.is_none() && function.over.is_none() && function.within_group.is_empty();
            let none = matches!(&function.args, FunctionArguments::List(list)
                if list.args.is_empty() && list.clauses.is_empty() && list.duplicate_treatment.is_none());
            bare && none && fold_name_parts(&function.name) == ["now"]
        }
        _ => false,
    }
}
