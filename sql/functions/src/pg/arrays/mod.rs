//! PostgreSQL's array functions, and the helper functions into which `sql_query::compat` rewrites PostgreSQL's syntax.

pub mod any;
mod literal;
mod mixed_elements;
mod subscripts;

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use arrow::array::{
    Array, ArrayRef, AsArray, Int32Array, ListArray, StringBuilder, StructArray, UInt32Builder, make_comparator,
    new_empty_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{SortOptions, cast, take};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Int32Type, Int64Type};
use datafusion::common::utils::base_type;
use datafusion::common::{Result, exec_err, plan_err};
use datafusion::logical_expr::ScalarUDF;

use super::batch_function::{BatchFunction, plain_field};
use super::scalar::Call;
use crate::normal_form::normalize_values;
pub use literal::ArrayLiteral;
pub use literal::parse_array;
pub(super) use mixed_elements::{ELEMENT_FUNCTIONS, accept_mixed_elements};
use sql_context::catalogs::relations::field;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::OidNames as _;

/// Holds the name of the identity function that `compat` wraps around the expressions of a VALUES list, so that the
/// planner can choose the column types later.
pub mod values_marker {
    /// The name of the identity function that wraps the expressions of a VALUES list.
    ///
    /// With a dummy second argument, the function declares its result type as NULL. This hides the real type from
    /// DataFusion until our planner chooses the column's type.
    pub const NAME: &str = "pg_given";
}

/// Returns the function that implements `CAST(x AS text)`.
pub fn text_function() -> &'static Arc<ScalarUDF> {
    static TEXT: LazyLock<Arc<ScalarUDF>> =
        LazyLock::new(|| Arc::new(BatchFunction::udf("pg_text", text_type, to_text)));
    &TEXT
}

/// The SQL name of [`as_nullable`], the identity function that declares its result nullable.
pub const AS_NULLABLE: &str = "pg_maybe";

/// The name of an identity function. A division by its result ignores the setting `division = 'double'`.
pub const EXACT_DIVISOR: &str = "__divisor";
/// Marks the argument for an integer parameter. The planner checks its type, and removes the call.
pub const INTEGER_ARGUMENT: &str = "__integer_argument";
/// Marks the comparisons into which `x = ANY(ARRAY[a, b])` or a similar test was expanded, because the elements of the
/// array share a type. The planner removes the call.
pub const QUANTIFIED: &str = "__quantified";
/// Marks the key of a unique index. The planner replaces the call with a value that is identical for equal keys.
pub const UNIQUE_KEY: &str = "__unique_key";

/// Returns an identity function whose result is declared nullable even if its argument is not.
pub fn as_nullable() -> &'static Arc<ScalarUDF> {
    static MAYBE_NULL: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        Arc::new(BatchFunction::udf(AS_NULLABLE, nullable_type, |_, args, _, _| Ok(Arc::clone(&args[0]))))
    });
    &MAYBE_NULL
}

/// Returns the function that converts an `int2vector` or `oidvector` to an ordinary array, with subscripts starting
/// at 1.
pub fn vector_to_array() -> &'static Arc<ScalarUDF> {
    static MEMBERS: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        Arc::new(BatchFunction::udf("pg_members", vector_array_type, |_, args, _, _| Ok(Arc::clone(&args[0]))))
    });
    &MEMBERS
}

/// Returns the function that extracts the only element of an array. It yields NULL for an empty array, and fails if
/// there are several elements.
pub fn single_element_function() -> &'static Arc<ScalarUDF> {
    static ONLY: LazyLock<Arc<ScalarUDF>> =
        LazyLock::new(|| Arc::new(BatchFunction::udf("pg_only", single_element_type, single_element)));
    &ONLY
}

fn nullable_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let [argument] = fields else { return plan_err!("{AS_NULLABLE} takes one argument") };
    Ok(Arc::new(argument.as_ref().clone().with_nullable(true)))
}

