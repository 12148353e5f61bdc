//! Converts each kind of literal to the numeric, text and time types that all tables have.

use model::{DataType, Result, Value, error};

use super::ColumnBuilder;
use crate::charset::reject_nul;
use crate::literal::{Literal, LiteralContext, number, pg_type_name, time, value_excerpt};
use crate::pgvalue::json::normalize;
use crate::pgvalue::parse_bytea;
use crate::scalar::{InputRules, invalid_syntax, out_of_range};

impl ColumnBuilder {
    /// Parses a string as the column's type and stores it.
    pub(super) fn append_text(&mut self, text: &str, reading: &LiteralContext) -> Result<()> {
        match self.data_type {
            DataType::Timestamp => {
                let parse = if self.is_key { time::parse_timestamp } else { time::parse_non_key_timestamp };
                let ticks = parse(text, self.precision, reading)?;
                self.push_integer(i128::from(ticks));
            }
            DataType::Date => {
                let days = time::parse_date(text, reading)?;
                self.push_integer(i128::from(days));
            }
            DataType::Bool => {
                let value = InputRules::COLUMN.parse_bool(text)?;
                self.push_integer(i128::from(value));
            }
            DataType::Float => self.push_float4(InputRules::COLUMN.parse_float(text, "real")?),
            DataType::Double => self.push_float(InputRules::COLUMN.parse_float(text, "double precision")?),
            DataType::Decimal(..) => self.append_decimal(text)?,
            DataType::Varbinary(_) | DataType::Geometry(_) => {
                let bytes = parse_bytea(text)?;
                self.push_bytes(&bytes)?;
            }
            DataType::Json => {
                if serde_json::from_str::<serde::de::IgnoredAny>(text).is_err() {
                    return Err(invalid_syntax(text, "json"));
                }
                self.push_bytes(text.as_bytes())?;
            }
            DataType::Jsonb => self.push_bytes(normalize(text)?.as_bytes())?,
            DataType::Varchar(_)
            | DataType::NChar(_)
            | DataType::Text
            | DataType::Char(_)
            | DataType::CharacterVarying(_) => self.push_bytes(reject_nul(text)?.as_bytes())?,
            // Only integer types remain.
            _ => {
                let (min, max) = self.bounds();
                let value = number::parse_integer(text, min, max, pg_type_name(self.data_type))?;
                self.push_integer(value);
            }
        }
        Ok(())
    }

    /// Checks a number for the key of a time series, or for a timestamp of a plain table.
    pub(super) fn check_epoch_number(&self, literal: Literal<'_>, reading: &LiteralContext) -> Result<()> {
        let ticks = match literal {
            _ if !self.data_type.is_timestamp() || self.data_type == DataType::Timestamp && !self.is_key => None,
            Literal::Number(text) | Literal::Text(text) => text.trim_ascii().parse().ok(),
            Literal::Value(Value::Int(ticks)) => Some(*ticks),
            _ => None,
        };
        ticks.map_or(Ok(()), |ticks| time::check_epoch_number(ticks, self.precision, reading))
    }

