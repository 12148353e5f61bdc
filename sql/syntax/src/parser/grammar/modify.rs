//! Parses UPDATE and DELETE, and the RETURNING clause that they share with INSERT.

use model::{Result, error};
use sqlparser::ast::{Expr, SelectItem};
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::statement::{Modification, RowAction, Statement, TargetTable};

/// Parses `DELETE FROM t [[AS] alias] [USING …] [WHERE …] [RETURNING …]`.
pub(super) fn delete(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("DELETE")?;
    cursor.expect("FROM")?;
    cursor.eat("ONLY");
    let table = target_table(cursor, &["USING", "WHERE", "RETURNING"])?;
    final_clauses(cursor, table, RowAction::Delete, "USING")
}

/// Parses `UPDATE t [[AS] alias] SET a = e, … [FROM …] [WHERE …] [RETURNING …]`.
pub(super) fn update(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("UPDATE")?;
    cursor.eat("ONLY");
    let table = target_table(cursor, &["SET"])?;
    cursor.expect("SET")?;
    let assignments = cursor.list(assignment)?.into_iter().flatten().collect();
    final_clauses(cursor, table, RowAction::Update(assignments), "FROM")
}

/// Parses an optional RETURNING clause.
pub(super) fn returning(cursor: &mut Cursor<'_>) -> Result<Vec<SelectItem>> {
    if cursor.eat("RETURNING") { cursor.list(Cursor::select_item) } else { Ok(Vec::new()) }
}

/// Parses the target table `t [[AS] alias]`. A word in `ends` is not taken as an alias.
fn target_table(cursor: &mut Cursor<'_>, ends: &[&str]) -> Result<TargetTable> {
    let name = cursor.table()?;
    let named = cursor.eat("AS") || (matches!(cursor.peek(0).token, Token::Word(_)) && !cursor.is_any(ends));
    Ok(TargetTable { name, alias: if named { Some(cursor.identifier()?) } else { None } })
}

/// Parses `column = value` or `(column, …) = [ROW] (value, …)`.
fn assignment(cursor: &mut Cursor<'_>) -> Result<Vec<(String, Expr)>> {
    if !cursor.is_token(&Token::LParen) {
        let column = cursor.identifier()?;
        cursor.expect_token(&Token::Eq)?;
        return Ok(vec![(column, cursor.expr()?)]);
    }
    let columns = cursor.parenthesized(Cursor::identifier)?;
    cursor.expect_token(&Token::Eq)?;
    let position = cursor.position();
    if cursor.is(1, "SELECT") || cursor.is(1, "WITH") {
        return Err(cursor.unsupported("UPDATE … SET (columns) = (subquery)").with_hint("Use UPDATE … FROM."));
    }
    cursor.eat("ROW");
    let values = cursor.parenthesized(Cursor::expr)?;
    if columns.len() != values.len() {
        return Err(error!(SyntaxError, "number of columns does not match number of values").at(position));
    }
    Ok(columns.into_iter().zip(values).collect())
}

/// Parses the other tables, which follow `keyword`, and then WHERE and RETURNING.
fn final_clauses(cursor: &mut Cursor<'_>, table: TargetTable, action: RowAction, keyword: &str) -> Result<Statement> {
    let sources = if cursor.eat(keyword) { cursor.list(Cursor::table_with_joins)? } else { Vec::new() };
    let condition = if cursor.eat("WHERE") { Some(cursor.expr()?) } else { None };
    let returning = returning(cursor)?;
    Ok(Statement::Modify(Box::new(Modification { table, action, sources, condition, returning })))
}
