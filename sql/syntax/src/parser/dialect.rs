//! The SQL dialect given to sqlparser. It is PostgreSQL's dialect with duration literals, TDengine's operators, and
//! fewer implicit aliases.

use std::any::TypeId;
use std::cell::Cell;

use sqlparser::ast::{BinaryOperator, Expr, UnaryOperator};
use sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::markers::{Duration, Unit, duration_expr};
use super::preprocess::{is_word, starts_query};

/// The words that start one of TDengine's clauses. They cannot be table aliases without AS.
const CLAUSE_WORDS: &[&str] = &[
    "INTERVAL",
    "SESSION",
    "STATE_WINDOW",
    "EVENT_WINDOW",
    "COUNT_WINDOW",
    "PARTITION",
    "SLIMIT",
    "SOFFSET",
    "SLIDING",
    "FILL",
    "RANGE",
    "EVERY",
];

/// Limits backtracking: a statement may try to parse an expression this many times per token, and is then rejected.
/// Without a limit, sqlparser's attempts double with every level of nesting.
const ATTEMPTS_PER_TOKEN_MAX: usize = 32;

/// PostgreSQL's dialect with TDengine's additions. A new one is created for each statement, because it holds that
/// statement's backtracking budget.
#[derive(Debug)]
pub(crate) struct MarigraphDialect {
    attempts_left: Cell<usize>,
}

impl MarigraphDialect {
    /// Creates the dialect for a statement with this many tokens.
    pub(crate) fn new(tokens: usize) -> Self {
        Self { attempts_left: Cell::new((tokens + 64) * ATTEMPTS_PER_TOKEN_MAX) }
    }
}

const POSTGRES: PostgreSqlDialect = PostgreSqlDialect {};

impl Dialect for MarigraphDialect {
    /// Identifies the dialect as PostgreSQL, so that sqlparser's PostgreSQL-specific rules stay enabled.
    fn dialect(&self) -> TypeId {
        POSTGRES.dialect()
    }

    fn identifier_quote_style(&self, _identifier: &str) -> Option<char> {
        Some('"')
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        POSTGRES.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        POSTGRES.is_identifier_part(ch)
    }

    fn is_custom_operator_part(&self, ch: char) -> bool {
        ch != '`' && POSTGRES.is_custom_operator_part(ch)
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        POSTGRES.is_reserved_for_identifier(keyword)
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        POSTGRES.prec_value(precedence)
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        crate::budget::spend(1);
        match self.attempts_left.get().checked_sub(1) {
            Some(left) => self.attempts_left.set(left),
            None => return Some(Err(ParserError::RecursionLimitExceeded)),
        }
        if let Some(refused) = reject_reserved_word(parser) {
            return Some(refused);
        }
        if let Some(op) = sign_ahead(parser) {
            parser.advance_token();
            let operand = parser.parse_subexpr(POSTGRES.prec_value(Precedence::AtTz));
            return Some(operand.map(|operand| Expr::UnaryOp { op, expr: Box::new(operand) }));
        }
        if is_system_call_ahead(parser) {
            (0..2).for_each(|_| parser.advance_token());
            return Some(parser.parse_prefix());
        }
        if is_values_subquery_ahead(parser) || is_compound_subquery_ahead(parser) {
            return Some(parser.parse_query().map(Expr::Subquery));
        }
        if is_trim_with_keyword_ahead(parser) {
            return Some(parse_trim(parser));
        }
        if let Some(literal) = parse_interval_with_precision(parser).or_else(|| parse_typed_literal(parser)) {
            return Some(Ok(literal));
        }
        let duration = duration_ahead(parser)?;
        let span = parser.next_token().span.union(&parser.next_token().span);
        Some(Ok(duration_expr(duration, span)))
    }

