//! Parses COPY statements, with both the current and the legacy syntax of their options.

mod input;

use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::query;
use crate::parser::cursor::Cursor;
use crate::pgvalue::{CopyFormat, ForceQuote};
use crate::statement::{CopyInputOptions, CopyStatement, Statement};

/// The options of a COPY as written, before they are validated against the format.
#[derive(Default)]
struct RawCopyOptions {
    format: Option<String>,
    delimiter: Option<(String, u32)>,
    null: Option<String>,
    header: bool,
    quote: Option<(String, u32)>,
    escape: Option<(String, u32)>,
    force_quote: Option<ForceQuote>,
    encoding: Option<&'static str>,
    input: CopyInputOptions,
    /// The names of the parenthesized options, in lower case.
    names: Vec<String>,
}

/// Parses a COPY statement.
pub(super) fn copy(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("COPY")?;
    if cursor.is(0, "DATABASE") && cursor.is(2, "FROM") {
        return copy_database(cursor);
    }

    let mut options = RawCopyOptions::default();
    let mut table = None;
    let mut columns = None;
    let mut query = None;
    if cursor.eat_token(&Token::LParen) {
        query = Some(query::select(cursor)?);
        cursor.expect_token(&Token::RParen)?;
    } else {
        // The old syntax `COPY BINARY t`. In `COPY binary FROM …`, the word is a table name.
        if cursor.is(0, "BINARY") && matches!(cursor.peek(1).token, Token::Word(_)) && !cursor.is(1, "FROM") {
            cursor.skip();
            options.format = Some("binary".to_owned());
        }
        table = Some(cursor.table()?);
        if cursor.is_token(&Token::LParen) {
            columns = Some(cursor.parenthesized(Cursor::column)?);
        }
    }

    let is_from = cursor.is(0, "FROM");
    if is_from && query.is_some() {
        return Err(cursor.unexpected());
    }
    if !is_from && !cursor.is(0, "TO") {
        return Err(cursor.unexpected());
    }
    cursor.skip();

    // Data can only travel over the client's connection.
    let stream = if is_from { "STDIN" } else { "STDOUT" };
    if cursor.is_string() || cursor.is(0, "PROGRAM") {
        return Err(cursor
            .unsupported("COPY to or from a file or program on the server")
            .with_hint(format!("use COPY … {stream}, or psql's \\copy to read and write files on the client")));
    }
    if cursor.eat_any(&["STDIN", "STDOUT"]).is_none() {
        return Err(cursor.unexpected());
    }

    read_options(cursor, &mut options)?;
    if cursor.is(0, "WHERE") {
        return Err(cursor.unsupported("COPY … WHERE"));
    }
    if options.format.as_deref() == Some("lines") {
        return Err(error!(InvalidParameterValue, "COPY format \"lines\" is available only in COPY DATABASE … FROM"));
    }
    Ok(Statement::Copy(Box::new(CopyStatement { table, columns, query, ..options.into_statement(is_from)? })))
}

/// Parses the rest of `COPY DATABASE name FROM STDIN (FORMAT lines, …)`.
fn copy_database(cursor: &mut Cursor<'_>) -> Result<Statement> {
    const OPTIONS: [&str; 6] = ["format", "encoding", "on_error", "reject_limit", "log_verbosity", "time_format"];
    cursor.expect("DATABASE")?;
    let database = Some(cursor.identifier()?);
    cursor.expect("FROM")?;
    cursor.expect("STDIN")?;
    cursor.eat("WITH");
    let mut options = RawCopyOptions::default();
    if cursor.is_token(&Token::LParen) {
        read_options(cursor, &mut options)?;
    }
    if options.format.as_deref() != Some("lines") {
        return Err(error!(InvalidParameterValue, "COPY DATABASE requires the option (FORMAT lines)"));
    }
    if let Some(name) = options.names.iter().find(|name| !OPTIONS.contains(&name.as_str())) {
        return Err(error!(SyntaxError, "cannot specify {} with FORMAT lines", name.to_uppercase()));
    }
    Ok(Statement::Copy(Box::new(CopyStatement { database, ..options.into_statement(true)? })))
}

fn read_options(cursor: &mut Cursor<'_>, options: &mut RawCopyOptions) -> Result<()> {
    if cursor.is(0, "DELIMITERS") || cursor.is(0, "USING") {
        cursor.eat("USING");
        cursor.expect("DELIMITERS")?;
        let position = cursor.position();
        options.delimiter = Some((cursor.string()?, position));
    }
    cursor.eat("WITH");
    if cursor.is_token(&Token::LParen) {
        cursor.parenthesized(|cursor| parenthesized_option(cursor, options))?;
        return Ok(());
    }
    while !cursor.at_end() && !cursor.is(0, "WHERE") {
        legacy_option(cursor, options)?;
    }
    Ok(())
}

