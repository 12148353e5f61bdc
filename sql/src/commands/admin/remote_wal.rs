//! The WAL_REMOTE and LINGER options. Invalid combinations are rejected before anything is changed, and statements that
//! change nothing still wait for the remote WAL.

use model::options::DatabaseOptions;
use model::recovery::backup::BackupCommand;
use model::recovery::remote_wal_replica_error;
use model::write::WriteBatch;
use model::{DatabaseId, Result, error};

use super::backup::{archive_options, send_backup_command};
use crate::statement::{StatementContext, resolve};
use syntax::statement::{DatabaseOption, TableName};

/// Returns the WAL_REMOTE URL and the LINGER in milliseconds from a statement's options. If an option is repeated, its
/// last value counts.
pub(crate) fn remote_wal_options(given: &[DatabaseOption]) -> (Option<String>, Option<u32>) {
    given.iter().fold((None, None), |(url, linger), option| match option {
        DatabaseOption::WalRemote(url) => (Some(url.clone()), linger),
        DatabaseOption::LingerMs(ms) => (url, Some(*ms)),
        _ => (url, linger),
    })
}

fn find_topic(given: &[DatabaseOption]) -> Option<String> {
    given.iter().rev().find_map(|option| if let DatabaseOption::Via(url) = option { Some(url.clone()) } else { None })
}

/// Returns whether an ALTER DATABASE sets only options of the remote WAL. Such a statement must not wait for the
/// object store, so that the remote WAL can be disabled while the store is unreachable.
pub(crate) fn sets_only_remote_wal(given: &[DatabaseOption]) -> bool {
    given.iter().all(|option| {
        matches!(option, DatabaseOption::WalRemote(_) | DatabaseOption::LingerMs(_) | DatabaseOption::Via(_))
    })
}

/// Validates the remote WAL options before anything is changed. `options` are the options that the database will
/// have, and `database` is `None` for a new one.
pub(crate) async fn check_remote_wal(
    context: &mut StatementContext,
    given: &[DatabaseOption],
    options: &DatabaseOptions,
    database: Option<DatabaseId>,
) -> Result<()> {
    let (url, linger_ms) = remote_wal_options(given);
    let was_remote = database.is_some_and(|id| context.plane().catalog().remote_wals.contains_key(&id));
    let is_remote = url.as_ref().map_or(was_remote, |url| !url.is_empty());
    if linger_ms.is_some() && !is_remote {
        return Err(
            error!(InvalidParameterValue, "LINGER requires a remote WAL").with_hint("Specify WAL_REMOTE 'url' as well")
        );
    }
    if find_topic(given).is_some() && !(is_remote && url.is_some()) {
        return Err(error!(InvalidParameterValue, "VIA requires WAL_REMOTE 'url' in the same statement"));
    }
    if !was_remote && !is_remote {
        return Ok(());
    }
    if options.replica != 1 {
        return Err(remote_wal_replica_error());
    }
    if archive_options(given) != (None, None) {
        return Err(error!(FeatureNotSupported, "WAL_ARCHIVE and ARCHIVE_INTERVAL cannot be combined with WAL_REMOTE")
            .with_hint("A remote WAL also serves as an archive for RESTORE and standbys. WAL_REMOTE '' disables it"));
    }
    match url.filter(|_| is_remote) {
        Some(url) => {
            send_backup_command(context, BackupCommand::ProbeRemote(url, find_topic(given)), "").await.map(drop)
        }
        None => Ok(()),
    }
}

/// Waits until earlier changes to the table's database have reached its remote WAL. A statement that changed
/// nothing needs this too: it may be a retry after an unknown outcome (40003), and must not report success before
/// the first attempt's changes are durable.
pub(crate) async fn await_remote_wal(context: &StatementContext, table: &TableName) -> Result<()> {
    let catalog = context.plane().catalog();
    if catalog.remote_wals.is_empty() || context.transaction.is_open() {
        return Ok(());
    }
    // If the database does not exist, there is no remote WAL to wait for.
    match resolve::database_of(context.plane(), &context.name_scope(), table).await {
        Ok(database) if catalog.remote_wals.contains_key(&database.id) => {
            context.plane().write(WriteBatch { database: database.id, changes: Vec::new() }).await.map(drop)
        }
        _ => Ok(()),
    }
}

/// Applies the WAL_REMOTE and LINGER options, if they were given.
pub(crate) async fn set_remote_wal(context: &mut StatementContext, name: &str, given: &[DatabaseOption]) -> Result<()> {
    let (url, linger_ms) = remote_wal_options(given);
    if url.is_some() || linger_ms.is_some() {
        let database = resolve::database(context.plane(), name).await?.id;
        send_backup_command(context, BackupCommand::Remote { database, url, topic: find_topic(given), linger_ms }, "")
            .await?;
    }
    Ok(())
}
