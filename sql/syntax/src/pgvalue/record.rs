//! Encodes records in text format (`(1,"a b",)`) and binary format.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use bytes::{BufMut, BytesMut};
use model::Result;

use super::encode::{CellWriter, ColumnEncoder, ColumnFormat, column_encoder};
use crate::pgtype::PgType;

/// Returns the writer for the values of a struct array.
pub(super) fn record_writer(array: &ArrayRef, target: &ColumnFormat) -> Result<CellWriter> {
    let binary = target.binary && target.pg_type == PgType::RECORD;
    let field_encoder = |(values, field): (&ArrayRef, &Arc<_>)| {
        let pg_type = PgType::from_field(field);
        let inner = ColumnFormat { pg_type, binary, settings: Arc::clone(&target.settings) };
        Ok((pg_type.oid, column_encoder(values, &inner)?))
    };
    let array = array.as_struct();
    let fields: Vec<(u32, ColumnEncoder)> =
        array.columns().iter().zip(array.fields()).map(field_encoder).collect::<Result<_>>()?;
    if binary {
        return Ok(Box::new(move |row, out| {
            out.put_i32(fields.len() as i32);
            fields.iter().try_for_each(|(oid, values)| {
                out.put_u32(*oid);
                values.put_sized(row, out)
            })
        }));
    }
    Ok(Box::new(move |row, out| {
        let mut text = BytesMut::new();
        for (at, (_, values)) in fields.iter().enumerate() {
            out.put_u8(if at == 0 { b'(' } else { b',' });
            if values.is_null(row) {
                continue;
            }
            text.clear();
            values.put(row, &mut text)?;
            put_field(out, &text);
        }
        out.put_u8(b')');
        Ok(())
    }))
}

/// Appends the text of a record field, quoting it if necessary.
fn put_field(out: &mut BytesMut, text: &[u8]) {
    let special = |byte: &u8| matches!(byte, b'"' | b'\\' | b'(' | b')' | b',' | b' ' | 9..=13);
    if !text.is_empty() && !text.iter().any(special) {
        return out.put_slice(text);
    }
    out.put_u8(b'"');
    for &byte in text {
        if matches!(byte, b'"' | b'\\') {
            out.put_u8(byte);
        }
        out.put_u8(byte);
    }
    out.put_u8(b'"');
}
