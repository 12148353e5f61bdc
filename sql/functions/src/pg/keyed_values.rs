//! The functions that compare values by a key, but return them in their own form. They serve the types whose equal
//! values can differ, such as a CHAR(n) with and without padding. An argument needs its [`TypeLabel`], if it has one.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, ListArray, StringArray, StructArray, UInt64Array, make_comparator, new_empty_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{SortOptions, cast, interleave, take};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::{ScalarUDF, TypeSignature};

use super::arrays::{element_range, same_type};
use super::batch_function::{BatchFunction, Body, ReturnFieldFn, plain_field};
use super::casts::enums::find_positions;
use super::casts::type_label::TypeLabel;
use super::json::ordering_keys;
use super::scalar::Call;
use super::system::system_values::parse_ctid;
use crate::normal_form::normalize_values;
use sql_context::error::to_datafusion;
use syntax::pgvalue::inet::Inet;

/// The start of the names of these functions.
pub const PREFIX: &str = "pg_keyed_";

/// The name of each general function, with the name, the result type and the body of its replacement.
const REPLACEMENTS: [(&str, &str, ReturnFieldFn, Body); 6] = [
    ("greatest", "pg_keyed_greatest", first_typed, |call, args, _, result| choose_extreme(call, args, result, true)),
    ("least", "pg_keyed_least", first_typed, |call, args, _, result| choose_extreme(call, args, result, false)),
    ("array_max", "pg_keyed_array_max", element_type, |call, args, _, _| choose_element(call, &args[0], true)),
    ("array_min", "pg_keyed_array_min", element_type, |call, args, _, _| choose_element(call, &args[0], false)),
    ("pg_array_remove", "pg_keyed_array_remove", first_typed, replace_elements),
    ("array_replace_all", "pg_keyed_array_replace", first_typed, replace_elements),
];

/// Returns all functions of this module.
pub(super) fn functions() -> Vec<ScalarUDF> {
    REPLACEMENTS.iter().filter_map(|(general, ..)| find_replacement(general)).chain([sort_key_function()]).collect()
}

/// Returns the function that replaces the one named `general`.
#[must_use]
pub fn find_replacement(general: &str) -> Option<ScalarUDF> {
    let (_, name, returns, body) = REPLACEMENTS.iter().find(|(replaced, ..)| *replaced == general)?;
    Some(BatchFunction::udf(name, *returns, *body))
}

/// Returns the field of the first argument that is not an untyped NULL.
fn first_typed(fields: &[FieldRef]) -> Result<FieldRef> {
    same_type(&fields[fields.iter().position(|field| !field.data_type().is_null()).unwrap_or_default()..])
}

fn element_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match same_type(fields)?.data_type() {
        DataType::List(item) => plain_field(item.data_type().clone()),
        _ => plan_err!("the argument must be an array"),
    }
}

fn read_label(call: &Call<'_>) -> Option<TypeLabel> {
    call.fields.iter().find_map(|field| TypeLabel::from_field(field))
}

/// Returns keys that Arrow compares as SQL does these values, whose type has this label.
///
/// # Errors
///
/// 22P02 if a `jsonb` is invalid.
pub fn build_keys(values: &ArrayRef, label: Option<&TypeLabel>) -> Result<ArrayRef> {
    match label.filter(|label| label.needs_key()) {
        Some(label) => Ok(normalize_values(&ordering_keys(values, label)?)),
        None => Ok(normalize_values(values)),
    }
}

/// Like [`build_keys`], but the keys also have the order of an enum, of addresses or of a `ctid`.
pub(crate) fn build_sort_keys(values: &ArrayRef, label: Option<&TypeLabel>) -> Result<ArrayRef> {
    let Some(label) = label.filter(|label| label.find_ordered().is_some()) else { return build_keys(values, label) };
    let retype = |field: &FieldRef, keys: &ArrayRef| Field::clone(field).with_data_type(keys.data_type().clone());
    if let Some(lists) = values.as_list_opt::<i32>() {
        let (item, offsets, elements, nulls) = lists.clone().into_parts();
        let keys = build_sort_keys(&elements, Some(label))?;
        return Ok(Arc::new(ListArray::try_new(Arc::new(retype(&item, &keys)), offsets, keys, nulls)?));
    }
    if let Some(records) = values.as_struct_opt() {
        let keys = records.columns().iter().enumerate().map(|(at, column)| build_sort_keys(column, label.field(at)));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let fields = records.fields().iter().zip(&keys).map(|(field, keys)| retype(field, keys)).collect();
        return Ok(Arc::new(StructArray::try_new(fields, keys, records.nulls().cloned())?));
    }

    let texts = cast(values, &DataType::Utf8)?;
    let build_key: fn(&str) -> Result<String> = match label {
        TypeLabel::Enum(enum_type) => return Ok(Arc::new(find_positions(enum_type, &texts).map_err(to_datafusion)?)),
        TypeLabel::Ctid => |text| parse_ctid(text).map(|(block, offset)| format!("{block:019}{offset:019}")),
        TypeLabel::Row { .. } => return Ok(texts),
        _ => |text| Inet::parse(text).map(Inet::sort_key).map_err(to_datafusion),
    };
    let keys = texts.as_string::<i32>().iter().map(|text| text.map(build_key).transpose());
    Ok(Arc::new(keys.collect::<Result<StringArray>>()?))
}

