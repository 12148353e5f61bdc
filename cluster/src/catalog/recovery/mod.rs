//! Catalog changes for backups, restores, WAL archives and standby clusters. The jobs themselves run in
//! `backup/`, `restore/`, `wal_archive/` and `standby/`.

pub(crate) mod access;
pub(crate) mod archival;
mod archive;
pub(crate) mod cold;
pub(crate) mod erasures;
pub(crate) mod remote_wal;
pub(crate) mod rename;
mod restore;
mod schedule;
pub(crate) mod standby;
mod stores;

use std::sync::Arc;

use model::catalog::moves::TransactionKind;
use model::catalog::{CatalogOutcome, User};
use model::recovery::{Backup, RecoveryChange, Restore};
use model::{AlertKind, Catalog, DatabaseId, Error, Result, error};

use super::{ROOT, moves};
pub(crate) use archive::DEFAULT_ARCHIVE_INTERVAL_S;
pub(super) use restore::finish_restores;
pub(crate) use restore::is_empty_initial_database;

/// The maximum number of concurrent backups. Each one uses disk space, because it keeps data files that compaction
/// would otherwise delete.
pub(crate) const BACKUPS_MAX: usize = 16;

/// The number of finished backups and restores whose outcome is kept.
const OUTCOMES_MAX: usize = 256;

/// Applies a change that concerns a backup, restore, WAL archive or standby.
pub(super) fn apply(catalog: &mut Catalog, change: &RecoveryChange, stamp_ms: i64) -> Result<CatalogOutcome> {
    match change {
        RecoveryChange::BackUp(backup) => return begin_backup(catalog, backup, stamp_ms),
        RecoveryChange::BackedUp { transaction, time_ms, databases, notes } => {
            databases.iter().for_each(|(database, timeline)| record_backup(catalog, *database, *timeline, *time_ms));
            finish_job(catalog, *transaction, Ok(notes.clone()));
        }
        RecoveryChange::Restore(request) => return restore::begin(catalog, Restore::clone(request), None, stamp_ms),
        RecoveryChange::Built { transaction, replica, damaged } => {
            restore::record_built_replica(catalog, *transaction, *replica, damaged)
        }
        RecoveryChange::Failed(transaction, dnode, why) => {
            fail_job(catalog, *transaction, *dnode, why.clone().into(), stamp_ms)
        }
        RecoveryChange::Users(users, time_ms) => import_users(catalog, users, *time_ms),
        RecoveryChange::Archive { database, url, interval_s, timeline } => {
            archive::configure(catalog, *database, (url.as_deref(), *interval_s), *timeline, stamp_ms)?;
        }
        RecoveryChange::Archived(timeline, event) => archive::record_report(catalog, *timeline, event),
        RecoveryChange::Follow(options, cluster) => standby::begin(catalog, options, *cluster)?,
        RecoveryChange::ReplayMetadata { database, edit, numbers, epoch } => {
            standby::apply_source_schema(catalog, *database, edit.as_deref(), numbers, *epoch)?;
        }
        RecoveryChange::Replayed { database, cut: number, until_ms, dropped } => {
            standby::record_replay_progress(catalog, *database, *number, *until_ms, *dropped)?;
        }
        RecoveryChange::StandbyError(problem) => standby::standby_mut(catalog)?.error.clone_from(problem),
        RecoveryChange::Promote => standby::promote(catalog)?,
        RecoveryChange::RestoreWithPresets(request, presets) => {
            return restore::begin(catalog, Restore::clone(request), Some(presets), stamp_ms);
        }
        RecoveryChange::DatabasePresets(id, presets) => drop(catalog.presets.databases.insert(*id, presets.clone())),
        RecoveryChange::RestoreWithAccess(request, presets, saved) => {
            return access::begin_restore(catalog, request, presets, saved, stamp_ms);
        }
        RecoveryChange::DatabaseAccess(id, saved) => {
            standby::standby_mut(catalog)?;
            catalog.access.databases.insert(*id, Arc::clone(saved));
        }
        RecoveryChange::UsersWithAccess(users, saved, time_ms) => {
            access::import(catalog, users.as_deref(), saved, *time_ms)
        }
        RecoveryChange::UserPresets(users) => catalog.presets.users.extend(users.clone()),
        RecoveryChange::Remote { database, linger_ms } => remote_wal::configure(catalog, *database, *linger_ms)?,
        RecoveryChange::Archival(change) => archival::apply(catalog, change, stamp_ms)?,
        RecoveryChange::Cold(change) => cold::apply(catalog, change, stamp_ms),
        RecoveryChange::WalTopic(url, topic) => drop(catalog.wal_topics.insert(url.clone(), topic.clone())),
        RecoveryChange::Ownership(change) => catalog.store_ownership.apply(change),
        RecoveryChange::BackupLacks(database, url, rows) => {
            cold::record_partial_backup(catalog, *database, url, rows.as_deref())
        }
        RecoveryChange::MarkStore(store) => stores::record_marker(catalog, store),
        RecoveryChange::Rename(request, base) => return rename::apply(catalog, request, base, stamp_ms),
        RecoveryChange::Schedule(change) => return schedule::apply(catalog, change, stamp_ms),
        RecoveryChange::StoreUnusable(dnode, why) => {
            catalog.stores.unusable.remove(dnode);
            catalog.stores.unusable.extend(why.clone().map(|why| (*dnode, why)));
        }
        RecoveryChange::DestructiveDdl(database, statement, time_ms) => {
            erasures::record(catalog, *database, statement, time_ms.map_or(stamp_ms, |ms| stamp_ms.min(ms - 1)));
        }
    }
    Ok(CatalogOutcome::Done)
}

