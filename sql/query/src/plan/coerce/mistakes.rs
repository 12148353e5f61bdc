//! Warns about numbers that were probably not meant as ticks or as conditions, which PostgreSQL refuses, and about
//! casts of text that lose nanoseconds.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use model::Precision;
use syntax::literal::is_in_1970;
use syntax::pgvalue::unit_nanos;

use super::lists::varies_by_row;
use super::{Coercer, as_integer_literal};
use crate::tree::Tree;

/// A larger shift is too long for days, and for the seconds of a day.
const SUSPECT_TICKS_MAX: u64 = 100_000;

/// Warns about `now() - 90`, which means days in other databases.
pub(super) fn check_shift(coercer: &Coercer<'_>, time: &Expr, ticks: &Expr, tick_nanos: i64) {
    // On the columns of a time series, ticks are TDengine's usual arithmetic.
    let is_usual =
        coercer.context.expects_ticks || varies_by_row(time) && !coercer.context.table_precision.has_finer_columns;
    let is_suspect = |ticks: i64| (1..=SUSPECT_TICKS_MAX).contains(&ticks.unsigned_abs());
    if !is_usual && as_integer_literal(ticks).is_none_or(is_suspect) {
        let unit = find_precision(tick_nanos).name();
        coercer.context.warn_of_mistake(format!(
            "a number that is added to or subtracted from a time counts {unit}; \
             for other units, write an interval such as interval '90 days'"
        ));
    }
}

/// Warns about `day < 20260101`, and about `at > 2030-01-01` without quotes.
pub(super) fn check_compared_number(coercer: &Coercer<'_>, time: &Expr, number: &Expr) {
    match coercer.arrow_type(time) {
        Some(DataType::Date32) => coercer.context.warn_of_mistake(
            "a number that is compared with a date counts days since 1970; write the date in quotes".to_owned(),
        ),
        Some(DataType::Timestamp(unit, _)) => check_compared_ticks(coercer, number, coercer.tick_unit(time, unit)),
        _ => {}
    }
}

/// Warns about `count(*) FILTER (WHERE errors)`.
pub(super) fn check_filter(coercer: &Coercer<'_>, condition: Option<&Expr>) {
    if condition.and_then(|condition| coercer.arrow_type(condition)).is_some_and(|given| given.is_numeric()) {
        let message = "a number in FILTER counts as true unless it is 0; write a comparison";
        coercer.context.warn_of_mistake(message.to_owned());
    }
}

/// Warns about each `label::timestamptz` in an expression that has yet to be coerced, if the database has nanoseconds.
/// The result of that cast has microseconds, because any row's text may be a time after 2262.
pub(super) fn check_text_casts(coercer: &Coercer<'_>, expr: &Expr) {
    if coercer.context.precision() != Precision::Nano {
        return;
    }
    let is_computed_text = |text: &Expr| {
        !matches!(text, Expr::Literal(..) | Expr::Placeholder(_))
            && coercer.arrow_type(text).is_some_and(|given| given.is_string())
    };
    let _ = expr.apply(|part| {
        match part {
            // A precision asks for the rounding.
            Expr::ScalarFunction(call) if call.name() == "pg_precision" => return Ok(TreeNodeRecursion::Jump),
            Expr::Cast(cast)
                if matches!(cast.field.data_type(), DataType::Timestamp(..)) && is_computed_text(&cast.expr) =>
            {
                let message = "a cast of computed text rounds a time to microseconds; \
                               cast each literal to keep its nanoseconds, or write timestamptz(6)";
                coercer.context.warn_of_mistake(message.to_owned());
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    });
}

fn check_compared_ticks(coercer: &Coercer<'_>, number: &Expr, unit: TimeUnit) {
    let precision = find_precision(unit_nanos(unit));
    if coercer.context.warnings.is_some()
        && !coercer.context.expects_ticks
        && let Some(ticks) = evaluate_integer(coercer, number)
        && ticks != 0
        && is_in_1970(ticks, precision)
    {
        let unit = precision.name();
        coercer.context.warn_of_mistake(format!(
            "{ticks} is compared as a time in 1970, because a number counts {unit}; \
             write the time in quotes, or convert seconds with to_timestamp()"
        ));
    }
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
