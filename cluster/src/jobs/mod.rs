//! Runs the disaster recovery jobs, which let data survive the loss of its cluster. The catalog records each job, so
//! that it continues after any dnode fails.
//!
//! | job | the leader of the mnode group | the dnodes that host the vnodes |
//! |---|---|---|
//! | backup | coordinates it and writes the manifest | upload files and log entries |
//! | WAL archive | writes the archive segments | upload log entries |
//! | restore | enforces its deadline | build the vnodes |
//! | backup schedule | starts the backups | as for a backup |
//! | standby | follows the source's WAL archive | replay the archived entries |
//! | replication link | merges the schemas | pull changes from the source |
//! | cold storage | collects garbage | upload and download cold runs |
//! | remote WAL | as for a WAL archive | as for a WAL archive |
//!
//! An arbitrator that leads the mnode group runs none of them, and hands that group to a dnode (`handoff.rs`).
//!
//! Start reading at [`JobRunner::run`].

mod commands;
mod tasks;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use model::{Catalog, DatabaseId};
use supervisor::TaskSet;
use tracing::Instrument;

use crate::backup::BackupService;
use crate::backup::progress::ProgressTracker;
use crate::catalog::recovery::{backups, restores};
use crate::context::DnodeContext;
use crate::object_stores;
use crate::object_stores::ObjectStores;
use crate::replication::links::LinkManager;
use crate::replication::sink::ReplicationSink;
use crate::replication::source::ReplicationSource;
use crate::replication::{ReplicationJob, ReplicationService};
use crate::restore::RestoreService;
use crate::routing::Router;
use crate::standby::StandbyFollower;
use crate::vnodes::VnodeManager;
use crate::wal_archive::WalArchiver;
use crate::wal_archive::audit::ArchiveAudit;
use crate::wal_archive::drop_database::DropCoordinator;
use crate::wal_archive::log_shipping::LogShipper;
use crate::wal_archive::remote::RemoteWal;

/// A background job that this dnode runs. Its task may be cancelled at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RecoveryJob {
    Backup(u64),
    Archive(DatabaseId),
    Audit(DatabaseId),
    ReleaseDropLock(DatabaseId),
    RegisterShutdownAuthor,
    WatchStores,
    CheckStores,
    RestoreReplicas(u64),
    RestoreDeadline(u64),
    Schedule(u64),
    Standby,
    Replication(ReplicationJob),
    /// Saves the backup schedules and the cluster's WAL_ARCHIVE beside the remote WALs.
    SavePolicies,
    Offload(model::VgroupId),
    /// Collects the garbage of a root. The job starts anew when the root is retired.
    CollectGarbage {
        root: u64,
        is_retired: bool,
    },
    /// Copies the Kafka topic in front of this database's store.
    CopyTopic(DatabaseId),
}

/// Starts this dnode's background jobs for backups, restores, WAL archives, the standby and replication. Also
/// dispatches related statements and peer requests to the service that handles them.
pub(crate) struct JobRunner {
    /// Set once the dnode has started. Tasks from other dnodes are rejected until then.
    pub(crate) started: AtomicBool,
    pub(crate) standby: Arc<StandbyFollower>,
    pub(crate) cold: Arc<crate::cold::ColdService>,
    pub(crate) restores: Arc<RestoreService>,
    pub(crate) backups: Arc<BackupService>,
    pub(crate) progress: Arc<ProgressTracker>,
    pub(crate) replication: Arc<ReplicationService>,
    pub(crate) sink: Arc<ReplicationSink>,
    pub(crate) source: Arc<ReplicationSource>,
    pub(crate) links: Arc<LinkManager>,
    pub(crate) remote_wal: Arc<RemoteWal>,
    pub(crate) drops: Arc<DropCoordinator>,
    pub(crate) archiver: Arc<WalArchiver>,
    pub(crate) shipper: Arc<LogShipper>,
    pub(crate) stores: Arc<ObjectStores>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) context: Arc<DnodeContext>,
}

impl JobRunner {
    /// Starts and cancels jobs until shutdown, so that exactly those that the catalog assigns to this dnode are
    /// running.
    pub(crate) async fn run(self: Arc<Self>) {
        self.started.store(true, Ordering::Release);
        let mut changes = self.context.catalog.watch();
        let mut tasks = TaskSet::new("recovery job");
        loop {
            let catalog = changes.borrow_and_update().clone();
            let wanted = self.assigned_jobs(&catalog);
            // Do not abort a killed backup. It ends by itself and removes its lease from the object store.
            let tidies = |job: &RecoveryJob| {
                matches!(job, RecoveryJob::Backup(id)
                    if !catalog.work.transactions.contains_key(id))
            };
            tasks.cancel_unless(|job| wanted.contains(job) || tidies(job));
            for job in wanted {
                let run = || Arc::clone(&self).run_job(job).instrument(tracing::warn_span!("job", kind = ?job));
                tasks.start(job, run);
            }
            self.progress.forget_ended(&catalog);
            self.backups.forget_ended(&catalog);
            self.stores.forget_topics(&catalog);
            self.archiver.forget_ended(&catalog);
            self.remote_wal.forget_ended(&catalog);
            let change = tokio::time::timeout(self.context.job_interval(), changes.changed());
            if self.context.unless_stopping(change).await.is_none() {
                break;
            }
        }
        tasks.shut_down().await;
    }

