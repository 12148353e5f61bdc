//! BACKUP and RESTORE of databases, PROMOTE STANDBY, and what SHOW tells of them.

use model::backup::{BackupOptions, RestoreOrder, TableRestore};
use model::ddl_log::DdlFilter;
use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::database;
use crate::parser::cursor::Cursor;
use crate::statement::{DatabaseOption, Show, ShowArchivedDdl, Statement, TimeBound};

/// `BACKUP { DATABASE d [, …] | CLUSTER } TO 'url' [WITH (…)]`.
pub(super) fn back_up(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("BACKUP")?;
    let (databases, mut options) = subject_and_store(cursor)?;
    let mut new_store = false;
    with(cursor, |cursor| {
        if !cursor.eat("NEW_STORE") {
            return backup_option(cursor, &mut options, "BACKUP takes FULL, NEW_STORE and USERS");
        }
        new_store = !cursor.is_token(&Token::Eq) || either(cursor, "NEW_STORE", ["true", "false"])?;
        Ok(())
    })?;
    Ok(Statement::BackUp { databases, options, new_store })
}

/// `{ DATABASE d [, …] | CLUSTER } TO 'url'`.
pub(super) fn subject_and_store(cursor: &mut Cursor<'_>) -> Result<(Vec<String>, BackupOptions)> {
    let mut databases = Vec::new();
    if !cursor.eat("CLUSTER") {
        cursor.expect("DATABASE")?;
        databases = cursor.list(Cursor::identifier)?;
    }
    cursor.expect("TO")?;
    Ok((databases, BackupOptions { url: cursor.string()?, ..BackupOptions::default() }))
}

/// FULL or USERS. Any other word is refused with the hint.
pub(super) fn backup_option(cursor: &mut Cursor<'_>, options: &mut BackupOptions, hint: &str) -> Result<()> {
    match cursor.eat_any(&["FULL", "USERS"]) {
        Some("FULL") => options.full = !cursor.is_token(&Token::Eq) || either(cursor, "FULL", ["true", "false"])?,
        Some(name) => options.plain_users = either(cursor, name, ["plain", "encrypted"])?,
        None => return Err(cursor.unexpected().with_hint(hint)),
    }
    Ok(())
}

/// `[word 't']`.
pub(super) fn time_after(cursor: &mut Cursor<'_>, word: &str) -> Result<Option<TimeBound>> {
    if !cursor.eat(word) {
        return Ok(None);
    }
    Ok(Some(TimeBound { position: cursor.position(), text: cursor.string()? }))
}

/// Reads a table's name. Returns its database, which is empty for the session's, and the table.
fn qualified_table(cursor: &mut Cursor<'_>) -> Result<(String, String)> {
    let table = cursor.table()?;
    let database = match table.qualifier.as_slice() {
        [] => "",
        [schema] if schema == "public" => "",
        [_, schema] if schema != "public" => {
            return Err(error!(InvalidSchemaName, "schema \"{schema}\" does not exist").at(table.position));
        }
        [database, ..] => database.as_str(),
    };
    Ok((database.to_owned(), table.name))
}

/// `{ TABLE t | DATABASE d | CLUSTER } FROM 'url' [AS name]`.
fn restored(cursor: &mut Cursor<'_>) -> Result<RestoreOrder> {
    let (mut database, mut table) = (None, None);
    if cursor.eat_any(&["TABLE", "STABLE"]).is_some() {
        table = Some(qualified_table(cursor)?);
    } else if !cursor.eat("CLUSTER") {
        cursor.expect("DATABASE")?;
        database = Some(cursor.identifier()?);
    }
    cursor.expect("FROM")?;
    let mut order = RestoreOrder::default();
    order.options.url = cursor.string()?;
    if let Some(name) = database {
        let new = if cursor.eat("AS") { cursor.identifier()? } else { name.clone() };
        order.database = Some((name, new));
    }
    if let Some((database, name)) = table {
        let (into, new_name) = if cursor.eat("AS") { qualified_table(cursor)? } else { (String::new(), name.clone()) };
        order.database = Some((database.clone(), if into.is_empty() { database } else { into }));
        order.table = Some(Box::new(TableRestore { name, new_name, child_prefix: None }));
    }
    Ok(order)
}

