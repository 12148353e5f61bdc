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

/// Warns if a CREATE TABLE or ALTER TABLE declares a column as `bpchar` without a length.
pub(crate) fn check_unsized_char(context: &mut StatementContext, mut text: &str) {
    let options = context.parser_options();
    let fragments = std::iter::from_fn(|| take_fragment(&mut text, options, false));
    let words = fragments.filter(|(kind, _)| !matches!(kind, Fragment::Space | Fragment::Comment));
    let words: Vec<&str> = words.map(|(_, word)| word.trim_start_matches("pg_catalog.")).chain([";"]).collect();
    let is_cast = |before: &str| before == ":" || before.eq_ignore_ascii_case("as");
    if words.windows(3).any(|near| near[1].eq_ignore_ascii_case("bpchar") && !is_cast(near[0]) && near[2] != "(") {
        context.warn("01000", "a column of type bpchar is created as text, whose trailing spaces count; use char(n)");
    }
}
