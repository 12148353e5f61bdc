//! Passes over the tokens that run before TDengine's clauses are rewritten. They decide whether a quoted word is an
//! identifier or a string, and reject statements that are nested too deeply.
//!
//! `"x"` is normally an identifier. It is a string inside VALUES (…), inside the TAGS (…) of INSERT and USING, and
//! after FILE. With `SET double_quotes = 'string'`, it is a string wherever a string is allowed. `` `x` `` is always an
//! identifier.

use std::collections::HashSet;

use model::{Result, error};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// The maximum nesting depth of parentheses, brackets and CASE.
pub(crate) const NESTING_MAX: usize = 128;

/// The maximum nesting depth of operators. A chain such as `1 + 1 + 1 …` is left-deep, so its depth equals its length.
pub(crate) const DEPTH_MAX: usize = 900;

/// The maximum number of operators in one chain such as `a AND b OR c …`. It can be far higher than the nesting limit,
/// because such chains are rebuilt as balanced trees.
pub(crate) const CHAIN_MAX: usize = 20_000;

/// The maximum number of UNION, INTERSECT and EXCEPT operations in a statement.
///
/// Their nesting depth is limited separately. A chain of only UNIONs or only INTERSECTs adds just one level of depth.
pub(crate) const SET_OPERATIONS_MAX: usize = 4096;

/// The maximum number of consecutive opening parentheses before a table, as in `FROM (((t)))`. It limits backtracking,
/// because sqlparser tries to parse each parenthesis in two ways.
pub(crate) const PARENTHESES_MAX: usize = 16;

/// Decides for each quoted word whether it is an identifier or a string.
///
/// # Errors
///
/// 42601 for an empty identifier.
pub(crate) fn resolve_quotes(tokens: &mut [TokenWithSpan], strings: bool) -> Result<()> {
    let mut at = 0;
    let mut using = tokens.first().is_some_and(|token| is_word(token, "INSERT"));
    let mut is_merge = false;
    while at < tokens.len() {
        using |= is_word(&tokens[at], "USING");
        is_merge |= is_word(&tokens[at], "MATCHED") && at > 0 && is_word(&tokens[at - 1], "NOT");
        let opens = tokens.get(at + 1).is_some_and(|next| next.token == Token::LParen);
        let values = is_word(&tokens[at], "VALUES") || (using && is_word(&tokens[at], "TAGS"));
        if values && opens {
            let end = rows_end(tokens, at + 1);
            let sees_columns = !strings && (is_merge || tokens[..at].last().is_some_and(precedes_subquery));
            convert_quotes(&mut tokens[at + 1..end], sees_columns);
            at = end;
        } else {
            if is_word(&tokens[at], "FILE") && at + 1 < tokens.len() {
                convert_to_string(&mut tokens[at + 1].token);
            }
            at += 1;
        }
    }
    if strings {
        convert_all_quotes(tokens);
    }
    for token in tokens.iter_mut() {
        let position = token.span.start.column as u32;
        if let Token::Word(word) = &mut token.token {
            if word.quote_style.is_some() && word.value.is_empty() {
                return Err(error!(SyntaxError, "zero-length delimited identifier at or near \"\"\"\"").at(position));
            }
            if word.quote_style == Some('`') {
                word.quote_style = Some('"');
            }
        }
    }
    Ok(())
}

/// Implements `double_quotes = 'string'` by turning each `"word"` into a string literal, unless the syntax requires a
/// name.
///
/// A word that refers to an alias stays a name in ORDER BY and GROUP BY. In a query of the system catalogs, it stays a
/// name in every clause.
fn convert_all_quotes(tokens: &mut [TokenWithSpan]) {
    let is_catalog_query = reads_catalogs(tokens);
    let mut aliases = HashSet::new();
    let mut depth = 0_i32;
    let mut listing = None;
    let start = TokenWithSpan::new_eof();
    for at in 0..tokens.len() {
        let before = tokens[..at].last().unwrap_or(&start);
        depth += i32::from(before.token == Token::LParen) - i32::from(before.token == Token::RParen);
        listing = if is_word(before, "BY") {
            Some(depth)
        } else {
            listing.filter(|list_depth| *list_depth <= depth && !is_word(before, "SELECT"))
        };
        let Token::Word(word) = &tokens[at].token else { continue };
        if is_word(before, "AS") {
            aliases.insert(word.value.clone());
            continue;
        }
        let listed = listing == Some(depth) && (before.token == Token::Comma || is_word(before, "BY"));
        let name = matches!(before.token, Token::Period | Token::DoubleColon)
            || is_word(before, "COLLATE")
            || tokens.get(at + 1).is_some_and(|next| next.token == Token::Period)
            || ((listed || is_catalog_query) && aliases.contains(&word.value));
        if !name {
            convert_to_string(&mut tokens[at].token);
        }
    }
}

