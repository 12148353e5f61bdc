//! Parses DO. The SQL in its body is cut out as text, and parsed like any other statement.

use model::quote::quote_literal;
use model::{Error, Result, error, fail};
use sqlparser::ast::{DataType, Expr};
use sqlparser::tokenizer::Token;

use crate::expansion::ExpansionBudget;
use crate::parser::cursor::Cursor;
use crate::parser::dialect::MarigraphDialect;
use crate::parser::{lexer, parse_expression, parse_statement};
use crate::statement::block::{Block, Raise, Step, find_condition};
use crate::statement::{ParsedStatement, Statement};

const NESTING_MAX: usize = 32;
/// The rest of PL/pgSQL, and the statements that need a client or a transaction of their own.
const REFUSED_WORDS: &str = "ABORT ASSERT CASE CLOSE COMMIT CONTINUE COPY DO EXECUTE EXIT EXPLAIN FETCH FOREACH GET \
    LOOP MOVE OPEN PREPARE RELEASE RETURN ROLLBACK SAVEPOINT START WHILE";

/// Parses `DO [LANGUAGE name] 'body' [LANGUAGE name]`.
pub(super) fn statement(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("DO")?;
    language(cursor)?;
    let body = cursor.string()?;
    language(cursor)?;
    // The padding makes positions in the body count from the start of the statement.
    let text = " ".repeat(cursor.text.find(&body).map_or(0, |start| cursor.text[..start].chars().count())) + &body;
    let tokens = lexer::lex(&text, cursor.options)?;
    let dialect = MarigraphDialect::new(tokens.len());
    let mut parser = BlockParser {
        cursor: Cursor::new(&text, &dialect, tokens, false, cursor.options, Default::default()),
        depth: 0,
        budget: ExpansionBudget::for_statement(),
    };
    let block = parser.block()?;
    parser.cursor.eat_token(&Token::SemiColon);
    parser.cursor.expect_end().map(|()| Statement::Do(Box::new(block)))
}

fn language(cursor: &mut Cursor<'_>) -> Result<()> {
    if cursor.eat("LANGUAGE") && !cursor.option_value()?.eq_ignore_ascii_case("plpgsql") {
        return Err(cursor.unsupported("a language other than plpgsql"));
    }
    Ok(())
}

struct BlockParser<'a> {
    cursor: Cursor<'a>,
    depth: usize,
    budget: ExpansionBudget,
}

