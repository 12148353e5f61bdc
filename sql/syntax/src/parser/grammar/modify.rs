//! Parses UPDATE, DELETE and MERGE, and the clauses that they share with INSERT.

use model::{Result, error};
use sqlparser::ast::{Expr, SelectItem};
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::statement::{Merge, MergeAction, MergeClause, Modification, RowAction, Statement, TargetTable};

/// Parses `DELETE FROM t [[AS] alias] [USING …] [WHERE …] [RETURNING …]`.
pub(super) fn delete(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("DELETE")?;
    cursor.expect("FROM")?;
    let table = target_table(cursor, &["USING", "WHERE", "RETURNING"])?;
    final_clauses(cursor, table, RowAction::Delete, "USING")
}

/// Parses `UPDATE t [[AS] alias] SET a = e, … [FROM …] [WHERE …] [RETURNING …]`.
pub(super) fn update(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("UPDATE")?;
    let table = target_table(cursor, &["SET"])?;
    let assignments = set_clause(cursor)?;
    final_clauses(cursor, table, RowAction::Update(assignments), "FROM")
}

/// Parses `MERGE INTO t [[AS] alias] USING source ON condition WHEN …`.
pub(super) fn merge(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("MERGE")?;
    cursor.expect("INTO")?;
    let table = target_table(cursor, &["USING"])?;
    cursor.expect("USING")?;
    let source = cursor.table_with_joins()?;
    cursor.expect("ON")?;
    let condition = cursor.expr()?;
    let mut clauses = vec![merge_clause(cursor)?];
    while cursor.is(0, "WHEN") {
        let position = cursor.position();
        let clause = merge_clause(cursor)?;
        if clauses.iter().any(|earlier| earlier.is_matched == clause.is_matched && earlier.condition.is_none()) {
            let error = error!(SyntaxError, "this WHEN clause is unreachable, because an earlier one has no condition");
            return Err(error.at(position));
        }
        clauses.push(clause);
    }
    Ok(Statement::Merge(Box::new(Merge { table, source, condition, clauses })))
}

/// Parses `WHEN [NOT] MATCHED [AND condition] THEN action`.
fn merge_clause(cursor: &mut Cursor<'_>) -> Result<MergeClause> {
    cursor.expect("WHEN")?;
    let is_matched = !cursor.eat("NOT");
    cursor.expect("MATCHED")?;
    let condition = if cursor.eat("AND") { Some(cursor.expr()?) } else { None };
    cursor.expect("THEN")?;
    let action = if cursor.eat_all(&["DO", "NOTHING"]) {
        MergeAction::Nothing
    } else if is_matched && cursor.eat("DELETE") {
        MergeAction::Delete
    } else if is_matched {
        cursor.expect("UPDATE")?;
        MergeAction::Update(set_clause(cursor)?)
    } else if cursor.eat_all(&["INSERT", "DEFAULT", "VALUES"]) {
        MergeAction::Insert(Vec::new(), Vec::new())
    } else {
        cursor.expect("INSERT")?;
        let columns = optional_columns(cursor)?;
        cursor.expect("VALUES")?;
        MergeAction::Insert(columns, cursor.parenthesized(Cursor::expr)?)
    };
    Ok(MergeClause { is_matched, condition, action })
}

/// Parses an optional list of names in parentheses.
pub(super) fn optional_columns(cursor: &mut Cursor<'_>) -> Result<Vec<String>> {
    if cursor.is_token(&Token::LParen) { cursor.parenthesized(Cursor::identifier) } else { Ok(Vec::new()) }
}

/// Parses `SET column = value, …`.
pub(super) fn set_clause(cursor: &mut Cursor<'_>) -> Result<Vec<(String, Expr)>> {
    cursor.expect("SET")?;
    Ok(cursor.list(assignment)?.into_iter().flatten().collect())
}

/// Parses an optional WHERE clause.
pub(super) fn where_clause(cursor: &mut Cursor<'_>) -> Result<Option<Expr>> {
    if cursor.eat("WHERE") { cursor.expr().map(Some) } else { Ok(None) }
}

/// Parses an optional RETURNING clause.
pub(super) fn returning(cursor: &mut Cursor<'_>) -> Result<Vec<SelectItem>> {
    if cursor.eat("RETURNING") { cursor.list(Cursor::select_item) } else { Ok(Vec::new()) }
}

/// Parses the target table `[ONLY] t [[AS] alias]`. A word in `ends` is not taken as an alias.
fn target_table(cursor: &mut Cursor<'_>, ends: &[&str]) -> Result<TargetTable> {
    let is_only = cursor.eat("ONLY");
    let name = cursor.table()?;
    let named = cursor.eat("AS") || (matches!(cursor.peek(0).token, Token::Word(_)) && !cursor.is_any(ends));
    Ok(TargetTable { name, alias: if named { Some(cursor.identifier()?) } else { None }, is_only })
}

/// Parses `column = value` or `(column, …) = [ROW] (value, …)`.
fn assignment(cursor: &mut Cursor<'_>) -> Result<Vec<(String, Expr)>> {
    if !cursor.is_token(&Token::LParen) {
        let column = cursor.identifier()?;
        if cursor.is_token(&Token::LBracket) {
            return Err(cursor.unsupported("an assignment to a subscript").with_hint("Assign the whole value."));
        }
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
    let condition = where_clause(cursor)?;
    let returning = returning(cursor)?;
    Ok(Statement::Modify(Box::new(Modification { table, action, sources, condition, returning })))
}
