//! Implements `recover_from`, with which a new cluster takes over a remote WAL.
//!
//! The cluster claims the object store, fences its timelines, restores the databases that have a remote WAL, and starts
//! its own remote WAL for them. Only then do its base backups become authoritative, and clients are admitted.
//!
//! Every step is idempotent. A marker file in the data directory makes each start repeat them until all are done.

use std::sync::Arc;

use archive::{Archive, BackupCriteria, OwnerRecord, RestorePlan, choose_base_backups, format_time_ms};
use futures::future::try_join_all;
use model::catalog::CatalogChange;
use model::catalog::conversion::convert_settings;
use model::recovery::RecoveryChange;
use model::recovery::backup::RestoreOptions;
use model::recovery::ownership::WithholdReason;
use model::recovery::schedule::ScheduleChange;
use model::{Error, Result, SqlState, error, fail};
use storage::files::{LogFiles, read_small, write_durably};

use super::open::io_context;
use super::startup_status::StartupStatus;
use super::{StartError, join};
use crate::backup::progress::{ProgressTracker, is_transient};
use crate::catalog::ROOT;
use crate::catalog::recovery::{is_empty_initial_database, restores};
use crate::changes::ChangeExecutor;
use crate::context::{DnodeContext, format_with_hint};
use crate::identity::Identity;
use crate::local_storage::LocalStorage;
use crate::object_stores::cache::StoreCache;
use crate::object_stores::{ObjectStores, fenced_error};
use crate::restore::{access, restore_change};
use crate::routing::Router;
use crate::wal_archive::WalArchiver;
use crate::wal_archive::remote::RemoteWal;
use crate::{Settings, World};

/// The name of the marker file of an unfinished recovery. The file contains the URL of the object store.
const RECOVERY_MARKER_FILE: &str = "recovering";

/// Checks whether this start must recover from a remote WAL, because `recover_from` is set on a new dnode or an earlier
/// recovery is unfinished. If so, returns the object store's URL. An error here leaves the data directory usable as a
/// new one and the object store unchanged.
pub(super) async fn prepare_recovery(
    (world, settings, stores): (&World, &Settings, &StoreCache),
    marks: &Arc<dyn LogFiles>,
) -> Result<Option<String>, StartError> {
    let directory = &settings.data_dir;
    if let Some(url) = read_small(marks.as_ref(), RECOVERY_MARKER_FILE).map_err(io_context("read", directory))? {
        return Ok(Some(String::from_utf8_lossy(&url).into_owned()));
    }
    if settings.recover_from.is_empty()
        || join::has_metadata(directory)
        || Identity::load(marks).map_err(io_context("read", directory))?.is_some()
    {
        return Ok(None);
    }
    if !join::creates_cluster(settings) {
        return Err(StartError::Setting(
            "recover_from creates a new cluster, so it cannot be used with first_ep or on an arbitrator".into(),
        ));
    }
    let refused = |error: Error| StartError::Setting(format!("recover_from: {}", format_with_hint(&error)));
    let archive = stores.open(world, settings, &settings.recover_from).map_err(refused)?;
    read_owners(&archive).await.map_err(refused)?;
    archive.probe(world.randomness.id()).await.map_err(refused)?;
    open_topic(&archive, settings).await.map_err(refused)?;
    write_durably(marks.as_ref(), RECOVERY_MARKER_FILE, archive.url().as_bytes())
        .map_err(io_context("write to", directory))?;
    Ok(Some(archive.url().to_owned()))
}

/// Returns the record of the cluster that may now write the remote WAL in an object store, and those of earlier
/// writers. Fails if there is no record, because the URL is then most likely wrong, and after a promotion.
async fn read_owners(archive: &Archive) -> Result<(OwnerRecord, Vec<OwnerRecord>)> {
    let mut owners = archive.list_owners().await?;
    let none = || error!(UndefinedObject, "{} has no remote WAL", archive.url());
    let last = owners.pop().ok_or_else(|| none().with_hint("Use RESTORE CLUSTER for backups and WAL archives"))?;
    if let Some(successor) = archive.find_promotion(last.source).await? {
        return Err(error!(
            ObjectInUse,
            "cluster {successor:016x}, a promoted standby, has replaced the writer of {}",
            archive.url()
        )
        .with_hint("Connect to that cluster. If it is lost too, start without recover_from and run RESTORE CLUSTER"));
    }
    Ok((last, owners))
}

