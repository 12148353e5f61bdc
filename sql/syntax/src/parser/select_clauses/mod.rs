//! Rewrites TDengine's clauses in every SELECT, at any depth, into marker calls in that SELECT's GROUP BY.
//!
//! The rewrite works on tokens, before sqlparser sees them. The clauses of a SELECT are those at its own level of
//! parentheses, from its FROM to the end of that level or the next set operation. `OVER (PARTITION BY …)` is a level
//! without a SELECT, so it is left unchanged.
//!
//! Start reading at [`rewrite`]. The markers are described in [`super::markers`].

mod aliases;
mod joins;
mod options;

use model::{Result, error};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use super::cursor::syntax_error_near;
use super::markers::{self, Duration, FillMode, name};
use super::preprocess::is_word;
use crate::functions::Function;

/// The words that can start a TDengine clause. A statement that contains none of them has no clauses to rewrite.
const CLAUSE_WORDS: &[&str] = &[
    "PARTITION",
    "INTERVAL",
    "SLIDING",
    "FILL",
    "SESSION",
    "STATE_WINDOW",
    "EVENT_WINDOW",
    "COUNT_WINDOW",
    "RANGE",
    "EVERY",
    "SLIMIT",
    "SOFFSET",
    "TAGS",
    "EXTEND",
    "ZEROTH_STATE",
    "TRUE_FOR",
    "SURROUND",
    "EXTERNAL_WINDOW",
    "ANOMALY_WINDOW",
];

