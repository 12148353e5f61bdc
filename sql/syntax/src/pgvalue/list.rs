//! Encodes arrays in text format (`{1,2,NULL,"a b"}`) and binary format. Also encodes the vector types of the system
//! catalogs (`1 2 3`).

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use bytes::{BufMut, BytesMut};
use model::{Result, error, fail};

use super::encode::{CellWriter, ColumnEncoder, ColumnFormat, column_encoder};
use crate::pgtype::PgType;

/// An encoder for one dimension of a list array: the element range of each row, and the encoder of the elements.
struct ListEncoder {
    ranges: Box<dyn Fn(usize) -> std::ops::Range<usize> + Send + Sync>,
    inner: ElementEncoder,
}

/// The encoder for the elements of a list.
enum ElementEncoder {
    /// Nested lists, with their NULL bitmap.
    Lists(Box<ListEncoder>, Option<arrow::buffer::NullBuffer>),
    /// Scalar values.
    Values(ColumnEncoder),
}

impl ListEncoder {
    fn new(array: &ArrayRef, element: &ColumnFormat) -> Result<Self> {
        let (ranges, values): (Box<dyn Fn(usize) -> std::ops::Range<usize> + Send + Sync>, ArrayRef) =
            match array.data_type() {
                DataType::List(_) => {
                    let list = array.as_list::<i32>();
                    let offsets = list.offsets().clone();
                    (Box::new(move |row| offsets[row] as usize..offsets[row + 1] as usize), Arc::clone(list.values()))
                }
                DataType::LargeList(_) => {
                    let list = array.as_list::<i64>();
                    let offsets = list.offsets().clone();
                    (Box::new(move |row| offsets[row] as usize..offsets[row + 1] as usize), Arc::clone(list.values()))
                }
                DataType::FixedSizeList(_, size) => {
                    let size = *size as usize;
                    let values = array.as_fixed_size_list().values();
                    (Box::new(move |row| row * size..(row + 1) * size), Arc::clone(values))
                }
                other => fail!(InternalError, "expected a list type, but found {other}"),
            };
        let nested =
            matches!(values.data_type(), DataType::List(_) | DataType::LargeList(_) | DataType::FixedSizeList(..));
        let inner = if nested {
            ElementEncoder::Lists(Box::new(Self::new(&values, element)?), values.logical_nulls())
        } else {
            ElementEncoder::Values(column_encoder(&values, element)?)
        };
        Ok(Self { ranges, inner })
    }

    /// Appends an array in text format, such as `{1,2,NULL,"a b"}`.
    fn put_text(&self, row: usize, out: &mut BytesMut, scratch: &mut BytesMut) -> Result<()> {
        out.put_u8(b'{');
        for (nth, at) in (self.ranges)(row).enumerate() {
            if nth > 0 {
                out.put_u8(b',');
            }
            match &self.inner {
                ElementEncoder::Lists(_, Some(nulls)) if nulls.is_null(at) => out.put_slice(b"NULL"),
                ElementEncoder::Lists(lists, _) => lists.put_text(at, out, scratch)?,
                ElementEncoder::Values(values) if values.is_null(at) => out.put_slice(b"NULL"),
                ElementEncoder::Values(values) => {
                    scratch.clear();
                    values.put(at, scratch)?;
                    put_element(out, scratch);
                }
            }
        }
        out.put_u8(b'}');
        Ok(())
    }

    /// Appends an `int2vector` or `oidvector` value in text format, such as `1 2 3`.
    fn put_vector(&self, row: usize, out: &mut BytesMut) -> Result<()> {
        let ElementEncoder::Values(values) = &self.inner else {
            fail!(InternalError, "a vector type cannot have more than one dimension")
        };
        for (nth, at) in (self.ranges)(row).enumerate() {
            if nth > 0 {
                out.put_u8(b' ');
            }
            values.put(at, out)?;
        }
        Ok(())
    }

