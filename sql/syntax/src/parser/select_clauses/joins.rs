//! Rewrites ASOF and WINDOW joins into outer joins with a marker in ON ([`markers::TimeJoinClause`]). The syntax of
//! TDengine, Snowflake, DuckDB and QuestDB is accepted.
//!
//! This pass runs after TDengine's other clauses have been moved into GROUP BY.

use std::ops::Range;

use model::{Result, error, fail};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use super::{ClauseRewriter, keyword, match_parentheses, null_tokens, string_tokens};
use crate::parser::markers::{self, name};

/// The maximum number of ASOF and WINDOW joins in a statement. Each one costs a pass over the tokens.
const JOINS_MAX: usize = 128;

type Tokens = Vec<TokenWithSpan>;

/// Rewrites all ASOF and WINDOW joins into ordinary outer joins that sqlparser can parse. It works from last to first,
/// so that the token indices of the remaining joins stay valid.
pub(super) fn rewrite(text: &str, mut tokens: Tokens) -> Result<Tokens> {
    let words = ClauseRewriter { text, tokens: &tokens, closes: Vec::new() };
    let heads: Vec<JoinHead> = (2..tokens.len()).filter_map(|at| words.join_head(at)).collect();
    if heads.len() > JOINS_MAX {
        fail!(StatementTooComplex, "a statement can have at most {JOINS_MAX} ASOF and WINDOW joins");
    }
    for head in heads.iter().rev() {
        let (end, join) =
            ClauseRewriter { text, closes: match_parentheses(&tokens), tokens: &tokens }.rewrite_join(head)?;
        tokens.splice(head.words.start..end, join);
    }
    Ok(tokens)
}

/// The keywords that introduce a join, up to and including JOIN.
struct JoinHead {
    words: Range<usize>,
    side: Option<&'static str>,
    window: bool,
}

/// The clauses of an ASOF or WINDOW join that follow the joined table, such as ON, JLIMIT and WINDOW_OFFSET.
#[derive(Default)]
struct JoinClauses {
    match_condition: Option<Range<usize>>,
    on: Option<Range<usize>>,
    using_columns: Vec<TokenWithSpan>,
    using: bool,
    limit: Option<TokenWithSpan>,
    within: Option<[String; 2]>,
}