/// Replaces TDengine's clauses in every SELECT with synthetic calls that sqlparser can parse. For example,
/// `INTERVAL(1h)` becomes `GROUP BY __interval('1h', …)`.
///
/// # Errors
///
/// 42601 if a clause is malformed.
pub(crate) fn rewrite(text: &str, mut tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>> {
    demote_function_keywords(&mut tokens);
    let mut tokens = aliases::rewrite(text, expand_table_shorthand(tokens))?;
    add_missing_from(&mut tokens);

    let has_select = tokens.iter().any(|token| keyword(token) == Keyword::SELECT);
    if !has_select || !tokens.iter().any(|token| CLAUSE_WORDS.iter().any(|word| is_word(token, word))) {
        return joins::rewrite(text, tokens);
    }

    let rewriter = ClauseRewriter { text, closes: match_parentheses(&tokens), tokens: &tokens };
    let mut out = Vec::with_capacity(tokens.len() + 16);
    rewriter.emit(0, tokens.len(), &mut out)?;
    joins::rewrite(text, out)
}

/// Makes function names such as `top` in `SELECT top(v, 3)` ordinary words. sqlparser would read them as another
/// dialect's `SELECT TOP (n)`.
fn demote_function_keywords(tokens: &mut [TokenWithSpan]) {
    for at in 1..tokens.len().saturating_sub(1) {
        let starts_select_list = matches!(keyword(&tokens[at - 1]), Keyword::SELECT | Keyword::DISTINCT | Keyword::ALL);
        let is_call = tokens[at + 1].token == Token::LParen;
        if starts_select_list
            && is_call
            && let Token::Word(word) = &mut tokens[at].token
            && Function::lookup(&word.value.to_ascii_lowercase()).is_some_and(Function::returns_rows)
        {
            word.keyword = Keyword::NoKeyword;
        }
    }
}

/// Rewrites `TABLE t` at the start of a query to `SELECT * FROM t`, because sqlparser drops whatever follows the name.
fn expand_table_shorthand(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let starts_query = |at: usize| {
        let Some(before) = at.checked_sub(1).and_then(|before| tokens.get(before)) else { return true };
        let is_set_operator =
            |token: &TokenWithSpan| matches!(keyword(token), Keyword::UNION | Keyword::INTERSECT | Keyword::EXCEPT);
        match keyword(before) {
            Keyword::ALL | Keyword::DISTINCT => {
                at.checked_sub(2).is_some_and(|before| is_set_operator(&tokens[before]))
            }
            Keyword::AS | Keyword::EXPLAIN | Keyword::ANALYZE | Keyword::VERBOSE | Keyword::FOR => true,
            _ => is_set_operator(before) || matches!(before.token, Token::LParen | Token::RParen | Token::SemiColon),
        }
    };
    let is_table_name = |at: usize| match tokens.get(at).map(|token| &token.token) {
        Some(Token::Word(word)) => {
            word.quote_style.is_some() || !matches!(word.keyword, Keyword::FROM | Keyword::WHERE | Keyword::AS)
        }
        _ => false,
    };
    let is_query = |at: usize| keyword(&tokens[at]) == Keyword::TABLE && starts_query(at) && is_table_name(at + 1);

    if !(0..tokens.len()).any(is_query) {
        return tokens;
    }
    let mut out = Vec::with_capacity(tokens.len() + 2);
    for (at, token) in tokens.iter().enumerate() {
        if !is_query(at) {
            out.push(token.clone());
            continue;
        }
        let words = [Token::make_keyword("SELECT"), Token::Mul, Token::make_keyword("FROM")];
        out.extend(words.into_iter().map(|word| TokenWithSpan { token: word, span: token.span }));
    }
    out
}

/// Adds a one-row FROM clause to a SELECT with an empty select list, as in `SELECT` or `SELECT WHERE …`. sqlparser
/// accepts an empty select list only before FROM.
fn add_missing_from(tokens: &mut Vec<TokenWithSpan>) {
    let ends_select_list = |token: Option<&TokenWithSpan>| match token {
        None => true,
        Some(next) if matches!(next.token, Token::EOF | Token::RParen) => true,
        Some(next) => matches!(
            keyword(next),
            Keyword::WHERE
                | Keyword::GROUP
                | Keyword::HAVING
                | Keyword::WINDOW
                | Keyword::UNION
                | Keyword::EXCEPT
                | Keyword::INTERSECT
                | Keyword::ORDER
                | Keyword::LIMIT
                | Keyword::OFFSET
                | Keyword::FETCH
                | Keyword::FOR
        ),
    };

    // Work backward, so that an insertion does not move the tokens that remain to be checked.
    for at in (0..tokens.len()).rev() {
        if keyword(&tokens[at]) != Keyword::SELECT || !ends_select_list(tokens.get(at + 1)) {
            continue;
        }
        let word = |word| Token::make_word(word, None);
        let zero = Token::Number("0".to_owned(), false);
        let nested = [Token::LParen, word("VALUES"), Token::LParen, zero, Token::RParen, Token::RParen];
        let row = [word("FROM")].into_iter().chain(nested).chain([word("AS"), word("_row")]);
        let span = tokens[at].span;
        tokens.splice(at + 1..at + 1, row.map(|token| TokenWithSpan { token, span }));
    }
}

/// Returns, for each opening parenthesis, the index of its closing parenthesis, or the number of tokens if it has none.
pub(super) fn match_parentheses(tokens: &[TokenWithSpan]) -> Vec<usize> {
    let mut closes = vec![tokens.len(); tokens.len()];
    let mut open = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        match token.token {
            Token::LParen => open.push(at),
            Token::RParen => {
                if let Some(start) = open.pop() {
                    closes[start] = at;
                }
            }
            _ => {}
        }
    }
    closes
}

fn keyword(token: &TokenWithSpan) -> Keyword {
    match &token.token {
        Token::Word(word) if word.quote_style.is_none() => word.keyword,
        _ => Keyword::NoKeyword,
    }
}

/// Rewrites TDengine's clauses in the tokens of one statement into syntax that sqlparser accepts.
struct ClauseRewriter<'a> {
    text: &'a str,
    tokens: &'a [TokenWithSpan],
    closes: Vec<usize>,
}

