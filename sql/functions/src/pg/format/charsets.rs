//! `convert_to` and `convert_from`, which convert between text and its bytes, and `pg_column_size`.

use std::sync::Arc;

use arrow::array::{Array, AsArray, BinaryArray, Int32Array, StringArray};
use arrow::compute::cast;
use arrow::compute::kernels::length::length;
use arrow::datatypes::{DataType, FieldRef, Int32Type};
use bytes::BytesMut;
use datafusion::logical_expr::ScalarUDF;
use model::{Result, error};
use sql_context::error::to_datafusion;
use syntax::charset::{Charset, check_utf8, reject_nul};
use syntax::pgtype::PgType;
use syntax::pgvalue::{ValueSettings, canonical_encoding, column_text};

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
            let encode = |charset: &Charset, text| encode_text(*charset, text).map(Some).map_err(to_datafusion);
            Ok(Arc::new(BinaryArray::from_iter(map_parsed(&args[1], parse_charset, texts.as_string::<i32>(), encode)?)))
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
            let decode = |charset: &Charset, bytes| decode_text(*charset, bytes).map(Some).map_err(to_datafusion);
            Ok(Arc::new(StringArray::from(map_parsed(&args[1], parse_charset, data.as_binary::<i32>(), decode)?)))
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

fn parse_charset(name: &str) -> Result<Charset> {
    let unsupported =
        || error!(FeatureNotSupported, "encoding \"{name}\" is not supported: use UTF8, LATIN1 or WIN1252");
    canonical_encoding(name).map(Charset::from_name).ok_or_else(unsupported)
}

fn encode_text(charset: Charset, text: &str) -> Result<BytesMut> {
    let mut bytes = BytesMut::from(text);
    charset.convert_text(&mut bytes, 0)?;
    Ok(bytes)
}

fn decode_text(charset: Charset, bytes: &[u8]) -> Result<String> {
    reject_nul(check_utf8(&charset.decode(bytes)?)?).map(str::to_owned)
}
