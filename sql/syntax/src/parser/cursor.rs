//! A cursor over the tokens of a statement. The grammar uses it to look ahead, consume names and literals, and report
//! syntax errors in PostgreSQL's wording.
//!
//! It wraps sqlparser's `Parser`, so that expressions and queries can be parsed by sqlparser from the same position.

use model::{Error, Result, error};
use sqlparser::ast::{Expr, Query, SelectItem, TableWithJoins};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::chains::rebalance;
use super::dialect::MarigraphDialect;
use super::labels::Labels;
use crate::scalar::excerpt;
use crate::statement::{ColumnName, ParserOptions, TableName};
use crate::visit::VisitMut;

/// The recursion limit for sqlparser. [`super::preprocess`] has already limited the nesting of the tokens.
const RECURSION_MAX: usize = 5_000;

/// The parser's current position in the tokens of a statement.
pub(crate) struct Cursor<'a> {
    parser: Parser<'a>,
    pub text: &'a str,
    /// The command name if the statement locks rows or combines WITH and a write.
    pub compound_command: Option<&'static str>,
    /// Whether the statement has long chains of AND and OR that must be rebalanced.
    has_long_chains: bool,
    pub options: ParserOptions,
    labels: Labels,
    /// The positions of double-quoted tokens, if the session treats them as strings. Such a token is still accepted as
    /// a name where the grammar allows only a name.
    double_quotes: Vec<u64>,
    /// The character position of the token that [`Self::token_text`] last returned, and the SQL text from there on. The
    /// next call resumes there instead of counting from the start.
    unread: (u64, &'a str),
}

impl<'a> Cursor<'a> {
    /// Creates a cursor at the first of `tokens`, which were lexed from `text`.
    pub(super) fn new(
        text: &'a str,
        dialect: &'a MarigraphDialect,
        tokens: Vec<TokenWithSpan>,
        chains: bool,
        options: ParserOptions,
        labels: Labels,
    ) -> Self {
        let compound_command = super::locking::find_compound_command(&tokens);
        let parser = Parser::new(dialect).with_recursion_limit(RECURSION_MAX).with_tokens_with_locations(tokens);
        let searched = if options.double_quotes_are_strings { text } else { "" };
        let double_quotes =
            (1..).zip(searched.chars()).filter_map(|(at, letter)| (letter == '"').then_some(at)).collect();
        Self {
            parser,
            text,
            compound_command,
            has_long_chains: chains,
            options,
            labels,
            double_quotes,
            unread: (1, text),
        }
    }

    // ---- Looking ahead ----

    /// Returns the token `n` places ahead without consuming it.
    pub(crate) fn peek(&self, n: usize) -> &TokenWithSpan {
        self.parser.peek_nth_token_ref(n)
    }

    /// Returns the remaining tokens without consuming them.
    pub(crate) fn upcoming_tokens(&self) -> impl Iterator<Item = &TokenWithSpan> {
        (self.parser.index()..).map(|at| self.parser.token_at(at)).take_while(|next| next.token != Token::EOF)
    }

    /// Returns the character position of the next token.
    pub(crate) fn position(&self) -> u32 {
        position(self.text, self.peek(0))
    }

    /// Returns whether the token `n` places ahead is the unquoted `word`, ignoring case.
    pub(crate) fn is(&self, n: usize, word: &str) -> bool {
        super::preprocess::is_word(self.peek(n), word)
    }