/// Returns whether a statement reads PostgreSQL's system catalogs. Drivers and tools send such queries automatically,
/// regardless of the dialect.
pub(crate) fn reads_catalogs(tokens: &[TokenWithSpan]) -> bool {
    tokens.windows(2).any(|pair| {
        let table = is_word(&pair[0], "FROM") || is_word(&pair[0], "JOIN");
        is_word(&pair[0], "pg_catalog")
            || (table && matches!(&pair[1].token, Token::Word(word) if word.value.starts_with("pg_")))
    })
}

/// Removes the parentheses from `CURRENT_USER()` and `USER()`, which PostgreSQL writes without them.
pub(crate) fn strip_user_parentheses(tokens: &mut Vec<TokenWithSpan>) {
    let is_call = |three: &[TokenWithSpan]| {
        matches!((&three[1].token, &three[2].token), (Token::LParen, Token::RParen))
            && (is_word(&three[0], "CURRENT_USER") || is_word(&three[0], "USER"))
    };
    let calls = tokens.windows(3).filter(|three| is_call(three));
    let parentheses: Vec<_> = calls.flat_map(|three| [three[1].span.start, three[2].span.start]).collect();
    if !parentheses.is_empty() {
        tokens.retain(|token| parentheses.binary_search(&token.span.start).is_err());
    }
}

/// Lets a select list start with a column named `top`, which sqlparser would read as `SELECT TOP n`.
pub(crate) fn unreserve_top(tokens: &mut [TokenWithSpan]) {
    for at in 1..tokens.len() {
        if let [TokenWithSpan { token: Token::Word(word), .. }, next] = &mut tokens[at - 1..=at]
            && word.keyword == Keyword::TOP
            && !matches!(next.token, Token::LParen | Token::Number(..))
        {
            word.keyword = Keyword::NoKeyword;
        }
    }
}

/// The name of the field that stands for the star in `(row).*`, which sqlparser cannot read.
pub const ALL_FIELDS: &str = "\u{1}*";

/// Replaces the star in `(row).*` with [`ALL_FIELDS`].
pub(crate) fn name_row_stars(tokens: &mut [TokenWithSpan]) {
    for at in 2..tokens.len() {
        if let [close, period, star] = &mut tokens[at - 2..=at]
            && matches!((&close.token, &period.token, &star.token), (Token::RParen, Token::Period, Token::Mul))
        {
            star.token = Token::make_word(ALL_FIELDS, Some('"'));
        }
    }
}

/// Returns 0A000 for the first construct of PostgreSQL in `tokens` that the parser lacks. It explains a syntax error.
pub(crate) fn find_missing_syntax(tokens: &[TokenWithSpan]) -> Option<model::Error> {
    let constructs: [(&[&str], &str); 7] = [
        (&["CYCLE"], "CYCLE in a recursive query"),
        (&["SEARCH", "DEPTH", "FIRST"], "SEARCH in a recursive query"),
        (&["SEARCH", "BREADTH", "FIRST"], "SEARCH in a recursive query"),
        (&["VARIADIC"], "VARIADIC"),
        (&["CHECK", "OPTION"], "WITH CHECK OPTION"),
        (&["WHERE", "CURRENT", "OF"], "WHERE CURRENT OF"),
        (&["IS", "NORMALIZED"], "IS NORMALIZED"),
    ];
    let is_recursive = tokens.iter().any(|token| is_word(token, "RECURSIVE"));
    (0..tokens.len()).find_map(|at| {
        let mut possible = constructs.iter().filter(|(words, _)| is_recursive || words[0] != "CYCLE");
        let (_, feature) = possible.find(|(words, _)| super::locking::starts_with(&tokens[at..], words))?;
        Some(error!(FeatureNotSupported, "{feature} is not supported").at(tokens[at].span.start.column as u32))
    })
}