fn values_marker_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let data_type = match fields {
        [only] => only.data_type().clone(),
        _ => DataType::Null,
    };
    Ok(Arc::new(Field::new("given", data_type, true)))
}

/// Returns PostgreSQL's array functions, such as `array_length`, and the internal functions that rewritten statements
/// call, such as `pg_subscript` for `a[i]`.
pub(super) fn functions() -> Vec<ScalarUDF> {
    let [subscript, slice] = subscripts::functions();
    vec![
        subscript,
        slice,
        flatten_function(),
        print_elements_function(),
        BatchFunction::udf(COMPARED_ARRAY, compared_array_type, |_, _, _, _| {
            Err(to_datafusion(model::error!(WrongObjectType, "ANY and ALL require an array on the right side")))
        }),
        BatchFunction::udf("array_dims", |fields| same_type(fields).and(text_type(fields)), array_dims),
        BatchFunction::udf("array_ndims", int4_type, array_ndims),
        BatchFunction::with_optional_arguments("pg_ordinals", |_| Ok(list_field(DataType::Int64)), ordinals),
        BatchFunction::udf("pg_join_pairs", text_type, join_pairs),
        BatchFunction::udf(INTEGER_ARGUMENT, nullable_type, |_, args, _, _| Ok(Arc::clone(&args[0]))),
        BatchFunction::udf(QUANTIFIED, |_| plain_field(DataType::Boolean), |_, args, _, _| Ok(Arc::clone(&args[0]))),
        BatchFunction::udf(UNIQUE_KEY, nullable_type, |_, args, _, _| Ok(Arc::clone(&args[0]))),
        BatchFunction::udf(EXACT_DIVISOR, nullable_type, |_, args, _, _| Ok(Arc::clone(&args[0]))),
        // As in PostgreSQL, an empty array has no dimensions, so its length and its bounds are NULL.
        BatchFunction::udf("array_length", int4_type, |_, args, count, _| {
            map_lengths(args, count, |n| (n > 0).then_some(n))
        }),
        BatchFunction::udf("array_upper", int4_type, |call, args, count, _| match first_subscript(call) {
            0 => map_lengths(args, count, |n| (n > 0).then_some(n - 1)),
            _ => map_lengths(args, count, |n| (n > 0).then_some(n)),
        }),
        BatchFunction::udf("array_lower", int4_type, |call, args, count, _| match first_subscript(call) {
            0 => map_lengths(args, count, |n| (n > 0).then_some(0)),
            _ => map_lengths(args, count, |n| (n > 0).then_some(1)),
        }),
        BatchFunction::udf("cardinality", int4_type, cardinality),
        BatchFunction::udf("pg_array_remove", array_remove_type, array_remove),
        BatchFunction::udf("pg_subscripts", subscripts_type, subscripts),
        single_element_function().as_ref().clone(),
        BatchFunction::udf("pg_array", same_type, null_to_empty),
        BatchFunction::udf("pg_expandarray", expand_type, expand_array),
        BatchFunction::udf("pg_names", texts_type, oids_to_names),
        BatchFunction::udf("pg_typeof", regtype, pg_typeof),
        text_function().as_ref().clone(),
        as_nullable().as_ref().clone(),
        vector_to_array().as_ref().clone(),
        BatchFunction::udf(values_marker::NAME, values_marker_type, |_, args, _, _| Ok(Arc::clone(&args[0]))),
    ]
}

/// The name of the marker `pg_compared_array(x, array)`, which stands for the literal or parameter of `x < ALL(array)`
/// until coercion has made that an array of the type of `x`.
pub const COMPARED_ARRAY: &str = "pg_compared_array";

fn compared_array_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [_, array] if array.data_type().is_nested() => Ok(Arc::clone(array)),
        [member, _] => Ok(list_field(member.data_type().clone())),
        _ => plan_err!("{COMPARED_ARRAY} requires a value and an array"),
    }
}

fn int4_type(_: &[FieldRef]) -> Result<FieldRef> {
    Ok(Arc::new(field("length", PgType::INT4, true)))
}

