//! Converts to and from timestamps with nanoseconds, which hold only the years 1677 to 2262. The planner inserts these
//! functions where such a timestamp meets a time outside that range.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, ListArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Int64Type, TimeUnit};
use datafusion::common::utils::base_type;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::{ScalarUDF, TypeSignature};
use model::error;

use super::{infinity, is_infinite};
use crate::pg::batch_function::{BatchFunction, Body, ReturnFieldFn, plain_field};
use sql_context::error::to_datafusion;
use syntax::literal::round_nanos;
use syntax::pgvalue::unit_nanos;

/// The type of [`EXACT_NANOS`].
const EXACT_TYPE: DataType = DataType::Decimal128(38, 0);
/// Its value for `infinity`, which is beyond that of any finite time.
const EXACT_INFINITY: i128 = 10_i128.pow(30);

/// Returns the last timestamp with nanoseconds that is not after a date or timestamp. That may be `-infinity`.
pub static FLOOR_TO_NANOS: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    define_function("pg_floor_to_nanos", nanos_field, |_, args, _, result| {
        convert_times(&args[0], result, |nanos| Ok(nanos.clamp(i64::MIN.into(), (i64::MAX - 1).into())))
    })
});

/// Returns the first timestamp with nanoseconds that is not before a date or timestamp. That may be `infinity`.
pub static CEIL_TO_NANOS: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    define_function("pg_ceil_to_nanos", nanos_field, |_, args, _, result| {
        convert_times(&args[0], result, |nanos| Ok(nanos.clamp((i64::MIN + 1).into(), i64::MAX.into())))
    })
});

/// Returns a date or timestamp as a number of nanoseconds, which compares exactly with that of any other.
pub static EXACT_NANOS: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    define_function(
        "pg_exact_nanos",
        |_| plain_field(EXACT_TYPE),
        |_, args, _, _| Ok(Arc::new(to_exact_nanos(&args[0])?)),
    )
});

/// Rounds a timestamp to microseconds.
pub static ROUND_TO_MICROS: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    define_function("pg_round_to_micros", micros_field, |_, args, _, result| {
        convert_times(&args[0], result, to_nearest_micros)
    })
});

/// Rounds a timestamp down to microseconds.
pub static FLOOR_TO_MICROS: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    define_function("pg_floor_to_micros", micros_field, |_, args, _, result| {
        convert_times(&args[0], result, |nanos| Ok(nanos.div_euclid(1000)))
    })
});

/// Converts a timestamp to microseconds, and fails with 22008 if that would change it.
pub static EXACT_MICROS: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    define_function("pg_exact_micros", micros_field, |_, args, _, result| {
        convert_times(&args[0], result, to_whole_micros)
    })
});

fn to_nearest_micros(nanos: i128) -> Result<i128> {
    Ok(round_nanos(nanos, 6) / 1000)
}

fn to_whole_micros(nanos: i128) -> Result<i128> {
    if nanos % 1000 == 0 {
        return Ok(nanos / 1000);
    }
    let error =
        error!(DatetimeFieldOverflow, "a result cannot have both nanoseconds and times before 1677 or after 2262");
    let hint = "For an open end, write 'infinity' or '-infinity'. To round a time, cast it to timestamptz(6).";
    Err(to_datafusion(error.with_hint(hint)))
}

/// Rounds a time with nanoseconds to microseconds, as INSERT does. In an array, it rounds each.
pub fn round_to_micros(value: &mut ScalarValue) {
    if let ScalarValue::List(lists) = value
        && matches!(base_type(lists.data_type()), DataType::Timestamp(TimeUnit::Nanosecond, _))
        && let Ok(result) = plain_field(lists.data_type().clone()).and_then(|field| micros_field(&[field]))
        && let Ok(rounded) = convert_times(&(Arc::clone(lists) as ArrayRef), &result, to_nearest_micros)
    {
        *lists = Arc::new(rounded.as_list().clone());
    }
    if let ScalarValue::TimestampNanosecond(Some(nanos), zone) = value {
        let micros = if is_infinite(*nanos) { *nanos } else { (round_nanos(i128::from(*nanos), 6) / 1000) as i64 };
        *value = ScalarValue::TimestampMicrosecond(Some(micros), zone.take());
    }
}

fn to_exact_nanos(times: &ArrayRef) -> Result<Decimal128Array> {
    let DataType::Timestamp(unit, _) = times.data_type() else {
        return to_exact_nanos(&infinity::cast(times, &DataType::Timestamp(TimeUnit::Second, None))?);
    };
    let to_nanos = |ticks: i64| {
        if is_infinite(ticks) {
            EXACT_INFINITY * i128::from(ticks.signum())
        } else {
            i128::from(ticks) * i128::from(unit_nanos(*unit))
        }
    };
    let nanos: Decimal128Array = cast(times, &DataType::Int64)?.as_primitive::<Int64Type>().unary(to_nanos);
    Ok(nanos.with_data_type(EXACT_TYPE))
}

/// Converts times, or arrays of them, to the type of `result`. `to_ticks` receives each finite one in nanoseconds.
fn convert_times(times: &ArrayRef, result: &FieldRef, to_ticks: fn(i128) -> Result<i128>) -> Result<ArrayRef> {
    if let (Some(lists), DataType::List(item)) = (times.as_list_opt::<i32>(), result.data_type()) {
        let elements = convert_times(lists.values(), item, to_ticks)?;
        return Ok(Arc::new(ListArray::try_new(
            Arc::clone(item),
            lists.offsets().clone(),
            elements,
            lists.nulls().cloned(),
        )?));
    }
    let convert = |nanos: i128| match nanos {
        EXACT_INFINITY => Ok(i64::MAX),
        _ if nanos == -EXACT_INFINITY => Ok(i64::MIN),
        _ => to_ticks(nanos).map(|ticks| ticks as i64),
    };
    Ok(cast(&to_exact_nanos(times)?.try_unary::<_, Int64Type, _>(convert)?, result.data_type())?)
}

fn define_function(name: &'static str, returns: ReturnFieldFn, body: Body) -> Arc<ScalarUDF> {
    Arc::new(BatchFunction::immutable(name, TypeSignature::Any(1), returns, body))
}

fn nanos_field(fields: &[FieldRef]) -> Result<FieldRef> {
    field_with_unit(fields, TimeUnit::Nanosecond)
}

fn micros_field(fields: &[FieldRef]) -> Result<FieldRef> {
    field_with_unit(fields, TimeUnit::Microsecond)
}

fn field_with_unit(fields: &[FieldRef], unit: TimeUnit) -> Result<FieldRef> {
    match fields.first().map(|field| field.data_type()) {
        Some(DataType::Timestamp(_, zone)) => plain_field(DataType::Timestamp(unit, zone.clone())),
        Some(DataType::Date32) => plain_field(DataType::Timestamp(unit, None)),
        Some(DataType::List(item)) => plain_field(DataType::new_list(
            field_with_unit(std::slice::from_ref(item), unit)?.data_type().clone(),
            true,
        )),
        _ => internal_err!("the argument must be a date or a timestamp"),
    }
}
