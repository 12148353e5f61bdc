//! Combines timestamps with nanoseconds and *distant* times: those before 1677 or after 2262, which nanoseconds cannot
//! hold. `'9999-12-31'` is a common stand-in for "no end".
//!
//! A result that must hold a distant constant has microseconds, with a warning.
//! [Comparisons](super::distant_comparisons) stay exact.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{Expr, ExprSchemable};
use sql_functions::pg::is_conversion;
use sql_functions::pg::time::nanos::{FLOOR_TO_MICROS, ROUND_TO_MICROS};
use syntax::pgtype::PgType;
use syntax::pgvalue::{decode, parse_infinity};

use super::Coercer;
use super::operators::call;
use crate::plan::types::ExprType;
use crate::tables::PlanContext;
use crate::tree::Tree;

const DAY_NANOS: i128 = 86_400_000_000_000;

/// An interval of this length, about 230 years, leads from the present to a distant time.
const DISTANT_INTERVAL_DAYS: i128 = 84_000;

pub(super) const fn has_nanos(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(TimeUnit::Nanosecond, _))
}

pub(super) fn is_in_nanos(coercer: &Coercer<'_>, time: &Expr) -> bool {
    coercer.arrow_type(time).as_ref().is_some_and(has_nanos)
}

/// Converts the timestamps with nanoseconds among `operands` to microseconds, if another operand is a distant constant.
/// Returns whether it has done so.
pub(super) fn drop_nanos_beside_distant(coercer: &Coercer<'_>, operands: &mut [Expr]) -> bool {
    let mut fine_times = operands.iter().filter(|operand| is_in_nanos(coercer, operand)).peekable();
    if fine_times.peek().is_none() || !operands.iter().any(|operand| is_distant(operand, coercer.context)) {
        return false;
    }

    // A write fails rather than change stored times. Statements with a cast have always written microseconds here.
    let is_cast_or_literal = |part: &Expr| match part {
        Expr::ScalarFunction(call) => Ok(is_conversion(&call.func)),
        _ => Ok(matches!(part, Expr::Cast(_) | Expr::Literal(ScalarValue::TimestampNanosecond(..), _))),
    };
    let is_write = !coercer.context.assigned_outputs.is_empty();
    if is_write && !fine_times.all(|time| time.exists(is_cast_or_literal).unwrap_or(false)) {
        return false;
    }

    for operand in operands {
        *operand = drop_nanos(coercer, std::mem::take(operand));
    }
    true
}

/// Applies [`drop_nanos_beside_distant`] to the operands of `+` or `-`, each of which comes with its type.
pub(super) fn prepare_arithmetic(coercer: &Coercer<'_>, operands: [(Expr, ExprType); 2]) -> [(Expr, ExprType); 2] {
    if !operands.iter().any(|(_, operand_type)| has_nanos(&operand_type.arrow)) {
        return operands;
    }
    let mut exprs = operands.map(|(operand, _)| operand);
    drop_nanos_beside_distant(coercer, &mut exprs);
    exprs.map(|operand| {
        let operand_type = coercer.expr_type(&operand).unwrap_or_else(ExprType::unknown);
        (operand, operand_type)
    })
}

/// Converts a timestamp with nanoseconds to microseconds, and warns about it. Returns other values unchanged.
pub(super) fn drop_nanos(coercer: &Coercer<'_>, time: Expr) -> Expr {
    // An earlier round of coercion has widened the time, perhaps when it was still a parameter.
    if let Some(coarser) = find_widened(&time, coercer.schema) {
        return coarser.clone();
    }
    if !is_in_nanos(coercer, &time) {
        return time;
    }

    coercer.context.warn_of_mistake(
        "a result that can be before 1677 or after 2262 has microseconds instead of nanoseconds; \
         for an open end, write 'infinity' or '-infinity'"
            .to_owned(),
    );
    // A literal is rounded as in PostgreSQL. Rounding up a row's time could move it into the next day.
    call(if time.as_literal().is_some() { &ROUND_TO_MICROS } else { &FLOOR_TO_MICROS }, vec![time])
}

/// Changes the unit of `common`, the type of several values, to microseconds if it cannot hold `value`, one of them.
pub(super) fn fit_constant(common: &mut ExprType, value: &Expr, context: &PlanContext) {
    let DataType::Timestamp(unit, _) = &mut common.arrow else { return };
    let needs_micros = match unit {
        TimeUnit::Nanosecond => is_distant(value, context),
        _ => is_quoted_infinity(value),
    };
    if needs_micros {
        *unit = TimeUnit::Microsecond;
    }
}

/// Returns whether `value` is `'infinity'` or `'-infinity'`. In milliseconds, these would overflow in later casts.
fn is_quoted_infinity(value: &Expr) -> bool {
    match value {
        Expr::Alias(alias) => is_quoted_infinity(&alias.expr),
        Expr::Literal(value, _) => value.try_as_str().flatten().and_then(parse_infinity).is_some(),
        _ => false,
    }
}

/// Returns whether `expr` is a constant that is computed from a distant time, or from an interval that leads to one.
pub(super) fn is_distant(expr: &Expr, context: &PlanContext) -> bool {
    let is_distant_literal = |part: &Expr| Ok(part.as_literal().is_some_and(|value| is_distant_value(value, context)));
    !expr.any_column_refs() && expr.exists(is_distant_literal).unwrap_or(false)
}

/// Returns whether `value` is a distant time, the text of one, or an interval that leads to one.
pub(in crate::plan) fn is_distant_value(value: &ScalarValue, context: &PlanContext) -> bool {
    if let Some(Some(text)) = value.try_as_str() {
        let time = decode(PgType::TIMESTAMPTZ, false, text.as_bytes(), &context.value_settings());
        return time.is_ok_and(|time| is_distant_value(&time, context));
    }

    let nanos = match *value {
        ScalarValue::IntervalMonthDayNano(Some(length)) => {
            let days =
                i128::from(length.months) * 30 + i128::from(length.days) + i128::from(length.nanoseconds) / DAY_NANOS;
            return days.abs() >= DISTANT_INTERVAL_DAYS;
        }
        // Nanoseconds can hold the infinite times.
        ScalarValue::Date32(Some(i32::MIN | i32::MAX))
        | ScalarValue::TimestampMicrosecond(Some(i64::MIN | i64::MAX), _) => return false,
        ScalarValue::Date32(Some(days)) => i128::from(days) * DAY_NANOS,
        ScalarValue::TimestampMicrosecond(Some(micros), _) => i128::from(micros) * 1000,
        _ => return false,
    };
    i64::try_from(nanos).is_err()
}

/// Returns the date or coarser timestamp that `expr` converts to nanoseconds, without a change of the time zone.
pub(super) fn find_widened<'e>(expr: &'e Expr, schema: &DFSchema) -> Option<&'e Expr> {
    let (time, target) = match expr {
        Expr::Cast(cast) => (&*cast.expr, cast.field.data_type().clone()),
        Expr::ScalarFunction(call) if is_conversion(&call.func) => {
            (call.args.first()?, call.func.return_type(&[]).ok()?)
        }
        _ => return None,
    };
    let DataType::Timestamp(TimeUnit::Nanosecond, target_zone) = target else { return None };
    let is_coarser = match time.get_type(schema).ok()? {
        DataType::Timestamp(unit, zone) => unit < TimeUnit::Nanosecond && zone.is_some() == target_zone.is_some(),
        other => other == DataType::Date32 && target_zone.is_none(),
    };
    is_coarser.then_some(time)
}
