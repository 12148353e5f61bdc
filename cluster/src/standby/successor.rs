//! Detects whether another cluster has continued the databases of a standby's source in the same object store.
//!
//! A cluster that has taken over the remote WAL has fenced the source, so the standby follows that new owner. Any other
//! successor, such as a restored cluster or another promoted standby, may be running alongside the source. The standby
//! is then stuck until an operator decides.

use archive::{Archive, BackupCriteria, ListedBackup, Manifest, choose_base_backups, format_time_ms};
use model::catalog::Database;
use model::recovery::Standby;
use model::{Catalog, Result, fail};

use crate::catalog::recovery::is_empty_initial_database;

/// Checks whether the standby's source has lost its remote WAL to another cluster. Returns the id of the new owner once
/// the takeover is complete.
pub(super) async fn find_new_owner(archive: &Archive, standby: &Standby) -> Result<Option<u64>> {
    let owners = archive.list_owners().await?;
    let was_owner = owners.iter().any(|owner| owner.source == standby.cluster);
    Ok(owners.last().map(|last| last.source).filter(|source| was_owner && *source != standby.cluster))
}

/// Checks that the standby can follow `heir`, the cluster that has taken over the source's remote WAL.
///
/// `heir` must have all of the standby's databases. Otherwise the standby would hold databases from two clusters, whose
/// table ids would collide.
pub(super) fn check_new_owner(catalog: &Catalog, backups: &[ListedBackup], heir: u64) -> Result<()> {
    let taken_over = format!("cluster {heir:016x} has taken over the remote WAL of the source");
    let bases = choose_base_backups(backups, BackupCriteria { cluster: Some(heir), ..BackupCriteria::default() })?;
    let is_missing = |database: &&Database| {
        !is_empty_initial_database(database) && bases.iter().all(|(_, base)| base.name() != database.name)
    };
    if let Some(Database { name, .. }) = catalog.databases.values().map(|database| &**database).find(is_missing) {
        fail!(
            ObjectNotInPrerequisiteState,
            "{taken_over}, but has no backup of database \"{name}\": restore and archive the database in that \
             cluster, or set up a new standby"
        );
    }
    Ok(())
}

/// Fails if another cluster appears to have replaced the standby's source. The evidence is that it was
/// `promoted`, or has a backup of one of the standby's databases that is newer than the replayed data.
pub(super) fn check_no_successor(catalog: &Catalog, backups: &[ListedBackup], promoted: Option<u64>) -> Result<()> {
    if let Some(other) = promoted {
        fail!(
            ObjectNotInPrerequisiteState,
            "cluster {other:016x} has replaced the source: set up a new standby to follow that cluster"
        );
    }
    let Some(standby) = &catalog.recovery.standby else { return Ok(()) };
    // Ignore the standby's own backups, which hold nothing that it lacks.
    let is_other = |manifest: &&Manifest| ![standby.cluster, catalog.cluster_id].contains(&manifest.cluster);
    let others = || backups.iter().filter_map(ListedBackup::complete).filter(is_other);
    for (name, followed) in &standby.databases {
        // A restore preserves the creation time, which distinguishes a copy from an unrelated database of the same
        // name.
        let created_ms = catalog.database(name).map(|database| database.created_ms);
        let continues = |other: &&Manifest| {
            let mut databases = other.databases.iter().map(|saved| &saved.slice.database);
            other.moment.began_ms > followed.until_ms
                && databases.any(|copy| copy.name == *name && Some(copy.created_ms) == created_ms)
        };
        if let Some(other) = others().find(continues) {
            fail!(
                ObjectNotInPrerequisiteState,
                "cluster {:016x} may have replaced the source, because it backed up database \"{name}\" after {}: \
                 set up a new standby to follow that cluster",
                other.cluster,
                format_time_ms(followed.until_ms)
            );
        }
    }
    Ok(())
}
