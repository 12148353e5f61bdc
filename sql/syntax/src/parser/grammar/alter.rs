//! Parses ALTER, DROP and TRUNCATE statements.

use model::{Result, error, removed_settings};
use sqlparser::tokenizer::Token;

use super::constraint::{deferral, expression, is_table_constraint, storage_parameters, table_constraint};
use super::grant;
use super::types::{column_definition, compression};
use super::{database, dnode, objects, reject_cluster_ddl, reject_object, replica, user};
use crate::parser::cursor::Cursor;
use crate::statement::{
    AccessStatement, AlterColumn, AlterTable, ChunkOption, ColumnName, DropBehavior, DropOptions, ObjectKind, SetOwner,
    Statement,
};

/// Parses an ALTER statement of any kind.
pub(super) fn alter(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("ALTER")?;
    match cursor.word_ahead().as_deref() {
        Some("DATABASE") => database::alter(cursor),
        Some("STABLE" | "TABLE") => table(cursor),
        Some("SCHEMA" | "SEQUENCE" | "VIEW") => objects::alter(cursor),
        Some("USER" | "ROLE") => user::alter(cursor),
        Some("INDEX") => super::index::alter(cursor),
        Some("REPLICA") => replica::alter(cursor),
        Some("DEFAULT") if cursor.eat_all(&["DEFAULT", "PRIVILEGES"]) => grant::default_privileges(cursor),
        Some("SYSTEM") => system(cursor),
        Some("CLUSTER") if cursor.is(1, "WAL_ARCHIVE") || cursor.is(1, "ARCHIVE_INTERVAL") => {
            super::backup::archive_cluster(cursor)
        }
        Some("CLUSTER") if cursor.eat_all(&["CLUSTER", "CLAIM"]) => super::backup::claim_store(cursor),
        Some("DNODE" | "ALL" | "LOCAL" | "CLUSTER") => reject_cluster_ddl(cursor, "ALTER"),
        Some(what) => reject_object(cursor, "ALTER", what),
        None => Err(cursor.unexpected()),
    }
}

/// Parses ALTER SYSTEM, which accepts only the removed settings.
fn system(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let name = match &cursor.peek(2).token {
        Token::Word(word) if removed_settings::find_value(&word.value).is_some() => word.value.to_ascii_lowercase(),
        _ => return reject_object(cursor, "ALTER", "SYSTEM"),
    };
    cursor.expect("SYSTEM")?;
    let verb = cursor.eat_any(&["SET", "RESET"]).ok_or_else(|| cursor.unexpected())?;
    cursor.skip();
    if verb == "SET" {
        if !cursor.eat_token(&Token::Eq) {
            cursor.expect("TO")?;
        }
        if !cursor.eat("DEFAULT") {
            removed_settings::accept(&name, &cursor.option_value()?)?;
        }
    }
    Ok(AccessStatement::RemovedSetting(name).into())
}

fn table(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let stable = cursor.eat("STABLE");
    if !stable {
        cursor.expect("TABLE")?;
    }
    let if_exists = cursor.if_exists();
    cursor.eat("ONLY");
    let table = cursor.table()?;
    if cursor.is(0, "SET") && cursor.is(1, "SCHEMA") {
        return objects::alter_action(cursor, ObjectKind::Table, table, if_exists);
    }
    let mut changes = Vec::new();
    let mut owner = None;
    loop {
        if cursor.eat_all(&["OWNER", "TO"]) {
            owner = Some(grant::role_name(cursor)?);
        } else {
            change(cursor, &table.name, &mut changes)?;
        }
        if cursor.at_end() {
            let Some(owner) = owner else { return Ok(Statement::AlterTable { table, changes, stable, if_exists }) };
            let statement = SetOwner { kind: ObjectKind::Table, stable, name: table, owner, if_exists, changes };
            return Ok(AccessStatement::SetOwner(statement).into());
        }
        cursor.eat_token(&Token::Comma);
    }
}

