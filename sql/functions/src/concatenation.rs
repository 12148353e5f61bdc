//! String concatenation (`||`) with a limit on the result size. The planner substitutes it for DataFusion's operator,
//! which has no limit.

use crate::pg::batch_function::{BatchFunction, plain_field};
use crate::pg::scalar::Call;
use std::sync::{Arc, LazyLock};

use arrow::array::ArrayRef;
use arrow::datatypes::FieldRef;
use datafusion::arrow::array::AsArray;
use datafusion::arrow::compute::kernels::concat_elements::concat_elements_utf8;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{ScalarUDF, TypeSignature};

/// The function behind `||`. It is named `textcat`, as in PostgreSQL.
pub static TEXTCAT: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let texts = TypeSignature::Exact(vec![DataType::Utf8; 2]);
    let function = BatchFunction::immutable("textcat", texts, |_| plain_field(DataType::Utf8), concatenate);
    super::size_limit::limit_concatenation(function)
});

fn concatenate(_: &Call<'_>, arrays: &[ArrayRef], _: usize, _: &FieldRef) -> Result<ArrayRef> {
    let [left, right] = arrays else { return exec_err!("operator || requires two text operands") };
    Ok(Arc::new(concat_elements_utf8(left.as_string::<i32>(), right.as_string::<i32>())?))
}
