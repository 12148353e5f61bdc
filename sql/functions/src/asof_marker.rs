//! `__nearest(time, time of the other side, from, to, limit, newest)`, the join condition that marks an outer join as
//! an ASOF or WINDOW join. The function is never evaluated: `plan::asof_join` replaces the join with a dedicated
//! operator.

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use model::error;

use sql_context::error::to_datafusion;

/// The name of the function that marks the condition of an ASOF join.
pub const ASOF_MARKER: &str = "__nearest";

/// Returns `__nearest`, a placeholder function in a join condition that tells the planner to use the ASOF or WINDOW
/// join operator.
pub fn function() -> ScalarUDF {
    ScalarUDF::from(AsofMarker(Signature::user_defined(Volatility::Immutable)))
}

/// Returns the error for an ASOF or WINDOW join with a condition that the join operator does not support.
pub fn unsupported() -> DataFusionError {
    let error = error!(FeatureNotSupported, "unsupported condition in ASOF or WINDOW join");
    to_datafusion(error.with_hint(
        "ON supports equality of keys, one comparison of the timestamps, and conditions on the table in which \
         matching rows are looked up. Move other conditions to WHERE.",
    ))
}

/// The placeholder function `__nearest`, whose call in a join condition identifies an ASOF or WINDOW join. The planner
/// removes the call, so evaluating it is an error.
#[derive(Debug, PartialEq, Eq, Hash)]
struct AsofMarker(Signature);

impl ScalarUDFImpl for AsofMarker {
    fn name(&self) -> &str {
        ASOF_MARKER
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    /// Coerces timestamps of different precisions to the finer precision.
    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let mut coerced = given.to_vec();
        if let [DataType::Timestamp(first_unit, _), DataType::Timestamp(second_unit, _), ..] = coerced.as_mut_slice() {
            *first_unit = (*first_unit).max(*second_unit);
            *second_unit = *first_unit;
        }
        Ok(coerced)
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(unsupported())
    }
}
