//! What a client sends as text: one statement or many. INSERTs of plain rows are only recognised, the rest is parsed.
//!
//! Start reading at [`parse`].

use model::{Error, Result, error};

use crate::insert::{is_insert, scan_tables};
use crate::parser::{self, split, without_end};
use crate::statement::{Parsed, ParserOptions, Statement};

/// Most bytes of one message: as PostgreSQL's limit of one gigabyte, but for a server with less memory.
pub const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Statements of a message whose trees are kept until they run.
const KEPT_MAX: usize = 64;

/// Parses a message of any number of statements. At least one [`Parsed`] comes back, `Empty` if there is nothing.
///
/// # Errors
///
/// 42601 for a syntax error, 54001 for a statement that is too large or nested too deeply, 22023 for an option out of
/// its range, 0A000 for what is not supported. Positions count characters of the whole message.
pub fn parse(sql: &str, options: &ParserOptions) -> Result<Vec<Parsed>> {
    parse_keeping(sql, options, usize::MAX)
}

/// The same; of the statements behind the first `kept` only that they can be read is kept, see [`Statement::Later`].
fn parse_keeping(sql: &str, options: &ParserOptions, kept: usize) -> Result<Vec<Parsed>> {
    if sql.len() > MESSAGE_BYTES_MAX {
        return Err(error!(StatementTooComplex, "message is larger than {MESSAGE_BYTES_MAX} bytes")
            .with_hint("send it in parts, or use COPY"));
    }
    let mut parsed = Vec::new();
    for piece in split::split(sql, *options) {
        let offset = piece.offset as u32;
        let statement = parse_one(piece.text, options).map_err(|error| shift(error, offset))?;
        let statement = if parsed.len() < kept { statement } else { Statement::Later(*options) };
        parsed.push(Parsed { statement, text: piece.text.to_owned(), offset });
    }
    if parsed.is_empty() {
        parsed.push(Parsed { statement: Statement::Empty, text: String::new(), offset: 0 });
    }
    Ok(parsed)
}

/// As [`parse`], for a message that runs at once: the trees of thousands of statements would take a thousand times its bytes.
///
/// # Errors
///
/// As [`parse`].
pub fn parse_to_run(sql: &str, options: &ParserOptions) -> Result<Vec<Parsed>> {
    parse_keeping(sql, options, KEPT_MAX)
}

/// The message, moved out of `sql`, as [`Statement::InsertUnread`] if it is one INSERT … VALUES without parameters: it is not
/// looked through before it runs.
pub fn unread_insert(sql: &mut String, options: ParserOptions) -> Option<Parsed> {
    // A semicolon may end the statement, a dollar may be a parameter or a quote.
    let alone = || memchr::memchr2(b';', b'$', without_end(sql).as_bytes()).is_none();
    if sql.len() <= MESSAGE_BYTES_MAX && is_insert(sql) && alone() && !options.finds_escapes(sql) {
        return Some(Parsed { statement: Statement::InsertUnread, text: std::mem::take(sql), offset: 0 });
    }
    None
}

fn parse_one(text: &str, options: &ParserOptions) -> Result<Statement> {
    if !options.finds_escapes(text) && scan_tables(text).is_some() {
        return Ok(Statement::InsertValues);
    }
    parser::statement(text, options)
}

/// The same error, its position in the message instead of in the statement.
#[must_use]
pub fn shift(error: Error, offset: u32) -> Error {
    match error.fields().position {
        Some(position) => error.at(position + offset),
        None => error,
    }
}
