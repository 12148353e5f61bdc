//! PostgreSQL's functions and TDengine's scalar functions.
//!
//! The functions are registered once per process. Session state (`current_user`, the names of OIDs, TimeZone) is read
//! at run time from DataFusion's configuration: [`sql_context::catalogs::SessionExtension`] and `execution.time_zone`.
//!
//! Start reading at [`scalar::RowFunction`], which turns a row-wise function into a DataFusion function.

pub mod arrays;
pub(crate) mod batch_function;
pub mod casts;
mod coalesce;
mod degrees;
pub mod format;
mod hashtext;
pub mod inet;
mod json;
pub mod keyed_values;
mod lag_lead;
mod levenshtein;
pub(crate) mod math;
pub mod nested_order;
mod null_fields;
pub mod numeric;
mod payloads;
mod percentile;
mod prometheus;
mod quoting;
mod regexp;
mod row_count;
pub mod scalar;
pub mod series;
mod session_state;
pub mod system;
mod tdengine;
pub mod time;

use std::sync::Arc;

use arrays::any;
pub use arrays::{
    AS_NULLABLE, ArrayLiteral, COMPARED_ARRAY, EXACT_DIVISOR, INTEGER_ARGUMENT, QUANTIFIED, UNIQUE_KEY, as_nullable,
    flatten_function, parse_array, print_elements_function, single_element_function, text_function, values_marker,
    vector_to_array, with_element_type,
};
pub use casts::convert::{conversion, is_conversion};
use casts::text_casts;
pub use casts::text_casts::{BPCHAR_ARRAY_CAST, BPCHAR_CAST, resize_elements};
use datafusion::common::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::logical_expr::ScalarUDF;
pub use format::number_pattern::parse_number;
pub use format::{octet_length, to_nanosecond_timestamp};
pub use json::jsonb::{jsonb_scalar, operators as json_operators};
pub use json::{encode_key as jsonb_ordering_key, json_field, ordering_key};
use json::{jsonb, to_json};
pub use lag_lead::varying_lag_lead;
pub use math::{NORMALIZE_FLOAT, ROUNDING_POWER, float_normalizer, float_nullif, number_negation};
pub use null_fields::NULL_FIELDS;
pub use payloads::bytea_substring;
pub use regexp::like::like_function;
pub(crate) use regexp::pattern::MatchDetail;
pub(crate) use regexp::regex_translate::compile_regex;
pub use regexp::regexp_like_function;
use regexp::similar;
pub use series::series_table::{TIMESTAMP_SERIES, TimestampSeriesFunction};
pub use session_state::{is_session_value, is_system_function, names_objects, reads_session};
pub use tdengine::dialect::{as_decimal, as_double, as_timestamp};
pub use tdengine::iso8601_function;
use tdengine::{dialect, finalizers};
pub use time::buckets::date_keeping_bucket;
pub use time::infinity::{MAKE_FINITE, difference};
pub use time::zone_function;
use time::{infinity, precision};

/// Registers all functions of this module, replacing DataFusion's functions of the same names.
///
/// # Errors
///
/// Fails if the registry does not accept new functions.
pub fn register(registry: &mut dyn FunctionRegistry) -> Result<()> {
    for function in all() {
        registry.register_udf(Arc::new(function))?;
    }
    for name in arrays::ELEMENT_FUNCTIONS {
        registry.register_udf(Arc::new(arrays::accept_mixed_elements(registry.udf(name)?)))?;
    }
    Ok(())
}

fn all() -> Vec<ScalarUDF> {
    let lists = [
        session_state::system_functions(),
        quoting::functions(),
        json::functions(),
        arrays::functions(),
        time::functions(),
        format::functions(),
        math::functions(),
        inet::functions(),
        numeric::functions(),
        tdengine::functions(),
        dialect::functions(),
        finalizers::functions(),
        series::functions(),
        precision::functions(),
        text_casts::functions(),
        keyed_values::functions(),
        regexp::functions(),
        percentile::functions(),
        jsonb::functions(),
        to_json::functions(),
        payloads::functions(),
        prometheus::functions(),
        degrees::functions(),
        time::justify::functions(),
        coalesce::null_counters(),
        time::ranges::functions(),
        vec![regexp::like::like_any_function(), like_function().as_ref().clone()],
        vec![hashtext::function(), levenshtein::function(), row_count::function()],
        vec![similar::function(), any::function(), coalesce::function(), infinity::difference().as_ref().clone()],
    ];
    lists.concat()
}