    fn parse_infix(&self, parser: &mut Parser, expr: &Expr, precedence: u8) -> Option<Result<Expr, ParserError>> {
        if let Some(negated) = distinct_ahead(parser) {
            (0..if negated { 4 } else { 3 }).for_each(|_| parser.advance_token());
            let left = Box::new(expr.clone());
            return Some(parser.parse_subexpr(precedence).map(|right| match negated {
                true => Expr::IsNotDistinctFrom(left, Box::new(right)),
                false => Expr::IsDistinctFrom(left, Box::new(right)),
            }));
        }
        if is_null_ahead(parser) {
            parser.advance_token();
            return Some(Ok(Expr::IsNull(Box::new(expr.clone()))));
        }
        if let Some(negated) = subquery_list_ahead(parser) {
            (0..if negated { 3 } else { 2 }).for_each(|_| parser.advance_token());
            let list = parser.parse_comma_separated(Parser::parse_expr);
            let list = list.and_then(|list| parser.expect_token(&Token::RParen).map(|_| list));
            return Some(list.map(|list| Expr::InList { expr: Box::new(expr.clone()), list, negated }));
        }
        // sqlparser accepts COLLATE only after a simple operand, and not after a cast.
        if parser.parse_keyword(Keyword::COLLATE) {
            return Some(
                parser
                    .parse_object_name(false)
                    .map(|collation| Expr::Collate { expr: Box::new(expr.clone()), collation }),
            );
        }
        let op = operator_ahead(parser)?;
        parser.advance_token();
        let right = parser.parse_subexpr(precedence);
        Some(right.map(|right| Expr::BinaryOp { left: Box::new(expr.clone()), op, right: Box::new(right) }))
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        if operator_ahead(parser).is_some() {
            return Some(Ok(POSTGRES.prec_value(Precedence::Like)));
        }
        if is_null_ahead(parser) {
            return Some(Ok(POSTGRES.prec_value(Precedence::Is)));
        }
        match &parser.peek_token_ref().token {
            // Without an operand, MATCH is an alias.
            Token::Word(word) if word.keyword == Keyword::MATCH => Some(Ok(0)),
            _ => POSTGRES.get_next_precedence(parser),
        }
    }

    fn is_table_factor_alias(&self, explicit: bool, keyword: &Keyword, parser: &mut Parser) -> bool {
        if !explicit
            && let Token::Word(word) = &parser.get_current_token().token
            && word.quote_style.is_none()
            && CLAUSE_WORDS.iter().any(|clause| word.value.eq_ignore_ascii_case(clause))
        {
            // These are common names, and their clauses always have parentheses.
            return matches!(keyword, Keyword::SESSION | Keyword::RANGE)
                && parser.peek_token_ref().token != Token::LParen;
        }
        is_foreign_keyword_alias(*keyword, parser) || POSTGRES.is_table_factor_alias(explicit, keyword, parser)
    }

    fn is_column_alias(&self, keyword: &Keyword, parser: &mut Parser) -> bool {
        is_foreign_keyword_alias(*keyword, parser)
            || (!matches!(keyword, Keyword::FOR | Keyword::ON) && POSTGRES.is_column_alias(keyword, parser))
    }

    fn supports_limit_comma(&self) -> bool {
        true
    }

    /// Disables `f(label: value)`. To look for the label, sqlparser parses every argument twice, which is exponential
    /// for nested calls.
    fn supports_named_fn_args_with_expr_name(&self) -> bool {
        false
    }

    fn supports_named_fn_args_with_assignment_operator(&self) -> bool {
        true
    }

    fn supports_filter_during_aggregation(&self) -> bool {
        POSTGRES.supports_filter_during_aggregation()
    }

    fn supports_group_by_expr(&self) -> bool {
        POSTGRES.supports_group_by_expr()
    }

    fn allow_extract_custom(&self) -> bool {
        POSTGRES.allow_extract_custom()
    }

    fn allow_extract_single_quotes(&self) -> bool {
        POSTGRES.allow_extract_single_quotes()
    }

    fn supports_factorial_operator(&self) -> bool {
        POSTGRES.supports_factorial_operator()
    }

    fn supports_bitwise_shift_operators(&self) -> bool {
        POSTGRES.supports_bitwise_shift_operators()
    }

    fn supports_empty_projections(&self) -> bool {
        POSTGRES.supports_empty_projections()
    }

    fn supports_array_typedef_with_brackets(&self) -> bool {
        POSTGRES.supports_array_typedef_with_brackets()
    }

    fn supports_geometric_types(&self) -> bool {
        POSTGRES.supports_geometric_types()
    }

