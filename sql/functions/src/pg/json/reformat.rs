//! Functions that reformat JSON token by token: `jsonb_pretty` and `json_strip_nulls`.

use datafusion::logical_expr::ScalarUDF;

use super::{skip_whitespace, string_end};
use crate::pg::scalar::{RowFunction, text};
use sql_context::error::to_datafusion;
use sql_context::memory::query_context::reserve_batch;
use syntax::pgtype::PgType;
use syntax::pgvalue::json::normalize;

/// Returns `jsonb_pretty`, `json_strip_nulls` and `jsonb_strip_nulls`.
pub(super) fn functions() -> [ScalarUDF; 3] {
    let functions = [
        RowFunction::new("jsonb_pretty", "t", PgType::TEXT, |_, args| {
            let json = normalize(text(&args[0])?).map_err(to_datafusion)?;
            // Indentation can make a deep value thousands of times longer.
            let mut bytes = 0;
            indent(&json, |piece, times| bytes += piece.len() * times);
            let _room = if bytes > json.len() * 16 { reserve_batch("jsonb_pretty", bytes, 1)? } else { None };
            let mut pretty = String::with_capacity(bytes);
            indent(&json, |piece, times| pretty.extend(std::iter::repeat_n(piece, times)));
            Ok(pretty.into())
        }),
        RowFunction::new("json_strip_nulls", "t", PgType::JSON, |_, args| {
            normalize(text(&args[0])?).map_err(to_datafusion)?;
            Ok(strip_nulls(text(&args[0])?).into())
        }),
        RowFunction::new("jsonb_strip_nulls", "t", PgType::JSONB, |_, args| {
            let stripped = normalize(text(&args[0])?).and_then(|json| normalize(&strip_nulls(&json)));
            Ok(stripped.map_err(to_datafusion)?.into())
        }),
    ];
    functions.map(RowFunction::udf)
}

/// Splits valid JSON into punctuation and scalars.
fn tokens(json: &str) -> impl Iterator<Item = &str> {
    let text = json.as_bytes();
    let mut end = 0;
    let is_delimiter = |byte: &u8| b"{}[]:,".contains(byte) || byte.is_ascii_whitespace();
    std::iter::from_fn(move || {
        let start = skip_whitespace(text, end);
        end = match text.get(start)? {
            b'"' => string_end(text, start),
            _ => start + text[start..].iter().take_while(|byte| !is_delimiter(byte)).count().max(1),
        };
        json.get(start..end)
    })
}

/// Pretty-prints `json` through calls of `write(text, count)`, each of which stands for `count` copies of `text`. The
/// caller can thus measure the output before allocating it.
fn indent(json: &str, mut write: impl FnMut(&str, usize)) {
    let mut depth = 0;
    let mut previous = "";
    for token in tokens(json) {
        let closes = matches!(token, "}" | "]");
        depth -= usize::from(closes);
        if closes || matches!(previous, "{" | "[" | ",") {
            write("\n", 1);
            write("    ", depth);
        }
        write(if token == ":" { ": " } else { token }, 1);
        depth += usize::from(matches!(token, "{" | "["));
        previous = token;
    }
}

/// Removes white space and all object fields whose value is null.
fn strip_nulls(json: &str) -> String {
    let mut kept: Vec<&str> = Vec::new();
    for token in tokens(json) {
        match (kept.as_slice(), token) {
            ([.., ",", _, ":"], "null") => kept.truncate(kept.len() - 3),
            ([.., _, ":"], "null") => kept.truncate(kept.len() - 2),
            ([.., "{"], ",") => {}
            _ => kept.push(token),
        }
    }
    kept.concat()
}
