//! Replaces the literals and the child tables in a statement with placeholders.
//!
//! This runs for every statement, so it scans the text once and builds no tokens. Bulk INSERTs are never tokenized.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use sql::session::{Session, summary};
use syntax::statement::{ParsedStatement, ParserOptions, Statement};

use crate::wire::registry::truncate_at_password;

/// The length of the text that identifies a statement, in bytes.
const SCANNED_BYTES_MAX: usize = 64 << 10;
/// The length of the text that is kept, in bytes.
const KEPT_BYTES_MAX: usize = 2 << 10;
/// The words after which a name may be that of a child table.
const TABLE_KEYWORDS: [&str; 8] = ["FROM", "INTO", "JOIN", "TABLE", "COPY", "UPDATE", "EXISTS", "DESCRIBE"];
/// The mark for the further items of a list of literals, as in PostgreSQL 18.
const MORE_ITEMS: &str = " /*, ... */";

/// The text of a statement as the statistics show it.
pub(crate) struct StatementText {
    pub(super) id: i64,
    pub(super) normalized: String,
    pub(super) original: String,
    /// Whether the statement is a long poll, which is not slow however long it takes.
    pub(super) waits_for_data: bool,
}

impl StatementText {
    pub(crate) fn new(session: &Session, parsed: &ParsedStatement) -> Arc<Self> {
        let is_child = |qualifier: &[String], name: &str| summary::may_be_child_table(session, qualifier, name);
        let text = match parsed.statement {
            Statement::InsertUnparsed | Statement::InsertValues => cut_text(&parsed.text, KEPT_BYTES_MAX),
            Statement::Query(_) | Statement::CachedQuery => cut_text(&parsed.text, SCANNED_BYTES_MAX),
            _ => truncate_at_password(cut_text(&parsed.text, SCANNED_BYTES_MAX)),
        };
        let waits_for_data = matches!(parsed.statement, Statement::Subscribe | Statement::Consume(_));
        Arc::new(Self {
            waits_for_data,
            ..Self::from_texts(
                normalize(text, session.context.settings().parser_options(), &is_child),
                text.trim_start(),
            )
        })
    }

    /// Describes work that has no SQL text.
    pub(crate) fn from_label(label: &str) -> Self {
        Self::from_texts(label.to_owned(), label)
    }

    fn from_texts(mut normalized: String, original: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(normalized.as_bytes());
        normalized.truncate(normalized.floor_char_boundary(KEPT_BYTES_MAX));
        let original = cut_text(original, KEPT_BYTES_MAX).to_owned();
        Self { id: hasher.finish().cast_signed(), normalized, original, waits_for_data: false }
    }
}