/// Parses one `NAME [value]` option of the parenthesized syntax.
fn parenthesized_option(cursor: &mut Cursor<'_>, options: &mut RawCopyOptions) -> Result<()> {
    let position = cursor.position();
    let name = cursor.identifier()?.to_ascii_lowercase();
    let value_position = cursor.position();

    let is_repeated = options.names.contains(&name);
    options.names.push(name.clone());
    if input::read_option(cursor, &name, &mut options.input)? {
        return reject_repeated(is_repeated, position);
    }

    match name.as_str() {
        "format" => {
            let format = if cursor.is_string() { cursor.string()? } else { cursor.identifier()? };
            if !matches!(format.to_ascii_lowercase().as_str(), "text" | "csv" | "binary" | "lines") {
                return Err(error!(InvalidParameterValue, "COPY format \"{format}\" not recognized").at(value_position));
            }
            reject_repeated(options.format.replace(format.to_ascii_lowercase()).is_some(), position)
        }
        "delimiter" => {
            reject_repeated(options.delimiter.replace((cursor.string()?, value_position)).is_some(), position)
        }
        "null" => reject_repeated(options.null.replace(cursor.string()?).is_some(), position),
        "quote" => reject_repeated(options.quote.replace((cursor.string()?, value_position)).is_some(), position),
        "escape" => reject_repeated(options.escape.replace((cursor.string()?, value_position)).is_some(), position),
        "header" => {
            options.header = flag(cursor, "header")?;
            Ok(())
        }
        // FREEZE is accepted and has no effect.
        "freeze" => flag(cursor, "freeze").map(|_| ()),
        "encoding" => reject_repeated(options.encoding.replace(encoding(cursor)?).is_some(), position),
        "force_quote" => {
            options.force_quote = Some(if cursor.eat_token(&Token::Mul) {
                ForceQuote::All
            } else {
                ForceQuote::Columns(cursor.parenthesized(Cursor::identifier)?)
            });
            Ok(())
        }
        "force_null" | "force_not_null" | "default" => {
            Err(error!(FeatureNotSupported, "COPY option \"{name}\" is not supported").at(position))
        }
        _ => Err(error!(SyntaxError, "option \"{name}\" not recognized").at(position)),
    }
}

fn reject_repeated(again: bool, position: u32) -> Result<()> {
    if again { Err(error!(SyntaxError, "conflicting or redundant options").at(position)) } else { Ok(()) }
}

/// Parses one option of the syntax used before PostgreSQL 9, which has no parentheses.
fn legacy_option(cursor: &mut Cursor<'_>, options: &mut RawCopyOptions) -> Result<()> {
    let Some(word) = cursor.word_ahead() else { return Err(cursor.unexpected()) };
    let position = cursor.position();
    match word.as_str() {
        "BINARY" | "CSV" => {
            cursor.skip();
            reject_repeated(options.format.replace(word.to_lowercase()).is_some(), position)
        }
        "HEADER" => {
            cursor.skip();
            options.header = true;
            Ok(())
        }
        "FREEZE" => {
            cursor.skip();
            Ok(())
        }
        "DELIMITER" | "NULL" | "QUOTE" | "ESCAPE" => {
            cursor.skip();
            cursor.eat("AS");
            let value_position = cursor.position();
            let text = cursor.string()?;
            match word.as_str() {
                "DELIMITER" => options.delimiter = Some((text, value_position)),
                "NULL" => options.null = Some(text),
                "QUOTE" => options.quote = Some((text, value_position)),
                _ => options.escape = Some((text, value_position)),
            }
            Ok(())
        }
        "ENCODING" => {
            cursor.skip();
            reject_repeated(options.encoding.replace(encoding(cursor)?).is_some(), position)
        }
        "FORCE" if cursor.is(1, "QUOTE") => {
            cursor.skip();
            cursor.skip();
            options.force_quote = Some(if cursor.eat_token(&Token::Mul) {
                ForceQuote::All
            } else {
                ForceQuote::Columns(cursor.list(Cursor::identifier)?)
            });
            Ok(())
        }
        "FORCE" => Err(cursor.unsupported("COPY with FORCE NULL or FORCE NOT NULL")),
        _ => Err(cursor.unexpected()),
    }
}

