//! Functions for decoding binary payloads: `get_byte`, `get_bit`, `substring` of a bytea, and casts through `bit(n)`.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, Int32Array, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::{error, fail};
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;

use super::batch_function::{BatchFunction, is_text, result_field};
use super::scalar::{Cell, RowFunction, int, text};

const BITS_MAX: i64 = 1024;

pub(super) fn functions() -> Vec<ScalarUDF> {
    vec![
        BatchFunction::udf(
            "get_byte",
            |fields| result_field("get_byte", fields, fields.len() == 2 && accepts(fields), PgType::INT4),
            |_, args, _, _| extract_bits(args, 8),
        ),
        BatchFunction::udf(
            "get_bit",
            |fields| result_field("get_bit", fields, fields.len() == 2 && accepts(fields), PgType::INT4),
            |_, args, _, _| extract_bits(args, 1),
        ),
        bytea_substring(),
        RowFunction::new("pg_bit", "ai", PgType::TEXT, |call, args| {
            to_bit_string(text(&args[0])?, call.fields[0].data_type(), int(&args[1])?)
                .map(Cell::Text)
                .map_err(to_datafusion)
        })
        .udf(),
        RowFunction::new("pg_bit_integer", "ti", PgType::INT8, |_, args| {
            let (bits, width) = (text(&args[0])?, int(&args[1])?.clamp(1, 64));
            let value = u64::from_str_radix(bits, 2).ok().filter(|_| bits.len() as i64 <= width);
            let value = value.ok_or_else(|| to_datafusion(error!(NumericValueOutOfRange, "integer out of range")))?;
            Ok(Cell::Int((value << (64 - width)).cast_signed() >> (64 - width)))
        })
        .udf(),
    ]
}

/// Returns whether the arguments are a bytea and one or two integers.
fn accepts(fields: &[FieldRef]) -> bool {
    matches!(fields.len(), 2 | 3)
        && (is_text(&fields[0]) || PgType::from_field(&fields[0]) == PgType::BYTEA)
        && fields[1..].iter().all(|field| field.data_type().is_integer() || field.data_type().is_null())
}

fn to_integers(values: &ArrayRef) -> Result<Int64Array> {
    Ok(cast(values, &DataType::Int64)?.as_primitive().clone())
}

/// Returns the group of `width` bits that the second argument selects from the first.
fn extract_bits(args: &[ArrayRef], width: usize) -> Result<ArrayRef> {
    let extract = |(bytes, index): (&[u8], i64)| {
        let count = (bytes.len() * 8 / width) as i64;
        if !(0..count).contains(&index) {
            fail!(ArraySubscriptError, "index {index} out of valid range, 0..{}", count - 1);
        }
        let bit = index as usize * width;
        Ok(i32::from(bytes[bit / 8] >> (bit % 8)) & ((1 << width) - 1))
    };
    let data = cast(&args[0], &DataType::Binary)?;
    let indexes = to_integers(&args[1])?;
    let values =
        data.as_binary::<i32>().iter().zip(&indexes).map(|(bytes, index)| bytes.zip(index).map(extract).transpose());
    Ok(Arc::new(values.collect::<model::Result<Int32Array>>().map_err(to_datafusion)?))
}

/// Returns the function that computes `substring` for a bytea. It also stands for that of text until types are known.
pub fn bytea_substring() -> ScalarUDF {
    BatchFunction::udf(
        "pg_bytea_substring",
        |fields| match fields.first().map(|field| field.data_type()) {
            Some(DataType::Binary) => result_field("substring", fields, accepts(fields), PgType::BYTEA),
            _ => result_field("substring", fields, true, PgType::TEXT),
        },
        |_, args, rows, _| {
            let data = cast(&args[0], &DataType::Binary)?;
            let starts = to_integers(&args[1])?;
            let counts = args.get(2).map_or_else(|| Ok(Int64Array::from_value(i64::MAX, rows)), to_integers)?;
            if counts.iter().flatten().any(i64::is_negative) {
                return Err(to_datafusion(error!(SubstringError, "negative substring length not allowed")));
            }
            let parts =
                data.as_binary::<i32>().iter().zip(starts.iter().zip(&counts)).map(|(bytes, (start, count))| {
                    let bytes = bytes?;
                    let start = start?.saturating_sub(1);
                    let [from, to] =
                        [start, start.saturating_add(count?)].map(|at| at.clamp(0, bytes.len() as i64) as usize);
                    Some(&bytes[from..to])
                });
            Ok(Arc::new(parts.collect::<BinaryArray>()))
        },
    )
}

/// Casts to `bit(length)`. An integer keeps its last bits. A text such as `x1F` or `101` keeps its first ones.
fn to_bit_string(value: &str, from: &DataType, length: i64) -> model::Result<String> {
    if !(1..=BITS_MAX).contains(&length) {
        fail!(InvalidParameterValue, "length for type bit must be between 1 and {BITS_MAX}");
    }
    let to_digit = |bits: i128| if bits & 1 == 1 { '1' } else { '0' };
    if let (true, Ok(number)) = (from.is_integer(), value.parse::<i128>()) {
        return Ok((0..length).rev().map(|bit| to_digit(number >> bit.min(127))).collect());
    } else if !from.is_string() {
        fail!(CannotCoerce, "cannot cast type {} to bit", syntax::pgvalue::type_name(PgType::from_arrow(from)));
    }
    let (digits, width, noun) = match value.strip_prefix(['x', 'X']) {
        Some(digits) => (digits, 4, "hexadecimal"),
        None => (value.strip_prefix(['b', 'B']).unwrap_or(value), 1, "binary"),
    };
    if let Some(invalid) = digits.chars().find(|digit| !digit.is_digit(1 << width)) {
        fail!(InvalidTextRepresentation, "\"{invalid}\" is not a valid {noun} digit");
    }
    let bits = digits
        .chars()
        .filter_map(|digit| digit.to_digit(16))
        .flat_map(|digit| (0..width).rev().map(move |bit| i128::from(digit) >> bit));
    Ok(bits.chain(std::iter::repeat(0)).take(length as usize).map(to_digit).collect())
}
