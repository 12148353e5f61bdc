//! Parses the statements about schemas and sequences, ALTER VIEW and DROP VIEW, and the clauses of identity columns and
//! temporary objects.

use model::schema::namespace::{TEMPORARY_ALIAS, is_temporary_schema};
use model::schema::sequence::Identity;
use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::{alter, grant, table, type_names};
use crate::parser::cursor::Cursor;
use crate::statement::{
    AccessStatement, ColumnSequence, ObjectAction, ObjectKind, ObjectStatement, OnCommit, Overriding, SequenceClauses,
    SetOwner, Statement, TableName,
};

/// Parses CREATE TABLE, STABLE, VIEW or SEQUENCE, starting at the optional keyword TEMPORARY.
pub(super) fn create_relation(cursor: &mut Cursor<'_>, or_replace: bool) -> Result<Statement> {
    let is_scoped = cursor.eat_any(&["LOCAL", "GLOBAL"]).is_some();
    let is_temporary = cursor.eat_any(&["TEMP", "TEMPORARY"]).is_some();
    if is_scoped && !is_temporary {
        return Err(cursor.unexpected());
    }
    cursor.eat("UNLOGGED");
    if or_replace || cursor.is(0, "VIEW") {
        return table::create_view(cursor, or_replace, is_temporary);
    }
    if !cursor.eat("SEQUENCE") {
        return table::create(cursor, is_temporary);
    }
    let if_not_exists = cursor.if_not_exists();
    let name = qualify_temporary(cursor.table()?, is_temporary)?;
    let clauses = Box::new(sequence_clauses(cursor)?);
    Ok(Statement::Object(Box::new(ObjectStatement::CreateSequence { name, clauses, if_not_exists })))
}

/// Puts the name of a new object into the schema `pg_temp`, if the object is declared as temporary.
pub(super) fn qualify_temporary(mut name: TableName, is_temporary: bool) -> Result<TableName> {
    match name.qualifier.last() {
        None if is_temporary => name.qualifier.push(TEMPORARY_ALIAS.to_owned()),
        Some(schema) if is_temporary && schema != TEMPORARY_ALIAS && !is_temporary_schema(schema) => {
            let error = error!(InvalidTableDefinition, "cannot create temporary relation in non-temporary schema");
            return Err(error.at(name.position));
        }
        _ => {}
    }
    Ok(name)
}

/// Parses an optional ON COMMIT clause.
pub(super) fn on_commit(cursor: &mut Cursor<'_>) -> Result<Option<OnCommit>> {
    if !cursor.eat("ON") {
        return Ok(None);
    }
    cursor.expect("COMMIT")?;
    match cursor.eat_any(&["DROP", "DELETE", "PRESERVE"]).ok_or_else(|| cursor.unexpected())? {
        "DROP" => Ok(Some(OnCommit::Drop)),
        "DELETE" => cursor.expect("ROWS").map(|()| Some(OnCommit::DeleteRows)),
        _ => cursor.expect("ROWS").map(|()| Some(OnCommit::PreserveRows)),
    }
}

/// Parses `SCHEMA [IF NOT EXISTS] [name] [AUTHORIZATION user]` after CREATE.
pub(super) fn create_schema(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("SCHEMA")?;
    let if_not_exists = cursor.if_not_exists();
    let name = if cursor.is(0, "AUTHORIZATION") { None } else { Some(cursor.identifier()?) };
    let owner = cursor.eat("AUTHORIZATION").then(|| grant::role_name(cursor)).transpose()?;
    if cursor.is_any(&["CREATE", "GRANT"]) {
        return Err(cursor.unsupported("CREATE SCHEMA with schema elements").with_hint("Use separate statements."));
    }
    Ok(Statement::Object(Box::new(ObjectStatement::CreateSchema { name, owner, if_not_exists })))
}

fn object_kind(cursor: &mut Cursor<'_>) -> Result<ObjectKind> {
    let kinds = [("SCHEMA", ObjectKind::Schema), ("SEQUENCE", ObjectKind::Sequence), ("VIEW", ObjectKind::View)];
    kinds.into_iter().find(|(word, _)| cursor.eat(word)).map(|(_, kind)| kind).ok_or_else(|| cursor.unexpected())
}

