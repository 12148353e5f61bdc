//! The final steps of TDengine's SPREAD, ELAPSED and TWA. SPREAD and ELAPSED are scalar functions over the results of
//! aggregates. TWA is a window function, because it needs rows from the neighboring time windows.

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::cmp::{gt_eq, lt};
use datafusion::arrow::compute::kernels::numeric::sub;
use datafusion::arrow::compute::kernels::zip::zip;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type, UInt64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::TypeSignature;
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{PartitionEvaluator, ScalarUDF, Signature, Volatility, WindowUDF, WindowUDFImpl};
use model::error;

use super::aggregate::twa::{decode_points, window_averages};
use super::to_numbers;
use crate::pg::batch_function::{BatchFunction, plain_field};
use crate::pg::scalar::Call;
use crate::pg::time::infinity::check_finite;
use sql_context::error::to_datafusion;
use syntax::pgvalue::unit_nanos;

/// Returns `__spread` and `__elapsed`, which compute TDengine's SPREAD and ELAPSED from a group's minimum and maximum.
#[must_use]
pub fn scalar_functions() -> Vec<ScalarUDF> {
    let spread_field = |fields: &[FieldRef]| match fields[0].data_type() {
        given if given.is_numeric() || matches!(given, DataType::Null | DataType::Timestamp(..)) => {
            plain_field(DataType::Float64)
        }
        _ => Err(to_datafusion(error!(UndefinedFunction, "spread requires a numeric or timestamp argument"))),
    };
    let elapsed_field =
        |fields: &[FieldRef]| require_time_unit(fields[0].data_type()).and(plain_field(DataType::Float64));
    vec![
        BatchFunction::immutable("__spread", TypeSignature::VariadicAny, spread_field, |_, arrays, _, _| {
            arrays.iter().try_for_each(check_finite)?;
            Ok(Arc::new(subtract_to_doubles(&arrays[1], &arrays[0])?))
        }),
        BatchFunction::immutable("__elapsed", TypeSignature::VariadicAny, elapsed_field, compute_elapsed),
    ]
}

fn require_time_unit(data_type: &DataType) -> Result<arrow::datatypes::TimeUnit> {
    match data_type {
        DataType::Timestamp(unit, _) => Ok(*unit),
        _ => Err(to_datafusion(error!(UndefinedFunction, "elapsed requires a timestamp argument"))),
    }
}

/// Computes `__elapsed(min, max, unit)`. `unit` is the result's unit in nanoseconds, or 0 for the timestamp precision.
///
/// For a time window, `__elapsed` also takes the first and last timestamp of the whole partition, and the window's
/// start and end. It measures from the start if there are rows before the window, and up to the end if there are rows
/// after it.
fn compute_elapsed(_: &Call<'_>, arrays: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    let time_unit = require_time_unit(arrays[0].data_type())?;
    arrays[..2].iter().try_for_each(check_finite)?;
    let spans = match arrays {
        [min, max, _, first, last, start, end] => {
            // Use the window's boundary if the partition has rows beyond it.
            let low = zip(&lt(first, start)?, start, min)?;
            let high = zip(&gt_eq(last, end)?, end, max)?;
            let spans = subtract_to_doubles(&low, &high)?;
            let nulls = min.nulls().cloned();
            Float64Array::new(spans.values().clone(), nulls)
        }
        _ => subtract_to_doubles(&arrays[0], &arrays[1])?,
    };
    let unit = cast(&arrays[2], &DataType::Int64)?;
    let unit = unit.as_primitive::<Int64Type>().iter().next().flatten().unwrap_or(0);
    let scale = if unit == 0 { 1.0 } else { unit_nanos(time_unit) as f64 / unit as f64 };
    Ok(Arc::new(spans.unary::<_, Float64Type>(|span| span * scale)))
}

/// Returns the window function `__twa`, which computes the time-weighted average of each INTERVAL window.
#[must_use]
pub fn window_functions() -> Vec<WindowUDF> {
    vec![WindowUDF::from(TwaWindowFunction { signature: Signature::variadic_any(Volatility::Immutable) })]
}

/// Returns `high - low` as doubles. Integers and timestamps are subtracted exactly first, because converting large
/// operands to doubles would lose digits.
fn subtract_to_doubles(low: &ArrayRef, high: &ArrayRef) -> Result<Float64Array> {
    let data_type = low.data_type();
    if *data_type == DataType::UInt64 {
        let pairs = low.as_primitive::<UInt64Type>().iter().zip(high.as_primitive::<UInt64Type>());
        return Ok(pairs.map(|(low, high)| Some(high?.abs_diff(low?) as f64)).collect());
    }
    if matches!(data_type, DataType::Timestamp(..)) || data_type.is_integer() {
        let low = cast(low, &DataType::Int64)?;
        let high = cast(high, &DataType::Int64)?;
        let pairs = low.as_primitive::<Int64Type>().iter().zip(high.as_primitive::<Int64Type>());
        return Ok(pairs.map(|(low, high)| Some((i128::from(high?) - i128::from(low?)) as f64)).collect());
    }
    if data_type.is_decimal()
        && let Ok(exact) = sub(high, low)
    {
        return to_numbers(&exact);
    }
    to_numbers(&sub(&to_numbers::<Float64Type>(high)?, &to_numbers::<Float64Type>(low)?)?)
}

/// The window function `__twa(points, start, end)`, which returns the time-weighted average of a time window. See
/// [`super::aggregate::twa`].
#[derive(Debug, PartialEq, Eq, Hash)]
struct TwaWindowFunction {
    signature: Signature,
}

impl WindowUDFImpl for TwaWindowFunction {
    fn name(&self) -> &'static str {
        "__twa"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(args.name(), DataType::Float64, true)))
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(TwaEvaluator))
    }
}

/// Evaluates `__twa` for all time windows of a partition at once.
#[derive(Debug)]
struct TwaEvaluator;

impl PartitionEvaluator for TwaEvaluator {
    fn evaluate_all(&mut self, values: &[ArrayRef], _: usize) -> Result<ArrayRef> {
        let [start, end] = [cast(&values[1], &DataType::Int64)?, cast(&values[2], &DataType::Int64)?];
        let start = start.as_primitive::<Int64Type>();
        let end = end.as_primitive::<Int64Type>();
        // The last tick of a window is the one before its end.
        let spans: Vec<(i64, i64)> =
            start.values().iter().zip(end.values()).map(|(start, end)| (*start, end - 1)).collect();
        let points = |list: Option<ArrayRef>| list.as_ref().map(decode_points).unwrap_or_default();
        let windows: Vec<_> = values[0].as_list::<i32>().iter().map(points).collect();
        Ok(Arc::new(Float64Array::from(window_averages(&windows, &spans))))
    }

    fn evaluate(&mut self, _: &[ArrayRef], _: &Range<usize>) -> Result<ScalarValue> {
        Err(to_datafusion(model::Error::internal("twa can only be evaluated for a whole partition")))
    }
}
