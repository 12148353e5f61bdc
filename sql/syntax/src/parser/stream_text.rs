//! Rewrites the spellings that TDengine allows only in a stream's query.

use model::{Result, error, fail};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::preprocess::is_word;
use super::stored_text::apply_edits;
use super::{cursor, lexer};
use crate::statement::ParserOptions;
use crate::statement::TableName;
use crate::statement::streams::CreateStream;

/// The names of TDengine 3.3.7 for the properties of a window, and their ordinary spellings.
const WINDOW_PLACEHOLDERS: [(&str, &str); 3] =
    [("_TWSTART", "_wstart"), ("_TWEND", "_wend"), ("_TWDURATION", "_wduration")];

fn replace(first: &TokenWithSpan, last: &TokenWithSpan, new: &str) -> (u64, u64, String) {
    (first.span.start.column - 1, last.span.end.column - 1, new.to_owned())
}

/// Replaces `%%trows` with `source`, `%%n` with a key, and `%%tbname` and `_twstart` with their ordinary spellings.
pub(super) fn expand_placeholders(text: &str, source: Option<&str>, keys: &[String]) -> Result<String> {
    let tokens = lexer::lex(text, ParserOptions::default())?;
    let mut edits = Vec::new();
    let mut reads_rows = false;
    for (at, token) in tokens.iter().enumerate() {
        if let Some((_, new)) = WINDOW_PLACEHOLDERS.iter().find(|(old, _)| is_word(token, old)) {
            edits.push(replace(token, token, new));
        } else if let Some(name) = tokens.get(at + 1).filter(|_| token.token.to_string() == "%%") {
            reads_rows |= is_word(name, "TROWS");
            let new = match name.token.to_string().to_ascii_lowercase().as_str() {
                "trows" => source,
                "tbname" => Some("tbname"),
                number => {
                    number.parse::<usize>().ok().and_then(|number| keys.get(number.checked_sub(1)?)).map(String::as_str)
                }
            };
            edits.push(replace(
                token,
                name,
                new.ok_or_else(|| error!(SyntaxError, "unknown placeholder %%{}", name.token))?,
            ));
        }
    }
    if source.is_some() && !reads_rows {
        fail!(FeatureNotSupported, "in this form of CREATE STREAM, the query must read FROM %%trows");
    }
    Ok(apply_edits(text, edits))
}

/// Removes the aliases from `PARTITION BY tbname name, …`. Also returns the alias of each key, or else its last word.
pub(super) fn remove_partition_aliases(query: &str) -> Result<(String, Vec<String>)> {
    let tokens = lexer::lex(query, ParserOptions::default())?;
    let start = tokens.windows(2).position(|pair| is_word(&pair[0], "PARTITION") && is_word(&pair[1], "BY"));
    let rest = &tokens[start.map_or(tokens.len(), |start| start + 2)..];
    let end = rest
        .iter()
        .position(|token| {
            token.token == Token::EOF
                || ["INTERVAL", "SESSION", "STATE_WINDOW", "EVENT_WINDOW", "COUNT_WINDOW"]
                    .iter()
                    .any(|word| is_word(token, word))
        })
        .unwrap_or(rest.len());
    let mut depth = 0;
    let mut edits = Vec::new();
    let mut names = Vec::new();
    for key in rest[..end].split(|token| {
        depth += i32::from(token.token == Token::LParen) - i32::from(token.token == Token::RParen);
        depth == 0 && token.token == Token::Comma
    }) {
        let [value @ .., alias @ TokenWithSpan { token: Token::Word(word), .. }] = key else {
            names.push(String::new());
            continue;
        };
        match value {
            [.., keyword] if is_word(keyword, "AS") => edits.push(replace(keyword, alias, "")),
            _ if ["END", "ISNULL", "NOTNULL"].iter().any(|keyword| is_word(alias, keyword)) => {}
            [column @ TokenWithSpan { token: Token::Word(_), .. }] if !is_word(column, "NOT") => {
                edits.push(replace(alias, alias, ""))
            }
            [.., TokenWithSpan { token: Token::RParen, .. }] => edits.push(replace(alias, alias, "")),
            _ => {}
        }
        names.push(if word.quote_style.is_some() { word.value.clone() } else { cursor::fold_case(&word.value) });
    }
    Ok((apply_edits(query, edits), names))
}

/// The parts of a stream that precede its query, in the syntax that names the window first.
pub(super) struct WindowQuery<'a> {
    pub(super) source: &'a str,
    /// The source without its database.
    pub(super) source_table: &'a str,
    pub(super) keys: &'a [String],
    /// The condition of PRE_FILTER.
    pub(super) filter: Option<String>,
    /// Whether `_twend` follows the window, rather than being its last row.
    pub(super) is_interval: bool,
}

