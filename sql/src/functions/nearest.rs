//! `__nearest(time, time of the other side, from, to, limit, newest)`: the condition of an outer join that is an ASOF or WINDOW
//! join. It is never called: `plan::nearest` makes an operator of the join.

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use model::error;

use crate::error::to_datafusion;

pub(crate) const NEAREST: &str = "__nearest";

pub(crate) fn function() -> ScalarUDF {
    ScalarUDF::from(Nearest(Signature::user_defined(Volatility::Immutable)))
}

/// For a join that has a condition which the operator lacks.
pub(crate) fn unsupported() -> DataFusionError {
    let error = error!(FeatureNotSupported, "this condition of an ASOF or WINDOW join is not supported");
    to_datafusion(error.with_hint("ON takes equal keys, one comparison of the times, and conditions on the side that is searched; put others into WHERE."))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Nearest(Signature);

impl ScalarUDFImpl for Nearest {
    fn name(&self) -> &str {
        NEAREST
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    /// Times of two precisions are compared in the finer one.
    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let mut wanted = given.to_vec();
        if let [DataType::Timestamp(one, _), DataType::Timestamp(other, _), ..] = wanted.as_mut_slice() {
            *one = (*one).max(*other);
            *other = *one;
        }
        Ok(wanted)
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(unsupported())
    }
}
