//! Finds likely mistakes in the text of a statement.

use model::{Result, fail};
use syntax::parser::fragments::{Fragment, take_fragment};

use crate::statement::StatementContext;

/// Checks a statement for a duration such as `6M`, which means months in other databases.
pub(crate) fn check_duration_units(context: &mut StatementContext, mut text: &str) -> Result<()> {
    if !memchr::memchr_iter(b'M', text.as_bytes())
        .any(|at| text.as_bytes()[..at].last().is_some_and(u8::is_ascii_digit))
    {
        return Ok(());
    }
    let options = context.parser_options();
    let mut numbers = std::iter::from_fn(|| take_fragment(&mut text, options, false))
        .filter(|(kind, _)| matches!(kind, Fragment::Number));
    let Some(count) = numbers.find_map(|(_, number)| number.strip_suffix('M')) else { return Ok(()) };
    let message = format!("{count}M means minutes: write {count}m for minutes, or {count}n for months");
    if context.settings().is_tdengine_dialect() {
        context.warn("01000", &message);
        return Ok(());
    }
    fail!(InvalidParameterValue, "{message}")
}

/// Returns the error for an integer that is assigned to a date, such as `2026-01-15` without quotes.
pub(crate) fn number_as_date_error(column: &model::schema::Column) -> model::Error {
    model::error!(DatatypeMismatch, "column \"{}\" is of type date but expression is of type integer", column.name)
        .with_hint("Write the date in quotes.")
}
