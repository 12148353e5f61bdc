//! `scale`, `min_scale` and `trim_scale`, which work on the fractional digits of a numeric.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int32Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, i256};
use datafusion::common::Result;
use datafusion::logical_expr::ScalarUDF;
use model::error;

use crate::pg::batch_function::{BatchFunction, is_text, result_field};
use crate::pg::numeric::{to_numeric, to_unscaled};
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::numeric::{self, DisplayScale, NumericShape};

/// Returns the functions `scale`, `min_scale` and `trim_scale`.
pub(super) fn functions() -> [ScalarUDF; 3] {
    fn returns(name: &str, fields: &[FieldRef], result: PgType) -> Result<FieldRef> {
        // An average of integers is still a double when its query is first planned, so `scales` refuses floats.
        let accepted = matches!(fields, [value] if is_text(value) || value.data_type().is_numeric());
        result_field(name, fields, accepted, result)
    }
    [
        BatchFunction::udf(
            "scale",
            |fields| returns("scale", fields, PgType::INT4),
            |_, args, _, _| Ok(Arc::new(scales(&args[0], numeric::display_scale(args[0].data_type()))?)),
        ),
        BatchFunction::udf(
            "min_scale",
            |fields| returns("min_scale", fields, PgType::INT4),
            |_, args, _, _| Ok(Arc::new(scales(&args[0], DisplayScale::Variable(0))?)),
        ),
        BatchFunction::udf(
            "trim_scale",
            |fields| returns("trim_scale", fields, PgType::NUMERIC),
            |_, args, _, _| trim_scale(&args[0]),
        ),
    ]
}

/// Converts exact numbers or numeric strings to numerics that print without trailing zeros. Fails if a value would have
/// to be rounded.
pub(crate) fn trim_scale(values: &ArrayRef) -> Result<ArrayRef> {
    let max = i32::from(NumericShape::VARIABLE.scale);
    if scales(values, DisplayScale::Variable(0))?.iter().flatten().any(|scale| scale > max) {
        return Err(to_datafusion(error!(
            FeatureNotSupported,
            "a numeric without a fixed scale can have at most {max} digits after the decimal point"
        )));
    }
    to_numeric(values, &NumericShape::VARIABLE.arrow(), false)
}

fn scales(values: &ArrayRef, shown: DisplayScale) -> Result<Int32Array> {
    let scale_of = |(value, scale): (i256, u8)| {
        numeric::displayed_digits(shown, &numeric::format_unscaled(value.wrapping_abs()), scale.into()) as i32
    };
    if let Some(shape) = NumericShape::from_arrow(values.data_type()) {
        return Ok(to_unscaled(values)?.iter().map(|value| Some(scale_of((value?, shape.scale)))).collect());
    }
    if values.data_type().is_floating() {
        return Err(to_datafusion(error!(UndefinedFunction, "only a numeric has a scale, not a float: add a cast")));
    }
    let parse = |text: &str| {
        let invalid =
            || to_datafusion(error!(InvalidTextRepresentation, "invalid input syntax for type numeric: \"{text}\""));
        numeric::parse(text).map(scale_of).ok_or_else(invalid)
    };
    cast(values, &DataType::Utf8)?.as_string::<i32>().iter().map(|text| text.map(parse).transpose()).collect()
}
