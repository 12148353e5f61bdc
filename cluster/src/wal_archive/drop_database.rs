//! Runs DROP DATABASE for an archived database. It checks that the database can be restored, locks out its writers,
//! writes a last archive segment, and then drops it.
//!
//! The lock is in the catalog. A write that sees the lock waits before it starts. A write that sees it only after being
//! applied is acknowledged only if the lock is released and the database still exists.
//!
//! The dnode that holds a lock releases it when its statement ends, or after a restart. The leader of the mnode group
//! releases the locks of unreachable dnodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use model::catalog::CatalogOutcome;
use model::recovery::ArchiveState;
use model::recovery::archival::{ArchivalChange, DropLock};
use model::{Catalog, DatabaseId, DnodeId, Error, Result, SqlState, VgroupId, error, fail};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::WalArchiver;
use super::audit::ArchiveAudit;
use crate::context::DnodeContext;
use crate::object_stores::ObjectStores;
use crate::peers::recovery::RecoveryTask;
use crate::routing::Router;
use crate::tasks::{TaskClient, not_leader_error};
use crate::vnodes::VnodeManager;

/// The time that DROP DATABASE waits for each dnode with a replica to confirm that it has seen the lock that blocks new
/// writes.
const FOLLOWER_WAIT: Duration = Duration::from_secs(2);

/// A running DROP DATABASE of an archived database. The statement blocks writes with a lock in the catalog. If this
/// value goes out of scope while the lock is still held, a background job releases the lock.
struct DatabaseDrop<'a> {
    coordinator: &'a DropCoordinator,
    database: DatabaseId,
    name: &'a str,
    lock: DropLock,
}

impl Drop for DatabaseDrop<'_> {
    fn drop(&mut self) {
        self.coordinator.running.lock().remove(&self.lock.statement);
    }
}

impl<'a> DatabaseDrop<'a> {
    fn begin(coordinator: &'a DropCoordinator, database: DatabaseId, name: &'a str) -> Self {
        let lock =
            DropLock { dnode: coordinator.context.dnode(), statement: coordinator.context.world.randomness.id() };
        coordinator.running.lock().insert(lock.statement);
        Self { coordinator, database, name, lock }
    }

    fn not_restorable_error(&self, why: &Error) -> Error {
        error!(
            ObjectNotInPrerequisiteState,
            "cannot drop database \"{}\" because its WAL archive would not be able to restore it afterwards", self.name
        )
        .with_detail(why.to_string())
        .with_hint("See SHOW WAL ARCHIVE and try again, or turn archiving off with ALTER DATABASE … WAL_ARCHIVE ''")
    }

    /// Checks that the database can be restored from its WAL archive, and returns the archive's timeline id.
    ///
    /// This runs before DROP DATABASE blocks writes, so that a failing object store does not stall writers. It also
    /// archives the pending writes, which leaves little to upload while writes are blocked.
    async fn check_archive(&self) -> Result<u64> {
        self.coordinator.archiver.await_segment(self.database).await?;
        self.coordinator.archiver.await_base_backup(self.database).await;
        let state = self.archive_state().await?;
        if let Some(damage) = ArchiveAudit::new(&self.coordinator.archiver, self.database).check(&state, true).await? {
            fail!(DataCorrupted, "{damage}. A new base backup is being taken.");
        }
        Ok(state.timeline)
    }

    async fn archive_state(&self) -> Result<ArchiveState> {
        let catalog = self.coordinator.router.refresh().await?;
        let state = catalog.recovery.archives.get(&self.database).filter(|state| state.bases_ms.is_some());
        state.cloned().ok_or_else(|| error!(ObjectNotInPrerequisiteState, "The WAL archive has no base backup yet."))
    }

