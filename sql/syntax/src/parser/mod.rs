//! Text to [`Statement`]s: PostgreSQL's lexical rules and grammar with TDengine's additions.
//!
//! A statement's way: [`split`] cuts it out of its message, [`lexer`] makes tokens that know their place, [`tail`] moves TDengine's
//! SELECT clauses into [`markers`], and [`grammar`] reads what stands there, asking sqlparser for queries and expressions.
//!
//! Positions: the lexer puts every token on line 1, in the column of its character in the statement, starting at 1. So
//! any span in an AST is a position ([`markers::position_of`]); add [`Parsed::offset`] for one in the message.

mod asyncpg;
pub mod chains;
mod context;
mod cursor;
mod dialect;
mod grammar;
mod labels;
mod lexer;
mod lists;
pub mod markers;
mod requalify;
pub mod scan;
pub mod split;
mod stored;
mod tail;
#[cfg(test)]
mod tests;

use model::Result;

use crate::stack;
use crate::statement::{Insert, ParserOptions, Statement};
use cursor::Cursor;
use dialect::Marigraph;
pub use lexer::excerpt;
pub use requalify::requalify;
pub use stored::{name_view_columns, quoted, spell_for_reader};

/// A message without the semicolon at its end and white space around that.
pub fn without_end(sql: &str) -> &str {
    let text = sql.trim_end();
    text.strip_suffix(';').map_or(text, str::trim_end)
}

/// Parses one INSERT by the general grammar: what [`crate::insert::read`] did not recognise.
///
/// # Errors
///
/// As [`parse`]; positions count characters of `text`.
pub fn parse_insert(text: &str, options: &ParserOptions) -> Result<Insert> {
    with_cursor(text, options, |cursor| {
        let insert = grammar::insert(cursor)?;
        cursor.expect_end()?;
        Ok(insert)
    })
}

/// One statement, whatever it is.
///
/// # Errors
///
/// As [`crate::message::parse`]; positions count characters of `text`.
pub fn statement(text: &str, options: &ParserOptions) -> Result<Statement> {
    with_cursor(text, options, grammar::statement)
}

/// One expression, as the server itself writes them.
///
/// # Errors
///
/// As [`parse`].
pub fn expression(text: &str) -> Result<sqlparser::ast::Expr> {
    with_cursor(text, &ParserOptions::default(), |cursor| {
        let expr = cursor.expr()?;
        cursor.expect_end()?;
        Ok(expr)
    })
}

fn with_cursor<T>(text: &str, options: &ParserOptions, read: impl FnOnce(&mut Cursor<'_>) -> Result<T>) -> Result<T> {
    let mut tokens = lexer::lex(text, *options)?;
    let rows_are_long = context::check_depth(&tokens)? >= chains::LONG;
    context::resolve_quotes(&mut tokens, options.double_quotes_are_strings)?;
    let labels = if options.written_names { labels::Labels::of(text, &tokens) } else { labels::Labels::default() };
    context::bare_users(&mut tokens);
    context::unwrap_quantified_operators(&mut tokens);
    let tokens = tail::rewrite(text, lists::fold(tokens))?;
    let dialect = Marigraph::new(tokens.len());
    let read = || read(&mut Cursor::new(text, &dialect, tokens, rows_are_long, *options, labels));
    if rows_are_long { stack::with_room(read) } else { read() }
}