    fn supports_notnull_operator(&self) -> bool {
        POSTGRES.supports_notnull_operator()
    }

    fn supports_interval_options(&self) -> bool {
        POSTGRES.supports_interval_options()
    }

    fn supports_comma_separated_trim(&self) -> bool {
        POSTGRES.supports_comma_separated_trim()
    }

    fn supports_select_wildcard_with_alias(&self) -> bool {
        POSTGRES.supports_select_wildcard_with_alias()
    }
}

/// Returns whether the word that has just been read is an alias, although sqlparser reserves it for the syntax of
/// another database. PostgreSQL allows these words as aliases without AS.
fn is_foreign_keyword_alias(keyword: Keyword, parser: &Parser) -> bool {
    use Keyword::{
        ANTI, CLUSTER, CONNECT, DISTRIBUTE, EXCLUDE, EXPLAIN, FORMAT, GLOBAL, MATCH_RECOGNIZE, MINUS, OPEN, OUTPUT,
        PIVOT, PREWHERE, SAMPLE, SEMI, SETTINGS, SORT, START, TOP, UNPIVOT, VIEW,
    };
    let next = parser.peek_token_ref();
    match keyword {
        EXCLUDE | EXPLAIN | FORMAT | GLOBAL | MATCH_RECOGNIZE | OPEN | OUTPUT | PREWHERE | SETTINGS | TOP | VIEW => {
            true
        }
        CLUSTER | CONNECT | DISTRIBUTE | SORT => !is_word(next, "BY"),
        ANTI | SEMI => !is_word(next, "JOIN"),
        PIVOT | UNPIVOT => next.token != Token::LParen,
        START => !is_word(next, "WITH"),
        SAMPLE => !is_word(next, "SYSTEM") && !is_word(next, "BERNOULLI"),
        MINUS => !starts_query(next) && !is_word(next, "ALL") && !is_word(next, "DISTINCT"),
        _ => false,
    }
}

/// Returns an error if a word reserved by PostgreSQL appears where an operand should start. sqlparser would treat it as
/// a column, and would read `SELECT interval FROM t` as an interval named `FROM`.
fn reject_reserved_word(parser: &Parser) -> Option<Result<Expr, ParserError>> {
    let token = parser.peek_token_ref();
    let Token::Word(word) = &token.token else { return None };
    let reserved = matches!(
        word.keyword,
        Keyword::FROM
            | Keyword::WHERE
            | Keyword::INTO
            | Keyword::GROUP
            | Keyword::HAVING
            | Keyword::ORDER
            | Keyword::LIMIT
            | Keyword::OFFSET
            | Keyword::FETCH
            | Keyword::UNION
            | Keyword::INTERSECT
            | Keyword::EXCEPT
            | Keyword::AND
            | Keyword::OR
            | Keyword::ON
            | Keyword::AS
            | Keyword::WHEN
            | Keyword::THEN
            | Keyword::ELSE
            | Keyword::END
            | Keyword::USING
            | Keyword::CREATE
            | Keyword::FOR
            | Keyword::WINDOW
    );
    (reserved && word.quote_style.is_none()).then(|| parser.expected_ref("an expression", token))
}

/// Returns the unary sign at the current position, if any. As in PostgreSQL, it binds more tightly than `^`.
fn sign_ahead(parser: &Parser) -> Option<UnaryOperator> {
    match &parser.peek_token_ref().token {
        Token::Minus => Some(UnaryOperator::Minus),
        Token::Plus => Some(UnaryOperator::Plus),
        _ => None,
    }
}

/// Returns whether a call such as `pg_catalog.substring(` comes next. The arguments of these functions have special
/// syntax, which sqlparser accepts only after the unqualified name.
fn is_system_call_ahead(parser: &Parser) -> bool {
    let [schema, dot, function, open] = parser.peek_tokens_ref::<4>();
    let (Token::Word(schema), Token::Word(function)) = (&schema.token, &function.token) else { return false };
    let special = matches!(
        function.keyword,
        Keyword::SUBSTRING | Keyword::TRIM | Keyword::POSITION | Keyword::OVERLAY | Keyword::EXTRACT
    );
    special && schema.value == "pg_catalog" && dot.token == Token::Period && open.token == Token::LParen
}