/// Fails with 0A000 for valid SQL that would otherwise get a syntax error.
pub(crate) fn reject_unsupported(tokens: &[TokenWithSpan]) -> Result<()> {
    for [first, second, third] in tokens.array_windows() {
        let feature = match &first.token {
            Token::Word(word) if word.keyword == Keyword::BETWEEN && is_word(second, "SYMMETRIC") => {
                "BETWEEN SYMMETRIC"
            }
            Token::Word(word)
                if word.keyword == Keyword::WITH
                    && second.token == Token::LParen
                    && ["security_invoker", "security_barrier"].iter().any(|option| is_word(third, option)) =>
            {
                "this option of a view"
            }
            _ => continue,
        };
        return Err(error!(FeatureNotSupported, "{feature} is not supported").at(first.span.start.column as u32));
    }
    Ok(())
}

/// Replaces `OPERATOR(pg_catalog.=)` with the bare operator before ANY, SOME and ALL, where sqlparser accepts only bare
/// operators.
pub(crate) fn unwrap_quantified_operators(tokens: &mut Vec<TokenWithSpan>) {
    let mut wrappers = Vec::new();
    for at in (0..tokens.len()).filter(|at| is_word(&tokens[*at], "OPERATOR")) {
        let is = |n: usize, token: Token| tokens.get(at + n).is_some_and(|found| found.token == token);
        let operator = if is(3, Token::Period) && is_word(&tokens[at + 2], "pg_catalog") { 4 } else { 2 };
        if is(1, Token::LParen)
            && is(operator + 1, Token::RParen)
            && is(operator + 3, Token::LParen)
            && ["ANY", "SOME", "ALL"].iter().any(|word| is_word(&tokens[at + operator + 2], word))
        {
            wrappers.extend((0..operator).chain([operator + 1]).map(|n| tokens[at + n].span.start));
        }
    }
    if !wrappers.is_empty() {
        tokens.retain(|token| wrappers.binary_search(&token.span.start).is_err());
    }
}

/// Returns the index just past the rows `(…)(…),(…)` that start at `at`.
fn rows_end(tokens: &[TokenWithSpan], mut at: usize) -> usize {
    let mut depth = 0_usize;
    while let Some(token) = tokens.get(at) {
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            Token::Comma => {}
            _ if depth == 0 => break,
            _ => {}
        }
        at += 1;
    }
    at
}

/// Returns whether a VALUES after `token` is a subquery, or a part of one.
fn precedes_subquery(token: &TokenWithSpan) -> bool {
    token.token == Token::LParen || ["UNION", "INTERSECT", "EXCEPT", "ALL"].iter().any(|word| is_word(token, word))
}

/// Turns each `"word"` in the rows of VALUES into a string literal, unless it is in a subquery or the syntax requires a
/// name. If the rows can refer to columns, the string stays double-quoted, and the planner decides by the names
/// in scope.
fn convert_quotes(tokens: &mut [TokenWithSpan], sees_columns: bool) {
    let mut depth = 0_usize;
    let mut query: Option<usize> = None;
    for at in 0..tokens.len() {
        match &tokens[at].token {
            Token::LParen => depth += 1,
            Token::RParen => {
                depth = depth.saturating_sub(1);
                query = query.filter(|inside| depth >= *inside);
            }
            Token::Word(word) if word.keyword == Keyword::SELECT => query = query.or(Some(depth)),
            Token::Word(word) if word.quote_style == Some('"') && query.is_none() && !requires_name(tokens, at) => {
                // After the name of a type, as in `date "2026-01-01"`, it can only be a string.
                let follows_type = ["DATE", "TIME", "TIMESTAMP", "TIMESTAMPTZ", "INTERVAL"]
                    .iter()
                    .any(|name| is_word(&tokens[at - 1], name));
                let text = word.value.clone();
                tokens[at].token = if sees_columns && !follows_type {
                    Token::DoubleQuotedString(text)
                } else {
                    Token::SingleQuotedString(text)
                };
            }
            _ => {}
        }
    }
}

