//! Converts between individual values and Arrow arrays.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Date32Array, Decimal128Array, Float32Array, Float64Array,
    Int8Array, Int16Array, Int32Array, Int64Array, IntervalMonthDayNanoArray, StringArray, UInt8Array, UInt16Array,
    UInt32Array, UInt64Array,
};
use arrow::datatypes::ArrowNativeType;
use model::types::{Value, interval};
use model::{DataType, Precision, binary_types, text_types, timestamp_types};

use crate::codec::native_values;

/// Builds an array of a column's type from `values`. A value that has the wrong kind or is out of range becomes null.
/// That indicates a bug, because values are validated before they enter the log.
pub(crate) fn array_of<'a>(
    data_type: DataType,
    precision: Precision,
    values: impl Iterator<Item = &'a Value>,
) -> ArrayRef {
    // All NaNs are equal in SQL, but Arrow compares their bits.
    let float = |value| float(value).map(|x| if x.is_nan() { f64::NAN } else { x });
    let arrow_type = data_type.arrow(precision);
    match data_type {
        timestamp_types!() | DataType::Time(_) => {
            let ticks: Int64Array = values.map(int).collect();
            arrow::compute::cast(&ticks, &arrow_type).expect("a timestamp is an integer")
        }
        DataType::Bool => Arc::new(values.map(boolean).collect::<BooleanArray>()),
        DataType::TinyInt => Arc::new(values.map(|value| narrow(int(value))).collect::<Int8Array>()),
        DataType::SmallInt => Arc::new(values.map(|value| narrow(int(value))).collect::<Int16Array>()),
        DataType::Int => Arc::new(values.map(|value| narrow(int(value))).collect::<Int32Array>()),
        DataType::BigInt => Arc::new(values.map(int).collect::<Int64Array>()),
        DataType::UTinyInt => Arc::new(values.map(|value| narrow(uint(value))).collect::<UInt8Array>()),
        DataType::USmallInt => Arc::new(values.map(|value| narrow(uint(value))).collect::<UInt16Array>()),
        DataType::UInt => Arc::new(values.map(|value| narrow(uint(value))).collect::<UInt32Array>()),
        DataType::UBigInt => Arc::new(values.map(uint).collect::<UInt64Array>()),
        DataType::Float | DataType::UnsizedFloat => {
            Arc::new(values.map(|value| float(value).map(|x| x as f32)).collect::<Float32Array>())
        }
        DataType::Double => Arc::new(values.map(float).collect::<Float64Array>()),
        DataType::Date => Arc::new(values.map(|value| narrow(int(value))).collect::<Date32Array>()),
        DataType::Decimal(digits, scale) => {
            let array: Decimal128Array = values.map(decimal).collect();
            Arc::new(array.with_precision_and_scale(digits, scale).expect("the schema has a valid precision"))
        }
        DataType::Interval(..) => Arc::new(
            values.map(|value| decimal(value).map(interval::from_length)).collect::<IntervalMonthDayNanoArray>(),
        ),
        text_types!() => Arc::new(values.map(text).collect::<StringArray>()),
        binary_types!() => Arc::new(values.map(bytes).collect::<BinaryArray>()),
    }
}

/// Returns the value in one row of an array.
pub(crate) fn value_at(cells: &ArrayRef, row: usize, data_type: DataType) -> Value {
    fn native<T: ArrowNativeType>(cells: &ArrayRef, row: usize) -> T {
        native_values::<T>(cells)[row]
    }
    if cells.is_null(row) {
        return Value::Null;
    }
    match data_type {
        timestamp_types!() | DataType::Time(_) | DataType::BigInt => Value::Int(native(cells, row)),
        DataType::Bool => Value::Bool(cells.as_boolean().value(row)),
        DataType::TinyInt => Value::Int(i64::from(native::<i8>(cells, row))),
        DataType::SmallInt => Value::Int(i64::from(native::<i16>(cells, row))),
        DataType::Int | DataType::Date => Value::Int(i64::from(native::<i32>(cells, row))),
        DataType::UTinyInt => Value::UInt(u64::from(native::<u8>(cells, row))),
        DataType::USmallInt => Value::UInt(u64::from(native::<u16>(cells, row))),
        DataType::UInt => Value::UInt(u64::from(native::<u32>(cells, row))),
        DataType::UBigInt => Value::UInt(native(cells, row)),
        DataType::Float | DataType::UnsizedFloat => Value::Float(f64::from(native::<f32>(cells, row))),
        DataType::Double => Value::Float(native(cells, row)),
        DataType::Decimal(..) => Value::Decimal(native(cells, row)),
        DataType::Interval(..) => Value::Decimal(interval::length_nanos(native(cells, row))),
        text_types!() => Value::Text(cells.as_string::<i32>().value(row).to_owned()),
        binary_types!() => Value::Bytes(cells.as_binary::<i32>().value(row).to_vec()),
    }
}

fn narrow<A, B: TryFrom<A>>(value: Option<A>) -> Option<B> {
    B::try_from(value?).ok()
}

/// Returns the value as an `i64`, if it is an integer that fits.
pub(crate) fn int(value: &Value) -> Option<i64> {
    match value {
        Value::Int(x) => Some(*x),
        Value::UInt(x) => i64::try_from(*x).ok(),
        _ => None,
    }
}

fn uint(value: &Value) -> Option<u64> {
    match value {
        Value::UInt(x) => Some(*x),
        Value::Int(x) => u64::try_from(*x).ok(),
        _ => None,
    }
}

fn boolean(value: &Value) -> Option<bool> {
    match value {
        Value::Bool(x) => Some(*x),
        _ => None,
    }
}

/// Returns the value as an `f64`, if it is a float.
pub(crate) fn float(value: &Value) -> Option<f64> {
    match value {
        Value::Float(x) => Some(*x),
        _ => None,
    }
}

fn decimal(value: &Value) -> Option<i128> {
    match value {
        Value::Decimal(x) => Some(*x),
        _ => None,
    }
}

fn text(value: &Value) -> Option<&str> {
    match value {
        Value::Text(x) => Some(x),
        _ => None,
    }
}

fn bytes(value: &Value) -> Option<&[u8]> {
    match value {
        Value::Bytes(x) => Some(x),
        _ => None,
    }
}
