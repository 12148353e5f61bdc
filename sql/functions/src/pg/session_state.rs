//! Tells which calls depend on the session or on the time, so that their plans cannot be shared.

use std::collections::HashSet;
use std::sync::LazyLock;

use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::logical_expr::{ScalarUDF, Volatility};
use syntax::function_class::FunctionClass;
use syntax::pgtype::PgType;

use super::system::{
    acl, advisory, info, notify, objects, privileges, sequences, sleep, statistics_reset, system_values,
};

/// Returns the functions that inspect or change the session and the catalog.
pub(super) fn system_functions() -> Vec<ScalarUDF> {
    [
        acl::functions(),
        info::functions(),
        privileges::functions(),
        objects::functions(),
        sleep::functions(),
        statistics_reset::functions(),
        advisory::functions(),
        notify::functions(),
        sequences::functions(),
        system_values::functions(),
    ]
    .concat()
}

/// Returns whether the function of this name is one of [`system_functions`].
pub fn is_system_function(name: &str) -> bool {
    static SYSTEM: LazyLock<HashSet<String>> =
        LazyLock::new(|| system_functions().iter().map(|function| function.name().to_owned()).collect());
    SYSTEM.contains(name)
}

/// Returns whether a value has a type such as `regclass`, whose text is the name of an object in the catalog.
pub fn names_objects(field: &Field) -> bool {
    PgType::from_field(field).name.trim_start_matches('_').starts_with("reg")
}

/// Returns whether a value has the same text in every session.
fn has_one_format(field: &FieldRef) -> bool {
    match field.data_type() {
        DataType::List(element) => has_one_format(element),
        DataType::Struct(fields) => fields.iter().all(has_one_format),
        DataType::Boolean | DataType::Null => true,
        other => (other.is_string() || other.is_integer() || other.is_decimal()) && !names_objects(field),
    }
}

/// Returns whether a call depends on more than its arguments, the time zone, the dialect and the formats of input.
pub fn reads_session(function: &ScalarUDF, args: &[FieldRef], result: &FieldRef) -> bool {
    let name = function.name();
    let may_print = name != "to_char" && (result.data_type().is_string() || result.data_type().is_nested());
    function.signature().volatility != Volatility::Immutable
        && (is_system_function(name)
            || FunctionClass::of_name(name) != FunctionClass::Immutable
            || may_print && !args.iter().all(has_one_format)
            || args.iter().chain([result]).any(|field| names_objects(field)))
}
