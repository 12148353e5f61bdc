//! The parameters of a statement: their types, and their conversion to the values of columns.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use model::{DataType, Result, Value, fail};
use sqlparser::ast::{self, Expr};

use syntax::insert::CellValue;
use syntax::insert::template::{self, BoundValue};
use syntax::literal::Literal;
use syntax::pgtype::PgType;
use syntax::pgvalue;
use syntax::pgvalue::inet::Inet;

/// A parameter value from a Bind message.
#[derive(Clone, Debug, PartialEq)]
pub struct Parameter {
    /// The raw bytes, or `None` for NULL.
    pub value: Option<bytes::Bytes>,
    /// Whether the value is in binary format rather than text.
    pub binary: bool,
}

/// Returns the types of parameters, with text for the unknown ones.
pub(crate) fn declared_or_text(given: &[Option<PgType>]) -> Vec<PgType> {
    given.iter().map(|known| known.unwrap_or(PgType::TEXT)).collect()
}

/// The bound parameters of a statement: the values from Bind and the types from Parse.
pub(crate) struct BoundParameters<'a> {
    pub(crate) values: &'a [Parameter],
    pub(crate) types: &'a [PgType],
}

impl<'a> BoundParameters<'a> {
    /// Returns the bound parameter with the zero-based index `at` as a value for `column`. Its bytes are borrowed
    /// unless they need a type conversion.
    pub(crate) fn value_for_column(
        &self,
        at: usize,
        column: &model::schema::Column,
        settings: &Arc<pgvalue::ValueSettings>,
    ) -> Result<BoundValue<'a>> {
        let parameter = self.values.get(at);
        match parameter.and_then(|parameter| Some((parameter.binary, parameter.value.as_ref()?))) {
            Some(_) if self.loses_padding(at, column) => self.cell(at + 1, column, settings).map(BoundValue::Cell),
            Some((false, bytes)) if !self.needs_conversion(at, column) => template::text_parameter(bytes),
            Some((true, bytes)) if self.types.get(at) == Some(&column_type(column.data_type)) => {
                Ok(BoundValue::Literal(Literal::Binary(bytes)))
            }
            None if parameter.is_some() => Ok(BoundValue::Literal(Literal::Null)),
            _ => self.cell(at + 1, column, settings).map(BoundValue::Cell),
        }
    }
}

impl BoundParameters<'_> {
    /// Those of a statement that has none.
    pub(crate) const NONE: Self = Self { values: &[], types: &[] };

    /// Returns the type and the decoded value of the parameter at index `at`.
    pub(crate) fn value(&self, at: usize, settings: &pgvalue::ValueSettings) -> Option<(PgType, Result<ScalarValue>)> {
        let parameter = self.values.get(at)?;
        let pg_type = *self.types.get(at)?;
        let value = match &parameter.value {
            Some(bytes) => pgvalue::decode(pg_type, parameter.binary, bytes, settings),
            None => ScalarValue::try_from(&pg_type.arrow()).map_err(model::Error::internal),
        };
        Some((pg_type, value))
    }

    /// Converts parameter `$n` into a value for `column`.
    pub(crate) fn cell(
        &self,
        n: usize,
        column: &model::schema::Column,
        settings: &Arc<pgvalue::ValueSettings>,
    ) -> Result<CellValue> {
        let Some(parameter) = n.checked_sub(1).and_then(|n| self.values.get(n)) else {
            fail!(UndefinedParameter, "there is no parameter ${n}");
        };
        let Some(bytes) = &parameter.value else { return Ok(CellValue::Null) };
        if self.loses_padding(n - 1, column) {
            let length = bytes.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1);
            return Ok(CellValue::Text(bytes[..length].to_vec()));
        }
        if !parameter.binary && !self.needs_conversion(n - 1, column) {
            return Ok(CellValue::Text(bytes.to_vec()));
        }

        let given = self.types.get(n - 1).copied().unwrap_or(PgType::TEXT);
        if given == column_type(column.data_type) {
            return Ok(CellValue::Binary(bytes.to_vec()));
        }
        // The declared type differs from the column's type, so decode the declared type and convert it.
        let value = pgvalue::decode(given, parameter.binary, bytes, settings)?;
        if given == PgType::INET
            && let Some(Some(address)) = value.try_as_str()
        {
            return Ok(CellValue::Text(format!("{:#}", Inet::parse(address)?).into_bytes()));
        }
        scalar_to_cell(&value, column, settings)
    }

    /// Returns whether the parameter with index `at` is a `char(n)` that `column` stores as text.
    fn loses_padding(&self, at: usize, column: &model::schema::Column) -> bool {
        self.types.get(at) == Some(&PgType::BPCHAR)
            && matches!(column_type(column.data_type), PgType::VARCHAR | PgType::TEXT)
    }

    /// Returns whether the text parameter with index `at` must be parsed as its declared type and then cast, rather
    /// than parsed as the column's type. For example, a numeric `2.5` is rounded for an INT column, and a boolean `t`
    /// becomes `true` in a VARCHAR.
    fn needs_conversion(&self, at: usize, column: &model::schema::Column) -> bool {
        let Some(given) = self.types.get(at).copied() else { return false };
        let to = column_type(column.data_type);
        let is_integer = matches!(to, PgType::INT2 | PgType::INT4 | PgType::INT8);
        let is_text = matches!(to, PgType::VARCHAR | PgType::TEXT);
        match given {
            PgType::BOOL => is_text,
            PgType::INET => column.data_type.is_plain_text(),
            PgType::TIMESTAMPTZ => matches!(to, PgType::TIMESTAMP | PgType::TIME),
            PgType::NUMERIC => is_integer,
            PgType::FLOAT4 | PgType::FLOAT8 => {
                given != to
                    && (is_integer || is_text || matches!(to, PgType::FLOAT4 | PgType::FLOAT8 | PgType::NUMERIC))
            }
            _ => false,
        }
    }
}