    /// Writes the last segment, and returns the state of the archive once it holds every acknowledged write.
    async fn write_last_segment(&self, timeline: u64) -> Result<ArchiveState> {
        let write = async {
            self.announce_lock().await?;
            self.coordinator.archiver.request_segment(self.database).await
        };
        let limit = Duration::from_millis(self.coordinator.context.settings.leader_wait_ms);
        timeout(limit, write)
            .await
            .map_err(|_| error!(IoError, "Writing the last archive segment timed out after {limit:?}."))??;

        let state = self.archive_state().await?;
        if state.timeline != timeline {
            fail!(ObjectNotInPrerequisiteState, "The WAL archive started over while DROP DATABASE was running.");
        }
        Ok(state)
    }

    /// Ensures that the leader of each of the database's vgroups has seen the lock with which DROP DATABASE blocks
    /// writes. Followers are notified too, because they may be elected.
    async fn announce_lock(&self) -> Result<()> {
        let coordinator = self.coordinator;
        let catalog = self.coordinator.context.catalog();
        if !catalog.archival.drop_locks.contains_key(&self.database) {
            return Ok(());
        }
        let vgroups =
            catalog.database_by_id(self.database).map(|database| database.vgroups.clone()).unwrap_or_default();

        let mut dnodes: BTreeSet<DnodeId> =
            vgroups.iter().flat_map(|vgroup| coordinator.tasks.vnode_hosts(*vgroup)).collect();
        dnodes.retain(|dnode| !catalog.work.unreachable.contains_key(dnode));
        join_all(
            dnodes
                .into_iter()
                .map(|dnode| timeout(FOLLOWER_WAIT, coordinator.tasks.run_on_dnode(dnode, RecoveryTask::Refresh))),
        )
        .await;

        let leaders = vgroups
            .into_iter()
            .map(|vgroup| coordinator.tasks.run_on_leader(vgroup, RecoveryTask::RefreshLeader(vgroup)));
        try_join_all(leaders).await.map(drop)
    }

    async fn run(
        &self,
        dropping: impl Future<Output = Result<CatalogOutcome>>,
    ) -> Result<(ArchiveState, CatalogOutcome)> {
        let timeline = self.check_archive().await.map_err(|why| self.not_restorable_error(&why))?;

        self.coordinator.router.apply_recovery_change(ArchivalChange::Lock(self.database, self.lock).into()).await?;

        let dropped = match self.write_last_segment(timeline).await {
            Ok(state) => dropping.await.map(|dropped| (state, dropped)),
            Err(why) => Err(self.not_restorable_error(&why)),
        };
        if dropped.is_err() {
            self.coordinator.release_drop_lock(self.database, self.lock).await;
        }
        dropped
    }
}

/// Makes sure that the WAL archive of a database is complete before the database is dropped.
pub(crate) struct DropCoordinator {
    /// The ids of the DROP DATABASE statements that are running on this dnode.
    running: Mutex<BTreeSet<u64>>,
    archiver: Arc<WalArchiver>,
    stores: Arc<ObjectStores>,
    tasks: Arc<TaskClient>,
    router: Arc<Router>,
    vnodes: Arc<VnodeManager>,
    context: Arc<DnodeContext>,
}

