//! Tells which functions can run on another dnode, and how it gets the same function.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field, TimeUnit};
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::logical_expr::{Operator, ScalarUDF, Volatility};

use crate::pg::arrays::any;
use crate::pg::casts::convert::Conversion;
use crate::pg::casts::type_label;
use crate::pg::time::{datetime_ops, interval_compare, nanos};
use crate::{chain, checked, concatenation, pg, strict, window};
use syntax::pgtype::PgType;

/// The settings that portable functions read.
pub const FUNCTION_SETTINGS: [&str; 5] =
    ["DateStyle", "IntervalStyle", "extra_float_digits", "bytea_output", "functions"];

/// Returns whether a call depends only on its arguments, [`FUNCTION_SETTINGS`], the time zone and `now()`. That is not
/// enough for values of the types that [`pg::names_objects`] finds.
pub fn is_portable(function: &ScalarUDF, result: &Field) -> bool {
    let reads_catalog = match function.name() {
        "pg_names" => true,
        // This is the age of a transaction id.
        "age" => *result.data_type() == DataType::Int32,
        name => pg::is_system_function(name),
    };
    !reads_catalog && function.signature().volatility != Volatility::Volatile
}

/// Returns the functions that the planner inserts itself, apart from those with [`FunctionParts`].
pub fn internal_functions() -> Vec<Arc<ScalarUDF>> {
    let arithmetic = [Operator::Plus, Operator::Minus, Operator::Multiply, Operator::Divide, Operator::Modulo];
    let shared = [
        pg::jsonb_scalar(),
        pg::ordering_key(),
        pg::regexp_like_function(),
        pg::text_function(),
        pg::as_nullable(),
        pg::vector_to_array(),
        pg::single_element_function(),
        pg::zone_function(),
        pg::float_normalizer(),
        pg::float_nullif(),
        pg::number_negation(),
        interval_compare::length_function(),
        datetime_ops::negation(),
        &concatenation::TEXTCAT,
        &pg::MAKE_FINITE,
        &pg::NULL_FIELDS,
        &pg::nested_order::COMPARE,
        &nanos::FLOOR_TO_NANOS,
        &nanos::CEIL_TO_NANOS,
        &nanos::EXACT_NANOS,
        &nanos::EXACT_MICROS,
        &nanos::FLOOR_TO_MICROS,
        &nanos::ROUND_TO_MICROS,
    ];
    let shared = (shared.into_iter().chain(pg::json_operators()).chain(checked::all()))
        .chain(datetime_ops::all_operators())
        .chain(arithmetic.into_iter().filter_map(pg::numeric::operator))
        .chain(arithmetic.into_iter().filter_map(chain::operator_function));
    let units = [TimeUnit::Millisecond, TimeUnit::Microsecond, TimeUnit::Nanosecond];
    let built =
        [pg::octet_length(), pg::to_nanosecond_timestamp(), pg::as_double(), pg::as_decimal(), pg::flatten_function()];
    let built = (built.into_iter().chain(window::tick_conversions()))
        .chain(units.map(pg::iso8601_function))
        .chain(units.map(pg::as_timestamp));
    shared.cloned().chain(built.map(Arc::new)).collect()
}

/// The values of a function that was built for one statement.
pub enum FunctionParts {
    /// A long chain of operators, and its result type.
    Chain(Vec<Arc<ScalarUDF>>, DataType),
    /// A test against this list.
    InSet(ArrayRef),
    /// The declaration of a PostgreSQL type, as text.
    Label(String),
    /// A cast to the type with this OID and representation.
    Conversion(u32, DataType),
    /// This function, but NULL if any argument is.
    Strict(Arc<ScalarUDF>),
}

impl FunctionParts {
    /// Returns the parts of a function, or `None` if it is not built for one statement.
    pub fn split(function: &ScalarUDF) -> Option<Self> {
        let conversion = || function.inner().downcast_ref::<Conversion>().map(Conversion::target);
        (chain::split(function).map(|(steps, result)| Self::Chain(steps, result)))
            .or_else(|| any::listed_values(function).cloned().map(Self::InSet))
            .or_else(|| type_label::label_to_text(function).map(Self::Label))
            .or_else(|| conversion().map(|(to, result)| Self::Conversion(to.oid, result.clone())))
            .or_else(|| strict::inner_function(function).cloned().map(Self::Strict))
    }

    /// Reverses [`Self::split`].
    pub fn assemble(self) -> Result<Arc<ScalarUDF>> {
        let function = match self {
            Self::Chain(steps, result) => Some(chain::assemble(steps, result)),
            Self::InSet(values) => Some(any::in_set_function(values)?),
            Self::Label(text) => type_label::label_from_text(&text),
            Self::Conversion(oid, result) => PgType::from_oid(oid).map(|to| Conversion::new(to, result).into()),
            Self::Strict(inner) => return Ok(strict::make_strict(inner)),
        };
        function.map(Arc::new).ok_or_else(|| internal_datafusion_err!("a function refers to an unknown type"))
    }
}
