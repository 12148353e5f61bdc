//! Determines the type of a literal from the column that it is compared with, in the cases where that needs no plan.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, TimeUnit};
use datafusion::common::ScalarValue;

use crate::plan::coerce::parse_instant;
use crate::tables::PlanContext;
use syntax::pgtype::PgType;
use syntax::pgvalue::{ValueSettings, decode, timestamp_scalar, unit_nanos};

/// The type in which a literal is interpreted.
#[derive(Clone, Debug, PartialEq)]
pub enum LiteralType {
    /// A value for a text column.
    Text,
    /// A value for a `uuid` column.
    Uuid,
    /// A value for a timestamp column, with the column's unit and time zone.
    Time(TimeUnit, Arc<str>),
    /// A value for a numeric column of this type.
    Number(DataType),
    /// The row count of LIMIT or OFFSET.
    Count,
    /// A number in any other place, with the type that its digits give it.
    Operand(PgType),
}

impl LiteralType {
    /// Returns the type of a literal that is compared with `column`. Returns `None` if only full planning can determine
    /// it.
    pub fn for_column(column: &Field, quoted: bool) -> Option<Self> {
        Some(match column.data_type() {
            // Planning checks the label of an enum.
            _ if column.metadata().contains_key(sql_functions::pg::casts::enums::PG_ENUM) => return None,
            data_type if !quoted && data_type.is_numeric() => Self::Number(data_type.clone()),
            data_type
                if data_type.is_signed_integer()
                    && matches!(PgType::from_field(column), PgType::INT2 | PgType::INT4 | PgType::INT8) =>
            {
                Self::Number(data_type.clone())
            }
            DataType::Utf8 if quoted && matches!(PgType::from_field(column), PgType::VARCHAR | PgType::TEXT) => {
                Self::Text
            }
            DataType::Utf8 if quoted && PgType::from_field(column) == PgType::UUID => Self::Uuid,
            DataType::Timestamp(unit, Some(zone)) if quoted => Self::Time(*unit, Arc::clone(zone)),
            _ => return None,
        })
    }

    /// Returns the type of a number that stands by itself, unless it is long or has an exponent.
    pub fn for_operand(number: &str) -> Option<Self> {
        let digits = number.strip_prefix('-').filter(|digits| digits.parse::<i32>().is_ok()).unwrap_or(number);
        let is_plain = digits.len() <= 18 && digits.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        is_plain.then(|| {
            Self::Operand(match digits.parse::<i32>() {
                Ok(_) => PgType::INT4,
                Err(_) if digits.contains('.') => PgType::NUMERIC,
                Err(_) => PgType::INT8,
            })
        })
    }

    /// Parses the text of a literal, given without its quotes. Returns `None` if the type cannot represent the value
    /// exactly, because the comparison would then need a different plan.
    pub fn parse(&self, text: &str, context: &PlanContext) -> Option<ScalarValue> {
        match self {
            Self::Text => Some(ScalarValue::from(text)),
            Self::Uuid => decode(PgType::UUID, false, text.as_bytes(), &ValueSettings::default()).ok(),
            Self::Time(unit, zone) => parse_timestamp(text, *unit, zone, context),
            Self::Number(data_type) => parse_number(text, data_type),
            Self::Operand(pg_type) => decode(*pg_type, false, text.as_bytes(), &ValueSettings::default())
                .ok()
                .filter(|_| Self::for_operand(text).as_ref() == Some(self)),
            Self::Count => text.parse::<u32>().ok().map(|rows| ScalarValue::from(i64::from(rows))),
        }
    }
}

/// Parses a timestamp literal. Returns `None` if it is invalid or cannot be represented exactly in `unit`.
fn parse_timestamp(text: &str, unit: TimeUnit, zone: &Arc<str>, context: &PlanContext) -> Option<ScalarValue> {
    let nanos = parse_instant(text, context).ok()?;
    let tick = i128::from(unit_nanos(unit));
    let ticks = i64::try_from(nanos.div_euclid(tick)).ok()?;
    (nanos.rem_euclid(tick) == 0).then(|| timestamp_scalar(unit, ticks, Arc::clone(zone)))
}

/// The maximum length of a number literal whose digits a double represents exactly.
const DOUBLE_CHARACTERS: usize = 15;

/// Parses a number literal as a value of `data_type`.
fn parse_number(text: &str, data_type: &DataType) -> Option<ScalarValue> {
    Some(match data_type {
        DataType::Int8 => ScalarValue::from(text.parse::<i8>().ok()?),
        DataType::Int16 => ScalarValue::from(text.parse::<i16>().ok()?),
        DataType::Int32 => ScalarValue::from(text.parse::<i32>().ok()?),
        DataType::Int64 => ScalarValue::from(text.parse::<i64>().ok()?),
        DataType::UInt8 => ScalarValue::from(text.parse::<u8>().ok()?),
        DataType::UInt16 => ScalarValue::from(text.parse::<u16>().ok()?),
        DataType::UInt32 => ScalarValue::from(text.parse::<u32>().ok()?),
        DataType::UInt64 => ScalarValue::from(text.parse::<u64>().ok()?),
        DataType::Float64 if text.len() <= DOUBLE_CHARACTERS => {
            let value = text.parse::<f64>().ok()?;
            // A literal cannot be negative zero.
            ScalarValue::from(if value == 0.0 { 0.0 } else { value })
        }
        _ => return None,
    })
}