/// The edits planned for one SELECT: the TDengine clauses to remove, and the synthetic calls that replace them in GROUP
/// BY.
#[derive(Default)]
struct SelectEdits {
    /// The start and end token indices of each TDengine clause to remove from the SELECT, in order.
    moved: Vec<(usize, usize)>,
    /// The first word of each clause seen so far. Each clause may appear only once.
    words: Vec<&'static str>,
    /// The tokens of the synthetic calls, such as `__interval(…)`, that go into GROUP BY in place of TDengine's
    /// clauses.
    calls: Vec<Vec<TokenWithSpan>>,
    /// The values of SLIMIT and SOFFSET.
    slimit: [Option<TokenWithSpan>; 2],
    /// The span of the first TDengine clause.
    span: Option<Span>,
    /// The index just past the SELECT's own `GROUP BY` keywords, if it has them.
    group_by: Option<usize>,
    /// The token index at which to insert GROUP BY if the SELECT has none. `None` means at the end of the SELECT.
    insert_at: Option<usize>,
    /// The index just past the SELECT's last token.
    end: usize,
}

impl ClauseRewriter<'_> {
    fn emit(&self, from: usize, to: usize, out: &mut Vec<TokenWithSpan>) -> Result<()> {
        let mut at = from;
        while at < to {
            out.push(self.tokens[at].clone());
            if keyword(&self.tokens[at]) == Keyword::SELECT {
                let select = self.plan_edits(at, to)?;
                if let Some(span) = select.span {
                    self.emit_select(at + 1, select, span, out)?;
                    at = self.select_end(at, to);
                    continue;
                }
            }
            at += 1;
        }
        Ok(())
    }

    /// Copies the tokens after a SELECT keyword to `out`, replacing TDengine's clauses with synthetic calls in GROUP
    /// BY.
    fn emit_select(&self, from: usize, select: SelectEdits, span: Span, out: &mut Vec<TokenWithSpan>) -> Result<()> {
        let with_span = |token| TokenWithSpan { token, span };
        let [slimit, soffset] = select.slimit;
        let mut calls = select.calls;
        if slimit.is_some() || soffset.is_some() {
            let or_null =
                |token: Option<TokenWithSpan>| vec![token.unwrap_or(with_span(Token::make_word("NULL", None)))];
            calls.push(markers::call(name::SLIMIT, vec![or_null(slimit), or_null(soffset)], span));
        }

        // The calls go before the keys of an existing GROUP BY, or else form a new one.
        let mut inserted = Vec::new();
        if select.group_by.is_none() {
            inserted.extend([with_span(Token::make_word("GROUP", None)), with_span(Token::make_word("BY", None))]);
        }
        let last = calls.len() - 1;
        for (i, call) in calls.into_iter().enumerate() {
            inserted.extend(call);
            if i < last || select.group_by.is_some() {
                inserted.push(with_span(Token::Comma));
            }
        }

        // Copy the tokens between the removed clauses, and insert the calls on the way. The final empty range copies
        // the tokens after the last clause.
        let place = select.group_by.or(select.insert_at).unwrap_or(select.end);
        let mut at = from;
        let mut inserted = Some(inserted);
        for (start, end) in select.moved.into_iter().chain([(select.end, select.end)]) {
            if start >= place
                && let Some(tokens) = inserted.take()
            {
                self.emit(at, place, out)?;
                out.extend(tokens);
                at = place;
            }
            self.emit(at, start, out)?;
            at = end;
        }
        Ok(())
    }

    fn token(&self, at: usize) -> Option<&TokenWithSpan> {
        self.tokens.get(at)
    }

    fn is_word(&self, at: usize, word: &str) -> bool {
        self.token(at).is_some_and(|token| is_word(token, word))
    }

    fn is_open_paren(&self, at: usize) -> bool {
        self.token(at).is_some_and(|token| token.token == Token::LParen)
    }

    fn unexpected<T>(&self, at: usize) -> Result<T> {
        Err(syntax_error_near(self.text, self.token(at)))
    }

    /// Returns the index of the next token at the same level of parentheses.
    fn next_sibling(&self, at: usize) -> usize {
        if self.is_open_paren(at) { self.closes[at] + 1 } else { at + 1 }
    }

    /// Returns the index just past the last token of the SELECT that starts at `at`.
    fn select_end(&self, at: usize, to: usize) -> usize {
        let mut at = at + 1;
        while at < to && !self.ends_select(at) {
            at = self.next_sibling(at);
        }
        at.min(to)
    }

    fn ends_select(&self, at: usize) -> bool {
        let Some(token) = self.token(at) else { return true };
        token.token == Token::RParen
            || token.token == Token::SemiColon
            || matches!(keyword(token), Keyword::UNION | Keyword::INTERSECT | Keyword::EXCEPT)
    }

    fn plan_edits(&self, select_at: usize, to: usize) -> Result<SelectEdits> {
        let mut select = SelectEdits { end: self.select_end(select_at, to), ..SelectEdits::default() };
        self.select_tags(select_at + 1, &mut select);

        // TDengine's clauses can only follow FROM. The FROM of `IS DISTINCT FROM` does not count.
        let mut is_after_from = false;
        let mut at = select_at + 1;
        while at < select.end {
            let token = &self.tokens[at];
            match keyword(token) {
                Keyword::FROM if !self.is_word(at - 1, "DISTINCT") => is_after_from = true,
                Keyword::GROUP if is_after_from && self.is_word(at + 1, "BY") => {
                    select.group_by = select.group_by.or(Some(at + 2))
                }
                _ if is_after_from && self.follows_grouping(at) => select.insert_at = select.insert_at.or(Some(at)),
                _ => {}
            }

            let clause_end = if is_after_from { self.clause(at, &mut select)? } else { None };
            match clause_end {
                Some(end) => {
                    select.span = select.span.or(Some(token.span));
                    select.insert_at = select.insert_at.or(Some(at));
                    select.moved.push((at, end));
                    at = end;
                }
                None => at = self.next_sibling(at),
            }
        }
        Ok(select)
    }

    /// Detects TDengine's modifier in `SELECT TAGS a` and records it in `select`. If no select list item follows, as in
    /// `SELECT tags FROM t`, the word is an ordinary column name.
    fn select_tags(&self, at: usize, select: &mut SelectEdits) {
        const OPERATOR_WORDS: [&str; 8] = ["LIKE", "ILIKE", "SIMILAR", "IN", "BETWEEN", "AND", "OR", "COLLATE"];
        let at = if self.is_word(at, "DISTINCT") || self.is_word(at, "ALL") { at + 1 } else { at };
        let precedes_item = match self.token(at + 1).map(|token| &token.token) {
            Some(Token::Word(word)) if word.quote_style.is_none() => !matches!(
                word.keyword,
                Keyword::FROM | Keyword::AS | Keyword::UNION | Keyword::INTERSECT | Keyword::EXCEPT | Keyword::IS
            ),
            Some(Token::Word(_)) => true,
            Some(Token::Mul) => self.is_word(at + 2, "FROM"),
            _ => false,
        };
        let operator = at + 1 + usize::from(self.is_word(at + 1, "NOT"));
        let is_operand = OPERATOR_WORDS.iter().any(|word| self.is_word(operator, word));
        if self.is_word(at, "TAGS") && precedes_item && !is_operand && at + 1 < select.end {
            let span = self.tokens[at].span;
            select.span = Some(span);
            select.moved.push((at, at + 1));
            select.calls.push(markers::call(name::TAGS, Vec::new(), span));
        }
    }

    /// Returns whether the token at `at` starts a clause that comes after GROUP BY.
    fn follows_grouping(&self, at: usize) -> bool {
        match keyword(&self.tokens[at]) {
            Keyword::HAVING | Keyword::QUALIFY | Keyword::LIMIT | Keyword::OFFSET | Keyword::FETCH => true,
            Keyword::ORDER => self.is_word(at + 1, "BY"),
            Keyword::WINDOW => self.operand_ended(at) && !self.is_word(at + 1, "JOIN"),
            Keyword::FOR => ["UPDATE", "SHARE", "NO", "KEY"].iter().any(|word| self.is_word(at + 1, word)),
            _ => false,
        }
    }

    /// Returns whether the token before `at` completes an operand or a table name. If so, a word such as INTERVAL at
    /// `at` can start a clause, because no operand is expected there.
    fn operand_ended(&self, at: usize) -> bool {
        const EXPECT_OPERAND: &[&str] = &[
            "AND", "OR", "NOT", "WHERE", "BETWEEN", "LIKE", "ILIKE", "IN", "ON", "WHEN", "THEN", "ELSE", "CASE", "BY",
            "SELECT", "FROM", "JOIN", "HAVING", "USING", "AS", "DISTINCT", "MATCH", "NMATCH", "CONTAINS", "LIMIT",
            "OFFSET", "SIMILAR", "TO", "ALL", "ANY", "SOME", "IS", "LATERAL", "ONLY",
        ];
        match self.token(at - 1).map(|token| &token.token) {
            Some(Token::Word(word)) if word.quote_style.is_none() => {
                !EXPECT_OPERAND.iter().any(|expect| word.value.eq_ignore_ascii_case(expect))
            }
            Some(Token::Word(_) | Token::RParen | Token::RBracket | Token::Number(..) | Token::Placeholder(_)) => true,
            Some(Token::SingleQuotedString(_)) => true,
            _ => false,
        }
    }

    /// Parses the TDengine clause at token index `at`, and records its replacement in `select`. Returns the index just
    /// past the clause, or `None` if no clause starts there.
    fn clause(&self, at: usize, select: &mut SelectEdits) -> Result<Option<usize>> {
        let Some(word) = CLAUSE_WORDS.iter().find(|word| self.is_word(at, word)).copied() else { return Ok(None) };
        // Without a preceding clause, such a word is a table alias.
        let is_option = options::OPTION_WORDS.contains(&word);
        if !self.operand_ended(at) || is_option && (select.calls.is_empty() || !self.is_open_paren(at + 1)) {
            return Ok(None);
        }

        let span = self.tokens[at].span;
        if !matches!(word, "SLIMIT" | "SOFFSET") && select.words.contains(&word) {
            return self.unexpected(at);
        }
        select.words.push(word);

        match word {
            "PARTITION" if self.is_word(at + 1, "BY") => {
                let end = self.expression_end(at + 2, select.end);
                select.calls.push(markers::call(name::PARTITION, vec![self.argument(at + 2, end)?], span));
                Ok(Some(end))
            }
            "EVENT_WINDOW" if self.is_word(at + 1, "START") => self.event_window(at, select).map(Some),
            "SLIMIT" | "SOFFSET" => self.slimit(at, word == "SLIMIT", select).map(Some),
            "SLIDING" if self.is_open_paren(at + 1) => self.unexpected(at),
            "PARTITION" | "EVENT_WINDOW" | "TAGS" => Ok(None),
            _ if self.is_open_paren(at + 1) => {
                let close = self.closes[at + 1];
                if close >= self.tokens.len() {
                    return self.unexpected(self.tokens.len());
                }
                self.parenthesized(word, at, close, select).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Parses a clause whose arguments are in parentheses, from `at` to the closing parenthesis at `close`.
    fn parenthesized(&self, word: &str, at: usize, close: usize, select: &mut SelectEdits) -> Result<usize> {
        let span = self.tokens[at].span;
        let arguments = self.split_arguments(at + 2, close)?;
        let argument_list = || vec![self.argument(at + 2, close)];

        let (call, end) = match word {
            "INTERVAL" => {
                let (width, offset) = self.one_or_two(&arguments, close)?;
                let offset = match offset {
                    Some((from, to)) if to == from + 1 && self.is_word(from, "AUTO") => "auto".to_owned(),
                    Some(range) => self.duration(range)?,
                    None => String::new(),
                };

                // SLIDING becomes the third argument of INTERVAL's marker. An empty string stands for an omitted
                // argument.
                let mut end = close + 1;
                let mut sliding = String::new();
                if self.is_word(end, "SLIDING") && self.is_open_paren(end + 1) {
                    let sliding_close = self.closes[end + 1];
                    sliding = self.duration((end + 2, sliding_close))?;
                    end = sliding_close + 1;
                }

                let texts = [self.duration(width)?, offset, sliding];
                let literals = texts.into_iter().map(|text| string_tokens(text, span)).collect();
                (markers::call(name::INTERVAL, literals, span), end)
            }
            "FILL" => (self.fill(&arguments, close, span, select.words.contains(&"RANGE"))?, close + 1),
            "SESSION" => {
                let (column, tolerance) = self.one_or_two(&arguments, close)?;
                let Some(tolerance) = tolerance else { return self.unexpected(close) };
                let texts = vec![self.argument(column.0, column.1)?, string_tokens(self.duration(tolerance)?, span)];
                (markers::call(name::SESSION, texts, span), close + 1)
            }
            "EVERY" => {
                let texts = vec![string_tokens(self.duration((at + 2, close))?, span)];
                (markers::call(name::EVERY, texts, span), close + 1)
            }
            "STATE_WINDOW" => (markers::call(name::STATE_WINDOW, collect(argument_list())?, span), close + 1),
            "COUNT_WINDOW" => (markers::call(name::COUNT_WINDOW, collect(argument_list())?, span), close + 1),
            "RANGE" => (self.range(&arguments, span, select)?, close + 1),
            _ => (self.option(word, &arguments, span)?, close + 1),
        };

        select.calls.push(call);
        Ok(end)
    }

    fn fill(
        &self,
        arguments: &[(usize, usize)],
        close: usize,
        span: Span,
        has_range: bool,
    ) -> Result<Vec<TokenWithSpan>> {
        let Some(&(from, to)) = arguments.first() else { return self.unexpected(close) };
        let mode = match self.token(from).map(|token| &token.token) {
            Some(Token::Word(word)) if word.quote_style.is_none() && to == from + 1 => word.value.to_ascii_lowercase(),
            _ => return self.unexpected(from),
        };
        let Some(fill_mode) = FillMode::from_word(&mode) else { return self.unexpected(from) };

        let takes_values = matches!(fill_mode, FillMode::Value | FillMode::ValueForced);
        let may_take_values = has_range && matches!(fill_mode, FillMode::Prev | FillMode::Next | FillMode::Near);
        if !may_take_values && takes_values != (arguments.len() > 1) {
            return self.unexpected(if takes_values { close } else { arguments[1].0 });
        }

        let mut call_arguments = vec![string_tokens(mode, span)];
        for (from, to) in &arguments[1..] {
            call_arguments.push(self.argument(*from, *to)?);
        }
        Ok(markers::call(name::FILL, call_arguments, span))
    }

    fn event_window(&self, at: usize, select: &mut SelectEdits) -> Result<usize> {
        let span = self.tokens[at].span;
        if !self.is_word(at + 2, "WITH") {
            return self.unexpected(at + 2);
        }

        // The first condition extends to the END that does not close a CASE.
        let start = at + 3;
        let mut end = at + 3;
        let mut open_cases = 0_usize;
        while end < select.end && !(open_cases == 0 && self.is_word(end, "END")) {
            match keyword(&self.tokens[end]) {
                Keyword::CASE => open_cases += 1,
                Keyword::END => open_cases -= 1,
                _ => {}
            }
            end = self.next_sibling(end);
        }
        if !self.is_word(end, "END") || !self.is_word(end + 1, "WITH") {
            return self.unexpected(end);
        }

        let last = self.expression_end(end + 2, select.end);
        let conditions = vec![self.argument(start, end)?, self.argument(end + 2, last)?];
        select.calls.push(markers::call(name::EVENT_WINDOW, conditions, span));
        Ok(last)
    }

    /// Returns the token at `at`, which must be an unsigned integer.
    fn number(&self, at: usize) -> Result<TokenWithSpan> {
        match self.token(at) {
            Some(token) if matches!(&token.token, Token::Number(digits, _) if digits.parse::<u64>().is_ok()) => {
                Ok(token.clone())
            }
            _ => self.unexpected(at),
        }
    }

    /// Parses `SLIMIT n [SOFFSET m]`, `SLIMIT m, n` or `SOFFSET m`.
    fn slimit(&self, at: usize, limit: bool, select: &mut SelectEdits) -> Result<usize> {
        let first = self.number(at + 1)?;
        if limit && self.token(at + 2).is_some_and(|token| token.token == Token::Comma) {
            select.slimit = [Some(self.number(at + 3)?), Some(first)];
            return Ok(at + 4);
        }
        let slot = &mut select.slimit[usize::from(!limit)];
        if slot.is_some() {
            return self.unexpected(at);
        }
        *slot = Some(first);
        Ok(at + 2)
    }

    /// Returns the index just past the expressions that start at `at`, which extend to the next clause.
    fn expression_end(&self, at: usize, end: usize) -> usize {
        let mut at = at;
        while at < end {
            let group = keyword(&self.tokens[at]) == Keyword::GROUP && self.is_word(at + 1, "BY");
            if group || self.follows_grouping(at) || self.starts_clause(at) {
                break;
            }
            at = self.next_sibling(at);
        }
        at.min(end)
    }

    fn starts_clause(&self, at: usize) -> bool {
        let Some(word) = CLAUSE_WORDS.iter().find(|word| self.is_word(at, word)) else { return false };
        let next = match *word {
            "SLIMIT" | "SOFFSET" => true,
            "PARTITION" => self.is_word(at + 1, "BY"),
            "EVENT_WINDOW" => self.is_word(at + 1, "START"),
            "TAGS" => false,
            _ => self.is_open_paren(at + 1),
        };
        next && self.operand_ended(at)
    }

    /// Copies the tokens `from..to` of a clause's argument, rewriting the TDengine clauses in any subqueries among
    /// them.
    fn argument(&self, from: usize, to: usize) -> Result<Vec<TokenWithSpan>> {
        if from >= to {
            return self.unexpected(to);
        }
        let mut out = Vec::with_capacity(to - from);
        self.emit(from, to, &mut out)?;
        Ok(out)
    }

    /// Splits a range of tokens at its top-level commas.
    fn split_arguments(&self, from: usize, to: usize) -> Result<Vec<(usize, usize)>> {
        let mut ranges = Vec::new();
        let mut start = from;
        let mut at = from;
        while at < to {
            if self.tokens[at].token == Token::Comma {
                ranges.push((start, at));
                start = at + 1;
            }
            at = self.next_sibling(at);
        }
        ranges.push((start, to));
        match ranges.iter().find(|(from, to)| from == to) {
            Some((_, to)) => self.unexpected(*to),
            None => Ok(ranges),
        }
    }

    #[expect(clippy::type_complexity, reason = "two ranges, the second optional")]
    fn one_or_two(
        &self,
        arguments: &[(usize, usize)],
        close: usize,
    ) -> Result<((usize, usize), Option<(usize, usize)>)> {
        match arguments {
            [first] => Ok((*first, None)),
            [first, two] => Ok((*first, Some(*two))),
            [_, _, third, ..] => self.unexpected(third.0 - 1),
            [] => self.unexpected(close),
        }
    }

    /// Parses a duration in any of its three forms: `1s`, `1000` or `'1s'`.
    fn duration(&self, (from, to): (usize, usize)) -> Result<String> {
        let text = match self.tokens.get(from..to) {
            Some([only]) => match &only.token {
                Token::Number(text, _) | Token::SingleQuotedString(text) => text.clone(),
                _ => return self.unexpected(from),
            },
            Some([number, unit]) if number.span.end == unit.span.start => {
                format!("{}{}", number.token, unit.token)
            }
            Some([_, second, ..]) => return Err(syntax_error_near(self.text, Some(second))),
            _ => return self.unexpected(to),
        };
        match Duration::parse(&text) {
            Some(duration) => Ok(duration.to_string()),
            None => {
                let position = self.tokens[from].span.start.column as u32;
                Err(error!(SyntaxError, "invalid duration \"{text}\"")
                    .with_hint("write an integer followed by a unit, such as 10s, 5m, 1h, 1d, 1n (month) or 1y")
                    .at(position))
            }
        }
    }
}

fn string_tokens(text: String, span: Span) -> Vec<TokenWithSpan> {
    vec![TokenWithSpan { token: Token::SingleQuotedString(text), span }]
}

fn null_tokens(span: Span) -> Vec<TokenWithSpan> {
    vec![TokenWithSpan { token: Token::make_word("NULL", None), span }]
}

fn collect(arguments: Vec<Result<Vec<TokenWithSpan>>>) -> Result<Vec<Vec<TokenWithSpan>>> {
    arguments.into_iter().collect()
}
