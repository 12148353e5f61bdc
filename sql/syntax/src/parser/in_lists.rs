//! Rewrites long lists of literals: `x IN (1, 2, …)` becomes `x = ANY('{1,2,…}')`, which is one expression instead of
//! thousands.
//!
//! The rewrite works on tokens, so the individual expressions are never built. Start reading at [`rewrite_in_lists`].

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

/// The minimum number of values for which `x IN (…)` is rewritten to `x = ANY(array)`. Shorter lists are left alone, so
/// their query plans do not change.
const LONG_LIST_MIN: usize = 1000;

/// Rewrites each long list of literals `name IN (1, 2, …)` to `name = ANY('{1,2,…}')`, which parses into one array
/// literal instead of thousands of expressions.
pub(super) fn rewrite_in_lists(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut lists = Vec::new();
    let mut at = 1;
    while at + 2 * LONG_LIST_MIN < tokens.len() {
        match InList::parse_at(&tokens, at) {
            Some(list) => {
                at = list.end;
                lists.push(list);
            }
            None => at += 1,
        }
    }
    if lists.is_empty() {
        return tokens;
    }
    let mut folded = Vec::new();
    let mut rest = tokens.into_iter();
    let mut at = 0;
    for list in lists {
        folded.extend(rest.by_ref().take(list.start - at));
        rest.by_ref().take(list.end - list.start).for_each(drop);
        at = list.end;
        folded.extend(list.into_tokens());
    }
    folded.extend(rest);
    folded
}

/// A long `IN (…)` or `NOT IN (…)` list of literals.
struct InList {
    start: usize,
    /// The index just past the list's last token.
    end: usize,
    span: Span,
    negated: bool,
    /// The values as an array literal.
    values: String,
    /// Whether the values are integers instead of strings.
    is_integer: bool,
}

impl InList {
    /// Parses `[NOT] IN (…)` at token index `start`. Returns `None` unless it follows a name and lists at least
    /// [`LONG_LIST_MIN`] literals of one type, either integers or strings.
    fn parse_at(tokens: &[TokenWithSpan], start: usize) -> Option<Self> {
        let is_keyword = |at: usize, keyword| matches!(&tokens[at].token, Token::Word(word) if word.keyword == keyword);
        let negated = is_keyword(start, Keyword::NOT);
        let open = start + 1 + usize::from(negated);
        let follows_name = matches!(tokens[start - 1].token, Token::Word(_)) && !is_keyword(start - 1, Keyword::NOT);
        if !follows_name || !is_keyword(open - 1, Keyword::IN) || tokens[open].token != Token::LParen {
            return None;
        }

        // Write the values as an array literal. Anything but an integer, a string or NULL ends the attempt.
        let mut list =
            Self { start, end: open + 1, span: tokens[start].span, negated, values: "{".to_owned(), is_integer: false };
        let mut count = 0;
        let mut has_strings = false;
        loop {
            let is_negative = tokens.get(list.end)?.token == Token::Minus;
            list.end += usize::from(is_negative);
            match &tokens.get(list.end)?.token {
                Token::Number(digits, false) if digits.parse::<i64>().is_ok() => {
                    list.is_integer = true;
                    list.values.push_str(if is_negative { "-" } else { "" });
                    list.values.push_str(digits);
                }
                Token::SingleQuotedString(text) if !is_negative => {
                    has_strings = true;
                    list.values.push('"');
                    for letter in text.chars() {
                        if matches!(letter, '"' | '\\') {
                            list.values.push('\\');
                        }
                        list.values.push(letter);
                    }
                    list.values.push('"');
                }
                Token::Word(word) if word.keyword == Keyword::NULL && !is_negative => list.values.push_str("NULL"),
                _ => return None,
            }

            count += 1;
            list.end += 2;
            match tokens.get(list.end - 1)?.token {
                Token::Comma => list.values.push(','),
                Token::RParen => break,
                _ => return None,
            }
        }
        list.values.push('}');

        (count >= LONG_LIST_MIN && list.is_integer != has_strings).then_some(list)
    }

    /// Returns the tokens of the replacement: `= ANY('{…}'::bigint[])` or `<> ALL(…)`.
    fn into_tokens(self) -> impl Iterator<Item = TokenWithSpan> {
        let (op, word) = if self.negated { (Token::Neq, "ALL") } else { (Token::Eq, "ANY") };
        let mut tokens = vec![op, Token::make_keyword(word), Token::LParen, Token::SingleQuotedString(self.values)];
        if self.is_integer {
            tokens.extend([Token::DoubleColon, Token::make_keyword("BIGINT"), Token::LBracket, Token::RBracket]);
        }
        tokens.push(Token::RParen);
        tokens.into_iter().map(move |token| TokenWithSpan { token, span: self.span })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::lexer::lex;

    fn rewrite_text(text: &str) -> String {
        let tokens = rewrite_in_lists(lex(text, Default::default()).expect("a statement"));
        tokens.iter().map(|token| token.token.to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn long_uniform_lists_become_array_literals() {
        let many = |item: &str| vec![item; LONG_LIST_MIN].join(", ");
        let array = |item: &str| vec![item; LONG_LIST_MIN].join(",");
        let numbers = format!("SELECT a IN (NULL, {}) OR b", many("-7"));
        assert_eq!(rewrite_text(&numbers), format!("SELECT a = ANY ( '{{NULL,{}}}' :: BIGINT [ ] ) OR b", array("-7")));
        let texts = format!("SELECT a NOT IN ({})", many(r#"'x"\,'"#));
        assert_eq!(rewrite_text(&texts), format!("SELECT a <> ALL ( '{{{}}}' )", array(r#""x\"\\,""#)));
        let both = format!("SELECT a IN ({}) AND c IN ({}) AND d", many("1"), many("2"));
        assert_eq!(rewrite_text(&both).matches("ANY").count(), 2);
        let others = [
            format!("SELECT a IN ({}, 'x')", many("1")),
            format!("SELECT a IN ({}, b)", many("1")),
            format!("SELECT a IN ({}, 1.5)", many("1")),
            format!("SELECT a -> 'b' IN ({})", many("'x'")),
            format!("SELECT a IN ({}", many("1")),
            format!("SELECT f({})", many("1")),
            "SELECT a IN (1, 2)".to_owned(),
        ];
        for other in others {
            assert!(!rewrite_text(&other).contains("ANY"), "{other}");
        }
    }
}
