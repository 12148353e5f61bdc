//! Rewrites date, time and interval literals that PostgreSQL accepts but Arrow does not, such as `'1 day 02:03:04'`,
//! `'2017-03-01 12:00'` and `'05 Dec 2000'`.
//!
//! Literals that Arrow parses as PostgreSQL does are left alone. The session's time zone is not known here, so a
//! literal that depends on it becomes a call that is folded during planning.

mod arguments;

use arrow::compute::kernels::cast_utils::string_to_datetime;
use arrow::datatypes::IntervalMonthDayNano;
use chrono::Utc;
use sqlparser::ast::{BinaryOperator, DataType, DateTimeField, Expr, Interval, TimezoneInfo, TypedString, Value};

pub(crate) use arguments::order_named_arguments;
use syntax::build::{as_string_literal, call, cast, null, number, text};
use syntax::pgvalue::{IntervalQualifier, IntervalStyle};

const INTERVAL_TYPE: DataType = DataType::Interval { fields: None, precision: None };

/// Rewrites a PostgreSQL interval literal, such as `INTERVAL '1 02:03' DAY TO MINUTE`, into a form that DataFusion can
/// evaluate. Returns `None` for forms that PostgreSQL lacks, such as `INTERVAL 2 WEEK`, which DataFusion handles
/// itself.
pub(super) fn rewrite_interval(interval: &Interval) -> Option<Expr> {
    as_string_literal(&interval.value)?;
    let (fields, digits) = match (&interval.leading_field, &interval.last_field) {
        (None | Some(DateTimeField::Second), None) => {
            (None, interval.fractional_seconds_precision.or(interval.leading_precision))
        }
        (first, None) => (Some(first.as_ref()?.to_string()), None),
        (first, Some(last)) => (Some(format!("{} TO {last}", first.as_ref()?)), interval.fractional_seconds_precision),
    };
    cast_to_interval(&interval.value, fields, digits)
}

/// Converts `value` to an interval. Returns a literal that DataFusion can parse if the value is already known, and a
/// function call otherwise.
fn cast_to_interval(value: &Expr, fields: Option<String>, digits: Option<u64>) -> Option<Expr> {
    let fields = fields.as_deref().unwrap_or("SECOND");
    let qualifier = IntervalQualifier::new(fields, digits)?;
    if let Some(length) = as_string_literal(value).and_then(|given| parse_interval_literal(given, qualifier)) {
        return Some(Expr::Interval(interval_literal(length)));
    }
    // The qualifier affects only how a literal is parsed. Other values are cast to interval first.
    let value = if as_string_literal(value).is_none() { cast(value.clone(), INTERVAL_TYPE) } else { value.clone() };
    let digits = digits.map_or_else(null, |digits| number(digits.min(6).cast_signed()));
    Some(call("pg_interval", vec![value, text(fields), digits]))
}

/// Returns the negated interval, or `None` if it is not a literal in one of PostgreSQL's formats.
pub(super) fn negate_interval(interval: &Interval) -> Option<Interval> {
    if interval.leading_field.is_some() {
        return None;
    }
    let length = parse_interval_literal(as_string_literal(&interval.value)?, IntervalQualifier::NONE)?;
    let months = length.months.checked_neg()?;
    let days = length.days.checked_neg()?;
    let turned = IntervalMonthDayNano::new(months, days, length.nanoseconds.checked_neg()?);
    Some(interval_literal(turned))
}

/// Parses an interval literal. Returns `None` if it is invalid, or if its meaning depends on the session's
/// IntervalStyle.
fn parse_interval_literal(given: &str, qualifier: IntervalQualifier) -> Option<IntervalMonthDayNano> {
    let read = |style| qualifier.parse(given, style).ok();
    read(IntervalStyle::Postgres).filter(|length| read(IntervalStyle::SqlStandard) == Some(*length))
}

fn interval_literal(length: IntervalMonthDayNano) -> Interval {
    // Without a leading minus, the text means the same in every IntervalStyle.
    let words = format!("0 years {} months {} days {} nanoseconds", length.months, length.days, length.nanoseconds);
    Interval {
        value: Box::new(text(&words)),
        leading_field: None,
        leading_precision: None,
        last_field: None,
        fractional_seconds_precision: None,
    }
}

/// Rewrites a literal such as `TIMESTAMP '2017-03-01 12:00'` so that it is parsed by PostgreSQL's rules instead of
/// Arrow's. Returns `None` if it needs no rewrite.
pub(super) fn rewrite_typed_literal(literal: &TypedString) -> Option<Expr> {
    match &literal.value.value {
        Value::SingleQuotedString(given) => rewrite_literal_cast(&text(given), &literal.data_type),
        _ => None,
    }
}

/// Rewrites the cast of a date, timestamp or interval literal, such as `'1 day 02:03:04'::interval`, so that it is
/// parsed by PostgreSQL's rules. Also rewrites any cast to a restricted interval type such as `interval day to minute`.
/// Returns `None` if the cast needs no rewrite.
pub(super) fn rewrite_literal_cast(inner: &Expr, data_type: &DataType) -> Option<Expr> {
    match data_type {
        DataType::Interval { fields, precision }
            if as_string_literal(inner).is_some() || *data_type != INTERVAL_TYPE =>
        {
            cast_to_interval(inner, fields.map(|fields| fields.to_string()), *precision)
        }
        _ => rewrite_datetime_literal(as_string_literal(inner)?, data_type),
    }
}

/// Returns an expression of type `data_type` for one of PostgreSQL's special time strings: `now`, `today`, `tomorrow`,
/// `yesterday` or `epoch`. Returns `None` for other strings.
fn rewrite_special_value(given: &str, data_type: &DataType) -> Option<Expr> {
    let now = || call("now", Vec::new());
    let day = |by: i64| {
        let today = cast(now(), DataType::Date);
        let day = if by == 0 {
            today
        } else {
            let op = if by < 0 { BinaryOperator::Minus } else { BinaryOperator::Plus };
            Expr::BinaryOp { left: Box::new(today), op, right: Box::new(number(by.abs())) }
        };
        cast(Expr::Nested(Box::new(day)), data_type.clone())
    };
    Some(match given.trim().to_ascii_lowercase().as_str() {
        "now" => cast(now(), data_type.clone()),
        "today" => day(0),
        "tomorrow" => day(1),
        "yesterday" => day(-1),
        "epoch" => cast(text("1970-01-01 00:00:00+00"), data_type.clone()),
        _ => return None,
    })
}

fn rewrite_datetime_literal(given: &str, data_type: &DataType) -> Option<Expr> {
    let function = match data_type {
        // A cast with a precision is rewritten first, into one that rounds.
        DataType::Timestamp(Some(_), _) => return None,
        DataType::Timestamp(_, TimezoneInfo::WithTimeZone | TimezoneInfo::Tz) => "pg_timestamptz",
        DataType::Timestamp(..) => "pg_timestamp",
        DataType::Date => "to_date",
        _ => return None,
    };
    if let Some(special) = rewrite_special_value(given, data_type) {
        return Some(special);
    }
    // Arrow truncates the seventh fractional digit of a second, while PostgreSQL rounds.
    let fine = given.split_once('.').is_some_and(|(_, rest)| rest.bytes().take_while(u8::is_ascii_digit).count() > 6);
    (fine || string_to_datetime(&Utc, given).is_err()).then(|| call(function, vec![text(given)]))
}
