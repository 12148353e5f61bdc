//! Rewrites the options that may follow a window clause or FILL, and the RANGE clause of INTERP.

use model::{Result, error};
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use super::{ClauseRewriter, SelectEdits, null_tokens, string_tokens};
use crate::parser::markers::{self, name};

/// The keywords of the options that modify a preceding window or FILL clause, and cannot stand alone.
pub(super) const OPTION_WORDS: [&str; 4] = ["EXTEND", "ZEROTH_STATE", "TRUE_FOR", "SURROUND"];

impl ClauseRewriter<'_> {
    /// Rewrites a window option such as `TRUE_FOR(…)` as a synthetic call that sqlparser can parse. Fails if `word` is
    /// not in [`OPTION_WORDS`], which happens for unsupported clauses such as ANOMALY_WINDOW.
    pub(super) fn option(&self, word: &str, arguments: &[(usize, usize)], span: Span) -> Result<Vec<TokenWithSpan>> {
        let (from, to) = arguments[0];
        Ok(match word {
            "EXTEND" | "TRUE_FOR" if arguments.len() > 1 => return self.unexpected(to),
            "EXTEND" if to > from + 1 => return self.unexpected(from + 1),
            "EXTEND" => markers::call(name::EXTEND, vec![vec![self.number(from)?]], span),
            "TRUE_FOR" => self.true_for(from, to, span)?,
            "ZEROTH_STATE" => markers::call(name::ZEROTH_STATE, self.arguments(arguments)?, span),
            "SURROUND" => self.surround(arguments, span)?,
            _ => {
                return Err(error!(FeatureNotSupported, "{word} is not supported")
                    .with_hint("put each window's start and end in a table, join it with the rows, and group by window")
                    .at(span.start.column as u32));
            }
        })
    }

    /// Rewrites `RANGE(from [, to] [, duration])` as a synthetic call that sqlparser can parse. A trailing duration is
    /// TDengine's older way to write `SURROUND(duration)`, which limits how far FILL searches.
    pub(super) fn range(
        &self,
        arguments: &[(usize, usize)],
        span: Span,
        select: &mut SelectEdits,
    ) -> Result<Vec<TokenWithSpan>> {
        let (before, last) = arguments.split_at(arguments.len() - 1);
        let tokens = &self.tokens[last[0].0..last[0].1];
        let reaches = !before.is_empty() && matches!(tokens, [count, _] if matches!(count.token, Token::Number(..)));
        if reaches {
            select.words.push("SURROUND");
            select.calls.push(self.surround(last, span)?);
        }
        let ends = if reaches { before } else { arguments };
        self.one_or_two(ends, last[0].1)?;
        Ok(markers::call(name::RANGE, self.arguments(ends)?, span))
    }

    fn surround(&self, arguments: &[(usize, usize)], span: Span) -> Result<Vec<TokenWithSpan>> {
        let mut call_arguments = vec![string_tokens(self.duration(arguments[0])?, span)];
        call_arguments.extend(self.arguments(&arguments[1..])?);
        Ok(markers::call(name::SURROUND, call_arguments, span))
    }

    /// Rewrites the argument of TRUE_FOR: a duration, `COUNT n`, or both joined by AND or OR.
    fn true_for(&self, from: usize, to: usize, span: Span) -> Result<Vec<TokenWithSpan>> {
        let count = (from..to).find(|at| self.is_word(*at, "COUNT"));
        let rows = match count {
            Some(at) if at + 2 < to => return self.unexpected(at + 2),
            Some(at) => vec![self.number(at + 1)?],
            None => null_tokens(span),
        };
        let either = count.is_some_and(|at| self.is_word(at - 1, "OR"));
        let length = match count {
            None => string_tokens(self.duration((from, to))?, span),
            Some(at) if at == from => null_tokens(span),
            Some(at) if either || self.is_word(at - 1, "AND") => string_tokens(self.duration((from, at - 1))?, span),
            Some(at) => return self.unexpected(at),
        };
        let joined = string_tokens(if either { "or" } else { "and" }.to_owned(), span);
        Ok(markers::call(name::TRUE_FOR, vec![length, rows, joined], span))
    }

    fn arguments(&self, ranges: &[(usize, usize)]) -> Result<Vec<Vec<TokenWithSpan>>> {
        ranges.iter().map(|(from, to)| self.argument(*from, *to)).collect()
    }
}