impl DropCoordinator {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        vnodes: &Arc<VnodeManager>,
        router: &Arc<Router>,
        tasks: &Arc<TaskClient>,
        stores: &Arc<ObjectStores>,
        archiver: &Arc<WalArchiver>,
    ) -> Arc<Self> {
        Arc::new(Self {
            running: Mutex::default(),
            archiver: Arc::clone(archiver),
            stores: Arc::clone(stores),
            tasks: Arc::clone(tasks),
            router: Arc::clone(router),
            vnodes: Arc::clone(vnodes),
            context: Arc::clone(context),
        })
    }

    /// Drops a database once its WAL archive holds every acknowledged write, and then records the drop in the archive.
    /// `dropping` is the future that removes the database from the catalog. If the database has no archive, only
    /// `dropping` is run.
    pub(crate) async fn archive_and_drop(
        &self,
        database: DatabaseId,
        dropping: impl Future<Output = Result<CatalogOutcome>>,
    ) -> Result<CatalogOutcome> {
        self.await_drop_unlocked(database).await?;
        let catalog = self.router.refresh().await?;
        let archived = catalog.database_by_id(database).filter(|_| catalog.recovery.archives.contains_key(&database));
        let Some(name) = archived.map(|database| database.name.as_str()) else { return dropping.await };

        let (state, dropped) = DatabaseDrop::begin(self, database, name).run(dropping).await?;

        // The database is gone by now. A failure to record that is an error only for a remote WAL, whose recovery would
        // bring the database back.
        let has_remote_wal = catalog.remote_wals.contains_key(&database);
        let record_drop = async {
            self.archiver.close_timeline(&state, true).await?;
            if has_remote_wal {
                self.stores.check_store_owner(&self.stores.open_store(&state.url)?).await.map(drop)
            } else {
                Ok(())
            }
        };
        if let Err(error) = record_drop.await {
            tracing::warn!(%database, %error, "could not record DROP DATABASE in the WAL archive");
            if has_remote_wal {
                let unknown = "the database was dropped, but a recovery from its remote WAL may bring it back";
                return Err(Error::new(SqlState::StatementCompletionUnknown, unknown).with_detail(error.to_string()));
            }
        }
        Ok(dropped)
    }

    /// Waits until no DROP DATABASE holds a lock on the database.
    pub(super) async fn await_drop_unlocked(&self, database: DatabaseId) -> Result<()> {
        let is_unlocked = |catalog: &Catalog| !catalog.archival.drop_locks.contains_key(&database);
        if is_unlocked(&self.context.catalog())
            || timeout(self.stores.store_timeout(), self.context.await_catalog(is_unlocked)).await.is_ok()
        {
            return Ok(());
        }
        Err(error!(CannotConnectNow, "the database is being dropped")
            .with_hint("Try again when DROP DATABASE has ended"))
    }

    /// Checks that an applied write may be acknowledged. Fails with 40003 if the database is being dropped and its last
    /// archive segment may lack the write.
    pub(crate) async fn confirm_not_dropped(&self, database: DatabaseId) -> Result<()> {
        if self.await_drop_unlocked(database).await.is_ok() && self.context.catalog().database_by_id(database).is_some()
        {
            return Ok(());
        }
        Err(error!(StatementCompletionUnknown, "the change was applied, but may be missing from the WAL archive")
            .with_detail("DROP DATABASE ran while the change was made.")
            .with_hint("If you restore the database, check whether it contains this change."))
    }

    /// Brings the catalog up to date, and fails unless this dnode leads the vgroup.
    pub(crate) async fn refresh_as_leader(&self, vgroup: VgroupId) -> Result<()> {
        self.router.refresh().await?;
        self.vnodes.require_replica(vgroup)?.group.read_barrier().await.map(drop).map_err(not_leader_error)
    }

    /// Returns the write lock that an interrupted DROP DATABASE left on a database, if this dnode should release it.
    /// Each dnode releases its own locks. The mnode leader also releases the locks of unreachable or dropped dnodes.
    pub(crate) fn abandoned_drop_lock(&self, catalog: &Catalog, database: DatabaseId) -> Option<DropLock> {
        let lock = *catalog.archival.drop_locks.get(&database)?;
        let is_abandoned = if lock.dnode == self.context.dnode() {
            !self.running.lock().contains(&lock.statement)
        } else {
            let is_away =
                catalog.work.unreachable.contains_key(&lock.dnode) || !catalog.dnodes.contains_key(&lock.dnode);
            is_away && self.context.runs_cluster_jobs()
        };
        is_abandoned.then_some(lock)
    }

    /// Releases the write lock that an interrupted DROP DATABASE left on a database, so that writes can continue.
    pub(crate) async fn release_abandoned_lock(&self, database: DatabaseId) {
        if let Some(lock) = self.abandoned_drop_lock(&self.context.catalog(), database) {
            self.release_drop_lock(database, lock).await;
        }
    }

    async fn release_drop_lock(&self, database: DatabaseId, lock: DropLock) {
        if let Err(error) = self.router.apply_recovery_change(ArchivalChange::Unlock(database, lock).into()).await {
            tracing::warn!(%database, %error, "could not release the lock of DROP DATABASE; retrying");
        }
    }
}
