//! A function that passes NULL over, as one that is NULL where an argument is: TDengine's `greatest` and `least`.

use std::sync::Arc;

use arrow::compute::{is_null, nullif};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};

use super::on_arrays;

/// It keeps its name, by which its arguments get their common type.
pub(crate) fn strict(function: Arc<ScalarUDF>) -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::from(Strict(function)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Strict(Arc<ScalarUDF>);

impl ScalarUDFImpl for Strict {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(given)
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        self.0.return_type(args)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let result = self.0.invoke_with_args(args.clone())?;
        on_arrays(&args, |arrays, rows| {
            arrays.iter().try_fold(result.into_array(rows)?, |result, arg| Ok(nullif(&result, &is_null(arg)?)?))
        })
    }
}
