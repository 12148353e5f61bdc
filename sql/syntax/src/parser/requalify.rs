//! Rewrites the text of a view when its database is renamed. Only the database qualifiers change; the rest stays as
//! written.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use model::quote::{quote_name, quote_with_backticks};
use model::{Result, fail};
use sqlparser::ast::{ObjectNamePart, Query};
use sqlparser::keywords::ALL_KEYWORDS;
use sqlparser::tokenizer::Token;

use super::{cursor, lexer, stored_text};
use crate::statement::{ParserOptions, Statement};
use crate::visit::visit_relations;

/// Parses the text of a view, which may also look like the call of a procedure.
pub(super) fn parse_view_query(text: &str) -> Result<Box<Query>> {
    match super::parse_statement(text, &ParserOptions::default())? {
        Statement::Query(query) => Ok(query),
        Statement::Procedure(call) => Ok(Box::new(call.query)),
        _ => fail!(InternalError, "the stored text of a view is not a query"),
    }
}

/// Returns a stored query in which every reference to the database `old` is replaced with `new`. If `old`
/// `is_also_schema`, a name of the form `old.t` refers to that schema and stays.
///
/// # Errors
///
/// Fails if the text is not a query.
pub fn requalify(query: &str, old: &str, new: &str, is_also_schema: bool) -> Result<String> {
    let options = ParserOptions::default();
    let parsed = parse_view_query(query)?;
    // In `d.x`, `d` is a database only in a table reference. Elsewhere it is a table or alias with the column `x`.
    let mut tables = BTreeSet::new();
    let _ = visit_relations(&parsed, |name| {
        tables.extend(name.0.first().and_then(ObjectNamePart::as_ident).map(|first| first.span.start.column));
        ControlFlow::<()>::Continue(())
    });
    let tokens = lexer::lex(query, options)?;
    let is_period = |at: usize| tokens.get(at).is_some_and(|token| token.token == Token::Period);
    let mut edits = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let Token::Word(word) = &token.token else { continue };
        let name = if word.quote_style.is_some() { word.value.clone() } else { cursor::fold_case(&word.value) };
        let before = tokens[..at].last().map(|before| &before.token);
        if name != old || !is_period(at + 1) || before == Some(&Token::Period) {
            continue;
        }
        let follows_table = matches!(before, Some(Token::Word(word)) if word.value.eq_ignore_ascii_case("table"));
        // `public.t` is a table in the view's own database, whatever that database is named.
        let is_table = old != "public" && (follows_table || tables.contains(&token.span.start.column));
        let has_schema = is_period(at + 3) && (is_table || is_period(at + 5));
        if has_schema || (!is_also_schema && (is_table || is_period(at + 3))) {
            edits.push((token.span.start.column - 1, token.span.end.column - 1, quote_if_needed(new)));
        }
    }
    Ok(stored_text::apply_edits(query, edits))
}

/// Quotes a name if necessary, so that it is an identifier in every context. Backticks are used, because double quotes
/// make a string inside VALUES.
#[must_use]
pub fn quote_if_needed(name: &str) -> String {
    let is_plain = quote_name(name) == name && !ALL_KEYWORDS.contains(&name.to_ascii_uppercase().as_str());
    if is_plain { name.to_owned() } else { quote_with_backticks(name) }
}