fn array_remove_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields {
        [_, _] => same_type(fields),
        _ => Err(super::batch_function::undefined_function("array_remove", fields)),
    }
}

fn text_type(_: &[FieldRef]) -> Result<FieldRef> {
    Ok(Arc::new(field("text", PgType::TEXT, true)))
}

fn regtype(_: &[FieldRef]) -> Result<FieldRef> {
    Ok(Arc::new(field("pg_typeof", PgType::REGTYPE, true)))
}

/// Returns an argument as a list array, or `None` if it is an untyped NULL.
pub(crate) fn as_list_array(array: &ArrayRef) -> Result<Option<ListArray>> {
    match array.data_type() {
        DataType::Null => Ok(None),
        DataType::List(_) => Ok(Some(array.as_list::<i32>().clone())),
        DataType::LargeList(item) | DataType::FixedSizeList(item, _) | DataType::ListView(item) => {
            let array = cast(array, &DataType::List(Arc::clone(item)))?;
            Ok(Some(array.as_list::<i32>().clone()))
        }
        other => exec_err!("expected an array, but found type {other}"),
    }
}

/// Returns the length of the given dimension (counted from 1) of an array, or `None` if it has fewer dimensions. All
/// sub-arrays of an array have the same length.
fn dimension_length(lists: &ListArray, row: usize, dimension: i64) -> Option<i32> {
    if dimension <= 1 {
        return (dimension == 1).then(|| lists.value_length(row));
    }
    let inner = lists.values().as_list_opt::<i32>()?;
    (lists.value_length(row) > 0)
        .then(|| dimension_length(inner, lists.value_offsets()[row] as usize, dimension - 1))?
}

/// Implements `array_dims`, which returns the bounds of all dimensions, such as `[1:2][1:3]`.
fn array_dims(call: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let lists = as_list_array(&args[0])?;
    let first = first_subscript(call);
    let bounds = |row: usize| {
        let lists = lists.as_ref().filter(|lists| !element_range(lists, row).is_empty())?;
        let lengths = (1..).map_while(|dimension| dimension_length(lists, row, dimension));
        Some(lengths.map(|length| format!("[{first}:{}]", first + length - 1)).collect::<Vec<_>>().concat())
    };
    Ok(Arc::new((0..count).map(bounds).collect::<arrow::array::StringArray>()))
}

/// Implements `cardinality`, which counts the elements in all dimensions.
fn cardinality(_: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let Some(lists) = as_list_array(&args[0])? else { return Ok(Arc::new(Int32Array::new_null(count))) };
    let count_elements =
        |row: usize| (1..).map_while(|dimension| dimension_length(&lists, row, dimension)).product::<i32>();
    Ok(Arc::new((0..count).map(|row| lists.is_valid(row).then(|| count_elements(row))).collect::<Int32Array>()))
}

/// Implements `array_remove`: removes the elements that equal the second argument, which may be NULL.
fn array_remove(_: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let (Some(lists), DataType::List(item)) = (as_list_array(&args[0])?, result.data_type()) else {
        return Ok(Arc::clone(&args[0]));
    };
    let unwanted = cast(&args[1], item.data_type())?;
    let order =
        make_comparator(&normalize_values(lists.values()), &normalize_values(&unwanted), SortOptions::default())?;
    let mut kept = Vec::new();
    let mut lengths = Vec::with_capacity(count);
    for row in 0..count {
        let offsets = lists.value_offsets();
        let before = kept.len();
        let range = if lists.is_valid(row) { offsets[row]..offsets[row + 1] } else { 0..0 };
        range.filter(|at| order(*at as usize, row).is_ne()).for_each(|at| kept.push(at as u32));
        lengths.push(kept.len() - before);
    }
    let values = take(lists.values(), &arrow::array::UInt32Array::from(kept), None)?;
    let nulls = lists.nulls().cloned();
    Ok(Arc::new(ListArray::new(item.clone(), OffsetBuffer::from_lengths(lengths), values, nulls)))
}