    /// Returns whether the next token is one of the unquoted `words`, ignoring case.
    pub(crate) fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(0, word))
    }

    /// Returns whether the next token equals `token`.
    pub(crate) fn is_token(&self, token: &Token) -> bool {
        self.peek(0).token == *token
    }

    /// Returns whether the token `n` places ahead can be a name.
    pub(crate) fn is_name(&self, n: usize) -> bool {
        let TokenWithSpan { token, span } = self.peek(n);
        matches!(token, Token::Word(_)) || self.double_quotes.binary_search(&span.start.column).is_ok()
    }

    /// Returns whether all tokens have been consumed.
    pub(crate) fn at_end(&self) -> bool {
        self.peek(0).token == Token::EOF
    }

    /// Returns the next token in upper case if it is an unquoted word.
    pub(crate) fn word_ahead(&self) -> Option<String> {
        match &self.peek(0).token {
            Token::Word(word) if word.quote_style.is_none() => Some(word.value.to_ascii_uppercase()),
            _ => None,
        }
    }

    // ---- Consuming tokens ----

    /// Consumes the next token.
    pub(crate) fn skip(&mut self) {
        self.parser.advance_token();
    }

    /// Consumes the next token if it is `word`, and returns whether it was.
    pub(crate) fn eat(&mut self, word: &str) -> bool {
        let there = self.is(0, word);
        if there {
            self.skip();
        }
        there
    }

    /// Consumes the sequence `words` if all of it comes next, and returns whether it did.
    pub(crate) fn eat_all(&mut self, words: &[&str]) -> bool {
        let there = words.iter().enumerate().all(|(n, word)| self.is(n, word));
        if there {
            words.iter().for_each(|_| self.skip());
        }
        there
    }

    /// Consumes the next token if it is one of `words`, and returns that word.
    pub(crate) fn eat_any<'w>(&mut self, words: &[&'w str]) -> Option<&'w str> {
        let word = words.iter().find(|word| self.is(0, word)).copied()?;
        self.skip();
        Some(word)
    }

    /// Parses the value of an option as text. It may be a number, a string or a word.
    pub(crate) fn option_value(&mut self) -> Result<String> {
        match &self.peek(0).token {
            Token::Number(digits, _) => {
                let digits = digits.clone();
                self.skip();
                Ok(digits)
            }
            _ if self.is_string() => self.string(),
            _ => self.identifier(),
        }
    }

    /// Consumes the next token if it equals `token`, and returns whether it did.
    pub(crate) fn eat_token(&mut self, token: &Token) -> bool {
        self.parser.consume_token(token)
    }

    /// Consumes `word`, or fails with a syntax error.
    pub(crate) fn expect(&mut self, word: &str) -> Result<()> {
        if self.eat(word) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Consumes `token`, or fails with a syntax error.
    pub(crate) fn expect_token(&mut self, token: &Token) -> Result<()> {
        if self.eat_token(token) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Fails with a syntax error unless all tokens have been consumed.
    pub(crate) fn expect_end(&self) -> Result<()> {
        if self.at_end() { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Consumes an optional IF EXISTS, and returns whether it was present.
    pub(crate) fn if_exists(&mut self) -> bool {
        self.eat_all(&["IF", "EXISTS"])
    }

    /// Consumes an optional IF NOT EXISTS, and returns whether it was present.
    pub(crate) fn if_not_exists(&mut self) -> bool {
        self.eat_all(&["IF", "NOT", "EXISTS"])
    }

    /// Parses an identifier, folding it to lower case unless it is quoted.
    pub(crate) fn identifier(&mut self) -> Result<String> {
        let name = match &self.peek(0).token {
            Token::Word(word) if word.quote_style.is_some() => word.value.clone(),
            Token::Word(word) => fold_case(&word.value),
            Token::SingleQuotedString(name) if self.is_name(0) && !name.is_empty() => name.clone(),
            _ => return Err(self.unexpected()),
        };
        self.skip();
        Ok(name)
    }

    /// Fails if the next token is a reserved word, which can be a name only if it is quoted.
    fn reject_reserved(&self) -> Result<()> {
        const WORDS: [&str; 8] = ["FROM", "WHERE", "SELECT", "GROUP", "ORDER", "HAVING", "LIMIT", "UNION"];
        if WORDS.iter().any(|word| self.is(0, word)) { Err(self.unexpected()) } else { Ok(()) }
    }

    /// Parses a column name and records its position.
    pub(crate) fn column(&mut self) -> Result<ColumnName> {
        self.reject_reserved()?;
        let position = self.position();
        Ok(ColumnName { name: self.identifier()?, position })
    }

    /// Parses a table name of the form `t`, `a.t` or `a.b.t`.
    pub(crate) fn table(&mut self) -> Result<TableName> {
        const PARTS_MAX: usize = 3;
        self.reject_reserved()?;
        let position = self.position();
        let mut parts = vec![self.identifier()?];
        while self.eat_token(&Token::Period) {
            if parts.len() == PARTS_MAX {
                return Err(error!(
                    SyntaxError,
                    "improper qualified name (too many dotted names): {}",
                    parts.join(".")
                )
                .at(position));
            }
            parts.push(self.identifier()?);
        }
        let name = parts.pop().unwrap_or_default();
        Ok(TableName { qualifier: parts, name, position })
    }

    /// Parses a string literal.
    pub(crate) fn string(&mut self) -> Result<String> {
        let text = match &self.peek(0).token {
            Token::SingleQuotedString(text) => text.clone(),
            // Where only a string is allowed, a double-quoted word is a string, as in TDengine.
            Token::Word(word) if word.quote_style.is_some() => word.value.clone(),
            _ => return Err(self.unexpected()),
        };
        self.skip();
        Ok(text)
    }

    /// Returns whether the next token can be read as a string.
    pub(crate) fn is_string(&self) -> bool {
        match &self.peek(0).token {
            Token::SingleQuotedString(_) => true,
            Token::Word(word) => word.quote_style.is_some(),
            _ => false,
        }
    }

    /// Parses an integer with an optional sign.
    pub(crate) fn integer(&mut self) -> Result<i64> {
        let minus = self.is_token(&Token::Minus);
        let sign = usize::from(minus || self.is_token(&Token::Plus));
        let Token::Number(digits, _) = &self.peek(sign).token else { return Err(self.unexpected_at(sign)) };
        let text = if minus { format!("-{digits}") } else { digits.clone() };
        let Ok(number) = text.parse() else {
            return Err(if digits.bytes().all(|byte| byte.is_ascii_digit()) {
                error!(NumericValueOutOfRange, "value \"{text}\" is out of range for type bigint").at(self.position())
            } else {
                self.unexpected_at(sign)
            });
        };
        (0..=sign).for_each(|_| self.skip());
        Ok(number)
    }

    /// Parses a comma-separated list of one or more items.
    pub(crate) fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat_token(&Token::Comma) {
            crate::budget::spend(1);
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Parses a comma-separated list of one or more items in parentheses.
    pub(crate) fn parenthesized<T>(&mut self, item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect_token(&Token::LParen)?;
        let items = self.list(item)?;
        self.expect_token(&Token::RParen)?;
        Ok(items)
    }

    /// Parses an expression with sqlparser.
    pub(crate) fn expr(&mut self) -> Result<Expr> {
        let result = self.parser.parse_expr();
        self.convert_error(result).map(|expr| self.rebalance(expr))
    }

    /// Parses one item of a select list.
    pub(crate) fn select_item(&mut self) -> Result<SelectItem> {
        let result = self.parser.parse_select_item();
        self.convert_error(result).map(|item| self.rebalance(item))
    }

    /// Parses one item of a FROM list, including its joins.
    pub(crate) fn table_with_joins(&mut self) -> Result<TableWithJoins> {
        let result = self.parser.parse_table_and_joins();
        self.convert_error(result).map(|table| self.rebalance(table))
    }

    /// Parses a query with sqlparser.
    pub(crate) fn query(&mut self) -> Result<Box<Query>> {
        if !self.is_any(&["SELECT", "WITH", "VALUES", "TABLE"]) && !self.is_token(&Token::LParen) {
            return Err(self.unexpected());
        }
        let result = self.parser.parse_query();
        let mut query = self.rebalance(self.convert_error(result)?);
        self.labels.apply(&mut query);
        Ok(query)
    }

    fn rebalance<T: VisitMut>(&self, mut tree: T) -> T {
        if self.has_long_chains {
            rebalance(&mut tree);
        }
        tree
    }

    /// Returns the text from the next token to the end of the statement.
    pub(crate) fn rest(&self) -> &'a str {
        &self.text[byte_offset(self.text, u64::from(self.position()))..]
    }

    /// Returns the original text of the token `n` places ahead. Unlike [`Self::slice`], it does not count characters
    /// from the start of the statement each time.
    pub(crate) fn token_text(&mut self, n: usize) -> &'a str {
        let span = self.peek(n).span;
        let (position, rest) = if self.unread.0 <= span.start.column { self.unread } else { (1, self.text) };
        let length = |text: &str, letters: u64| text.chars().take(letters as usize).map(char::len_utf8).sum::<usize>();
        let rest = &rest[length(rest, span.start.column - position)..];
        self.unread = (span.start.column, rest);
        &rest[..length(rest, span.end.column - span.start.column)]
    }

    /// Returns the text between two character positions.
    pub(crate) fn slice(&self, from: u32, to: u32) -> &'a str {
        self.text[byte_offset(self.text, u64::from(from))..byte_offset(self.text, u64::from(to))].trim_end()
    }

    /// Returns the SQL from character position `from` up to the next token, normalized for storage in the catalog, as
    /// for a view definition.
    pub(crate) fn stored_text(&self, from: u32) -> Result<String> {
        super::stored_text::to_stored_text(self.slice(from, self.position()), self.options, &self.labels.applied, from)
    }

    // ---- Errors ----

    /// Returns a syntax error at the next token.
    pub(crate) fn unexpected(&self) -> Error {
        self.unexpected_at(0)
    }

    /// Returns a syntax error at the token `n` places ahead.
    pub(crate) fn unexpected_at(&self, n: usize) -> Error {
        syntax_error_near(self.text, Some(self.peek(n)))
    }

    /// Returns the error (0A000) for recognized syntax that is not supported.
    pub(crate) fn unsupported(&self, what: &str) -> Error {
        error!(FeatureNotSupported, "{what} is not supported").at(self.position())
    }

    fn convert_error<T>(&self, result: Result<T, ParserError>) -> Result<T> {
        let message = match result {
            Ok(value) => return Ok(value),
            Err(ParserError::RecursionLimitExceeded) => {
                return Err(error!(StatementTooComplex, "statement is nested too deeply")
                    .with_hint("split the statement, or use IN (…) or a join instead of long chains"));
            }
            Err(ParserError::ParserError(message) | ParserError::TokenizerError(message)) => message,
        };
        let (what, column) = match message.rsplit_once(" at Line: 1, Column: ") {
            Some((what, column)) => (what, column.trim().parse::<u64>().ok()),
            None => (message.as_str(), None),
        };
        if let Some((_, operator)) = what.split_once("as comparison operator, found: ") {
            return Err(error!(FeatureNotSupported, "ANY and ALL are not supported with the operator {operator}"));
        }
        let error = match column {
            Some(column) => syntax_error_between(self.text, column, self.token_end(column)),
            None if what.ends_with("found: EOF") => syntax_error_near(self.text, None),
            None => syntax_error_near(self.text, Some(self.peek(0))),
        };
        match what.strip_prefix("Expected: ").and_then(|rest| rest.split_once(", found: ")) {
            Some((expected, _)) => Err(error.with_detail(format!("Expected {expected}."))),
            None => Err(error),
        }
    }

    /// Returns the character position just after the token that starts at character position `column`.
    fn token_end(&self, column: u64) -> u64 {
        let mut at = 0;
        loop {
            let token = self.parser.token_at(at);
            if token.token == Token::EOF {
                return column + 1;
            }
            if token.span.start.column == column {
                return token.span.end.column;
            }
            at += 1;
        }
    }
}

/// Folds an unquoted identifier to lower case. As in PostgreSQL, only ASCII letters are changed.
pub(crate) fn fold_case(name: &str) -> String {
    name.to_ascii_lowercase()
}

fn position(text: &str, token: &TokenWithSpan) -> u32 {
    match token.span.start.column {
        0 => text.chars().count() as u32 + 1,
        column => column as u32,
    }
}

/// Returns the error `syntax error at or near "x"` for a token, or `syntax error at end of input` if there is none.
pub(crate) fn syntax_error_near(text: &str, token: Option<&TokenWithSpan>) -> Error {
    match token {
        Some(TokenWithSpan { token, span }) if *token != Token::EOF && span.start.column > 0 => {
            syntax_error_between(text, span.start.column, span.end.column)
        }
        _ => error!(SyntaxError, "syntax error at end of input").at(text.chars().count() as u32 + 1),
    }
}

fn syntax_error_between(text: &str, from: u64, to: u64) -> Error {
    let found = &text[byte_offset(text, from)..byte_offset(text, to)];
    if found.is_empty() {
        return syntax_error_near(text, None);
    }
    let error = error!(SyntaxError, "syntax error at or near \"{}\"", excerpt(found)).at(from as u32);
    let words_before = text[..byte_offset(text, from)].split_whitespace().rev().take(2);
    if words_before.chain([found]).any(|word| word.eq_ignore_ascii_case("sample")) {
        return error
            .with_hint("In place of SAMPLE BY 1h, select _wstart and write INTERVAL(1h), or group by time_bucket().");
    }
    error
}

/// Returns the byte offset of the character at a 1-based position.
fn byte_offset(text: &str, position: u64) -> usize {
    if text.is_ascii() {
        return text.len().min((position as usize).saturating_sub(1));
    }
    text.char_indices().nth((position as usize).saturating_sub(1)).map_or(text.len(), |(at, _)| at)
}