pub(super) fn object_name(cursor: &mut Cursor<'_>, kind: ObjectKind) -> Result<TableName> {
    match kind {
        ObjectKind::Schema => {
            Ok(TableName { position: cursor.position(), name: cursor.identifier()?, qualifier: Vec::new() })
        }
        _ => cursor.table(),
    }
}

/// Parses ALTER SCHEMA, ALTER SEQUENCE or ALTER VIEW, starting after the keyword ALTER.
pub(super) fn alter(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let kind = object_kind(cursor)?;
    let if_exists = kind != ObjectKind::Schema && cursor.if_exists();
    let name = object_name(cursor, kind)?;
    alter_action(cursor, kind, name, if_exists)
}

/// Parses the part of an ALTER statement that follows the name of the object.
pub(super) fn alter_action(
    cursor: &mut Cursor<'_>,
    kind: ObjectKind,
    name: TableName,
    if_exists: bool,
) -> Result<Statement> {
    let action = if cursor.eat_all(&["RENAME", "TO"]) {
        ObjectAction::Rename(cursor.identifier()?)
    } else if cursor.eat_all(&["OWNER", "TO"]) {
        let owner = grant::role_name(cursor)?;
        let statement = SetOwner { kind, stable: false, name, owner, if_exists, changes: Vec::new() };
        return Ok(AccessStatement::SetOwner(statement).into());
    } else if kind != ObjectKind::Schema && cursor.eat_all(&["SET", "SCHEMA"]) {
        ObjectAction::SetSchema(cursor.identifier()?)
    } else if kind == ObjectKind::Sequence && !cursor.at_end() {
        ObjectAction::SetOptions(Box::new(sequence_clauses(cursor)?))
    } else if kind == ObjectKind::View && cursor.is_any(&["RENAME", "ALTER", "SET", "RESET"]) {
        return Err(cursor
            .unsupported("altering the columns or options of a view")
            .with_hint("Use CREATE OR REPLACE VIEW."));
    } else {
        return Err(cursor.unexpected());
    };
    Ok(Statement::Object(Box::new(ObjectStatement::Alter { kind, name, action, if_exists })))
}

/// Parses DROP SCHEMA, DROP SEQUENCE or DROP VIEW, starting after the keyword DROP.
pub(super) fn drop(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let kind = object_kind(cursor)?;
    let if_exists = cursor.if_exists();
    let names = cursor.list(|cursor| object_name(cursor, kind))?;
    let behavior = alter::drop_behavior(cursor);
    Ok(Statement::Object(Box::new(ObjectStatement::Drop { kind, names, if_exists, behavior })))
}

fn sequence_clauses(cursor: &mut Cursor<'_>) -> Result<SequenceClauses> {
    let mut clauses = SequenceClauses::default();
    while sequence_clause(cursor, &mut clauses)? {}
    Ok(clauses)
}

/// The words with which an option of a sequence can start.
const SEQUENCE_OPTIONS: &[&str] =
    &["AS", "INCREMENT", "MINVALUE", "MAXVALUE", "START", "RESTART", "CACHE", "CYCLE", "NO", "OWNED", "SEQUENCE"];

/// Parses one option of a sequence. Returns false if none comes next.
fn sequence_clause(cursor: &mut Cursor<'_>, clauses: &mut SequenceClauses) -> Result<bool> {
    let position = cursor.position();
    let Some(word) = cursor.eat_any(SEQUENCE_OPTIONS) else { return Ok(false) };
    let is_repeated = match word {
        "AS" => clauses.data_type.replace(type_names::data_type(cursor)?.0).is_some(),
        "INCREMENT" => clauses.increment.replace(integer_after(cursor, "BY")?).is_some(),
        "MINVALUE" => clauses.min.replace(Some(cursor.integer()?)).is_some(),
        "MAXVALUE" => clauses.max.replace(Some(cursor.integer()?)).is_some(),
        "START" => clauses.start.replace(integer_after(cursor, "WITH")?).is_some(),
        "RESTART" => {
            let has_value =
                cursor.eat("WITH") || matches!(cursor.peek(0).token, Token::Number(..) | Token::Minus | Token::Plus);
            clauses.restart.replace(has_value.then(|| cursor.integer()).transpose()?).is_some()
        }
        "CACHE" => clauses.cache.replace(cursor.integer()?).is_some(),
        "CYCLE" => clauses.cycle.replace(true).is_some(),
        "NO" if cursor.eat("MINVALUE") => clauses.min.replace(None).is_some(),
        "NO" if cursor.eat("MAXVALUE") => clauses.max.replace(None).is_some(),
        "NO" if cursor.eat("CYCLE") => clauses.cycle.replace(false).is_some(),
        "OWNED" if cursor.eat("BY") => clauses.owned_by.replace(owning_column(cursor)?).is_some(),
        "SEQUENCE" if cursor.eat("NAME") => clauses.name.replace(cursor.table()?).is_some(),
        _ => return Err(cursor.unexpected()),
    };
    if is_repeated { Err(error!(SyntaxError, "conflicting or redundant options").at(position)) } else { Ok(true) }
}