/// Returns `map_length(length)` for each SQL array in `args[0]`, which implements functions such as `array_length` and
/// `array_upper`. `args[1]`, if present, is the dimension to measure; the default is 1.
fn map_lengths(args: &[ArrayRef], count: usize, map_length: fn(i32) -> Option<i32>) -> Result<ArrayRef> {
    let Some(lists) = as_list_array(&args[0])? else { return Ok(Arc::new(Int32Array::new_null(count))) };
    let dimension = match args.get(1) {
        Some(array) => Some(cast(array, &DataType::Int64)?),
        None => None,
    };
    let dimension_at = |row: usize| {
        let Some(dimension) = &dimension else { return Some(1) };
        dimension.is_valid(row).then(|| dimension.as_primitive::<Int64Type>().value(row))
    };
    let value = |row: usize| {
        let dimension = dimension_at(row).filter(|_| lists.is_valid(row))?;
        dimension_length(&lists, row, dimension).and_then(map_length)
    };
    Ok(Arc::new((0..count).map(value).collect::<Int32Array>()))
}

fn subscripts_type(_: &[FieldRef]) -> Result<FieldRef> {
    Ok(Arc::new(field("subscripts", PgType::from_oid(PgType::INT4.array).unwrap_or(PgType::TEXT), true)))
}

/// Returns the values of `generate_subscripts(array, dimension, reverse)` as a list. As in PostgreSQL, subscripts of
/// vector types start at 0.
fn subscripts(call: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    if args.is_empty() {
        return exec_err!("generate_subscripts requires an array argument");
    }
    let first = first_subscript(call);
    let lengths = map_lengths(args, count, Some)?;
    let reverse = args.get(2).and_then(|flags| flags.as_boolean_opt());
    let rows = lengths.as_primitive::<Int32Type>().iter().enumerate().map(|(row, length)| {
        let length = length.unwrap_or(0);
        let reverse = reverse.is_some_and(|flags| flags.value(row));
        Some((0..length).map(move |at| Some(first + if reverse { length - 1 - at } else { at })))
    });
    Ok(Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(rows)))
}

/// Returns the lowest subscript of the first argument: 0 for an `int2vector` or `oidvector`, otherwise 1.
fn first_subscript(call: &Call<'_>) -> i32 {
    i32::from(call.fields.first().is_none_or(|field| PgType::from_field(field).vector_element().is_none()))
}

fn vector_array_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let [argument] = fields else { return plan_err!("pg_members takes one argument") };
    Ok(Arc::new(Field::new("members", argument.data_type().clone(), true)))
}

/// Returns the range that one list occupies in the shared array of elements. The range of a NULL list is empty.
pub(super) fn element_range(lists: &ListArray, row: usize) -> Range<usize> {
    let offsets = lists.value_offsets();
    if lists.is_valid(row) { offsets[row] as usize..offsets[row + 1] as usize } else { 0..0 }
}

/// Returns the type `array` with its innermost element type replaced by `element`: `int[][]` and `text` give
/// `text[][]`. If `array` is not an array type, returns `element`.
pub fn with_element_type(array: &DataType, element: &DataType) -> DataType {
    match array {
        DataType::List(item) => DataType::new_list(with_element_type(item.data_type(), element), true),
        _ => element.clone(),
    }
}

fn list_field(element: DataType) -> FieldRef {
    Arc::new(Field::new("list", DataType::new_list(element, true), true))
}

/// Returns the function that replaces each element of an array with the text that a client would receive for it.
pub fn print_elements_function() -> ScalarUDF {
    BatchFunction::udf(
        "pg_print_elements",
        |fields| plain_field(with_element_type(same_type(fields)?.data_type(), &DataType::Utf8)),
        |call, args, _, _| print_elements(call, &args[0]),
    )
}

