//! Converts between SQL and positions. A *position* is a value of a time column: an integer, or microseconds since
//! 1970, for which a local time counts as UTC.

use datafusion::common::ScalarValue;
use model::quote::quote_standard_literal;
use model::schema::Column;
use model::{DataType, Result};
use sql_context::error::from_datafusion;
use sqlparser::ast::Expr;
use syntax::parser::parse_expression;
use syntax::pgvalue::{instant_nanos, scalar_text};

use crate::commands::streams::evaluate;
use crate::statement::StatementContext;

/// The earliest finite timestamp, in November of 4714 BC.
const EARLIEST_TIME_US: i64 = -210_866_803_200_000_000;

/// Returns the SQL type in which the values of a time column are compared with bounds.
pub(super) fn bound_type(time: &Column) -> &'static str {
    match time.data_type {
        DataType::LocalTimestamp(_) | DataType::Date => "timestamp",
        integer if integer.is_integer() => "bigint",
        _ => "timestamptz",
    }
}

pub(super) fn cast_to_bound_type(time: &Column, value: Expr) -> Result<Expr> {
    let mut cast = parse_expression(&format!("NULL::{}", bound_type(time)))?;
    if let Expr::Cast { expr, .. } = &mut cast {
        **expr = value;
    }
    Ok(cast)
}

/// Returns a literal that means the same in every time zone.
pub(super) fn format_position(time: &Column, position: i64) -> Result<String> {
    let type_name = bound_type(time);
    if type_name == "bigint" {
        return Ok(position.to_string());
    }
    // The border above a bucket at `-infinity` is earlier than any literal.
    let position = if position == i64::MIN { position } else { position.max(EARLIEST_TIME_US) };
    let value = match type_name {
        "timestamp" => ScalarValue::TimestampMicrosecond(Some(position), None),
        _ => ScalarValue::TimestampMicrosecond(Some(position), Some("UTC".into())),
    };
    let text = scalar_text(&value, &Default::default())?.unwrap_or_default();
    Ok(format!("{}::{type_name}", quote_standard_literal(&text)))
}

/// Converts a value of the [`bound_type`].
pub(super) fn to_position(value: ScalarValue) -> Result<Option<i64>> {
    if value.is_null() {
        return Ok(None);
    }
    match instant_nanos(&value) {
        Some(nanos) => Ok(Some(nanos.div_euclid(1000).clamp(i64::MIN.into(), i64::MAX.into()) as i64)),
        None => value.try_into().map(Some).map_err(from_datafusion),
    }
}

pub(super) async fn evaluate_position(context: &StatementContext, time: &Column, value: Expr) -> Result<Option<i64>> {
    to_position(evaluate(context, cast_to_bound_type(time, value)?).await?)
}
