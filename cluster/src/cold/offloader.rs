//! Moves the rows of this dnode's replicas between the disk and cold storage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::catalog::Catalog;
use model::cold::{ColdOp, ColdOptions, ColdRunId};
use model::{DatabaseId, Result, SqlState, TimeRange, VgroupId, error};
use parking_lot::Mutex;
use storage::vnode::{ColdPolicy, ColdStep, UploadPlan};

use super::HOUR_ROUNDS;
use crate::catalog::split::vgroup_gone_error;
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::object_stores::ObjectStores;
use crate::peers::recovery::ColdReport;
use crate::routing::Router;
use crate::tasks::{is_unavailable, not_leader_error};
use crate::vgroup::cold_access::run_transfer;
use crate::vgroup::{Replica, halt_to_error};
use crate::vnodes::VnodeManager;
use crate::vnodes::files::run_disk_io;

/// The number of maintenance rounds before a failed transfer is retried.
const RETRY_ROUNDS: u32 = 10;

/// Uploads for the vgroups that this dnode leads, and keeps the files of all its replicas in step with their logs.
pub(crate) struct Offloader {
    /// Allows one transfer at a time.
    pub(crate) turn: tokio::sync::Mutex<()>,
    pub(crate) failures: Mutex<BTreeMap<VgroupId, String>>,
    /// The fingerprint of the data directory.
    pub(crate) directory: [u8; 4],
    pub(crate) reader: Arc<super::BlockingStore>,
    pub(crate) stores: Arc<ObjectStores>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) storage: Arc<LocalStorage>,
    pub(crate) context: Arc<DnodeContext>,
}

/// Why a leader looks for work.
#[derive(Clone, Copy, PartialEq)]
enum Trigger {
    Timer,
    /// OFFLOAD, which does not wait until a bucket is quiet.
    Offload,
    Compact(TimeRange),
}

fn find_options(catalog: &Catalog, vgroup: VgroupId) -> Option<&ColdOptions> {
    catalog.cold.databases.get(&catalog.vgroups.get(&vgroup)?.database)
}

impl Offloader {
    /// Returns the local replicas that have or may get cold runs.
    pub(crate) fn list_vgroups(&self, catalog: &Catalog) -> Vec<VgroupId> {
        let databases = catalog.cold.roots.values().filter_map(|root| catalog.database_by_id(root.database));
        databases
            .flat_map(|database| database.vgroups.clone())
            .filter(|vgroup| self.vnodes.replica(*vgroup).is_some())
            .collect()
    }

    /// Returns why the last transfer of one of a database's replicas, or a recent read from its store, has failed.
    pub(super) fn failure(&self, database: DatabaseId) -> Option<String> {
        let catalog = self.context.catalog();
        let mut failures = self.failures.lock();
        failures.retain(|vgroup, _| self.vnodes.replica(*vgroup).is_some());
        let transfer =
            catalog.database_by_id(database)?.vgroups.iter().find_map(|vgroup| failures.get(vgroup).cloned());
        transfer
            .or_else(|| catalog.cold.roots_of(database).find_map(|(_, root)| self.reader.failure(&root.url)))
            .or_else(|| {
                let vgroups = &catalog.database_by_id(database).filter(|_| !self.stores.damage.is_empty())?.vgroups;
                let vnodes = vgroups.iter().filter_map(|vgroup| self.vnodes.replica(*vgroup)?.shard.vnode().ok());
                vnodes
                    .flat_map(|vnode| vnode.list_cold_runs())
                    .find_map(|run| self.stores.damage.find_error(&run.location.url, run.objects.id))
            })
    }

