//! Converts to and from timestamps with nanoseconds, which hold only the years 1677 to 2262. The planner inserts the
//! two SQL functions where such a timestamp meets a time outside that range.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Int64Type, TimeUnit};
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::{ScalarUDF, TypeSignature};

use super::{infinity, is_infinite};
use crate::pg::batch_function::{BatchFunction, plain_field};
use syntax::literal::round_nanos;
use syntax::pgvalue::unit_nanos;

/// Converts a date or timestamp to nanoseconds. A time outside their range becomes the first or last finite one, which
/// is good enough for a comparison.
pub static CLAMP_TO_NANOS: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Arc::new(BatchFunction::immutable(
        "pg_clamp_to_nanos",
        TypeSignature::Any(1),
        |fields| field_with_unit(fields, TimeUnit::Nanosecond),
        |_, args, _, result| clamp_to_nanos(&args[0], result),
    ))
});

/// Rounds a timestamp with nanoseconds to one with microseconds.
pub static ROUND_TO_MICROS: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Arc::new(BatchFunction::immutable(
        "pg_round_to_micros",
        TypeSignature::Any(1),
        |fields| field_with_unit(fields, TimeUnit::Microsecond),
        |_, args, _, result| map_finite_ticks(&args[0], result, to_micros),
    ))
});

/// Rounds a time with nanoseconds to microseconds, as INSERT does.
pub fn round_to_micros(value: &mut ScalarValue) {
    if let ScalarValue::TimestampNanosecond(Some(nanos), zone) = value {
        *value = ScalarValue::TimestampMicrosecond(Some(to_micros(*nanos)), zone.take());
    }
}

fn to_micros(nanos: i64) -> i64 {
    (round_nanos(nanos.into(), 6) / 1000) as i64
}

fn field_with_unit(fields: &[FieldRef], unit: TimeUnit) -> Result<FieldRef> {
    match fields.first().map(|field| field.data_type()) {
        Some(DataType::Timestamp(_, zone)) => plain_field(DataType::Timestamp(unit, zone.clone())),
        Some(DataType::Date32) => plain_field(DataType::Timestamp(unit, None)),
        _ => plan_err!("the argument must be a date or a timestamp"),
    }
}

fn clamp_to_nanos(times: &ArrayRef, result: &FieldRef) -> Result<ArrayRef> {
    let DataType::Timestamp(unit, _) = times.data_type() else {
        return clamp_to_nanos(&infinity::cast(times, &DataType::Timestamp(TimeUnit::Second, None))?, result);
    };
    map_finite_ticks(times, result, |ticks| ticks.saturating_mul(unit_nanos(*unit)).clamp(i64::MIN + 1, i64::MAX - 1))
}

fn map_finite_ticks(times: &ArrayRef, result: &FieldRef, convert: impl Fn(i64) -> i64) -> Result<ArrayRef> {
    let ticks = cast(times, &DataType::Int64)?;
    let convert_finite = |ticks| if is_infinite(ticks) { ticks } else { convert(ticks) };
    let converted = ticks.as_primitive::<Int64Type>().unary::<_, Int64Type>(convert_finite);
    Ok(cast(&converted, result.data_type())?)
}
