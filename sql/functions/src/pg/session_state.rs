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

/// Returns whether a value or any part of it [names objects](names_objects).
fn holds_object_names(field: &FieldRef) -> bool {
    match field.data_type() {
        DataType::List(element) if holds_object_names(element) => true,
        DataType::Struct(fields) => fields.iter().any(holds_object_names),
        _ => names_objects(field),
    }
}

/// Returns whether the function of this name reads only the session and its clock, and so gives one value for the same
/// arguments throughout a statement that does not call `set_config`.
pub fn is_session_value(name: &str) -> bool {
    const IDENTITIES: [&str; 7] = [
        "current_database",
        "current_schema",
        "current_setting",
        "current_user",
        "pg_backend_pid",
        "session_user",
        "txid_current",
    ];
    FunctionClass::of_name(name) == FunctionClass::Clock && name != "age" || IDENTITIES.contains(&name)
}

/// Returns whether a call depends on more of the session than its time zone, its dialect and the formats of values.
pub fn reads_session(function: &ScalarUDF, args: &[FieldRef], result: &FieldRef) -> bool {
    const SELF_CONTAINED: [&str; 3] = ["clock_timestamp", "random", "uuid"];
    let name = function.name();
    function.signature().volatility != Volatility::Immutable
        && !SELF_CONTAINED.contains(&name)
        && (is_system_function(name)
            || FunctionClass::of_name(name) != FunctionClass::Immutable
            || args.iter().chain([result]).any(holds_object_names))
}
