//! PostgreSQL's functions and TDengine's scalar functions.
//!
//! The functions are registered once per process. Session state (`current_user`, the names of OIDs, TimeZone) is read
//! at run time from DataFusion's configuration: [`crate::catalogs::SessionExtension`] and `execution.time_zone`.
//!
//! Start reading at [`scalar::Scalar`], which turns a row-wise function into a DataFusion function.

mod acl;
pub(crate) mod any;
mod arrays;
mod coalesce;
mod convert;
mod dialect;
mod endless;
mod extract;
mod format;
mod infinity;
mod info;
mod json;
mod jsonb;
pub(crate) mod labelled;
pub(crate) mod lengths;
mod math;
pub(crate) mod moments;
mod number;
pub(crate) mod numeric;
mod patterns;
mod percentile;
mod precision;
mod regexp;
pub mod scalar;
pub(crate) mod series;
mod series_shift;
mod similar;
mod sleep;
mod summaries;
mod tdengine;
#[cfg(test)]
mod tests;
mod text;
mod texts;
mod time;
mod to_json;
mod whole;

use std::sync::Arc;

pub(crate) use arrays::{
    ArrayLiteral, MAYBE, flatten_function, given, maybe, members, only_one, parse_array, text_function,
    with_element_type,
};
pub(crate) use convert::{conversion, is_conversion};
use datafusion::common::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::logical_expr::ScalarUDF;
pub(crate) use dialect::{as_decimal, as_double};
pub(crate) use endless::{SeriesOfTimes, TIMES};
pub(crate) use format::{octet_length, to_nanosecond_timestamp};
pub(crate) use infinity::difference;
pub(crate) use json::{json_field, jsonb_extreme, ordering_key};
pub(crate) use jsonb::{jsonb_scalar, operators as json_operators};
pub(crate) use math::{ONE_ZERO, float_nullif, negated, one_zero};
pub(crate) use number::parse_number;
pub(crate) use patterns::compiled;
pub(crate) use regexp::matching;
pub(crate) use series_shift::varying_shift;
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
    for name in arrays::OF_ELEMENTS {
        registry.register_udf(Arc::new(arrays::accept_mixed_numbers(registry.udf(name)?)))?;
    }
    Ok(())
}

fn all() -> Vec<ScalarUDF> {
    let lists = [
        acl::functions(),
        info::functions(),
        json::functions(),
        arrays::functions(),
        time::functions(),
        format::functions(),
        math::functions(),
        numeric::functions(),
        tdengine::functions(),
        dialect::functions(),
        summaries::functions(),
        series::functions(),
        sleep::functions(),
        precision::functions(),
        texts::functions(),
        regexp::functions(),
        percentile::functions(),
        jsonb::functions(),
        to_json::functions(),
        vec![similar::function(), any::function(), coalesce::function(), infinity::difference().as_ref().clone()],
    ];
    lists.concat()
}
