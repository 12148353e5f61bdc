//! Compares jsonb by value. An ordering key is a text whose bytes sort as PostgreSQL sorts the value.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, ListArray, StringArray, StructArray, UInt64Array, make_comparator};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{SortOptions, cast, take};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;

use crate::pg::arrays::{element_range, same_type};
use crate::pg::batch_function::BatchFunction;
use crate::pg::casts::type_label::TypeLabel;
use crate::pg::keyed_values::build_sort_keys;
use crate::pg::scalar::Call;
use sql_context::error::to_datafusion;
use syntax::pgvalue::json::Json;

/// Returns the function that converts jsonb to a sort key: a text whose bytes sort as PostgreSQL sorts the jsonb. It
/// also converts jsonb inside arrays and records, and drops the padding of a CHAR(n). A text argument without a label
/// is assumed to be jsonb.
pub fn ordering_key() -> &'static Arc<ScalarUDF> {
    static KEY: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        Arc::new(BatchFunction::udf("pg_jsonb_key", key_type, |call, args, _, _| {
            ordering_keys(&args[0], &label_of(call))
        }))
    });
    &KEY
}

/// Returns the function `pg_distinct_elements(array, descending, nulls_first)`, which sorts an array and
/// removes equal values. It is applied after `array_agg(DISTINCT …)`, which has no order, and keeps both `1.0` and
/// `1` in `jsonb`.
pub(super) fn distinct_elements() -> ScalarUDF {
    BatchFunction::udf("pg_distinct_elements", same_type, |call, args, count, result| {
        let (Some(lists), DataType::List(item)) = (args[0].as_list_opt::<i32>(), result.data_type()) else {
            return plan_err!("pg_distinct_elements requires an array argument");
        };
        let flag =
            |at: usize| args.get(at).and_then(|arg| arg.as_boolean_opt()).is_some_and(|flags| flags.true_count() > 0);
        let keys = build_sort_keys(lists.values(), TypeLabel::from_field(&call.fields[0]).as_ref())?;
        let compare = make_comparator(&keys, &keys, SortOptions { descending: flag(1), nulls_first: flag(1) })?;
        // NULLS FIRST does not apply inside an array or a row, where NULL is the greatest value.
        let is_late = |at: usize| keys.is_null(at) != flag(2);
        let order = |left, right| is_late(left).cmp(&is_late(right)).then_with(|| compare(left, right));
        let distinct = |row| {
            let mut places: Vec<usize> = element_range(lists, row).collect();
            places.sort_by(|left, right| order(*left, *right));
            places.dedup_by(|left, right| order(*left, *right).is_eq());
            places
        };
        let rows: Vec<_> = (0..count).map(distinct).collect();
        let places = UInt64Array::from_iter_values(rows.iter().flatten().map(|place| *place as u64));
        let offsets = OffsetBuffer::from_lengths(rows.iter().map(Vec::len));
        let elements = take(lists.values(), &places, None)?;
        Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, elements, lists.nulls().cloned())?))
    })
}

fn label_of(call: &Call<'_>) -> TypeLabel {
    TypeLabel::from_field(&call.fields[0]).filter(TypeLabel::needs_key).unwrap_or(TypeLabel::JSONB)
}

fn key_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let nested = fields.first().map(|field| field.data_type().clone()).filter(DataType::is_nested);
    Ok(Arc::new(Field::new("key", nested.unwrap_or(DataType::Utf8), true)))
}

/// Returns the keys of values whose type is `label`.
pub(in crate::pg) fn ordering_keys(values: &ArrayRef, label: &TypeLabel) -> Result<ArrayRef> {
    let nulls = values.nulls().cloned();
    Ok(match values.data_type() {
        DataType::List(item) => {
            let lists = values.as_list::<i32>();
            Arc::new(ListArray::try_new(
                Arc::clone(item),
                lists.offsets().clone(),
                ordering_keys(lists.values(), label)?,
                nulls,
            )?)
        }
        DataType::Struct(fields) => {
            let key = |(at, column): (usize, &ArrayRef)| match label
                .field(at)
                .filter(|field_label| field_label.needs_key())
            {
                Some(label) => ordering_keys(column, label),
                None => Ok(Arc::clone(column)),
            };
            let columns = values.as_struct().columns().iter().enumerate().map(key).collect::<Result<_>>()?;
            Arc::new(StructArray::try_new(fields.clone(), columns, nulls)?)
        }
        // A row can be compared with one whose field is no string.
        data_type if label.contains_char() && !data_type.is_string() => Arc::clone(values),
        data_type if label.contains_char() => {
            let texts = cast(values, &DataType::Utf8)?;
            let keys: StringArray =
                texts.as_string::<i32>().iter().map(|text| Some(text?.trim_end_matches(' '))).collect();
            cast(&keys, data_type)?
        }
        _ => {
            let texts = cast(values, &DataType::Utf8)?;
            let keys = texts.as_string::<i32>().iter().map(|text| text.map(encode_key).transpose());
            Arc::new(keys.collect::<Result<StringArray>>()?)
        }
    })
}

/// Converts a jsonb value to a text that sorts as the value does.
pub fn encode_key(text: &str) -> Result<String> {
    let mut key = String::with_capacity(text.len());
    match Json::parse(text).map_err(to_datafusion)? {
        // An empty array at the top sorts before everything, even null.
        Json::List(items) if items.is_empty() => {}
        json => write_key(&json, &mut key),
    }
    Ok(key)
}

/// Appends the ordering key of a value. The order is null < string < number < boolean < array < object, and containers
/// are compared by size first.
fn write_key(json: &Json, key: &mut String) {
    match json {
        Json::Null => key.push('a'),
        Json::Text(text) => key.extend(["b", text, "\0"]),
        Json::Number(number) => write_number_key(number, key),
        Json::Bool(value) => key.push(if *value { 'f' } else { 'e' }),
        Json::List(items) => {
            key.push_str(&format!("g{:08x}", items.len()));
            items.iter().for_each(|item| write_key(item, key));
        }
        Json::Object(fields) => {
            key.push_str(&format!("h{:08x}", fields.len()));
            for (name, value) in fields {
                key.extend([name, "\0"]);
                write_key(value, key);
            }
        }
    }
}

/// Appends to `key` a text whose bytes sort in the numeric order of `number`: the sign, the count of integer digits,
/// the digits and a terminator. In a negative number, each digit `d` is written as `9 - d`, so that larger magnitudes
/// sort first.
fn write_number_key(number: &str, key: &mut String) {
    let magnitude = number.trim_start_matches('-');
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
    let digits = format!("{:010}{whole}{}", whole.len(), fraction.trim_end_matches('0'));
    if number.starts_with('-') {
        key.push('c');
        key.extend(digits.bytes().map(|digit| char::from(b'9' - digit + b'0')));
        key.push('~');
    } else {
        key.extend(["d", &digits, "!"]);
    }
}