/// Returns the PostgreSQL type that clients see for a column type.
pub(crate) fn column_type(data_type: DataType) -> PgType {
    PgType::from_column_type(data_type).0
}

/// Converts a value computed by a query into a cell of `column`.
pub(crate) fn scalar_to_cell(
    value: &ScalarValue,
    column: &model::schema::Column,
    settings: &Arc<pgvalue::ValueSettings>,
) -> Result<CellValue> {
    if value.is_null() {
        return Ok(CellValue::Null);
    }
    if let Some(cell) = super::coerce::assignment_cast(value, column)? {
        return Ok(cell);
    }

    Ok(match value {
        ScalarValue::Boolean(Some(flag)) => CellValue::Value(Value::Bool(*flag)),
        ScalarValue::Int8(Some(n)) => CellValue::Value(Value::Int(i64::from(*n))),
        ScalarValue::Int16(Some(n)) => CellValue::Value(Value::Int(i64::from(*n))),
        ScalarValue::Int32(Some(n)) => CellValue::Value(Value::Int(i64::from(*n))),
        ScalarValue::Int64(Some(n)) => CellValue::Value(Value::Int(*n)),
        ScalarValue::UInt64(Some(n)) => CellValue::Value(Value::UInt(*n)),
        ScalarValue::Float64(Some(x)) if !column.data_type.is_plain_text() => CellValue::Value(Value::Float(*x)),
        ScalarValue::Utf8(Some(text)) | ScalarValue::Utf8View(Some(text)) | ScalarValue::LargeUtf8(Some(text)) => {
            CellValue::Text(text.clone().into_bytes())
        }
        ScalarValue::Binary(Some(bytes)) | ScalarValue::BinaryView(Some(bytes)) => {
            CellValue::Value(Value::Bytes(bytes.clone()))
        }
        // The binary format of a timestamp counts microseconds from PostgreSQL's epoch.
        ScalarValue::TimestampMicrosecond(Some(micros), Some(_))
            if (0..i64::MAX).contains(micros) && column.data_type == DataType::Timestamp =>
        {
            CellValue::Binary((micros - syntax::literal::EPOCH_SECONDS * 1_000_000).to_be_bytes().into())
        }
        ScalarValue::List(_) if matches!(column.data_type, DataType::Array(_)) => {
            let texts =
                super::coerce::assignment_text(&value.to_array().map_err(model::Error::internal)?, column, settings)?;
            CellValue::Text(texts.value(0).into())
        }
        other => match pgvalue::scalar_text(other, settings)? {
            Some(text) => CellValue::Text(text.into_bytes()),
            None => fail!(
                DatatypeMismatch,
                "column \"{}\" is of type {} but expression is of type {}",
                column.name,
                column.data_type,
                other.data_type()
            ),
        },
    })
}

/// Returns `n` if `expr` is the parameter `$n`.
pub(crate) fn parameter_number(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else { return None };
    let ast::Value::Placeholder(name) = &value.value else { return None };
    name.strip_prefix('$')?.parse().ok()
}