/// Returns whether the syntax allows only a name at `at`.
fn requires_name(tokens: &[TokenWithSpan], at: usize) -> bool {
    let starts_name = |before: &TokenWithSpan| {
        matches!(before.token, Token::Period | Token::DoubleColon)
            || is_word(before, "AS")
            || is_word(before, "COLLATE")
    };
    tokens[..at].last().is_some_and(starts_name)
        || tokens.get(at + 1).is_some_and(|next| matches!(next.token, Token::Period | Token::LParen))
}

fn convert_to_string(token: &mut Token) {
    if let Token::Word(word) = token
        && word.quote_style == Some('"')
    {
        *token = Token::SingleQuotedString(std::mem::take(&mut word.value));
    }
}

/// Returns whether `token` is the unquoted word `text`, ignoring case.
pub(crate) fn is_word(token: &TokenWithSpan, text: &str) -> bool {
    matches!(&token.token, Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text))
}

/// Counters that estimate the depth of the syntax tree for the tokens inside one pair of parentheses.
#[derive(Default)]
struct NestingLevel {
    /// The number of AND and OR operators seen so far in the current expression. A comma resets it.
    chain: usize,
    /// The number of operators seen since the last AND, OR or comma. Each adds a level to the estimated depth of the
    /// syntax tree.
    operators: usize,
    nested_depth: usize,
    /// The greatest syntax tree depth among the completed operands of the current AND/OR chain.
    earlier_depth: usize,
}

impl NestingLevel {
    fn depth(&self) -> usize {
        self.earlier_depth.max(self.operators + self.nested_depth)
            + self.chain.checked_ilog2().map_or(0, |log| log as usize + 1)
    }
}

/// Rejects a statement whose syntax tree would be too deep to traverse, in one pass over the tokens. Returns the length
/// of the longest chain of AND, OR or set operations, from which the caller decides whether to rebalance the tree
/// ([`super::chains`]).
///
/// Set operations span all list items of their level, so they are counted for the whole statement.
///
/// # Errors
///
/// 54001, positioned at the token that exceeds a limit.
pub(crate) fn check_depth(tokens: &[TokenWithSpan]) -> Result<usize> {
    let refuse = |what: &str, limit: usize, token: &TokenWithSpan| {
        Err(error!(StatementTooComplex, "statement is nested too deeply: more than {limit} {what}")
            .with_hint("split the expression, or use IN (…) or a join with a VALUES list instead of long chains")
            .at(token.span.start.column as u32))
    };

    let mut levels = vec![NestingLevel::default()];
    let mut parens = 0;
    let mut set_operations = 0;
    let mut set_depth = 0;
    let mut set_kind = None;
    let mut longest = 0;
    // Until a query starts, the parenthesized rows, tags and child tables of INSERT and CREATE do not nest.
    let mut is_flat = tokens.first().is_some_and(|first| ["INSERT", "CREATE"].iter().any(|word| is_word(first, word)));
    for (at, token) in tokens.iter().enumerate() {
        is_flat = is_flat && reset_top_level(token, &mut levels);

        // Count the opening parentheses that directly follow each other where a table may start.
        parens = match token.token {
            Token::LParen if parens > 0 || at > 0 && precedes_table(&tokens[at - 1]) => parens + 1,
            _ => 0,
        };
        let precedes_query = tokens.get(at + 1).is_some_and(starts_query);
        if parens > PARENTHESES_MAX && !precedes_query {
            return refuse("consecutive opening parentheses", PARENTHESES_MAX, token);
        }

        // A closed level is an operand of the level around it.
        let nesting = nesting_effect(&token.token);
        if let NestingEffect::Closes = nesting
            && levels.len() > 1
        {
            let inner = levels.pop().map_or(0, |level| level.depth());
            if let Some(level) = levels.last_mut() {
                level.operators += 1;
                level.nested_depth = level.nested_depth.max(inner);
            }
        }

        let depth = levels.len();
        let Some(level) = levels.last_mut() else { continue };
        match nesting {
            NestingEffect::Opens if depth == NESTING_MAX => return refuse("levels of parentheses", NESTING_MAX, token),
            NestingEffect::Opens => levels.push(NestingLevel::default()),
            NestingEffect::Item => *level = NestingLevel::default(),
            NestingEffect::SetOperation if set_operations == SET_OPERATIONS_MAX => {
                return refuse("set operations", SET_OPERATIONS_MAX, token);
            }
            NestingEffect::SetOperation => {
                set_operations += 1;
                longest = longest.max(set_operations);
                // A run of equal set operations can be rebalanced, so only a change of kind adds depth. EXCEPT always
                // does, because it is not associative.
                let is_all = tokens.get(at + 1).is_some_and(|next| is_word(next, "ALL"));
                let before = set_kind.replace((token.token.clone(), is_all));
                if is_word(token, "EXCEPT") || is_word(token, "MINUS") || before != set_kind {
                    set_depth += 1;
                }
                if set_depth > DEPTH_MAX {
                    return refuse("nested set operations", DEPTH_MAX, token);
                }
                *level = NestingLevel::default();
            }
            NestingEffect::Chain if level.chain == CHAIN_MAX => {
                return refuse("consecutive AND and OR operators", CHAIN_MAX, token);
            }
            NestingEffect::Chain => {
                let before = level.earlier_depth.max(level.operators + level.nested_depth);
                *level = NestingLevel { chain: level.chain + 1, earlier_depth: before, ..NestingLevel::default() };
                longest = longest.max(level.chain);
            }
            NestingEffect::Operator => level.operators += 1,
            NestingEffect::Closes | NestingEffect::Neutral => {}
        }

        if levels.last().is_some_and(|level| level.depth() > DEPTH_MAX) {
            return refuse("nested operators", DEPTH_MAX, token);
        }
    }
    Ok(longest)
}