    /// Appends the length of each dimension to `into`. Fails unless the array is rectangular, as PostgreSQL's arrays
    /// must be.
    fn dimensions(&self, rows: std::ops::Range<usize>, into: &mut Vec<i32>) -> Result<()> {
        let mut length = None;
        for row in rows.clone() {
            let this = (self.ranges)(row).len();
            if *length.get_or_insert(this) != this {
                fail!(
                    FeatureNotSupported,
                    "cannot send an array with sub-arrays of different lengths in binary format"
                );
            }
        }
        into.push(
            i32::try_from(length.unwrap_or(0))
                .map_err(|_| error!(NumericValueOutOfRange, "array is too long to send in binary format"))?,
        );
        if let (ElementEncoder::Lists(lists, _), Some(first)) = (&self.inner, rows.clone().next()) {
            let inner = (self.ranges)(first).start..(self.ranges)(rows.end - 1).end;
            lists.dimensions(inner, into)?;
        }
        Ok(())
    }

    fn put_elements(&self, row: usize, out: &mut BytesMut, any_null: &mut bool) -> Result<()> {
        for at in (self.ranges)(row) {
            match &self.inner {
                ElementEncoder::Lists(lists, _) => lists.put_elements(at, out, any_null)?,
                ElementEncoder::Values(values) => {
                    *any_null |= values.is_null(at);
                    values.put_sized(at, out)?;
                }
            }
        }
        Ok(())
    }

    fn put_binary(&self, row: usize, out: &mut BytesMut, element: PgType, lower_bound: i32) -> Result<()> {
        let mut dimensions = Vec::new();
        self.dimensions(row..row + 1, &mut dimensions)?;
        if dimensions.contains(&0) {
            dimensions.clear();
        }
        let at = out.len();
        out.put_i32(dimensions.len() as i32);
        out.put_i32(0);
        out.put_u32(element.oid);
        for length in &dimensions {
            out.put_i32(*length);
            out.put_i32(lower_bound);
        }
        let mut any_null = false;
        self.put_elements(row, out, &mut any_null)?;
        out[at + 7] = u8::from(any_null);
        Ok(())
    }
}

/// Returns the element type of an array or vector type.
fn element_type(pg_type: PgType, array: &ArrayRef) -> PgType {
    match pg_type {
        vector if vector.vector_element().is_some() => vector.vector_element().unwrap_or(PgType::TEXT),
        array_type if array_type.element != 0 => PgType::from_oid(array_type.element).unwrap_or(PgType::TEXT),
        _ => {
            let natural = PgType::from_arrow(array.data_type());
            PgType::from_oid(natural.element).unwrap_or(PgType::TEXT)
        }
    }
}

/// Returns the writer for the values of a list array.
pub(super) fn list_writer(array: &ArrayRef, target: &ColumnFormat) -> Result<CellWriter> {
    let element = element_type(target.pg_type, array);
    let vector = target.pg_type.vector_element().is_some();
    let binary = target.binary && (vector || target.pg_type.element != 0);
    let inner = ColumnFormat { pg_type: element, binary, settings: Arc::clone(&target.settings) };
    let lists = ListEncoder::new(array, &inner)?;
    Ok(match (binary, vector) {
        (true, _) => Box::new(move |row, out| lists.put_binary(row, out, element, i32::from(!vector))),
        (false, true) => Box::new(move |row, out| lists.put_vector(row, out)),
        (false, false) => Box::new(move |row, out| lists.put_text(row, out, &mut BytesMut::new())),
    })
}

/// Returns a binary-format writer for arrays, vectors or bytea values that are stored as text.
pub(super) fn text_to_binary_writer<A: Send + Sync + 'static>(
    array: A,
    target: &ColumnFormat,
    value: fn(&A, usize) -> &str,
) -> Result<CellWriter> {
    let target = target.clone();
    Ok(Box::new(move |row, out| {
        let text = value(&array, row);
        let scalar = super::decode::decode(target.pg_type, false, text.as_bytes(), &target.settings)?;
        let array = scalar.to_array().map_err(model::Error::internal)?;
        column_encoder(&array, &target)?.put(0, out)
    }))
}

/// Appends the text of an array element, quoting it if necessary.
fn put_element(out: &mut BytesMut, text: &[u8]) {
    let special = |byte: &u8| matches!(byte, b'"' | b'\\' | b'{' | b'}' | b',' | b' ' | 9..=13);
    if !text.is_empty() && !text.iter().any(special) && !text.eq_ignore_ascii_case(b"null") {
        return out.put_slice(text);
    }
    out.put_u8(b'"');
    for &byte in text {
        if matches!(byte, b'"' | b'\\') {
            out.put_u8(b'\\');
        }
        out.put_u8(byte);
    }
    out.put_u8(b'"');
}
