//! Moves old rows to an object store and back, and deletes the objects that nothing needs.
//!
//! Each vgroup's leader uploads ([`Offloader`]), and the mnode leader collects garbage ([`GarbageCollector`]).
//! [`ColdService`] runs the statements, and [`BlockingStore`] serves the vnodes' reads.

mod collector;
mod offloader;
mod status;
mod store;

use std::sync::Arc;

use archive::{RestorePlan, RootRecord};
use futures::future::try_join_all;
use model::catalog::Database;
use model::cold::{ColdChange, ColdCommand, ColdOptions};
use model::plane::Reply;
use model::recovery::backup::BackupOptions;
use model::recovery::{Backup, RecoveryChange, Restore};
use model::{DatabaseId, Result, SqlState, TimeRange, VgroupId, error};

pub(crate) use self::collector::{GarbageCollector, is_retired};
pub(crate) use self::offloader::Offloader;
pub(crate) use self::store::BlockingStore;
use crate::backup::progress::ProgressTracker;
use crate::context::DnodeContext;
use crate::object_stores::ObjectStores;
use crate::peers::recovery::{ColdTask, RecoveryTask, TaskResponse};
use crate::routing::{Router, find_database};
use crate::tasks::{TaskClient, is_unavailable};

const DEFAULT_AFTER_MINUTES: u32 = 30 * 1440;
/// The number of maintenance rounds in an hour, by default.
const HOUR_ROUNDS: u32 = 3600;

/// Runs the statements and peer requests about cold storage.
pub(crate) struct ColdService {
    pub(crate) offloader: Offloader,
    pub(crate) collector: GarbageCollector,
    pub(crate) progress: Arc<ProgressTracker>,
    pub(crate) stores: Arc<ObjectStores>,
    pub(crate) tasks: Arc<TaskClient>,
    pub(crate) router: Arc<Router>,
    pub(crate) context: Arc<DnodeContext>,
}

/// Returns the default of COLD_AFTER: the end of TDengine's first storage tier, if KEEP has one.
fn default_after_minutes(database: &Database) -> u32 {
    let [first, _, last] = database.options.keep_minutes;
    if first < last { first } else { DEFAULT_AFTER_MINUTES }
}

/// Returns whether a restore makes its store the cold store of the new database.
pub(crate) fn attaches_store(plan: &RestorePlan, options: &model::recovery::backup::RestoreOptions) -> bool {
    let (cold, runs) = plan.cold();
    !options.downloads_cold && (cold.is_some() || !runs.is_empty())
}

impl ColdService {
    pub(crate) async fn execute(&self, command: ColdCommand) -> Result<Reply> {
        let notes = match command {
            ColdCommand::Status => {
                return Ok(Reply::Cold(
                    status::collect(&self.tasks, &self.context, self.collector.clock.stable_time_ms().unwrap_or(0))
                        .await,
                ));
            }
            ColdCommand::Probe(url) => {
                return self
                    .stores
                    .open_store(&url)?
                    .as_guest()
                    .probe(self.context.world.randomness.id())
                    .await
                    .map(|()| Reply::Done);
            }
            ColdCommand::Configure(database, Some(url), _) if url.is_empty() => {
                self.router.apply_recovery_change(RecoveryChange::Cold(ColdChange::Configure(database, None))).await?;
                let hint =
                    "The remaining rows are downloaded in the background. Set COLD_STORAGE again to offload them";
                self.offload(database, None).await.map_err(|error| error.with_hint(hint))?
            }
            ColdCommand::Configure(database, url, after_minutes) => {
                let catalog = self.router.refresh().await?;
                return self
                    .configure(find_database(&catalog, database)?, url, after_minutes)
                    .await
                    .map(|()| Reply::Done);
            }
            ColdCommand::Offload(database) => {
                self.router.refresh().await?.cold.databases.get(&database).ok_or_else(no_store_error)?;
                let mut notes = self.offload(database, None).await?;
                if let Err(error) = self.renew_base_backup(database).await {
                    notes.push(format!("a recovery replays the offloaded rows until the next base backup: {error}"));
                }
                notes
            }
        };
        Ok(Reply::Notices(notes))
    }

    /// Gives a remote WAL in the cold store a new base backup, so that a takeover need not replay the offloaded rows.
    async fn renew_base_backup(&self, database: DatabaseId) -> Result<()> {
        let catalog = self.context.catalog();
        if let Some((wal, cold)) = catalog.recovery.archives.get(&database).zip(catalog.cold.databases.get(&database))
            && wal.url == cold.url
            && catalog.remote_wals.contains_key(&database)
        {
            let id = archive::backup_id(self.context.wall_clock_ms(), self.context.world.randomness.id());
            let options = BackupOptions { url: wal.url.clone(), ..BackupOptions::default() };
            let change = RecoveryChange::BackUp(Backup { id, databases: vec![database], options });
            self.progress.await_job_outcome(self.router.begin_transaction(change).await?).await?;
        }
        Ok(())
    }

    pub(crate) async fn perform(&self, task: ColdTask) -> Result<TaskResponse> {
        match task {
            ColdTask::Offload(vgroup, compacted) => self.offloader.offload_now(vgroup, compacted).await?,
            ColdTask::UpdateFiles(vgroup, index) => self.offloader.update_files_now(vgroup, index).await?,
            ColdTask::Report(database, applied) => {
                let mut report = self.offloader.report(database, applied).await?;
                report.failure = report.failure.or(self.collector.failure(database));
                return Ok(TaskResponse::Cold(report));
            }
            ColdTask::Collect(database) => self.collector.collect_now(database).await?,
        }
        Ok(TaskResponse::Done)
    }

