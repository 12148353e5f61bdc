//! BACKUP, RESTORE and WAL_ARCHIVE. The cluster does the work, and the session reports the outcome.

use std::collections::BTreeSet;

use model::access::BACKUP;
use model::plane::{Command, Reply};
use model::recovery::backup::{BackupCommand, BackupOptions, RestoreCommand, ViewRewriter};
use model::recovery::schedule::ScheduleChange;
use model::schema::Table;
use model::{Precision, Result, error};
use sql_context::access::Need;

use super::compact::parse_time_bound;
use crate::statement::{StatementContext, resolve};
use crate::values::Notice;
use syntax::statement::{BackupSchedule, DatabaseOption, Show, Statement, TimeBound};

/// Returns the WAL_ARCHIVE URL and the ARCHIVE_INTERVAL in seconds from a statement's options. If an option is
/// repeated, its last value counts.
pub(crate) fn archive_options(given: &[DatabaseOption]) -> (Option<String>, Option<u32>) {
    given.iter().fold((None, None), |(url, interval), option| match option {
        DatabaseOption::WalArchive(url) => (Some(url.clone()), interval),
        DatabaseOption::ArchiveInterval(seconds) => (url, Some(*seconds)),
        _ => (url, interval),
    })
}

/// Checks BACKUP, SHOW BACKUPS or SHOW WAL ARCHIVE for a user who is not a superuser.
pub(crate) fn check_backup_role(context: &StatementContext, statement: &Statement) -> Result<()> {
    let refuse =
        |action: &str, hint: &str| Err(error!(InsufficientPrivilege, "permission denied to {action}").with_hint(hint));
    if !context.plane().catalog().principal(&context.current_user()).is_member_of(BACKUP) {
        return refuse("manage backups", "A superuser can grant the role marigraph_backup");
    }
    let url = match statement {
        Statement::BackUp { options, new_store, .. } | Statement::BackUpTables(_, options, new_store)
            if options.plain_users || *new_store =>
        {
            return refuse("use the backup options USERS and NEW_STORE", "Run the statement as a superuser");
        }
        Statement::BackUp { options: BackupOptions { url, .. }, .. }
        | Statement::BackUpTables(_, BackupOptions { url, .. }, _)
        | Statement::Show(Show::Backups(url)) => url,
        _ => return Ok(()),
    };
    if !context.engine.settings.backup_urls.iter().any(|allowed| is_within(url, allowed)) {
        return refuse("use this object store", "Use a URL at or below one in the server setting backup_urls");
    }
    Ok(())
}

fn is_within(url: &str, allowed: &str) -> bool {
    let below = url.strip_prefix(allowed).and_then(|rest| rest.strip_prefix('/'));
    url == allowed || below.is_some_and(|rest| rest.split('/').all(|part| part != ".."))
}

/// Sends a backup or recovery command to the cluster and returns `tag` as the command tag.
pub(crate) async fn send_backup_command(
    context: &mut StatementContext,
    order: BackupCommand,
    tag: &str,
) -> Result<String> {
    send_admin_command(context, Command::Recovery(order), tag).await
}

/// Sends an admin command to the cluster, forwards its notes to the client as notices, and returns `tag`.
pub(crate) async fn send_admin_command(context: &mut StatementContext, command: Command, tag: &str) -> Result<String> {
    if let Reply::Notices(notes) = context.engine.plane.admin(command).await? {
        for note in notes {
            match note.strip_prefix(model::recovery::backup::WARNING_PREFIX) {
                Some(message) => {
                    context.notices.push(Notice { severity: "WARNING", code: "01000", message: message.to_owned() })
                }
                None => context.notice("00000", note),
            }
        }
    }
    Ok(tag.to_owned())
}

/// Runs BACKUP for the named databases, or for all databases if `names` is empty.
pub(crate) async fn back_up(
    context: &mut StatementContext,
    names: &[String],
    options: BackupOptions,
    new_store: bool,
) -> Result<String> {
    let mut databases = BTreeSet::new();
    for name in names {
        databases.insert(resolve::database(context.plane(), name).await?.id);
    }
    if new_store {
        send_backup_command(context, BackupCommand::NewStore(options.url.clone()), "").await?;
    }
    send_backup_command(
        context,
        BackupCommand::BackUp { databases: databases.into_iter().collect(), options },
        "BACKUP",
    )
    .await
}

