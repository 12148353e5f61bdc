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
    for label in labels {
        let at = label.end - u64::from(position);
        edits.push((at, at, format!(" AS {}", quoted(&label.text, "`"))));
    }
    Ok(splice(text, edits))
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

pub(super) fn quoted(text: &str, quote: &str) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &quote.repeat(2)))
}