/// Returns a handle that uses the Kafka topic of the remote WAL, if it has one, after copying that to the store.
async fn open_topic(archive: &Archive, settings: &Settings) -> Result<Archive> {
    let mut url = archive.read_newest_owner().await?.1;
    if let Some(topic) = url.take_if(|_| settings.recover_without_kafka) {
        tracing::warn!("the writes that only {topic} had are lost, and the remote WAL continues without VIA");
    }
    let archive = archive.clone().with_topic(url.as_deref().map(archive::WalTopic::new).transpose()?);
    let hint =
        "If the topic is lost for good, set recover_without_kafka = 1, which gives up the writes that only it had";
    archive.copy_topic().await.map_err(|error| error.with_hint(hint))?;
    Ok(archive)
}

/// A database to recover from the remote WAL, with its restore plan.
struct RecoverableDatabase {
    name: String,
    plan: RestorePlan,
    linger_ms: u32,
}

/// Restores the databases of a remote WAL into a new cluster, which then replaces the old cluster as the only one
/// allowed to write to that WAL.
pub(crate) struct RemoteWalTakeover {
    pub(crate) progress: Arc<ProgressTracker>,
    pub(crate) changes: Arc<ChangeExecutor>,
    pub(crate) remote_wal: Arc<RemoteWal>,
    pub(crate) archiver: Arc<WalArchiver>,
    pub(crate) stores: Arc<ObjectStores>,
    pub(crate) router: Arc<Router>,
    pub(crate) storage: Arc<LocalStorage>,
    pub(crate) context: Arc<DnodeContext>,
}

impl RemoteWalTakeover {
    /// Recovers this cluster from the remote WAL at `url`. Retries transient failures without a timeout, like all other
    /// startup steps.
    pub(super) async fn recover_from_remote_wal(&self, url: &str, waiting: &StartupStatus) -> Result<(), StartError> {
        waiting.set_reason(format!("recovering from {url}"));
        while let Err(error) = self.try_recover_remote_wal(url).await {
            let why = format!("recovering from {url}: {}", format_with_hint(&error));
            if !is_transient(&error) || error.state() == SqlState::ObjectInUse || !self.context.mnode.is_running() {
                let way_out = "The next start tries again, unless the data directory is emptied";
                return Err(StartError::Damaged(format!("{why}. {way_out}")));
            }
            waiting.set_reason(why);
            tokio::time::sleep(self.context.job_interval()).await;
        }
        waiting.clear();
        let removed = self
            .storage
            .boot_files
            .remove(RECOVERY_MARKER_FILE)
            .and_then(|()| self.storage.boot_files.sync_directory());
        removed.map_err(io_context("write to", &self.context.settings.data_dir))
    }

    async fn try_recover_remote_wal(&self, url: &str) -> Result<()> {
        let archive = self.stores.open_store(url)?;
        let cluster = self.context.catalog().cluster_id;
        let (mut owner, earlier) = read_owners(&archive).await?;
        let mut archive = open_topic(&archive, &self.context.settings).await?;
        let original = self.find_original_store(&archive, owner.source).await?;
        if let Some(original) = &original {
            tracing::warn!(
                "{url} is a copy of {original}, so the old server is not fenced. Its other stores are left alone until \
                 ALTER CLUSTER CLAIM STORE, and a remote WAL continues without VIA"
            );
            archive = archive.with_topic(None);
        }

        // Claim the store, unless an earlier attempt has done so.
        if owner.cluster != cluster {
            // This cluster was an owner before, so its data may be older than what the current owner has acknowledged.
            if earlier.iter().any(|record| record.cluster == cluster) {
                return Err(fenced_error(&archive, owner));
            }
            owner = OwnerRecord { number: owner.number + 1, cluster, source: owner.source };
            archive.claim_ownership(owner).await?;
        }

        // An earlier attempt may have completed the recovery.
        if owner.source == cluster {
            return Ok(());
        }

        // Fence first, so that the old cluster cannot add anything to what is restored.
        archive.announce_owner(owner).await?;
        let databases = fence_timelines(&archive, owner).await?;
        self.recover_users(&databases).await?;
        try_join_all(databases.iter().map(|database| self.recover_database(database, &archive))).await?;
        self.recover_policies(&archive, owner.source, original.as_deref()).await?;

        // A standby may have been promoted meanwhile.
        read_owners(&archive).await?;
        let owner = self.stores.check_store_owner(&archive).await?;
        // Naming this cluster as the source makes its own base backups the ones to recover from.
        archive.claim_ownership(OwnerRecord { number: owner.number + 1, cluster, source: cluster }).await?;
        for database in &databases {
            if let (Some(cold), _) = database.plan.cold()
                && original.as_ref().is_none_or(|original| *original == cold.url)
            {
                self.close_cold_root(if original.is_some() { url } else { &cold.url }, cold.root).await;
            }
        }
        Ok(())
    }

