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
//! | remote WAL | as for a WAL archive | as for a WAL archive |
//!
//! Start reading at [`JobRunner::run`].

mod commands;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use model::{Catalog, DatabaseId};
use tokio::task::{AbortHandle, JoinSet};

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
use crate::wal_archive::audit::BaseAudit;
use crate::wal_archive::drop_database::DropCoordinator;
use crate::wal_archive::log_shipping::LogShipper;
use crate::wal_archive::remote::RemoteWal;

/// A background job that this dnode runs. Its task may be cancelled at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Backup(u64),
    Archive(DatabaseId),
    Audit(DatabaseId),
    Unlock(DatabaseId),
    RegisterStopAuthor,
    CheckStores,
    Rebuild(u64),
    RestoreDeadline(u64),
    Schedule(u64),
    Follow,
    Pair(ReplicationJob),
}

/// Starts the disaster recovery jobs of this dnode, and passes commands and tasks to the service that handles them.
pub(crate) struct JobRunner {
    /// Set once the dnode has started. Tasks from other dnodes are rejected until then.
    pub(crate) started: AtomicBool,
    pub(crate) standby: Arc<StandbyFollower>,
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
    /// Starts and cancels jobs until shutdown, so that exactly those that the catalog assigns to this dnode are running.
    pub(crate) async fn run(self: Arc<Self>) {
        self.started.store(true, Ordering::Release);
        let (mut stop, mut changes) = (self.context.stop.subscribe(), self.context.catalog.watch());
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<Job, AbortHandle>::new());
        loop {
            let catalog = changes.borrow_and_update().clone();
            let wanted = self.jobs(&catalog);
            // Do not abort a killed backup. It ends by itself and removes its lease from the object store.
            let tidies = |job: &Job| matches!(job, Job::Backup(id) if !catalog.work.transactions.contains_key(id));
            running.iter().filter(|(job, _)| !wanted.contains(job) && !tidies(job)).for_each(|(_, task)| task.abort());
            running.retain(|_, task| !task.is_finished());
            while tasks.try_join_next().is_some() {}
            for job in wanted {
                running.entry(job).or_insert_with(|| tasks.spawn(Arc::clone(&self).work_on(job)));
            }
            self.progress.forget_ended(&catalog);
            self.backups.forget_ended(&catalog);
            self.archiver.forget_ended(&catalog);
            self.remote_wal.forget_ended(&catalog);
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => break,
                _ = tokio::time::timeout(self.context.tick(), changes.changed()) => {}
            }
        }
        tasks.shutdown().await;
    }

    fn jobs(&self, catalog: &Catalog) -> BTreeSet<Job> {
        let own = restores(catalog).filter(|(_, restore)| self.restores.unbuilt(restore).next().is_some());
        let mut jobs: BTreeSet<Job> = own.map(|(id, _)| Job::Rebuild(id)).collect();
        jobs.extend(self.replication.pair_jobs(catalog).into_iter().map(Job::Pair));
        let locked = catalog.archival.drop_locks.keys().copied();
        jobs.extend(locked.filter(|database| self.drops.abandoned_lock(catalog, *database).is_some()).map(Job::Unlock));
        jobs.extend(self.archiver.must_register(catalog).then_some(Job::RegisterStopAuthor));
        // A single dnode notices an unusable object store through its own jobs.
        let checks_stores = catalog.dnodes.len() > 1 && !object_stores::stores_in_use(catalog).is_empty();
        jobs.extend(
            (checks_stores || catalog.stores.unusable.contains_key(&self.context.dnode())).then_some(Job::CheckStores),
        );
        if self.context.mnode.is_leader() {
            jobs.extend(backups(catalog).map(|(id, _)| Job::Backup(id)));
            jobs.extend(restores(catalog).map(|(id, _)| Job::RestoreDeadline(id)));
            jobs.extend(catalog.backup_schedules.values().map(|schedule| Job::Schedule(schedule.id)));
            jobs.extend(catalog.recovery.archives.keys().copied().map(Job::Archive));
            jobs.extend(catalog.recovery.archives.keys().copied().map(Job::Audit));
            jobs.extend(catalog.is_standby().then_some(Job::Follow));
        }
        jobs
    }

    async fn work_on(self: Arc<Self>, job: Job) {
        match job {
            Job::Backup(transaction) => self.backups.back_up(transaction).await,
            Job::Archive(database) => self.archiver.keep_archiving(database, &self.remote_wal).await,
            Job::Audit(database) => BaseAudit::new(&self.archiver, database).run().await,
            Job::Unlock(database) => self.drops.release_abandoned_lock(database).await,
            Job::RegisterStopAuthor => self.archiver.register_stop_author().await,
            Job::CheckStores => self.stores.keep_checking().await,
            Job::Rebuild(transaction) => self.restores.rebuild(transaction).await,
            Job::RestoreDeadline(transaction) => self.restores.enforce_deadline(transaction).await,
            Job::Schedule(id) => self.backups.run_schedule(id).await,
            Job::Follow => self.standby.keep_following().await,
            Job::Pair(job) => self.replication.work_on_pair(job).await,
        }
    }
}