impl WindowQuery<'_> {
    /// Converts a query over one window to a query over the source, and records how it selected the window's rows.
    pub(super) fn rewrite(&self, create: &mut CreateStream) -> Result<()> {
        let text = &create.query.text;
        let mut tokens = lexer::lex(text, ParserOptions::default())?;
        tokens.retain(|token| token.token != Token::EOF);
        let words: Vec<String> = tokens.iter().map(|token| token.token.to_string().to_ascii_lowercase()).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let where_at = words.iter().rposition(|word| *word == "where").unwrap_or(words.len());
        let table_at = words[..where_at].iter().rposition(|word| *word == "from").map_or(where_at, |from| from + 1);

        // A query that does not read `%%trows` must select the same rows with its FROM and WHERE. Those parts are
        // replaced with `%%trows`.
        let mut edits = Vec::new();
        let mut bounded_column = None;
        let mut rest = words.get(where_at + 1..).unwrap_or_default();
        if !words.windows(2).any(|pair| pair == ["%%", "trows"]) {
            create.bounded_table = self.find_source(&tokens[table_at..where_at]);
            let reads_group = match words[table_at..where_at] {
                ["%%", "tbname"] => self.keys.iter().any(|key| key == "tbname"),
                _ => self.keys.is_empty() && create.bounded_table.is_some(),
            };
            let (column, length) = self.match_bounds(rest).filter(|_| reads_group).ok_or_else(|| {
                let end = if self.is_interval { "<" } else { "<=" };
                error!(FeatureNotSupported, "in this form of CREATE STREAM, the query must read FROM %%trows")
                    .with_hint(format!(
                        "Without PRE_FILTER, it can also read FROM %%tbname WHERE _c0 >= _twstart AND _c0 {end} _twend."
                    ))
            })?;

            // A window that includes its end is lengthened by a tick, which its end and duration must not show.
            create.includes_end = self.is_interval && !rest[..length].contains(&"<");
            let replacements = if create.includes_end { subtract_added_tick(&words) } else { Vec::new() };
            edits.extend(
                replacements
                    .into_iter()
                    .filter(|(at, _)| !(table_at..=where_at + length).contains(at))
                    .map(|(at, new)| replace(&tokens[at], &tokens[at], &new)),
            );
            edits.push(replace(&tokens[table_at], &tokens[where_at + length], "%%trows WHERE true"));
            edits.sort();
            (bounded_column, rest) = (Some(column.trim_matches(['"', '`']).to_owned()), &rest[length..]);
        }

        // WHERE would also decide where the windows start and end.
        if !rest.is_empty() && (!self.is_interval || self.filter.is_some()) {
            fail!(
                FeatureNotSupported,
                "this stream cannot have a WHERE condition: use PRE_FILTER, or FILTER in its aggregates"
            );
        }

        let filter = self.filter.as_ref().map(|condition| format!("\nWHERE {condition}")).unwrap_or_default();
        create.query.text = expand_placeholders(&(apply_edits(text, edits) + &filter), Some(self.source), self.keys)?;
        create.bounded_column = bounded_column;
        Ok(())
    }

    /// Returns the name that `tokens` spell, if it may be the source. Only the catalog can tell whether it is.
    fn find_source(&self, tokens: &[TokenWithSpan]) -> Option<TableName> {
        let mut qualifier = super::object_names::read_name(tokens);
        let name = qualifier.pop().filter(|name| name == self.source_table)?;
        (tokens.len() == 2 * qualifier.len() + 1).then_some(TableName { qualifier, name, position: 1 })
    }

    /// If `condition` starts by selecting exactly the rows of the window, returns its column and its number of tokens.
    fn match_bounds<'w>(&self, condition: &[&'w str]) -> Option<(&'w str, usize)> {
        let (column, length) = match (condition, self.is_interval) {
            ([column, ">=", "_twstart", "and", again, "<", "_twend", ..], true)
            | ([column, ">=", "_twstart", "and", again, "<=", "_twend", ..], _)
                if column == again =>
            {
                (*column, 7)
            }
            ([column, "between", "_twstart", "and", "_twend", ..], _) => (*column, 5),
            _ => return None,
        };
        let is_conjunct = matches!(condition.get(length), None | Some(&"and")) && !condition.contains(&"or");
        (is_conjunct && self.filter.is_none()).then_some((column, length))
    }
}

/// Returns the replacements for the end and the duration of a window that is lengthened to include its end.
fn subtract_added_tick(words: &[&str]) -> Vec<(usize, String)> {
    let mut depth = 0;
    let mut replacements = Vec::new();
    for (at, &[before, word, after]) in (1..).zip(words.array_windows()) {
        depth += i32::from(word == "(") - i32::from(word == ")");
        if let Some(property @ ("end" | "duration")) = word.strip_prefix("_tw") {
            let is_output = depth == 0 && matches!((before, after), ("select" | ",", "from" | ","));
            let alias = if is_output { format!(" AS _w{property}") } else { String::new() };
            replacements.push((at, format!("(_w{property} - 1){alias}")));
        }
    }
    replacements
}
