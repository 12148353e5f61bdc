//! Parses BACKUP, RESTORE, PROMOTE STANDBY, and the SHOW statements for backups and archives.

use model::recovery::backup::{BackupOptions, RestoreCommand, TableRestore};
use model::recovery::ddl_log::DdlFilter;
use model::{Result, error};
use sqlparser::tokenizer::Token;

use super::database;
use crate::parser::cursor::Cursor;
use crate::statement::{DatabaseOption, Show, ShowArchivedDdl, Statement, TimeBound};

/// Parses `BACKUP { TABLE t [, …] | DATABASE d [, …] | CLUSTER } TO 'url' [WITH (…)]`.
pub(super) fn back_up(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("BACKUP")?;
    let tables = cursor.eat_any(&["TABLE", "STABLE"]).map(|_| cursor.list(Cursor::table)).transpose()?;
    let (databases, mut options) =
        if tables.is_some() { (Vec::new(), destination(cursor)?) } else { databases_and_url(cursor)? };
    let mut new_store = false;
    with_options(cursor, |cursor| {
        if !cursor.eat("NEW_STORE") {
            return backup_option(cursor, &mut options, "Valid options for BACKUP are FULL, NEW_STORE and USERS");
        }
        new_store = !cursor.is_token(&Token::Eq) || two_valued_option(cursor, "NEW_STORE", ["true", "false"])?;
        Ok(())
    })?;
    match tables {
        Some(_) if options.plain_users => Err(error!(InvalidParameterValue, "BACKUP TABLE does not save users")),
        Some(tables) => Ok(Statement::BackUpTables(tables, options, new_store)),
        None => Ok(Statement::BackUp { databases, options, new_store }),
    }
}

/// Parses `{ DATABASE d [, …] | CLUSTER } TO 'url'`.
pub(super) fn databases_and_url(cursor: &mut Cursor<'_>) -> Result<(Vec<String>, BackupOptions)> {
    let mut databases = Vec::new();
    if !cursor.eat("CLUSTER") {
        cursor.expect("DATABASE")?;
        databases = cursor.list(Cursor::identifier)?;
    }
    Ok((databases, destination(cursor)?))
}

fn destination(cursor: &mut Cursor<'_>) -> Result<BackupOptions> {
    cursor.expect("TO")?;
    Ok(BackupOptions { url: cursor.string()?, ..BackupOptions::default() })
}

/// Parses the backup option FULL or USERS. Any other word is a syntax error with the given hint.
pub(super) fn backup_option(cursor: &mut Cursor<'_>, options: &mut BackupOptions, hint: &str) -> Result<()> {
    match cursor.eat_any(&["FULL", "USERS"]) {
        Some("FULL") => {
            options.full = !cursor.is_token(&Token::Eq) || two_valued_option(cursor, "FULL", ["true", "false"])?
        }
        Some(name) => options.plain_users = two_valued_option(cursor, name, ["plain", "encrypted"])?,
        None => return Err(cursor.unexpected().with_hint(hint)),
    }
    Ok(())
}

/// Parses an optional clause that consists of `word` and a timestamp string.
pub(super) fn time_clause(cursor: &mut Cursor<'_>, word: &str) -> Result<Option<TimeBound>> {
    if !cursor.eat(word) {
        return Ok(None);
    }
    Ok(Some(TimeBound { position: cursor.position(), text: cursor.string()? }))
}

/// Parses a table name. Returns its database, which is empty for the session's current database, and the table.
fn qualified_table(cursor: &mut Cursor<'_>) -> Result<(String, String)> {
    let table = cursor.table()?;
    let database = match table.qualifier.as_slice() {
        [] => "",
        [schema] if schema == "public" => "",
        [database, schema] => {
            return Ok((database.clone(), model::schema::namespace::stored_name(schema, &table.name).into_owned()));
        }
        [database, ..] => database.as_str(),
    };
    Ok((database.to_owned(), table.name))
}