fn change(cursor: &mut Cursor<'_>, table: &str, changes: &mut Vec<AlterTable>) -> Result<()> {
    let Some(word) = cursor.word_ahead() else { return Err(cursor.unexpected()) };
    let change = match word.as_str() {
        "ADD" => add(cursor, table)?,
        "DROP" => drop_part(cursor)?,
        "MODIFY" => modify(cursor, table)?,
        "RENAME" => rename(cursor)?,
        "SET" if cursor.is(1, "TAG") => {
            cursor.skip();
            cursor.skip();
            AlterTable::SetTags(set_tags(cursor)?)
        }
        "COMMENT" => {
            cursor.skip();
            AlterTable::Comment(cursor.string()?)
        }
        "TTL" | "KEEP" => AlterTable::Expiry(super::table::expiry(cursor)?),
        "ALTER" if cursor.eat_all(&["ALTER", "CONSTRAINT"]) => {
            AlterTable::AlterConstraint(cursor.identifier()?, deferral(cursor)?)
        }
        "ALTER" => alter_column(cursor)?,
        "VALIDATE" if cursor.eat_all(&["VALIDATE", "CONSTRAINT"]) => {
            AlterTable::ValidateConstraint(cursor.identifier()?)
        }
        _ if let Some(action) = storage_option(cursor)? => action,
        "SET" | "RESET" | "ENABLE" | "DISABLE" | "INHERIT" | "ATTACH" | "DETACH" | "REPLICA" | "CLUSTER" => {
            return Err(cursor.unsupported(&format!("ALTER TABLE … {word}")));
        }
        _ => return Err(cursor.unexpected()),
    };
    changes.push(change);
    Ok(())
}

/// Parses an action that only tunes the storage or the planner, if one comes next. PostgreSQL's own are ignored.
fn storage_option(cursor: &mut Cursor<'_>) -> Result<Option<AlterTable>> {
    const WITH_NAME: [&[&str]; 7] = [
        &["SET", "STORAGE"],
        &["SET", "COMPRESSION"],
        &["SET", "TABLESPACE"],
        &["SET", "WITHOUT"],
        &["CLUSTER", "ON"],
        &["REPLICA", "IDENTITY", "USING", "INDEX"],
        &["REPLICA", "IDENTITY"],
    ];
    if cursor.peek(1).token == Token::LParen && cursor.eat_any(&["SET", "RESET"]).is_some() {
        let options = storage_parameters(cursor)?;
        if options.iter().any(|(option, _)| matches!(option.name.as_str(), "kind" | "placement")) {
            return Err(cursor.unsupported("changing the kind or placement of a table"));
        }
        let mut chunk_options = Vec::new();
        for (name, value) in options {
            match ChunkOption::new(&name.name, value) {
                Some(option) => chunk_options.push(option),
                None => super::table::check_tuning_option(&name)?,
            }
        }
        if !chunk_options.is_empty() {
            return Ok(Some(AlterTable::ChunkOptions(chunk_options)));
        }
    } else if cursor.eat_all(&["SET", "STATISTICS"]) {
        cursor.integer()?;
    } else if WITH_NAME.iter().any(|words| cursor.eat_all(words)) {
        cursor.identifier()?;
    } else if !cursor.eat_all(&["SET", "LOGGED"]) && !cursor.eat_all(&["SET", "UNLOGGED"]) {
        return Ok(None);
    }
    Ok(Some(AlterTable::Ignored("the storage option".to_owned())))
}

fn alter_column(cursor: &mut Cursor<'_>) -> Result<AlterTable> {
    cursor.expect("ALTER")?;
    cursor.eat("COLUMN");
    let name = cursor.identifier()?;
    let change = if cursor.eat("TYPE") || cursor.eat_all(&["SET", "DATA", "TYPE"]) {
        let position = cursor.position();
        super::types::reject_unsized_char(cursor)?;
        let (data_type, false, enum_name) = super::type_names::column_type(cursor)? else {
            return Err(error!(UndefinedObject, "SERIAL is allowed only for a new column").at(position));
        };
        if cursor.eat("COLLATE") {
            super::types::check_collation(&cursor.table()?.name)?;
        }
        let using = cursor.eat("USING").then(|| expression(cursor)).transpose()?;
        match enum_name {
            Some(name) => AlterColumn::EnumType(name, using),
            None => AlterColumn::Type(data_type, using),
        }
    } else if cursor.eat_all(&["SET", "DEFAULT"]) {
        AlterColumn::Default(Some(expression(cursor)?).filter(|text| !text.eq_ignore_ascii_case("NULL")))
    } else if cursor.eat_all(&["DROP", "DEFAULT"]) {
        AlterColumn::Default(None)
    } else if cursor.eat_all(&["SET", "NOT", "NULL"]) {
        AlterColumn::Nullable(false)
    } else if cursor.eat_all(&["DROP", "NOT", "NULL"]) {
        AlterColumn::Nullable(true)
    } else if cursor.eat_all(&["DROP", "EXPRESSION"]) {
        AlterColumn::DropExpression { if_exists: cursor.if_exists() }
    } else if let Some(change) = objects::identity_action(cursor)? {
        AlterColumn::Sequence(change)
    } else if storage_option(cursor)?.is_some() {
        return Ok(AlterTable::Ignored("the storage option".to_owned()));
    } else {
        return Err(cursor.unexpected());
    };
    Ok(AlterTable::AlterColumn(name, change))
}