    /// Returns the URL that the cluster `source` has written to, if `archive` is only a copy of that store.
    async fn find_original_store(&self, archive: &Archive, source: u64) -> Result<Option<String>> {
        if let Some(marker) = archive.read_marker(source).await? {
            return Ok(Some(marker.url).filter(|url| url != archive.url()));
        }
        // Version 1.0.0 did not record the URL. Another of its stores may have the same remote WAL.
        let backups = archive.list_backups(Vec::new()).await?;
        let bases =
            choose_base_backups(&backups, BackupCriteria { cluster: Some(source), ..BackupCriteria::default() })?;
        let mut urls =
            archive.read_policies(source).await.ok().flatten().map(|policies| policies.list_urls()).unwrap_or_default();
        urls.extend(bases.iter().filter_map(|(_, base)| Some(base.cold.as_ref()?.url.clone())));
        urls.remove(archive.url());
        for url in urls {
            let owners =
                self.stores.with_timeout(&url, async { self.stores.open_store(&url)?.list_owners().await }).await;
            if owners.unwrap_or_default().iter().any(|owner| owner.cluster == source) {
                return Ok(Some(url));
            }
        }
        Ok(None)
    }

    /// Releases the cold runs of the predecessor. A failure only leaves garbage.
    async fn close_cold_root(&self, url: &str, root: u64) {
        let delay_ms = i64::from(self.context.settings.cold_delete_delay_s) * 1000;
        let close =
            async { self.stores.open_store(url)?.close_root(root, self.context.wall_clock_ms(), delay_ms).await };
        if let Err(error) = self.stores.with_timeout(url, close).await {
            tracing::warn!(%error, "to free the old cluster's cold runs, run: marigraph backup release {url} \
                {root:016x}");
        }
    }

    /// Resumes the backup schedules and the WAL_ARCHIVE of the cluster `source`. A problem with their stores must not
    /// keep the data offline. If `archive` is a copy of the store `original`, all other stores are withheld.
    async fn recover_policies(&self, archive: &Archive, source: u64, original: Option<&str>) -> Result<()> {
        let policies = match archive.read_policies(source).await {
            Ok(Some(policies)) => policies,
            Err(error) if is_transient(&error) => return Err(error),
            _ => {
                tracing::warn!("backup schedules and the cluster's WAL_ARCHIVE were not saved: set them again");
                return Ok(());
            }
        };
        for (url, reason) in &policies.withheld {
            self.stores.ownership.withhold([url.clone()].into(), *reason).await?;
        }
        if let Some(original) = original {
            let mut urls = policies.list_urls();
            urls.insert(original.to_owned());
            urls.remove(archive.url());
            self.stores.ownership.withhold(urls, WithholdReason::Rehearsal(source)).await?;
        }
        if let Some(old) = policies.archive
            && let Err(error) = self.archiver.set_cluster_archive(Some(old.url.clone()), Some(old.interval_s)).await
        {
            tracing::error!(%error, url = old.url, "the cluster's WAL_ARCHIVE was not recovered: set it again");
        }
        for (name, schedule) in policies.schedules {
            let create = ScheduleChange::Create { name, schedule, if_not_exists: true };
            self.router.apply_recovery_change(RecoveryChange::Schedule(create)).await?;
        }
        Ok(())
    }

