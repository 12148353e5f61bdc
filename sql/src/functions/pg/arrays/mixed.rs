//! DataFusion's functions of an array and an element refuse a numeric beside an integer, before the planner can give both one type.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::base_type;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::with_element_type;

/// The functions of that kind.
pub(crate) const OF_ELEMENTS: [&str; 5] =
    ["array_append", "array_prepend", "array_position", "array_positions", "array_replace_all"];

/// Returns the same function, but that it takes such arguments.
pub(crate) fn accept_mixed_numbers(inner: Arc<ScalarUDF>) -> ScalarUDF {
    ScalarUDF::from(MixedNumbers { inner, signature: Signature::user_defined(Volatility::Immutable) })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct MixedNumbers {
    inner: Arc<ScalarUDF>,
    signature: Signature,
}

impl ScalarUDFImpl for MixedNumbers {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, given: &[DataType]) -> Result<DataType> {
        self.inner.return_type(given)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.inner.return_field_from_args(args)
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        let numeric = given.iter().map(base_type).find(DataType::is_decimal);
        let field = |of: &DataType| {
            let element = numeric.as_ref().filter(|_| base_type(of).is_numeric());
            Arc::new(Field::new("", element.map_or_else(|| of.clone(), |to| with_element_type(of, to)), true))
        };
        let fields = fields_with_udf(&given.iter().map(field).collect::<Vec<_>>(), self.inner.as_ref())?;
        Ok(fields.iter().map(|field| field.data_type().clone()).collect())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.inner.invoke_with_args(args)
    }
}