/// Parses `INTERVAL(3) '…'`, whose precision sqlparser would drop.
fn parse_interval_with_precision(parser: &mut Parser) -> Option<Expr> {
    if !is_word(parser.peek_token_ref(), "INTERVAL") {
        return None;
    }
    let tokens = parser.peek_tokens_ref::<5>().map(|token| &token.token);
    let [_, Token::LParen, Token::Number(digits, _), Token::RParen, Token::SingleQuotedString(text)] = tokens else {
        return None;
    };
    let data_type = sqlparser::ast::DataType::Interval { fields: None, precision: Some(digits.parse().ok()?) };
    let interval = crate::build::cast(crate::build::text(text), data_type);
    (0..5).for_each(|_| parser.advance_token());
    Some(interval)
}

/// Parses `inet '…'` and `tstzrange '…'`. sqlparser accepts only its own types before a string.
fn parse_typed_literal(parser: &mut Parser) -> Option<Expr> {
    let [name, next] = parser.peek_tokens_ref();
    let Token::SingleQuotedString(text) = &next.token else { return None };
    let type_name =
        ["bpchar", "inet", "tstzrange", "tsrange", "daterange"].into_iter().find(|known| is_word(name, known))?;
    let data_type = sqlparser::ast::DataType::Custom(vec![sqlparser::ast::Ident::new(type_name)].into(), Vec::new());
    let value = crate::build::cast(crate::build::text(text), data_type);
    (0..2).for_each(|_| parser.advance_token());
    Some(value)
}

/// Returns whether a call of TRIM comes next whose arguments start with a keyword.
fn is_trim_with_keyword_ahead(parser: &Parser) -> bool {
    is_word(parser.peek_token_ref(), "TRIM")
        && parser.peek_nth_token_ref(1).token == Token::LParen
        && ["BOTH", "LEADING", "TRAILING", "FROM"].iter().any(|word| is_word(parser.peek_nth_token_ref(2), word))
}

/// Parses `TRIM([side] [characters] FROM text)` and `TRIM([side] [FROM] text [, characters])`. sqlparser requires the
/// characters before FROM, and drops the side if a comma follows.
fn parse_trim(parser: &mut Parser) -> Result<Expr, ParserError> {
    (0..2).for_each(|_| parser.advance_token());
    let trim_where = if is_word(parser.peek_token_ref(), "FROM") { None } else { Some(parser.parse_trim_where()?) };
    let text_is_first = parser.parse_keyword(Keyword::FROM);
    let first = Box::new(parser.parse_expr()?);
    let (expr, trim_what) = if !text_is_first && parser.parse_keyword(Keyword::FROM) {
        (Box::new(parser.parse_expr()?), Some(first))
    } else if parser.consume_token(&Token::Comma) {
        (first, Some(Box::new(parser.parse_expr()?)))
    } else {
        (first, None)
    };
    parser.expect_token(&Token::RParen)?;
    Ok(Expr::Trim { expr, trim_where, trim_what, trim_characters: None })
}

/// Looks ahead for `IS [NOT] DISTINCT FROM`. Returns whether it has NOT, or `None` if it does not come next. It needs
/// special handling because sqlparser would take everything after it, even an AND, as the right operand.
fn distinct_ahead(parser: &Parser) -> Option<bool> {
    let words = parser.peek_tokens_ref::<4>().map(|token| match &token.token {
        Token::Word(word) if word.quote_style.is_none() => word.keyword,
        _ => Keyword::NoKeyword,
    });
    match words {
        [Keyword::IS, Keyword::DISTINCT, Keyword::FROM, _] => Some(false),
        [Keyword::IS, Keyword::NOT, Keyword::DISTINCT, Keyword::FROM] => Some(true),
        _ => None,
    }
}

