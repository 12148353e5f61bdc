//! Finds and rewrites the names of tables and sequences, and the strings, in the stored text of views and defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use model::Result;
use model::quote::{double_quote, quote_standard_literal};
use sqlparser::ast::{ObjectNamePart, Query, TableFactor};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::preprocess::is_word;
use super::requalify::{parse_view_query, quote_if_needed};
use super::stored_text::apply_edits;
use super::{cursor, lexer};
use crate::build::{fold_ident, fold_name_parts};
use crate::pgtype::PgType;
use crate::statement::ParserOptions;
use crate::visit::{Visit, Visitor};

/// Calls `qualifier` with the parts of each table name in a stored query, and replaces the name's qualifier with the
/// result, if there is one. References to WITH queries are skipped.
///
/// # Errors
///
/// Fails if the text is not a query.
pub fn qualify_tables(query: &str, mut qualifier: impl FnMut(&[String]) -> Option<Vec<String>>) -> Result<String> {
    let finder = TableFinder::search(query)?;
    let tokens = lexer::lex(query, ParserOptions::default())?;
    let mut edits = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let follows_table = || tokens[..at].last().is_some_and(|before| is_word(before, "TABLE"));
        if !finder.is_table.get(&token.span.start.column).copied().unwrap_or_else(follows_table) {
            continue;
        }
        let parts = read_name(&tokens[at..]);
        if let Some(new) = (!parts.is_empty()).then(|| qualifier(&parts)).flatten() {
            let last = &tokens[at + 2 * (parts.len() - 1)];
            let prefix: String = new.iter().map(|part| quote_qualifier(part) + ".").collect();
            let touches = tokens[..at].last().is_some_and(|before| {
                matches!(before.token, Token::Word(_)) && before.span.end.column == token.span.start.column
            });
            let prefix = if touches { format!(" {prefix}") } else { prefix };
            edits.push((token.span.start.column - 1, last.span.start.column - 1, prefix));
        }
    }
    Ok(apply_edits(query, edits))
}

/// Replaces each table name for which `rename` returns other parts. The former name becomes the table's alias.
///
/// # Errors
///
/// Fails if the text is not a query.
pub fn rename_tables(query: &str, mut rename: impl FnMut(&[String]) -> Option<Vec<String>>) -> Result<String> {
    let mut editor = super::QueryEditor::new(query)?;
    editor.expand_table_commands();
    let expanded = editor.finish();
    let finder = TableFinder::search(&expanded)?;
    let tokens = lexer::lex(&expanded, ParserOptions::default())?;
    let mut editor = super::QueryEditor::new(&expanded)?;
    let mut is_changed = false;
    for (at, token) in tokens.iter().enumerate() {
        let start = token.span.start.column;
        if finder.is_table.get(&start) != Some(&true) {
            continue;
        }
        let parts = read_name(&tokens[at..]);
        let Some((old, new)) = parts.last().zip(rename(&parts)) else { continue };
        let mut text = new.iter().map(|part| quote_qualifier(part)).collect::<Vec<_>>().join(".");
        if !finder.aliased.contains(&start) && new.last() != Some(old) {
            text = format!("{text} AS {}", quote_qualifier(old));
        }
        editor.replace(token.span.union(&tokens[at + 2 * (parts.len() - 1)].span), text);
        is_changed = true;
    }
    Ok(if is_changed { editor.finish() } else { query.to_owned() })
}

/// Where a string literal stands in a text.
#[derive(Clone, Copy)]
pub struct LiteralPlace {
    /// Its position in characters, counted from 1.
    pub position: u32,
    /// The type of date, time or range that a cast or a prefix gives it.
    pub time_type: Option<PgType>,
}

/// Replaces each string literal for which `replace` returns a text.
///
/// # Errors
///
/// Fails if the text has an invalid token.
pub fn map_string_literals(
    text: &str,
    mut replace: impl FnMut(&str, LiteralPlace) -> Option<String>,
) -> Result<String> {
    let tokens = lexer::lex(text, ParserOptions::default())?;
    let is = |at: usize, word| tokens.get(at).is_some_and(|token| is_word(token, word));
    let read_type = |at: usize| match () {
        () if is(at, "TIMESTAMPTZ") || is(at, "TIMESTAMP") && is(at + 1, "WITH") => Some(PgType::TIMESTAMPTZ),
        // After a precision, the zone may still follow.
        () if is(at, "TIMESTAMP") && !is(at + 4, "WITH") => Some(PgType::TIMESTAMP),
        () if is(at, "DATE") => Some(PgType::DATE),
        () if is(at, "TSRANGE") => Some(PgType::TSRANGE),
        () if is(at, "DATERANGE") => Some(PgType::DATERANGE),
        () => is(at, "TSTZRANGE").then_some(PgType::TSTZRANGE),
    };

    // The strings of `ARRAY['…', '…']::date[]` have the type of the cast.
    let mut element_types = vec![None; tokens.len()];
    for start in (0..tokens.len()).filter(|at| is(*at, "ARRAY")) {
        let is_in_list = |token: &&TokenWithSpan| {
            let is_punctuation = matches!(token.token, Token::LBracket | Token::RBracket | Token::Comma);
            is_punctuation || matches!(token.token, Token::SingleQuotedString(_)) || is_word(token, "NULL")
        };
        let end = start + 1 + tokens[start + 1..].iter().take_while(is_in_list).count();
        let is_cast = tokens.get(end).is_some_and(|next| next.token == Token::DoubleColon)
            || is(end, "AS") && is(start.wrapping_sub(2), "CAST");
        if is_cast && tokens[end - 1].token == Token::RBracket {
            element_types[start..end].fill(read_type(end + 1));
        }
    }

    let mut edits = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let Token::SingleQuotedString(literal) = &token.token else { continue };
        // Outside CAST, AS precedes the name of a column.
        let is_cast = is(at + 1, "AS") && is(at.wrapping_sub(2), "CAST")
            || tokens.get(at + 1).is_some_and(|next| next.token == Token::DoubleColon);
        let prefix_words = if is(at.wrapping_sub(1), "ZONE") { 4 } else { 1 };
        let prefix = at.checked_sub(prefix_words).filter(|first| !is(first + 1, "AT")).and_then(read_type);
        let time_type = prefix.or_else(|| read_type(at + 2).filter(|_| is_cast)).or(element_types[at]);
        let position = token.span.start.column as u32;
        if let Some(new) = replace(literal, LiteralPlace { position, time_type }) {
            edits.push((token.span.start.column - 1, token.span.end.column - 1, quote_standard_literal(&new)));
        }
    }
    Ok(apply_edits(text, edits))
}

