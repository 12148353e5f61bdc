//! `__row_key(time, second_key)`, which takes the place of the time in aggregates over a table with a composite key.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, BinaryBuilder};
use datafusion::arrow::datatypes::{DataType, FieldRef, Int64Type};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::ScalarUDF;
use datafusion::logical_expr::TypeSignature;
use model::second_key::SecondKeys;

use crate::pg::batch_function::{BatchFunction, plain_field};
use crate::to_numbers;

/// The function that returns bytes in the order of the rows.
pub const ROW_KEY: &str = "__row_key";

/// The same, but the second keys of one timestamp descend.
pub const REVERSED_ROW_KEY: &str = "__reversed_row_key";

/// Returns both functions.
#[must_use]
pub fn functions() -> [ScalarUDF; 2] {
    let returns = |fields: &[FieldRef]| match fields[1].data_type() {
        key if key.is_numeric() || key.is_string() => plain_field(DataType::Binary),
        other => plan_err!("a composite key cannot have type {other}"),
    };
    let create = |name, body| BatchFunction::immutable(name, TypeSignature::Any(2), returns, body);
    [
        create(ROW_KEY, |_, arrays, _, _| encode_keys(arrays, false)),
        create(REVERSED_ROW_KEY, |_, arrays, _, _| encode_keys(arrays, true)),
    ]
}

fn encode_keys(arrays: &[ArrayRef], is_reversed: bool) -> Result<ArrayRef> {
    let times = to_numbers::<Int64Type>(&arrays[0])?;
    let values = &arrays[1];
    let second_keys = SecondKeys::new(values);
    let mut keys = BinaryBuilder::new();
    let mut key = Vec::new();
    for (row, time) in times.iter().enumerate() {
        let second_key = if values.is_valid(row) { second_keys.get(row) } else { Default::default() };
        second_key.encode_row_key(time.unwrap_or(0), &mut key);
        if is_reversed {
            key[size_of::<i64>()..].iter_mut().for_each(|byte| *byte = !*byte);
        }
        keys.append_option(time.map(|_| &key));
    }
    Ok(Arc::new(keys.finish()))
}
