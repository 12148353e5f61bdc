//! Handles times whose type may still change while the SQL is being planned, and the differences of times.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Expr, Operator};
use sql_functions::pg::{conversion, difference};
use syntax::pgtype::PgType;

use super::Coercer;
use super::operators::{binary, call, is_comparison};

/// Plans a subtraction or comparison of times without converting an operand, or returns `None` for other operators.
/// While the SQL is being planned, a CASE or UNION of times with and without a zone lacks its final type.
pub(super) fn defer_time_operator(coercer: &Coercer<'_>, left: &Expr, op: Operator, right: &Expr) -> Option<Expr> {
    let is_timestamp = |operand: &Expr| matches!(coercer.arrow_type(operand), Some(DataType::Timestamp(..)));
    let is_text = |operand: &Expr| operand.as_literal().is_some_and(|value| value.try_as_str().flatten().is_some());
    let is_time = |operand: &Expr| {
        !matches!(operand, Expr::Placeholder(_))
            && (is_timestamp(operand) || is_text(operand) || coercer.arrow_type(operand) == Some(DataType::Date32))
    };
    let has_timestamp = is_timestamp(left) || is_timestamp(right);
    if coercer.context.tdengine_functions || !has_timestamp || !is_time(left) || !is_time(right) {
        return None;
    }
    match op {
        Operator::Minus => Some(call(difference(), vec![left.clone(), right.clone()])),
        _ => is_comparison(op).then(|| binary(left.clone(), op, right.clone())),
    }
}

/// Converts the operands of a subtraction that [`defer_time_operator`] has planned. Returns `None` for other
/// calls.
pub(super) fn resume_time_subtraction(coercer: &Coercer<'_>, call: &ScalarFunction) -> Result<Option<Expr>> {
    match call.args.as_slice() {
        [left, right]
            if call.name() == difference().name() && coercer.arrow_type(left) != coercer.arrow_type(right) =>
        {
            coercer.coerce_binary(left.clone(), Operator::Minus, right.clone()).map(Some)
        }
        _ => Ok(None),
    }
}

/// Makes `sum` and `avg` add differences of times as intervals, so that two times 20 hours are not a day and 16.
pub(super) fn sum_as_intervals(coercer: &Coercer<'_>, function: &str, arguments: &mut [Expr]) {
    if let ("sum" | "avg", [length]) = (function, arguments)
        && let Some(DataType::Duration(_)) = coercer.arrow_type(length)
    {
        *length = conversion(std::mem::take(length), PgType::INTERVAL, PgType::INTERVAL.arrow());
    }
}
