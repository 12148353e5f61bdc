//! Rewrites the tokens of standard syntax that sqlparser lacks: joins that are nested without parentheses, nested
//! GROUPING SETS, window frames with EXCLUDE or with a cast of a string, and `t.*` before an operator.

use std::ops::Range;

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::preprocess::is_word;
use super::select_clauses::match_parentheses;

/// The function that carries a frame's EXCLUDE clause, in the place of the offset of the frame's start. Its arguments
/// are `'current'`, `'group'` or `'ties'`, and then `'unbounded'`, `'current'` or the offset.
pub const FRAME_EXCLUSION: &str = "__exclude";

/// Applies all rewrites of this module.
pub(super) fn rewrite(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let starts_clause =
        |token| matches!(keyword(token), Keyword::JOIN | Keyword::SETS | Keyword::OVER | Keyword::WINDOW);
    let row_operands: Vec<_> = (0..tokens.len()).filter_map(|at| find_row_operand(&tokens, at)).collect();
    if row_operands.is_empty() && !tokens.iter().any(starts_clause) {
        return tokens;
    }

    let mut editor = TokenEditor { closes: match_parentheses(&tokens), tokens: &tokens, edits: Vec::new() };
    row_operands.into_iter().for_each(|operand| editor.parenthesize(operand));
    editor.nest_joins(&editor.list_level(0..tokens.len()));
    for open in (1..tokens.len()).filter(|at| tokens[*at].token == Token::LParen) {
        if editor.closes[open] < tokens.len() {
            let level = editor.list_level(open + 1..editor.closes[open]);
            editor.nest_joins(&level);
            match keyword(&tokens[open - 1]) {
                Keyword::SETS => editor.flatten_grouping_sets(&level),
                Keyword::OVER | Keyword::AS if !editor.is(open + 1, "SELECT") => _ = editor.rewrite_frame(&level),
                _ => {}
            }
        }
    }
    if editor.edits.is_empty() { tokens } else { editor.apply() }
}

/// Returns the tokens of a `t.*` that ends at `star` and has an operator after it. In a select list, sqlparser would
/// take it for the whole item.
fn find_row_operand(tokens: &[TokenWithSpan], star: usize) -> Option<Range<usize>> {
    use Token::{DoubleColon, Eq, Gt, GtEq, Lt, LtEq, Neq};
    let next = tokens.get(star + 1).filter(|_| tokens[star].token == Token::Mul)?;
    if !matches!(next.token, Eq | Neq | Lt | LtEq | Gt | GtEq | DoubleColon) && keyword(next) != Keyword::IS {
        return None;
    }
    let is_qualifier =
        |pair: &&[TokenWithSpan]| matches!((&pair[0].token, &pair[1].token), (Token::Word(_), Token::Period));
    let qualifiers = tokens[..star].rchunks_exact(2).take_while(is_qualifier).count();
    (qualifiers > 0).then(|| star - 2 * qualifiers..star + 1)
}

fn keyword(token: &TokenWithSpan) -> Keyword {
    if let Token::Word(word) = &token.token { word.keyword } else { Keyword::NoKeyword }
}

/// Collects replacements of ranges of tokens.
struct TokenEditor<'t> {
    tokens: &'t [TokenWithSpan],
    closes: Vec<usize>,
    edits: Vec<(Range<usize>, Vec<Token>)>,
}

