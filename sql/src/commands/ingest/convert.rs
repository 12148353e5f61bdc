//! Converts fields and tags to the types of existing columns, unless that would change their values.

use model::schema::Column;
use model::{DataType, Error, Precision, Result, Value, error};

use syntax::literal::{ColumnBuilder, Literal, LiteralContext};
use syntax::points::Field;

/// Converts values for the columns of one database.
pub(super) struct Converter {
    pub(super) precision: Precision,
    pub(super) context: LiteralContext,
}

impl Converter {
    /// Returns the value of a field in the type of `column`.
    pub(super) fn convert_field(&self, field: &Field<'_>, column: &Column) -> Result<Value> {
        let name = &column.name;
        let column_type = column.data_type;
        let is_numeric =
            column_type.is_integer() || column_type.is_float() || matches!(column_type, DataType::Decimal(..));
        let digits = match &field.value {
            Value::Null => return Ok(Value::Null),
            Value::Text(text) if !is_numeric && column_type != DataType::Bool => {
                return self.convert_text(text, column);
            }
            Value::Int(_) if column_type == DataType::Timestamp => {
                return self.convert(Literal::Value(&field.value), column);
            }
            Value::Int(value)
                if column_type == DataType::Double && value.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS =>
            {
                return Ok(Value::Float(*value as f64));
            }
            Value::Float(value) if column_type.is_float() && (value.is_nan() || f64::from(*value as f32) == *value) => {
                return Ok(Value::Float(*value));
            }
            Value::Int(value) if is_numeric => value.to_string(),
            Value::UInt(value) if is_numeric => value.to_string(),
            Value::Float(value) if is_numeric => value.to_string(),
            _ => {
                let given = field.data_type;
                return Err(error!(
                    DatatypeMismatch,
                    "field type conflict: column \"{name}\" is {column_type}, not {given}"
                ));
            }
        };
        let converted = self.convert(Literal::Number(&digits), column)?;
        let decimals = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len());
        let is_exact = match (&converted, column_type) {
            (Value::Float(value), DataType::Double) => format!("{value:.0}") == digits,
            (Value::Float(value), _) => (*value as f32).to_string() == digits || format!("{value:.0}") == digits,
            (_, DataType::Decimal(_, scale)) => decimals <= usize::from(scale.unsigned_abs()),
            // The parser may already have rounded a float of this size.
            _ => decimals == 0 && !matches!(field.value, Value::Float(value) if value.abs() >= 2_f64.powi(53)),
        };
        is_exact.then_some(converted).ok_or_else(|| {
            error!(
                DatatypeMismatch,
                "field type conflict: column \"{name}\" is {column_type}, which cannot hold {digits}"
            )
        })
    }

    /// Returns the value that `text` stands for in a column or tag.
    pub(super) fn convert_text(&self, text: &str, column: &Column) -> Result<Value> {
        match column.data_type {
            DataType::Text => Ok(Value::Text(text.to_owned())),
            _ => self.convert(Literal::Text(text), column),
        }
    }

    fn convert(&self, literal: Literal<'_>, column: &Column) -> Result<Value> {
        let mut builder = ColumnBuilder::new(column.data_type, self.precision);
        match builder.append(literal, &self.context) {
            Ok(()) => Ok(builder.value(0)),
            Err(error) => Err(Error::new(error.state(), format!("column \"{}\": {error}", column.name))),
        }
    }
}
