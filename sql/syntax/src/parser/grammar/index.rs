//! Parses CREATE, ALTER and DROP INDEX.

use model::Result;
use model::quote::quote_name;
use sqlparser::tokenizer::Token;

use super::alter::with_drop_options;
use super::constraint::{expression, index_parameters, storage_parameters};
use crate::parser::cursor::Cursor;
use crate::statement::{CreateIndex, IndexStatement, Statement};

/// Parses CREATE INDEX, starting after the keyword CREATE.
pub(super) fn create(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let unique = cursor.eat("UNIQUE");
    cursor.expect("INDEX")?;
    cursor.eat("CONCURRENTLY");
    let if_not_exists = cursor.if_not_exists();
    let name = if cursor.is(0, "ON") { None } else { Some(cursor.table()?.name) };
    cursor.expect("ON")?;
    cursor.eat("ONLY");
    let table = cursor.table()?;
    let method = cursor.eat("USING").then(|| cursor.identifier()).transpose()?.filter(|method| method != "btree");
    let keys = cursor.parenthesized(|cursor| Ok((expression(cursor)?, key_options(cursor)?)))?;
    let included = index_parameters(cursor)?;
    let predicate = cursor.eat("WHERE").then(|| expression(cursor)).transpose()?;
    let create = CreateIndex { name, table, unique, if_not_exists, method, keys, included, predicate };
    Ok(Statement::Index(IndexStatement::Create(Box::new(create))))
}

/// Parses the operator class and the sort order of a key. Returns them as text, without the defaults.
fn key_options(cursor: &mut Cursor<'_>) -> Result<String> {
    let mut options = Vec::new();
    if cursor.is_name(0) && !cursor.is_any(&["ASC", "DESC", "NULLS"]) {
        options.push(quote_name(&cursor.table()?.name));
        if cursor.is_token(&Token::LParen) {
            storage_parameters(cursor)?;
        }
    }
    let descending = cursor.eat_any(&["ASC", "DESC"]) == Some("DESC");
    options.extend(descending.then(|| "DESC".to_owned()));
    if cursor.eat("NULLS") {
        let place = cursor.eat_any(&["FIRST", "LAST"]).ok_or_else(|| cursor.unexpected())?;
        options.extend((descending == (place == "LAST")).then(|| format!("NULLS {place}")));
    }
    Ok(options.join(" "))
}

/// Parses ALTER INDEX, starting after the keyword ALTER.
pub(super) fn alter(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("INDEX")?;
    let if_exists = cursor.if_exists();
    let index = cursor.table()?;
    if !cursor.eat_all(&["RENAME", "TO"]) {
        return Err(cursor.unsupported("ALTER INDEX without RENAME TO"));
    }
    Ok(Statement::Index(IndexStatement::Rename { index, to: cursor.identifier()?, if_exists }))
}

/// Parses DROP INDEX, starting after the keyword DROP.
pub(super) fn drop(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("INDEX")?;
    cursor.eat("CONCURRENTLY");
    let (indexes, options) = with_drop_options(cursor, |cursor| cursor.list(Cursor::table))?;
    Ok(Statement::Index(IndexStatement::Drop(indexes, options)))
}
