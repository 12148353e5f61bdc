//! Converts values to and from PostgreSQL's text format, for `CAST(x AS text)` and for functions that accept any type.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, new_empty_array};
use arrow::compute::cast_with_options;
use arrow::datatypes::{DataType, Field};
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::common::{Result, ScalarValue};

use crate::pg::batch_function::parse_texts;
use crate::pg::scalar::Call;
use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::{OidNames, ValueSettings, decode, value_text};

/// Returns the text form of one value, or `None` for NULL.
pub(crate) fn value_to_text(call: &Call<'_>, array: &ArrayRef, field: &Field, row: usize) -> Result<Option<String>> {
    if array.is_null(row) {
        return Ok(None);
    }
    if let DataType::Utf8 = array.data_type() {
        return Ok(Some(array.as_string::<i32>().value(row).to_owned()));
    }
    value_text(array, row, PgType::from_field(field), &value_settings(call)?).map_err(to_datafusion)
}

/// Returns the session's settings for printing and parsing values.
pub(crate) fn value_settings(call: &Call<'_>) -> Result<Arc<ValueSettings>> {
    let oid_names = call.session.map(|session| Arc::clone(session) as Arc<dyn OidNames>);
    let values = call.session.map_or_else(ValueSettings::default, |session| session.settings.snapshot().values());
    Ok(Arc::new(ValueSettings { time_zone: call.zone()?, oid_names, ..values }))
}

/// Converts an argument to the type of its parameter. A string is parsed as a literal of that type.
pub(crate) fn convert_argument(call: &Call<'_>, array: &ArrayRef, to: PgType) -> Result<ArrayRef> {
    let arrow = to.arrow();
    if array.is_empty() {
        return Ok(new_empty_array(&arrow));
    }
    if array.data_type().is_decimal() && arrow.is_floating() {
        return crate::floats::cast_nearest(array, &arrow);
    }
    if !array.data_type().is_string() {
        return Ok(cast_with_options(array, &arrow, &DEFAULT_CAST_OPTIONS)?);
    }
    let settings = value_settings(call)?;
    let values = parse_texts(array, |text| decode(to, false, text.as_bytes(), &settings))?;
    let values = values.into_iter().map(|value| value.unwrap_or(ScalarValue::Null).cast_to(&arrow));
    ScalarValue::iter_to_array(values.collect::<Result<Vec<_>>>()?)
}
