//! Makes floats, intervals, and arrays and records of them identical if they are equal in SQL, so that Arrow can
//! compare them.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, ListArray, StructArray};
use arrow::datatypes::{IntervalMonthDayNano, IntervalMonthDayNanoType};
use datafusion::common::utils::normalize_float_zero;
use model::types::interval::length_nanos;

use crate::pg::time::datetime_ops::DAY_NS;
use syntax::literal::normalize_nan;

/// Returns values of the same type that Arrow compares and sorts as PostgreSQL does the given ones.
pub(crate) fn normalize_values(values: &ArrayRef) -> ArrayRef {
    if let Some(lists) = values.as_list_opt::<i32>() {
        let (item, offsets, elements, nulls) = lists.clone().into_parts();
        return Arc::new(ListArray::new(item, offsets, normalize_values(&elements), nulls));
    }
    if let Some(records) = values.as_struct_opt().filter(|records| records.num_columns() > 0) {
        let (fields, columns, nulls) = records.clone().into_parts();
        return Arc::new(StructArray::new(fields, columns.iter().map(normalize_values).collect(), nulls));
    }
    match values.as_primitive_opt::<IntervalMonthDayNanoType>() {
        Some(intervals) => Arc::new(intervals.unary::<_, IntervalMonthDayNanoType>(normalize_interval)),
        None => normalize_nan(normalize_float_zero(values)),
    }
}

/// Moves as much of the length as possible to the months, and then to the days.
fn normalize_interval(interval: IntervalMonthDayNano) -> IntervalMonthDayNano {
    let mut rest = length_nanos(interval);
    let [months, days] = [30 * DAY_NS, DAY_NS].map(i128::from).map(|unit| {
        let count = rest.div_euclid(unit).clamp(i32::MIN.into(), i32::MAX.into());
        rest -= count * unit;
        count as i32
    });
    IntervalMonthDayNano::new(months, days, rest as i64)
}
