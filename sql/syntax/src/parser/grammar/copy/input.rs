//! Parses the options that only COPY FROM has.

use model::{Result, error, fail};

use crate::parser::cursor::Cursor;
use crate::statement::{CopyInputOptions, LogVerbosity};

/// Parses the value of the option `name` into `options`. Returns false if there is no such option.
pub(super) fn read_option(cursor: &mut Cursor<'_>, name: &str, options: &mut CopyInputOptions) -> Result<bool> {
    use LogVerbosity::{Default, Silent, Verbose};
    match name {
        "on_error" => options.ignores_errors = read_choice(cursor, name, &[("stop", false), ("ignore", true)])?,
        "log_verbosity" => {
            options.verbosity =
                read_choice(cursor, name, &[("default", Default), ("verbose", Verbose), ("silent", Silent)])?;
        }
        "decimal" => options.decimal_comma = read_choice(cursor, name, &[(".", false), (",", true)])?,
        "table_names" => options.names_from_tags = read_choice(cursor, name, &[("tbname", false), ("tags", true)])?,
        "reject_limit" => options.reject_limit = Some(read_count(cursor, name, 1)?),
        "skip" => options.skip = read_count(cursor, name, 0)?,
        "time_format" => options.time_format = Some(cursor.string()?),
        _ => return Ok(false),
    }
    Ok(true)
}

fn read_choice<T: Copy>(cursor: &mut Cursor<'_>, name: &str, choices: &[(&str, T)]) -> Result<T> {
    let position = cursor.position();
    let given = cursor.option_value()?;
    choices.iter().find(|(word, _)| given.eq_ignore_ascii_case(word)).map(|(_, value)| *value).ok_or_else(|| {
        let words: Vec<String> = choices.iter().map(|(word, _)| format!("'{word}'")).collect();
        error!(InvalidParameterValue, "COPY {} \"{given}\" not recognized", name.to_uppercase())
            .with_hint(format!("Available values: {}.", words.join(", ")))
            .at(position)
    })
}

fn read_count(cursor: &mut Cursor<'_>, name: &str, minimum: u64) -> Result<u64> {
    let position = cursor.position();
    let given = cursor.integer()?;
    u64::try_from(given).ok().filter(|count| *count >= minimum).ok_or_else(|| {
        error!(InvalidParameterValue, "COPY {} ({given}) must be at least {minimum}", name.to_uppercase()).at(position)
    })
}

/// Checks that the options suit each other, the direction of the COPY and its format.
pub(super) fn check_options(options: &CopyInputOptions, is_from: bool, is_binary: bool) -> Result<()> {
    if options.reject_limit.is_some() && !options.ignores_errors {
        fail!(InvalidParameterValue, "COPY REJECT_LIMIT requires ON_ERROR to be set to IGNORE");
    }
    let used = [
        ("ON_ERROR", options.ignores_errors),
        ("TIME_FORMAT", options.time_format.is_some()),
        ("DECIMAL", options.decimal_comma),
        ("SKIP", options.skip > 0),
        ("TABLE_NAMES", options.names_from_tags),
    ];
    match used.into_iter().find(|(_, is_used)| *is_used) {
        Some((name, _)) if !is_from => Err(error!(InvalidParameterValue, "COPY {name} cannot be used with COPY TO")),
        Some((name, _)) if is_binary => Err(error!(SyntaxError, "cannot specify {name} in BINARY mode")),
        _ => Ok(()),
    }
}
