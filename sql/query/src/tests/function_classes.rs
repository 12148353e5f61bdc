//! Compares the table of function classes with every registered function and alias.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::execution::session_state::SessionStateBuilder;
use datafusion::logical_expr::{ScalarUDF, Volatility};
use syntax::function_class::{CLASSES, FunctionClass};

/// These work only in DataFusion's scans of files.
const UNUSABLE: [&str; 2] = ["file_row_index", "input_file_name"];
/// These calls are rewritten before planning, or exist only in TDengine's dialects.
const REWRITTEN: [&str; 6] =
    ["__timestamp", "__timestamp_ns", "gen_random_uuid", "localtime", "pg_listening_channels", "sample"];
/// These system functions depend only on their arguments.
const PURE: &str = "acldefault currtid2 getdatabaseencoding pg_char_to_encoding pg_ctid pg_encoding_to_char \
    pg_int2vector pg_oid pg_oidvector pg_option_names pg_option_values pg_restore_attribute_stats \
    pg_restore_relation_stats pg_row_id pg_size_pretty pg_wal_lsn_diff pg_xmax pg_xmin";

fn list_functions() -> HashMap<String, Arc<ScalarUDF>> {
    let mut state = SessionStateBuilder::new().with_default_features().build();
    crate::plan::shared_states::register_functions(&mut state).unwrap();
    state.scalar_functions().clone()
}

#[test]
fn every_function_has_the_class_of_its_implementation() {
    let mut functions = list_functions();
    functions.retain(|name, _| !UNUSABLE.contains(&name.as_str()));
    functions.retain(|name, function| {
        let class = FunctionClass::of_name(name);
        let volatility = function.signature().volatility;
        let reads_state =
            sql_functions::pg::is_system_function(function.name()) && !PURE.split(' ').any(|pure| pure == name);
        let fits = match class {
            FunctionClass::Immutable => volatility != Volatility::Volatile && !reads_state,
            FunctionClass::Clock | FunctionClass::Session => volatility != Volatility::Immutable,
            _ => volatility == Volatility::Volatile,
        };
        !fits || class != FunctionClass::of_name(function.name())
    });
    assert!(functions.is_empty(), "{:?}", functions.keys());
}

#[test]
fn every_listed_function_exists() {
    let functions = list_functions();
    let exists = |name: &&str| match name.split_once('*') {
        Some((start, end)) => functions.keys().any(|name| name.starts_with(start) && name.ends_with(end)),
        None => functions.contains_key(*name) || REWRITTEN.contains(name),
    };
    let missing: Vec<_> = CLASSES.iter().flat_map(|(_, names)| names.split(' ')).filter(|name| !exists(name)).collect();
    assert_eq!(missing, [""; 0]);
}