fn print_elements(call: &Call<'_>, values: &ArrayRef) -> Result<ArrayRef> {
    if let Some(lists) = values.as_list_opt::<i32>() {
        let texts = print_elements(call, lists.values())?;
        let item = Arc::new(Field::new_list_field(texts.data_type().clone(), true));
        return Ok(Arc::new(ListArray::try_new(item, lists.offsets().clone(), texts, lists.nulls().cloned())?));
    }
    let pg_type = PgType::from_arrow(values.data_type());
    let settings = super::casts::text::value_settings(call)?;
    let print = |at| syntax::pgvalue::value_text(values, at, pg_type, &settings).map_err(to_datafusion);
    Ok(Arc::new((0..values.len()).map(print).collect::<Result<arrow::array::StringArray>>()?))
}

/// Returns the function that flattens a multidimensional array to one dimension.
pub fn flatten_function() -> ScalarUDF {
    BatchFunction::udf("pg_flatten", flat_type, flatten)
}

fn flat_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields.first().map(|field| field.data_type()) {
        Some(array @ DataType::List(_)) => Ok(list_field(base_type(array))),
        _ => same_type(fields),
    }
}

fn flatten(_: &Call<'_>, args: &[ArrayRef], _: usize, result: &FieldRef) -> Result<ArrayRef> {
    let (Some(lists), DataType::List(item)) = (args[0].as_list_opt::<i32>(), result.data_type()) else {
        return Ok(Arc::clone(&args[0]));
    };
    let mut offsets = lists.offsets().clone();
    let mut values = lists.values();
    while let Some(inner) = values.as_list_opt::<i32>() {
        offsets = OffsetBuffer::new(offsets.iter().map(|at| inner.value_offsets()[*at as usize]).collect());
        values = inner.values();
    }
    Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, Arc::clone(values), lists.nulls().cloned())?))
}

/// Returns the row numbers for `f(…) WITH ORDINALITY` as a list `[1, …, n]`. Each argument is an output column of `f`,
/// given as a list, and `n` is the length of the longest. If no argument is a list, `f` returns a single row and `n` is
/// 1.
fn ordinals(_: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let length = |row| args.iter().filter_map(|lists| Some(element_range(lists.as_list_opt()?, row).len())).max();
    let rows = (0..count).map(|row| Some((1..=length(row).unwrap_or(1) as i64).map(Some)));
    Ok(Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(rows)))
}

/// Finishes `string_agg` from a list of (value, separator) pairs. Each value except the first is preceded by its own
/// separator.
fn join_pairs(_: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let lists = args.first().and_then(|lists| lists.as_list_opt::<i32>());
    let columns = lists.and_then(|lists| Some(lists.values().as_struct_opt()?.columns()));
    let (Some(lists), Some([values, separators])) = (lists, columns) else {
        return exec_err!("string_agg expected a list of value and separator pairs");
    };
    if [values, separators].iter().any(|argument| !argument.data_type().is_string() && !argument.data_type().is_null())
    {
        let error =
            model::error!(FeatureNotSupported, "string_agg with a non-constant separator supports only text values");
        return Err(to_datafusion(error));
    }
    let values = cast(values, &DataType::Utf8)?;
    let separators = cast(separators, &DataType::Utf8)?;
    let values = values.as_string::<i32>();
    let separators = separators.as_string::<i32>();
    let mut out = StringBuilder::new();
    for row in 0..count {
        let mut places = element_range(lists, row).filter(|at| values.is_valid(*at));
        let first = places.next().map(|at| values.value(at).to_owned());
        let separator = |at| if separators.is_valid(at) { separators.value(at) } else { "" };
        out.append_option(
            first.map(|first| places.fold(first, |joined, at| joined + separator(at) + values.value(at))),
        );
    }
    Ok(Arc::new(out.finish()))
}

fn single_element_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields.first().map(|field| field.data_type()) {
        Some(DataType::List(item)) => Ok(Arc::new(item.as_ref().clone().with_nullable(true))),
        Some(DataType::Null) => text_type(fields),
        _ => plan_err!("pg_only requires an array argument that holds the rows of a scalar subquery"),
    }
}

