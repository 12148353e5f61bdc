//! DIFF, DERIVATIVE, CSUM and similar functions, whose arguments are `(time, value, constants …)`. A NULL value yields
//! NULL and leaves the state unchanged, except in FILL_FORWARD.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, ArrowNativeTypeOp, PrimitiveArray, UInt32Array, new_null_array};
use arrow::compute::{concat, take};
use arrow::datatypes::{ArrowPrimitiveType, DataType, Float64Type, Int8Type, Int64Type, UInt64Type};
use datafusion::common::Result;
use model::error;

use super::{StreamingEvaluator, StreamingFunction, constant_argument};
use crate::aggregate::moving::MovingAverage;
use crate::aggregate::twa::duplicate_timestamp;
use crate::to_numbers;
use sql_context::error::to_datafusion;
use syntax::pgvalue::unit_nanos;

/// Returns the streaming window functions that compute a value from the preceding rows.
pub(super) fn all() -> [StreamingFunction; 7] {
    let double = |data_type: &DataType| widened_type(data_type).map(|_| DataType::Float64);
    let whole = |_: &DataType| Some(DataType::Int64);
    [
        StreamingFunction::new("__diff", 3, difference_type, diff_evaluator),
        StreamingFunction::new("__derivative", 4, double, derivative_evaluator),
        StreamingFunction::new("__csum", 2, widened_type, |first| {
            Ok(match widened_type(first[1].data_type()) {
                Some(DataType::Int64) => csum_evaluator::<Int64Type>(),
                Some(DataType::UInt64) => csum_evaluator::<UInt64Type>(),
                _ => csum_evaluator::<Float64Type>(),
            })
        }),
        StreamingFunction::new("__mavg", 3, double, mavg_evaluator),
        StreamingFunction::new("__statecount", 2, whole, statecount_evaluator),
        StreamingFunction::new("__stateduration", 3, whole, stateduration_evaluator),
        StreamingFunction::new("__fill_forward", 2, |data_type| Some(data_type.clone()), fill_forward_evaluator),
    ]
}

fn widened_type(data_type: &DataType) -> Option<DataType> {
    match data_type {
        _ if data_type.is_unsigned_integer() => Some(DataType::UInt64),
        _ if data_type.is_integer() || data_type.is_null() => Some(DataType::Int64),
        _ => data_type.is_numeric().then_some(DataType::Float64),
    }
}

fn difference_type(data_type: &DataType) -> Option<DataType> {
    let whole = data_type.is_integer() || matches!(data_type, DataType::Boolean | DataType::Timestamp(..));
    if whole { Some(DataType::Int64) } else { widened_type(data_type) }
}

/// Rejects consecutive rows with the same timestamp, because the result would depend on their order.
struct DuplicateTimeCheck {
    function: &'static str,
    last: Option<i64>,
}

impl DuplicateTimeCheck {
    fn checked_ticks(&mut self, arguments: &[ArrayRef]) -> Result<PrimitiveArray<Int64Type>> {
        let ticks = to_numbers::<Int64Type>(&arguments[0])?;
        // A text after the other arguments says that a second key orders the rows of each timestamp.
        let allows_ties = arguments[2..].last().is_some_and(|flag| flag.data_type().is_string());
        if !allows_ties && ticks.iter().flatten().any(|tick| self.last.replace(tick) == Some(tick)) {
            return Err(to_datafusion(duplicate_timestamp(self.function)));
        }
        Ok(ticks)
    }
}

/// Returns an evaluator that calls `step` with the timestamp and value of each row whose value is not NULL.
fn row_evaluator<I: ArrowPrimitiveType, O: ArrowPrimitiveType>(
    function: &'static str,
    mut step: impl FnMut(i64, I::Native) -> Result<Option<O::Native>> + Send + 'static,
) -> Box<dyn StreamingEvaluator> {
    let mut clock = DuplicateTimeCheck { function, last: None };
    Box::new(move |arguments: &[ArrayRef]| {
        let ticks = clock.checked_ticks(arguments)?;
        let values = to_numbers::<I>(&arguments[1])?;
        let mut cells = PrimitiveArray::<O>::builder(values.len());
        for (tick, value) in ticks.values().iter().zip(&values) {
            cells.append_option(value.map_or(Ok(None), |value| step(*tick, value))?);
        }
        Ok(Arc::new(cells.finish()) as ArrayRef)
    })
}

/// Creates the evaluator of DIFF. If its `ignore_option` argument is 1 or 3, negative differences become NULL. Integers
/// wrap around, as in TDengine.
fn diff_evaluator(first: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    fn typed_evaluator<I: ArrowPrimitiveType, O: ArrowPrimitiveType>(
        falls: bool,
        signed: fn(I::Native) -> O::Native,
    ) -> Box<dyn StreamingEvaluator> {
        let mut last = None;
        row_evaluator::<I, O>("diff", move |_, now| {
            let before = last.replace(now).filter(|before| falls || now.is_ge(*before));
            Ok(before.map(|before| signed(now.sub_wrapping(before))))
        })
    }
    let falls = constant_argument(&first[2])? % 2 == 0;
    Ok(match widened_type(first[1].data_type()) {
        Some(DataType::Float64) => typed_evaluator::<Float64Type, Float64Type>(falls, |same| same),
        Some(DataType::UInt64) => typed_evaluator::<UInt64Type, Int64Type>(falls, u64::cast_signed),
        _ => typed_evaluator::<Int64Type, Int64Type>(falls, |same| same),
    })
}

