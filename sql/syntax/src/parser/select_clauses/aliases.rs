//! Rewrites aliases in the arguments of `cols`, which sqlparser cannot parse: `ts AS peak` becomes `__alias(ts,
//! "peak")`.

use std::collections::{HashMap, HashSet};

use model::Result;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::{ClauseRewriter, match_parentheses};
use crate::parser::markers::name;
use crate::parser::preprocess::is_word;

/// Rewrites each argument `expr AS name` of the SQL function `cols` to `__alias(expr, "name")`, because sqlparser
/// cannot parse aliases in arguments.
pub(super) fn rewrite(text: &str, tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    if !tokens.iter().any(|token| is_word(token, "COLS")) {
        return Ok(tokens);
    }
    let pass = ClauseRewriter { text, closes: match_parentheses(&tokens), tokens: &tokens };
    let mut starts = HashSet::new();
    let mut aliases = HashMap::new();
    for at in (0..tokens.len()).filter(|at| pass.is_cols_call(*at)) {
        for (from, to) in pass.split_arguments(at + 2, pass.closes[at + 1])?.into_iter().skip(1) {
            if let Some(alias) = pass.read_alias(to - 1).filter(|_| to - from > 1) {
                starts.insert(from);
                aliases.insert(to - 1, alias);
            }
        }
    }
    let mut out = Vec::with_capacity(tokens.len());
    for (at, written) in tokens.iter().enumerate() {
        let here = |token| TokenWithSpan { token, span: written.span };
        if starts.contains(&at) {
            out.extend([Token::make_word(name::ALIAS, None), Token::LParen].map(here));
        }
        match aliases.get(&at) {
            Some(alias) => out.extend([Token::Comma, Token::make_word(alias, Some('"')), Token::RParen].map(here)),
            None if pass.is_word(at, "AS") && aliases.contains_key(&(at + 1)) => {}
            None => out.push(written.clone()),
        }
    }
    Ok(out)
}

impl ClauseRewriter<'_> {
    /// Returns whether a call of `cols` starts at `at`. Its first argument is itself a call, which distinguishes it
    /// from a table named `cols` with a column list.
    fn is_cols_call(&self, at: usize) -> bool {
        self.is_word(at, "COLS") && self.is_open_paren(at + 1) && self.is_open_paren(at + 3)
    }

    /// Returns the alias of a `cols` argument whose last token is at index `at`, such as `peak` in `ts [AS] peak`.
    /// Returns `None` if that token belongs to the expression.
    fn read_alias(&self, at: usize) -> Option<String> {
        let before = &self.tokens[at - 1];
        let last = &self.tokens[at];
        let Token::Word(word) = &last.token else { return None };
        let is_unit = matches!(before.token, Token::Number(..)) && before.span.end == last.span.start;
        let is_keyword = ["END", "ISNULL", "NOTNULL", "PRECISION"].iter().any(|keyword| self.is_word(at, keyword));
        let is_alias = self.is_word(at - 1, "AS") || self.operand_ended(at) && !is_unit && !is_keyword;
        is_alias.then(|| if word.quote_style.is_some() { word.value.clone() } else { word.value.to_lowercase() })
    }
}
