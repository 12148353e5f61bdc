//! Keeps each call of a function short, so that its statement can be stopped even if its arguments are very long.
//!
//! A function copies its constants once for each row, so long ones divide a batch into slices. Some of DataFusion's
//! functions also compare each part of one argument with each part of the other. If both are long, a hash table
//! replaces that search.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use arrow::array::{Array, AsArray, BooleanArray, StringArray};
use arrow::compute::kernels::length::length;
use arrow::compute::{cast, concat, max};
use arrow::datatypes::{DataType, Int64Type};
use arrow::row::{RowConverter, SortField};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::FunctionRegistry;
use datafusion::functions_nested::array_has::{array_has_all_udf, array_has_any_udf};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF};

use crate::invoke_on_arrays;
use crate::pg::arrays::as_list_array;
use crate::wrapper::wrap_function;
use sql_context::memory::query_context::check_cancelled;

/// The most bytes that the copies of the constants take in one slice.
const SLICE_BYTES_MAX: usize = 4 << 20;
/// The most bytes or elements of an argument that is not long.
const SHORT_LENGTH_MAX: i64 = 128;

/// Replaces the functions whose work is the product of the lengths of their arguments.
///
/// # Errors
///
/// Fails if one of the functions is missing from the registry.
pub fn shorten_calls(registry: &mut dyn FunctionRegistry) -> Result<()> {
    for name in ["btrim", "ltrim", "rtrim"] {
        registry.register_udf(wrap_sliced(registry.udf(name)?, invoke_trim))?;
    }
    for name in ["array_position", "array_positions"] {
        registry.register_udf(wrap_sliced(registry.udf(name)?, ScalarUDF::invoke_with_args))?;
    }
    for function in containment_functions() {
        registry.register_udf(Arc::clone(function))?;
    }
    Ok(())
}

/// Returns the functions for `@>` and `&&` of arrays.
pub fn containment_functions() -> &'static [Arc<ScalarUDF>; 2] {
    static FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 2]> =
        LazyLock::new(|| [array_has_all_udf(), array_has_any_udf()].map(|inner| wrap_sliced(inner, invoke_contains)));
    &FUNCTIONS
}

/// Calls `invoke` for each slice of a batch, and joins the results.
pub(crate) fn invoke_in_slices(
    call: ScalarFunctionArgs,
    invoke: impl Fn(ScalarFunctionArgs) -> Result<ColumnarValue>,
) -> Result<ColumnarValue> {
    let has_arrays = call.args.iter().any(|arg| matches!(arg, ColumnarValue::Array(_)));
    let slice_rows = if has_arrays { count_slice_rows(&call.args) } else { usize::MAX };
    if call.number_rows <= slice_rows {
        return invoke(call);
    }

    let mut results = Vec::new();
    for start in (0..call.number_rows).step_by(slice_rows) {
        check_cancelled()?;
        let mut slice = ScalarFunctionArgs { number_rows: slice_rows.min(call.number_rows - start), ..call.clone() };
        let rows = slice.number_rows;
        for arg in &mut slice.args {
            if let ColumnarValue::Array(values) = arg {
                *values = values.slice(start, rows);
            }
        }
        results.push(invoke(slice)?.into_array(rows)?);
    }
    Ok(ColumnarValue::Array(concat(&results.iter().map(AsRef::as_ref).collect::<Vec<_>>())?))
}

fn count_slice_rows(args: &[ColumnarValue]) -> usize {
    let constant_bytes = args.iter().map(|arg| match arg {
        ColumnarValue::Scalar(ScalarValue::List(list)) => list.to_data().get_slice_memory_size().unwrap_or(0),
        ColumnarValue::Scalar(constant) => constant.size() - size_of::<ScalarValue>(),
        ColumnarValue::Array(_) => 0,
    });
    (SLICE_BYTES_MAX / constant_bytes.sum::<usize>().max(1)).max(1)
}

/// Wraps a function, so that `invoke` gets one slice at a time.
fn wrap_sliced(
    inner: Arc<ScalarUDF>,
    invoke: fn(&ScalarUDF, ScalarFunctionArgs) -> Result<ColumnarValue>,
) -> Arc<ScalarUDF> {
    wrap_function(inner, move |function, call| invoke_in_slices(call, |slice| invoke(function, slice)))
}

/// Returns whether a call has two arguments, each with a long text or array in some row.
fn has_two_long_arguments(call: &ScalarFunctionArgs) -> Result<bool> {
    let is_long = |arg: &ColumnarValue| -> Result<bool> {
        let values = ColumnarValue::values_to_arrays(std::slice::from_ref(arg))?;
        let Ok(lengths) = length(&values[0]) else { return Ok(false) };
        Ok(max(cast(&lengths, &DataType::Int64)?.as_primitive::<Int64Type>()) > Some(SHORT_LENGTH_MAX))
    };
    let [first, second] = &call.args[..] else { return Ok(false) };
    Ok(is_long(second)? && is_long(first)?)
}

fn invoke_trim(function: &ScalarUDF, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
    if !has_two_long_arguments(&call)? {
        return function.invoke_with_args(call);
    }
    invoke_on_arrays(&call, |arrays, _| {
        let texts = cast(&arrays[0], &DataType::Utf8)?;
        let sets = cast(&arrays[1], &DataType::Utf8)?;
        let trimmed = texts.as_string::<i32>().iter().zip(sets.as_string::<i32>()).map(|(text, set)| {
            check_cancelled()?;
            let (Some(text), Some(set)) = (text, set) else { return Ok(None) };
            let set: HashSet<char> = set.chars().collect();
            let is_trimmed = |letter| set.contains(&letter);
            Ok(Some(match function.name() {
                "ltrim" => text.trim_start_matches(is_trimmed),
                "rtrim" => text.trim_end_matches(is_trimmed),
                _ => text.trim_matches(is_trimmed),
            }))
        });
        Ok(cast(&trimmed.collect::<Result<StringArray>>()?, call.return_type())?)
    })
}

fn invoke_contains(function: &ScalarUDF, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
    if !has_two_long_arguments(&call)? {
        return function.invoke_with_args(call);
    }
    invoke_on_arrays(&call, |arrays, rows| {
        let (Some(wholes), Some(parts)) = (as_list_array(&arrays[0])?, as_list_array(&arrays[1])?) else {
            return Ok(Arc::new(BooleanArray::new_null(rows)));
        };
        let converter = RowConverter::new(vec![SortField::new(wholes.value_type())])?;
        let contains = |row: usize| -> Result<Option<bool>> {
            check_cancelled()?;
            if wholes.is_null(row) || parts.is_null(row) {
                return Ok(None);
            }
            let whole = converter.convert_columns(&[wholes.value(row)])?;
            let part = converter.convert_columns(&[parts.value(row)])?;
            let members: HashSet<_> = whole.iter().collect();
            let is_member = |element| members.contains(&element);
            let needs_all = function.name() == "array_has_all";
            Ok(Some(if needs_all { part.iter().all(is_member) } else { part.iter().any(is_member) }))
        };
        Ok(Arc::new((0..rows).map(contains).collect::<Result<BooleanArray>>()?))
    })
}
