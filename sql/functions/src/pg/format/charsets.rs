//! `convert_to` and `convert_from`, which convert between text and its bytes, and `pg_column_size`.

use std::sync::Arc;

use arrow::array::{Array, AsArray, BinaryArray, Int32Array, StringArray};
use arrow::compute::cast;
use arrow::compute::kernels::length::length;
use arrow::datatypes::{DataType, FieldRef, Int32Type};
use datafusion::logical_expr::ScalarUDF;
use model::{Result, error, fail};
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::{ValueSettings, column_text};

use crate::pg::batch_function::{BatchFunction, is_text, map_parsed, result_field};

/// The bytes in which PostgreSQL stores the length of a value.
const LENGTH_BYTES: i32 = 4;

pub(super) fn functions() -> [ScalarUDF; 3] {
    [convert_to(), convert_from(), column_size()]
}

fn convert_to() -> ScalarUDF {
    BatchFunction::udf(
        "convert_to",
        |fields| result_field("convert_to", fields, fields.len() == 2 && fields.iter().all(is_text), PgType::BYTEA),
        |_, args, _, _| {
            let texts = cast(&args[0], &DataType::Utf8)?;
            let encode = |charset: &Charset, text| charset.encode(text).map(Some).map_err(to_datafusion);
            Ok(Arc::new(BinaryArray::from_iter(map_parsed(
                &args[1],
                Charset::parse,
                texts.as_string::<i32>(),
                encode,
            )?)))
        },
    )
}

fn convert_from() -> ScalarUDF {
    fn accepts(fields: &[FieldRef]) -> bool {
        matches!(fields, [data, name] if is_text(name) && (is_text(data) || PgType::from_field(data) == PgType::BYTEA))
    }
    BatchFunction::udf(
        "convert_from",
        |fields| result_field("convert_from", fields, accepts(fields), PgType::TEXT),
        |_, args, _, _| {
            let data = cast(&args[0], &DataType::Binary)?;
            let decode = |charset: &Charset, bytes| charset.decode(bytes).map(Some).map_err(to_datafusion);
            Ok(Arc::new(StringArray::from(map_parsed(&args[1], Charset::parse, data.as_binary::<i32>(), decode)?)))
        },
    )
}

/// Returns the function that gives the size of a value before compression. Its text stands in for a value that has
/// neither a fixed size nor bytes of its own.
fn column_size() -> ScalarUDF {
    BatchFunction::udf(
        "pg_column_size",
        |fields| result_field("pg_column_size", fields, fields.len() == 1, PgType::INT4),
        |call, args, _, _| {
            let pg_type = PgType::from_field(&call.fields[0]);
            let values = &args[0];
            if pg_type.len > 0 {
                let sizes = (0..values.len()).map(|row| values.is_valid(row).then_some(i32::from(pg_type.len)));
                return Ok(Arc::new(sizes.collect::<Int32Array>()));
            }
            let lengths = match values.data_type() {
                DataType::Binary => length(values)?,
                _ => {
                    length(&column_text(values, pg_type, &Arc::new(ValueSettings::default())).map_err(to_datafusion)?)?
                }
            };
            Ok(Arc::new(lengths.as_primitive::<Int32Type>().unary::<_, Int32Type>(|bytes| bytes + LENGTH_BYTES)))
        },
    )
}

#[derive(Clone, Copy)]
enum Charset {
    Utf8,
    Latin1,
}

impl Charset {
    fn parse(name: &str) -> Result<Self> {
        match name.to_ascii_uppercase().replace(['-', '_'], "").as_str() {
            "UTF8" | "UNICODE" | "SQLASCII" => Ok(Self::Utf8),
            "LATIN1" | "ISO88591" => Ok(Self::Latin1),
            _ => fail!(FeatureNotSupported, "encoding \"{name}\" is not supported: use UTF8 or LATIN1"),
        }
    }

    fn encode(self, text: &str) -> Result<Vec<u8>> {
        let to_byte = |letter: char| {
            u8::try_from(letter)
                .map_err(|_| error!(UntranslatableCharacter, "character \"{letter}\" has no equivalent in LATIN1"))
        };
        match self {
            Self::Utf8 => Ok(text.into()),
            Self::Latin1 => text.chars().map(to_byte).collect(),
        }
    }

    fn decode(self, bytes: &[u8]) -> Result<String> {
        let text = match self {
            Self::Utf8 => String::from_utf8(bytes.to_vec()).ok(),
            Self::Latin1 => Some(bytes.iter().copied().map(char::from).collect()),
        };
        let invalid = || error!(CharacterNotInRepertoire, "invalid byte sequence for the encoding");
        text.filter(|text| !text.contains('\0')).ok_or_else(invalid)
    }
}
