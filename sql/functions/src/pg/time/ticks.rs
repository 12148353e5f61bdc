//! Converts a number of ticks to an interval, for expressions such as `ts + 1000`.

use std::sync::{Arc, LazyLock};

use arrow::array::ArrayRef;
use arrow::datatypes::{Field, FieldRef, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;

use super::datetime_ops::INTERVAL;
use crate::pg::batch_function::BatchFunction;
use crate::pg::scalar::Call;
use crate::to_numbers;
use sql_context::error::to_datafusion;

/// The function `tick_interval(ticks, nanos_per_tick)`. Its second argument must be a constant.
pub static TICK_INTERVAL: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let result = |_: &[FieldRef]| Ok(Arc::new(Field::new("interval", INTERVAL, true)));
    Arc::new(BatchFunction::udf("tick_interval", result, convert_ticks))
});

fn convert_ticks(_: &Call<'_>, args: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    let nanos_per_tick = to_numbers::<Int64Type>(&args[1])?;
    let intervals = to_numbers::<Int64Type>(&args[0])?.try_unary::<_, IntervalMonthDayNanoType, _>(|ticks| {
        let interval = ticks.checked_mul(nanos_per_tick.value(0)).map(|nanos| IntervalMonthDayNano::new(0, 0, nanos));
        interval.ok_or_else(|| to_datafusion(error!(DatetimeFieldOverflow, "interval out of range")))
    })?;
    Ok(Arc::new(intervals))
}
