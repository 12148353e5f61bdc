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
//! Start reading at [`run`].

mod archiver;
mod audit;
mod backup;
mod coverage;
mod ddl_log;
mod dropping;
mod log;
mod moment;
mod orders;
mod pair;
mod progress;
mod rebuild;
pub(super) mod remote;
mod rename;
mod replay;
mod restore;
pub(super) mod schedule;
mod scratch;
mod selection;
pub(super) mod stalled;
mod standby;
mod stop;
mod stores;
mod successor;
mod table;
mod tasks;
mod upload;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use archive::{Archive, Key, PIECE_BYTES, Throttle};
use model::catalog::Defined;
use model::recovery::RecoveryChange;
use model::{Catalog, DatabaseId, Error, Result};
use parking_lot::Mutex;
use storage::Halt;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};

use super::Node;
use crate::catalog::recovery::{backups, restores};
use crate::vgroup::failed;
use crate::world::blocking;
use crate::{Settings, World};
pub(crate) use pair::guard::WriteGuard;

/// The maximum number of object stores whose connections are cached.
const STORES_MAX: usize = 16;

/// The in-memory state of the disaster recovery jobs on one dnode.
pub(super) struct Recovery {
    /// The dnode that runs the jobs. It is set once the dnode has started.
    node: OnceLock<Weak<Node>>,
    key: Option<Arc<Key>>,
    stores: Mutex<BTreeMap<String, Archive>>,
    throttle: Throttle,
    /// Limits the log blobs in memory. It is separate from the throttle, so that a backup cannot make a WAL archive
    /// lag.
    shipping: Semaphore,
    /// Allows only one vnode to be restored at a time.
    rebuilding: Semaphore,
    /// The author id that this process writes into archive segments.
    author: OnceLock<u64>,
    /// The author id that this process writes into its final segments at shutdown.
    stop_author: OnceLock<u64>,
    drops: dropping::RunningDrops,
    /// The progress of each backup and restore, by transaction.
    tallies: Mutex<BTreeMap<u64, Arc<progress::Tally>>>,
    exports: Mutex<BTreeMap<u64, upload::Exports>>,
    archivers: Mutex<BTreeMap<DatabaseId, Arc<tokio::sync::Mutex<archiver::Last>>>>,
    follower: tokio::sync::Mutex<standby::Follower>,
    pairs: pair::Pairs,
    rounds: Mutex<BTreeMap<DatabaseId, Arc<remote::Rounds>>>,
}

impl Recovery {
    /// Creates the state and loads the encryption key. Fails if the key file cannot be read.
    pub(super) fn new(settings: &Settings) -> Result<Self> {
        let file = Some(&settings.backup_key_file).filter(|file| !file.as_os_str().is_empty());
        let pieces = (settings.memtable_bytes / 16 / PIECE_BYTES as u64).clamp(1, 4) as usize;
        Ok(Self {
            node: OnceLock::new(),
            key: file.map(|file| Key::read(file).map(Arc::new)).transpose()?,
            stores: Mutex::default(),
            throttle: Throttle::new(pieces, settings.backup_bytes_per_second),
            shipping: Semaphore::new(pieces),
            rebuilding: Semaphore::new(1),
            author: OnceLock::new(),
            stop_author: OnceLock::new(),
            drops: dropping::RunningDrops::default(),
            tallies: Mutex::default(),
            exports: Mutex::default(),
            archivers: Mutex::default(),
            follower: tokio::sync::Mutex::default(),
            pairs: pair::Pairs::default(),
            rounds: Mutex::default(),
        })
    }

    fn archive(&self, world: &World, settings: &Settings, url: &str) -> Result<Archive> {
        let (key, mut stores) = (self.key.clone(), self.stores.lock());
        if let Some(objects) = &world.objects {
            return Ok(Archive::over(Arc::clone(objects), url, key));
        }
        if let Some(known) = stores.get(url) {
            return Ok(known.clone());
        }
        let archive = Archive::open(url, Some(&settings.backup_dir), key)?;
        if stores.len() == STORES_MAX {
            stores.clear();
        }
        stores.insert(url.to_owned(), archive.clone());
        Ok(archive)
    }

    fn forget_ended(&self, catalog: &Catalog) {
        let goes_on = |id: &u64| catalog.work.transactions.contains_key(id) || *id > catalog.work.last_transaction;
        self.tallies.lock().retain(|id, _| goes_on(id));
        self.exports.lock().retain(|id, _| goes_on(id));
        self.archivers.lock().retain(|id, _| catalog.recovery.archives.contains_key(id));
        self.rounds.lock().retain(|id, _| catalog.recovery.archives.contains_key(id) || *id >= catalog.next.database);
    }
}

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
    Pair(pair::Job),
}

