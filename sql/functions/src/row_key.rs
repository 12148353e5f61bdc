//! `__row_key(time, second_key)`, which takes the place of the time in aggregates over a table with a composite key.

use std::sync::Arc;

use datafusion::arrow::array::{Array, BinaryBuilder};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use model::second_key::SecondKeys;

use crate::to_numbers;

/// The function that returns bytes in the order of the rows.
pub const ROW_KEY: &str = "__row_key";

/// The same, but the second keys of one timestamp descend.
pub const REVERSED_ROW_KEY: &str = "__reversed_row_key";

/// Returns both functions.
#[must_use]
pub fn functions() -> [ScalarUDF; 2] {
    [ROW_KEY, REVERSED_ROW_KEY].map(|name| ScalarUDF::from(RowKey(name, Signature::any(2, Volatility::Immutable))))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct RowKey(&'static str, Signature);

impl ScalarUDFImpl for RowKey {
    fn name(&self) -> &str {
        self.0
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        match &arguments[1] {
            key if key.is_numeric() || key.is_string() => Ok(DataType::Binary),
            other => plan_err!("a composite key cannot have type {other}"),
        }
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let times = to_numbers::<Int64Type>(&call.args[0].to_array(call.number_rows)?)?;
        let values = call.args[1].to_array(call.number_rows)?;
        let (second_keys, mut keys, mut key) = (SecondKeys::new(&values), BinaryBuilder::new(), Vec::new());
        for (row, time) in times.iter().enumerate() {
            let second_key = if values.is_valid(row) { second_keys.get(row) } else { Default::default() };
            second_key.encode_row_key(time.unwrap_or(0), &mut key);
            if self.0 == REVERSED_ROW_KEY {
                key[size_of::<i64>()..].iter_mut().for_each(|byte| *byte = !*byte);
            }
            keys.append_option(time.map(|_| &key));
        }
        Ok(ColumnarValue::Array(Arc::new(keys.finish())))
    }
}
