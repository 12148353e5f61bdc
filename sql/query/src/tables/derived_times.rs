//! Derives a range of times from a condition on a function of the timestamp, such as `ts::date = '2024-05-01'`.
//!
//! Local time is not monotonic, so the range has margins that cover any zone, and each row must still be checked.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};
use model::{Precision, TimeRange};
use syntax::pgvalue::calendar::Unit;
use syntax::pgvalue::{IntervalQualifier, IntervalStyle};

const DAY_S: f64 = 86_400.0;
const MEAN_YEAR_S: f64 = 365.2425 * DAY_S;

/// The earliest and the latest possible time, in seconds since 1970, or such bounds of a number.
type Span = (f64, f64);

/// Returns a range of the column `key` that covers all rows that can satisfy a comparison.
pub(super) fn find_range(filter: &Expr, key: &str, precision: Precision) -> Option<TimeRange> {
    let (expr, sample, span) = match filter {
        Expr::Between(Between { expr, negated: false, low, high }) => (expr, low, (to_number(low)?, to_number(high)?)),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let (expr, op, literal) =
                if left.as_literal().is_some() { (right, op.swap()?, left) } else { (left, *op, right) };
            let value = to_number(literal)?;
            (
                expr,
                literal,
                match op {
                    Operator::Eq => (value, value),
                    Operator::Gt | Operator::GtEq => (value, f64::INFINITY),
                    Operator::Lt | Operator::LtEq => (f64::NEG_INFINITY, value),
                    _ => return None,
                },
            )
        }
        _ => return None,
    };
    let trace = if sample.as_literal()?.data_type().is_numeric() { trace_number } else { trace_time };
    // The last second covers the rounding of these floats.
    let (min, max) = widen(trace(expr, key, span)?, 1.0, 1.0);
    let ticks = |seconds: f64| (seconds * 1e9 / precision.nanos_per_tick() as f64) as i64;
    Some(TimeRange { min: ticks(min), max: ticks(max) })
}

fn widen((min, max): Span, before: f64, after: f64) -> Span {
    (min - before, max + after)
}

fn to_number(expr: &Expr) -> Option<f64> {
    match expr.as_literal()? {
        ScalarValue::Date32(days) => Some(f64::from((*days)?) * DAY_S),
        ScalarValue::TimestampMillisecond(ticks, _) => Some((*ticks)? as f64 / 1e3),
        ScalarValue::TimestampMicrosecond(ticks, _) => Some((*ticks)? as f64 / 1e6),
        ScalarValue::TimestampNanosecond(ticks, _) => Some((*ticks)? as f64 / 1e9),
        number if number.data_type().is_numeric() => {
            f64::try_from(number.cast_to(&DataType::Float64).ok()?).ok().filter(|number| number.is_finite())
        }
        _ => None,
    }
}

/// Converts the span of a number to that of the key.
fn trace_number(expr: &Expr, key: &str, span: Span) -> Option<Span> {
    let call = match expr {
        Expr::Cast(cast)
            if matches!(
                cast.field.data_type(),
                DataType::Decimal128(_, 0..) | DataType::Decimal256(_, 0..) | DataType::Int64
            ) =>
        {
            return trace_number(&cast.expr, key, widen(span, 1.0, 1.0));
        }
        Expr::ScalarFunction(call) => call,
        _ => return None,
    };
    match (call.name(), &call.args[..]) {
        ("floor" | "int4" | "int8", [number]) => trace_number(number, key, widen(span, 1.0, 1.0)),
        ("float8", [number]) => trace_number(number, key, span),
        ("pg_extract" | "date_part", [field, time]) => match &*field.as_literal()?.try_as_str()??.to_lowercase() {
            "epoch" => trace_time(time, key, span),
            "year" if span.1 > 0.0 => {
                let start = |year: f64| (year - 1970.0) * MEAN_YEAR_S;
                trace_time(time, key, widen((start(span.0), start(span.1 + 1.0)), 3.0 * DAY_S, 3.0 * DAY_S))
            }
            _ => None,
        },
        _ => None,
    }
}

/// Converts the span of a date or timestamp to that of the key.
fn trace_time(expr: &Expr, key: &str, span: Span) -> Option<Span> {
    // Each case names its operand, and the seconds by which the span must be widened at its start and at its end.
    let (time, before, after) = match expr {
        Expr::Column(column) => return (column.name == key).then_some(span),
        // Stored times are in UTC.
        Expr::Cast(cast) if *cast.field.data_type() == DataType::Date32 && matches!(*cast.expr, Expr::Column(_)) => {
            (&*cast.expr, 0.0, DAY_S)
        }
        Expr::Cast(cast) if matches!(cast.field.data_type(), DataType::Date32 | DataType::Timestamp(..)) => {
            (&*cast.expr, DAY_S, 2.0 * DAY_S)
        }
        Expr::ScalarFunction(call) => match (call.name(), &call.args[..]) {
            ("date", [time]) => (time, 0.0, DAY_S),
            ("timestamp" | "timestamptz", [time]) => (time, 1.0, 1.0),
            // A date as the argument is shifted twice.
            ("timezone", [_, time @ Expr::Column(_)]) => (time, DAY_S, DAY_S),
            ("timezone", [_, time]) => (time, 2.0 * DAY_S, 2.0 * DAY_S),
            ("time_bucket" | "date_bin", [width, time, rest @ ..]) => {
                let width = match width.as_literal()? {
                    ScalarValue::IntervalMonthDayNano(width) => (*width)?,
                    // The meaning of a minus sign depends on the session's IntervalStyle.
                    text => IntervalQualifier::NONE
                        .parse(text.try_as_str()?.filter(|text| !text.contains('-'))?, IntervalStyle::Postgres)
                        .ok()?,
                };
                let days = 31.0 * f64::from(width.months).abs() + f64::from(width.days).abs();
                // A zone, or an offset in months, moves the borders.
                let margin = if rest.is_empty() || call.name() == "date_bin" { 0.0 } else { 4.0 * DAY_S };
                (time, margin, margin + days * DAY_S + (width.nanoseconds as f64).abs() / 1e9)
            }
            ("date_trunc", [unit, time, ..]) => {
                let days = match Unit::parse(unit.as_literal()?.try_as_str()??)? {
                    Unit::Nanos(_) => 0,
                    Unit::Days(days) => days,
                    Unit::Months(months) => 31 * months,
                };
                (time, 2.0 * DAY_S, (days + 2) as f64 * DAY_S)
            }
            _ => return None,
        },
        _ => return None,
    };

    trace_time(time, key, widen(span, before, after))
}