/// Starts and cancels jobs until shutdown, so that exactly those that the catalog assigns to this dnode are running.
pub(super) async fn run(node: Arc<Node>) {
    node.recovery.node.get_or_init(|| Arc::downgrade(&node));
    let (mut stop, mut changes) = (node.stop.subscribe(), node.catalog.watch());
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<Job, AbortHandle>::new());
    loop {
        let catalog = changes.borrow_and_update().clone();
        let wanted = node.jobs(&catalog);
        // Do not abort a killed backup. It ends by itself and removes its lease from the object store.
        let tidies = |job: &Job| matches!(job, Job::Backup(id) if !catalog.work.transactions.contains_key(id));
        running.iter().filter(|(job, _)| !wanted.contains(job) && !tidies(job)).for_each(|(_, task)| task.abort());
        running.retain(|_, task| !task.is_finished());
        while tasks.try_join_next().is_some() {}
        for job in wanted {
            running.entry(job).or_insert_with(|| tasks.spawn(Arc::clone(&node).work_on(job)));
        }
        node.recovery.forget_ended(&catalog);
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            _ = tokio::time::timeout(node.tick(), changes.changed()) => {}
        }
    }
    tasks.shutdown().await;
}

impl Node {
    fn jobs(&self, catalog: &Catalog) -> BTreeSet<Job> {
        let own = restores(catalog).filter(|(_, restore)| self.unbuilt(restore).next().is_some());
        let mut jobs: BTreeSet<Job> = own.map(|(id, _)| Job::Rebuild(id)).collect();
        jobs.extend(self.pair_jobs(catalog).into_iter().map(Job::Pair));
        let locked = catalog.archival.drop_locks.keys().copied();
        jobs.extend(locked.filter(|database| self.abandoned_lock(catalog, *database).is_some()).map(Job::Unlock));
        jobs.extend(self.must_register(catalog).then_some(Job::RegisterStopAuthor));
        // A single dnode notices an unusable object store through its own jobs.
        let checks_stores = catalog.dnodes.len() > 1 && !stores::stores_in_use(catalog).is_empty();
        jobs.extend((checks_stores || catalog.stores.unusable.contains_key(&self.dnode())).then_some(Job::CheckStores));
        if self.mnode.is_leader() {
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
            Job::Backup(transaction) => self.back_up(transaction).await,
            Job::Archive(database) => self.keep_archiving(database).await,
            Job::Audit(database) => audit::BaseAudit::new(&self, database).run().await,
            Job::Unlock(database) => self.release_abandoned_lock(database).await,
            Job::RegisterStopAuthor => self.register_stop_author().await,
            Job::CheckStores => stores::keep_checking(&self).await,
            Job::Rebuild(transaction) => self.rebuild(transaction).await,
            Job::RestoreDeadline(transaction) => stalled::enforce_deadline(&self, transaction).await,
            Job::Schedule(id) => schedule::run(&self, id).await,
            Job::Follow => self.keep_following().await,
            Job::Pair(job) => self.work_on_pair(job).await,
        }
    }

    /// Applies a recovery change to the catalog.
    async fn record(self: &Arc<Self>, change: RecoveryChange) -> Result<Defined> {
        self.plane().define(change.into()).await
    }

    /// Applies a recovery change that starts a transaction, and returns the transaction id.
    async fn begin_transaction(self: &Arc<Self>, change: RecoveryChange) -> Result<u64> {
        match self.record(change).await? {
            Defined::Transaction(id) => Ok(id),
            other => Err(Error::internal(format!("unexpected response from the mnode group: {other:?}"))),
        }
    }

    /// Waits until the catalog satisfies `holds`, and returns it.
    async fn catalog_when(&self, holds: impl Fn(&Catalog) -> bool) -> Arc<Catalog> {
        let mut changes = self.catalog.watch();
        changes.wait_for(|catalog| holds(catalog)).await.map_or_else(|_| self.catalog(), |catalog| Arc::clone(&catalog))
    }

    /// Returns the interval at which jobs check for work.
    fn tick(&self) -> Duration {
        Duration::from_millis(self.settings.background_ms)
    }

    /// Returns the time of the uncorrected machine clock, which also timestamps archived entries and DDL.
    fn time_ms(&self) -> i64 {
        self.world.clock.now_ms()
    }
}

/// Runs blocking disk work on a separate thread, and converts its failure into a SQL error.
async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> Result<T, Halt> + Send + 'static) -> Result<T> {
    blocking(work).await.map_err(Error::internal)?.map_err(failed)
}
