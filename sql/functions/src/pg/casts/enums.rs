//! The functions behind enums. A value is the text of its label, and each function takes the type as JSON.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, Int32Array, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int32Type};
use datafusion::common::{Result, exec_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit,
};
use model::schema::definition::EnumType;
use sql_context::error::to_datafusion;

/// Checks that a text, or each element of an array, is a label, and returns its argument.
pub const CAST: &str = "pg_enum";
/// Converts a label to its position.
pub const POSITION: &str = "__enum_position";
/// Converts a position to its label.
pub const LABEL: &str = "__enum_label";

/// The key of the field metadata that holds the type.
pub const PG_ENUM: &str = "pg.enum";

/// Returns the three functions.
#[must_use]
pub fn functions() -> [ScalarUDF; 3] {
    [CAST, POSITION, LABEL].map(function)
}

fn function(name: &'static str) -> ScalarUDF {
    ScalarUDF::from(EnumFunction(name, Signature::any(2, Volatility::Immutable)))
}

/// Returns a call of one of the functions.
#[must_use]
pub fn call(name: &'static str, value: Expr, enum_type: &EnumType) -> Expr {
    function(name).call(vec![value, lit(encode(enum_type))])
}

/// Converts a type to the argument of the functions.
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
struct EnumFunction(&'static str, Signature);

impl ScalarUDFImpl for EnumFunction {
    fn name(&self) -> &str {
        self.0
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        if self.0 == CAST && matches!(types[0], DataType::List(_)) {
            return Ok(types[0].clone());
        } else if types[0].is_nested() {
            return Err(to_datafusion(model::error!(
                FeatureNotSupported,
                "rows and arrays of an enum cannot be ordered"
            )));
        }
        Ok(if self.0 == POSITION { DataType::Int32 } else { DataType::Utf8 })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let json = if let ColumnarValue::Scalar(json) = &call.args[1] { json.try_as_str().flatten() } else { None };
        let Some(enum_type) = json.and_then(decode) else { return exec_err!("{} needs the type of an enum", self.0) };
        if let DataType::List(_) = call.return_type() {
            let mut labels = call.args[0].to_array(1)?;
            while let Some(lists) = labels.as_list_opt::<i32>() {
                labels = Arc::clone(lists.values());
            }
            find_positions(&enum_type, &cast(&labels, &DataType::Utf8)?).map_err(to_datafusion)?;
            return Ok(call.args[0].clone());
        }
        let values = cast(
            &call.args[0].to_array(call.number_rows)?,
            if self.0 == LABEL { &DataType::Int32 } else { &DataType::Utf8 },
        )?;
        Ok(ColumnarValue::Array(match self.0 {
            LABEL => Arc::new(StringArray::from_iter(
                values.as_primitive::<Int32Type>().iter().map(|at| enum_type.labels.get(at? as usize)),
            )),
            POSITION => Arc::new(find_positions(&enum_type, &values).map_err(to_datafusion)?),
            _ => find_positions(&enum_type, &values).map(|_| values).map_err(to_datafusion)?,
        }))
    }
}