/// Resets the depth counters if `token` is outside all parentheses. This keeps a long list of rows or tables in an
/// INSERT or CREATE from counting as deep nesting.
///
/// Returns whether the caller should keep resetting. That ends at a keyword that introduces a query or an expression.
fn reset_top_level(token: &TokenWithSpan, levels: &mut [NestingLevel]) -> bool {
    let [level] = levels else { return true };
    *level = NestingLevel::default();
    !["AS", "SELECT", "WITH", "ON", "SET", "RETURNING"].iter().any(|word| is_word(token, word))
}

/// Returns whether a table may follow `token`.
fn precedes_table(token: &TokenWithSpan) -> bool {
    matches!(&token.token, Token::Word(word) if matches!(word.keyword, Keyword::FROM | Keyword::JOIN))
        || token.token == Token::Comma
}

/// Returns whether a query can start with `token`.
pub(super) fn starts_query(token: &TokenWithSpan) -> bool {
    let Token::Word(word) = &token.token else { return token.token == Token::LParen };
    matches!(word.keyword, Keyword::SELECT | Keyword::WITH | Keyword::VALUES | Keyword::TABLE)
}

/// The effect of a token on the nesting depth.
enum NestingEffect {
    Opens,
    Closes,
    Item,
    Operator,
    /// The token is AND or OR. It lengthens a chain that can be rebalanced, so it adds little depth.
    Chain,
    SetOperation,
    Neutral,
}

fn nesting_effect(token: &Token) -> NestingEffect {
    match token {
        Token::LParen | Token::LBracket => NestingEffect::Opens,
        Token::RParen | Token::RBracket => NestingEffect::Closes,
        Token::Comma => NestingEffect::Item,
        Token::Word(word) => match word.keyword {
            Keyword::CASE => NestingEffect::Opens,
            Keyword::END => NestingEffect::Closes,
            Keyword::AND | Keyword::OR => NestingEffect::Chain,
            Keyword::NOT | Keyword::IS | Keyword::IN | Keyword::LIKE => NestingEffect::Operator,
            Keyword::COLLATE | Keyword::AT => NestingEffect::Operator,
            Keyword::UNION | Keyword::INTERSECT | Keyword::EXCEPT | Keyword::MINUS => NestingEffect::SetOperation,
            _ => NestingEffect::Neutral,
        },
        Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_) | Token::SemiColon => {
            NestingEffect::Neutral
        }
        Token::Period | Token::HexStringLiteral(_) => NestingEffect::Neutral,
        _ => NestingEffect::Operator,
    }
}