/// Quotes a schema or database name in the way that PostgreSQL also reads.
fn quote_qualifier(name: &str) -> String {
    if name == model::schema::namespace::PUBLIC || quote_if_needed(name) == name {
        name.to_owned()
    } else {
        double_quote(name)
    }
}

/// Returns the parts of the dotted name at the start of `tokens`.
pub(super) fn read_name(tokens: &[TokenWithSpan]) -> Vec<String> {
    let mut parts = Vec::new();
    for pair in tokens.chunks(2) {
        let Token::Word(word) = &pair[0].token else { break };
        parts.push(if word.quote_style.is_some() { word.value.clone() } else { cursor::fold_case(&word.value) });
        if pair.get(1).is_none_or(|next| next.token != Token::Period) {
            break;
        }
    }
    parts
}

/// A visitor that tells the tables in FROM clauses from references to WITH queries.
#[derive(Default)]
struct TableFinder {
    /// Whether the name at each character position refers to a table.
    is_table: BTreeMap<u64, bool>,
    /// The positions of the names that have an alias.
    aliased: BTreeSet<u64>,
    /// For each enclosing query, the names of its WITH queries and the number of them that are in scope.
    enclosing: Vec<(Vec<String>, usize)>,
}

impl TableFinder {
    fn search(query: &str) -> Result<Self> {
        let parsed = parse_view_query(query)?;
        let mut finder = Self::default();
        let _ = parsed.visit(&mut finder);
        Ok(finder)
    }
}

impl Visitor for TableFinder {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        let ctes = query.with.iter().flat_map(|with| &with.cte_tables);
        let names: Vec<String> = ctes.map(|cte| fold_ident(&cte.alias.name)).collect();
        self.enclosing.push((names, usize::from(query.with.as_ref().is_some_and(|with| with.recursive))));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.enclosing.pop();
        // WITH queries are visited first and in order, and each is in scope once it has ended.
        if let Some((_, in_scope)) = self.enclosing.last_mut() {
            *in_scope += 1;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, alias, args: None, .. } = factor
            && let Some(first) = name.0.first().and_then(ObjectNamePart::as_ident)
        {
            let mut ctes = self.enclosing.iter().flat_map(|(names, in_scope)| names.iter().take(*in_scope));
            let is_cte = matches!(fold_name_parts(name).as_slice(), [name] if ctes.any(|cte| cte == name));
            self.is_table.insert(first.span.start.column, !is_cte);
            self.aliased.extend(alias.as_ref().map(|_| first.span.start.column));
        }
        ControlFlow::Continue(())
    }
}

/// Calls `rename` with each string constant that stored SQL passes to `nextval`, `currval` or `setval` as the sequence,
/// and replaces it with the result, if there is one.
///
/// # Errors
///
/// Returns the first error of `rename`, and fails if the text is not valid SQL.
pub fn map_sequence_names(text: &str, mut rename: impl FnMut(&str) -> Result<Option<String>>) -> Result<String> {
    let mut edits = Vec::new();
    for window in lexer::lex(text, ParserOptions::default())?.windows(4) {
        if ["NEXTVAL", "CURRVAL", "SETVAL"].iter().any(|function| is_word(&window[0], function))
            && let (Token::LParen, Token::SingleQuotedString(name)) = (&window[1].token, &window[2].token)
            && matches!(window[3].token, Token::RParen | Token::Comma | Token::DoubleColon)
            && let Some(new) = rename(name)?
        {
            let cast = if window[3].token == Token::DoubleColon { "" } else { "::regclass" };
            edits.push((
                window[2].span.start.column - 1,
                window[2].span.end.column - 1,
                quote_standard_literal(&new) + cast,
            ));
        }
    }
    Ok(apply_edits(text, edits))
}

/// Returns the name of the sequence if an expression is just a call of `nextval` with a constant.
#[must_use]
pub fn nextval_argument(expression: &sqlparser::ast::Expr) -> Option<&str> {
    use sqlparser::ast::Expr;
    let Expr::Function(call) = expression else { return None };
    let arguments = crate::build::arguments(call).filter(|_| fold_name_parts(&call.name) == ["nextval"])?;
    match arguments.as_slice() {
        [Expr::Cast { expr, .. }] => crate::build::as_string_literal(expr),
        [name] => crate::build::as_string_literal(name),
        _ => None,
    }
}
