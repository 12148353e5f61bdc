//! Generates the tables that say what is unsafe: `ins_backups`, with the data that a disaster would cost, and
//! `ins_risks`. Neither reads an object store.

use model::Result;
use model::catalog::Database;
use model::options::FsyncPolicy;
use model::plane::{Command, Reply};
use model::recovery::ArchiveHealth;
use model::redundancy::GroupRedundancy;
use model::replication::Mode;

use crate::catalogs::CatalogContext;
use crate::catalogs::names::quote_ident;
use crate::catalogs::rows::{Cell, RowsBuilder, timestamp_cell};

/// The part of a database that would be lost with every dnode and its disk.
#[derive(Clone, Copy)]
enum Loss {
    Nothing,
    /// The writes of these last milliseconds, which the WAL archive lacks.
    ArchiveLag(i64),
    ReplicationLag,
    /// The writes of these milliseconds since the last backup.
    SinceBackup(i64),
    Unknown,
    Everything,
}

impl Loss {
    const fn describe(self) -> (&'static str, Option<i64>) {
        match self {
            Self::Nothing => ("nothing", None),
            Self::ArchiveLag(lag_ms) => ("archive lag", Some(lag_ms)),
            Self::ReplicationLag => ("replication lag", None),
            Self::SinceBackup(age_ms) => ("since backup", Some(age_ms)),
            Self::Unknown => ("unknown", None),
            Self::Everything => ("everything", None),
        }
    }
}

async fn list_local_stores(context: &CatalogContext) -> Result<Vec<String>> {
    Ok(if let Reply::LocalStores(urls) = context.plane.admin(Command::LocalStores).await? { urls } else { Vec::new() })
}

/// Returns the loss that the best copy outside the cluster leaves, and the reason. Copies in `local_stores` are lost
/// too.
fn estimate_loss(context: &CatalogContext, database: &Database, local_stores: &[String]) -> (Loss, &'static str) {
    let catalog = &context.catalog;
    let now_ms = context.now_us / 1000;
    let link = catalog.outbound(database.id).filter(|link| {
        !catalog.abandoned_links.contains(&link.link)
            && (link.mode == Mode::Async || !catalog.is_sync_suspended(database.id))
    });
    if catalog.recovery.standby.as_ref().is_some_and(|standby| standby.databases.contains_key(&database.name)) {
        return (Loss::Nothing, "This is a standby, and its primary has the data.");
    } else if link.is_some_and(|link| link.mode == Mode::Sync) {
        return (Loss::Nothing, "Writes wait for another cluster, provided its first copy is complete.");
    }
    let archive = catalog.recovery.archives.get(&database.id);
    if let Some(archive) = archive.filter(|archive| !local_stores.contains(&archive.url)) {
        match (&archive.health, archive.bases_ms) {
            (ArchiveHealth::Failing(_), _) => {
                return (Loss::Unknown, "The WAL archive is failing; SHOW WAL ARCHIVE says why.");
            }
            (_, None) => {}
            _ if catalog.remote_wals.contains_key(&database.id) => {
                return (Loss::Nothing, "Every acknowledged write is in the remote WAL.");
            }
            _ => return (Loss::ArchiveLag(archive.lag_ms(now_ms)), "Earlier writes are in the WAL archive."),
        }
    }
    // The catalog does not record which store has the last backup.
    let are_all_local = catalog.stores.marked.iter().all(|store| local_stores.contains(&store.url));
    match (catalog.recovery.backed_up.get(&database.id), archive) {
        _ if link.is_some() => (Loss::ReplicationLag, "The cluster that replicates it shows the lag."),
        (Some(time_ms), _) if local_stores.is_empty() => {
            (Loss::SinceBackup(now_ms - time_ms), "Earlier writes are in the last backup.")
        }
        (Some(_), _) if !are_all_local => (Loss::Unknown, "Its last backup may be on the same disk as the data."),
        (Some(_), Some(_)) => (Loss::Everything, "Its WAL archive is on the same disk as the data."),
        (Some(_), None) => (Loss::Everything, "Its backups are on the same disk as the data."),
        (None, Some(_)) => (Loss::Everything, "The WAL archive has no base backup yet."),
        (None, None) => (Loss::Everything, "It has no backup and no WAL archive."),
    }
}

/// Adds each database's last backup and estimated loss to `ins_backups`.
pub(super) async fn add_last_backups(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let local_stores = list_local_stores(context).await?;
    let to_seconds = |ms: i64| Cell::Float(ms.max(0) as f64 / 1000.0);
    for database in context.catalog.databases.values() {
        let time_ms = context.catalog.recovery.backed_up.get(&database.id).copied();
        let (loss, reason) = estimate_loss(context, database, &local_stores);
        let (loss, loss_ms) = loss.describe();
        rows.add([
            ("db_name", (&database.name).into()),
            ("last_backup", time_ms.map(timestamp_cell).into()),
            ("age_seconds", time_ms.map(|time_ms| to_seconds(context.now_us / 1000 - time_ms)).into()),
            ("loss", loss.into()),
            ("loss_seconds", loss_ms.map(to_seconds).into()),
            ("loss_reason", reason.into()),
        ]);
    }
    Ok(())
}

