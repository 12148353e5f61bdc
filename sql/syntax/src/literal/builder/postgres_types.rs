//! Converts literals to PostgreSQL's timestamps, `time`, `interval`, `uuid`, wide numerics and arrays, which only plain
//! tables have.

use datafusion_common::ScalarValue;
use model::types::interval;
use model::{DataType, Result, Value, error, fail};

use super::ColumnBuilder;
use crate::literal::time::{TimestampConverter, round_nanos};
use crate::literal::{Literal, LiteralContext, array, value_excerpt, wide_numeric};
use crate::pgtype::PgType;
use crate::pgvalue::{IntervalQualifier, ValueSettings, decode};

/// Returns whether this module converts the literals of `data_type`.
pub(super) const fn includes(data_type: DataType) -> bool {
    matches!(
        data_type,
        DataType::Uuid
            | DataType::Inet
            | DataType::Time(_)
            | DataType::Interval(..)
            | DataType::TimestampTz(_)
            | DataType::LocalTimestamp(_)
            | DataType::Array(_)
            | DataType::WideNumeric
    )
}

impl ColumnBuilder {
    /// Stores a literal that is not NULL.
    pub(super) fn append_postgres_type(&mut self, literal: Literal<'_>, context: &LiteralContext) -> Result<()> {
        let converter = TimestampConverter { data_type: self.data_type, precision: self.precision, context };
        let number = match (self.data_type, literal) {
            (data_type, _) if data_type.is_timestamp() => self.read_timestamp(literal, converter)?.into(),
            (DataType::Array(element), Literal::Text(text)) => {
                return self.push_bytes(&array::parse(text, Self::new(element.data_type(), self.precision), context)?);
            }
            (DataType::Array(element), Literal::Binary(bytes)) => {
                return self.push_bytes(&array::decode(
                    bytes,
                    Self::new(element.data_type(), self.precision),
                    context,
                )?);
            }
            (DataType::Interval(..), Literal::Text(text)) => {
                interval::pack(self.qualifier().parse(text, context.interval_style)?)
            }
            (DataType::WideNumeric, Literal::Value(value)) if let Some(text) = format_number(value) => {
                return self.append_decoded(text.as_bytes(), false);
            }
            (_, Literal::Text(text)) | (DataType::WideNumeric, Literal::Number(text)) => {
                return self.append_decoded(text.as_bytes(), false);
            }
            (_, Literal::Binary(bytes)) => return self.append_decoded(bytes, true),
            _ => return Err(self.type_mismatch(literal_type_name(literal))),
        };
        self.push_integer(number);
        Ok(())
    }

    /// Stores a value in the text or binary format of a parameter.
    fn append_decoded(&mut self, bytes: &[u8], is_binary: bool) -> Result<()> {
        let pg_type = PgType::from_column_type(self.data_type).0;
        match (decode(pg_type, is_binary, bytes, &ValueSettings::default())?, self.data_type) {
            (ScalarValue::Utf8(Some(text)), _) => self.push_bytes(text.as_bytes())?,
            (ScalarValue::Time64Microsecond(Some(micros)), DataType::Time(digits)) => {
                self.push_integer(round_nanos(i128::from(micros) * 1000, digits.unwrap_or(6)) / 1000);
            }
            (ScalarValue::IntervalMonthDayNano(Some(value)), _) => {
                self.push_integer(interval::pack(self.qualifier().apply(value)?))
            }
            (value, DataType::WideNumeric) => self.push_bytes(&wide_numeric::encode(&value)?)?,
            (value, data_type) => fail!(InternalError, "cannot store {value:?} in a column of type {data_type}"),
        }
        Ok(())
    }

    fn read_timestamp(&self, literal: Literal<'_>, converter: TimestampConverter<'_>) -> Result<i64> {
        let overflow =
            |digits: &str| error!(DatetimeFieldOverflow, "timestamp out of range: \"{}\"", value_excerpt(digits));
        let number = match literal {
            Literal::Text(text) => return converter.parse(text),
            Literal::Binary(bytes) => return converter.decode(bytes),
            Literal::Ticks(ticks) => return converter.convert_ticks(ticks, self.data_type.precision(self.precision)),
            Literal::Number(digits) if is_whole(digits) => digits.parse().map_err(|_| overflow(digits))?,
            Literal::Value(Value::Int(ticks)) => *ticks,
            Literal::Value(Value::UInt(ticks)) => i64::try_from(*ticks).map_err(|_| overflow(&ticks.to_string()))?,
            _ => return Err(self.type_mismatch(literal_type_name(literal))),
        };
        converter.convert_ticks(number, self.precision.number_unit())
    }

    /// Returns the qualifier of an interval column, which keeps microseconds at most.
    fn qualifier(&self) -> IntervalQualifier {
        let DataType::Interval(fields, digits) = self.data_type else { return IntervalQualifier::NONE };
        IntervalQualifier::new(fields.name().unwrap_or("SECOND"), Some(digits.unwrap_or(6).into()))
            .unwrap_or(IntervalQualifier::NONE)
    }
}

fn format_number(value: &Value) -> Option<String> {
    match value {
        Value::Int(number) => Some(number.to_string()),
        Value::UInt(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        _ => None,
    }
}

fn is_whole(digits: &str) -> bool {
    !digits.contains(['.', 'e', 'E'])
}

fn literal_type_name(literal: Literal<'_>) -> &'static str {
    match literal {
        Literal::Number(digits) if is_whole(digits) => "integer",
        Literal::Value(Value::Int(_) | Value::UInt(_)) => "integer",
        Literal::Number(_) | Literal::Value(Value::Decimal(_)) => "numeric",
        Literal::Value(Value::Float(_)) => "double precision",
        Literal::Bool(_) | Literal::Value(Value::Bool(_)) => "boolean",
        Literal::Value(Value::Bytes(_)) => "bytea",
        Literal::Ticks(_) => "timestamp with time zone",
        _ => "text",
    }
}
