//! Implements the WAL_ARCHIVE option of a database and of the cluster, which decides which databases are archived and
//! where.
//!
//! An archive that is turned off first gets a last segment with the remaining writes, and then a closing segment that
//! tells standbys that it has ended.

use archive::ArchiveSegment;
use futures::future::join_all;
use model::recovery::archival::ArchivalChange;
use model::recovery::{ArchiveState, RecoveryChange};
use model::{Catalog, DatabaseId, Result, error};
use tokio::time::timeout;

use super::WalArchiver;
use crate::catalog::recovery::archival::{in_cluster_archive, list_unarchived};

impl WalArchiver {
    /// Runs ALTER DATABASE … WAL_ARCHIVE. Returns the notices for the client.
    pub(crate) async fn set_database_archive(
        &self,
        database: DatabaseId,
        url: Option<String>,
        interval_s: Option<u32>,
    ) -> Result<Vec<String>> {
        let url = self.canonical_url(url)?;
        let timeline = self.context.world.randomness.id();
        let change = RecoveryChange::Archive { database, url: url.clone(), interval_s, timeline };
        let mut notes = self.change_archives(&[database], url.as_deref(), change).await?;
        notes.extend(self.await_base_backups(&[database]).await);
        notes.extend(self.stores.warn_of_other_clusters(url.as_deref()).await);
        Ok(notes)
    }

    /// Runs ALTER CLUSTER WAL_ARCHIVE. Returns the notices for the client.
    pub(crate) async fn set_cluster_archive(
        &self,
        url: Option<String>,
        interval_s: Option<u32>,
    ) -> Result<Vec<String>> {
        let before = self.router.refresh().await?;
        let url = self.canonical_url(url)?;
        let seed = self.context.world.randomness.id();
        let change = ArchivalChange::SetClusterArchive { url: url.clone(), interval_s, seed };
        let mut notes = self.change_archives(&in_cluster_archive(&before), url.as_deref(), change.into()).await?;

        let catalog = self.context.catalog();
        notes.extend(self.await_base_backups(&in_cluster_archive(&catalog)).await);
        // A standby intentionally shares the object store with its source.
        if !catalog.is_standby() {
            notes.extend(self.stores.warn_of_other_clusters(url.as_deref()).await);
        }

        let cluster_url = catalog.archival.cluster.as_ref().map(|setting| &setting.url);
        for (name, database) in &catalog.databases {
            let other = catalog.recovery.archives.get(&database.id).filter(|state| Some(&state.url) != cluster_url);
            notes.extend(other.map(|state| format!("database \"{name}\" keeps its own archive in {}", state.url)));
        }
        if catalog.is_standby() && cluster_url.is_some() {
            notes.push("this cluster is a standby: its databases are archived once it is promoted".to_owned());
        }
        Ok(notes)
    }

    fn canonical_url(&self, url: Option<String>) -> Result<Option<String>> {
        match url {
            Some(url) if !url.is_empty() => Ok(Some(self.stores.open_store(&url)?.url().to_owned())),
            other => Ok(other),
        }
    }

    /// Archives the pending writes of `databases`, and then commits `change` to their archive settings. `url` is the
    /// new object store, or `None` if it stays the same. A failure to archive only yields a notice, so that a failing
    /// store can always be replaced.
    pub(super) async fn change_archives(
        &self,
        databases: &[DatabaseId],
        url: Option<&str>,
        change: RecoveryChange,
    ) -> Result<Vec<String>> {
        let before = self.router.refresh().await?;
        let is_ending = |state: &ArchiveState| url.is_some_and(|url| url != state.url);

        // An archive that ends before its first segment leaves nothing in the object store.
        let needs_segment = |id: &&DatabaseId| {
            before.recovery.archives.get(id).is_some_and(|state| state.segments > 0 || !is_ending(state))
        };
        let databases: Vec<DatabaseId> = databases.iter().filter(needs_segment).copied().collect();
        let results = join_all(databases.iter().map(|database| self.await_segment(*database))).await;
        // Read the state of the archives before the change removes or replaces it.
        let catalog = self.router.refresh().await?;
        self.router.apply_recovery_change(change).await?;

        let mut notes = Vec::new();
        for (database, result) in databases.into_iter().zip(results) {
            let Some(state) = catalog.recovery.archives.get(&database) else { continue };
            let name = database_name_of(&catalog, database);
            if let Err(error) = result {
                notes.push(format!(
                    "the archive of database \"{name}\" in {} lacks the last writes: {error}",
                    state.url
                ));
            } else if is_ending(state)
                && let Err(error) = self.close_timeline(state, false).await
            {
                notes.push(format!(
                    "could not notify standbys that the WAL archive of database \"{name}\" has ended: {error}"
                ));
            }
        }
        Ok(notes)
    }

    /// Requests an archive segment and waits for it, with a timeout in case the object store hangs.
    pub(crate) async fn await_segment(&self, database: DatabaseId) -> Result<()> {
        let limit = self.stores.store_timeout();
        timeout(limit, self.request_segment(database))
            .await
            .map_err(|_| error!(IoError, "writing an archive segment timed out after {limit:?}"))?
    }

    /// Appends an empty segment that marks the end of a WAL archive for standbys and restores. `dropped` says whether
    /// the database was dropped, as opposed to archiving being turned off.
    pub(super) async fn close_timeline(&self, state: &ArchiveState, dropped: bool) -> Result<()> {
        let archive = self.stores.open_store(&state.url)?;
        let mut last = archive.read_segment(state.timeline, state.segments.saturating_sub(1)).await?;
        while !last.dropped && !last.ended {
            last = archive
                .create_segment(state.timeline, ArchiveSegment { dropped, ended: !dropped, ..last.empty_successor() })
                .await?;
        }
        Ok(())
    }

    /// Waits briefly for the first base backup of each archived database. Returns a notice for each database that still
    /// has none.
    async fn await_base_backups(&self, databases: &[DatabaseId]) -> Vec<String> {
        let results = join_all(databases.iter().map(|database| self.await_base_backup(*database))).await;
        let catalog = self.context.catalog();
        let waiting = databases
            .iter()
            .zip(results)
            .filter(|(_, has_base_backup)| !has_base_backup)
            .map(|(id, _)| database_name_of(&catalog, *id));
        waiting
            .map(|name| {
                format!("database \"{name}\" cannot be restored until it has a base backup: see SHOW WAL ARCHIVE")
            })
            .collect()
    }

    /// Returns a notice for each of these restored or promoted databases that is not yet protected by a WAL archive.
    pub(crate) async fn protection_notices(&self, databases: &[DatabaseId]) -> Vec<String> {
        let mut notes = self.await_base_backups(databases).await;
        let catalog = self.context.catalog();
        notes.extend(list_unarchived(&catalog).filter(|database| databases.contains(&database.id)).map(|database| {
            let name = &database.name;
            format!(
                "database \"{name}\" is unprotected: it is not archived until WAL_ARCHIVE is set for it or the cluster"
            )
        }));
        notes
    }
}

fn database_name_of(catalog: &Catalog, database: DatabaseId) -> &str {
    catalog.database_by_id(database).map_or("", |database| &database.name)
}
