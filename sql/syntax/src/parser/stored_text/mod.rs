//! Converts the SQL text of views and defaults to and from the form that the catalog stores. Stored text is always
//! parsed with the default (PostgreSQL) options, so it must not depend on the options of the session that wrote it.

mod editor;

use model::Result;
use model::quote::{double_quote, quote_literal, quote_standard_literal, quote_with_backticks};
use sqlparser::tokenizer::Token;

use super::labels::Label;
use super::{lexer, preprocess};
use crate::statement::ParserOptions;
pub use editor::QueryEditor;

/// Converts the SQL of a view or column default to the form that the catalog stores. The user wrote `text` with the
/// parser options `options`. The result has the same meaning with the default options.
///
/// `labels` are column names to insert as aliases. Their positions count from the start of the whole statement.
/// `position` is where `text` starts in that statement.
pub(super) fn to_stored_text(text: &str, options: ParserOptions, labels: &[Label], position: u32) -> Result<String> {
    if options == ParserOptions::default() {
        return Ok(text.to_owned());
    }
    let mut edits = neutral_quote_edits(text, options)?;
    // After a syntax error, the statement can have labels outside the query.
    let extent = u64::from(position)..=u64::from(position) + text.chars().count() as u64;
    for label in labels.iter().filter(|label| extent.contains(&label.end)) {
        let at = label.end - u64::from(position);
        edits.push((at, at, format!(" AS {}", quote_with_backticks(&label.text))));
    }
    Ok(apply_edits(text, edits))
}

/// Adapts the quoting of SQL from the catalog, such as a view definition, so that it keeps its meaning in a session
/// with the parser options `reader`.
///
/// # Errors
///
/// Fails if the text is not valid stored text.
pub fn from_stored_text(stored: &str, reader: ParserOptions) -> Result<String> {
    if !reader.backslash_escapes && !reader.double_quotes_are_strings {
        return Ok(stored.to_owned());
    }
    let letters: Vec<char> = stored.chars().collect();
    let mut edits = neutral_quote_edits(stored, ParserOptions::default())?;
    for (start, _, new) in &mut edits {
        if letters[..*start as usize].last().is_none_or(|before| " (".contains(*before)) {
            *new = new.trim_start().to_owned();
        }
    }
    Ok(apply_edits(stored, edits))
}

/// Replaces the backticks in stored text with double quotes, so that PostgreSQL can read it. Backticks stay where
/// double quotes would make a string.
#[must_use]
pub fn to_standard_quotes(stored: &str) -> String {
    let mut tokens = lexer::lex(stored, ParserOptions::default()).unwrap_or_default();
    for token in &mut tokens {
        if let Token::Word(word) = &mut token.token {
            word.quote_style = word.quote_style.and(Some('"'));
        }
    }
    if preprocess::resolve_quotes(&mut tokens, false).is_err() {
        return stored.to_owned();
    }
    let edits = tokens.iter().filter_map(|token| match &token.token {
        Token::Word(word) if word.quote_style.is_some() => {
            Some((token.span.start.column - 1, token.span.end.column - 1, double_quote(&word.value)))
        }
        _ => None,
    });
    apply_edits(stored, edits.collect())
}

/// Wraps the stored query of a view so that its columns get the given names.
#[must_use]
pub fn name_view_columns(view: &str, query: &str, names: &[&str]) -> String {
    let names: Vec<_> = names.iter().map(|name| super::requalify::quote_if_needed(name)).collect();
    let comment_end = if query.contains("--") { "\n" } else { "" };
    format!(
        "SELECT * FROM ({query}{comment_end}) AS {} ({})",
        super::requalify::quote_if_needed(view),
        names.join(", ")
    )
}

