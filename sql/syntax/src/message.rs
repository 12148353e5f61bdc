//! Parses a client message, which holds one or more SQL statements. An INSERT of simple values is only recognized here
//! and is read at execution. All other statements are parsed in full.
//!
//! Start reading at [`parse`].

use model::{Error, Result, error};

use crate::insert::{is_insert, scan_tables};
use crate::parser::{self, split, trim_terminator};
use crate::statement::{ParsedStatement, ParserOptions, Statement};

/// The maximum size of one message in bytes. It is lower than PostgreSQL's 1 GB, to suit servers with less memory.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// The maximum number of syntax trees kept in memory for one multi-statement message. Further statements are checked
/// for syntax errors, and parsed again when they run.
const RETAINED_TREES_MAX: usize = 64;
/// The same for the bytes of the statements before the last one that is kept.
const RETAINED_TEXT_MAX: usize = 128 << 10;

/// Parses a message with any number of statements. The result always has at least one [`ParsedStatement`], which is
/// `Empty` if the message has no statement.
///
/// # Errors
///
/// 42601 for a syntax error, 54001 for a statement that is too large or too deeply nested, 22023 for an option that is
/// out of range, and 0A000 for an unsupported feature. Error positions are counted in characters of the whole message.
pub fn parse(sql: &str, options: &ParserOptions) -> Result<Vec<ParsedStatement>> {
    parse_with_tree_limit(sql, options, usize::MAX)
}

/// Parses a message like [`parse`], but keeps the syntax trees of only the first `kept` statements. The others are
/// checked and replaced with [`Statement::Deferred`].
fn parse_with_tree_limit(sql: &str, options: &ParserOptions, kept: usize) -> Result<Vec<ParsedStatement>> {
    if sql.len() > MESSAGE_BYTES_MAX {
        return Err(error!(StatementTooComplex, "query string is larger than {MESSAGE_BYTES_MAX} bytes")
            .with_hint("send the SQL in several smaller queries, or load the rows with COPY"));
    }
    let mut parsed = Vec::new();
    let mut bytes_before = 0;
    for piece in split::split(sql, *options) {
        let offset = piece.offset as u32;
        let statement = parse_one(piece.text, options).map_err(|error| shift_position(error, offset))?;
        let is_kept = kept == usize::MAX || parsed.len() < kept && bytes_before < RETAINED_TEXT_MAX;
        // The rows of a simple INSERT have no tree.
        bytes_before += if matches!(statement, Statement::InsertValues) { 0 } else { piece.text.len() };
        let statement = if is_kept { statement } else { Statement::Deferred(*options) };
        parsed.push(ParsedStatement { statement, text: piece.text.to_owned(), offset });
    }
    if parsed.is_empty() {
        parsed.push(ParsedStatement { statement: Statement::Empty, text: String::new(), offset: 0 });
    }
    Ok(parsed)
}

/// Parses a message that is about to be executed. Unlike [`parse`], it keeps only the first few syntax trees, because
/// the trees of thousands of statements would take a thousand times the size of their text.
///
/// # Errors
///
/// The same as for [`parse`].
pub fn parse_to_run(sql: &str, options: &ParserOptions) -> Result<Vec<ParsedStatement>> {
    parse_with_tree_limit(sql, options, RETAINED_TREES_MAX)
}

/// Returns a [`Statement::InsertUnparsed`] if the message is a single INSERT … VALUES without parameters, and moves the
/// text out of `sql`. Such a statement is not parsed until it runs.
pub fn take_unparsed_insert(sql: &mut String, options: ParserOptions) -> Option<ParsedStatement> {
    // A semicolon could end the statement, and a dollar sign could start a parameter or a quoted string.
    let alone = || memchr::memchr2(b';', b'$', trim_terminator(sql).as_bytes()).is_none();
    if sql.len() <= MESSAGE_BYTES_MAX && is_insert(sql) && alone() && !options.may_have_escapes(sql) {
        return Some(ParsedStatement { statement: Statement::InsertUnparsed, text: std::mem::take(sql), offset: 0 });
    }
    None
}

fn parse_one(text: &str, options: &ParserOptions) -> Result<Statement> {
    if !options.may_have_escapes(text) && scan_tables(text).is_some() {
        return Ok(Statement::InsertValues);
    }
    parser::parse_statement(text, options)
}

/// Adds `offset` to the position of an error, to make it relative to the message instead of the statement.
#[must_use]
pub fn shift_position(error: Error, offset: u32) -> Error {
    match error.fields().position {
        Some(position) => error.at(position + offset),
        None => error,
    }
}