/// Looks ahead for `[NOT] IN ((SELECT …), x)`. Returns whether it has NOT, or `None` if it does not come next. It needs
/// special handling because sqlparser would take the subquery to be the whole list.
fn subquery_list_ahead(parser: &Parser) -> Option<bool> {
    let negated = is_word(parser.peek_token_ref(), "NOT");
    let start = usize::from(negated);
    if !is_word(parser.peek_nth_token_ref(start), "IN") || parser.peek_nth_token_ref(start + 1).token != Token::LParen {
        return None;
    }
    // Anything that does not continue the query makes the subquery part of an expression.
    let behind = peek_behind_subquery(parser, start + 2)?;
    (behind.token != Token::RParen && !continues_query(&behind)).then_some(negated)
}

/// Returns whether a query such as `(SELECT …) UNION (SELECT …)` follows an opening parenthesis. sqlparser would end
/// the expression after its first part.
fn is_compound_subquery_ahead(parser: &Parser) -> bool {
    // In other calls, ORDER BY belongs to an aggregate.
    let is_quantified = || ["ANY", "SOME", "ALL"].iter().any(|word| is_word(parser.get_previous_token(), word));
    parser.get_current_token().token == Token::LParen
        && peek_behind_subquery(parser, 0)
            .is_some_and(|behind| continues_query(&behind) && (!is_word(&behind, "ORDER") || is_quantified()))
}

/// Returns the token after the subquery in parentheses that starts `start` tokens ahead, if one does.
fn peek_behind_subquery(parser: &Parser, start: usize) -> Option<TokenWithSpan> {
    // Peeking by reference would rescan from the current position on every call.
    let token = |at| parser.peek_nth_token_no_skip(at);
    let mut depth = (start..).take_while(|at| token(*at).token == Token::LParen).count();
    let mut end = start + depth;
    if depth == 0 || !starts_query(&token(end)) {
        return None;
    }
    while depth > 0 {
        match token(end).token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::EOF => return None,
            _ => {}
        }
        end += 1;
    }
    Some(token(end))
}

fn continues_query(token: &TokenWithSpan) -> bool {
    ["UNION", "INTERSECT", "EXCEPT", "ORDER", "LIMIT", "OFFSET", "FETCH"].iter().any(|word| is_word(token, word))
}

/// Returns whether ISNULL comes next. PostgreSQL reserves the word, so it cannot be an alias without AS.
fn is_null_ahead(parser: &Parser) -> bool {
    matches!(&parser.peek_token_ref().token,
        Token::Word(word) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("isnull"))
}

/// Returns the duration literal at the current position: a number directly followed by its unit, which is how the lexer
/// splits `10s`.
fn duration_ahead(parser: &Parser) -> Option<Duration> {
    let [number, unit] = parser.peek_tokens_ref::<2>();
    let (Token::Number(digits, _), Token::Word(word)) = (&number.token, &unit.token) else { return None };
    if word.quote_style.is_some() || number.span.end != unit.span.start {
        return None;
    }
    Some(Duration { count: digits.parse().ok()?, unit: Unit::from_letter(&word.value)? })
}

/// Returns the TDengine operator at the current position. MATCH, NMATCH and CONTAINS are not reserved, so they are
/// aliases unless an operand follows.
fn operator_ahead(parser: &Parser) -> Option<BinaryOperator> {
    let [word, operand] = parser.peek_tokens_ref::<2>();
    let Token::Word(word) = &word.token else { return None };
    let op = match () {
        () if word.quote_style.is_some() => return None,
        () if word.value.eq_ignore_ascii_case("MATCH") => BinaryOperator::PGRegexMatch,
        () if word.value.eq_ignore_ascii_case("NMATCH") => BinaryOperator::PGRegexNotMatch,
        () if word.value.eq_ignore_ascii_case("CONTAINS") => BinaryOperator::Question,
        () => return None,
    };
    let operand = match &operand.token {
        Token::SingleQuotedString(_) | Token::Placeholder(_) | Token::LParen => true,
        Token::Word(next) => next.quote_style.is_some() || next.keyword == Keyword::NoKeyword,
        _ => false,
    };
    operand.then_some(op)
}

/// Returns whether a VALUES list follows an opening parenthesis, as in `x = ANY (VALUES (1), (2))`.
fn is_values_subquery_ahead(parser: &Parser) -> bool {
    is_word(parser.peek_token_ref(), "VALUES")
        && parser.peek_nth_token_ref(1).token == Token::LParen
        && parser.get_current_token().token == Token::LParen
}