/// Returns the function that applies [`build_sort_keys`] to a labelled value.
#[must_use]
pub fn sort_key_function() -> ScalarUDF {
    let key_type = |fields: &[FieldRef]| {
        let no_values = new_empty_array(fields[0].data_type());
        plain_field(build_sort_keys(&no_values, TypeLabel::from_field(&fields[0]).as_ref())?.data_type().clone())
    };
    BatchFunction::immutable("__sort_key", TypeSignature::Any(1), key_type, |call, args, _, _| {
        build_sort_keys(&args[0], read_label(call).as_ref())
    })
}

/// Implements `greatest` or `least`. Of equal values, the first is returned.
fn choose_extreme(call: &Call<'_>, args: &[ArrayRef], result: &FieldRef, is_greatest: bool) -> Result<ArrayRef> {
    let label = read_label(call);
    let values = args.iter().map(|given| cast(given, result.data_type())).collect::<Result<Vec<_>, _>>()?;
    let keys = values.iter().map(|given| build_sort_keys(given, label.as_ref())).collect::<Result<Vec<_>>>()?;

    let mut chosen: Vec<(usize, usize)> = (0..values[0].len()).map(|row| (0, row)).collect();
    let options = SortOptions { descending: false, nulls_first: false };
    for (next, next_keys) in keys.iter().enumerate().skip(1) {
        let compare = |earlier: &ArrayRef| make_comparator(next_keys, earlier, options);
        let orders = keys[..next].iter().map(compare).collect::<Result<Vec<_>, _>>()?;
        for (best, row) in chosen.iter_mut().filter(|(_, row)| next_keys.is_valid(*row)) {
            let order = orders[*best](*row, *row);
            if keys[*best].is_null(*row) || if is_greatest { order.is_gt() } else { order.is_lt() } {
                *best = next;
            }
        }
    }
    Ok(interleave(&values.iter().map(AsRef::as_ref).collect::<Vec<_>>(), &chosen)?)
}

/// Returns the greatest or the least element of each array, or NULL if it has none.
fn choose_element(call: &Call<'_>, arrays: &ArrayRef, is_greatest: bool) -> Result<ArrayRef> {
    let lists = arrays.as_list::<i32>();
    let keys = build_sort_keys(lists.values(), read_label(call).as_ref())?;
    let order = make_comparator(&keys, &keys, SortOptions { descending: is_greatest, nulls_first: false })?;
    let choose = |row| Some(element_range(lists, row).min_by(|left, right| order(*left, *right))? as u64);
    Ok(take(lists.values(), &(0..lists.len()).map(choose).collect::<UInt64Array>(), None)?)
}

/// Replaces the elements that equal the second argument with the third, or removes them if there is none.
fn replace_elements(call: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let (Some(lists), DataType::List(item)) = (args[0].as_list_opt::<i32>(), args[0].data_type()) else {
        return plan_err!("the first argument must be an array");
    };
    let label = read_label(call);
    let sought = build_keys(&cast(&args[1], item.data_type())?, label.as_ref())?;
    let order = make_comparator(&build_keys(lists.values(), label.as_ref())?, &sought, SortOptions::default())?;
    let replacement = args.get(2).map(|given| cast(given, item.data_type())).transpose()?;

    let mut chosen = Vec::new();
    let mut lengths = Vec::with_capacity(count);
    for row in 0..count {
        let before = chosen.len();
        let choose = |at| if order(at, row).is_ne() { Some((0, at)) } else { replacement.as_ref().map(|_| (1, row)) };
        chosen.extend(element_range(lists, row).filter_map(choose));
        lengths.push(chosen.len() - before);
    }

    let sources: Vec<&dyn Array> = [lists.values()].into_iter().chain(&replacement).map(AsRef::as_ref).collect();
    let elements = interleave(&sources, &chosen)?;
    let offsets = OffsetBuffer::from_lengths(lengths);
    Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, elements, lists.nulls().cloned())?))
}
