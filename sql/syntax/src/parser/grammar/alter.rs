//! Parses ALTER, DROP and TRUNCATE statements.

use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::types::{column_definition, compression};
use super::{database, dnode, reject_cluster_ddl, reject_object, replica, user};
use crate::parser::cursor::Cursor;
use crate::statement::{AlterTable, ColumnName, Statement, UnimplementedStatement};

/// Parses an ALTER statement of any kind.
pub(super) fn alter(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("ALTER")?;
    match cursor.word_ahead().as_deref() {
        Some("DATABASE") => database::alter(cursor),
        Some("STABLE" | "TABLE") => table(cursor),
        Some("USER" | "ROLE") => user::alter(cursor),
        Some("REPLICA") => replica::alter(cursor),
        Some("CLUSTER") if cursor.is(1, "WAL_ARCHIVE") || cursor.is(1, "ARCHIVE_INTERVAL") => {
            super::backup::archive_cluster(cursor)
        }
        Some("DNODE" | "ALL" | "LOCAL" | "CLUSTER") => reject_cluster_ddl(cursor, "ALTER"),
        Some(what) => reject_object(cursor, "ALTER", what),
        None => Err(cursor.unexpected()),
    }
}

fn table(cursor: &mut Cursor<'_>) -> Result<Statement> {
    let stable = cursor.eat("STABLE");
    if !stable {
        cursor.expect("TABLE")?;
    }
    let if_exists = cursor.if_exists();
    cursor.eat("ONLY");
    let table = cursor.table()?;
    let mut changes = Vec::new();
    loop {
        change(cursor, &table.name, &mut changes)?;
        if cursor.at_end() {
            return Ok(Statement::AlterTable { table, changes, stable, if_exists });
        }
        cursor.eat_token(&Token::Comma);
    }
}

fn change(cursor: &mut Cursor<'_>, table: &str, changes: &mut Vec<AlterTable>) -> Result<()> {
    let Some(word) = cursor.word_ahead() else { return Err(cursor.unexpected()) };
    let change = match word.as_str() {
        "ADD" => add(cursor, table)?,
        "DROP" => drop_column_or_tag(cursor)?,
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
        "OWNER" => {
            cursor.skip();
            cursor.expect("TO")?;
            cursor.identifier()?;
            AlterTable::Ignored(word)
        }
        "ALTER" => return Err(cursor.unsupported("ALTER TABLE … ALTER COLUMN")),
        "SET" | "RESET" | "ENABLE" | "DISABLE" | "INHERIT" | "ATTACH" | "DETACH" | "VALIDATE" | "REPLICA"
        | "CLUSTER" => return Err(cursor.unsupported(&format!("ALTER TABLE … {word}"))),
        _ => return Err(cursor.unexpected()),
    };
    changes.push(change);
    Ok(())
}

fn add(cursor: &mut Cursor<'_>, table: &str) -> Result<AlterTable> {
    cursor.expect("ADD")?;
    if cursor.is_any(&["CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN", "EXCLUDE"]) {
        return Err(cursor.unsupported("ALTER TABLE … ADD CONSTRAINT"));
    }
    let tag = eat_tag_keyword(cursor);
    if !tag {
        cursor.eat("COLUMN");
    }
    if cursor.is(0, "IF") && cursor.is(1, "NOT") {
        return Err(cursor.unsupported("ADD COLUMN IF NOT EXISTS"));
    }
    let position = cursor.position();
    let definition = column_definition(cursor, table)?;
    if definition.primary_key || definition.serial {
        return Err(error!(FeatureNotSupported, "cannot add a PRIMARY KEY or SERIAL column to a table").at(position));
    }
    if tag {
        super::table::reject_tag_compression(&definition.column, position)?;
    }
    Ok(if tag { AlterTable::AddTag(definition.column) } else { AlterTable::AddColumn(definition.column) })
}

/// Consumes the keyword TAG, unless it is the column's own name. Returns whether it was consumed.
fn eat_tag_keyword(cursor: &mut Cursor<'_>) -> bool {
    cursor.is_name(1) && cursor.eat("TAG")
}

fn drop_column_or_tag(cursor: &mut Cursor<'_>) -> Result<AlterTable> {
    cursor.expect("DROP")?;
    if cursor.is(0, "CONSTRAINT") {
        return Err(cursor.unsupported("ALTER TABLE … DROP CONSTRAINT"));
    }
    let tag = eat_tag_keyword(cursor);
    if !tag {
        cursor.eat("COLUMN");
    }
    if cursor.is(0, "IF") && cursor.is(1, "EXISTS") {
        return Err(cursor.unsupported("DROP COLUMN IF EXISTS"));
    }
    let name = cursor.identifier()?;
    cursor.eat_any(&["RESTRICT", "CASCADE"]);
    Ok(if tag { AlterTable::DropTag(name) } else { AlterTable::DropColumn(name) })
}

fn modify(cursor: &mut Cursor<'_>, table: &str) -> Result<AlterTable> {
    cursor.expect("MODIFY")?;
    let tag = eat_tag_keyword(cursor);
    if !tag {
        cursor.eat("COLUMN");
    }
    let compressed = ["ENCODE", "COMPRESS", "LEVEL"].iter().any(|word| cursor.is(1, word));
    if compressed && !tag {
        let mut wanted = model::schema::Compression::default();
        let name = cursor.identifier()?;
        while let Some(word) = cursor.word_ahead().filter(|w| matches!(w.as_str(), "ENCODE" | "COMPRESS" | "LEVEL")) {
            compression(cursor, &word, &mut wanted)?;
        }
        return Ok(AlterTable::ModifyCompression(name, wanted));
    }
    let position = cursor.position();
    let definition = column_definition(cursor, table)?;
    if tag {
        super::table::reject_tag_compression(&definition.column, position)?;
    }
    Ok(if tag { AlterTable::ModifyTag(definition.column) } else { AlterTable::ModifyColumn(definition.column) })
}

fn rename(cursor: &mut Cursor<'_>) -> Result<AlterTable> {
    cursor.expect("RENAME")?;
    if cursor.eat("TO") {
        return Ok(AlterTable::Rename(cursor.identifier()?));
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
            cursor.eat_any(&["CASCADE", "RESTRICT"]);
            Ok(Statement::DropTable { tables, if_exists, stable: word == "STABLE" })
        }
        "VIEW" => {
            cursor.skip();
            let if_exists = cursor.if_exists();
            let view = cursor.table()?;
            if cursor.is_token(&Token::Comma) {
                return Err(cursor.unsupported("dropping several views at once"));
            }
            cursor.eat_any(&["CASCADE", "RESTRICT"]);
            Ok(Statement::DropView { view, if_exists })
        }
        "USER" | "ROLE" => user::drop(cursor),
        "INDEX" => {
            super::skip_rest(cursor);
            Ok(Statement::Other(UnimplementedStatement::Accept("DROP INDEX")))
        }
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
    cursor.eat("ONLY");
    let tables = cursor.list(Cursor::table)?;
    cursor.eat_all(&["RESTART", "IDENTITY"]);
    cursor.eat_all(&["CONTINUE", "IDENTITY"]);
    cursor.eat_any(&["CASCADE", "RESTRICT"]);
    Ok(Statement::Truncate(tables))
}
