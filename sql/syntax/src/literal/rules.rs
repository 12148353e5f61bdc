//! The additional literal formats that TDengine accepts in VALUES and TAGS, beyond those of PostgreSQL.

use model::{DataType, Precision, Result, SqlState, Value, timestamp_types};

use super::{ColumnBuilder, Literal, LiteralContext};
use crate::scalar::InputRules;

/// The rules for reading literals in VALUES and TAGS. They are PostgreSQL's by default. Each flag turns on some of
/// TDengine's rules.
#[derive(Clone, Copy, Debug, Default)]
pub struct LiteralRules {
    /// Set by `functions = 'tdengine'`. A literal that PostgreSQL would reject is read as TDengine reads it.
    pub is_lenient: bool,
    /// Set by `results = 'tdengine'`. A number stored in a text column keeps its original spelling, and `'null'` in a
    /// JSON column is NULL.
    pub tdengine_results: bool,
}

impl LiteralRules {
    /// Converts one literal to a value of `data_type`.
    ///
    /// # Errors
    ///
    /// The same as for [`ColumnBuilder::append`].
    pub fn read_value(
        self,
        literal: Literal<'_>,
        data_type: DataType,
        precision: Precision,
        reading: &LiteralContext,
    ) -> Result<Value> {
        let mut builder = ColumnBuilder::new(data_type, precision);
        self.append(&mut builder, literal, reading)?;
        Ok(builder.value(0))
    }

    /// Returns whether `literal` is a string that means NULL in this type.
    pub(crate) fn is_null_text(self, literal: Literal<'_>, data_type: DataType) -> bool {
        let (true, Literal::Text(text)) = (self.is_lenient, literal) else { return false };
        match (data_type, text.trim_ascii()) {
            (DataType::Json, "") => true,
            (DataType::Json, "null") => self.tdengine_results,
            (DataType::Varbinary(_), _) => false,
            (DataType::Geometry(_), _) if !self.tdengine_results => false,
            (_, text) => !is_string(data_type) && text.eq_ignore_ascii_case("null"),
        }
    }

    /// Appends a literal to a column, applying these rules.
    #[inline]
    pub(crate) fn append(
        self,
        builder: &mut ColumnBuilder,
        literal: Literal<'_>,
        reading: &LiteralContext,
    ) -> Result<()> {
        let data_type = builder.data_type();
        let appended = match literal {
            Literal::Number(written) if self.tdengine_results && is_string(data_type) => {
                builder.append(Literal::Text(written), reading)
            }
            Literal::Number(written) => {
                builder.append(Literal::Number(radix_to_decimal(written).as_deref().unwrap_or(written)), reading)
            }
            _ if self.is_null_text(literal, data_type) => builder.append(Literal::Null, reading),
            _ => builder.append(literal, reading),
        };
        match (appended, literal) {
            (Err(error), Literal::Text(text) | Literal::Number(text)) if self.is_lenient => {
                match append_leniently(builder, text, reading) {
                    Some(Ok(())) => Ok(()),
                    Some(Err(range)) if range.state() == SqlState::NumericValueOutOfRange => Err(range),
                    _ => Err(error),
                }
            }
            (appended, _) => appended,
        }
    }
}

/// Appends a number or string that PostgreSQL's rules rejected. Returns `None` if TDengine cannot read it either.
#[cold]
fn append_leniently(builder: &mut ColumnBuilder, text: &str, reading: &LiteralContext) -> Option<Result<()>> {
    let trimmed = text.trim_ascii();
    let converted = radix_to_decimal(trimmed);
    let digits = converted.as_deref().unwrap_or(trimmed);
    let literal = match builder.data_type() {
        data_type if is_string(data_type) => Literal::Text(text),
        DataType::Bool => Literal::Bool(
            InputRules::COLUMN.parse_float::<f64>(digits, "boolean").ok().filter(|value| value.is_finite())? != 0.0,
        ),
        // Other quoted digits were rejected because they look like a date or a timestamp in another unit.
        timestamp_types!() if converted.is_some() || digits.starts_with('+') => Literal::Number(digits),
        timestamp_types!() if trimmed.eq_ignore_ascii_case("now()") => Literal::Text("now"),
        timestamp_types!() if trimmed.eq_ignore_ascii_case("today()") => Literal::Text("today"),
        timestamp_types!() => return None,
        _ => Literal::Number(digits),
    };
    Some(builder.append(literal, reading))
}

/// Returns whether a type accepts arbitrary text.
pub(crate) fn is_string(data_type: DataType) -> bool {
    data_type.is_text() && !matches!(data_type, DataType::Json | DataType::Jsonb | DataType::Uuid | DataType::Inet)
}

/// Converts a hexadecimal or binary integer, such as `-0x1f` or `0b101`, to decimal digits. Returns None for any other
/// text.
#[must_use]
pub fn radix_to_decimal(text: &str) -> Option<String> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let radix = crate::parser::scan::radix_prefix(unsigned.as_bytes())?;
    let value = u128::from_str_radix(&unsigned[2..], radix).ok()?;
    Some(format!("{}{value}", if text.starts_with('-') { "-" } else { "" }))
}
