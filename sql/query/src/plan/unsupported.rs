//! Recognizes the errors about unknown names that valid PostgreSQL can cause, and reports them as unsupported features.

use model::{Error, SqlState, error};
use sqlparser::ast::{Query, TableFactor};
use syntax::build::{fold_ident, fold_name_parts};
use syntax::statement::procedures::Procedure;
use syntax::visit::any_table;

use crate::tables::context::PlanContext;

const MISSING_FUNCTIONS: [&str; 13] = [
    "array_fill",
    "network",
    "normalize",
    "pg_last_xact_replay_timestamp",
    "pg_size_bytes",
    "plainto_tsquery",
    "set_byte",
    "set_masklen",
    "setseed",
    "to_regproc",
    "to_regrole",
    "to_tsquery",
    "to_tsvector",
];

/// Returns 0A000 in place of `error`, if the name in its message exists with another meaning.
pub(super) fn explain_unknown_name(error: Error, query: &Query, context: &PlanContext) -> Error {
    let name = error.fields().message.split(' ').nth(1).unwrap_or_default().trim_matches('"').to_owned();
    let is_enum = || {
        context
            .catalog
            .database(&context.database)
            .is_some_and(|database| database.find_enum(&context.search_path, std::slice::from_ref(&name)).is_some())
    };
    match error.state() {
        SqlState::UndefinedFunction if MISSING_FUNCTIONS.contains(&name.as_str()) => {
            error!(FeatureNotSupported, "function {name} is not supported")
        }
        SqlState::UndefinedFunction if let Some(procedure) = Procedure::find(name.trim_start_matches("public.")) => {
            procedure.misplaced_call()
        }
        SqlState::UndefinedFunction if name == "time" => error.with_hint(
            "In place of GROUP BY time(5m), select _wstart and write INTERVAL(5m), or group by time_bucket().",
        ),
        SqlState::UndefinedColumn if any_table(query, |table| find_table_name(table).as_ref() == Some(&name)) => {
            error!(FeatureNotSupported, "the whole row of \"{name}\" is not supported here")
                .with_hint("Convert the row in a subquery that reads its table.")
        }
        SqlState::UndefinedColumn if is_enum() && context.text.contains(&format!("{name} '")) => {
            error!(FeatureNotSupported, "the name of an enum before a string is not supported").with_hint("Use a cast.")
        }
        _ => error,
    }
}

fn find_table_name(factor: &TableFactor) -> Option<String> {
    match factor {
        TableFactor::Table { alias: Some(alias), args: None, .. } | TableFactor::Derived { alias: Some(alias), .. } => {
            Some(fold_ident(&alias.name))
        }
        TableFactor::Table { name, args: None, .. } => fold_name_parts(name).pop(),
        _ => None,
    }
}
