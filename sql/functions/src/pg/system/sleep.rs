//! `pg_sleep`. It waits without blocking a thread, so that cancellation and timeouts can end it by dropping the query.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use async_trait::async_trait;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::async_udf::{AsyncScalarUDF, AsyncScalarUDFImpl};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

/// The maximum duration of one sleep in seconds: one day.
const SLEEP_MAX_S: f64 = 86_400.0;

/// Returns the function `pg_sleep`.
pub(crate) fn functions() -> Vec<ScalarUDF> {
    let signature = Signature::exact(vec![DataType::Float64], Volatility::Volatile);
    vec![AsyncScalarUDF::new(Arc::new(Sleep { signature })).into_scalar_udf()]
}

/// The asynchronous function `pg_sleep(seconds)`.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Sleep {
    signature: Signature,
}

impl ScalarUDFImpl for Sleep {
    fn name(&self) -> &'static str {
        "pg_sleep"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("pg_sleep can only be evaluated asynchronously")
    }
}

#[async_trait]
impl AsyncScalarUDFImpl for Sleep {
    async fn invoke_async_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let seconds = cast(&args.args[0].to_array(args.number_rows)?, &DataType::Float64)?;
        let seconds = seconds.as_primitive::<Float64Type>();
        for row in 0..seconds.len() {
            if seconds.is_valid(row) && seconds.value(row) > 0.0 {
                tokio::time::sleep(Duration::from_secs_f64(seconds.value(row).min(SLEEP_MAX_S))).await;
            }
        }
        Ok(ColumnarValue::Array(ScalarValue::from("").to_array_of_size(args.number_rows)?))
    }
}
