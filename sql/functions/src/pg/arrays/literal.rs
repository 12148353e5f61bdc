//! Array literals such as `{{a,"b c"},{d,NULL}}`, with their elements still as text.

use std::sync::Arc;

use arrow::array::{Array, AsArray};
use datafusion::common::Result;
use model::{Error, error};

use sql_context::error::to_datafusion;
use syntax::pgtype::PgType;
use syntax::pgvalue::{ValueSettings, decode};

/// The contents of an array literal.
pub struct ArrayLiteral {
    /// The length of each dimension, outermost first.
    pub dimensions: Vec<usize>,
    /// The elements in the order in which they were written.
    pub elements: Vec<Option<String>>,
}

impl ArrayLiteral {
    /// Parses an array literal.
    ///
    /// # Errors
    ///
    /// 22P02 if the text is not a rectangular array. 0A000 for a lower bound other than 1.
    pub fn parse(text: &str) -> model::Result<Self> {
        let texts = PgType::TEXT.array_type().unwrap_or(PgType::TEXT);
        let value = decode(texts, false, text.as_bytes(), &ValueSettings::default())?;
        let mut values = value.to_array().map_err(Error::internal)?;
        let mut dimensions = Vec::new();
        while let Some(lists) = values.as_list_opt::<i32>() {
            let length = lists.offsets().lengths().next().unwrap_or(0);
            if lists.null_count() > 0 || lists.offsets().lengths().any(|other| other != length) {
                return Err(error!(InvalidTextRepresentation, "malformed array literal: \"{text}\"")
                    .with_detail("Multidimensional arrays must have sub-arrays with matching dimensions."));
            }
            dimensions.push(length);
            values = Arc::clone(lists.values());
        }
        let elements = values.as_string::<i32>().iter().map(|element| element.map(str::to_owned)).collect();
        Ok(Self { dimensions, elements })
    }
}

/// Returns the elements of an array literal.
pub fn parse_array(text: &str) -> Result<Vec<Option<String>>> {
    Ok(ArrayLiteral::parse(text).map_err(to_datafusion)?.elements)
}
