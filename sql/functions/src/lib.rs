//! SQL functions that DataFusion lacks, or that behave differently in DataFusion than in PostgreSQL and TDengine.
//!
//! They include time windows, TDengine's aggregates and row functions ([`timeseries`], [`streaming`]), and PostgreSQL's
//! functions ([`pg`]). [`size_limit`] limits the size of the results of DataFusion's built-in functions.

pub mod aggregate;
pub mod asof_marker;
pub mod cast_markers;
pub mod chain;
pub mod checked;
pub mod concatenation;
pub mod equal_runs;
pub mod floats;
pub mod grid;
pub mod long_values;
mod normal_form;
pub mod pg;
pub mod portable;
pub mod row_key;
pub mod size_limit;
pub mod streaming;
pub mod strict;
pub mod timeseries;
pub mod window;
mod wrapper;

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, PrimitiveArray};

use datafusion::arrow::datatypes::{ArrowPrimitiveType, DataType, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs};

/// Implements the traits by which DataFusion compares functions, for a type that is identified by a key such as its
/// name.
#[macro_export]
macro_rules! identify_by {
    ($type:ty, |$value:ident| $key:expr) => {
        impl PartialEq for $type {
            fn eq(&self, other: &Self) -> bool {
                let [one, other] = [self, other].map(|$value| $key);
                one == other
            }
        }

        impl Eq for $type {}

        impl std::hash::Hash for $type {
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                let $value = self;
                std::hash::Hash::hash(&$key, state);
            }
        }
    };
}

/// Calls `body` with the arguments as arrays and the number of rows. If all arguments are scalars, the arrays have one
/// row and the result is a scalar too.
pub fn invoke_on_arrays(
    args: &ScalarFunctionArgs,
    body: impl FnOnce(&[ArrayRef], usize) -> Result<ArrayRef>,
) -> Result<ColumnarValue> {
    let scalars = args.args.iter().all(|value| matches!(value, ColumnarValue::Scalar(_)));
    let rows = if scalars { 1 } else { args.number_rows };
    let arrays = args.args.iter().map(|value| value.to_array(rows)).collect::<Result<Vec<_>>>()?;
    let result = body(&arrays, rows)?;
    Ok(match result.data_type() {
        _ if !scalars => ColumnarValue::Array(result),
        // `try_from_array` would lose the metadata of the list's elements.
        DataType::List(_) => ColumnarValue::Scalar(ScalarValue::List(Arc::new(result.as_list::<i32>().clone()))),
        _ => ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?),
    })
}

/// Raises the values of a bigint argument that are below `least` to it.
pub(crate) fn raise_to(argument: &mut ColumnarValue, least: i64) {
    match argument {
        ColumnarValue::Scalar(ScalarValue::Int64(Some(number))) => *number = least.max(*number),
        ColumnarValue::Array(array) if let Some(numbers) = array.as_primitive_opt::<Int64Type>() => {
            *array = Arc::new(numbers.unary::<_, Int64Type>(|number| number.max(least)));
        }
        _ => {}
    }
}

/// Converts an array to the numeric type `T`. A timestamp becomes the time since the epoch in its own unit (ms, µs or
/// ns).
pub fn to_numbers<T: ArrowPrimitiveType>(cells: &ArrayRef) -> Result<PrimitiveArray<T>> {
    match cells.as_primitive_opt() {
        Some(same) => Ok(same.clone()),
        None => Ok(floats::cast_nearest(cells, &T::DATA_TYPE)?.as_primitive().clone()),
    }
}
