//! Casts to the types that are stored as text: `varchar(n)`, `char(n)`, `"char"`, `json`, `uuid`, and arrays of some of
//! them. `sql_query::compat` rewrites such casts into these functions.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray, ListArray, StringArray, StringBuilder};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::text::value_to_text;
use crate::pg::arrays::{same_type, with_element_type};
use crate::pg::batch_function::{BatchFunction, Body};
use crate::pg::scalar::Call;
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::decode;

/// The cast to `char(n)`. Its second argument is the length, if there is one.
pub static BPCHAR_CAST: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let body: Body = |call, args, count, _| truncate_to_length(call, args, count, true);
    Arc::new(BatchFunction::udf("pg_bpchar", |_| result_field(PgType::BPCHAR), body))
});

/// The cast of an array of text to `char(n)[]`. Its second argument is the length.
pub static BPCHAR_ARRAY_CAST: LazyLock<ScalarUDF> = LazyLock::new(|| {
    BatchFunction::udf("pg_bpchar_array", same_type, |_, args, _, _| {
        resize_elements(&args[0], read_length(args)?.unwrap_or_default())
    })
});

/// Returns the functions that cast to types stored as text.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    vec![
        BatchFunction::udf(
            "pg_varchar",
            |_| result_field(PgType::VARCHAR),
            |call, args, count, _| truncate_to_length(call, args, count, false),
        ),
        BPCHAR_CAST.as_ref().clone(),
        BPCHAR_ARRAY_CAST.clone(),
        BatchFunction::udf("pg_char", |_| result_field(PgType::CHAR), cast_to_char),
        BatchFunction::udf(
            "pg_name",
            |fields| checked_type(fields, PgType::NAME),
            |call, args, count, _| truncate_to_length(call, args, count, false),
        ),
        BatchFunction::udf("pg_text_array", |fields| array_type(fields, PgType::TEXT), cast_array),
        BatchFunction::udf("pg_varchar_array", |fields| array_type(fields, PgType::VARCHAR), cast_array),
        BatchFunction::udf("pg_uuid_array", |fields| array_type(fields, PgType::UUID), cast_array),
        BatchFunction::udf("pg_inet_array", |fields| array_type(fields, PgType::INET), cast_array),
        BatchFunction::udf("pg_json_array", |fields| array_type(fields, PgType::JSON), cast_array),
        BatchFunction::udf("pg_jsonb_array", |fields| array_type(fields, PgType::JSONB), cast_array),
        BatchFunction::udf(
            "pg_json",
            |fields| checked_type(fields, PgType::JSON),
            |call, args, count, _| parse_and_normalize(call, args, count, PgType::JSON),
        ),
        BatchFunction::udf(
            "pg_jsonb",
            |fields| checked_type(fields, PgType::JSONB),
            |call, args, count, _| parse_and_normalize(call, args, count, PgType::JSONB),
        ),
        BatchFunction::udf(
            "pg_uuid",
            |fields| checked_type(fields, PgType::UUID),
            |call, args, count, _| parse_and_normalize(call, args, count, PgType::UUID),
        ),
        BatchFunction::udf(
            "pg_inet",
            |fields| checked_type(fields, PgType::INET),
            |call, args, count, _| parse_and_normalize(call, args, count, PgType::INET),
        ),
    ]
}

/// Returns the result field of a cast to an array type, which keeps the dimensions of its argument.
fn array_type(fields: &[FieldRef], element: PgType) -> Result<FieldRef> {
    let array = element.array_type().unwrap_or(element);
    match fields.first().map(|field| field.data_type()) {
        Some(given @ DataType::List(_)) => {
            Ok(Arc::new(field(array.name, array, true).with_data_type(with_element_type(given, &DataType::Utf8))))
        }
        _ => checked_type(fields, array),
    }
}

fn cast_array(call: &Call<'_>, args: &[ArrayRef], _: usize, result: &FieldRef) -> Result<ArrayRef> {
    super::convert::Conversion::new(PgType::from_field(result), result.data_type().clone()).convert(call, &args[0])
}

/// Casts to `"char"`. An integer or an octal escape `\ooo` gives the byte value. Any other string yields its first
/// byte.
fn cast_to_char(_: &Call<'_>, args: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    let [values] = args else { return plan_err!("a cast requires an operand") };
    let byte = |text: &str| match *text.as_bytes() {
        _ if values.data_type().is_integer() => {
            text.parse().map(i8::cast_unsigned).map_err(|_| error!(NumericValueOutOfRange, "\"char\" out of range"))
        }
        [b'\\', high @ b'0'..=b'7', middle @ b'0'..=b'7', low @ b'0'..=b'7'] => {
            Ok(((high & 3) << 6) | ((middle & 7) << 3) | (low & 7))
        }
        _ => Ok(text.bytes().next().unwrap_or(0)),
    };
    let mut out = StringBuilder::new();
    for text in cast(values, &DataType::Utf8)?.as_string::<i32>() {
        out.append_option(text.map(byte).transpose().map_err(to_datafusion)?.map(format_byte));
    }
    Ok(Arc::new(out.finish()))
}