impl BlockParser<'_> {
    fn refuse(&self, what: &str) -> Error {
        self.cursor
            .unsupported(&format!("{what} in a DO block"))
            .with_hint("A block can have SQL statements, IF, RAISE, PERFORM, FOR over a query, and EXCEPTION.")
    }

    fn block(&mut self) -> Result<Block> {
        let mut variables = Vec::new();
        let mut handlers = Vec::new();
        while self.cursor.eat("DECLARE") {
            while !self.cursor.is_any(&["BEGIN", "DECLARE"]) {
                variables.push(self.variable()?);
            }
        }
        self.cursor.expect("BEGIN")?;
        let steps = self.steps()?;
        if self.cursor.eat("EXCEPTION") {
            while handlers.is_empty() || self.cursor.is(0, "WHEN") {
                self.cursor.expect("WHEN")?;
                let mut conditions = vec![self.condition()?];
                while self.cursor.eat("OR") {
                    conditions.push(self.condition()?);
                }
                self.cursor.expect("THEN")?;
                handlers.push((conditions, self.steps()?));
            }
        }
        self.cursor.expect("END").map(|()| Block { variables, steps, handlers })
    }

    fn variable(&mut self) -> Result<(String, Option<DataType>)> {
        let name = self.cursor.identifier()?;
        let start = self.cursor.position();
        self.skip_until(|next| {
            next.is_any(&["DEFAULT", "CURSOR", "NOT"])
                || matches!(next.peek(0).token, Token::Assignment | Token::Eq | Token::Mod)
        });
        let text = self.cursor.slice(start, self.cursor.position());
        if !self.cursor.eat_token(&Token::SemiColon) {
            return Err(self.refuse("a declaration with more than the name of a type"));
        }
        match parse_expression(&format!("CAST(NULL AS {text})")).map_err(|error| error.at(start))? {
            Expr::Cast { data_type, .. } if !text.eq_ignore_ascii_case("record") => Ok((name, Some(data_type))),
            _ => Ok((name, None)),
        }
    }

    fn condition(&mut self) -> Result<String> {
        if self.cursor.eat("SQLSTATE") {
            let code = Some(self.cursor.string()?)
                .filter(|code| code.len() == 5)
                .ok_or_else(|| error!(SyntaxError, "invalid SQLSTATE code"))?;
            return Ok(code.strip_suffix("000").unwrap_or(&code).to_owned());
        }
        let name = self.cursor.identifier()?;
        find_condition(&name)
            .map(str::to_owned)
            .ok_or_else(|| error!(UndefinedObject, "unrecognized exception condition \"{name}\""))
    }

    fn steps(&mut self) -> Result<Vec<Step>> {
        self.depth += 1;
        if self.depth > NESTING_MAX {
            fail!(StatementTooComplex, "a DO block can be nested at most {NESTING_MAX} levels deep");
        }
        let mut steps = Vec::new();
        while !self.cursor.is_any(&["END", "ELSE", "ELSIF", "ELSEIF", "EXCEPTION", "WHEN"]) {
            if !self.cursor.eat("NULL") {
                steps.push(self.step()?);
            }
            self.cursor.expect_token(&Token::SemiColon)?;
        }
        self.depth -= 1;
        Ok(steps)
    }

    fn step(&mut self) -> Result<Step> {
        match self.cursor.word_ahead().unwrap_or_default().as_str() {
            "BEGIN" | "DECLARE" => self.block().map(Step::Block),
            _ if self.cursor.eat("IF") => self.branches(),
            _ if self.cursor.eat("FOR") => self.query_loop(),
            _ if self.cursor.eat("RAISE") => self.raise(),
            _ if self.cursor.eat("PERFORM") => self.sql("SELECT ", |_| false).map(Step::Perform),
            word if REFUSED_WORDS.split(' ').any(|refused| refused == word) => Err(self.refuse(word)),
            _ if matches!(self.cursor.peek(1).token, Token::Assignment | Token::Eq) => Err(self.refuse("assignment")),
            _ => self.sql("", |_| false).map(Step::Sql),
        }
    }

    fn branches(&mut self) -> Result<Step> {
        let mut branches = Vec::new();
        while branches.is_empty() || self.cursor.eat_any(&["ELSIF", "ELSEIF"]).is_some() {
            let condition = self.sql("SELECT ", |next| next.is(0, "THEN"))?;
            self.cursor.expect("THEN")?;
            branches.push((condition, self.steps()?));
        }
        let otherwise = if self.cursor.eat("ELSE") { self.steps()? } else { Vec::new() };
        self.cursor.expect("END")?;
        self.cursor.expect("IF").map(|()| Step::If(branches, otherwise))
    }

    fn query_loop(&mut self) -> Result<Step> {
        let names = self.cursor.list(Cursor::identifier)?;
        self.cursor.expect("IN")?;
        if !self.cursor.is_any(&["SELECT", "WITH", "VALUES", "TABLE", "INSERT", "UPDATE", "DELETE"])
            && !self.cursor.is_token(&Token::LParen)
        {
            return Err(self.refuse("FOR over anything but a query"));
        }
        let query = self.sql("", |next| next.is(0, "LOOP"))?;
        self.cursor.expect("LOOP")?;
        let steps = self.steps()?;
        self.cursor.expect("END")?;
        self.cursor.expect("LOOP").map(|()| Step::For(names, query, steps))
    }

    fn raise(&mut self) -> Result<Step> {
        if self.cursor.is_token(&Token::SemiColon) {
            return Ok(Step::RaiseAgain);
        }

        let severity =
            self.cursor.eat_any(&["EXCEPTION", "WARNING", "NOTICE", "INFO", "LOG", "DEBUG"]).unwrap_or("EXCEPTION");

        // A format with its values, or a condition, which is short for `USING ERRCODE = condition`.
        let mut format = String::new();
        let mut options = Vec::new();
        let mut values = Vec::new();
        let ends_value = |next: &Cursor<'_>| next.is(0, "USING") || next.is_token(&Token::Comma);
        if self.cursor.is_string() {
            format = self.cursor.string()?;
            while self.cursor.eat_token(&Token::Comma) {
                values.push(self.sql("SELECT ", ends_value)?);
            }
        } else if !self.cursor.is(0, "USING") {
            let condition =
                if self.cursor.eat("SQLSTATE") { self.cursor.string()? } else { self.cursor.identifier()? };
            options.push("ERRCODE");
            values.push(self.parse(format!("SELECT {}", quote_literal(&condition)), 0)?);
        }

        // `%%` is a literal percent sign. A NUL stands in for it while the format is split at its placeholders.
        let pieces: Vec<_> = format.replace("%%", "\0").split('%').map(|piece| piece.replace('\0', "%")).collect();
        if pieces.len() - 1 + options.len() != values.len() {
            fail!(SyntaxError, "RAISE needs one value for each % in its message");
        }

        let mut has_option = self.cursor.eat("USING");
        while has_option {
            let option = self.cursor.eat_any(&["MESSAGE", "DETAIL", "HINT", "ERRCODE"]);
            options.push(option.ok_or_else(|| self.refuse("this option of RAISE"))?);
            if !self.cursor.eat_token(&Token::Assignment) {
                self.cursor.expect_token(&Token::Eq)?;
            }
            values.push(self.sql("SELECT ", ends_value)?);
            has_option = self.cursor.eat_token(&Token::Comma);
        }

        Ok(Step::Raise(Raise { severity, pieces, options, values }))
    }

    /// Parses `prefix` and the text up to a semicolon, or up to where `is_end` holds.
    fn sql(&mut self, prefix: &str, is_end: fn(&Cursor<'_>) -> bool) -> Result<ParsedStatement> {
        let start = self.cursor.position();
        let may_assign = !prefix.is_empty() || !self.cursor.is(0, "CREATE");
        self.skip_until(|next| is_end(next) || may_assign && next.is(1, "INTO") && !next.is_any(&["INSERT", "MERGE"]));
        if self.cursor.is(1, "INTO") {
            return Err(self.refuse("INTO a variable"));
        } else if self.cursor.position() == start {
            return Err(self.cursor.unexpected());
        }
        self.parse(
            format!("{prefix}{}", self.cursor.slice(start, self.cursor.position())),
            (start - 1).saturating_sub(prefix.len() as u32),
        )
    }

    fn parse(&mut self, text: String, offset: u32) -> Result<ParsedStatement> {
        // The limit on tokens does not cover the fixed size of each syntax tree.
        const TREE_BYTES: usize = 2048;
        self.budget.charge(TREE_BYTES, "the statements of the DO block")?;
        match parse_statement(&text, &self.cursor.options) {
            Ok(statement) => Ok(ParsedStatement { statement, text, offset }),
            Err(error) => {
                let position = offset + error.fields().position.unwrap_or(1);
                Err(error.at(position))
            }
        }
    }

    /// Moves to the next semicolon, or to the first place outside parentheses where `is_end` holds.
    fn skip_until(&mut self, is_end: impl Fn(&Cursor<'_>) -> bool) {
        let mut depth = 0;
        loop {
            match self.cursor.peek(0).token {
                Token::EOF | Token::SemiColon => return,
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth -= 1,
                _ => {}
            }
            if depth == 0 && is_end(&self.cursor) {
                return;
            }
            self.cursor.skip();
        }
    }
}
