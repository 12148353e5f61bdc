//! Parses SQL text into [`Statement`]s, using PostgreSQL's lexical rules and grammar with TDengine's additions.
//!
//! A statement passes through four steps. [`split`] separates it from the rest of its message. [`lexer`] turns it into
//! tokens with positions. [`select_clauses`] rewrites TDengine's SELECT clauses into [`markers`]. [`grammar`] parses
//! the result, and delegates queries and expressions to sqlparser.
//!
//! The lexer puts every token on line 1, and uses its 1-based character position in the statement as the column. Every
//! span in an AST is therefore a position ([`markers::position_of`]). Add [`ParsedStatement::offset`] to get the
//! position in the message.

mod asyncpg;
pub mod chains;
mod cursor;
mod dialect;
pub mod fragments;
mod grammar;
mod in_lists;
mod labels;
mod lexer;
mod list_lengths;
mod locking;
pub mod markers;
pub mod mentions;
mod object_names;
mod preprocess;
mod requalify;
pub mod scan;
mod select_clauses;
pub mod split;
mod standard_clauses;
mod stored_text;
mod stream_text;
pub mod table_expression;
#[cfg(test)]
mod tests;
mod token_edits;

use model::Result;

pub use crate::scalar::excerpt;
use crate::stack;
use crate::statement::{Insert, ParserOptions, Statement};
use cursor::Cursor;
use dialect::MarigraphDialect;
pub use grammar::types::check_collation;
pub use list_lengths::LIST_ITEMS_MAX;
pub use object_names::{
    LiteralPlace, map_sequence_names, map_string_literals, nextval_argument, qualify_tables, rename_tables,
};
pub use preprocess::ALL_FIELDS;
pub use requalify::{quote_if_needed, requalify};
pub use standard_clauses::WITH_TIES;
pub use stored_text::{
    QueryEditor, from_stored_text, name_view_columns, rename_word, replace_source, to_standard_quotes,
};
pub use token_edits::FRAME_EXCLUSION;

/// Returns a message without its trailing semicolon and the white space around it.
pub fn trim_terminator(sql: &str) -> &str {
    let text = sql.trim_end();
    text.strip_suffix(';').map_or(text, str::trim_end)
}

/// Parses one INSERT with the general parser. It is used for statements that the fast parser did not recognize.
///
/// # Errors
///
/// The same as for [`parse`]. Positions are counted in characters of `text`.
pub fn parse_insert(text: &str, options: &ParserOptions) -> Result<Insert> {
    with_cursor(text, options, |cursor| {
        let insert = grammar::insert(cursor)?;
        cursor.expect_end()?;
        Ok(insert)
    })
}

/// Parses one statement of any kind.
///
/// # Errors
///
/// The same as for [`crate::message::parse`]. Positions are counted in characters of `text`.
pub fn parse_statement(text: &str, options: &ParserOptions) -> Result<Statement> {
    with_cursor(text, options, grammar::statement).map_err(|error| {
        let tokens = (error.state() == model::SqlState::SyntaxError).then(|| lexer::lex(text, *options).ok()).flatten();
        tokens.and_then(|tokens| preprocess::find_missing_syntax(&tokens)).unwrap_or(error)
    })
}

/// Parses one expression with the default (PostgreSQL) options instead of a session's. This suits SQL text that the
/// server generated, such as a stored column default.
///
/// # Errors
///
/// The same as for [`parse`].
pub fn parse_expression(text: &str) -> Result<sqlparser::ast::Expr> {
    with_cursor(text, &ParserOptions::default(), |cursor| {
        let expr = cursor.expr()?;
        cursor.expect_end()?;
        Ok(expr)
    })
}

fn with_cursor<T>(text: &str, options: &ParserOptions, read: impl FnOnce(&mut Cursor<'_>) -> Result<T>) -> Result<T> {
    let mut tokens = lexer::lex(text, *options)?;
    list_lengths::check(&tokens)?;
    let has_long_chains = preprocess::check_depth(&tokens)? >= chains::LONG_CHAIN_MIN;
    preprocess::resolve_quotes(&mut tokens, options.double_quotes_are_strings)?;

    if grammar::is_stream_statement(&tokens) {
        // These keep their queries as text, so none of the rewrites applies.
        let dialect = MarigraphDialect::new(tokens.len());
        let mut cursor = Cursor::new(text, &dialect, tokens, has_long_chains, *options, labels::Labels::default());
        cursor.compound_command = None;
        return stack::with_large_stack(|| read(&mut cursor));
    }

    // Labels record what the client wrote, so they are taken before the rewrites.
    let labels =
        if options.written_names { labels::Labels::from_tokens(text, &tokens) } else { labels::Labels::default() };

    locking::simplify_locking_clauses(&mut tokens);
    preprocess::strip_user_parentheses(&mut tokens);
    preprocess::unreserve_top(&mut tokens);
    preprocess::name_row_stars(&mut tokens);
    preprocess::reject_unsupported(&tokens)?;
    preprocess::unwrap_quantified_operators(&mut tokens);
    let tokens = standard_clauses::rewrite(tokens);
    let tokens = select_clauses::rewrite(text, in_lists::rewrite_in_lists(tokens))?;
    let tokens = token_edits::rewrite(tokens);

    let dialect = MarigraphDialect::new(tokens.len());
    let read = || read(&mut Cursor::new(text, &dialect, tokens, has_long_chains, *options, labels));
    // sqlparser builds a chain as a tree that is as deep as the chain is long, until it is rebalanced.
    if has_long_chains { stack::with_large_stack(read) } else { read() }
}

pub use grammar::list_arguments;

/// The name that leads the OF list of a FOR UPDATE clause that was written as FOR NO KEY UPDATE.
pub const NO_KEY_MARKER: &str = "#no key";