/// Formats a value of PostgreSQL's one-byte type `"char"`. Zero gives an empty string, and a byte above 127 gives an
/// octal escape.
pub(crate) fn format_byte(byte: u8) -> String {
    match byte {
        0 => String::new(),
        1..=127 => char::from(byte).to_string(),
        _ => format!("\\{byte:o}"),
    }
}

fn result_field(pg: PgType) -> Result<FieldRef> {
    Ok(Arc::new(field(pg.name, pg, true)))
}

fn checked_type(fields: &[FieldRef], pg: PgType) -> Result<FieldRef> {
    let Some(given) = fields.first() else { return plan_err!("a cast requires an operand") };
    if !(given.data_type().is_string() || given.data_type().is_null()) {
        let from = syntax::pgvalue::type_name(PgType::from_field(given));
        let to = pg.name;
        return Err(to_datafusion(error!(CannotCoerce, "cannot cast type {from} to {to}")));
    }
    result_field(pg)
}

/// Truncates each value's text to the given length, and pads it with spaces if `padded` is set. Unlike INSERT, a cast
/// truncates without an error.
fn truncate_to_length(call: &Call<'_>, args: &[ArrayRef], count: usize, padded: bool) -> Result<ArrayRef> {
    let length = read_length(args)?;
    let source = call.fields.first().map_or_else(|| Arc::new(Field::new("text", DataType::Utf8, true)), Arc::clone);
    let mut out = StringBuilder::with_capacity(count, count * 8);
    for row in 0..count {
        let Some(mut text) = value_to_text(call, &args[0], &source, row)? else {
            out.append_null();
            continue;
        };
        if *source.data_type() == DataType::Boolean {
            text = if text == "t" { "true" } else { "false" }.to_owned();
        }
        if let Some(length) = length {
            text = fit_to_length(text, length, padded);
        }
        out.append_value(text);
    }
    Ok(Arc::new(out.finish()))
}

/// Returns the length that a cast has as its second argument.
fn read_length(args: &[ArrayRef]) -> Result<Option<usize>> {
    let Some(lengths) = args.get(1) else { return Ok(None) };
    let length = cast(lengths, &DataType::Int64)?.as_primitive::<Int64Type>().iter().next().flatten();
    Ok(length.map(|length| usize::try_from(length).unwrap_or(usize::MAX)))
}

/// Cuts or pads strings to `length` characters, also those in arrays. Returns other values unchanged.
///
/// # Errors
///
/// Fails if Arrow cannot build the result.
pub fn resize_elements(values: &ArrayRef, length: usize) -> Result<ArrayRef> {
    if let Some(lists) = values.as_list_opt::<i32>() {
        let (item, offsets, elements, nulls) = lists.clone().into_parts();
        return Ok(Arc::new(ListArray::try_new(item, offsets, resize_elements(&elements, length)?, nulls)?));
    }
    let Some(texts) = values.as_string_opt::<i32>() else { return Ok(Arc::clone(values)) };
    let resize = |text: &str| fit_to_length(text.to_owned(), length, true);
    Ok(Arc::new(texts.iter().map(|text| text.map(resize)).collect::<StringArray>()))
}

/// Cuts a text off after `length` characters, and pads a shorter one if `padded` is set.
fn fit_to_length(mut text: String, length: usize, padded: bool) -> String {
    if let Some((end, _)) = text.char_indices().nth(length) {
        text.truncate(end);
    }
    if padded {
        let missing = length.saturating_sub(text.chars().count()).min(10_485_760);
        text.extend(std::iter::repeat_n(' ', missing));
    }
    text
}

/// Validates each string as a value of type `pg` and returns it in the form that is stored, such
/// as a uuid in lower case.
fn parse_and_normalize(call: &Call<'_>, args: &[ArrayRef], count: usize, pg: PgType) -> Result<ArrayRef> {
    let texts = cast(&args[0], &DataType::Utf8)?;
    let settings = super::text::value_settings(call)?;
    let mut out = StringBuilder::with_capacity(count, count * 16);
    for text in texts.as_string::<i32>() {
        match text {
            Some(text) => {
                let value = decode(pg, false, text.as_bytes(), &settings).map_err(to_datafusion)?;
                out.append_value(value.try_as_str().flatten().unwrap_or(text));
            }
            None => out.append_null(),
        }
    }
    Ok(Arc::new(out.finish()))
}