/// Also raises an alert, because no client waits for a base backup, and the client of another job may have
/// disconnected.
fn fail_job(catalog: &mut Catalog, transaction: u64, dnode: model::DnodeId, error: Error, stamp_ms: i64) {
    let text = format!("backup or restore transaction {transaction} failed: {error}");
    if finish_job(catalog, transaction, Err(error)) == CatalogOutcome::Done {
        moves::record_alert(catalog, dnode, AlertKind::Failed, text, stamp_ms);
    }
}

/// Runs after every catalog change, with `old` as the previous catalog. Starts archiving new databases, and
/// queues schema changes for the WAL archives.
pub(super) fn after_change(old: &Catalog, catalog: &mut Catalog, stamp_ms: i64) {
    archival::archive_new_databases(old, catalog, stamp_ms);
    erasures::prune(catalog);
    cold::prune(catalog);
    catalog.wal_topics.retain(|url, _| catalog.recovery.archives.values().any(|archive| archive.url == *url));
    archive::record_schema_changes(old, catalog, stamp_ms);
    stores::record_abandoned(old, catalog);
}

/// Removes the backup and archive state of a dropped database.
pub(super) fn remove_database_state(catalog: &mut Catalog, database: DatabaseId) {
    catalog.recovery.archives.remove(&database);
    catalog.recovery.backed_up.remove(&database);
    catalog.remote_wals.remove(&database);
    catalog.partial_backups.remove(&database);
    catalog.archival.drop_locks.remove(&database);
}

/// Returns the backups in progress, with their transaction ids.
pub(crate) fn backups(catalog: &Catalog) -> impl Iterator<Item = (u64, &Backup)> {
    let all = catalog.work.transactions.iter();
    all.filter_map(
        |(id, transaction)| {
            if let TransactionKind::Backup(backup) = &transaction.purpose { Some((*id, backup)) } else { None }
        },
    )
}

/// Returns the restores in progress, with their transaction ids.
pub(crate) fn restores(catalog: &Catalog) -> impl Iterator<Item = (u64, &Arc<Restore>)> {
    catalog.work.transactions.iter().filter_map(|(id, transaction)| match &transaction.purpose {
        TransactionKind::Restore(restore) => Some((*id, restore)),
        _ => None,
    })
}

/// Ends a backup or restore and records its outcome. Does nothing if it has already ended.
pub(super) fn finish_job(catalog: &mut Catalog, transaction: u64, outcome: Result<Vec<String>>) -> CatalogOutcome {
    if catalog.work.transactions.remove(&transaction).is_none() {
        return CatalogOutcome::Existed;
    }
    let outcomes = &mut catalog.recovery.outcomes;
    outcomes.push((transaction, outcome.map_err(Into::into)));
    outcomes.drain(..outcomes.len().saturating_sub(OUTCOMES_MAX));
    CatalogOutcome::Done
}

fn begin_backup(catalog: &mut Catalog, backup: &Backup, stamp_ms: i64) -> Result<CatalogOutcome> {
    backup.databases.iter().try_for_each(|id| super::database(catalog, *id).map(drop))?;
    if backups(catalog).count() >= BACKUPS_MAX {
        return Err(error!(ConfigurationLimitExceeded, "too many backups: {BACKUPS_MAX} are already in progress")
            .with_hint(
                "Use SHOW TRANSACTIONS to list them. One BACKUP statement can include any number of databases",
            ));
    }
    Ok(CatalogOutcome::Transaction(moves::begin_transaction(
        catalog,
        TransactionKind::Backup(backup.clone()),
        stamp_ms,
    )))
}

fn record_backup(catalog: &mut Catalog, database: DatabaseId, timeline: Option<u64>, time_ms: i64) {
    if catalog.database_by_id(database).is_some() {
        catalog.recovery.backed_up.insert(database, time_ms);
    }
    if let Some(state) = catalog.recovery.archives.get_mut(&database).filter(|state| Some(state.timeline) == timeline) {
        state.bases_ms = Some((state.bases_ms.map_or(time_ms, |(first, _)| first), time_ms));
        state.gaps.iter_mut().for_each(|gap| gap.to_ms = gap.to_ms.or(Some(time_ms)));
    }
}

/// Imports users from a backup or archive. A restore only adds the missing users, while a standby replaces its users
/// with the source's. This cluster's `root` is always kept.
fn import_users(catalog: &mut Catalog, users: &[User], time_ms: i64) {
    if let Some(standby) = &mut catalog.recovery.standby {
        if time_ms <= standby.users_ms {
            return;
        }
        standby.users_ms = time_ms;
        catalog.users.retain(|name, _| name == ROOT);
    }
    for user in users {
        catalog.users.entry(user.name.clone()).or_insert_with(|| user.clone());
    }
}
