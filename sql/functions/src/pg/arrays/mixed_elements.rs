//! Lets DataFusion's array functions accept a mix of numbers, or of dates and timestamps. They would otherwise reject
//! the call before the planner can coerce the array and the element to one type.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::common::utils::base_type;
use datafusion::logical_expr::type_coercion::functions::fields_with_udf;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use super::with_element_type;

/// The names of DataFusion's functions that take both an array and a single element. They are wrapped so that the two
/// can have different types, or one can be a quoted literal. `nullif` takes a literal beside an array, an interval or a
/// boolean.
pub(crate) const ELEMENT_FUNCTIONS: [&str; 6] =
    ["nullif", "array_append", "array_prepend", "array_position", "array_positions", "array_replace_all"];

/// Wraps `inner` so that it accepts arguments of mixed types.
pub(crate) fn accept_mixed_elements(inner: Arc<ScalarUDF>) -> ScalarUDF {
    ScalarUDF::from(MixedElements { inner, signature: Signature::user_defined(Volatility::Immutable) })
}

/// A wrapper around an array function such as `array_append`. If any argument has the type NUMERIC or is an array of
/// it, the integers and floats in the other arguments are coerced to that type. Timestamps do the same to dates.
#[derive(Debug, PartialEq, Eq, Hash)]
struct MixedElements {
    inner: Arc<ScalarUDF>,
    signature: Signature,
}

impl ScalarUDFImpl for MixedElements {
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
        let timestamp = given.iter().map(base_type).find(|given| matches!(given, DataType::Timestamp(..)));
        let array = given.iter().find(|data_type| matches!(data_type, DataType::List(_)));
        let literal = array.map(|array| if self.name() == "nullif" { array.clone() } else { base_type(array) });
        let types_literal = |given: &&DataType| matches!(given, DataType::Interval(_) | DataType::Boolean);
        let literal = literal.or_else(|| given.iter().find(types_literal).cloned());
        let field = |data_type: &DataType| {
            let data_type = literal.as_ref().filter(|to| data_type.is_string() && !to.is_null()).unwrap_or(data_type);
            let element = match base_type(data_type) {
                _ if array.is_none() => None,
                DataType::Date32 => timestamp.as_ref(),
                other => numeric.as_ref().filter(|_| other.is_numeric()),
            };
            Arc::new(Field::new(
                "",
                element.map_or_else(|| data_type.clone(), |to| with_element_type(data_type, to)),
                true,
            ))
        };
        let mut fields: Vec<_> = given.iter().map(field).collect();
        if let ("array_position", [_, _, start]) = (self.name(), fields.as_mut_slice()) {
            *start = Arc::new(Field::new("", DataType::Int64, true));
        }
        let fields = fields_with_udf(&fields, self.inner.as_ref())?;
        Ok(fields.iter().map(|field| field.data_type().clone()).collect())
    }

    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        // A search that starts before the array starts at its first element.
        if let ("array_position", [_, _, start]) = (self.inner.name(), args.args.as_mut_slice()) {
            crate::raise_to(start, 1);
        }
        self.inner.invoke_with_args(args)
    }
}
