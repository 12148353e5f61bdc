//! Catalog changes for backups, restores, WAL archives and standby clusters. The jobs themselves run in
//! `node/recovery/`.

pub(crate) mod archival;
mod archive;
pub(crate) mod erasures;
pub(crate) mod remote;
pub(crate) mod rename;
mod restore;
mod schedule;
pub(crate) mod standby;
mod stores;

use std::sync::Arc;

use model::catalog::{Defined, User};
use model::moves::Purpose;
use model::recovery::{Backup, RecoveryChange, Restore};
use model::{Catalog, DatabaseId, Error, Result, error};

use super::{ROOT, moves};
pub(crate) use archive::INTERVAL_S;
pub(crate) use restore::is_untouched;

/// The maximum number of concurrent backups. Each one may keep obsolete runs on disk.
pub(crate) const BACKUPS_MAX: usize = 16;

/// The number of finished backups and restores whose outcome is kept.
const OUTCOMES_MAX: usize = 256;

/// Applies a change that concerns a backup, restore, WAL archive or standby.
pub(super) fn apply(catalog: &mut Catalog, change: &RecoveryChange, stamp_ms: i64) -> Result<Defined> {
    match change {
        RecoveryChange::BackUp(backup) => return back_up(catalog, backup, stamp_ms),
        RecoveryChange::BackedUp { transaction, time_ms, databases, notes } => {
            databases.iter().for_each(|(database, timeline)| backed_up(catalog, *database, *timeline, *time_ms));
            end(catalog, *transaction, Ok(notes.clone()));
        }
        RecoveryChange::Restore(wanted) => return restore::begin(catalog, Restore::clone(wanted), None, stamp_ms),
        RecoveryChange::Built { transaction, replica, damaged } => {
            restore::built(catalog, *transaction, *replica, damaged)
        }
        RecoveryChange::Failed(transaction, dnode, why) => {
            let error = Error::from(why.clone());
            // Raise an alert, because no client waits for a base backup, and the client of another job may have
            // disconnected.
            if end(catalog, *transaction, Err(error.clone())) == Defined::Done {
                moves::alert(
                    catalog,
                    *dnode,
                    "failed",
                    format!("backup or restore transaction {transaction} failed: {error}"),
                    stamp_ms,
                );
            }
        }
        RecoveryChange::Users(users, time_ms) => take_users(catalog, users, *time_ms),
        RecoveryChange::Archive { database, url, interval_s, timeline } => {
            archive::set(catalog, *database, (url.as_deref(), *interval_s), *timeline, stamp_ms)?;
        }
        RecoveryChange::Archived(timeline, news) => archive::hear(catalog, *timeline, news),
        RecoveryChange::Follow(options, cluster) => standby::begin(catalog, options, *cluster)?,
        RecoveryChange::Redefine { database, edit, numbers, epoch } => {
            standby::redefine(catalog, *database, edit.as_deref(), numbers, *epoch)?;
        }
        RecoveryChange::Followed { database, cut, until_ms, dropped } => {
            standby::followed(catalog, *database, *cut, *until_ms, *dropped)?;
        }
        RecoveryChange::Trouble(trouble) => standby::of(catalog)?.trouble.clone_from(trouble),
        RecoveryChange::Promote => standby::promote(catalog)?,
        RecoveryChange::RestoreWithPresets(wanted, presets) => {
            return restore::begin(catalog, Restore::clone(wanted), Some(presets), stamp_ms);
        }
        RecoveryChange::DatabasePresets(id, presets) => drop(catalog.presets.databases.insert(*id, presets.clone())),
        RecoveryChange::UserPresets(users) => catalog.presets.users.extend(users.clone()),
        RecoveryChange::Remote { database, linger_ms } => remote::set(catalog, *database, *linger_ms)?,
        RecoveryChange::Archival(change) => archival::apply(catalog, change, stamp_ms)?,
        RecoveryChange::MarkStore(store) => stores::mark(catalog, store),
        RecoveryChange::Rename(wanted, base) => return rename::apply(catalog, wanted, base, stamp_ms),
        RecoveryChange::Schedule(change) => return schedule::apply(catalog, change, stamp_ms),
        RecoveryChange::StoreUnusable(dnode, why) => {
            catalog.stores.unusable.remove(dnode);
            catalog.stores.unusable.extend(why.clone().map(|why| (*dnode, why)));
        }
        RecoveryChange::Erasure(database, statement, time_ms) => {
            erasures::record(catalog, *database, statement, time_ms.map_or(stamp_ms, |ms| stamp_ms.min(ms - 1)));
        }
    }
    Ok(Defined::Done)
}

