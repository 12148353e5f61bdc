//! PostgreSQL's functions and TDengine's scalar functions.
//!
//! The functions are registered once per process. Session state (`current_user`, the names of OIDs, TimeZone) is read
//! at run time from DataFusion's configuration: [`crate::catalogs::SessionExtension`] and `execution.time_zone`.
//!
//! Start reading at [`scalar::RowFunction`], which turns a row-wise function into a DataFusion function.

mod acl;
mod advisory;
pub(crate) mod any;
mod arrays;
mod batch_function;
mod coalesce;
mod convert;
pub(crate) mod datetime_ops;
mod dialect;
mod extract;
mod finalizers;
pub(crate) mod format;
mod infinity;
mod info;
pub(crate) mod interval_compare;
mod json;
mod jsonb;
mod lag_lead;
pub(crate) mod math;
mod notify;
mod number_pattern;
pub(crate) mod numeric;
mod objects;
mod percentile;
mod precision;
mod privileges;
mod regex_translate;
mod regexp;
pub mod scalar;
pub(crate) mod sequences;
pub(crate) mod series;
mod series_table;
mod similar;
mod sleep;
mod statistics_reset;
mod system_values;
mod tdengine;
#[cfg(test)]
mod tests;
mod text;
mod text_casts;
mod time;
mod to_json;
pub(crate) mod type_label;

use std::sync::Arc;

pub(crate) use arrays::{
    AS_NULLABLE, ArrayLiteral, COMPARED_ARRAY, as_nullable, flatten_function, parse_array, single_element_function,
    text_function, values_marker, vector_to_array, with_element_type,
};
pub(crate) use convert::{conversion, is_conversion};
use datafusion::common::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::logical_expr::ScalarUDF;
pub(crate) use dialect::{as_decimal, as_double};
pub(crate) use format::{octet_length, to_nanosecond_timestamp};
pub(crate) use infinity::difference;
pub(crate) use json::{encode_key as jsonb_ordering_key, json_field, jsonb_extreme, ordering_key};
pub(crate) use jsonb::{jsonb_scalar, operators as json_operators};
pub(crate) use lag_lead::varying_lag_lead;
pub(crate) use math::{NORMALIZE_FLOAT, float_negation, float_normalizer, float_nullif};
pub(crate) use number_pattern::parse_number;
pub(crate) use regex_translate::compile_regex;
pub(crate) use regexp::regexp_like_function;
pub(crate) use series_table::{TIMESTAMP_SERIES, TimestampSeriesFunction};
pub(crate) use time::zone_function;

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
        registry.register_udf(Arc::new(arrays::accept_mixed_numbers(registry.udf(name)?)))?;
    }
    Ok(())
}

fn all() -> Vec<ScalarUDF> {
    let lists = [
        acl::functions(),
        info::functions(),
        privileges::functions(),
        objects::functions(),
        json::functions(),
        arrays::functions(),
        time::functions(),
        format::functions(),
        math::functions(),
        numeric::functions(),
        tdengine::functions(),
        dialect::functions(),
        finalizers::functions(),
        series::functions(),
        sleep::functions(),
        statistics_reset::functions(),
        advisory::functions(),
        notify::functions(),
        sequences::functions(),
        precision::functions(),
        system_values::functions(),
        text_casts::functions(),
        regexp::functions(),
        percentile::functions(),
        jsonb::functions(),
        to_json::functions(),
        vec![similar::function(), any::function(), coalesce::function(), infinity::difference().as_ref().clone()],
    ];
    lists.concat()
}