    async fn configure(&self, database: &Database, url: Option<String>, after_minutes: Option<u32>) -> Result<()> {
        let old = self.context.catalog().cold.databases.get(&database.id).cloned();
        let url = url.or(old.as_ref().map(|old| old.url.clone())).ok_or_else(no_store_error)?;
        let after_minutes =
            after_minutes.or(old.as_ref().map(|old| old.after_minutes)).unwrap_or(default_after_minutes(database));
        let archive = self.stores.open_cold_store(&url).await?;
        let root = match old.filter(|old| old.url == archive.url()) {
            Some(old) => old.root,
            None => self.collector.create_root(&archive, database).await?,
        };
        let options = ColdOptions { url: archive.url().to_owned(), after_minutes, root };
        self.router
            .apply_recovery_change(RecoveryChange::Cold(ColdChange::Configure(database.id, Some(options))))
            .await
            .map(drop)
    }

    /// Moves a database's rows to where its options want them, or compacts its cold runs in a time range. Returns
    /// notices.
    pub(crate) async fn offload(&self, database: DatabaseId, compacted: Option<TimeRange>) -> Result<Vec<String>> {
        let catalog = self.context.catalog();
        if catalog.cold.roots_of(database).next().is_none() {
            return Ok(Vec::new());
        }
        let vgroups = find_database(&catalog, database)?.vgroups.clone();
        let mut notes =
            try_join_all(vgroups.into_iter().map(|vgroup| self.offload_vgroup(vgroup, compacted))).await?.concat();
        notes.sort();
        notes.dedup();
        Ok(notes)
    }

    async fn offload_vgroup(&self, vgroup: VgroupId, compacted: Option<TimeRange>) -> Result<Vec<String>> {
        self.tasks.run_on_leader(vgroup, RecoveryTask::Cold(ColdTask::Offload(vgroup, compacted))).await?;
        let index = self.tasks.collect_log_positions(vec![(vgroup, None)]).await?.positions[0].1.position.index;
        let mut notes = Vec::new();
        for dnode in self.tasks.vnode_hosts(vgroup) {
            match self.tasks.run_on_dnode(dnode, RecoveryTask::Cold(ColdTask::UpdateFiles(vgroup, index))).await {
                Err(error) if is_unavailable(&error) => {
                    notes.push(format!("dnode {} is unavailable, and follows once it has caught up", dnode.0))
                }
                result => drop(result?),
            }
        }
        Ok(notes)
    }

    /// Runs the part of TRIM DATABASE that removes expired cold runs and collects garbage.
    pub(crate) async fn trim(&self, database: DatabaseId) -> Result<Reply> {
        if self.context.catalog().cold.roots_of(database).next().is_none() {
            return Ok(Reply::Done);
        }
        self.offload(database, Some(TimeRange::NONE)).await?;
        match self.tasks.run_on_leader(VgroupId::MNODE, RecoveryTask::Cold(ColdTask::Collect(database))).await {
            Err(error) if error.state() == SqlState::ObjectInUse => {
                Ok(Reply::Notices(vec![format!("the garbage in cold storage is deleted later: {error}")]))
            }
            collected => collected.map(|_| Reply::Done),
        }
    }

    /// Gives a database that is being restored a root, which must protect its cold runs before its backup is unpinned.
    pub(crate) async fn attach(&self, restore: &Restore, plan: &RestorePlan) -> Result<()> {
        let database = &restore.slice.database;
        let (source, runs) = plan.cold();
        let catalog = self.context.catalog();
        if attaches_store(plan, &restore.options) {
            let add_hint = |error: model::Error| {
                error.with_hint("WITH (COLD = 'download') restores without writing to the object store")
            };
            let archive = self.stores.open_cold_store(&restore.options.url).await.map_err(add_hint)?;
            let after_minutes = source.map_or(default_after_minutes(database), |source| source.after_minutes);
            let options =
                ColdOptions { url: archive.url().to_owned(), after_minutes, root: self.context.world.randomness.id() };
            self.router.apply_recovery_change(RecoveryChange::Cold(ColdChange::Attach(database.id, options))).await?;
            let attached = self
                .router
                .refresh()
                .await?
                .cold
                .roots_of(database.id)
                .find(|(_, root)| root.url == archive.url())
                .map(|(id, _)| id);
            let first = self.collector.first_record(&archive, attached.ok_or_else(no_store_error)?, &database.name);
            archive
                .write_root(&RootRecord { needed: runs.iter().map(|run| run.id).collect(), ..first })
                .await
                .map_err(add_hint)?;
        }
        // A standby that restores a database again keeps the options that it has for it.
        match catalog.database(&database.name).and_then(|old| catalog.cold.databases.get(&old.id)) {
            Some(old) if catalog.is_standby() => {
                self.configure(database, Some(old.url.clone()), Some(old.after_minutes)).await
            }
            _ => Ok(()),
        }
    }

    /// Returns the messages of the alert `cold`.
    pub(crate) fn list_problems(&self) -> Vec<String> {
        let catalog = self.context.catalog();
        let now_ms = self.collector.clock.stable_time_ms().unwrap_or(0);
        let describe = |root: &model::cold::ColdRoot| {
            let problem = self
                .offloader
                .failure(root.database)
                .or_else(|| self.collector.failure(root.database))
                .or_else(|| status::describe_problem(root, now_ms))?;
            let name = catalog
                .database_by_id(root.database)
                .map_or("a dropped database".to_owned(), |database| format!("\"{}\"", database.name));
            Some(format!("the cold storage of {name} is failing: {problem}"))
        };
        catalog.cold.roots.values().filter_map(describe).collect()
    }
}

fn no_store_error() -> model::Error {
    error!(ObjectNotInPrerequisiteState, "the database has no cold storage")
        .with_hint("Use ALTER DATABASE … COLD_STORAGE 'url'")
}