/// Updates restores and WAL archives after any change has turned `old` into `catalog`.
pub(super) fn follow(old: &Catalog, catalog: &mut Catalog, stamp_ms: i64) {
    restore::settle(catalog);
    archival::follow(old, catalog, stamp_ms);
    erasures::prune(catalog);
    archive::note_edits(old, catalog, stamp_ms);
    stores::note_abandoned(old, catalog);
}

/// Removes the backup and archive state of a dropped database.
pub(super) fn forget(catalog: &mut Catalog, database: DatabaseId) {
    catalog.recovery.archives.remove(&database);
    catalog.recovery.backed_up.remove(&database);
    catalog.remote_logs.remove(&database);
    catalog.archival.drop_locks.remove(&database);
}

/// Returns the backups in progress, with their transaction ids.
pub(crate) fn backups(catalog: &Catalog) -> impl Iterator<Item = (u64, &Backup)> {
    let all = catalog.work.transactions.iter();
    all.filter_map(|(id, own)| if let Purpose::Backup(backup) = &own.purpose { Some((*id, backup)) } else { None })
}

/// Returns the restores in progress, with their transaction ids.
pub(crate) fn restores(catalog: &Catalog) -> impl Iterator<Item = (u64, &Arc<Restore>)> {
    catalog.work.transactions.iter().filter_map(|(id, own)| match &own.purpose {
        Purpose::Restore(restore) => Some((*id, restore)),
        _ => None,
    })
}

/// Ends a backup or restore and records its outcome. Does nothing if it has already ended.
pub(super) fn end(catalog: &mut Catalog, transaction: u64, outcome: Result<Vec<String>>) -> Defined {
    if catalog.work.transactions.remove(&transaction).is_none() {
        return Defined::Existed;
    }
    let outcomes = &mut catalog.recovery.outcomes;
    outcomes.push((transaction, outcome.map_err(Into::into)));
    outcomes.drain(..outcomes.len().saturating_sub(OUTCOMES_MAX));
    Defined::Done
}

fn back_up(catalog: &mut Catalog, backup: &Backup, stamp_ms: i64) -> Result<Defined> {
    backup.databases.iter().try_for_each(|id| super::database(catalog, *id).map(drop))?;
    if backups(catalog).count() >= BACKUPS_MAX {
        return Err(error!(ConfigurationLimitExceeded, "too many backups: {BACKUPS_MAX} are already in progress")
            .with_hint(
                "Use SHOW TRANSACTIONS to list them. One BACKUP statement can include any number of databases",
            ));
    }
    Ok(Defined::Transaction(moves::begin(catalog, Purpose::Backup(backup.clone()), stamp_ms)))
}

fn backed_up(catalog: &mut Catalog, database: DatabaseId, timeline: Option<u64>, time_ms: i64) {
    if catalog.database_by_id(database).is_some() {
        catalog.recovery.backed_up.insert(database, time_ms);
    }
    if let Some(own) = catalog.recovery.archives.get_mut(&database).filter(|own| Some(own.timeline) == timeline) {
        own.bases_ms = Some((own.bases_ms.map_or(time_ms, |(first, _)| first), time_ms));
        own.gaps.iter_mut().for_each(|gap| gap.to_ms = gap.to_ms.or(Some(time_ms)));
    }
}

/// Imports users from a backup or archive. A restore only adds the missing users, while a standby replaces its users
/// with the source's. This cluster's `root` is always kept.
fn take_users(catalog: &mut Catalog, users: &[User], time_ms: i64) {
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
