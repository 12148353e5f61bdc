//! Passes over the tokens that find locking clauses and writes in WITH, and adapt the former to sqlparser.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::preprocess::is_word;

pub(super) fn starts_with(tokens: &[TokenWithSpan], words: &[&str]) -> bool {
    tokens.len() >= words.len() && tokens.iter().zip(words).all(|(token, word)| is_word(token, word))
}

/// Rewrites FOR NO KEY UPDATE and FOR KEY SHARE to FOR UPDATE and FOR SHARE. Joins the list after OF into one dotted
/// name, because sqlparser reads only one.
pub(super) fn simplify_locking_clauses(tokens: &mut Vec<TokenWithSpan>) {
    if !tokens.iter().any(|token| is_word(token, "FOR")) {
        return;
    }
    move_limits_before_locks(tokens);
    let mut is_kept = vec![true; tokens.len()];
    for start in 0..tokens.len() {
        let clauses: [&[&str]; 4] =
            [&["FOR", "UPDATE"], &["FOR", "SHARE"], &["FOR", "NO", "KEY", "UPDATE"], &["FOR", "KEY", "SHARE"]];
        let Some(clause) = clauses.iter().find(|clause| starts_with(&tokens[start..], clause)) else { continue };
        let end = start + clause.len();
        is_kept[start + 1..end - 1].fill(false);
        if starts_with(&tokens[end..], &["OF"]) {
            let separators = tokens[end..].iter_mut().skip(2).step_by(2);
            separators.take_while(|next| next.token == Token::Comma).for_each(|comma| comma.token = Token::Period);
        }
        if clause[1] == "NO" {
            // FOR NO KEY UPDATE [OF t] becomes FOR UPDATE OF marker[.t].
            is_kept[start..end].fill(true);
            tokens.swap(start + 1, end - 1);
            tokens[start + 2].token = Token::make_keyword("OF");
            tokens[start + 3].token = Token::make_word(super::NO_KEY_MARKER, Some('"'));
            if starts_with(&tokens[end..], &["OF"]) {
                tokens[end].token = Token::Period;
            }
        }
    }
    let mut is_kept = is_kept.into_iter();
    tokens.retain(|_| is_kept.next() == Some(true));
}

/// Turns `FOR UPDATE LIMIT 1` into `LIMIT 1 FOR UPDATE`. PostgreSQL accepts both orders.
fn move_limits_before_locks(tokens: &mut [TokenWithSpan]) {
    let is_any = |token: &TokenWithSpan, words: &[&str]| words.iter().any(|word| is_word(token, word));
    let closes = super::select_clauses::match_parentheses(tokens);
    let mut start = 0;
    while start + 1 < tokens.len() {
        if !is_word(&tokens[start], "FOR") || !is_any(&tokens[start + 1], &["UPDATE", "SHARE", "NO", "KEY"]) {
            start += 1;
            continue;
        }

        // The clause has only words and names. The limit lasts until the end of the query.
        let is_in_clause = |token: &&TokenWithSpan| {
            matches!(token.token, Token::Word(_) | Token::Comma | Token::Period)
                && !is_any(token, &["LIMIT", "OFFSET", "FETCH", "ON", "RETURNING"])
        };
        let limit = start + tokens[start..].iter().take_while(is_in_clause).count();
        let mut end = limit;
        if tokens.get(limit).is_some_and(|token| is_any(token, &["LIMIT", "OFFSET", "FETCH"])) {
            while let Some(token) = tokens.get(end)
                && !matches!(token.token, Token::RParen | Token::SemiColon | Token::EOF)
                && !is_any(token, &["ON", "RETURNING", "FOR"])
            {
                end = tokens.len().min(if token.token == Token::LParen { closes[end] } else { end } + 1);
            }
        }
        tokens[start..end].rotate_left(limit - start);
        start = end;
    }
}

/// Returns a command name if the statement has a locking clause, or starts with WITH and writes.
pub(super) fn find_compound_command(tokens: &[TokenWithSpan]) -> Option<&'static str> {
    let contains = |words: &[&str]| (0..tokens.len()).any(|start| starts_with(&tokens[start..], words));
    if contains(&["FOR", "UPDATE"]) {
        return Some("SELECT FOR UPDATE");
    }
    if contains(&["FOR", "SHARE"]) {
        return Some("SELECT FOR SHARE");
    }
    if !starts_with(tokens, &["WITH"]) {
        return None;
    }
    let follows_parenthesis = |start: &usize| matches!(tokens[start - 1].token, Token::LParen | Token::RParen);
    (1..tokens.len()).filter(follows_parenthesis).find_map(|start| {
        let writes: [&[&str]; 4] = [&["INSERT", "INTO"], &["DELETE", "FROM"], &["MERGE", "INTO"], &["UPDATE"]];
        writes.iter().find(|words| starts_with(&tokens[start..], words)).map(|words| words[0])
    })
}
