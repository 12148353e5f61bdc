//! Applies the WAL_REMOTE and LINGER options on the dnode that received the statement.
//!
//! A remote WAL starts as a WAL archive, and writers wait for it only once it has a base backup. Writes therefore
//! continue while a large database is being uploaded.

use archive::{Archive, OwnerRecord};
use futures::future::join_all;
use model::recovery::{ArchiveHealth, RecoveryChange};
use model::{DatabaseId, Result, error, fail};
use tokio::time::{Instant, timeout_at};

use super::RemoteWal;
use crate::catalog::recovery::archival::in_cluster_archive;
use crate::catalog::recovery::{backups, standby};
use crate::peers::recovery::RecoveryTask;

/// The default of the LINGER option, in milliseconds: the minimum interval between uploads to a remote WAL, during
/// which writes are batched.
const DEFAULT_LINGER_MS: u32 = 250;

impl RemoteWal {
    /// Checks that the object store at `url` works and does not hold another cluster's remote WAL. Returns the store,
    /// and the record that this cluster must write there, unless it is already the writer.
    pub(crate) async fn probe_remote_wal(&self, url: &str) -> Result<(Archive, Option<OwnerRecord>)> {
        let catalog = self.context.catalog();
        if catalog.is_standby() {
            return Err(standby::read_only_error());
        }
        let archive = self.archiver.open_archive_store(url).await?;
        archive.probe(self.context.world.randomness.id()).await?;
        let cluster = catalog.cluster_id;
        match archive.list_owners().await?.pop() {
            Some(last) if last.cluster == cluster => Ok((archive, None)),
            Some(other) if archive.list_succession(other.cluster).await?.pop() != Some(cluster) => {
                Err(error!(ObjectInUse, "{} holds the remote WAL of cluster {:016x}", archive.url(), other.cluster)
                    .with_hint(
                        "Use another prefix, or take over that remote WAL with `marigraph serve --recover-from`",
                    ))
            }
            last => Ok((
                archive,
                Some(OwnerRecord { number: last.map_or(0, |last| last.number + 1), cluster, source: cluster }),
            )),
        }
    }

    /// Starts, changes or, for an empty `url`, ends the remote WAL of a database. Returns the notices for the client.
    pub(crate) async fn set_remote_wal(
        &self,
        database: DatabaseId,
        url: Option<String>,
        topic: Option<String>,
        linger_ms: Option<u32>,
    ) -> Result<Vec<String>> {
        let old_linger_ms = self.router.refresh().await?.remote_wals.get(&database).copied();
        match (url.as_deref(), old_linger_ms) {
            (Some(""), None) => return Ok(Vec::new()),
            (Some(""), Some(_)) => return self.disable_remote_wal(database).await,
            (Some(url), _) => {
                self.prepare_remote_wal(database, url).await?;
                self.set_topic(url, topic.as_deref()).await?;
            }
            (None, None) => fail!(ObjectNotInPrerequisiteState, "the remote WAL was turned off by another statement"),
            (None, Some(_)) => {}
        }

        let linger_ms = linger_ms.or(old_linger_ms).or(Some(DEFAULT_LINGER_MS));
        self.router.apply_recovery_change(RecoveryChange::Remote { database, linger_ms }).await?;
        let notes = self.announce_remote_wal().await;
        self.await_remote_commit(database).await.map(|()| notes)
    }

    /// Claims the object store for this cluster, starts archiving a database to it, and waits for the first base
    /// backup.
    async fn prepare_remote_wal(&self, database: DatabaseId, url: &str) -> Result<()> {
        let (archive, claim) = self.probe_remote_wal(url).await?;
        let catalog = self.context.catalog();
        let url = archive.url();
        let is_own_choice = !in_cluster_archive(&catalog).contains(&database);
        if let Some(other) = catalog.recovery.archives.get(&database).filter(|state| state.url != url && is_own_choice)
        {
            let option = if self.archiver.has_remote_wal(database) { "WAL_REMOTE" } else { "WAL_ARCHIVE" };
            return Err(error!(ObjectNotInPrerequisiteState, "the database is already archived to {}", other.url)
                .with_hint(format!("A database has one object store. Use that URL, or first set {option} ''")));
        }

        if let Some(owner) = claim {
            self.stores.open_writable_store(url).await?.claim_ownership(owner).await?;
        }

        let timeline = self.context.world.randomness.id();
        let change = RecoveryChange::Archive { database, url: Some(url.to_owned()), interval_s: None, timeline };
        // A failing object store is reported below, or by the first round.
        self.archiver.change_archives(&[database], Some(url), change).await?;

        // The timeout counts only the time in which no backup of the database is running, because a large one takes
        // long.
        let mut deadline = Instant::now() + self.stores.store_timeout();
        while !self.archiver.await_base_backup(database).await {
            let catalog = self.router.refresh().await?;
            if backups(&catalog).any(|(_, base)| base.databases.contains(&database)) {
                deadline = Instant::now() + self.stores.store_timeout();
            } else if Instant::now() > deadline {
                let why = match catalog.recovery.archives.get(&database).map(|state| &state.health) {
                    Some(ArchiveHealth::Failing(why)) => why.clone(),
                    _ => "See SHOW ALERTS for the reason".to_owned(),
                };
                return Err(error!(
                    IoError,
                    "could not enable the remote WAL: the object store has no base backup yet"
                )
                .with_detail(why)
                .with_hint("WAL archiving stays on. Set WAL_REMOTE again, or turn it off with WAL_ARCHIVE ''"));
            }
        }
        Ok(())
    }

    /// Tells all dnodes about a new remote WAL, by asking them to refresh their catalogs. Until a dnode has done so, it
    /// acknowledges writes without waiting for the upload. Returns a notice for each dnode that did not confirm.
    async fn announce_remote_wal(&self) -> Vec<String> {
        let catalog = self.context.catalog();
        let deadline = self.context.deadline();
        let notify = |dnode| async move {
            let has_confirmed =
                matches!(timeout_at(deadline, self.tasks.run_on_dnode(dnode, RecoveryTask::Refresh)).await, Ok(Ok(_)));
            (!has_confirmed).then(|| {
                format!(
                    "dnode {} is unreachable: its writes do not wait for the remote WAL until it reconnects",
                    dnode.0
                )
            })
        };
        join_all(catalog.dnodes.keys().copied().map(notify)).await.into_iter().flatten().collect()
    }

    /// Turns off a database's remote WAL. This works even if the object store is failing, so that writes can resume
    /// after the store is lost. The database falls back to the cluster-wide WAL archive, if there is one.
    async fn disable_remote_wal(&self, database: DatabaseId) -> Result<Vec<String>> {
        self.router.apply_recovery_change(RecoveryChange::Remote { database, linger_ms: None }).await?;
        let (url, interval_s) =
            self.context.catalog().archival.cluster.clone().map(|setting| (setting.url, setting.interval_s)).unzip();
        let url = url.unwrap_or_default();
        let timeline = self.context.world.randomness.id();
        let change = RecoveryChange::Archive { database, url: Some(url.clone()), interval_s, timeline };
        let mut notes = self.archiver.change_archives(&[database], Some(&url), change).await?;
        if !notes.is_empty() {
            let untold = "the object store may not have recorded the end of the remote WAL: --recover-from would \
                 restore the database as of its last archive segment";
            notes.push(untold.to_owned());
        }
        Ok(notes)
    }
}