impl TokenEditor<'_> {
    fn is(&self, at: usize, word: &str) -> bool {
        self.tokens.get(at).is_some_and(|token| is_word(token, word))
    }

    /// Returns the indices in `range`, without the contents and the ends of parentheses.
    fn list_level(&self, range: Range<usize>) -> Vec<usize> {
        let next =
            |at: &usize| Some(if self.tokens.get(*at)?.token == Token::LParen { self.closes[*at] + 1 } else { at + 1 });
        std::iter::successors(Some(range.start), next).take_while(|at| *at < range.end).collect()
    }

    fn parenthesize(&mut self, range: Range<usize>) {
        self.edits
            .extend([(range.start..range.start, vec![Token::LParen]), (range.end..range.end, vec![Token::RParen])]);
    }

    /// Turns `a JOIN b JOIN c ON x ON y` into `a JOIN (b JOIN c ON x) ON y`.
    fn nest_joins(&mut self, level: &[usize]) {
        let mut without_condition = Vec::new();
        let mut last_join = 0;
        let mut needs_condition = true;
        for &at in level {
            match keyword(&self.tokens[at]) {
                _ if at > 0 && self.tokens[at - 1].token == Token::Period => {}
                Keyword::CROSS | Keyword::NATURAL => needs_condition = false,
                Keyword::JOIN => {
                    without_condition.extend(std::mem::replace(&mut needs_condition, true).then_some(at));
                    last_join = at;
                }
                Keyword::ON | Keyword::USING if !self.is(at + 1, "CONFLICT") => {
                    if let Some(join) = without_condition.pop().filter(|join| *join != last_join) {
                        self.parenthesize(join + 1..at);
                    }
                }
                Keyword::SELECT | Keyword::WHERE | Keyword::ORDER => without_condition.clear(),
                _ => {}
            }
        }
    }

    /// Makes the members of an inner GROUPING SETS members of the one around it.
    fn flatten_grouping_sets(&mut self, level: &[usize]) {
        for &[grouping, sets, open] in level.array_windows() {
            if self.is(grouping, "GROUPING") && self.is(sets, "SETS") && self.tokens[open].token == Token::LParen {
                let close = self.closes[open];
                self.edits.extend([(grouping..open + 1, Vec::new()), (close..close + 1, Vec::new())]);
            }
        }
    }

    /// Rewrites the frame of a window definition. Returns `None` if it has no EXCLUDE clause.
    fn rewrite_frame(&mut self, level: &[usize]) -> Option<()> {
        let is_unit =
            |at: &usize| matches!(keyword(&self.tokens[*at]), Keyword::ROWS | Keyword::RANGE | Keyword::GROUPS);
        let frame = &level[level.iter().rposition(is_unit)? + 1..];
        let start = frame.first()? + usize::from(self.is(frame[0], "BETWEEN"));
        let direction =
            *frame.iter().find(|at| ["PRECEDING", "FOLLOWING", "ROW"].iter().any(|word| self.is(**at, word)))?;
        let exclusion = self.move_exclusion(start..direction, frame.last()? + 1);
        // sqlparser reads a string at the start of a bound as a whole interval.
        for &at in frame {
            if (at == start || self.is(at - 1, "AND"))
                && matches!(self.tokens[at].token, Token::SingleQuotedString(_))
                && self.tokens[at + 1].token == Token::DoubleColon
            {
                self.parenthesize(at..at + 1);
            }
        }
        exclusion
    }

    /// Moves the EXCLUDE clause that ends before `end` into `offset`, the start of the frame without its last word.
    fn move_exclusion(&mut self, offset: Range<usize>, end: usize) -> Option<()> {
        let clauses: [&[&str]; 4] =
            [&["exclude", "current", "row"], &["exclude", "group"], &["exclude", "ties"], &["exclude", "no", "others"]];
        let is_last = |words: &&[&str]| {
            offset.end + words.len() < end && (end - words.len()..).zip(*words).all(|(at, word)| self.is(at, word))
        };
        let clause = clauses.into_iter().find(is_last).filter(|_| !offset.is_empty())?;
        self.edits.push((end - clause.len()..end, Vec::new()));
        if clause[1] == "no" {
            return Some(());
        }
        let text = |text: &str| Token::SingleQuotedString(text.to_owned());
        let mut call = vec![Token::make_word(FRAME_EXCLUSION, None), Token::LParen, text(clause[1]), Token::Comma];
        let word = ["unbounded", "current"].into_iter().find(|word| self.is(offset.start, word));
        call.extend(word.map(text));
        self.edits.push((offset.start..offset.start + usize::from(word.is_some()), call));
        let direction = if word == Some("current") && self.is(offset.end, "ROW") {
            Token::make_keyword("PRECEDING")
        } else {
            self.tokens[offset.end].token.clone()
        };
        self.edits.push((offset.end..offset.end + 1, vec![Token::RParen, direction]));
        Some(())
    }

    fn apply(mut self) -> Vec<TokenWithSpan> {
        self.edits.sort_by_key(|(range, _)| (range.start, range.end));
        let mut edited = Vec::new();
        let mut next = 0;
        for (range, replacement) in self.edits {
            edited.extend_from_slice(self.tokens.get(next..range.start).unwrap_or_default());
            edited.extend(
                replacement.into_iter().map(|token| TokenWithSpan { token, span: self.tokens[range.start].span }),
            );
            next = range.end;
        }
        edited.extend_from_slice(&self.tokens[next..]);
        edited
    }
}