/// Parses `{ TABLE t | DATABASE d | CLUSTER } FROM 'url' [AS name]`.
fn restore_target(cursor: &mut Cursor<'_>) -> Result<RestoreCommand> {
    let mut database = None;
    let mut table = None;
    if cursor.eat_any(&["TABLE", "STABLE"]).is_some() {
        table = Some(qualified_table(cursor)?);
    } else if !cursor.eat("CLUSTER") {
        cursor.expect("DATABASE")?;
        database = Some(cursor.identifier()?);
    }
    cursor.expect("FROM")?;
    let mut order = RestoreCommand::default();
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

/// Parses `RESTORE { TABLE t | DATABASE d | CLUSTER } FROM 'url' [AS name] [TO TIMESTAMP 't'] [FOLLOW] [WITH (…)]`.
pub(super) fn restore(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("RESTORE")?;
    let mut order = restore_target(cursor)?;
    let mut time = None;
    if cursor.eat("TO") {
        cursor.expect("TIMESTAMP")?;
        time = Some(TimeBound { position: cursor.position(), text: cursor.string()? });
    }
    let position = cursor.position();
    order.follow = cursor.eat("FOLLOW");
    with_options(cursor, |cursor| option(cursor, &mut order))?;
    order.follow |= cursor.eat("FOLLOW");
    if order.follow
        && (order.database.is_some()
            || time.is_some()
            || order.backup.is_some()
            || order.options.skip_damaged
            || order.skip_privileges)
    {
        return Err(error!(
            InvalidParameterValue,
            "FOLLOW can only be used to restore a whole cluster to its latest state"
        )
        .with_hint(
            "Use RESTORE CLUSTER FROM 'url' FOLLOW. The only options allowed with it are CLUSTER, COLD, REPLICA \
             and KEEP",
        )
        .at(position));
    }
    Ok(Statement::Restore(Box::new(order), time))
}

/// Parses one option of RESTORE. REPLICA and KEEP have the same syntax as the database options.
fn option(cursor: &mut Cursor<'_>, order: &mut RestoreCommand) -> Result<()> {
    if cursor.eat("BACKUP") {
        cursor.eat_token(&Token::Eq);
        order.backup = Some(cursor.string()?);
    } else if cursor.eat("DAMAGED") {
        order.options.skip_damaged = two_valued_option(cursor, "DAMAGED", ["skip", "fail"])?;
    } else if cursor.eat("PRIVILEGES") {
        order.skip_privileges = two_valued_option(cursor, "PRIVILEGES", ["skip", "restore"])?;
    } else if cursor.eat("CLUSTER") {
        order.cluster = Some(cluster_id(cursor)?);
    } else if let Some(table) = &mut order.table {
        let hint = "Valid options for RESTORE TABLE are BACKUP, CHILD_PREFIX, CLUSTER, DAMAGED and PRIVILEGES";
        cursor.expect("CHILD_PREFIX").map_err(|error| error.with_hint(hint))?;
        cursor.eat_token(&Token::Eq);
        table.child_prefix = Some(cursor.string()?);
    } else if cursor.eat("COLD") {
        order.options.downloads_cold = two_valued_option(cursor, "COLD", ["download", "attach"])?;
    } else {
        match cursor.is_any(&["REPLICA", "KEEP"]).then(|| database::option(cursor, true)).transpose()? {
            Some(DatabaseOption::Replica(replica)) => order.options.replica = Some(replica),
            Some(DatabaseOption::KeepMinutes(keep)) => order.options.keep_minutes = Some(keep),
            _ => {
                return Err(cursor.unexpected().with_hint(
                    "Valid options for RESTORE are BACKUP, CLUSTER, COLD, DAMAGED, KEEP, PRIVILEGES and REPLICA",
                ));
            }
        }
    }
    Ok(())
}

/// Parses a reference to a cluster as SHOW CLUSTER prints it: its name in quotes, or its numeric ID.
fn cluster_id(cursor: &mut Cursor<'_>) -> Result<u64> {
    cursor.eat_token(&Token::Eq);
    if !cursor.is_string() {
        return cursor.integer().map(|id| u64::from_ne_bytes(id.to_ne_bytes()));
    }
    let position = cursor.position();
    let name = cursor.string()?;
    u64::from_str_radix(&name, 16).map_err(|_| {
        error!(InvalidParameterValue, "invalid value for CLUSTER: \"{name}\"")
            .with_hint("A cluster name consists of 16 hexadecimal digits; see SHOW BACKUPS or SHOW CLUSTER")
            .at(position)
    })
}

/// Parses an optional `WITH (…)` clause, calling `option` for each item in it.
pub(super) fn with_options(cursor: &mut Cursor<'_>, option: impl FnMut(&mut Cursor<'_>) -> Result<()>) -> Result<()> {
    if cursor.eat("WITH") { cursor.parenthesized(option).map(drop) } else { Ok(()) }
}