fn encoding(cursor: &mut Cursor<'_>) -> Result<&'static str> {
    let position = cursor.position();
    let name = cursor.string()?;
    crate::pgvalue::canonical_encoding(&name).ok_or_else(|| {
        error!(InvalidParameterValue, "argument to option \"encoding\" must be a valid encoding name")
            .with_hint("Available values: UTF8, SQL_ASCII, LATIN1, WIN1252.")
            .at(position)
    })
}

fn flag(cursor: &mut Cursor<'_>, name: &str) -> Result<bool> {
    let position = cursor.position();
    let text = match &cursor.peek(0).token {
        Token::Comma | Token::RParen => return Ok(true),
        _ => cursor.option_value()?,
    };
    if name == "header" && text.eq_ignore_ascii_case("match") {
        return Err(error!(FeatureNotSupported, "COPY option HEADER MATCH is not supported").at(position));
    }
    query::boolean(&text).ok_or_else(|| error!(SyntaxError, "{name} requires a Boolean value").at(position))
}

impl RawCopyOptions {
    /// Validates the options, and returns a statement that has no table, query or database yet.
    fn into_statement(mut self, is_from: bool) -> Result<CopyStatement> {
        let encoding = self.encoding;
        let input = std::mem::take(&mut self.input);
        let format = self.into_format(is_from)?;
        input::check_options(&input, is_from, format == CopyFormat::Binary)?;
        Ok(CopyStatement { table: None, columns: None, query: None, is_from, format, encoding, database: None, input })
    }

    /// Validates the options as PostgreSQL does, fills in the defaults, and returns the format.
    fn into_format(self, is_from: bool) -> Result<CopyFormat> {
        let format = self.format.as_deref().unwrap_or("text");
        let refuse = |reason: &str| Err(error!(FeatureNotSupported, "COPY {reason}"));

        // Refuse the options that the format does not have.
        if format == "binary" {
            if self.delimiter.is_some() {
                return Err(error!(SyntaxError, "cannot specify DELIMITER in BINARY mode"));
            }
            if self.null.is_some() {
                return Err(error!(SyntaxError, "cannot specify NULL in BINARY mode"));
            }
            if self.header {
                return refuse("HEADER available only in CSV and text mode");
            }
        }
        let is_csv = format == "csv";
        if !is_csv && self.quote.is_some() {
            return refuse("quote available only in CSV mode");
        }
        if !is_csv && self.escape.is_some() {
            return refuse("escape available only in CSV mode");
        }
        if self.force_quote.is_some() && (!is_csv || is_from) {
            return refuse("force quote only available in CSV mode and using COPY TO");
        }
        if format == "binary" {
            return Ok(CopyFormat::Binary);
        }

        // The text and CSV formats must be able to tell a NULL, a delimiter and the end of a line apart.
        let null = self.null.unwrap_or_else(|| if is_csv { String::new() } else { "\\N".to_owned() });
        if null.contains(['\r', '\n']) {
            return Err(error!(
                InvalidParameterValue,
                "COPY null representation cannot use newline or carriage return"
            ));
        }
        let delimiter = single_byte_option(self.delimiter, if is_csv { b',' } else { b'\t' }, "delimiter")?;
        if matches!(delimiter, b'\r' | b'\n') {
            return Err(error!(InvalidParameterValue, "COPY delimiter cannot be newline or carriage return"));
        }
        if null.as_bytes().contains(&delimiter) {
            return Err(error!(
                InvalidParameterValue,
                "COPY delimiter character must not appear in the NULL specification"
            ));
        }

        // The text format escapes the delimiter with a backslash, but these characters are reserved for other escapes.
        if !is_csv {
            if b"\\.abcdefghijklmnopqrstuvwxyz0123456789".contains(&delimiter) {
                return Err(error!(InvalidParameterValue, "COPY delimiter cannot be \"{}\"", delimiter as char));
            }
            return Ok(CopyFormat::Text { delimiter, null, header: self.header });
        }

        let quote = single_byte_option(self.quote, b'"', "quote")?;
        let escape = single_byte_option(self.escape, quote, "escape")?;
        if delimiter == quote {
            return Err(error!(InvalidParameterValue, "COPY delimiter and quote must be different"));
        }
        if null.as_bytes().contains(&quote) {
            return Err(error!(InvalidParameterValue, "CSV quote character must not appear in the NULL specification"));
        }
        let force_quote = self.force_quote;
        Ok(CopyFormat::Csv { delimiter, null, header: self.header, quote, escape, force_quote })
    }
}

fn single_byte_option(given: Option<(String, u32)>, default: u8, name: &str) -> Result<u8> {
    match given {
        None => Ok(default),
        Some((text, _)) if text.len() == 1 => Ok(text.as_bytes()[0]),
        Some((_, position)) => {
            Err(error!(FeatureNotSupported, "COPY {name} must be a single one-byte character").at(position))
        }
    }
}