    /// Recreates the users that were saved in the remote WAL. Unlike RESTORE, this also sets root's password, because
    /// clients expect the replacement server to accept the same logins.
    async fn recover_users(&self, databases: &[RecoverableDatabase]) -> Result<()> {
        let plans = databases.iter().map(|database| &database.plan);
        let Some(plan) = plans.max_by_key(|plan| (plan.users().is_some(), plan.catalog_version())) else {
            return Ok(());
        };
        let mut saved = plan.access().cluster;
        let mut named: std::collections::BTreeSet<String> = saved.roles.keys().cloned().collect();
        named.extend(
            databases.iter().flat_map(|database| access::named_roles(database.plan.access().database.acls.values())),
        );
        // This cluster is new, and so already converted.
        saved.convert(plan.users().into_iter().flatten());
        saved.enforced = true;
        let change = RecoveryChange::UsersWithAccess(plan.users().cloned(), saved, plan.reached_ms());
        self.router.apply_recovery_change(change).await?;
        if let Some(note) = access::describe_missing_roles(&self.context.catalog(), &named) {
            tracing::warn!("{note}");
        }

        let Some(users) = plan.users() else {
            tracing::warn!("users were not recovered: only encrypted archives store them; run CREATE USER for each");
            return Ok(());
        };
        let has_old_database =
            databases.iter().any(|database| database.plan.presets().database.is_unconverted_and_old());
        let mut presets = plan.presets().users;
        presets.values_mut().for_each(|values| convert_settings(values, has_old_database));
        self.router.apply_recovery_change(RecoveryChange::UserPresets(presets)).await?;
        if let Some(root) = users.iter().find(|user| user.name == ROOT) {
            self.changes.define(CatalogChange::PutUser { user: root.clone(), create: false }).await?;
        }
        Ok(())
    }

    async fn recover_database(
        &self,
        RecoverableDatabase { name, plan, linger_ms }: &RecoverableDatabase,
        archive: &Archive,
    ) -> Result<()> {
        let catalog = self.router.refresh().await?;
        let url = archive.url();
        let running_restore = restores(&catalog).find(|(_, restore)| restore.slice.database.name == *name);
        if let Some((transaction, _)) = running_restore {
            self.progress.await_job_outcome(transaction).await?;
        } else if catalog
            .database(name)
            .is_none_or(|database| is_empty_initial_database(database) && !self.archiver.has_remote_wal(database.id))
        {
            let options = RestoreOptions { url: url.to_owned(), ..RestoreOptions::default() };
            self.progress
                .await_job_outcome(self.router.begin_transaction(restore_change(plan, name, &options, false)?).await?)
                .await?;
        }

        let Some(database) = self.context.catalog().database(name).map(|database| database.id) else {
            fail!(InternalError, "database \"{name}\" is missing after its restore");
        };
        let topic = archive.topic().map(|topic| topic.url().to_owned());
        self.remote_wal.set_remote_wal(database, Some(url.to_owned()), topic, Some(*linger_ms)).await?;
        tracing::info!(
            database = name,
            last_cut = format_time_ms(plan.reached_ms()),
            "recovered a database from the remote WAL"
        );
        Ok(())
    }
}

/// Stops the old cluster from appending to its WAL archives in the object store. Returns a restore plan for each
/// database that has a remote WAL.
///
/// Archives without WAL_REMOTE are blocked too, because the old cluster could be about to enable that option.
async fn fence_timelines(archive: &Archive, owner: OwnerRecord) -> Result<Vec<RecoverableDatabase>> {
    let backups = archive.list_backups(Vec::new()).await?;
    let bases =
        choose_base_backups(&backups, BackupCriteria { cluster: Some(owner.source), ..BackupCriteria::default() })?;
    let mut found = Vec::new();
    for (manifest, base) in bases {
        let last = match base.link {
            Some(link) => Some(archive.fence(link, owner.cluster).await?),
            None => None,
        };
        let name = base.name().to_owned();
        match last.map(|last| (last.dropped, last.linger_ms)) {
            Some((true, _)) => {}
            Some((_, Some(linger_ms))) => {
                let mut route = RestorePlan::new(manifest, base, None);
                archive.extend_plan(&mut route).await?;
                route.damage.take().map_or(Ok(()), Err)?;
                found.push(RecoverableDatabase { name, plan: route, linger_ms });
            }
            _ => tracing::warn!(database = name, "skipped a database without a remote WAL: use RESTORE DATABASE"),
        }
    }
    Ok(found)
}
