//! `encode` and `decode`, which convert between bytes and hex, base64 or escaped text, and `octet_length`.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, StringArray};
use arrow::compute::cast;
use arrow::compute::kernels::length::length;
use arrow::datatypes::{DataType, FieldRef};
use base64::engine::general_purpose::{GeneralPurpose, PAD_INDIFFERENT};
use base64::prelude::{BASE64_STANDARD, Engine};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;

use crate::pg::batch_function::{BatchFunction, is_text, map_parsed, result_field};
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::parse_bytea;

/// The number of bytes encoded by one base64 line of 76 characters.
const BASE64_LINE_BYTES: usize = 57;

/// Returns the functions `octet_length`, `encode` and `decode`.
pub(super) fn functions() -> [ScalarUDF; 3] {
    fn accepts(fields: &[FieldRef]) -> bool {
        matches!(fields, [data, name] if is_text(name) && (is_text(data) || PgType::from_field(data) == PgType::BYTEA))
    }
    [
        octet_length(),
        BatchFunction::udf(
            "encode",
            |fields| result_field("encode", fields, accepts(fields), PgType::TEXT),
            |_, args, _, _| {
                Ok(Arc::new(StringArray::from(convert(args, |encoding, bytes| Ok(encoding.encode(bytes)))?)))
            },
        ),
        BatchFunction::udf(
            "decode",
            |fields| result_field("decode", fields, accepts(fields), PgType::BYTEA),
            |_, args, _, _| {
                let decoded = convert(args, |encoding, text| encoding.decode(&String::from_utf8_lossy(text)))?;
                Ok(Arc::new(BinaryArray::from_iter(decoded)))
            },
        ),
    ]
}

/// Returns the function that counts the bytes of a text or a bytea.
pub fn octet_length() -> ScalarUDF {
    BatchFunction::udf(
        "octet_length",
        |fields| {
            let accepted = matches!(fields, [data] if is_text(data) || PgType::from_field(data) == PgType::BYTEA);
            result_field("octet_length", fields, accepted, PgType::INT4)
        },
        |_, args, _, _| Ok(length(&cast(&args[0], &DataType::Binary)?)?),
    )
}

fn convert<T>(args: &[ArrayRef], apply: fn(Encoding, &[u8]) -> model::Result<T>) -> Result<Vec<Option<T>>> {
    let data = cast(&args[0], &DataType::Binary)?;
    map_parsed(&args[1], Encoding::parse, data.as_binary::<i32>(), |encoding, bytes| {
        apply(*encoding, bytes).map(Some).map_err(to_datafusion)
    })
}

/// A text format for binary data that `encode` and `decode` support.
#[derive(Clone, Copy)]
enum Encoding {
    Hex,
    Base64 { line_breaks: bool },
    Escape,
}

impl Encoding {
    fn parse(name: &str) -> model::Result<Self> {
        match name.to_ascii_lowercase().as_str() {
            "hex" => Ok(Self::Hex),
            "base64" => Ok(Self::Base64 { line_breaks: true }),
            "base64pad" => Ok(Self::Base64 { line_breaks: false }),
            "escape" => Ok(Self::Escape),
            _ => Err(error!(InvalidParameterValue, "unrecognized encoding: \"{name}\"")),
        }
    }

    fn encode(self, bytes: &[u8]) -> String {
        let digit = |value: u8| char::from(b'0' + value);
        let mut out = String::new();
        match self {
            Self::Hex => return hex::encode(bytes),
            Self::Base64 { line_breaks } => {
                for line in bytes.chunks(BASE64_LINE_BYTES) {
                    BASE64_STANDARD.encode_string(line, &mut out);
                    out.extend((line_breaks && line.len() == BASE64_LINE_BYTES).then_some('\n'));
                }
            }
            Self::Escape => bytes.iter().for_each(|&byte| match byte {
                0 | 128.. => out.extend(['\\', digit(byte >> 6), digit((byte >> 3) & 7), digit(byte & 7)]),
                b'\\' => out.push_str("\\\\"),
                _ => out.push(byte.into()),
            }),
        }
        out
    }

    fn decode(self, text: &str) -> model::Result<Vec<u8>> {
        match self {
            Self::Hex => parse_bytea(&format!("\\x{text}")),
            Self::Base64 { .. } => decode_base64(text),
            Self::Escape if text.starts_with("\\x") => {
                Err(error!(InvalidTextRepresentation, "invalid input syntax for type bytea"))
            }
            Self::Escape => parse_bytea(text),
        }
    }
}

/// Decodes base64. White space is ignored, and the final padding is optional.
pub fn decode_base64(text: &str) -> model::Result<Vec<u8>> {
    const LENIENT: GeneralPurpose =
        GeneralPurpose::new(&base64::alphabet::STANDARD, PAD_INDIFFERENT.with_decode_allow_trailing_bits(true));
    let symbols: String = text.split_ascii_whitespace().collect();
    LENIENT
        .decode(symbols)
        .map_err(|fault| error!(InvalidParameterValue, "invalid base64 sequence").with_detail(fault.to_string()))
}
