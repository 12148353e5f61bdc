//! Makes a function that ignores NULL arguments return NULL if any argument is NULL. TDengine's `greatest` and `least`
//! behave this way.

use std::sync::Arc;

use arrow::compute::{is_null, nullif};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature};

use super::invoke_on_arrays;

/// Wraps `function` so that it returns NULL if any argument is NULL. The wrapper keeps the name, such as `greatest`,
/// because the planner uses it to decide how to coerce the arguments.
pub fn make_strict(function: Arc<ScalarUDF>) -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::from(StrictFunction(function)))
}

/// Reverses [`make_strict`].
pub(crate) fn inner_function(function: &ScalarUDF) -> Option<&Arc<ScalarUDF>> {
    function.inner().downcast_ref().map(|StrictFunction(inner)| inner)
}

/// A wrapper that replaces a function's result with NULL in every row that has a NULL argument.
#[derive(Debug, PartialEq, Eq, Hash)]
struct StrictFunction(Arc<ScalarUDF>);

impl ScalarUDFImpl for StrictFunction {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        // The planner converts the values beside a timestamp later.
        let time = given.iter().find(|data_type| matches!(data_type, DataType::Timestamp(..)));
        self.0.coerce_types(given).or_else(|error| time.map(|time| vec![time.clone(); given.len()]).ok_or(error))
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        self.0.return_type(args)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let result = self.0.invoke_with_args(args.clone())?;
        invoke_on_arrays(&args, |arrays, rows| {
            arrays.iter().try_fold(result.into_array(rows)?, |result, arg| Ok(nullif(&result, &is_null(arg)?)?))
        })
    }
}