    /// Serves one replica until the job is cancelled.
    pub(crate) async fn run(&self, vgroup: VgroupId) {
        while let Some(replica) = self.vnodes.replica(vgroup) {
            let mut result = self.update_files(&replica).await;
            if replica.group.leading_term().is_some() && self.context.catalog().split_of(vgroup).is_none() {
                result = result.and(self.lead(&replica, Trigger::Timer).await);
            }
            drop(replica);
            match &result {
                Ok(()) => drop(self.failures.lock().remove(&vgroup)),
                Err(error) if is_unavailable(error) => {}
                Err(error) => {
                    if self.failures.lock().insert(vgroup, error.to_string()).is_none() {
                        tracing::error!(%vgroup, %error, "could not move rows to or from cold storage");
                    }
                }
            }
            tokio::time::sleep(self.context.job_interval() * if result.is_ok() { 1 } else { RETRY_ROUNDS }).await;
        }
    }

    /// Runs OFFLOAD, or COMPACT for a time range, on the leader of a vgroup.
    pub(super) async fn offload_now(&self, vgroup: VgroupId, compacted: Option<TimeRange>) -> Result<()> {
        self.router.refresh().await?;
        let replica = self.vnodes.require_replica(vgroup)?;
        replica.read_barrier().await.map_err(not_leader_error)?;
        replica.flush().await?;
        self.lead(&replica, compacted.map_or(Trigger::Offload, Trigger::Compact)).await
    }

    /// Updates a replica's files once it has applied `index`.
    pub(super) async fn update_files_now(&self, vgroup: VgroupId, index: u64) -> Result<()> {
        let replica = self.vnodes.require_replica(vgroup)?;
        self.wait_applied(&replica, index).await?;
        self.update_files(&replica).await
    }

    async fn wait_applied(&self, replica: &Replica, index: u64) -> Result<()> {
        match replica.group.wait_applied(index, Duration::from_millis(self.context.settings.leader_wait_ms)).await {
            true => Ok(()),
            false => {
                Err(error!(CannotConnectNow, "dnode {} is behind in vgroup {}", self.context.dnode().0, replica.id().0))
            }
        }
    }

    /// Downloads the recalled runs, and deletes the local runs that cold ones cover.
    async fn update_files(&self, replica: &Replica) -> Result<()> {
        while replica.shard.vnode().map_err(halt_to_error)?.has_recalled_runs() {
            let _turn = self.turn.lock().await;
            run_transfer(&replica.shard, |vnode| vnode.download_cold_run()).await?;
        }
        run_transfer(&replica.shard, |vnode| vnode.delete_offloaded_runs()).await
    }

    fn build_policy(&self, catalog: &Catalog, vgroup: VgroupId, trigger: Trigger) -> Result<Option<ColdPolicy>> {
        let database = catalog.vgroups.get(&vgroup).and_then(|vgroup| catalog.database_by_id(vgroup.database));
        let database = database.ok_or_else(|| vgroup_gone_error(vgroup))?;
        let precision = database.options.precision;
        let Some(options) = find_options(catalog, vgroup) else { return Ok(None) };
        let now_ms = self.context.wall_clock_ms();
        let is_forced = trigger == Trigger::Offload;
        let includes_current = options.after_minutes == 0;
        let before = precision.ms_to_ticks(now_ms - i64::from(options.after_minutes) * 60_000);
        let find_cutoff = |table: &model::schema::Relation| {
            let time = table
                .time_column()
                .filter(|time| time.data_type.is_timestamp() || time.data_type == model::DataType::Date)?;
            let before_ms = now_ms.saturating_sub_unsigned(table.hypertable_options().cold_after_ms?);
            Some((
                table.suid,
                (time.id, model::chunk::micros_to_units(before_ms.saturating_mul(1000), time.data_type, precision)),
            ))
        };
        Ok(Some(ColdPolicy {
            tables: database.tables().filter_map(|table| find_cutoff(table)).collect(),
            location: self.stores.open_store(&options.url)?.cold_location(),
            before: if is_forced && includes_current { i64::MAX } else { before },
            includes_current,
            quiet_ms: if is_forced {
                i64::MAX
            } else {
                now_ms - (self.context.job_interval() * HOUR_ROUNDS).as_millis() as i64
            },
            compacted: if let Trigger::Compact(range) = trigger { range } else { TimeRange::NONE },
        }))
    }

