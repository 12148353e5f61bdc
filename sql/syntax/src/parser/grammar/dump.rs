//! Recognizes the CREATE TABLE that pg_dump wrote for a time series.

use model::Result;
use sqlparser::tokenizer::Token;

use super::types::column_definition;
use crate::parser::cursor::Cursor;
use crate::statement::{DumpedTimeSeries, Statement, TableName};

/// Returns whether the column list that comes next has the constraint that marks a time series.
pub(super) fn is_time_series(cursor: &Cursor<'_>) -> bool {
    let is_marker = |token: &Token| matches!(token, Token::Word(word) if word.value == DumpedTimeSeries::CONSTRAINT);
    cursor
        .upcoming_tokens()
        .zip(cursor.upcoming_tokens().skip(1))
        .any(|(keyword, name)| crate::parser::preprocess::is_word(keyword, "CONSTRAINT") && is_marker(&name.token))
}

/// Parses `(columns, CONSTRAINT marigraph_time_series CHECK (('definition'::text IS NOT NULL)))`.
pub(super) fn time_series(cursor: &mut Cursor<'_>, table: TableName) -> Result<Statement> {
    cursor.expect_token(&Token::LParen)?;
    let mut columns = Vec::new();
    while !cursor.eat("CONSTRAINT") {
        columns.push(column_definition(cursor, &table.name)?.column.name);
        cursor.expect_token(&Token::Comma)?;
    }
    cursor.identifier()?;
    cursor.expect("CHECK")?;
    (0..2).try_for_each(|_| cursor.expect_token(&Token::LParen))?;
    let definition = cursor.string()?;
    cursor.expect_token(&Token::DoubleColon)?;
    cursor.identifier()?;
    ["IS", "NOT", "NULL"].into_iter().try_for_each(|word| cursor.expect(word))?;
    (0..3).try_for_each(|_| cursor.expect_token(&Token::RParen))?;
    Ok(Statement::RestoreTimeSeries(Box::new(DumpedTimeSeries { table, columns, definition })))
}