fn integer_after(cursor: &mut Cursor<'_>, optional_word: &str) -> Result<i64> {
    cursor.eat(optional_word);
    cursor.integer()
}

/// Parses `table.column` or NONE after OWNED BY.
fn owning_column(cursor: &mut Cursor<'_>) -> Result<Option<(TableName, String)>> {
    let TableName { mut qualifier, name: column, position } = cursor.table()?;
    match qualifier.pop() {
        Some(name) => Ok(Some((TableName { qualifier, name, position }, column))),
        None if column == "none" => Ok(None),
        None => {
            Err(error!(SyntaxError, "invalid OWNED BY option").with_hint("Write table.column or NONE.").at(position))
        }
    }
}

/// Parses ALWAYS or BY DEFAULT.
fn identity_kind(cursor: &mut Cursor<'_>) -> Result<Identity> {
    if cursor.eat_all(&["BY", "DEFAULT"]) {
        Ok(Identity::ByDefault)
    } else {
        cursor.expect("ALWAYS").map(|()| Identity::Always)
    }
}

/// Parses `GENERATED { ALWAYS | BY DEFAULT } AS IDENTITY [(options)]`.
pub(super) fn identity(cursor: &mut Cursor<'_>) -> Result<ColumnSequence> {
    cursor.expect("GENERATED")?;
    let kind = identity_kind(cursor)?;
    cursor.expect("AS")?;
    cursor.expect("IDENTITY")?;
    let mut clauses = SequenceClauses::default();
    if cursor.eat_token(&Token::LParen) {
        clauses = sequence_clauses(cursor)?;
        cursor.expect_token(&Token::RParen)?;
    }
    Ok(ColumnSequence::AddIdentity(kind, Box::new(clauses)))
}

/// Parses the action of ALTER COLUMN, if it concerns the column's identity.
pub(super) fn identity_action(cursor: &mut Cursor<'_>) -> Result<Option<ColumnSequence>> {
    if cursor.eat("ADD") {
        return identity(cursor).map(Some);
    }
    if cursor.eat_all(&["DROP", "IDENTITY"]) {
        return Ok(Some(ColumnSequence::DropIdentity { if_exists: cursor.if_exists() }));
    }
    let start = cursor.position();
    let mut kind = None;
    let mut clauses = SequenceClauses::default();
    loop {
        if cursor.eat_all(&["SET", "GENERATED"]) {
            kind = Some(identity_kind(cursor)?);
        } else if cursor.is(0, "RESTART")
            || (SEQUENCE_OPTIONS.iter().any(|word| cursor.is(1, word)) && cursor.eat("SET"))
        {
            sequence_clause(cursor, &mut clauses)?;
        } else {
            return Ok((cursor.position() != start).then(|| ColumnSequence::SetIdentity(kind, Box::new(clauses))));
        }
    }
}

/// Parses the optional OVERRIDING clause of an INSERT.
pub(super) fn overriding(cursor: &mut Cursor<'_>) -> Option<Overriding> {
    let kinds = [("SYSTEM", Overriding::SystemValue), ("USER", Overriding::UserValue)];
    kinds.into_iter().find(|(word, _)| cursor.eat_all(&["OVERRIDING", word, "VALUE"])).map(|(_, kind)| kind)
}
