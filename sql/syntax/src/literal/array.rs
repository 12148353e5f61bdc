//! The stored form of an array: its elements in order, each as
//!
//! ```text
//! | length: i32, big-endian, or -1 for NULL | the value's bytes, as Arrow lays them out; one byte for a boolean |
//! ```
//!
//! Elements are converted by a [`ColumnBuilder`] of their type, so they are checked and rounded as a column is.

use std::sync::Arc;

use arrow::array::{Array, ArrayData, ArrayRef, AsArray, BinaryArray, BooleanArray, ListArray, make_array};
use arrow::buffer::{MutableBuffer, NullBuffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::DataType as Arrow;
use datafusion_common::ScalarValue;
use model::{Error, Result, error, fail};

use super::{ColumnBuilder, Literal, LiteralContext, normalize_nan};
use crate::pgtype::PgType;
use crate::pgvalue::{self, ValueSettings};

/// Converts an array literal such as `{1,NULL}` to the stored form. `elements` must be empty.
pub(super) fn parse(text: &str, mut elements: ColumnBuilder, context: &LiteralContext) -> Result<Vec<u8>> {
    let text_array = PgType::TEXT.array_type().unwrap_or(PgType::TEXT);
    let ScalarValue::List(list) = pgvalue::decode(text_array, false, text.as_bytes(), &ValueSettings::default())?
    else {
        fail!(InternalError, "an array literal was not decoded to a list");
    };
    for element in list.values().as_string_opt::<i32>().ok_or_else(multidimensional)? {
        elements.append(element.map_or(Literal::Null, Literal::Text), context)?;
    }
    Ok(pack(&elements.finish().0))
}

/// Converts an array in PostgreSQL's binary format to the stored form. `elements` must be empty.
pub(super) fn decode(mut bytes: &[u8], mut elements: ColumnBuilder, context: &LiteralContext) -> Result<Vec<u8>> {
    let invalid = || error!(InvalidBinaryRepresentation, "incorrect binary data format for an array");
    let mut next = || take_integer(&mut bytes).ok_or_else(invalid);
    let dimensions = next()?;
    let _has_nulls = next()?;
    let oid = next()?.cast_unsigned();
    let (count, lower_bound) = match dimensions {
        0 => (0, 1),
        1 => (next()?, next()?),
        2..=6 => return Err(multidimensional()),
        _ => return Err(invalid()),
    };
    let expected = PgType::from_column_type(elements.data_type()).0.oid;
    if oid != expected {
        fail!(DatatypeMismatch, "binary data has array element type {oid} instead of expected {expected}");
    }
    if count > 0 && lower_bound != 1 {
        fail!(FeatureNotSupported, "arrays with a lower bound other than 1 are not supported");
    }
    for _ in 0..count {
        let element = take_element(&mut bytes).ok_or_else(invalid)?;
        elements.append(element.map_or(Literal::Null, Literal::Binary), context)?;
    }
    if count < 0 || !bytes.is_empty() {
        return Err(invalid());
    }
    Ok(pack(&elements.finish().0))
}

fn multidimensional() -> Error {
    error!(FeatureNotSupported, "a multidimensional array cannot be stored in a column")
}

fn pack(elements: &ArrayRef) -> Vec<u8> {
    let data = elements.to_data();
    let mut packed = Vec::new();
    for index in 0..elements.len() {
        let bytes: &[u8] = match (elements.data_type(), elements.data_type().primitive_width()) {
            _ if elements.is_null(index) => &[],
            (_, Some(width)) => &data.buffers()[0][index * width..][..width],
            (Arrow::Boolean, _) => &[u8::from(elements.as_boolean().value(index))],
            (Arrow::Utf8, _) => elements.as_string::<i32>().value(index).as_bytes(),
            _ => elements.as_binary::<i32>().value(index),
        };
        let length = if elements.is_null(index) { -1 } else { bytes.len() as i32 };
        packed.extend_from_slice(&length.to_be_bytes());
        packed.extend_from_slice(bytes);
    }
    packed
}

fn take_integer(bytes: &mut &[u8]) -> Option<i32> {
    Some(i32::from_be_bytes(bytes.split_off(..4)?.try_into().ok()?))
}

/// Reads one element with its length. The outer `None` means malformed bytes, and the inner `None` means NULL.
fn take_element<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match take_integer(bytes)? {
        -1 => Some(None),
        length => bytes.split_off(..usize::try_from(length).ok()?).map(Some),
    }
}

/// Converts stored values to `to`, the type under which queries see their column. Arrays become lists, and all
/// NaNs become equal.
///
/// # Errors
///
/// XX001 if the bytes are not arrays of that type.
pub fn to_query_array(values: &ArrayRef, to: &Arrow) -> Result<ArrayRef> {
    if values.data_type() == to {
        return Ok(normalize_nan(Arc::clone(values)));
    }
    if let (Some(cells), Arrow::Decimal256(..)) = (values.as_binary_opt(), to) {
        return Ok(Arc::new(super::wide_numeric::decode(cells)?));
    }
    let (Some(cells), Arrow::List(item)) = (values.as_binary_opt::<i32>(), to) else {
        return cast(values, to).map(normalize_nan).map_err(Error::internal);
    };
    let damaged = || error!(DataCorrupted, "a stored array is malformed");
    let mut elements = Vec::new();
    let mut offsets = vec![0];
    for mut cell in cells.iter().map(Option::unwrap_or_default) {
        while !cell.is_empty() {
            elements.push(take_element(&mut cell).ok_or_else(damaged)?);
        }
        offsets.push(elements.len() as i32);
    }
    let elements = unpack(elements, item.data_type()).map(normalize_nan).ok_or_else(damaged)?;
    Ok(Arc::new(ListArray::new(Arc::clone(item), OffsetBuffer::new(offsets.into()), elements, cells.nulls().cloned())))
}

fn unpack(elements: Vec<Option<&[u8]>>, data_type: &Arrow) -> Option<ArrayRef> {
    if *data_type == Arrow::Boolean {
        return Some(Arc::new(elements.into_iter().map(|bytes| Some(bytes? != [0])).collect::<BooleanArray>()));
    }
    let Some(width) = data_type.primitive_width() else {
        let strings = BinaryArray::from(elements).into_data().into_builder().data_type(data_type.clone());
        return strings.build().ok().map(make_array);
    };
    let mut buffer = MutableBuffer::new(elements.len() * width);
    for element in &elements {
        match element {
            Some(bytes) if bytes.len() == width => buffer.extend_from_slice(bytes),
            Some(_) => return None,
            None => buffer.extend_zeros(width),
        }
    }
    let nulls: NullBuffer = elements.iter().map(Option::is_some).collect();
    let data = ArrayData::builder(data_type.clone()).len(elements.len()).add_buffer(buffer.into()).nulls(Some(nulls));
    data.build().ok().map(make_array)
}