/// Parses the value of the option `name`. Returns true for `first` and false for `second`, and rejects other values.
pub(super) fn two_valued_option(cursor: &mut Cursor<'_>, name: &str, [first, second]: [&str; 2]) -> Result<bool> {
    cursor.eat_token(&Token::Eq);
    let position = cursor.position();
    let value = cursor.option_value()?.to_ascii_lowercase();
    if value != first && value != second {
        return Err(error!(InvalidParameterValue, "{name} must be '{first}' or '{second}'").at(position));
    }
    Ok(value == first)
}

/// Parses `CLUSTER [WAL_ARCHIVE 'url'] [ARCHIVE_INTERVAL n]` after ALTER.
pub(super) fn archive_cluster(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("CLUSTER")?;
    let mut options = Vec::new();
    while cursor.is_any(&["WAL_ARCHIVE", "ARCHIVE_INTERVAL"]) {
        options.push(database::option(cursor, true)?);
    }
    Ok(Statement::ArchiveCluster(options))
}

/// Parses `STORE ['url']` after ALTER CLUSTER CLAIM.
pub(super) fn claim_store(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("STORE")?;
    Ok(Statement::ClaimStore(if cursor.at_end() { None } else { Some(cursor.string()?) }))
}

/// Parses `PROMOTE STANDBY [FORCE]`.
pub(super) fn promote(cursor: &mut Cursor<'_>) -> Result<Statement> {
    cursor.expect("PROMOTE")?;
    cursor.expect("STANDBY")?;
    Ok(Statement::Promote { force: cursor.eat("FORCE") })
}

/// Parses what follows SHOW if it is `BACKUPS [FROM 'url']`, `BACKUP SCHEDULES`, `ARCHIVED DDL [FROM 'url'] [DATABASE
/// d] [SINCE 't']`, `COLD STORAGE` or `WAL ARCHIVE`. Returns `None` otherwise.
pub(super) fn show(cursor: &mut Cursor<'_>) -> Result<Option<Show>> {
    if cursor.eat_all(&["BACKUP", "SCHEDULES"]) {
        return Ok(Some(Show::BackupSchedules));
    }
    if cursor.eat_all(&["ARCHIVED", "DDL"]) {
        let url = cursor.eat("FROM").then(|| cursor.string()).transpose()?;
        let database = cursor.eat("DATABASE").then(|| cursor.identifier()).transpose()?;
        let filter = DdlFilter { url, database, since_ms: None };
        let since = time_clause(cursor, "SINCE")?;
        return Ok(Some(Show::ArchivedDdl(Box::new(ShowArchivedDdl { filter, since }))));
    }
    if cursor.eat_all(&["COLD", "STORAGE"]) {
        return Ok(Some(Show::Thing("cold_storage".to_owned())));
    }
    if cursor.eat("BACKUPS") {
        return Ok(Some(Show::Backups(if cursor.eat("FROM") { cursor.string()? } else { String::new() })));
    }
    Ok(cursor.eat_all(&["WAL", "ARCHIVE"]).then_some(Show::WalArchive))
}