/// The name, the description and the remedy of a risk.
type Risk = (&'static str, String, String);

/// Adds one row to `ins_risks` for each failure that a database would not survive, and for each unprotected user.
pub(super) async fn add_risks(context: &CatalogContext, rows: &mut RowsBuilder) -> Result<()> {
    let Reply::Redundancy(redundancy) = context.plane.admin(Command::Redundancy).await? else { return Ok(()) };
    let local_stores = list_local_stores(context).await?;
    let catalog = &context.catalog;
    let mut add = |kind: &str, name: &str, (risk, detail, remedy): Risk| {
        rows.add([
            ("kind", kind.into()),
            ("name", name.into()),
            ("risk", risk.into()),
            ("detail", detail.into()),
            ("remedy", remedy.into()),
        ]);
    };

    for database in catalog.databases.values() {
        // A database depends on the mnode group as well as on its own vgroups.
        let is_needed =
            |group: &&GroupRedundancy| group.id == model::VgroupId::MNODE || database.vgroups.contains(&group.id);
        let groups: Vec<_> = redundancy.groups.iter().filter(is_needed).collect();
        for risk in list_database_risks(context, database, &groups, &local_stores) {
            add("database", &database.name, risk);
        }
    }

    for user in catalog.users.values() {
        let name = quote_ident(&user.name);
        if user.enabled && user.password.is_none() {
            let detail = "The server's account and root can log in without a password.".to_owned();
            add("user", &user.name, ("password", detail, format!("ALTER USER {name} PASSWORD '…'")));
        }
        // A role that cannot log in passes this grant to its members.
        if catalog.principal(&user.name).has_all_everywhere(&user.name) {
            let detail = "It has ALL ON *.*, so it can read, change and drop all data.".to_owned();
            let remedy = format!("GRANT {name} what it needs, and run REVOKE ALL ON *.* FROM {name}");
            add("user", &user.name, ("access", detail, remedy));
        }
    }
    Ok(())
}

/// Returns the failures that a database would not survive: of a dnode, a disk or the power. `groups` are the
/// database's vgroups and the mnodes.
fn list_database_risks(
    context: &CatalogContext,
    database: &Database,
    groups: &[&GroupRedundancy],
    local_stores: &[String],
) -> Vec<Risk> {
    let alter = format!("ALTER DATABASE {}", quote_ident(&database.name));
    let has_remote_wal = context.catalog.remote_wals.contains_key(&database.id);
    let mut risks = Vec::new();

    if let Some(weakest) = groups.iter().rfind(|group| group.failures_tolerated() < 1) {
        let remedy = match context.catalog.replica_hosts().count() {
            _ if has_remote_wal => "Be ready to start another server with recover_from".to_owned(),
            _ if weakest.missing_voters() > 0 => "Start or replace the dnodes that SHOW REDUNDANCY lists".to_owned(),
            ..3 => format!("Grow the cluster to three dnodes, and run {alter} REPLICA 3"),
            _ if weakest.id == model::VgroupId::MNODE => "CREATE MNODE ON DNODE n, until there are three".to_owned(),
            _ => format!("{alter} REPLICA 3"),
        };
        risks.push(("dnode", "The loss of one dnode makes it unavailable.".to_owned(), remedy));
    }

    let (loss, reason) = estimate_loss(context, database, local_stores);
    let lost = match loss {
        Loss::Nothing | Loss::ArchiveLag(_) | Loss::ReplicationLag => None,
        Loss::SinceBackup(_) => Some("its latest writes"),
        Loss::Unknown | Loss::Everything => Some("its data"),
    };
    if let Some(lost) = lost.filter(|_| groups.iter().any(|group| group.replicas_ready() < 2)) {
        let option = if has_remote_wal { "WAL_REMOTE" } else { "WAL_ARCHIVE" };
        risks.push((
            "disk",
            format!("The loss of one disk can destroy {lost}. {reason}"),
            format!("{alter} {option} 's3://bucket/prefix'"),
        ));
    }

    if database.options.fsync_policy() != FsyncPolicy::Always && !has_remote_wal {
        risks.push((
            "power",
            "A power failure can lose acknowledged writes.".to_owned(),
            format!("{alter} WAL_LEVEL 2 WAL_FSYNC_PERIOD 0"),
        ));
    }
    risks
}
