//! The cast to an enum. A value is the text of its label, and the function takes the type as JSON.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, Int32Array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use model::schema::definition::EnumType;
use sql_context::error::to_datafusion;

/// Checks that a text, or each element of an array, is a label, and returns its argument.
pub const CAST: &str = "pg_enum";

/// The key of the field metadata that holds the type.
pub const PG_ENUM: &str = "pg.enum";

/// Returns the function [`CAST`].
#[must_use]
pub fn cast_function() -> ScalarUDF {
    ScalarUDF::from(EnumCast(Signature::any(2, Volatility::Immutable)))
}

/// Converts a type to the argument of the function.
#[must_use]
pub fn encode(enum_type: &EnumType) -> String {
    serde_json::to_string(enum_type).unwrap_or_default()
}

/// Reverses [`encode`].
#[must_use]
pub fn decode(text: &str) -> Option<Arc<EnumType>> {
    serde_json::from_str(text).ok().map(Arc::new)
}

/// Returns the position of each label in a column of text.
///
/// # Errors
///
/// 22P02 for a text that is not a label.
pub fn find_positions(enum_type: &EnumType, labels: &ArrayRef) -> model::Result<Int32Array> {
    let known: HashMap<&str, usize> = enum_type.labels.iter().map(String::as_str).zip(0..).collect();
    let find = |label| known.get(label).copied().map_or_else(|| enum_type.position(label), Ok).map(|at| at as i32);
    labels.as_string::<i32>().iter().map(|label| label.map(find).transpose()).collect()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct EnumCast(Signature);

impl ScalarUDFImpl for EnumCast {
    fn name(&self) -> &str {
        CAST
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match &types[0] {
            array @ DataType::List(_) => Ok(array.clone()),
            DataType::Struct(_) => Err(to_datafusion(model::error!(CannotCoerce, "cannot cast a record to an enum"))),
            _ => Ok(DataType::Utf8),
        }
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let json = if let ColumnarValue::Scalar(json) = &call.args[1] { json.try_as_str().flatten() } else { None };
        let Some(enum_type) = json.and_then(decode) else { return exec_err!("{CAST} needs the type of an enum") };
        let value = call.args[0].cast_to(call.return_type(), None)?;
        let mut labels = value.to_array(1)?;
        while let Some(lists) = labels.as_list_opt::<i32>() {
            labels = Arc::clone(lists.values());
        }
        find_positions(&enum_type, &cast(&labels, &DataType::Utf8)?).map_err(to_datafusion)?;
        Ok(value)
    }
}
