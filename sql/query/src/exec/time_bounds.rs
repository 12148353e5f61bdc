//! Converts comparisons between the timestamp key and a value into the range of keys that a scan must read.

use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use model::TimeRange;
use syntax::pgvalue::nullable_instant_nanos;

pub(crate) const EMPTY_RANGE: TimeRange = TimeRange { min: 1, max: 0 };

/// Returns the range of stored timestamps `t` for which `t op value` holds. `tick` is the unit of those timestamps in
/// nanoseconds, such as 1,000,000 for milliseconds.
///
/// Returns `None` if `value` is not a timestamp with time zone, or if `op` is not a comparison.
#[must_use]
pub(crate) fn comparison_to_range(op: Operator, value: &ScalarValue, tick: i64) -> Option<TimeRange> {
    if matches!(op, Operator::IsDistinctFrom | Operator::IsNotDistinctFrom) {
        return None;
    }
    if value.is_null() {
        return matches!(value, ScalarValue::Null)
            .then_some(EMPTY_RANGE)
            .or_else(|| nullable_instant_nanos(value).map(|_| EMPTY_RANGE));
    }
    let nanos = nullable_instant_nanos(value)??;
    let tick = i128::from(tick);
    let floor = nanos.div_euclid(tick);
    let whole = nanos.rem_euclid(tick) == 0;
    let ceil = if whole { floor } else { floor + 1 };
    let (min, max) = match op {
        Operator::Eq if whole => (floor, floor),
        Operator::Eq => (1, 0),
        Operator::Gt => (floor + 1, i128::from(i64::MAX)),
        Operator::GtEq => (ceil, i128::from(i64::MAX)),
        Operator::Lt => (i128::from(i64::MIN), ceil - 1),
        Operator::LtEq => (i128::from(i64::MIN), floor),
        _ => return None,
    };
    let clamp = |n: i128| n.clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64;
    Some(if min > max { EMPTY_RANGE } else { TimeRange { min: clamp(min), max: clamp(max) } })
}