/// `RESTORE { TABLE t | DATABASE d | CLUSTER } FROM 'url' [AS name] [TO TIMESTAMP 't'] [FOLLOW] [WITH (…)]`.
pub(super) fn restore(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("RESTORE")?;
    let (mut order, mut time) = (restored(cursor)?, None);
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
            .with_hint("Write RESTORE CLUSTER FROM 'url' FOLLOW, with no options but CLUSTER, REPLICA and KEEP")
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
    } else if cursor.eat("CLUSTER") {
        order.cluster = Some(cluster_id(cursor)?);
    } else if let Some(table) = &mut order.table {
        let hint = "RESTORE TABLE takes BACKUP, CHILD_PREFIX, CLUSTER and DAMAGED";
        cursor.expect("CHILD_PREFIX").map_err(|error| error.with_hint(hint))?;
        cursor.eat_token(&Token::Eq);
        table.child_prefix = Some(cursor.string()?);
    } else {
        match cursor.is_any(&["REPLICA", "KEEP"]).then(|| database::option(cursor, true)).transpose()? {
            Some(DatabaseOption::Replica(replica)) => order.options.replica = Some(replica),
            Some(DatabaseOption::KeepMinutes(keep)) => order.options.keep_minutes = Some(keep),
            _ => return Err(cursor.unexpected().with_hint("RESTORE takes BACKUP, CLUSTER, DAMAGED, KEEP and REPLICA")),
        }
    }
    Ok(())
}

/// A cluster as SHOW CLUSTER has it: its name in quotes, or its id.
fn cluster_id(cursor: &mut Cursor<'_>) -> Result<u64> {
    cursor.eat_token(&Token::Eq);
    if !cursor.is_string() {
        return cursor.integer().map(|id| u64::from_ne_bytes(id.to_ne_bytes()));
    }
    let (position, name) = (cursor.position(), cursor.string()?);
    u64::from_str_radix(&name, 16).map_err(|_| {
        error!(InvalidParameterValue, "invalid value for CLUSTER: \"{name}\"")
            .with_hint("A cluster's name has 16 hexadecimal digits: see SHOW BACKUPS or SHOW CLUSTER")
            .at(position)
    })
}

pub(super) fn with(cursor: &mut Cursor<'_>, option: impl FnMut(&mut Cursor<'_>) -> Result<()>) -> Result<()> {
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

/// `BACKUPS [FROM 'url']`, `BACKUP SCHEDULES`, `ARCHIVED DDL [FROM 'url'] [DATABASE d] [SINCE 't']` or `WAL ARCHIVE`, behind SHOW.
pub(super) fn show(cursor: &mut Cursor<'_>) -> Result<Option<Show>> {
    if cursor.eat_all(&["BACKUP", "SCHEDULES"]) {
        return Ok(Some(Show::BackupSchedules));
    }
    if cursor.eat_all(&["ARCHIVED", "DDL"]) {
        let url = cursor.eat("FROM").then(|| cursor.string()).transpose()?;
        let database = cursor.eat("DATABASE").then(|| cursor.identifier()).transpose()?;
        let (filter, since) = (DdlFilter { url, database, since_ms: None }, time_after(cursor, "SINCE")?);
        return Ok(Some(Show::ArchivedDdl(Box::new(ShowArchivedDdl { filter, since }))));
    }
    if cursor.eat("BACKUPS") {
        return Ok(Some(Show::Backups(if cursor.eat("FROM") { cursor.string()? } else { String::new() })));
    }
    Ok(cursor.eat_all(&["WAL", "ARCHIVE"]).then_some(Show::WalArchive))
}
