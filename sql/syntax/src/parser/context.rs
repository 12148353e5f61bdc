//! What a quoted word is where it stands, and whether a statement is too deep: passes over the tokens before the tail.
//!
//! `"x"` is an identifier, but a string inside VALUES (…), inside the TAGS (…) of INSERT and USING, and after FILE; with
//! `SET double_quotes = 'string'` it is a string wherever one may stand. `` `x` `` is always an identifier.

use std::collections::HashSet;

use model::{Result, error};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// Most levels of parentheses, brackets and CASE inside each other.
pub(crate) const NESTING_MAX: usize = 128;

/// Most operators that can lie inside each other: `1 + 1 + 1 …` nests as deep as it is long, because it leans left.
pub(crate) const DEPTH_MAX: usize = 900;

/// Most AND and OR between the operands of one list, which do not nest.
pub(crate) const CHAIN_MAX: usize = 20_000;

/// Most UNION, INTERSECT and EXCEPT of a statement. Those of one kind in a row do not nest, but for EXCEPT.
pub(crate) const SET_OPERATIONS_MAX: usize = 4096;

/// Most parentheses opened one after another where a table may stand: the stock grammar tries each of them in two ways.
pub(crate) const PARENTHESES_MAX: usize = 16;

/// Decides for each quoted word whether it is an identifier or a string.
///
/// # Errors
///
/// 42601 for an identifier without a letter.
pub(crate) fn resolve_quotes(tokens: &mut [TokenWithSpan], strings: bool) -> Result<()> {
    let mut at = 0;
    let mut using = tokens.first().is_some_and(|token| is_word(token, "INSERT"));
    while at < tokens.len() {
        using |= is_word(&tokens[at], "USING");
        let opens = tokens.get(at + 1).is_some_and(|next| next.token == Token::LParen);
        let values = is_word(&tokens[at], "VALUES") || (using && is_word(&tokens[at], "TAGS"));
        if values && opens {
            let end = rows_end(tokens, at + 1);
            strings_in(&mut tokens[at + 1..end]);
            at = end;
        } else {
            if is_word(&tokens[at], "FILE") && at + 1 < tokens.len() {
                to_string(&mut tokens[at + 1].token);
            }
            at += 1;
        }
    }
    if strings {
        strings_everywhere(tokens);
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

/// Makes strings of all double-quoted words but those that can only be names. An alias stays one as an item of ORDER BY or GROUP BY,
/// and all over a query of the catalogs.
fn strings_everywhere(tokens: &mut [TokenWithSpan]) {
    let of_catalogs = reads_catalogs(tokens);
    let mut aliases = HashSet::new();
    let (mut depth, mut listing) = (0_i32, None);
    let start = TokenWithSpan::new_eof();
    for at in 0..tokens.len() {
        let before = tokens[..at].last().unwrap_or(&start);
        depth += i32::from(before.token == Token::LParen) - i32::from(before.token == Token::RParen);
        listing = if is_word(before, "BY") {
            Some(depth)
        } else {
            listing.filter(|of| *of <= depth && !is_word(before, "SELECT"))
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
            || ((listed || of_catalogs) && aliases.contains(&word.value));
        if !name {
            to_string(&mut tokens[at].token);
        }
    }
}

/// Whether a statement reads PostgreSQL's catalogs, as drivers and tools do by themselves, whatever the dialect.
pub(crate) fn reads_catalogs(tokens: &[TokenWithSpan]) -> bool {
    tokens.windows(2).any(|pair| {
        let table = is_word(&pair[0], "FROM") || is_word(&pair[0], "JOIN");
        is_word(&pair[0], "pg_catalog")
            || (table && matches!(&pair[1].token, Token::Word(word) if word.value.starts_with("pg_")))
    })
}

/// `CURRENT_USER()` and `USER()` are PostgreSQL's words without the parentheses.
pub(crate) fn bare_users(tokens: &mut Vec<TokenWithSpan>) {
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

/// Replaces `OPERATOR(pg_catalog.=)` by the bare operator before ANY, SOME and ALL, where the stock grammar takes no other.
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

/// Past the rows `(…)(…),(…)` that start at `at`.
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

/// Makes strings of the double-quoted words, but not inside a subquery.
fn strings_in(tokens: &mut [TokenWithSpan]) {
    let mut depth = 0_usize;
    let mut query: Option<usize> = None;
    for token in tokens {
        match &token.token {
            Token::LParen => depth += 1,
            Token::RParen => {
                depth = depth.saturating_sub(1);
                query = query.filter(|inside| depth >= *inside);
            }
            Token::Word(word) if word.keyword == Keyword::SELECT => query = query.or(Some(depth)),
            _ if query.is_none() => to_string(&mut token.token),
            _ => {}
        }
    }
}

fn to_string(token: &mut Token) {
    if let Token::Word(word) = token
        && word.quote_style == Some('"')
    {
        *token = Token::SingleQuotedString(std::mem::take(&mut word.value));
    }
}

/// Whether `token` is this word, unquoted, in any case.
pub(crate) fn is_word(token: &TokenWithSpan, text: &str) -> bool {
    matches!(&token.token, Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case(text))
}

/// One level of parentheses that is open.
#[derive(Default)]
struct Level {
    /// AND and OR of its current item.
    chain: usize,
    /// Of the current operand of these: its operators, and the depth of the deepest thing inside it.
    operators: usize,
    inside: usize,
    /// The deepest operand before.
    before: usize,
}

impl Level {
    fn depth(&self) -> usize {
        self.before.max(self.operators + self.inside) + self.chain.checked_ilog2().map_or(0, |log| log as usize + 1)
    }
}

/// Refuses what would make a tree too deep to walk, in one pass. Gives the length of the longest row of AND and OR or of set
/// operations: the grammar makes a tree of it that is as deep, see [`super::chains`].
///
/// # Errors
///
/// 54001, at the token that goes too deep.
pub(crate) fn check_depth(tokens: &[TokenWithSpan]) -> Result<usize> {
    let refuse = |what: &str, limit: usize, token: &TokenWithSpan| {
        Err(error!(StatementTooComplex, "statement is nested too deeply: more than {limit} {what}")
            .with_hint("split the expression, or use IN (…) or a join with a VALUES list instead of long chains")
            .at(token.span.start.column as u32))
    };
    // Set operations nest over all items of their level, so they are counted for the whole statement.
    let (mut levels, mut run) = (vec![Level::default()], 0);
    let (mut set_operations, mut set_depth, mut kind) = (0, 0, None);
    let mut longest = 0;
    // Before a query the parentheses of INSERT and CREATE stand beside each other: rows, tags, one child after another.
    let mut beside = tokens.first().is_some_and(|first| ["INSERT", "CREATE"].iter().any(|word| is_word(first, word)));
    for (at, token) in tokens.iter().enumerate() {
        beside = beside && stands_beside(token, &mut levels);
        run = match token.token {
            Token::LParen if run > 0 || at > 0 && before_table(&tokens[at - 1]) => run + 1,
            _ => 0,
        };
        let subquery = tokens.get(at + 1).is_some_and(starts_query);
        if run > PARENTHESES_MAX && !subquery {
            return refuse("parentheses in a row", PARENTHESES_MAX, token);
        }
        let nesting = nesting(&token.token);
        if let Nesting::Closes = nesting
            && levels.len() > 1
        {
            let inner = levels.pop().map_or(0, |level| level.depth());
            if let Some(level) = levels.last_mut() {
                level.operators += 1;
                level.inside = level.inside.max(inner);
            }
        }
        let open = levels.len();
        let Some(level) = levels.last_mut() else { continue };
        match nesting {
            Nesting::Opens if open == NESTING_MAX => return refuse("levels of parentheses", NESTING_MAX, token),
            Nesting::Opens => levels.push(Level::default()),
            Nesting::Item => *level = Level::default(),
            Nesting::SetOperation if set_operations == SET_OPERATIONS_MAX => {
                return refuse("set operations", SET_OPERATIONS_MAX, token);
            }
            Nesting::SetOperation => {
                set_operations += 1;
                longest = longest.max(set_operations);
                let all = tokens.get(at + 1).is_some_and(|next| is_word(next, "ALL"));
                let before = kind.replace((token.token.clone(), all));
                if is_word(token, "EXCEPT") || before != kind {
                    set_depth += 1;
                }
                if set_depth > DEPTH_MAX {
                    return refuse("set operations inside each other", DEPTH_MAX, token);
                }
                *level = Level::default();
            }
            Nesting::Chain if level.chain == CHAIN_MAX => return refuse("AND and OR in a row", CHAIN_MAX, token),
            Nesting::Chain => {
                let before = level.before.max(level.operators + level.inside);
                *level = Level { chain: level.chain + 1, before, ..Level::default() };
                longest = longest.max(level.chain);
            }
            Nesting::Operator => level.operators += 1,
            Nesting::Closes | Nesting::No => {}
        }
        if levels.last().is_some_and(|level| level.depth() > DEPTH_MAX) {
            return refuse("operators inside each other", DEPTH_MAX, token);
        }
    }
    Ok(longest)
}

/// Forgets what has closed on the first level of INSERT and CREATE, as long as no query or expression has begun there.
fn stands_beside(token: &TokenWithSpan, levels: &mut [Level]) -> bool {
    let [level] = levels else { return true };
    *level = Level::default();
    !["AS", "SELECT", "WITH", "ON", "SET", "RETURNING"].iter().any(|word| is_word(token, word))
}

/// Whether a table may follow `token`.
fn before_table(token: &TokenWithSpan) -> bool {
    matches!(&token.token, Token::Word(word) if matches!(word.keyword, Keyword::FROM | Keyword::JOIN))
        || token.token == Token::Comma
}

fn starts_query(token: &TokenWithSpan) -> bool {
    let Token::Word(word) = &token.token else { return token.token == Token::LParen };
    matches!(word.keyword, Keyword::SELECT | Keyword::WITH | Keyword::VALUES | Keyword::TABLE)
}

enum Nesting {
    Opens,
    Closes,
    Item,
    Operator,
    /// AND and OR.
    Chain,
    SetOperation,
    No,
}

fn nesting(token: &Token) -> Nesting {
    match token {
        Token::LParen | Token::LBracket => Nesting::Opens,
        Token::RParen | Token::RBracket => Nesting::Closes,
        Token::Comma => Nesting::Item,
        Token::Word(word) => match word.keyword {
            Keyword::CASE => Nesting::Opens,
            Keyword::END => Nesting::Closes,
            Keyword::AND | Keyword::OR => Nesting::Chain,
            Keyword::NOT | Keyword::IS | Keyword::IN | Keyword::LIKE => Nesting::Operator,
            Keyword::COLLATE | Keyword::AT => Nesting::Operator,
            Keyword::UNION | Keyword::INTERSECT | Keyword::EXCEPT => Nesting::SetOperation,
            _ => Nesting::No,
        },
        Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_) | Token::SemiColon => Nesting::No,
        Token::Period | Token::HexStringLiteral(_) => Nesting::No,
        _ => Nesting::Operator,
    }
}
