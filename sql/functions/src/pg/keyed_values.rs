//! The functions that compare values by a key, but return them in their own form. They serve the types whose equal
//! values can differ, such as a CHAR(n) with and without padding. Their arguments need its [`TypeLabel`], if it has one.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, make_comparator};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{SortOptions, cast, interleave};
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;

use super::arrays::{element_range, same_type};
use super::batch_function::{BatchFunction, Body};
use super::casts::type_label::TypeLabel;
use super::json::ordering_keys;
use super::scalar::Call;
use crate::normal_form::normalize_values;

/// The start of the names of these functions.
pub const PREFIX: &str = "pg_keyed_";

/// The name of each general function, with the name and the body of its replacement.
const REPLACEMENTS: [(&str, &str, Body); 4] = [
    ("greatest", "pg_keyed_greatest", |call, args, _, result| choose_extreme(call, args, result, true)),
    ("least", "pg_keyed_least", |call, args, _, result| choose_extreme(call, args, result, false)),
    ("pg_array_remove", "pg_keyed_array_remove", replace_elements),
    ("array_replace_all", "pg_keyed_array_replace", replace_elements),
];

/// Returns all functions of this module.
pub(super) fn functions() -> Vec<ScalarUDF> {
    REPLACEMENTS.iter().filter_map(|(general, ..)| find_replacement(general)).collect()
}

/// Returns the function that replaces the one named `general`.
#[must_use]
pub fn find_replacement(general: &str) -> Option<ScalarUDF> {
    let (_, name, body) = REPLACEMENTS.iter().find(|(replaced, ..)| *replaced == general)?;
    Some(BatchFunction::udf(name, first_typed, *body))
}

/// Returns the field of the first argument that is not an untyped NULL.
fn first_typed(fields: &[FieldRef]) -> Result<FieldRef> {
    same_type(&fields[fields.iter().position(|field| !field.data_type().is_null()).unwrap_or_default()..])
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

/// Implements `greatest` or `least`. Of equal values, the first is returned.
fn choose_extreme(call: &Call<'_>, args: &[ArrayRef], result: &FieldRef, is_greatest: bool) -> Result<ArrayRef> {
    let label = read_label(call);
    let values = args.iter().map(|given| cast(given, result.data_type())).collect::<Result<Vec<_>, _>>()?;
    let keys = values.iter().map(|given| build_keys(given, label.as_ref())).collect::<Result<Vec<_>>>()?;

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
