//! Applies [`ArchivalChange`]s, and enables the cluster-wide WAL archive for new databases.

use model::catalog::{CatalogChange, Database};
use model::recovery::archival::{ArchivalChange, ClusterArchive};
use model::{Catalog, DatabaseId, Result, error, fail, feature_level};

use super::archive::{self, DEFAULT_ARCHIVE_INTERVAL_S};
use super::{is_empty_initial_database, standby};
use crate::catalog::database;

/// The number of archive author ids that the catalog remembers per dnode. They let the cluster recognize the archive
/// segments that the dnode wrote while shutting down.
///
/// One id is not enough. While the object store is unreachable, a dnode may restart several times before such a segment
/// is read.
const STOP_AUTHORS_MAX: usize = 64;

/// Applies an [`ArchivalChange`] to the catalog. Examples are setting the cluster's WAL_ARCHIVE, and blocking writes to
/// a database that is being dropped.
pub(super) fn apply(catalog: &mut Catalog, change: &ArchivalChange, stamp_ms: i64) -> Result<()> {
    match change {
        ArchivalChange::SetClusterArchive { url, interval_s, seed } => {
            set_cluster_archive(catalog, url.as_deref(), *interval_s, *seed, stamp_ms)?;
        }
        ArchivalChange::Lock(id, lock) => {
            let name = database(catalog, *id)?.name.clone();
            if catalog.archival.drop_locks.entry(*id).or_insert(*lock) != lock {
                fail!(ObjectInUse, "database \"{name}\" is being dropped by another session");
            }
        }
        ArchivalChange::Unlock(id, lock) => {
            catalog.archival.drop_locks.retain(|database, held| (database, &*held) != (id, lock))
        }
        ArchivalChange::RegisterStopAuthor(dnode, author) => {
            let all = &mut catalog.archival.stop_authors;
            all.retain(|dnode, _| catalog.dnodes.contains_key(dnode));
            let authors = all.entry(*dnode).or_default();
            authors.push(*author);
            authors.drain(..authors.len().saturating_sub(STOP_AUTHORS_MAX));
        }
        ArchivalChange::Replaced(url, Some(successor)) => _ = catalog.successors.insert(url.clone(), *successor),
        ArchivalChange::Replaced(url, None) => _ = catalog.successors.remove(url),
        ArchivalChange::FollowSuccessor(cluster) => standby::switch_source(catalog, *cluster)?,
    }
    Ok(())
}

/// Rejects dropping an archived database unless its writers are locked out. Otherwise writes could be acknowledged
/// after the last archive segment.
pub(in crate::catalog) fn check_drop_lock(catalog: &Catalog, change: &CatalogChange) -> Result<()> {
    let CatalogChange::DropDatabase { database: id } = change else { return Ok(()) };
    let is_locked = catalog.archival.drop_locks.contains_key(id);
    if catalog.level < feature_level::FINAL_SEGMENTS || is_locked || !catalog.recovery.archives.contains_key(id) {
        return Ok(());
    }
    let name = &database(catalog, *id)?.name;
    Err(error!(
        ObjectNotInPrerequisiteState,
        "cannot drop database \"{name}\": its WAL archive may lack the latest writes"
    )
    .with_hint("Run the statement again"))
}

/// Returns the databases that use the cluster-wide WAL archive, except those with a remote WAL.
pub(crate) fn in_cluster_archive(catalog: &Catalog) -> Vec<DatabaseId> {
    let url = catalog.archival.cluster.as_ref().map(|setting| &setting.url);
    let archives = catalog.recovery.archives.iter();
    archives
        .filter(|(id, state)| Some(&state.url) == url && !catalog.remote_wals.contains_key(id))
        .map(|(id, _)| *id)
        .collect()
}

/// Returns the databases that need an archive and have none.
pub(crate) fn list_unarchived(catalog: &Catalog) -> impl Iterator<Item = &Database> {
    let all = catalog.databases.values().map(|database| &**database);
    all.filter(|database| needs_archive(catalog, database) && !catalog.recovery.archives.contains_key(&database.id))
}

/// Returns whether a database should have a WAL archive. A standby's databases should not, and neither should an empty
/// `postgres` database: a new cluster would back it up at once, and a restore would then pick that backup as the
/// newest.
fn needs_archive(catalog: &Catalog, database: &Database) -> bool {
    !catalog.is_standby() && !is_empty_initial_database(database)
}

fn set_cluster_archive(
    catalog: &mut Catalog,
    url: Option<&str>,
    interval_s: Option<u32>,
    seed: u64,
    stamp_ms: i64,
) -> Result<()> {
    let mut databases = in_cluster_archive(catalog);
    let old = catalog.archival.cluster.take();
    let interval_s = interval_s.or(old.as_ref().map(|old| old.interval_s)).unwrap_or(DEFAULT_ARCHIVE_INTERVAL_S);
    let new_url = match (url, old) {
        (Some(""), _) => {
            return databases.iter().try_for_each(|id| archive::configure(catalog, *id, (url, None), 0, stamp_ms));
        }
        (Some(url), _) => url.to_owned(),
        (None, Some(old)) => old.url,
        (None, None) => {
            return Err(error!(ObjectNotInPrerequisiteState, "the cluster has no WAL archive")
                .with_hint("Specify WAL_ARCHIVE 'url' together with ARCHIVE_INTERVAL"));
        }
    };
    catalog.archival.cluster = Some(ClusterArchive { url: new_url, interval_s, seed });
    databases.extend(in_cluster_archive(catalog));
    if url.is_some() {
        databases.extend(list_unarchived(catalog).map(|database| database.id));
    }
    databases.into_iter().try_for_each(|id| enable_cluster_archive(catalog, id, stamp_ms))
}

fn enable_cluster_archive(catalog: &mut Catalog, database: DatabaseId, stamp_ms: i64) -> Result<()> {
    let Some(ClusterArchive { url, interval_s, seed }) = catalog.archival.cluster.clone() else { return Ok(()) };
    // The timestamp distinguishes two copies of a cluster, which have the same seed and counter.
    let timeline = seed ^ catalog.recovery.last_archive.rotate_right(20) ^ stamp_ms.cast_unsigned();
    archive::configure(catalog, database, (Some(&url), Some(interval_s)), timeline, stamp_ms)
}

/// Enables the cluster-wide WAL archive for the databases that were created, restored or promoted from standby since
/// the previous catalog, `old`.
pub(super) fn archive_new_databases(old: &Catalog, catalog: &mut Catalog, stamp_ms: i64) {
    if catalog.archival.cluster.is_none() {
        return;
    }
    let is_new = |id: &DatabaseId| old.database_by_id(*id).is_none_or(|before| !needs_archive(old, before));
    for id in list_unarchived(catalog).map(|database| database.id).filter(is_new).collect::<Vec<_>>() {
        enable_cluster_archive(catalog, id, stamp_ms).expect("the database exists and the setting has a URL");
    }
}
