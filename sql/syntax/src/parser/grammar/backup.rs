//! BACKUP and RESTORE of databases, PROMOTE STANDBY, and what SHOW tells of them.

use model::backup::{BackupOptions, RestoreOrder};
use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::database;
use crate::parser::cursor::Cursor;
use crate::statement::{DatabaseOption, Show, Statement, TimeBound};

/// `BACKUP { DATABASE d [, …] | CLUSTER } TO 'url' [WITH (…)]`.
pub(super) fn back_up(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("BACKUP")?;
    let mut databases = Vec::new();
    if !cursor.eat("CLUSTER") {
        cursor.expect("DATABASE")?;
        databases = cursor.list(Cursor::identifier)?;
    }
    cursor.expect("TO")?;
    let mut options = BackupOptions { url: cursor.string()?, ..BackupOptions::default() };
    let mut new_store = false;
    with(cursor, |cursor| {
        match cursor.eat_any(&["FULL", "NEW_STORE", "USERS"]) {
            Some("NEW_STORE") => {
                new_store = !cursor.is_token(&Token::Eq) || either(cursor, "NEW_STORE", ["true", "false"])?;
            }
            Some("FULL") => options.full = !cursor.is_token(&Token::Eq) || either(cursor, "FULL", ["true", "false"])?,
            Some(name) => options.plain_users = either(cursor, name, ["plain", "encrypted"])?,
            None => return Err(cursor.unexpected().with_hint("BACKUP takes FULL, NEW_STORE and USERS")),
        }
        Ok(())
    })?;
    Ok(Statement::BackUp { databases, options, new_store })
}

/// `RESTORE { DATABASE d | CLUSTER } FROM 'url' [AS e] [TO TIMESTAMP 't'] [FOLLOW] [WITH (…)]`.
pub(super) fn restore(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("RESTORE")?;
    let name =
        if cursor.eat("CLUSTER") { None } else { Some(cursor.expect("DATABASE").and_then(|()| cursor.identifier())?) };
    cursor.expect("FROM")?;
    let (mut order, mut time) = (RestoreOrder::default(), None);
    order.options.url = cursor.string()?;
    if let Some(name) = name {
        let new = if cursor.eat("AS") { cursor.identifier()? } else { name.clone() };
        order.database = Some((name, new));
    }
    if cursor.eat("TO") {
        cursor.expect("TIMESTAMP")?;
        time = Some(TimeBound { position: cursor.position(), text: cursor.string()? });
    }
    let position = cursor.position();
    order.follow = cursor.eat("FOLLOW");
    with(cursor, |cursor| option(cursor, &mut order))?;
    order.follow |= cursor.eat("FOLLOW");
    if order.follow
        && (order.database.is_some() || time.is_some() || order.backup.is_some() || order.options.skip_damaged)
    {
        return Err(error!(InvalidParameterValue, "a standby follows a whole cluster, to its last write")
            .with_hint("Write RESTORE CLUSTER FROM 'url' FOLLOW, with no options but REPLICA and KEEP")
            .at(position));
    }
    Ok(Statement::Restore(Box::new(order), time))
}

/// One option of RESTORE. Those that databases have are written as there.
fn option(cursor: &mut Cursor<'_>, order: &mut RestoreOrder) -> Result<()> {
    if cursor.eat("BACKUP") {
        cursor.eat_token(&Token::Eq);
        order.backup = Some(cursor.string()?);
    } else if cursor.eat("DAMAGED") {
        order.options.skip_damaged = either(cursor, "DAMAGED", ["skip", "fail"])?;
    } else {
        match cursor.is_any(&["REPLICA", "KEEP"]).then(|| database::option(cursor, true)).transpose()? {
            Some(DatabaseOption::Replica(replica)) => order.options.replica = Some(replica),
            Some(DatabaseOption::KeepMinutes(keep)) => order.options.keep_minutes = Some(keep),
            _ => return Err(cursor.unexpected().with_hint("RESTORE takes BACKUP, DAMAGED, KEEP and REPLICA")),
        }
    }
    Ok(())
}

fn with(cursor: &mut Cursor<'_>, option: impl FnMut(&mut Cursor<'_>) -> Result<()>) -> Result<()> {
    if cursor.eat("WITH") { cursor.parenthesized(option).map(drop) } else { Ok(()) }
}

/// Whether the value of an option is the first of the two that it takes.
pub(super) fn either(cursor: &mut Cursor<'_>, name: &str, [first, second]: [&str; 2]) -> Result<bool> {
    cursor.eat_token(&Token::Eq);
    let (position, value) = (cursor.position(), cursor.option_value()?.to_ascii_lowercase());
    if value != first && value != second {
        return Err(error!(InvalidParameterValue, "{name} takes '{first}' or '{second}'").at(position));
    }
    Ok(value == first)
}

/// `CLUSTER [WAL_ARCHIVE 'url'] [ARCHIVE_INTERVAL n]`, behind ALTER.
pub(super) fn archive_cluster(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("CLUSTER")?;
    let mut options = Vec::new();
    while cursor.is_any(&["WAL_ARCHIVE", "ARCHIVE_INTERVAL"]) {
        options.push(database::option(cursor, true)?);
    }
    Ok(Statement::ArchiveCluster(options))
}

/// `PROMOTE STANDBY [FORCE]`.
pub(super) fn promote(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("PROMOTE")?;
    cursor.expect("STANDBY")?;
    Ok(Statement::Promote { force: cursor.eat("FORCE") })
}

/// `BACKUPS [FROM 'url']` or `WAL ARCHIVE`, behind SHOW.
pub(super) fn show(cursor: &mut Cursor<'_>) -> Result<Option<Show>> {
    if cursor.eat("BACKUPS") {
        return Ok(Some(Show::Backups(if cursor.eat("FROM") { cursor.string()? } else { String::new() })));
    }
    Ok(cursor.eat_all(&["WAL", "ARCHIVE"]).then_some(Show::WalArchive))
}
