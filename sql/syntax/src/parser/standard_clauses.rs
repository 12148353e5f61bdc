//! Rewrites the tokens of standard clauses that sqlparser cannot parse in full: FETCH FIRST, and ONLY before a table.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::preprocess::is_word;
use super::select_clauses::match_parentheses;

/// The function that marks the row count of WITH TIES in a LIMIT.
pub const WITH_TIES: &str = "__with_ties";

/// Turns `FETCH FIRST n ROWS ONLY` into `LIMIT n`, and its form WITH TIES into `LIMIT __with_ties(n)`. Removes ONLY
/// before a table that is read, because no table inherits from another.
pub(super) fn rewrite(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| is_word(token, "ONLY") || is_word(token, "TIES")) {
        return tokens;
    }
    let closes = match_parentheses(&tokens);
    let mut rewritten = Vec::with_capacity(tokens.len());
    let mut at = 0;
    let mut is_truncate = false;
    while at < tokens.len() {
        if at == 0 || tokens[at - 1].token == Token::SemiColon {
            is_truncate = is_word(&tokens[at], "TRUNCATE");
        }
        if let Some((limit, end)) = convert_fetch(&tokens, &closes, at) {
            rewritten.extend(limit);
            at = end;
            continue;
        }
        let is_target = is_truncate || at >= 2 && is_word(&tokens[at - 2], "DELETE");
        if is_target || !is_only_before_table(&tokens, at) {
            rewritten.push(tokens[at].clone());
        }
        at += 1;
    }
    rewritten
}

/// Converts the FETCH clause at `at`, if there is one. Returns the LIMIT clause and the index of the next token.
fn convert_fetch(tokens: &[TokenWithSpan], closes: &[usize], at: usize) -> Option<(Vec<TokenWithSpan>, usize)> {
    let is =
        |at: usize, words: &[&str]| tokens.get(at).is_some_and(|token| words.iter().any(|word| is_word(token, word)));
    if !is(at, &["FETCH"]) || !is(at + 1, &["FIRST", "NEXT"]) {
        return None;
    }
    let count = at + 2;
    let rows = match tokens.get(count)?.token {
        Token::LParen => closes[count].checked_add(1).filter(|end| *end > count)?,
        _ => count + usize::from(!is(count, &["ROW", "ROWS"])),
    };
    let has_ties = is(rows + 1, &["WITH"]) && is(rows + 2, &["TIES"]);
    if !is(rows, &["ROW", "ROWS"]) || !(has_ties || is(rows + 1, &["ONLY"])) {
        return None;
    }
    let here = |token| TokenWithSpan { token, span: tokens[at].span };
    let mut limit = vec![here(Token::make_keyword("LIMIT"))];
    if has_ties {
        limit.extend([Token::make_word(WITH_TIES, None), Token::LParen].map(here));
    }
    limit.extend_from_slice(&tokens[count..rows]);
    limit.extend((count == rows).then(|| here(Token::Number("1".to_owned(), false))));
    limit.extend(has_ties.then(|| here(Token::RParen)));
    Some((limit, rows + 2 + usize::from(has_ties)))
}

fn is_only_before_table(tokens: &[TokenWithSpan], at: usize) -> bool {
    let Some([before, only, name]) = tokens.get(at.saturating_sub(1)..at + 2) else { return false };
    let Token::Word(name) = &name.token else { return false };
    let is_listed = matches!(before.token, Token::Comma | Token::LParen)
        && matches!(name.keyword, Keyword::NoKeyword | Keyword::PUBLIC);
    is_word(only, "ONLY") && (is_listed || is_word(before, "FROM") || is_word(before, "JOIN"))
}
