//! The general parser for INSERT, which handles expressions, parameters and SELECT. An INSERT of plain literals takes
//! the fast path in [`crate::insert`] instead.

use model::{Result, error};
use sqlparser::ast::{Expr, Ident, Value};
use sqlparser::tokenizer::Token;

use super::modify::{set_clause, where_clause};
use super::query;
use crate::parser::cursor::Cursor;
use crate::parser::scan::radix_prefix;
use crate::statement::{
    ColumnName, ConflictTarget, Insert, InsertRow, InsertSource, InsertTarget, OnConflict, TableName, Using,
};

/// Parses `INSERT INTO target … [target …] [ON CONFLICT …] [RETURNING …]`.
pub(crate) fn insert(cursor: &mut Cursor<'_>) -> Result<Insert> {
    cursor.expect("INSERT")?;
    cursor.expect("INTO")?;
    let mut targets = vec![target(cursor)?];
    while matches!(targets[targets.len() - 1].source, InsertSource::Values(_) | InsertSource::File(_))
        && cursor.is_name(0)
        && !cursor.is_any(&["ON", "RETURNING"])
    {
        targets.push(target(cursor)?);
    }
    let on_conflict = on_conflict(cursor)?;
    if targets.len() > 1 && cursor.is(0, "RETURNING") {
        return Err(cursor
            .unsupported("RETURNING in an INSERT into several tables")
            .with_hint("Insert into the super table, and list tbname as a column."));
    }
    let returning = super::modify::returning(cursor)?;
    Ok(Insert { targets, returning, on_conflict })
}

fn target(cursor: &mut Cursor<'_>) -> Result<InsertTarget> {
    let position = cursor.position();
    let name_parameter = match cursor.peek(0).token.clone() {
        Token::Placeholder(name) => Some(Expr::value(Value::Placeholder(name))),
        Token::Question => Some(Expr::value(Value::Placeholder("?".to_owned()))),
        _ => None,
    };
    let table = if name_parameter.is_some() {
        cursor.skip();
        TableName { qualifier: Vec::new(), name: String::new(), position }
    } else {
        cursor.table()?
    };
    let alias = if cursor.eat("AS") { Some(cursor.identifier()?) } else { None };
    let columns_before = columns(cursor)?;
    if name_parameter.is_some() && !cursor.is(0, "USING") {
        let error = error!(FeatureNotSupported, "a parameter can be the table name of INSERT only with USING");
        return Err(error.with_hint("Or use INSERT INTO super_table (tbname, …) VALUES ($1, …)").at(position));
    }
    let using = if cursor.is(0, "USING") { Some(Using { name_parameter, ..using(cursor)? }) } else { None };
    let columns = if columns_before.is_some() { columns_before } else { columns(cursor)? };
    let overriding = super::objects::overriding(cursor);
    let source = if cursor.eat("VALUES") {
        InsertSource::Values(rows(cursor)?)
    } else if cursor.eat("FILE") {
        InsertSource::File(cursor.string()?)
    } else if cursor.eat_all(&["DEFAULT", "VALUES"]) {
        InsertSource::Default
    } else {
        InsertSource::Query(query::select(cursor)?)
    };
    Ok(InsertTarget { table, alias, using, columns, overriding, source })
}

/// Parses an optional column list. A parenthesis that opens a query is not a column list.
fn columns(cursor: &mut Cursor<'_>) -> Result<Option<Vec<ColumnName>>> {
    let query = ["SELECT", "WITH", "VALUES", "TABLE"].iter().any(|word| cursor.is(1, word));
    if !cursor.is_token(&Token::LParen) || query || cursor.peek(1).token == Token::LParen {
        return Ok(None);
    }
    Ok(Some(cursor.parenthesized(Cursor::column)?))
}