/// Returns the timestamp precision and the time unit of a DERIVATIVE or STATEDURATION call, both in nanoseconds.
/// `first` holds the call's arguments: (timestamp, value, unit). A unit of 0 stands for the timestamp precision.
fn tick_and_unit_nanos(first: &[ArrayRef]) -> Result<(i64, i64)> {
    let tick = if let DataType::Timestamp(unit, _) = first[0].data_type() { unit_nanos(*unit) } else { 1 };
    Ok((tick, Some(constant_argument(&first[2])?).filter(|unit| *unit > 0).unwrap_or(tick)))
}

/// Creates the evaluator of DERIVATIVE, the rate of change between consecutive rows. It subtracts integers exactly and
/// converts only the difference to a double, so that small changes of a large counter are not rounded away.
fn derivative_evaluator(first: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    fn typed_evaluator<I: ArrowPrimitiveType>(
        ticks: f64,
        falls: bool,
        rise: fn(I::Native, I::Native) -> f64,
    ) -> Box<dyn StreamingEvaluator> {
        let mut last = None;
        row_evaluator::<I, Float64Type>("derivative", move |time, now| {
            let before = last.replace((time, now)).filter(|(_, before)| falls || now >= *before);
            Ok(before.map(|(then, before)| rise(before, now) * ticks / time.abs_diff(then) as f64))
        })
    }
    let (tick, unit) = tick_and_unit_nanos(first)?;
    let falls = constant_argument(&first[3])? == 0;
    let ticks = unit as f64 / tick as f64;
    Ok(match first[1].data_type() {
        DataType::UInt64 => {
            typed_evaluator::<UInt64Type>(ticks, falls, |from, to| (i128::from(to) - i128::from(from)) as f64)
        }
        DataType::Int64 => {
            typed_evaluator::<Int64Type>(ticks, falls, |from, to| (i128::from(to) - i128::from(from)) as f64)
        }
        _ => typed_evaluator::<Float64Type>(ticks, falls, |from, to| to - from),
    })
}

fn csum_evaluator<T: ArrowPrimitiveType>() -> Box<dyn StreamingEvaluator> {
    let mut sum = T::Native::ZERO;
    row_evaluator::<T, T>("csum", move |_, value| {
        sum = sum.add_checked(value).map_err(|_| overflow_error())?;
        Ok(Some(sum))
    })
}

fn overflow_error() -> datafusion::error::DataFusionError {
    to_datafusion(error!(NumericValueOutOfRange, "bigint out of range"))
}

fn mavg_evaluator(first: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    let mut average = MovingAverage::new(constant_argument(&first[2])?.unsigned_abs() as usize);
    Ok(row_evaluator::<Float64Type, Float64Type>("mavg", move |_, value| Ok(average.push(value))))
}

/// Creates the evaluator of STATECOUNT, which counts the consecutive rows that meet a condition, and returns -1 for a
/// row that does not. It receives the evaluated condition as the argument after the timestamp.
fn statecount_evaluator(_: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    let mut count = 0;
    Ok(row_evaluator::<Int8Type, Int64Type>("statecount", move |_, holds| {
        count = if holds == 0 { -1 } else { count.max(0) + 1 };
        Ok(Some(count))
    }))
}

fn stateduration_evaluator(first: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    let (tick, unit) = tick_and_unit_nanos(first)?;
    let mut since = None;
    Ok(row_evaluator::<Int8Type, Int64Type>("stateduration", move |time, holds| {
        since = since.or(Some(time)).filter(|_| holds != 0);
        let length = |since| i128::from(time.abs_diff(since)) * i128::from(tick) / i128::from(unit);
        i64::try_from(since.map_or(-1, length)).map(Some).map_err(|_| overflow_error())
    }))
}

fn fill_forward_evaluator(first: &[ArrayRef]) -> Result<Box<dyn StreamingEvaluator>> {
    let mut clock = DuplicateTimeCheck { function: "fill_forward", last: None };
    let mut last = new_null_array(first[1].data_type(), 1);
    Ok(Box::new(move |arguments: &[ArrayRef]| {
        clock.checked_ticks(arguments)?;
        let values = concat(&[&last, &arguments[1]])?;
        let mut known = 0;
        let rows = UInt32Array::from_iter_values((1..values.len()).map(|row| {
            known = if values.is_valid(row) { row } else { known };
            known as u32
        }));
        last = values.slice(known, 1);
        Ok(take(&values, &rows, None)?)
    }))
}