/// Returns the edits that make the strings and quoted names in `text` mean the same under all parser options.
fn neutral_quote_edits(text: &str, options: ParserOptions) -> Result<Vec<(u64, u64, String)>> {
    let mut tokens = lexer::lex(text, options)?;
    preprocess::resolve_quotes(&mut tokens, options.double_quotes_are_strings)?;
    let mut edits = Vec::new();
    for token in &tokens {
        let new = match &token.token {
            Token::SingleQuotedString(value) if value.contains('\\') => {
                format!(" {}", quote_literal(value))
            }
            Token::SingleQuotedString(value) => quote_standard_literal(value),
            Token::Word(word) if word.quote_style.is_some() => quote_with_backticks(&word.value),
            _ => continue,
        };
        edits.push((token.span.start.column - 1, token.span.end.column - 1, new));
    }
    Ok(edits)
}

/// Applies edits to `text`. Each edit replaces a range of characters, and the ranges must not overlap.
pub(super) fn apply_edits(text: &str, mut edits: Vec<(u64, u64, String)>) -> String {
    edits.sort();
    let letters: Vec<char> = text.chars().collect();
    let mut respelled = String::new();
    let mut copied_to = 0;
    for (start, end, new) in edits {
        respelled.extend(&letters[copied_to..start as usize]);
        respelled.push_str(&new);
        copied_to = end as usize;
    }
    respelled.extend(&letters[copied_to..]);
    respelled
}

/// Renames a column in the CREATE statement of a TSMA, or of a stream whose query is spread over several clauses.
#[must_use]
pub fn rename_word(statement: &str, old: &str, new: &str) -> String {
    let mut tokens = lexer::lex(statement, ParserOptions::default()).unwrap_or_default();
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let edits = tokens.iter().enumerate().skip(3).filter_map(|(at, token)| {
        let Token::Word(word) = &token.token else { return None };
        let previous = tokens[at - 1].token.to_string().to_ascii_lowercase();
        let is_column = !["as", "from", "into", "on", "exists", "::"].contains(&previous.as_str())
            && tokens.get(at + 1).is_none_or(|next| !matches!(next.token, Token::LParen | Token::Period));
        (is_column && crate::build::fold_ident(&word.clone().into_ident(token.span)) == old)
            .then(|| (token.span.start.column - 1, token.span.end.column - 1, super::quote_if_needed(new)))
    });
    apply_edits(statement, edits.collect())
}

/// Makes the CREATE statement of a stream read `table`, in `database` if that is given. A statement that already
/// names the table is changed only if `is_forced`.
#[must_use]
pub fn replace_source(statement: &str, database: Option<&str>, table: &str, is_forced: bool) -> String {
    let mut tokens = lexer::lex(statement, ParserOptions::default()).unwrap_or_default();
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let word = |at: usize| match &tokens.get(at)?.token {
        Token::Word(word) => Some(word),
        _ => None,
    };
    let is = |at: usize, expected: &str| word(at).is_some_and(|word| word.value.eq_ignore_ascii_case(expected));
    let has_period = |at: usize| tokens.get(at + 1).is_some_and(|next| next.token == Token::Period);
    let mut depth = 0;
    let mut edits = std::collections::BTreeMap::new();
    let mut old = None;
    let path: Vec<_> = database.into_iter().chain([table]).map(super::quote_if_needed).collect();
    for (at, token) in tokens.iter().enumerate().skip(1) {
        depth += i32::from(token.token == Token::LParen) - i32::from(token.token == Token::RParen);
        let is_clause = depth == 0 && (is(at, "from") || is(at, "on")) && !is(at - 1, "distinct");
        if is_clause
            && word(at).is_some_and(|word| word.quote_style.is_none())
            && let Some(last) = (at + 1..).step_by(2).find(|part| !has_period(*part))
            && let Some(name) = word(last).filter(|_| is_forced || !is(last, table))
        {
            edits.insert(at + 1, (last, path.join(".")));
            old = Some(&name.value);
        }
    }
    for at in (1..tokens.len())
        .filter(|at| old.is_some_and(|old| is(*at, old)) && has_period(*at) && tokens[at - 1].token != Token::Period)
    {
        edits.entry(at).or_insert_with(|| (at, super::quote_if_needed(table)));
    }
    let locate = |(first, (last, new)): (usize, (usize, String))| {
        (tokens[first].span.start.column - 1, tokens[last].span.end.column - 1, new)
    };
    apply_edits(statement, edits.into_iter().map(locate).collect())
}
