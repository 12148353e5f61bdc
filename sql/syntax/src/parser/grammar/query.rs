//! Parses queries and EXPLAIN.

use model::{Result, error};
use sqlparser::ast::{self, Query, SetExpr};
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::statement::{CreateTable, CreateTableAs, ExplainFormat, Statement, TableName};

/// Parses a query or SELECT INTO. asyncpg's type introspection query is replaced with an equivalent.
pub(super) fn query(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let position = cursor.position();
    let mut query = cursor.query()?;
    let into = first_select(&mut query.body).and_then(|select| select.into.take());
    let query = check_read_only(query, position)?;
    if let Some(into) = into {
        let mut qualifier = crate::build::fold_name_parts(&into.name);
        let name = TableName { name: qualifier.pop().unwrap_or_default(), qualifier, position };
        let create =
            CreateTable { table: super::objects::qualify_temporary(name, into.temporary)?, ..CreateTable::default() };
        return Ok(Statement::CreateTableAs(Box::new(CreateTableAs {
            create,
            names: Vec::new(),
            query,
            no_data: false,
        })));
    }
    if let Some(text) = crate::parser::asyncpg::replacement_for(&query) {
        return crate::parser::parse_statement(text, &Default::default());
    }
    Ok(Statement::Query(query))
}

/// Parses a read-only query. SELECT INTO and WITH before a writing statement are rejected.
pub(super) fn select(cursor: &mut Cursor<'_>) -> Result<Box<Query>> {
    let position = cursor.position();
    check_read_only(cursor.query()?, position)
}

/// Returns the SELECT that can have an INTO clause.
fn first_select(mut body: &mut SetExpr) -> Option<&mut ast::Select> {
    loop {
        match body {
            SetExpr::SetOperation { left, .. } => body = left,
            SetExpr::Select(select) => return Some(select),
            _ => return None,
        }
    }
}

fn check_read_only(query: Box<Query>, position: u32) -> Result<Box<Query>> {
    let writes = |query: &Query| {
        matches!(*query.body, SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_))
    };
    let refused = match &*query.body {
        _ if writes(&query) => Some("WITH before a data-modifying statement"),
        _ if query.with.iter().flat_map(|with| &with.cte_tables).any(|cte| writes(&cte.query)) => {
            Some("a data-modifying statement inside a query")
        }
        SetExpr::Select(select) if select.into.is_some() => Some("SELECT INTO"),
        _ => None,
    };
    match refused {
        Some(what) => Err(error!(FeatureNotSupported, "{what} is not supported").at(position)),
        None => Ok(query),
    }
}

/// Parses `EXPLAIN [ANALYZE] [VERBOSE [TRUE|FALSE]] [RATIO f] statement` or `EXPLAIN (option, …) statement`.
pub(super) fn explain(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("EXPLAIN")?;
    let mut analyze = false;
    let mut verbose = false;
    let mut format = ExplainFormat::Text;
    let options =
        ["ANALYZE", "ANALYSE", "VERBOSE", "FORMAT", "COSTS", "BUFFERS", "TIMING", "SUMMARY", "SETTINGS", "WAL"];
    if cursor.is_token(&Token::LParen) && options.iter().any(|option| cursor.is(1, option)) {
        for (name, value, position) in cursor.parenthesized(explain_option)? {
            let on = || boolean(&value).ok_or_else(|| bad_option(&name, &value, position));
            match name.as_str() {
                "ANALYZE" | "ANALYSE" => analyze = on()?,
                "VERBOSE" => verbose = on()?,
                "FORMAT" => {
                    format = match value.to_ascii_lowercase().as_str() {
                        "json" => ExplainFormat::Json,
                        "text" => ExplainFormat::Text,
                        "xml" => ExplainFormat::Xml,
                        _ => return Err(bad_option(&name, &value, position)),
                    }
                }
                _ => {
                    on()?;
                }
            }
        }
    } else {
        analyze = cursor.eat("ANALYZE") || cursor.eat("ANALYSE");
        if cursor.eat("VERBOSE") {
            verbose = cursor.eat_any(&["TRUE", "FALSE"]) != Some("FALSE");
        }
        if cursor.eat("RATIO") {
            cursor.expr()?;
        }
    }
    let statement = Box::new(super::dispatch_statement(cursor)?);
    Ok(Statement::Explain { analyze, verbose, format, statement })
}

/// Parses one `NAME [value]` option of EXPLAIN. The value defaults to `on`.
fn explain_option(cursor: &mut Cursor<'_>) -> Result<(String, String, u32)> {
    let position = cursor.position();
    let name = cursor.identifier()?.to_ascii_uppercase();
    let value = match &cursor.peek(0).token {
        Token::Comma | Token::RParen => "on".to_owned(),
        Token::Number(digits, _) => {
            let digits = digits.clone();
            cursor.skip();
            digits
        }
        Token::SingleQuotedString(_) => cursor.string()?,
        _ => cursor.identifier()?,
    };
    Ok((name, value, position))
}

fn bad_option(name: &str, value: &str, position: u32) -> model::Error {
    error!(InvalidParameterValue, "unrecognized value for EXPLAIN option \"{}\": \"{value}\"", name.to_lowercase())
        .at(position)
}

/// Parses a boolean option value as PostgreSQL does.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "1" | "yes" => Some(true),
        "false" | "off" | "0" | "no" => Some(false),
        _ => None,
    }
}