    /// Stores a number literal.
    pub(super) fn append_number(&mut self, digits: &str) -> Result<()> {
        let is_integer =
            digits.bytes().skip(usize::from(digits.starts_with(['-', '+']))).all(|byte| byte.is_ascii_digit());

        match self.data_type {
            DataType::Float => self.push_float4(InputRules::COLUMN.parse_float(digits, "real")?),
            DataType::Double => self.push_float(InputRules::COLUMN.parse_float(digits, "double precision")?),
            DataType::Decimal(..) => self.append_decimal(digits)?,
            // Any integer other than zero is true.
            DataType::Bool if is_integer => {
                self.push_integer(i128::from(digits.bytes().any(|b| matches!(b, b'1'..=b'9'))))
            }
            DataType::Timestamp if is_integer => {
                number::parse_integer(digits, i64::MIN.into(), i64::MAX.into(), "timestamp with time zone")
                    .and_then(|number| self.push_checked(number))
                    .map_err(|_| {
                        error!(DatetimeFieldOverflow, "timestamp out of range: \"{}\"", value_excerpt(digits))
                    })?;
            }
            DataType::Varchar(_)
            | DataType::NChar(_)
            | DataType::Text
            | DataType::Char(_)
            | DataType::CharacterVarying(_) => {
                let text = number::normalize_number(digits).ok_or_else(|| self.type_mismatch("numeric"))?;
                self.push_bytes(text.as_bytes())?;
            }
            DataType::Bool | DataType::Timestamp | DataType::Date | DataType::Json | DataType::Jsonb => {
                return Err(self.type_mismatch(if is_integer { "integer" } else { "numeric" }));
            }
            DataType::Varbinary(_) | DataType::Geometry(_) => return Err(self.type_mismatch("integer")),
            // Only integer types remain. A fraction is rounded.
            _ => {
                let (min, max) = self.bounds();
                let name = pg_type_name(self.data_type);
                let value = if is_integer {
                    number::parse_integer(digits, min, max, name)?
                } else {
                    let value = number::parse_decimal(digits, 0, name)?;
                    if value < min || value > max {
                        return Err(out_of_range(digits, name));
                    }
                    value
                };
                self.push_integer(value);
            }
        }
        Ok(())
    }

    /// Stores TRUE or FALSE.
    pub(super) fn append_bool(&mut self, value: bool) -> Result<()> {
        match self.data_type {
            DataType::Bool => self.push_integer(i128::from(value)),
            DataType::Varchar(_)
            | DataType::NChar(_)
            | DataType::Text
            | DataType::Char(_)
            | DataType::CharacterVarying(_) => {
                self.push_bytes(if value { b"true" } else { b"false" })?;
            }
            _ => return Err(self.type_mismatch("boolean")),
        }
        Ok(())
    }

    fn append_decimal(&mut self, text: &str) -> Result<()> {
        let DataType::Decimal(_, scale) = self.data_type else { return Err(self.type_mismatch("numeric")) };
        let value = number::parse_decimal(text, scale, "numeric")?;
        if self.data_type == DataType::NUMERIC && number::exceeds_scale(text, scale) {
            return Err(number::scale_overflow());
        }
        self.push_decimal(value)
    }

    /// Appends a value that already has the column's type. Its range is still checked.
    pub(super) fn append_value(&mut self, value: &Value) -> Result<()> {
        match (value, self.data_type) {
            (Value::Null, _) => {
                self.push_empty(true, false);
                return Ok(());
            }
            (Value::Bool(value), DataType::Bool) => self.push_integer(i128::from(*value)),
            (Value::Float(value), DataType::Float) => self.push_float4(*value as f32),
            (Value::Float(value), DataType::Double) => self.push_float(*value),
            (Value::Decimal(value), DataType::Decimal(..)) => self.push_decimal(*value)?,
            (Value::Decimal(value), _) if self.is_integer() => self.push_checked(*value)?,
            (Value::Int(value), _) if self.is_integer() => self.push_checked(i128::from(*value))?,
            (Value::UInt(value), _) if self.is_integer() => self.push_checked(i128::from(*value))?,
            (Value::Text(text), DataType::Jsonb) => self.push_bytes(normalize(text)?.as_bytes())?,
            (Value::Text(text), data_type) if data_type.is_text() => self.push_bytes(text.as_bytes())?,
            (Value::Bytes(bytes), DataType::Varbinary(_) | DataType::Geometry(_)) => self.push_bytes(bytes)?,
            (other, data_type) => {
                return Err(error!(DatatypeMismatch, "cannot store value {other:?} in a column of type {data_type}"));
            }
        }
        self.finish_row();
        Ok(())
    }

    fn push_checked(&mut self, number: i128) -> Result<()> {
        let (min, max) = self.bounds();
        let factor = if self.data_type == DataType::Timestamp { self.precision.ticks_per_number() } else { 1 };
        let value = number.saturating_mul(factor.into());
        if value < min || value > max {
            return Err(out_of_range(&number.to_string(), pg_type_name(self.data_type)));
        }
        self.push_integer(value);
        Ok(())
    }
}