impl ClauseRewriter<'_> {
    fn join_head(&self, at: usize) -> Option<JoinHead> {
        let window = match keyword(&self.tokens[at]) {
            Keyword::ASOF => false,
            Keyword::WINDOW => true,
            _ => return None,
        };
        if let Some(side) = ["LEFT", "RIGHT"].into_iter().find(|side| self.is_word(at - 1, side)) {
            return self.is_word(at + 1, "JOIN").then_some(JoinHead {
                words: at - 1..at + 2,
                side: Some(side),
                window,
            });
        }
        let left = self.is_word(at + 1, "LEFT");
        let more = self.is_word(at + 1, "INNER") || left && self.is_word(at + 2, "OUTER");
        let join = at + 1 + usize::from(left) + usize::from(more);
        let fits = !window && self.operand_ended(at) && self.is_word(join, "JOIN");
        fits.then(|| JoinHead { words: at..join + 1, side: left.then_some("LEFT"), window })
    }

    /// Rewrites one ASOF or WINDOW join as an ordinary outer join. Returns the token index at which the original ends,
    /// and the tokens that replace it.
    fn rewrite_join(&self, head: &JoinHead) -> Result<(usize, Tokens)> {
        let span = self.tokens[head.words.start].span;
        let table = head.words.end..self.next_join_clause(head.words.end);
        if table.is_empty() {
            return self.unexpected(table.end);
        }
        let mut clauses = JoinClauses::default();
        let mut end = table.end;
        while let Some(next) = self.join_clause(end, head, &mut clauses)? {
            end = next;
        }
        if head.window && clauses.within.is_none() {
            let error = error!(SyntaxError, "WINDOW JOIN requires a WINDOW_OFFSET clause");
            return Err(error
                .with_hint("add a clause such as WINDOW_OFFSET(-1s, 1s) after the join's ON condition")
                .at(span.start.column as u32));
        }
        let word = |word| TokenWithSpan { token: Token::make_keyword(word), span };
        let mut out = vec![word(head.side.unwrap_or("LEFT")), word("JOIN")];
        out.extend_from_slice(&self.tokens[table]);
        out.push(word("ON"));
        out.extend(self.join_marker(head, clauses, span));
        Ok((end, out))
    }

    fn join_marker(&self, head: &JoinHead, mut clauses: JoinClauses, span: Span) -> Tokens {
        let with_span = |token| TokenWithSpan { token, span };
        let spelling = match head.side {
            _ if head.window => "window",
            None if clauses.match_condition.is_none() => "bare",
            _ => "outer",
        };
        let timed = clauses.using && clauses.match_condition.is_none() && !head.window;
        let time = if timed { clauses.using_columns.pop() } else { None };
        let nested = |range: Range<usize>| {
            [&[with_span(Token::LParen)], &self.tokens[range], &[with_span(Token::RParen)]].concat()
        };
        let conditions: Vec<Tokens> = clauses.match_condition.into_iter().chain(clauses.on).map(nested).collect();
        let [from, to] = clauses.within.map(|ends| ends.map(|end| string_tokens(end, span))).unwrap_or_default();
        let arguments = [
            string_tokens(spelling.to_owned(), span),
            Vec::from_iter(clauses.limit),
            from,
            to,
            conditions.join(&with_span(Token::make_keyword("AND"))),
            Vec::from_iter(time),
        ];
        let arguments = arguments.into_iter().map(|tokens| if tokens.is_empty() { null_tokens(span) } else { tokens });
        markers::call(
            name::JOIN,
            arguments.chain(clauses.using_columns.into_iter().map(|name| vec![name])).collect(),
            span,
        )
    }

    /// Parses the join clause at `at` into `clauses`. Returns the index just past it, or `None` if no clause starts
    /// there.
    fn join_clause(&self, at: usize, head: &JoinHead, clauses: &mut JoinClauses) -> Result<Option<usize>> {
        let Some(word) = self.join_word(at) else { return Ok(None) };
        let from = at + 1;
        let end = self.next_join_clause(at + 1);
        let enclosed = self.is_open_paren(from) && self.next_sibling(from) == end;
        let keyed = clauses.on.is_some() || !clauses.using_columns.is_empty();
        let bounded = clauses.within.is_some();
        match word {
            "MATCH_CONDITION" if !head.window && clauses.match_condition.is_none() => {
                clauses.match_condition = Some(from..end)
            }
            "ON" | "USING" if !keyed => match self.names(if enclosed { from + 1..end - 1 } else { from..end }) {
                Some(names) => (clauses.using_columns, clauses.using) = (names, word == "USING"),
                None if word == "ON" && from < end => clauses.on = Some(from..end),
                None => return self.unexpected(from),
            },
            "JLIMIT" if clauses.limit.is_none() && end == from + 1 => clauses.limit = Some(self.number(from)?),
            "TOLERANCE" if !head.window && !bounded => {
                let reach = self.duration((from, end))?;
                clauses.within = Some([format!("-{reach}"), reach]);
            }
            "WINDOW_OFFSET" if head.window && enclosed && !bounded => {
                let [first, last] = self.split_arguments(from + 1, end - 1)?[..] else {
                    return self.unexpected(end - 1);
                };
                clauses.within = Some([self.offset(first)?, self.offset(last)?]);
            }
            _ => return self.unexpected(at),
        }
        Ok(Some(end))
    }

    fn join_word(&self, at: usize) -> Option<&'static str> {
        let words: &[&str] = match self.token(at + 1)?.token {
            Token::LParen => &["ON", "USING", "MATCH_CONDITION", "WINDOW_OFFSET"],
            Token::Number(..) => &["ON", "JLIMIT", "TOLERANCE"],
            _ => &["ON"],
        };
        words.iter().find(|word| self.is_word(at, word)).copied()
    }

    /// Returns the index at which the next clause of this join starts, or at which the join ends.
    fn next_join_clause(&self, mut at: usize) -> usize {
        let follows = |at: usize| match keyword(&self.tokens[at]) {
            _ if self.tokens[at - 1].token == Token::Period => false,
            Keyword::WHERE
            | Keyword::GROUP
            | Keyword::JOIN
            | Keyword::INNER
            | Keyword::FULL
            | Keyword::CROSS
            | Keyword::NATURAL => true,
            Keyword::LEFT | Keyword::RIGHT => !self.is_open_paren(at + 1),
            _ => self.tokens[at].token == Token::Comma || self.follows_grouping(at) || self.join_word(at).is_some(),
        };
        while !self.ends_select(at) && !follows(at) {
            at = self.next_sibling(at);
        }
        at.min(self.tokens.len())
    }

    /// Returns the names in a list such as `a, b`, or `None` if the range contains anything else.
    fn names(&self, range: Range<usize>) -> Option<Tokens> {
        let value = |token| matches!(keyword(token), Keyword::TRUE | Keyword::FALSE | Keyword::NULL);
        let parts = self.tokens[range].split(|token| token.token == Token::Comma);
        parts
            .map(|part| match part {
                [name] if matches!(name.token, Token::Word(_)) && !value(name) => Some(name.clone()),
                _ => None,
            })
            .collect()
    }

    /// Parses a duration with an optional sign.
    fn offset(&self, (from, to): (usize, usize)) -> Result<String> {
        let signed = matches!(self.tokens[from].token, Token::Minus | Token::Plus);
        let length = self.duration((from + usize::from(signed), to))?;
        match self.tokens[from].token {
            _ if signed && length.starts_with('-') => self.unexpected(from),
            Token::Minus => Ok(format!("-{length}")),
            _ => Ok(length),
        }
    }
}
