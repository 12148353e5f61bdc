//! Combines timestamps with nanoseconds and *distant* times: those before 1677 or after 2262, which nanoseconds cannot
//! hold. `'9999-12-31'` is a common stand-in for "no end".
//!
//! A comparison stays exact. A result that must hold a distant constant has microseconds, with a warning.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder};
use sql_functions::pg::is_conversion;
use sql_functions::pg::time::nanos::{CLAMP_TO_NANOS, ROUND_TO_MICROS};
use syntax::pgtype::PgType;
use syntax::pgvalue::decode;

use super::operators::{call, is_comparison};
use super::sets::convert_columns;
use super::{Coercer, cast_to};
use crate::plan::types::ExprType;
use crate::tables::PlanContext;
use crate::tree::Tree;

const DAY_NANOS: i128 = 86_400_000_000_000;

/// An interval of this length, about 230 years, leads from the present to a distant time.
const DISTANT_INTERVAL_DAYS: i128 = 84_000;

pub(super) const fn has_nanos(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(TimeUnit::Nanosecond, _))
}

/// Rounds the timestamps with nanoseconds among `operands` to microseconds, if another operand is a distant constant.
pub(super) fn round_beside_distant(coercer: &Coercer<'_>, operands: &mut [Expr]) {
    if operands.iter().any(|operand| is_in_nanos(coercer, operand))
        && operands.iter().any(|operand| is_distant(operand, coercer.context))
    {
        for operand in operands {
            *operand = round_time(coercer, std::mem::take(operand));
        }
    }
}

/// Like [`round_beside_distant`], for the operands of `+` or `-`, each of which comes with its type.
pub(super) fn round_arithmetic_operands(
    coercer: &Coercer<'_>,
    operands: [(Expr, ExprType); 2],
) -> [(Expr, ExprType); 2] {
    let needs_rounding = operands.iter().any(|(_, operand_type)| has_nanos(&operand_type.arrow))
        && operands.iter().any(|(operand, _)| is_distant(operand, coercer.context));
    if !needs_rounding {
        return operands;
    }
    operands.map(|(operand, operand_type)| {
        let rounded = round_time(coercer, operand);
        let rounded_type = coercer.expr_type(&rounded).unwrap_or(operand_type);
        (rounded, rounded_type)
    })
}

/// Rounds a timestamp with nanoseconds to microseconds, and warns about it. Returns other values unchanged.
pub(super) fn round_time(coercer: &Coercer<'_>, time: Expr) -> Expr {
    // An earlier round of coercion has widened the time, perhaps when it was still a parameter.
    if let Some(coarser) = find_widened(&time, coercer.schema) {
        return coarser.clone();
    }
    if !is_in_nanos(coercer, &time) {
        return time;
    }
    coercer.context.warn_of_mistake(
        "nanoseconds are rounded to microseconds in a result that can be before 1677 or after 2262; \
         for an open end, write 'infinity' or '-infinity'"
            .to_owned(),
    );
    round_silently(coercer, time)
}

/// Rounds a timestamp with nanoseconds to microseconds without a warning, for a user who has asked for it.
pub(super) fn round_silently(coercer: &Coercer<'_>, time: Expr) -> Expr {
    if is_in_nanos(coercer, &time) { call(&ROUND_TO_MICROS, vec![time]) } else { time }
}

fn is_in_nanos(coercer: &Coercer<'_>, time: &Expr) -> bool {
    coercer.arrow_type(time).as_ref().is_some_and(has_nanos)
}

/// Gives microseconds to `common`, the type of column `at` of a union, if a query selects a distant constant there.
pub(super) fn fit_selected_constants(common: &mut ExprType, queries: &[LogicalPlan], at: usize, context: &PlanContext) {
    let selects_distant =
        |query: &LogicalPlan| matches!(query, LogicalPlan::Projection(list) if is_distant(&list.expr[at], context));
    if let DataType::Timestamp(unit @ TimeUnit::Nanosecond, _) = &mut common.arrow
        && queries.iter().any(selects_distant)
    {
        *unit = TimeUnit::Microsecond;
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

/// Makes a comparison clamp the operands that it widens to nanoseconds, where a cast would fail for a distant time.
/// This runs after DataFusion's analyzer, which adds most of these casts.
pub(in crate::plan) fn clamp_compared_times(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let operands: Vec<&Expr> = match &expr {
        Expr::BinaryExpr(binary) if is_comparison(binary.op) => vec![&binary.left, &binary.right],
        Expr::Between(between) => vec![&between.expr, &between.low, &between.high],
        Expr::InList(list) => std::iter::once(&*list.expr).chain(&list.list).collect(),
        _ => return Ok(Transformed::no(expr)),
    };

    // Beside constants, DataFusion removes the cast of a column, so that a scan can evaluate the predicate. A scan
    // also needs to recognize a parameter, which is coerced again if its value is distant.
    let compares_columns = operands.iter().filter(|operand| operand.any_column_refs()).count() > 1;
    let needs_clamp = |time: &Expr| match time {
        Expr::Column(_) => compares_columns,
        _ => time.any_column_refs() || !time.exists(|part| Ok(matches!(part, Expr::Placeholder(_)))).unwrap_or(true),
    };
    expr.map_children(|operand| {
        let Some(time) = find_widened(&operand, schema).filter(|time| needs_clamp(time)) else {
            return Ok(Transformed::no(operand));
        };
        // The cast remains, because it may also rename the zone.
        Ok(Transformed::yes(cast_to(call(&CLAMP_TO_NANOS, vec![time.clone()]), operand.get_type(schema)?)))
    })
}

/// Converts an operand of a comparison from one type to another, and clamps a time that gains nanoseconds.
pub(super) fn convert_compared(coercer: &Coercer<'_>, operand: Expr, from: &ExprType, to: &ExprType) -> Result<Expr> {
    if !has_nanos(&to.arrow) || has_nanos(&from.arrow) || from.is_unknown() {
        return coercer.convert(operand, from, to);
    }
    Ok(call(&CLAMP_TO_NANOS, vec![coercer.convert(operand, from, &ExprType::from_arrow(to.pg.arrow()))?]))
}

/// Converts the times that a subquery selects for a comparison to `to`, a type with nanoseconds, and clamps them.
pub(super) fn clamp_subquery(query: LogicalPlan, to: &ExprType, context: &PlanContext) -> Result<LogicalPlan> {
    let query = convert_columns(query, &[ExprType::from_arrow(to.pg.arrow())], context)?;
    let time = Expr::from(query.schema().qualified_field(0));
    let name = query.schema().field(0).name().clone();
    LogicalPlanBuilder::from(query).project([call(&CLAMP_TO_NANOS, vec![time]).alias(name)])?.build()
}

/// Returns the date or coarser timestamp that `expr` converts to nanoseconds, without a change of the time zone.
fn find_widened<'e>(expr: &'e Expr, schema: &DFSchema) -> Option<&'e Expr> {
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
