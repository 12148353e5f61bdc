//! Refuses numbers that were probably not meant as ticks or as conditions, as PostgreSQL does.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, Operator};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use model::{Precision, error};
use sql_context::error::{from_datafusion, to_datafusion};
use sql_functions::pg::conversion;
use syntax::literal::is_in_1970;
use syntax::pgtype::PgType;
use syntax::pgvalue::unit_nanos;

use super::lists::varies_by_row;
use super::operators::undefined_operator;
use super::{Coercer, as_integer_literal};
use crate::plan::types::ExprType;

/// A larger shift is too long for days, and for the seconds of a day.
const SUSPECT_TICKS_MAX: u64 = 100_000;

/// Builds the error for a time and a number that have no operator.
type Mismatch<'a> = &'a dyn Fn(&ExprType, &ExprType) -> DataFusionError;

/// Refuses `now() - 90`, which means days in other databases.
pub(super) fn check_shift(
    coercer: &Coercer<'_>,
    time: &Expr,
    op: Operator,
    ticks: &Expr,
    tick_nanos: i64,
) -> Result<()> {
    // On the columns of a time series, ticks are TDengine's usual arithmetic.
    let is_usual =
        coercer.context.expects_ticks || varies_by_row(time) && !coercer.context.table_precision.has_finer_columns;
    let is_suspect = |ticks: i64| (1..=SUSPECT_TICKS_MAX).contains(&ticks.unsigned_abs());
    if is_usual || !as_integer_literal(ticks).is_none_or(is_suspect) {
        return Ok(());
    }
    let unit = find_precision(tick_nanos).name();
    let hint = format!("The number would count {unit}. Write an interval, such as interval '90 days'.");
    refuse_operands(coercer, [time, ticks], &|time, ticks| undefined_operator(time, &op.to_string(), ticks), hint)
}

/// Refuses `day < 20260101`, and `at > 2030-01-01` without quotes.
pub(super) fn check_compared_number(
    coercer: &Coercer<'_>,
    time: &Expr,
    number: &Expr,
    mismatch: Mismatch<'_>,
) -> Result<()> {
    let hint = match coercer.arrow_type(time).filter(|_| coercer.context.refuses_mistakes) {
        Some(DataType::Date32) if coercer.arrow_type(number).is_some_and(|given| given.is_numeric()) => {
            Some("Write the date in quotes.".to_owned())
        }
        Some(DataType::Timestamp(unit, _)) => explain_compared_ticks(coercer, number, coercer.tick_unit(time, unit)),
        _ => None,
    };
    hint.map_or(Ok(()), |hint| refuse_operands(coercer, [time, number], mismatch, hint))
}

/// Refuses `count(*) FILTER (WHERE errors)`.
pub(super) fn check_filter(coercer: &Coercer<'_>, condition: Option<&Expr>) -> Result<()> {
    match condition.and_then(|condition| coercer.expr_type(condition)) {
        Some(given) if given.arrow.is_numeric() => {
            let error = error!(DatatypeMismatch, "argument of FILTER must be type boolean, not type {}", given.name());
            coercer.context.refuse_mistake(error).map_err(to_datafusion)
        }
        _ => Ok(()),
    }
}

/// Refuses a whole numeric where an integer is needed. In stored SQL it is cast, because it may be a sum of bigints,
/// which was a bigint before 2.0.
pub(super) fn accept_whole_numeric(coercer: &Coercer<'_>, number: Expr) -> Result<Expr> {
    if !matches!(coercer.arrow_type(&number), Some(DataType::Decimal128(_, 0) | DataType::Decimal256(_, 0))) {
        return Ok(number);
    }
    let error = error!(UndefinedFunction, "an integer is needed here, not a numeric");
    coercer.context.refuse_mistake(error.with_hint("Add a cast, as in sum(n)::bigint.")).map_err(to_datafusion)?;
    Ok(conversion(number, PgType::INT8, DataType::Int64))
}

fn refuse_operands(coercer: &Coercer<'_>, operands: [&Expr; 2], mismatch: Mismatch<'_>, hint: String) -> Result<()> {
    let [time, number] = operands.map(|operand| coercer.expr_type(operand).unwrap_or_else(ExprType::unknown));
    coercer.context.refuse_mistake(from_datafusion(mismatch(&time, &number)).with_hint(hint)).map_err(to_datafusion)
}

/// Returns a hint if `number` stands for a time in 1970.
fn explain_compared_ticks(coercer: &Coercer<'_>, number: &Expr, unit: TimeUnit) -> Option<String> {
    if coercer.context.expects_ticks {
        return None;
    }
    let precision = find_precision(unit_nanos(unit));
    let ticks = evaluate_integer(coercer, number).filter(|ticks| *ticks != 0 && is_in_1970(*ticks, precision))?;
    Some(format!(
        "{ticks} would be a time in 1970, because a number counts {}. \
         Write the time in quotes, or convert seconds with to_timestamp().",
        precision.name()
    ))
}

fn evaluate_integer(coercer: &Coercer<'_>, number: &Expr) -> Option<i64> {
    if varies_by_row(number) || !coercer.arrow_type(number)?.is_integer() {
        return None;
    }
    let simplify = || ExprSimplifier::new(SimplifyContext::default()).simplify(number.clone()).ok();
    as_integer_literal(number).or_else(|| as_integer_literal(&simplify()?))
}

fn find_precision(tick_nanos: i64) -> Precision {
    let mut precisions = [Precision::Nano, Precision::Micro].into_iter();
    precisions.find(|precision| precision.nanos_per_tick() == tick_nanos).unwrap_or(Precision::Milli)
}