/// Runs BACKUP TABLE.
pub(crate) async fn back_up_tables(
    context: &mut StatementContext,
    tables: &[syntax::statement::TableName],
    options: BackupOptions,
    new_store: bool,
) -> Result<String> {
    let mut names = std::collections::BTreeMap::<_, BTreeSet<String>>::new();
    for table in tables {
        let found = resolve::table(context.plane(), &context.name_scope(), table, Need::Nothing).await?;
        names.entry(found.database.id).or_default().insert(match found.object {
            resolve::TableOrView::Table(Table::Relation(relation)) if relation.is_table() => relation.name.clone(),
            resolve::TableOrView::Table(Table::Child(child)) if found.database.relations.contains_key(&child.name) => {
                return Err(error!(DuplicateTable, "\"{}\" also names a table in a schema", child.name)
                    .with_hint("Back up its super table"));
            }
            resolve::TableOrView::Table(Table::Child(child)) => child.name,
            _ => {
                return Err(
                    error!(WrongObjectType, "\"{}\" is not a table", table.name).with_hint("Use BACKUP DATABASE")
                );
            }
        });
    }
    if new_store {
        send_backup_command(context, BackupCommand::NewStore(options.url.clone()), "").await?;
    }
    send_backup_command(context, BackupCommand::BackUpTables(names, options), "BACKUP").await
}

/// Runs RESTORE, to the point in time `time` if one is given.
pub(crate) async fn restore_databases(
    context: &mut StatementContext,
    mut order: RestoreCommand,
    time: Option<TimeBound>,
) -> Result<String> {
    order.time_ms = parse_time_ms(context, time.as_ref())?;
    order.view_rewriter = Some(ViewRewriter(syntax::parser::requalify));
    // In RESTORE TABLE, an empty database name stands for the session's current database.
    if let Some((from, into)) = &mut order.database {
        [from, into].into_iter().filter(|name| name.is_empty()).for_each(|name| name.clone_from(&context.database));
    }
    send_backup_command(context, BackupCommand::Restore(order), "RESTORE").await
}

/// Runs CREATE BACKUP SCHEDULE or DROP BACKUP SCHEDULE.
pub(crate) async fn define_schedule(context: &mut StatementContext, mut statement: BackupSchedule) -> Result<String> {
    if let ScheduleChange::Create { schedule, .. } = &mut statement.change {
        schedule.at_ms = parse_time_ms(context, statement.at.as_ref())?.unwrap_or(context.now_us() / 1_000);
        schedule.databases.sort();
        schedule.databases.dedup();
        for name in &schedule.databases {
            resolve::database(context.plane(), name).await?;
        }
    }
    let tag = statement.command_tag();
    send_backup_command(context, BackupCommand::Schedule(statement.change), tag).await
}

/// Parses a time in the session's time zone into milliseconds since the epoch, rounding down.
pub(crate) fn parse_time_ms(context: &StatementContext, time: Option<&TimeBound>) -> Result<Option<i64>> {
    time.map(|time| Ok(parse_time_bound(context, time, Precision::Micro)?.div_euclid(1_000))).transpose()
}

/// Validates the WAL archive options before anything is changed. `archived` is whether the database already has an
/// archive.
pub(crate) async fn check_archive(
    context: &mut StatementContext,
    given: &[DatabaseOption],
    archived: bool,
) -> Result<()> {
    match archive_options(given) {
        (Some(url), _) if !url.is_empty() => {
            send_backup_command(context, BackupCommand::Probe(url), "").await.map(drop)
        }
        (None, Some(_)) if !archived => Err(error!(InvalidParameterValue, "ARCHIVE_INTERVAL requires a WAL archive")
            .with_hint("Specify WAL_ARCHIVE 'url' as well")),
        _ => Ok(()),
    }
}

/// Runs ALTER CLUSTER WAL_ARCHIVE.
pub(crate) async fn archive_cluster(context: &mut StatementContext, given: &[DatabaseOption]) -> Result<String> {
    check_archive(context, given, context.plane().catalog().archival.cluster.is_some()).await?;
    let (url, interval_s) = archive_options(given);
    send_backup_command(context, BackupCommand::ArchiveCluster { url, interval_s }, "ALTER CLUSTER").await
}

/// Waits for the first base backup of a new database if it inherits the cluster-wide WAL archive. A database
/// inherits that archive unless its options specify WAL_ARCHIVE.
pub(crate) async fn await_cluster_archive(
    context: &mut StatementContext,
    name: &str,
    given: &[DatabaseOption],
) -> Result<()> {
    let catalog = context.plane().catalog();
    let archived =
        catalog.database(name).map(|database| database.id).filter(|id| catalog.recovery.archives.contains_key(id));
    if let Some(database) = archived.filter(|id| !catalog.remote_wals.contains_key(id))
        && archive_options(given) == (None, None)
    {
        send_backup_command(context, BackupCommand::Archive { database, url: None, interval_s: None }, "").await?;
    }
    Ok(())
}

/// Applies the WAL_ARCHIVE and ARCHIVE_INTERVAL options, if they were given.
pub(crate) async fn set_archive(context: &mut StatementContext, name: &str, given: &[DatabaseOption]) -> Result<()> {
    let (url, interval_s) = archive_options(given);
    if url.is_some() || interval_s.is_some() {
        let database = resolve::database(context.plane(), name).await?.id;
        send_backup_command(context, BackupCommand::Archive { database, url, interval_s }, "").await?;
    }
    Ok(())
}
