//! Functions that DataFusion lacks or has otherwise than PostgreSQL and TDengine: windows of time, TDengine's aggregates
//! and row functions ([`timeseries`], [`walk`]), PostgreSQL's functions ([`pg`]). [`bounded`] limits what DataFusion's own make.

pub mod aggregate;
pub(crate) mod bounded;
pub(crate) mod cast_markers;
pub(crate) mod chain;
pub(crate) mod checked;
pub(crate) mod concatenation;
pub(crate) mod floats;
pub mod grid;
pub(crate) mod nearest;
pub mod pg;
pub(crate) mod strict;
pub mod timeseries;
pub(crate) mod walk;
pub mod window;

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, PrimitiveArray};

use datafusion::arrow::datatypes::{ArrowPrimitiveType, DataType};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs};

/// Calls `body` with the arguments as arrays and their length: one row if all are scalars, and then so is the result.
pub(crate) fn on_arrays(
    args: &ScalarFunctionArgs,
    body: impl FnOnce(&[ArrayRef], usize) -> Result<ArrayRef>,
) -> Result<ColumnarValue> {
    let scalars = args.args.iter().all(|value| matches!(value, ColumnarValue::Scalar(_)));
    let rows = if scalars { 1 } else { args.number_rows };
    let arrays = args.args.iter().map(|value| value.to_array(rows)).collect::<Result<Vec<_>>>()?;
    let result = body(&arrays, rows)?;
    Ok(match result.data_type() {
        _ if !scalars => ColumnarValue::Array(result),
        // The metadata of its members would be lost.
        DataType::List(_) => ColumnarValue::Scalar(ScalarValue::List(Arc::new(result.as_list::<i32>().clone()))),
        _ => ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?),
    })
}

/// The cells as numbers of one type; times as their ticks.
pub(crate) fn numbers<T: ArrowPrimitiveType>(cells: &ArrayRef) -> Result<PrimitiveArray<T>> {
    match cells.as_primitive_opt() {
        Some(same) => Ok(same.clone()),
        None => Ok(floats::nearest(cells, &T::DATA_TYPE)?.as_primitive().clone()),
    }
}
