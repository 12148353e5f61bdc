//! Splits a message into statements at its semicolons. It does not build tokens, so even an INSERT of several megabytes
//! is split quickly.

use super::scan;
use crate::statement::ParserOptions;

/// The text of one statement in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatementText<'a> {
    /// The statement's text, without the semicolon and surrounding white space.
    pub text: &'a str,
    /// The number of characters that precede the statement in the message.
    pub offset: usize,
}

/// Splits a message into its statements. Parts that contain only white space and comments are omitted.
pub fn split(sql: &str, options: ParserOptions) -> Vec<StatementText<'_>> {
    let bytes = sql.as_bytes();
    let mut pieces = Vec::new();
    let mut counted = 0;
    let mut characters = 0;
    let mut start = 0;
    while start < bytes.len() {
        let end = statement_end(bytes, start, options);
        let begin = scan::skip_blank(bytes, start).map_or(start, |at| at.min(end));
        let text = sql[begin..end].trim_end();
        if !text.is_empty() {
            characters += scan::count_chars(&bytes[counted..begin]);
            counted = begin;
            pieces.push(StatementText { text, offset: characters });
        }
        start = end + 1;
    }
    pieces
}

/// Returns the index of the semicolon that ends the statement at `at`, or the end of the input. An unterminated string
/// or comment extends to the end.
fn statement_end(bytes: &[u8], mut at: usize, options: ParserOptions) -> usize {
    let whole = bytes.len();
    if memchr::memchr(b';', &bytes[at..]).is_none() {
        return whole;
    }
    while at < whole && bytes[at] != b';' {
        at = skip_element(bytes, at, options).unwrap_or(whole);
    }
    at
}

/// Returns the index just past the string, quoted name, comment, word, number or other byte at `at`. Returns `None` if
/// it is unterminated.
#[inline]
pub fn skip_element(bytes: &[u8], at: usize, options: ParserOptions) -> Option<usize> {
    match bytes[at] {
        quote if options.escapes_within(quote) => scan::skip_escaped(bytes, at),
        b'\'' | b'"' | b'`' => scan::skip_quoted(bytes, at),
        b'-' if bytes.get(at + 1) == Some(&b'-') => Some(scan::skip_line_comment(bytes, at)),
        b'/' if bytes.get(at + 1) == Some(&b'*') => scan::skip_block_comment(bytes, at),
        b'$' => match scan::dollar_tag(bytes, at) {
            Some(tag) => scan::skip_dollar_quoted(bytes, at, tag),
            None => Some(at + 1),
        },
        byte if scan::is_word_start(byte) => word_end(bytes, at),
        byte if byte.is_ascii_digit() => Some(number_end(bytes, at)),
        _ => Some(at + 1),
    }
}

/// Returns the byte offset just past the word at `at`. For an escape string `E'…'`, returns the offset past the whole
/// string, or `None` if it is unterminated.
fn word_end(bytes: &[u8], at: usize) -> Option<usize> {
    let length = bytes[at..].iter().position(|byte| !scan::is_word_part(*byte)).unwrap_or(bytes.len() - at);
    let end = at + length;
    if length == 1 && matches!(bytes[at], b'e' | b'E') && bytes.get(end) == Some(&b'\'') {
        return scan::skip_escaped(bytes, end);
    }
    Some(end)
}

/// Returns the index just past the digits that start at `at`.
fn number_end(bytes: &[u8], at: usize) -> usize {
    at + bytes[at..].iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(bytes.len() - at)
}