/// Parses `[IF EXISTS] object [CASCADE | RESTRICT]`.
pub(super) fn with_drop_options<'a, T>(
    cursor: &mut Cursor<'a>,
    object: impl FnOnce(&mut Cursor<'a>) -> Result<T>,
) -> Result<(T, DropOptions)> {
    let if_exists = cursor.if_exists();
    let object = object(cursor)?;
    Ok((object, DropOptions { if_exists, cascade: drop_behavior(cursor) == Some(DropBehavior::Cascade) }))
}

/// Parses an optional CASCADE or RESTRICT.
pub(super) fn drop_behavior(cursor: &mut Cursor<'_>) -> Option<DropBehavior> {
    if cursor.eat("CASCADE") {
        Some(DropBehavior::Cascade)
    } else {
        cursor.eat("RESTRICT").then_some(DropBehavior::Restrict)
    }
}

fn add(cursor: &mut Cursor<'_>, table: &str) -> Result<AlterTable> {
    cursor.expect("ADD")?;
    if is_table_constraint(cursor) {
        return table_constraint(cursor).map(AlterTable::AddConstraint);
    }
    let tag = eat_tag_keyword(cursor);
    if !tag {
        cursor.eat("COLUMN");
    }
    let if_not_exists = !tag && cursor.if_not_exists();
    let position = cursor.position();
    let definition = if tag { column_definition(cursor, table)? } else { super::types::table_column(cursor, table)? };
    if !tag {
        return Ok(AlterTable::AddColumn {
            column: definition.column,
            constraints: definition.constraints,
            sequence: definition.sequence,
            if_not_exists,
        });
    }
    super::table::check_tag(&definition, position)?;
    Ok(AlterTable::AddTag(definition.column))
}

/// Consumes the keyword TAG, unless it is the column's own name. Returns whether it was consumed.
fn eat_tag_keyword(cursor: &mut Cursor<'_>) -> bool {
    cursor.is_name(1) && cursor.eat("TAG")
}

fn drop_part(cursor: &mut Cursor<'_>) -> Result<AlterTable> {
    cursor.expect("DROP")?;
    let tag = eat_tag_keyword(cursor);
    let constraint = !tag && cursor.eat_any(&["COLUMN", "CONSTRAINT"]) == Some("CONSTRAINT");
    match with_drop_options(cursor, Cursor::identifier)? {
        (_, options) if tag && options.if_exists => Err(cursor.unsupported("DROP TAG IF EXISTS")),
        (name, _) if tag => Ok(AlterTable::DropTag(name)),
        (name, options) if constraint => Ok(AlterTable::DropConstraint(name, options)),
        (name, options) => Ok(AlterTable::DropColumn(name, options)),
    }
}

fn modify(cursor: &mut Cursor<'_>, table: &str) -> Result<AlterTable> {
    cursor.expect("MODIFY")?;
    let tag = eat_tag_keyword(cursor);
    if !tag {
        cursor.eat("COLUMN");
    }
    let compressed = ["ENCODE", "COMPRESS", "LEVEL"].iter().any(|word| cursor.is(1, word));
    if compressed && !tag {
        let mut requested = model::schema::Compression::default();
        let name = cursor.identifier()?;
        while let Some(word) = cursor.word_ahead().filter(|w| matches!(w.as_str(), "ENCODE" | "COMPRESS" | "LEVEL")) {
            compression(cursor, &word, &mut requested)?;
        }
        return Ok(AlterTable::ModifyCompression(name, requested));
    }
    let position = cursor.position();
    let definition = column_definition(cursor, table)?;
    if tag {
        super::table::check_tag(&definition, position)?;
    }
    if definition.column.default.is_some() || !definition.column.nullable && definition.constraints.is_empty() {
        return Err(cursor.unsupported("DEFAULT or NOT NULL in MODIFY").with_hint("Use ALTER COLUMN … SET."));
    }
    if !definition.constraints.iter().all(crate::statement::Constraint::is_simple_primary_key) {
        return Err(cursor.unsupported("a constraint in MODIFY").with_hint("Use ADD CONSTRAINT."));
    }
    Ok(if tag { AlterTable::ModifyTag(definition.column) } else { AlterTable::ModifyColumn(definition.column) })
}