    fn assigned_jobs(&self, catalog: &Catalog) -> BTreeSet<RecoveryJob> {
        let local_restores =
            restores(catalog).filter(|(_, restore)| self.restores.replicas_to_restore(restore).next().is_some());
        let mut jobs: BTreeSet<RecoveryJob> = local_restores.map(|(id, _)| RecoveryJob::RestoreReplicas(id)).collect();
        jobs.extend(self.replication.replication_jobs(catalog).into_iter().map(RecoveryJob::Replication));
        let locked = catalog.archival.drop_locks.keys().copied();
        jobs.extend(
            locked
                .filter(|database| self.drops.abandoned_drop_lock(catalog, *database).is_some())
                .map(RecoveryJob::ReleaseDropLock),
        );
        jobs.extend(self.archiver.needs_shutdown_author(catalog).then_some(RecoveryJob::RegisterShutdownAuthor));

        // A single dnode notices an unusable object store through its own jobs.
        let checks_stores = catalog.dnodes.len() > 1 && !object_stores::stores_in_use(catalog).is_empty();
        jobs.extend(
            (checks_stores || catalog.stores.unusable.contains_key(&self.context.dnode()))
                .then_some(RecoveryJob::CheckStores),
        );

        if catalog.successors.is_empty() {
            jobs.extend(self.cold.offloader.list_vgroups(catalog).into_iter().map(RecoveryJob::Offload));
            let first_user = |url: &str| catalog.recovery.archives.iter().find(|(_, archive)| archive.url == *url);
            jobs.extend(
                catalog
                    .wal_topics
                    .keys()
                    .map(String::as_str)
                    .filter(|url| self.stores.ownership.owns(url))
                    .filter_map(first_user)
                    .map(|(id, _)| RecoveryJob::CopyTopic(*id)),
            );
        }

        if self.context.runs_cluster_jobs() {
            jobs.extend(backups(catalog).map(|(id, _)| RecoveryJob::Backup(id)));
            jobs.extend(restores(catalog).map(|(id, _)| RecoveryJob::RestoreDeadline(id)));
            // A restore prefers the cluster with the newest backup, which must not be a replaced one.
            if catalog.successors.is_empty() {
                jobs.extend((!catalog.remote_wals.is_empty()).then_some(RecoveryJob::SavePolicies));
                let roots = catalog
                    .cold
                    .roots
                    .iter()
                    .filter(|(_, root)| !crate::catalog::recovery::cold::is_being_restored(catalog, root.database));
                jobs.extend(roots.map(|(&root, _)| RecoveryJob::CollectGarbage {
                    root,
                    is_retired: crate::cold::is_retired(catalog, root),
                }));
                jobs.extend(catalog.backup_schedules.values().map(|schedule| RecoveryJob::Schedule(schedule.id)));
            }
            let has_stores = !catalog.list_configured_stores().is_empty() || !catalog.stores.marked.is_empty();
            jobs.extend(has_stores.then_some(RecoveryJob::WatchStores));
            jobs.extend(catalog.recovery.archives.keys().copied().map(RecoveryJob::Archive));
            jobs.extend(catalog.recovery.archives.keys().copied().map(RecoveryJob::Audit));
            jobs.extend(catalog.is_standby().then_some(RecoveryJob::Standby));
        }
        jobs
    }

    async fn run_job(self: Arc<Self>, job: RecoveryJob) {
        match job {
            RecoveryJob::Backup(transaction) => self.backups.run_backup(transaction).await,
            RecoveryJob::Archive(database) => self.archiver.run_archiver(database, &self.remote_wal).await,
            RecoveryJob::Audit(database) => ArchiveAudit::new(&self.archiver, database).run().await,
            RecoveryJob::ReleaseDropLock(database) => self.drops.release_abandoned_lock(database).await,
            RecoveryJob::RegisterShutdownAuthor => self.archiver.register_shutdown_author().await,
            RecoveryJob::WatchStores => self.stores.watch_stores().await,
            RecoveryJob::CheckStores => self.stores.monitor_stores().await,
            RecoveryJob::RestoreReplicas(transaction) => self.restores.restore_replicas(transaction).await,
            RecoveryJob::RestoreDeadline(transaction) => self.restores.enforce_deadline(transaction).await,
            RecoveryJob::Schedule(id) => self.backups.run_schedule(id).await,
            RecoveryJob::SavePolicies => self.stores.keep_policies_saved().await,
            RecoveryJob::Offload(vgroup) => self.cold.offloader.run(vgroup).await,
            RecoveryJob::CollectGarbage { root, .. } => self.cold.collector.run(root).await,
            RecoveryJob::CopyTopic(database) => self.remote_wal.keep_topic_copied(database).await,
            RecoveryJob::Standby => self.standby.run_standby().await,
            RecoveryJob::Replication(job) => self.replication.run_replication_job(job).await,
        }
    }
}