/// Returns the only element of each array, or NULL if it is empty. The array holds the collected rows of a correlated
/// scalar subquery.
fn single_element(_: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let Some(lists) = as_list_array(&args[0])? else {
        return Ok(arrow::array::new_null_array(result.data_type(), count));
    };
    let mut indices = UInt32Builder::with_capacity(count);
    for row in 0..count {
        match if lists.is_valid(row) { lists.value_length(row) } else { 0 } {
            0 => indices.append_null(),
            1 => indices.append_value(lists.value_offsets()[row] as u32),
            _ => {
                return Err(to_datafusion(model::error!(
                    CardinalityViolation,
                    "more than one row returned by a subquery used as an expression"
                )));
            }
        }
    }
    Ok(take(lists.values(), &indices.finish(), None)?)
}

/// Returns the field of the first argument, made nullable, as the result field.
pub(super) fn same_type(fields: &[FieldRef]) -> Result<FieldRef> {
    match fields.first() {
        Some(field) => Ok(Arc::new(field.as_ref().clone().with_nullable(true))),
        None => plan_err!("function requires an array argument"),
    }
}

/// Replaces NULL with an empty array, which is the value of `ARRAY(subquery)` if the subquery returns no rows.
fn null_to_empty(_: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let Some(lists) = as_list_array(&args[0])? else { return Ok(Arc::clone(&args[0])) };
    let DataType::List(item) = result.data_type() else {
        return exec_err!("the result of ARRAY() must have a list type");
    };
    if lists.null_count() == 0 {
        return Ok(Arc::new(lists));
    }
    let rows: Vec<_> = (0..count)
        .map(|row| if lists.is_valid(row) { lists.value(row) } else { new_empty_array(item.data_type()) })
        .collect();
    let parts: Vec<&dyn Array> = rows.iter().map(|row| row.as_ref() as &dyn Array).collect();
    let values = if parts.is_empty() { new_empty_array(item.data_type()) } else { arrow::compute::concat(&parts)? };
    let offsets = OffsetBuffer::from_lengths(rows.iter().map(|row| row.len()));
    Ok(Arc::new(ListArray::new(item.clone(), offsets, values, None)))
}

fn pair_fields(value: &DataType) -> Fields {
    Fields::from(vec![Field::new("x", value.clone(), true), Field::new("n", DataType::Int32, true)])
}

fn expand_type(fields: &[FieldRef]) -> Result<FieldRef> {
    let value = match fields.first().map(|field| field.data_type()) {
        Some(DataType::List(item)) => item.data_type().clone(),
        _ => DataType::Int16,
    };
    let item = Field::new("item", DataType::Struct(pair_fields(&value)), true);
    Ok(Arc::new(Field::new("_pg_expandarray", DataType::List(Arc::new(item)), true)))
}

/// Implements `information_schema._pg_expandarray`. Returns a list of (x, n): each element with its 1-based position.
fn expand_array(_: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let DataType::List(item) = result.data_type() else {
        return exec_err!("the result of _pg_expandarray must have a list type");
    };
    let Some(lists) = as_list_array(&args[0])? else {
        return Ok(arrow::array::new_null_array(result.data_type(), count));
    };
    let mut numbers = Vec::new();
    let mut indices = UInt32Builder::new();
    let mut lengths = Vec::with_capacity(count);
    for row in 0..count {
        let length = if lists.is_valid(row) { lists.value_length(row) } else { 0 };
        let start = lists.value_offsets()[row];
        for at in 0..length {
            indices.append_value((start + at) as u32);
            numbers.push(at + 1);
        }
        lengths.push(length as usize);
    }
    let values = take(lists.values(), &indices.finish(), None)?;
    let DataType::Struct(fields) = item.data_type() else {
        return exec_err!("the elements returned by _pg_expandarray must be pairs");
    };
    let pairs = StructArray::try_new(fields.clone(), vec![values, Arc::new(Int32Array::from(numbers))], None)?;
    Ok(Arc::new(ListArray::new(item.clone(), OffsetBuffer::from_lengths(lengths), Arc::new(pairs), None)))
}

