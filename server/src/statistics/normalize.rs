//! Replaces the literals and the child tables in a statement with placeholders.
//!
//! This runs for every statement, so it scans the text once and builds no tokens. Bulk INSERTs are never tokenized.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use sql::session::{Session, summary};
use syntax::parser::fragments::{Fragment, take_fragment};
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

fn normalize(mut text: &str, options: ParserOptions, is_child: &dyn Fn(&[String], &str) -> bool) -> String {
    let mut output = String::with_capacity(text.len().min(KEPT_BYTES_MAX) + 16);
    let mut values = 0;
    let mut previous = "";
    let mut is_insert = false;
    // In a list after IN or ARRAY, the length of the output after its first value.
    let mut list_end = None;
    let mut opens_list = false;
    let precedes_sign = |token: &str| token.ends_with(['(', '[', ',', '=', '<', '>']);

    while let Some((kind, token)) = take_fragment(&mut text, options, precedes_sign(previous)) {
        let is_value = matches!(kind, Fragment::String | Fragment::Number | Fragment::Parameter);
        let follows = |words: &[&str]| words.iter().any(|word| previous.eq_ignore_ascii_case(word));
        match kind {
            _ if matches!(kind, Fragment::Space | Fragment::Comment) || token == ";" => {
                output.extend((!output.is_empty() && !output.ends_with(' ')).then_some(' '));
                continue;
            }
            _ if is_value && let Some(end) = list_end => output.replace_range(end.., MORE_ITEMS),
            _ if is_value => {
                values += 1;
                let _ = write!(output, "${values}");
                list_end = opens_list.then_some(output.len());
            }
            Fragment::Name if is_insert && token.eq_ignore_ascii_case("VALUES") => return output + "VALUES (...)",
            // Without a digit, an unknown name in a query is more likely a CTE, a function or a system table.
            Fragment::Name if follows(&TABLE_KEYWORDS) && (follows(&["INTO"]) || token.contains(char::is_numeric)) => {
                let mut parts: Vec<String> = token.split('.').map(fold_name).collect();
                match parts.pop().is_some_and(|name| is_child(&parts, &name)) {
                    true => output.extend([&token[..token.rfind('.').map_or(0, |dot| dot + 1)], "$table"]),
                    false => output.push_str(token),
                }
            }
            _ => output.push_str(token),
        }

        list_end = list_end.filter(|_| is_value || token == ",");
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