fn cut_text(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TokenKind {
    /// White space, a comment or the final semicolon.
    Space,
    /// A literal or a parameter.
    Value,
    /// A keyword, or a name with its qualifiers.
    Name,
    Symbol,
}

fn normalize(mut text: &str, options: ParserOptions, is_child: &dyn Fn(&[String], &str) -> bool) -> String {
    let mut output = String::with_capacity(text.len().min(KEPT_BYTES_MAX) + 16);
    let (mut values, mut previous, mut is_insert) = (0, "", false);
    // In a list after IN or ARRAY, the length of the output after its first value.
    let (mut list_end, mut opens_list) = (None, false);
    while !text.is_empty() {
        let may_be_signed = previous.ends_with(['(', '[', ',', '=', '<', '>']);
        let (kind, length) = scan_token(text.as_bytes(), options, may_be_signed);
        let token;
        (token, text) = text.split_at(length);
        let follows = |words: &[&str]| words.iter().any(|word| previous.eq_ignore_ascii_case(word));
        match kind {
            TokenKind::Space => {
                output.extend((!output.is_empty() && !output.ends_with(' ')).then_some(' '));
                continue;
            }
            TokenKind::Value if let Some(end) = list_end => output.replace_range(end.., MORE_ITEMS),
            TokenKind::Value => {
                values += 1;
                let _ = write!(output, "${values}");
                list_end = opens_list.then_some(output.len());
            }
            TokenKind::Name if is_insert && token.eq_ignore_ascii_case("VALUES") => return output + "VALUES (...)",
            // Without a digit, an unknown name in a query is more likely a CTE, a function or a system table.
            TokenKind::Name if follows(&TABLE_KEYWORDS) && (follows(&["INTO"]) || token.contains(char::is_numeric)) => {
                let mut parts: Vec<String> = token.split('.').map(fold_name).collect();
                match parts.pop().is_some_and(|name| is_child(&parts, &name)) {
                    true => output.extend([&token[..token.rfind('.').map_or(0, |dot| dot + 1)], "$table"]),
                    false => output.push_str(token),
                }
            }
            TokenKind::Name | TokenKind::Symbol => output.push_str(token),
        }
        list_end = list_end.filter(|_| kind == TokenKind::Value || token == ",");
        opens_list = matches!(token, "(" | "[") && follows(&["IN", "ARRAY"]);
        is_insert |= previous.is_empty() && token.eq_ignore_ascii_case("INSERT");
        previous = token;
    }
    output.truncate(output.trim_end().len());
    output
}

fn fold_name(name: &str) -> String {
    if name.starts_with(['"', '`']) { name.trim_matches(['"', '`']).to_owned() } else { name.to_ascii_lowercase() }
}

/// Returns the kind and the length of the first token of `text`.
fn scan_token(text: &[u8], options: ParserOptions, may_be_signed: bool) -> (TokenKind, usize) {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | 0x80..);
    let skip_word = |from: usize| from + text[from..].iter().take_while(|byte| is_word(byte)).count();
    let skip_past = |from: usize, end: &[u8]| {
        memchr::memmem::find(&text[from..], end).map_or(text.len(), |at| from + at + end.len())
    };
    match text {
        [b' ' | b'\t' | b'\r' | b'\n' | b';', ..] => (TokenKind::Space, 1),
        [b'-', b'-', ..] => (TokenKind::Space, skip_past(2, b"\n")),
        [b'/', b'*', ..] => (TokenKind::Space, skip_past(2, b"*/")),
        [b'\'', ..] => (TokenKind::Value, skip_quoted(text, options.backslash_escapes)),
        [b'"', ..] if options.double_quotes_are_strings => {
            (TokenKind::Value, skip_quoted(text, options.backslash_escapes))
        }
        [b'e' | b'E', b'\'', ..] => (TokenKind::Value, 1 + skip_quoted(&text[1..], true)),
        [b'0'..=b'9', ..] | [b'.' | b'$', b'0'..=b'9', ..] => (TokenKind::Value, skip_word(1)),
        [b'-', b'0'..=b'9', ..] if may_be_signed => (TokenKind::Value, skip_word(1)),
        [b'$', ..] if text.get(skip_word(1)) == Some(&b'$') => {
            let delimiter = &text[..=skip_word(1)];
            (TokenKind::Value, skip_past(delimiter.len(), delimiter))
        }
        _ => {
            let mut end = skip_word(0);
            while matches!(text.get(end), Some(b'"' | b'`')) {
                end = skip_word(end + skip_quoted(&text[end..], false));
            }
            if end == 0 { (TokenKind::Symbol, 1) } else { (TokenKind::Name, end) }
        }
    }
}

/// Returns the length of the quoted text at the start of `text`.
fn skip_quoted(text: &[u8], has_escapes: bool) -> usize {
    let mut at = 1;
    while let Some(&byte) = text.get(at) {
        let is_quote = byte == text[0];
        if is_quote && text.get(at + 1) != Some(&byte) {
            return at + 1;
        }
        at += 1 + usize::from(is_quote || (has_escapes && byte == b'\\'));
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_and_child_tables_become_placeholders() {
        for (text, expected) in [
            (
                " SELECT a-1, 'it''s', E'\\'é' -- x\n FROM t1 WHERE b = -2.5;",
                "SELECT a-$1, $2, $3 FROM t1 WHERE b = $4",
            ),
            ("SELECT $x$ ' $x$ FROM db.\"d7\" INTERVAL(10s)", "SELECT $1 FROM db.$table INTERVAL($2)"),
            (
                "SELECT f(1, 2) WHERE a IN ($1, $2, -3) OR b = 4",
                "SELECT f($1, $2) WHERE a IN ($3 /*, ... */) OR b = $4",
            ),
            ("insert into dx using m tags ('a') values (1), (2)", "insert into $table using m tags ($1) VALUES (...)"),
            ("SELECT 'cut", "SELECT $1"),
        ] {
            assert_eq!(normalize(text, ParserOptions::default(), &|_, name| name.starts_with('d')), expected);
        }
        let tdengine = ParserOptions { double_quotes_are_strings: true, backslash_escapes: true, written_names: true };
        assert_eq!(normalize(r#"SELECT "a", 'b\'c', `d`"#, tdengine, &|_, _| false), "SELECT $1, $2, `d`");
    }
}