    /// Takes the leader's steps, at most one for each bucket. A damaged bucket does not hold up the others.
    async fn lead(&self, replica: &Replica, trigger: Trigger) -> Result<()> {
        let mut uploaded_buckets = BTreeSet::new();
        let mut damage = Ok(());
        let mut adopted_under = None;
        loop {
            let turn = self.turn.lock().await;
            let catalog = self.context.catalog();
            let policy = self.build_policy(&catalog, replica.id(), trigger)?;
            let plan = || {
                Ok::<_, model::Error>(
                    replica.shard.vnode().map_err(halt_to_error)?.plan_cold_step(policy.as_ref(), &uploaded_buckets),
                )
            };
            if plan()?.is_none() {
                return damage;
            }

            // A new leader may lack entries of its predecessor, or the options by which that one has acted.
            replica.wait_term_ready().await.map_err(not_leader_error)?;
            if find_options(&*self.router.refresh().await?, replica.id()) != find_options(&catalog, replica.id()) {
                continue;
            }

            match (plan()?, find_options(&catalog, replica.id())) {
                (Some(ColdStep::Propose(operation)), _) => self.propose(replica, operation).await?,
                (Some(ColdStep::Upload(_)), Some(options)) if adopted_under != Some(options.root) => {
                    adopted_under = Some(options.root);
                    self.adopt_runs(replica, options).await?;
                }
                (Some(ColdStep::Upload(plan)), Some(options)) => {
                    uploaded_buckets.insert(plan.bucket);
                    match self.upload(replica, plan, options).await {
                        Err(error) if error.state() == SqlState::DataCorrupted => damage = Err(error),
                        uploaded => uploaded?,
                    }
                }
                _ => return damage,
            }

            drop(turn);
            run_transfer(&replica.shard, |vnode| vnode.delete_offloaded_runs()).await?;
        }
    }

    async fn propose(&self, replica: &Replica, operation: ColdOp) -> Result<()> {
        let catalog = self.context.catalog();
        let vgroup = catalog.vgroups.get(&replica.id()).ok_or_else(|| vgroup_gone_error(replica.id()))?;
        replica.propose_cold(vgroup, operation, self.context.deadline()).await
    }

    /// Points the runs of other stores to the copies that the current store already has.
    async fn adopt_runs(&self, replica: &Replica, options: &ColdOptions) -> Result<()> {
        let mut runs = replica.shard.vnode().map_err(halt_to_error)?.list_cold_runs();
        runs.retain(|run| run.location.url != options.url && !run.is_recalled);
        if runs.is_empty() {
            return Ok(());
        }
        let archive = self.stores.open_store(&options.url)?;
        let protected = self
            .stores
            .with_timeout(&options.url, archive.list_protected_runs(options.root, self.context.wall_clock_ms()))
            .await?;
        runs.retain(|run| protected.contains(&run.objects.id));
        let listing = archive.list_readable_cold_runs().await?;
        let mut working = BTreeSet::new();
        for url in BTreeSet::from_iter(runs.iter().map(|run| run.location.url.clone())) {
            let check = async { self.stores.open_store(&url)?.as_guest().check_marker().await };
            if self.stores.with_timeout(&url, check).await.is_ok() {
                working.insert(url);
            }
        }
        for run in runs {
            // An original that still exists must not be given up for a damaged copy.
            match archive.verify_cold_run(&listing, &run.objects, working.contains(&run.location.url)).await {
                Err(error) if archive::is_unreadable_object(&error) => continue,
                verified => verified?,
            }
            let id = self.begin_upload(replica, run.bucket, options).await?;
            // Another leader may have replaced the run. From now on, it would abort this upload first.
            let is_current = replica.shard.vnode().map_err(halt_to_error)?.list_cold_runs().contains(&run);
            let mut run = Box::new(Arc::unwrap_or_clone(run));
            run.location.url.clone_from(&options.url);
            self.propose(replica, ColdOp::Publish { id, run: is_current.then_some(run), replaces: Vec::new() }).await?;
        }
        Ok(())
    }

