//! Finds the names of functions and types in stored SQL.

use model::Result;
use sqlparser::tokenizer::Token;

use super::preprocess::is_word;
use super::stored_text::apply_edits;
use super::{cursor, lexer, quote_if_needed};
use crate::statement::definitions::DefinitionKind;

/// Calls `visit` with each called function and each type of a cast. If it returns a schema for an unqualified name, the
/// returned text has that schema.
///
/// # Errors
///
/// If the text has an invalid token.
pub fn qualify(text: &str, mut visit: impl FnMut(DefinitionKind, &[String]) -> Option<String>) -> Result<String> {
    let tokens = lexer::lex(text, Default::default())?;
    let read_name = |at: usize| match &tokens.get(at)?.token {
        Token::Word(word) if word.quote_style.is_some() => Some(word.value.clone()),
        Token::Word(word) => Some(cursor::fold_case(&word.value)),
        _ => None,
    };
    let is_token = |at: usize, expected: Token| tokens.get(at).is_some_and(|token| token.token == expected);

    let mut edits = Vec::new();
    // For each open parenthesis, whether it belongs to CAST.
    let mut casts = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let before = at.wrapping_sub(1);
        let follows = |word| tokens.get(before).is_some_and(|token| is_word(token, word));
        match token.token {
            Token::LParen => casts.push(follows("CAST")),
            Token::RParen => _ = casts.pop(),
            _ => {}
        }

        // Read a name with its schema, if it has one.
        let Some(first) = read_name(at).filter(|_| !is_token(before, Token::Period)) else { continue };
        let parts: Vec<_> =
            [first].into_iter().chain(read_name(at + 2).filter(|_| is_token(at + 1, Token::Period))).collect();
        // A name before a parenthesis is a call, unless it is an alias or a common table expression with a column list.
        let kind = if is_token(before, Token::DoubleColon) || follows("AS") && casts.last() == Some(&true) {
            DefinitionKind::Type
        } else if is_token(at + 2 * parts.len() - 1, Token::LParen)
            && !follows("AS")
            && !follows("WITH")
            && !is_token(before, Token::RParen)
        {
            DefinitionKind::Function
        } else {
            continue;
        };

        if let Some(schema) = visit(kind, &parts).filter(|_| parts.len() == 1) {
            let offset = token.span.start.column - 1;
            edits.push((offset, offset, format!("{}.", quote_if_needed(&schema))));
        }
    }
    Ok(apply_edits(text, edits))
}

/// Returns the expression in the body of a function, which must be `SELECT expression`.
pub(super) fn extract_expression(body: &str) -> Result<Option<String>> {
    let mut tokens = lexer::lex(body, Default::default())?;
    while tokens.pop_if(|last| matches!(last.token, Token::EOF | Token::SemiColon)).is_some() {}
    let expression = match &tokens[..] {
        [select, ..] if !is_word(select, "SELECT") => return Ok(None),
        [_, rest @ .., keyword, _] if is_word(keyword, "AS") => rest,
        [_, rest @ ..] => rest,
        [] => &[],
    };
    let span = expression
        .first()
        .zip(expression.last())
        .map(|(first, last)| (first.span.start.column - 1, last.span.end.column - 1));
    Ok(span.map(|(start, end)| body.chars().take(end as usize).skip(start as usize).collect()))
}
