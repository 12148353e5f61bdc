//! Text that the catalog keeps, of views and defaults. It is read in PostgreSQL's way, so it is written down in that way.

use model::Result;
use sqlparser::tokenizer::Token;

use super::labels::Label;
use super::{context, lexer};
use crate::statement::ParserOptions;

/// `text`, which is read by `options`, as it says the same without them. `labels` become aliases; their positions are those of a
/// statement in which the text stands at `position`.
pub(super) fn respell(text: &str, options: ParserOptions, labels: &[Label], position: u32) -> Result<String> {
    if options == ParserOptions::default() {
        return Ok(text.to_owned());
    }
    let mut edits = neutral_quotes(text, options)?;
    for label in labels {
        let at = label.end - u64::from(position);
        edits.push((at, at, format!(" AS {}", quoted(&label.text, "`"))));
    }
    Ok(splice(text, edits))
}

/// Returns a stored text as a session with these options has to write it to say the same.
///
/// # Errors
///
/// If the text is not one that the catalog keeps.
pub fn spell_for_reader(stored: &str, reader: ParserOptions) -> Result<String> {
    if !reader.backslash_escapes && !reader.double_quotes_are_strings {
        return Ok(stored.to_owned());
    }
    let letters: Vec<char> = stored.chars().collect();
    let mut edits = neutral_quotes(stored, ParserOptions::default())?;
    for (start, _, new) in &mut edits {
        if letters[..*start as usize].last().is_none_or(|before| " (".contains(*before)) {
            *new = new.trim_start().to_owned();
        }
    }
    Ok(splice(stored, edits))
}

/// Returns the stored query of a view whose columns have these names.
#[must_use]
pub fn name_view_columns(view: &str, query: &str, names: &[&str]) -> String {
    let names: Vec<_> = names.iter().map(|name| super::requalify::spell(name)).collect();
    let comment_end = if query.contains("--") { "\n" } else { "" };
    format!("SELECT * FROM ({query}{comment_end}) AS {} ({})", super::requalify::spell(view), names.join(", "))
}

/// Returns the edits after which the strings and quoted names of `text` mean the same under all options.
fn neutral_quotes(text: &str, options: ParserOptions) -> Result<Vec<(u64, u64, String)>> {
    let mut tokens = lexer::lex(text, options)?;
    context::resolve_quotes(&mut tokens, options.double_quotes_are_strings)?;
    let mut edits = Vec::new();
    for token in &tokens {
        let new = match &token.token {
            Token::SingleQuotedString(value) if value.contains('\\') => {
                format!(" E{}", quoted(&value.replace('\\', "\\\\"), "'"))
            }
            Token::SingleQuotedString(value) => quoted(value, "'"),
            Token::Word(word) if word.quote_style.is_some() => quoted(&word.value, "`"),
            _ => continue,
        };
        edits.push((token.span.start.column - 1, token.span.end.column - 1, new));
    }
    Ok(edits)
}

/// Replaces ranges of characters, which do not overlap.
pub(super) fn splice(text: &str, mut edits: Vec<(u64, u64, String)>) -> String {
    edits.sort();
    let letters: Vec<char> = text.chars().collect();
    let (mut respelled, mut done) = (String::new(), 0);
    for (start, end, new) in edits {
        respelled.extend(&letters[done..start as usize]);
        respelled.push_str(&new);
        done = end as usize;
    }
    respelled.extend(&letters[done..]);
    respelled
}

/// Puts `text` between two quotes, and doubles those inside it.
#[must_use]
pub fn quoted(text: &str, quote: &str) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &quote.repeat(2)))
}
