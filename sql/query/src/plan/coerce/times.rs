//! Parses and compares timestamp literals. They are read in the session's time zone, with nanosecond precision.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Expr, Operator};
use model::{Precision, error};

use crate::plan::types::ExprType;
use crate::tables::PlanContext;
use syntax::literal::{LiteralContext, midnight};
use syntax::pgtype::PgType;
use syntax::pgvalue::{decode, instant_nanos, unit_nanos};

/// Returns error 22008 for a time that is outside the range of timestamps.
pub(super) fn out_of_range(text: &str) -> model::Error {
    error!(DatetimeFieldOverflow, "timestamp out of range: \"{text}\"")
}

/// Returns the type in which to compare two times of day, or arrays of them, whose units differ. Columns and parameters
/// have microseconds, whereas DataFusion's casts give nanoseconds.
pub(super) fn common_time_type(left: &ExprType, right: &ExprType) -> Option<ExprType> {
    let are_times = left.pg == right.pg && [left.pg.oid, left.pg.element].contains(&PgType::TIME.oid);
    (are_times && left.arrow != right.arrow).then(|| ExprType::from_arrow(left.pg.arrow()))
}

/// Returns whether `expr` is a timestamp literal with a finer precision than the timestamp type `arrow`.
pub(super) fn is_finer(expr: &Expr, arrow: &DataType) -> bool {
    match (expr, arrow) {
        (Expr::Literal(value, _), DataType::Timestamp(unit, _)) => {
            matches!(value.data_type(), DataType::Timestamp(given, _) if unit_nanos(given) < unit_nanos(*unit))
        }
        _ => false,
    }
}

/// Returns the value of a call that casts text to a timestamp type, if it has nanoseconds and the database keeps them.
pub(super) fn cast_text_with_nanos(call: &ScalarFunction, context: &PlanContext) -> Option<Expr> {
    let (pg_type, text) = match (call.name(), call.args.as_slice()) {
        ("pg_timestamptz", [text]) => (PgType::TIMESTAMPTZ, text),
        ("pg_timestamp", [text]) => (PgType::TIMESTAMP, text),
        _ => return None,
    };
    let text = text.as_literal().filter(|_| context.precision() == Precision::Nano)?.try_as_str()??;
    let value = decode(pg_type, false, text.as_bytes(), &context.value_settings()).ok()?;
    matches!(value, ScalarValue::TimestampNanosecond(..)).then(|| {
        context.record_time(text, pg_type);
        Expr::Literal(value, None)
    })
}

/// Converts a timestamp literal to the precision of `arrow`, a timestamp type with time zone. Returns `None` if that
/// would lose digits, in which case the literal equals no value of that type.
pub(super) fn to_exact_ticks(literal: Expr, arrow: &DataType) -> Option<Expr> {
    let (Expr::Literal(value, metadata), DataType::Timestamp(unit, Some(zone))) = (&literal, arrow) else {
        return Some(literal);
    };
    let Some(nanos) = instant_nanos(value) else { return Some(literal) };
    let tick = i128::from(unit_nanos(*unit));
    let ticks = i64::try_from(nanos.div_euclid(tick)).ok().filter(|_| nanos.rem_euclid(tick) == 0)?;
    Some(Expr::Literal(syntax::pgvalue::timestamp_scalar(*unit, ticks, Arc::clone(zone)), metadata.clone()))
}

/// Rewrites the timestamp comparison `expr op value` so that the constant has `unit`, the precision of `expr`. With
/// milliseconds, `ts >= 1.5 ms` becomes `ts > 1 ms`. Returns `None` unless `value` has a finer precision.
///
/// Casting `value` would truncate it, and casting `expr` would hide the predicate from the scan.
pub(in crate::plan) fn compare_in_ticks(
    expr: &Expr,
    op: Operator,
    value: &ScalarValue,
    unit: TimeUnit,
) -> Option<Expr> {
    let DataType::Timestamp(literal_unit, Some(zone)) = value.data_type() else { return None };
    let tick = i128::from(unit_nanos(unit));
    if i128::from(unit_nanos(literal_unit)) >= tick {
        return None;
    }
    let nanos = instant_nanos(value)?;
    let floor = i64::try_from(nanos.div_euclid(tick)).ok()?;
    let floor = Expr::Literal(syntax::pgvalue::timestamp_scalar(unit, floor, zone), None);
    let compared = |op| super::operators::binary(expr.clone(), op, floor.clone());
    if nanos % tick == 0 {
        return Some(compared(op));
    }
    // The value lies between two ticks, so no timestamp equals it.
    match op {
        Operator::Gt | Operator::GtEq => Some(compared(Operator::Gt)),
        Operator::Lt | Operator::LtEq => Some(compared(Operator::LtEq)),
        Operator::Eq => {
            // Avoid combining `=` and `<>` with the tick here, because DataFusion would simplify that to just `=`.
            Some(super::operators::binary(compared(Operator::Gt), Operator::And, compared(Operator::LtEq)))
        }
        Operator::NotEq => {
            Some(super::operators::binary(compared(Operator::Gt), Operator::Or, compared(Operator::LtEq)))
        }
        Operator::IsDistinctFrom => Some(Expr::Literal(ScalarValue::from(true), None)),
        Operator::IsNotDistinctFrom => Some(Expr::Literal(ScalarValue::from(false), None)),
        _ => None,
    }
}

/// The value that [`parse_instant`] returns for `infinity`. Its negation stands for `-infinity`.
pub(super) const INFINITY_NANOS: i128 = i64::MAX as i128 * 1000;

/// Parses a timestamp as a `timestamptz` parameter would be parsed, and returns nanoseconds since the epoch. Also
/// accepts `now`, `today`, `tomorrow` and `yesterday`.
///
/// # Errors
///
/// 22007 if the text is not a timestamp, and 22008 if it is out of range.
pub fn parse_instant(text: &str, context: &PlanContext) -> model::Result<i128> {
    let day = |days: i64| {
        let now_nanos = context.now().saturating_mul(1000);
        let reading = LiteralContext::new(context.timezone, now_nanos);
        i128::from(midnight(days, Precision::Micro, &reading)) * 1000
    };
    let word = text.trim();
    if word.starts_with(|first: char| first.is_ascii_alphabetic()) {
        match word.to_ascii_lowercase().as_str() {
            "now" => return Ok(i128::from(context.now()) * 1000),
            "today" => return Ok(day(0)),
            "tomorrow" => return Ok(day(1)),
            "yesterday" => return Ok(day(-1)),
            _ => {}
        }
    }
    context.record_time(text, PgType::TIMESTAMPTZ);
    let value = decode(PgType::TIMESTAMPTZ, false, text.as_bytes(), &context.value_settings())?;
    instant_nanos(&value).ok_or_else(|| out_of_range(text))
}