fn rename(cursor: &mut Cursor<'_>) -> Result<AlterTable> {
    cursor.expect("RENAME")?;
    if cursor.eat("TO") {
        return Ok(AlterTable::Rename(cursor.identifier()?));
    }
    if cursor.eat("CONSTRAINT") {
        let from = cursor.identifier()?;
        cursor.expect("TO")?;
        return Ok(AlterTable::RenameConstraint(from, cursor.identifier()?));
    }
    let tag = eat_tag_keyword(cursor);
    if !tag {
        cursor.eat("COLUMN");
    }
    let from = cursor.identifier()?;
    cursor.eat("TO");
    let to = cursor.identifier()?;
    Ok(if tag { AlterTable::RenameTag(from, to) } else { AlterTable::RenameColumn(from, to) })
}

/// Parses the assignments `a = v, b = v` after SET TAG.
fn set_tags(cursor: &mut Cursor<'_>) -> Result<Vec<(ColumnName, sqlparser::ast::Expr)>> {
    cursor.list(|cursor| {
        let tag = cursor.column()?;
        cursor.expect_token(&Token::Eq)?;
        let value = if let Token::Word(word) = &cursor.peek(0).token
            && word.quote_style.is_some()
        {
            // TDengine allows a string in double quotes.
            let text = cursor.string()?;
            sqlparser::ast::Expr::Value(sqlparser::ast::Value::SingleQuotedString(text).into())
        } else {
            super::insert::expr_as_written(cursor)?
        };
        Ok((tag, value))
    })
}

/// Parses a DROP statement of any kind.
pub(super) fn drop(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("DROP")?;
    let Some(word) = cursor.word_ahead() else { return Err(cursor.unexpected()) };
    match word.as_str() {
        "DATABASE" => {
            cursor.skip();
            let if_exists = cursor.if_exists();
            let name = cursor.identifier()?;
            if cursor.eat("WITH") {
                cursor.parenthesized(|cursor| cursor.expect("FORCE"))?;
            }
            cursor.eat("FORCE");
            Ok(Statement::DropDatabase { name, if_exists })
        }
        "TABLE" | "STABLE" => {
            cursor.skip();
            cursor.eat("WITH");
            let mut if_exists = cursor.if_exists();
            let tables = cursor.list(|cursor| {
                if_exists |= cursor.if_exists();
                cursor.table()
            })?;
            Ok(Statement::DropTable { behavior: drop_behavior(cursor), tables, if_exists, stable: word == "STABLE" })
        }
        "SCHEMA" | "SEQUENCE" | "VIEW" => objects::drop(cursor),
        "USER" | "ROLE" => user::drop(cursor),
        "INDEX" => super::index::drop(cursor),
        "REPLICA" | "SUBSCRIBER" => replica::drop(cursor),
        "BACKUP" => super::schedule::drop(cursor),
        "DNODE" => dnode::drop_dnode(cursor),
        "MNODE" => dnode::drop_mnode(cursor),
        "QNODE" | "SNODE" | "BNODE" => reject_cluster_ddl(cursor, "DROP"),
        other => reject_object(cursor, "DROP", other),
    }
}

/// Parses a TRUNCATE statement.
pub(super) fn truncate(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("TRUNCATE")?;
    cursor.eat("TABLE");
    let tables = cursor.list(|cursor| {
        let is_only = cursor.eat("ONLY");
        Ok(crate::statement::TargetTable { name: cursor.table()?, alias: None, is_only })
    })?;
    let restart_identity = cursor.eat_all(&["RESTART", "IDENTITY"]);
    cursor.eat_all(&["CONTINUE", "IDENTITY"]);
    let cascade = cursor.eat_any(&["CASCADE", "RESTRICT"]) == Some("CASCADE");
    Ok(Statement::Truncate { tables, restart_identity, cascade })
}