    async fn begin_upload(&self, replica: &Replica, bucket: i32, options: &ColdOptions) -> Result<ColdRunId> {
        let id = ColdRunId { root: options.root, number: self.context.world.randomness.id() };
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::UploadsAreAnnounced.is_broken() {
            return self.propose(replica, ColdOp::Remove(Vec::new())).await.map(|()| id);
        }
        self.propose(replica, ColdOp::Begin(id, bucket)).await?;
        // A collector that closes the root has either refreshed this catalog, or will see the upload.
        if find_options(&self.context.catalog(), replica.id()).is_none_or(|now| now.root != id.root) {
            return Err(error!(CannotConnectNow, "the database's cold storage has changed"));
        }
        Ok(id)
    }

    /// Uploads one bucket. After a failure, the next step aborts the upload.
    async fn upload(&self, replica: &Replica, plan: UploadPlan, options: &ColdOptions) -> Result<()> {
        let open = async {
            let archive = self.stores.open_cold_store(&options.url).await?;
            archive.check_writable().await.map(|()| archive)
        };
        let archive = self.stores.with_timeout(&options.url, open).await?;
        let bucket = plan.bucket;
        let location = archive.cold_location();
        let id = self.begin_upload(replica, bucket, options).await?;
        let publish = run_transfer(&replica.shard, move |vnode| vnode.upload_cold_run(plan, id, location)).await?;
        // This also shows that the objects did not go to an unmounted folder.
        if self
            .stores
            .with_timeout(&options.url, archive.read_roots(Some(id.root)))
            .await?
            .iter()
            .all(|root| root.is_closed)
        {
            return Err(error!(ObjectNotInPrerequisiteState, "root {:016x} in {} was released", id.root, options.url)
                .with_hint("TRIM DATABASE starts a new one"));
        }
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::UploadsAreAnnounced.is_broken() {
            self.propose(replica, ColdOp::Begin(id, bucket)).await?;
        }
        self.propose(replica, publish).await
    }

    /// Reports the local replicas of a database. For a garbage collection, they must first have `applied` these
    /// indexes.
    pub(super) async fn report(
        &self,
        database: DatabaseId,
        applied: Option<BTreeMap<VgroupId, u64>>,
    ) -> Result<ColdReport> {
        let catalog = if applied.is_some() { self.router.refresh().await? } else { self.context.catalog() };
        let mut replicas = BTreeMap::new();
        let mut in_use = BTreeSet::new();
        for replica in self.vnodes.replicas() {
            let is_own = catalog.vgroups.get(&replica.id()).map(|vgroup| vgroup.database == database);
            if let Some(index) = applied.as_ref().and_then(|applied| applied.get(&replica.id())) {
                self.wait_applied(&replica, *index).await?;
            }
            let (Ok(vnode), Some(is_own)) = (replica.shard.vnode(), is_own) else { continue };
            let usage =
                vnode.cold_usage(self.build_policy(&catalog, replica.id(), Trigger::Timer).ok().flatten().as_ref());
            in_use.extend(usage.runs.values().flatten().map(|run| run.id));
            replicas.extend(is_own.then_some((replica.id(), usage)));
        }
        if applied.is_some() {
            if let Some(options) = catalog.cold.databases.get(&database) {
                self.stores.damage.recheck(&self.stores.open_store(&options.url)?).await;
            }
            let cache = Arc::clone(self.storage.env.cold());
            run_disk_io(move || Ok(cache.get().map(|cache| cache.retain_runs(&in_use)))).await?;
        }
        Ok(ColdReport { directory: self.directory, replicas, failure: self.failure(database) })
    }
}
