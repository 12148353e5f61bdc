//! Array subscripts and slices. The planner has already checked the argument types.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, ListArray, StringArray, UInt64Array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::utils::{base_type, list_ndims};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;

use super::{element_range, vector_array_type};
use crate::pg::batch_function::BatchFunction;
use crate::pg::casts::text_casts::format_byte;
use crate::pg::json::follow_step;
use crate::pg::scalar::Call;
use crate::to_numbers;
use sql_context::catalogs::relations::field;
use syntax::pgtype::PgType;

/// Returns the functions `pg_subscript(value, i, j, …)` and `pg_slice(array, lower, upper, lower, upper, …)`.
pub(super) fn functions() -> [ScalarUDF; 2] {
    [
        BatchFunction::udf("pg_subscript", element_type, subscript),
        BatchFunction::udf("pg_slice", |fields| vector_array_type(&fields[..fields.len().min(1)]), slice),
    ]
}

fn element_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let [container, _, ..] = fields else { return plan_err!("pg_subscript requires a value and an index") };
    Ok(Arc::new(match PgType::from_field(container) {
        PgType::NAME => field("element", PgType::CHAR, true),
        _ => Field::new("element", base_type(container.data_type()), true),
    }))
}

fn integer_at(values: &Int64Array, row: usize) -> Option<i64> {
    values.is_valid(row).then(|| values.value(row))
}

fn subscript(call: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    if PgType::from_field(&call.fields[0]) == PgType::JSONB {
        let texts = args.iter().map(|arg| cast(arg, &DataType::Utf8)).collect::<Result<Vec<_>, _>>()?;
        let text = |at: usize, row| texts[at].is_valid(row).then(|| texts[at].as_string::<i32>().value(row));
        let follow = |row| (1..texts.len()).try_fold(text(0, row)?, |json, at| follow_step(json, text(at, row)?));
        return Ok(Arc::new((0..count).map(follow).collect::<StringArray>()));
    }
    let indices: Vec<Int64Array> = args[1..].iter().map(to_numbers).collect::<Result<_>>()?;
    if let Some(names) = args[0].as_string_opt::<i32>() {
        // A `name` is a zero-padded array of bytes, with subscripts starting at 0.
        let byte = |(name, at): (Option<&str>, Option<i64>)| {
            let at = at.filter(|at| indices.len() == 1 && (0..PgType::NAME.len.into()).contains(at))?;
            Some(format_byte(name?.as_bytes().get(at as usize).copied().unwrap_or(0)))
        };
        return Ok(Arc::new(names.iter().zip(&indices[0]).map(byte).collect::<StringArray>()));
    }
    // With too many or too few subscripts the element is NULL.
    let fits = list_ndims(args[0].data_type()) == indices.len() as u64;
    let mut places: Vec<Option<usize>> = (0..count).map(|row| fits.then_some(row)).collect();
    let mut values = &args[0];
    let mut indices = indices.iter();
    while let Some(lists) = values.as_list_opt::<i32>() {
        let index = indices.next();
        for (row, place) in places.iter_mut().enumerate() {
            let offset = index.and_then(|index| usize::try_from(integer_at(index, row)?).ok()?.checked_sub(1));
            *place = place.zip(offset).and_then(|(place, offset)| element_range(lists, place).nth(offset));
        }
        values = lists.values();
    }
    Ok(take(values, &places.into_iter().map(|place| Some(place? as u64)).collect::<UInt64Array>(), None)?)
}

fn slice(_: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let bounds: Vec<Int64Array> = args[1..].iter().map(to_numbers).collect::<Result<_>>()?;
    let nulls = args.iter().fold(None, |nulls, arg| NullBuffer::union(nulls.as_ref(), arg.logical_nulls().as_ref()));
    slice_dimension(&args[0], (0..count).map(|row| (row, row)).collect(), &bounds, nulls)
}

/// Evaluates `array[lower:upper]…` for the outermost dimension, and recurses into the inner ones.
///
/// `bounds` has two columns per dimension: the lower and the upper bounds. Each `(row, index)` in `places` slices the
/// array `values[index]` with the bounds in that row.
fn slice_dimension(
    values: &ArrayRef,
    places: Vec<(usize, usize)>,
    bounds: &[Int64Array],
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef> {
    let DataType::List(item) = values.data_type() else {
        return Ok(take(values, &UInt64Array::from_iter_values(places.iter().map(|place| place.1 as u64)), None)?);
    };
    let lists = values.as_list::<i32>();
    let kept: Vec<_> = places.into_iter().map(|(row, place)| (row, slice_range(lists, place, bounds, row))).collect();
    let offsets = OffsetBuffer::from_lengths(kept.iter().map(|(_, range)| range.len()));
    let inner = kept.into_iter().flat_map(|(row, range)| range.map(move |place| (row, place))).collect();
    let elements = slice_dimension(lists.values(), inner, bounds.get(2..).unwrap_or_default(), None)?;
    Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, elements, nulls)?))
}

/// Slices the list `lists[place]`, and returns the result as a range of `lists.values()`. The lower bound is
/// `bounds[0][row]` and the upper bound is `bounds[1][row]`. The range is empty if the slice of any inner dimension is
/// empty.
fn slice_range(lists: &ListArray, place: usize, bounds: &[Int64Array], row: usize) -> Range<usize> {
    let elements = element_range(lists, place);
    let [lower, upper, further @ ..] = bounds else { return elements };
    let clamp = |offset: i64| elements.start + offset.clamp(0, elements.len() as i64) as usize;
    let kept = clamp(lower.value(row).saturating_sub(1))..clamp(upper.value(row));
    let is_empty = kept.is_empty()
        || match lists.values().as_list_opt() {
            Some(inner) => slice_range(inner, kept.start, further, row).is_empty(),
            None => !further.is_empty(),
        };
    if is_empty { 0..0 } else { kept }
}
