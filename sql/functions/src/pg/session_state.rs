//! Tells which calls depend on the session or on the time, so that their plans cannot be shared.

use std::collections::HashSet;
use std::sync::LazyLock;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::logical_expr::{ScalarUDF, Volatility};
use syntax::pgtype::PgType;

use super::system::{
    acl, advisory, info, notify, objects, privileges, sequences, sleep, statistics_reset, system_values,
};

/// The functions outside [`system_functions`] that read the clock or the catalog.
const OTHER_READERS: [&str; 10] = [
    "now",
    "today",
    "age",
    "current_date",
    "current_time",
    "localtimestamp",
    "statement_timestamp",
    "__timestamp_ns",
    "__timestamp",
    "pg_names",
];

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

/// Returns whether a call depends on more than its arguments, the time zone, the dialect and the formats of input.
pub fn reads_session(function: &ScalarUDF, args: &[FieldRef], result: &FieldRef) -> bool {
    static SYSTEM: LazyLock<HashSet<String>> =
        LazyLock::new(|| system_functions().iter().map(|own| own.name().to_owned()).collect());
    let name = function.name();
    let has_one_format = |own: &DataType| {
        own.is_string() || own.is_integer() || own.is_decimal() || matches!(own, DataType::Boolean | DataType::Null)
    };
    let may_print = name != "to_char" && (result.data_type().is_string() || result.data_type().is_nested());
    let names_objects = |field: &FieldRef| PgType::from_field(field).name.trim_start_matches('_').starts_with("reg");
    function.signature().volatility != Volatility::Immutable
        && (SYSTEM.contains(name)
            || OTHER_READERS.contains(&name)
            || may_print && !args.iter().all(|arg| has_one_format(arg.data_type()))
            || args.iter().chain([result]).any(names_objects))
}