/// Parses `USING st [(tags)] TAGS (values) [TTL days] [COMMENT text]`.
pub(super) fn using(cursor: &mut Cursor<'_>) -> Result<Using> {
    cursor.expect("USING")?;
    let stable = cursor.table()?;
    let tags = if cursor.is_token(&Token::LParen) { Some(cursor.parenthesized(Cursor::column)?) } else { None };
    cursor.expect("TAGS")?;
    let InsertRow { values, positions, position: opens } = row(cursor)?;
    let mut ttl_days = 0;
    let mut comment = String::new();
    while let Some(word) = cursor.eat_any(&["TTL", "COMMENT"]) {
        if word == "TTL" {
            ttl_days = super::table::ttl(cursor)?;
        } else {
            comment = cursor.string()?;
        }
    }
    Ok(Using {
        stable,
        tags,
        values,
        positions,
        values_position: opens,
        ttl_days,
        comment,
        hidden_tags: Vec::new(),
        name_parameter: None,
    })
}

/// Parses one or more rows, as in `(…)(…), (…)`. A trailing comma is allowed.
fn rows(cursor: &mut Cursor<'_>) -> Result<Vec<InsertRow>> {
    let mut rows = vec![row(cursor)?];
    loop {
        cursor.eat_token(&Token::Comma);
        if !cursor.is_token(&Token::LParen) {
            return Ok(rows);
        }
        rows.push(row(cursor)?);
    }
}

fn row(cursor: &mut Cursor<'_>) -> Result<InsertRow> {
    let position = cursor.position();
    cursor.expect_token(&Token::LParen)?;
    let mut row = InsertRow { position, values: Vec::new(), positions: Vec::new() };
    loop {
        row.positions.push(cursor.position());
        row.values.push(value(cursor)?);
        if !cursor.eat_token(&Token::Comma) {
            cursor.expect_token(&Token::RParen)?;
            return Ok(row);
        }
    }
}

fn value(cursor: &mut Cursor<'_>) -> Result<Expr> {
    if cursor.is(0, "DEFAULT") && matches!(cursor.peek(1).token, Token::Comma | Token::RParen) {
        cursor.skip();
        return Ok(Expr::Identifier(Ident::new("DEFAULT")));
    }
    expr_as_written(cursor)
}

/// Parses the value of a column or tag. A hexadecimal or binary number keeps its original text, because a text column
/// may store it as written.
pub(super) fn expr_as_written(cursor: &mut Cursor<'_>) -> Result<Expr> {
    let at = usize::from(matches!(cursor.peek(0).token, Token::Plus | Token::Minus));
    let is_number = matches!(cursor.peek(at).token, Token::Number(..))
        && matches!(cursor.peek(at + 1).token, Token::Comma | Token::RParen | Token::EOF);
    if !is_number || radix_prefix(cursor.token_text(at).as_bytes()).is_none() {
        return cursor.expr();
    }
    let sign = if at > 0 { cursor.peek(0).token.to_string() } else { String::new() };
    let written = sign + cursor.token_text(at);
    (0..=at).for_each(|_| cursor.skip());
    Ok(Expr::Value(Value::Number(written, false).into()))
}

/// Parses an optional ON CONFLICT clause.
fn on_conflict(cursor: &mut Cursor<'_>) -> Result<Option<OnConflict>> {
    let position = cursor.position();
    if !cursor.eat_all(&["ON", "CONFLICT"]) {
        return Ok(None);
    }
    let target = if cursor.is_token(&Token::LParen) {
        ConflictTarget::Keys(cursor.parenthesized(Cursor::expr)?, where_clause(cursor)?.map(Box::new))
    } else if cursor.eat_all(&["ON", "CONSTRAINT"]) {
        ConflictTarget::Constraint(cursor.identifier()?)
    } else {
        ConflictTarget::Any
    };
    cursor.expect("DO")?;
    if cursor.eat("NOTHING") {
        return Ok(Some(OnConflict { target, assignments: Vec::new(), condition: None }));
    }
    cursor.expect("UPDATE")?;
    if matches!(target, ConflictTarget::Any) {
        return Err(error!(SyntaxError, "ON CONFLICT DO UPDATE requires inference specification or constraint name")
            .with_hint("Name the key, as in ON CONFLICT (id).")
            .at(position));
    }
    Ok(Some(OnConflict { target, assignments: set_clause(cursor)?, condition: where_clause(cursor)? }))
}
