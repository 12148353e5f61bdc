//! Combines timestamps with nanoseconds and *distant* times: those before 1677 or after 2262, which nanoseconds cannot
//! hold. `'9999-12-31'` is a common stand-in for "no end".
//!
//! A result that must hold a distant constant has microseconds, and fails rather than lose digits. Any other result has
//! nanoseconds, and fails for a distant value. [Comparisons](super::distant_comparisons) stay exact.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::utils::base_type;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, ExprSchemable};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use model::Precision;
use sql_functions::pg::is_conversion;
use sql_functions::pg::time::nanos::EXACT_MICROS;
use syntax::pgtype::PgType;
use syntax::pgvalue::{decode, parse_infinity};

use super::operators::call;
use super::{Coercer, parse_instant};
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

/// Returns whether a type is a timestamp with nanoseconds, or an array of them.
pub(in crate::plan) fn holds_nanos(data_type: &DataType) -> bool {
    has_nanos(data_type) || data_type.is_nested() && has_nanos(&base_type(data_type))
}

/// Returns whether a value of this type can hold a distant time, or lead to one.
pub(super) fn may_exceed_nanos(data_type: &DataType) -> bool {
    let element = base_type(data_type);
    matches!(element, DataType::Date32 | DataType::Timestamp(..) | DataType::Interval(_)) && !has_nanos(&element)
}

/// Returns whether the timestamps with nanoseconds among `operands` need microseconds to be combined with the others.
pub(super) fn needs_micros(coercer: &Coercer<'_>, operands: &[Expr]) -> bool {
    operands.iter().any(|operand| coercer.arrow_type(operand).as_ref().is_some_and(holds_nanos))
        && operands.iter().any(|operand| is_distant(operand, coercer.context))
}

/// Converts the timestamps with nanoseconds among `operands` to microseconds if they [need them](needs_micros).
pub(super) fn drop_nanos_beside_distant(coercer: &Coercer<'_>, operands: &mut [Expr]) {
    if needs_micros(coercer, operands) {
        operands.iter_mut().for_each(|operand| *operand = drop_nanos(coercer, std::mem::take(operand)));
    }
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

/// Converts a timestamp with nanoseconds to microseconds. Returns other values unchanged.
pub(super) fn drop_nanos(coercer: &Coercer<'_>, time: Expr) -> Expr {
    // An earlier round of coercion has widened the time, perhaps when it was still a parameter.
    if let Some(coarser) = find_widened(&time, coercer.schema) {
        return coarser.clone();
    }
    if coercer.arrow_type(&time).as_ref().is_some_and(holds_nanos) { call(&EXACT_MICROS, vec![time]) } else { time }
}

/// Returns the time that [`drop_nanos`] has turned into `expr`.
pub(super) fn find_narrowed(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::ScalarFunction(call) if call.name() == EXACT_MICROS.name() => call.args.first(),
        _ => None,
    }
}

/// Changes the unit of `common`, the type of several values, if it cannot hold `value`, one of them.
pub(super) fn fit_constant(common: &mut ExprType, value: &Expr, context: &PlanContext) {
    let DataType::Timestamp(unit, _) = &mut common.arrow else { return };
    *unit = match *unit {
        TimeUnit::Nanosecond if is_distant(value, context) => TimeUnit::Microsecond,
        TimeUnit::Nanosecond => return,
        _ if is_quoted_infinity(value) => TimeUnit::Microsecond,
        _ if is_quoted_with_nanos(value, context) => TimeUnit::Nanosecond,
        _ => return,
    };
}

/// Returns whether `value` is the text of a time with nanoseconds, in a database that keeps them.
fn is_quoted_with_nanos(value: &Expr, context: &PlanContext) -> bool {
    let has_fine_digits =
        |text| parse_instant(text, context).is_ok_and(|nanos| nanos % 1000 != 0 && i64::try_from(nanos).is_ok());
    context.precision() == Precision::Nano && as_text(value).is_some_and(has_fine_digits)
}

/// Parses `value` as a time of the type `common` but with nanoseconds, if its text has them. Leaves other values alone.
pub(super) fn parse_with_nanos(coercer: &Coercer<'_>, value: Expr, common: &ExprType) -> Result<Expr> {
    match &common.arrow {
        DataType::Timestamp(_, zone) if is_quoted_with_nanos(&value, coercer.context) => {
            let exact_type = ExprType::from_arrow(DataType::Timestamp(TimeUnit::Nanosecond, zone.clone()));
            coercer.convert(value, &ExprType::unknown(), &exact_type)
        }
        _ => Ok(value),
    }
}

fn as_text(value: &Expr) -> Option<&str> {
    match value {
        Expr::Alias(alias) => as_text(&alias.expr),
        other => other.as_literal()?.try_as_str()?,
    }
}

/// Returns whether `value` is `'infinity'` or `'-infinity'`. In milliseconds, these would overflow in later casts.
fn is_quoted_infinity(value: &Expr) -> bool {
    as_text(value).and_then(parse_infinity).is_some()
}

/// Returns whether `expr` is a constant that is or contains a distant time, or an interval that leads to one.
pub(super) fn is_distant(expr: &Expr, context: &PlanContext) -> bool {
    let is_distant_literal = |part: &Expr| part.as_literal().is_some_and(|value| is_distant_value(value, context));
    let evaluate = || ExprSimplifier::new(SimplifyContext::default()).simplify(expr.clone());
    !expr.any_column_refs()
        && (expr.exists(|part| Ok(is_distant_literal(part))).unwrap_or(false)
            || expr.as_literal().is_none() && evaluate().is_ok_and(|value| is_distant_literal(&value)))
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