fn texts_type(_: &[FieldRef]) -> Result<FieldRef> {
    Ok(Arc::new(field("names", PgType::from_oid(PgType::TEXT.array).unwrap_or(PgType::TEXT), true)))
}

/// Converts arrays of OIDs to arrays of names, as `regtype[]` and similar types print them.
fn oids_to_names(call: &Call<'_>, args: &[ArrayRef], count: usize, result: &FieldRef) -> Result<ArrayRef> {
    let Some(lists) = as_list_array(&args[0])? else {
        return Ok(arrow::array::new_null_array(result.data_type(), count));
    };
    let DataType::List(item) = result.data_type() else {
        return exec_err!("the result of pg_names must have a list type");
    };
    let values = cast(lists.values(), &DataType::Int64)?;
    let oids = values.as_primitive::<arrow::datatypes::Int64Type>();
    let kind = match args.get(1).map(|kind| kind.as_string::<i32>()).filter(|kinds| !kinds.is_empty()) {
        Some(kinds) => sql_context::catalogs::relations::type_by_typname(kinds.value(0)).unwrap_or(PgType::REGTYPE),
        None => PgType::REGTYPE,
    };
    let mut out = StringBuilder::new();
    for oid in oids {
        let oid = oid.and_then(|oid| u32::try_from(oid).ok());
        let name = |oid| call.session.and_then(|session| session.as_ref().name(kind, oid));
        out.append_option(oid.map(|oid| name(oid).unwrap_or_else(|| oid.to_string())));
    }
    let nulls = lists.nulls().cloned();
    Ok(Arc::new(ListArray::new(item.clone(), lists.offsets().clone(), Arc::new(out.finish()), nulls)))
}

fn pg_typeof(call: &Call<'_>, _: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let oid = call.fields.first().map_or(0, |field| match field.data_type() {
        DataType::Null => PgType::UNKNOWN.oid,
        _ => PgType::from_field(field).oid,
    });
    let oid = i32::try_from(oid).unwrap_or_default();
    Ok(Arc::new(Int32Array::from(vec![oid; count])))
}

/// Implements `CAST(x AS text)`, printing each value as PostgreSQL does.
pub(super) fn to_text(call: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let array = &args[0];
    match array.data_type() {
        DataType::Utf8 if PgType::from_field(&call.fields[0]) == PgType::BPCHAR => {
            let bare = |text: Option<&str>| text.map(|text| text.trim_end_matches(' ').to_owned());
            return Ok(Arc::new(array.as_string::<i32>().iter().map(bare).collect::<arrow::array::StringArray>()));
        }
        DataType::Utf8 => return Ok(Arc::clone(array)),
        DataType::LargeUtf8 | DataType::Utf8View | DataType::Null => return Ok(cast(array, &DataType::Utf8)?),
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 | DataType::Boolean
            if !PgType::from_field(&call.fields[0]).is_oid_alias() =>
        {
            return Ok(cast(array, &DataType::Utf8)?);
        }
        _ => {}
    }
    let mut out = StringBuilder::with_capacity(count, count * 8);
    let settings = super::casts::text::value_settings(call)?;
    let pg_type = PgType::from_field(&call.fields[0]);
    for row in 0..count {
        out.append_option(syntax::pgvalue::value_text(array, row, pg_type, &settings).map_err(to_datafusion)?);
    }
    Ok(Arc::new(out.finish()))
}

/// Implements `array_ndims`. An empty array has no dimensions.
fn array_ndims(_: &Call<'_>, args: &[ArrayRef], count: usize, _: &FieldRef) -> Result<ArrayRef> {
    let [array] = args else { return plan_err!("array_ndims requires one array") };
    let lists = as_list_array(array)?;
    let dimensions = |row: usize| {
        let lists = lists.as_ref().filter(|lists| !element_range(lists, row).is_empty())?;
        Some((1..).map_while(|dimension| dimension_length(lists, row, dimension)).count() as i32)
    };
    Ok(Arc::new((0..count).map(dimensions).collect::<arrow::array::Int32Array>()))
}
