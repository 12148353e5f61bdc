//! String concatenation (`||`) with a limit on the result size. The planner substitutes it for DataFusion's operator,
//! which has no limit.

use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::AsArray;
use datafusion::arrow::compute::kernels::concat_elements::concat_elements_utf8;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, TypeSignature, Volatility,
};

/// The function behind `||`. It is named `textcat`, as in PostgreSQL.
pub static TEXTCAT: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let signature = Signature::new(TypeSignature::Exact(vec![DataType::Utf8; 2]), Volatility::Immutable);
    super::size_limit::limit_concatenation(ScalarUDF::from(Concatenation { signature }))
});

/// The implementation of `textcat(left, right)`, without the size limit.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Concatenation {
    signature: Signature,
}

impl ScalarUDFImpl for Concatenation {
    fn name(&self) -> &'static str {
        "textcat"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        super::invoke_on_arrays(&args, |arrays, _| {
            let [left, right] = arrays else { return exec_err!("operator || requires two text operands") };
            Ok(Arc::new(concat_elements_utf8(left.as_string::<i32>(), right.as_string::<i32>())?))
        })
    }
}
