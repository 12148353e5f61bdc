//! Parses COMMENT ON.

use model::{Result, error};
use sqlparser::tokenizer::Token;

use crate::parser::cursor::Cursor;
use crate::statement::{CommentTarget, ObjectKind, Statement, TableName};

/// Parses a COMMENT statement.
pub(super) fn comment(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("COMMENT")?;
    cursor.expect("ON")?;
    let target =
        match cursor.eat_any(&["TABLE", "STABLE", "COLUMN", "CONSTRAINT", "INDEX", "DATABASE", "SCHEMA", "SEQUENCE"]) {
            Some("COLUMN") => column(cursor)?,
            Some("CONSTRAINT") => {
                let name = cursor.identifier()?;
                cursor.expect("ON")?;
                CommentTarget::Constraint(cursor.table()?, name)
            }
            Some("INDEX") => CommentTarget::Index(cursor.table()?),
            Some("DATABASE") => CommentTarget::Database(cursor.identifier()?),
            Some("SCHEMA") => CommentTarget::Object(ObjectKind::Schema, cursor.table()?),
            Some("SEQUENCE") => CommentTarget::Object(ObjectKind::Sequence, cursor.table()?),
            Some(_) => CommentTarget::Table(cursor.table()?),
            None if cursor.eat_all(&["MATERIALIZED", "VIEW"]) => {
                CommentTarget::Object(ObjectKind::View, cursor.table()?)
            }
            None => {
                super::skip_rest(cursor);
                return Ok(Statement::Comment(CommentTarget::Other, None));
            }
        };
    cursor.expect("IS")?;
    let text = if cursor.eat("NULL") { String::new() } else { cursor.string()? };
    Ok(Statement::Comment(target, Some(text).filter(|text| !text.is_empty())))
}

fn column(cursor: &mut Cursor<'_>) -> Result<CommentTarget> {
    let position = cursor.position();
    let mut qualifier = Vec::new();
    let mut column = cursor.identifier()?;
    while cursor.eat_token(&Token::Period) {
        qualifier.push(std::mem::replace(&mut column, cursor.identifier()?));
    }
    let name = qualifier.pop().ok_or_else(|| error!(SyntaxError, "column name must be qualified").at(position))?;
    Ok(CommentTarget::Column(TableName { qualifier, name, position }, column))
}
