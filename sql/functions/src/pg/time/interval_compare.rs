//! Comparison of intervals. PostgreSQL compares them by length, counting 30 days per month and 24 hours per day.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, Decimal128Array, IntervalMonthDayNanoArray};
use arrow::datatypes::{DataType, FieldRef, IntervalMonthDayNano};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use datafusion::logical_expr::TypeSignature;
use model::types::interval::length_nanos;

use super::datetime_ops::{INTERVAL, to_intervals};
use crate::pg::batch_function::{BatchFunction, plain_field};

static LENGTH: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let returns = |_: &[FieldRef]| plain_field(DataType::Decimal128(38, 0));
    Arc::new(BatchFunction::immutable("interval_length", TypeSignature::Any(1), returns, |_, arrays, _, _| {
        let lengths: Decimal128Array =
            to_intervals(&arrays[0])?.iter().map(|length| length.map(length_nanos)).collect();
        Ok(Arc::new(lengths.with_precision_and_scale(38, 0)?))
    }))
});

/// Returns the function that computes an interval's sort key, so that intervals are ordered as in PostgreSQL.
pub fn length_function() -> &'static Arc<ScalarUDF> {
    &LENGTH
}

/// Returns the function that selects the longest or shortest of its non-NULL interval arguments. On a tie it selects
/// the first.
pub fn extreme_function(greatest: bool) -> Arc<ScalarUDF> {
    let create =
        |name, body| BatchFunction::immutable(name, TypeSignature::VariadicAny, |_| plain_field(INTERVAL), body);
    Arc::new(match greatest {
        true => create("longest", |_, arrays, count, _| select_extremes(arrays, count, true)),
        false => create("shortest", |_, arrays, count, _| select_extremes(arrays, count, false)),
    })
}

fn select_extremes(arrays: &[ArrayRef], count: usize, greatest: bool) -> Result<ArrayRef> {
    let columns = arrays.iter().map(to_intervals).collect::<Result<Vec<_>>>()?;
    let better = |left: IntervalMonthDayNano, right: IntervalMonthDayNano| match greatest {
        true => length_nanos(right) > length_nanos(left),
        false => length_nanos(right) < length_nanos(left),
    };
    let best_in_row = |row: usize| {
        let given = columns.iter().filter(|column| column.is_valid(row)).map(|column| column.value(row));
        given.reduce(|left, right| if better(left, right) { right } else { left })
    };
    Ok(Arc::new((0..count).map(best_in_row).collect::<IntervalMonthDayNanoArray>()))
}
