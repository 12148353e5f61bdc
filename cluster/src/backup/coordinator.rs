//! Coordinates a backup from the leader of the mnode group.
//!
//! One replica of each vgroup sets its files aside, and a consistent point is chosen. Each of these replicas uploads
//! its files and its log up to that point. Writing the manifest completes the backup.
//!
//! After any failure the whole backup is retried, and reuses the blobs that are already in the object store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use archive::{Archive, ArchiveSegment, BackupRank, DatabaseBackup, ListedBackup, Manifest, VgroupBackup};
use futures::future::try_join_all;
use model::catalog::Database;
use model::recovery::backup::WARNING_PREFIX;
use model::recovery::{Backup, DatabaseMetadata, RecoveryChange, TimelinePosition};
use model::{Catalog, DatabaseId, DnodeId, Error, Result, SqlState, VgroupId, error, fail};
use parking_lot::Mutex;

use super::BackupService;
use crate::catalog::recovery::backups;
use crate::catalog::split::vgroup_gone_error;
use crate::peers::recovery::{BackupAttempt, RecoveryTask, TaskResponse};
use crate::tasks::consistent_point::ConsistentBounds;
use crate::tasks::{is_unavailable, unexpected_report};

/// The interval at which a running backup renews its lease, the object that tells deletes in the same object store that
/// the backup is in progress.
const LEASE_RENEW_INTERVAL: Duration = Duration::from_secs(60);

/// The coordinator of one backup, which assigns the uploads to dnodes and writes the manifest.
struct BackupCoordinator<'a> {
    service: &'a BackupService,
    transaction: u64,
    backup: &'a Backup,
    archive: Archive,
    /// The number of times that each dnode was unreachable during this backup.
    unreachable_counts: Mutex<BTreeMap<DnodeId, u32>>,
}

/// Returns the databases with the ids in `named`, or all databases if `named` is empty.
pub(crate) fn resolve_databases<'a>(catalog: &'a Catalog, named: &[DatabaseId]) -> Result<Vec<&'a Arc<Database>>> {
    let dropped = || error!(InvalidCatalogName, "a database was dropped during the backup");
    match named {
        [] => Ok(catalog.databases.values().collect()),
        named => named.iter().map(|id| catalog.database_by_id(*id).ok_or_else(dropped)).collect(),
    }
}

/// Returns the manifest entry of a database with only its definitions.
pub(super) fn describe_definitions(catalog: &Catalog, database: Database, with_users: bool) -> DatabaseBackup {
    let vgroups = database.vgroups.iter().map(|vgroup| catalog.vgroups[vgroup].clone()).collect();
    DatabaseBackup {
        presets: catalog.presets.for_backup(database.id, with_users),
        access: catalog.access.for_backup(database.id),
        slice: DatabaseMetadata { numbers: catalog.id_counters(&database), database, vgroups },
        parts: Vec::new(),
        link: None,
        cold: None,
        cold_runs: Vec::new(),
        lost_runs: BTreeSet::new(),
    }
}

impl BackupService {
    /// Runs the backup that the catalog records under the id `transaction`. Retries transient failures, and records the
    /// outcome in the catalog.
    pub(crate) async fn run_backup(&self, transaction: u64) {
        let catalog = self.context.catalog();
        let Some((_, backup)) = backups(&catalog).find(|(id, _)| *id == transaction) else { return };
        let archive = match self.open_shared_store(&backup.options.url).await {
            Ok(archive) => archive,
            Err(error) => return self.progress.fail_job(transaction, error).await,
        };
        let coordinator =
            BackupCoordinator { service: self, transaction, backup, archive, unreachable_counts: Mutex::default() };
        let attempts = || self.progress.retry_transient(transaction, || coordinator.try_backup());
        let result = tokio::select! {
            biased;
            made = self.progress.while_transaction_open(transaction, attempts()) => made,
            never = self.keep_lease_alive(&coordinator.archive, &backup.id) => never,
        };
        coordinator.archive.abandon_backup(&backup.id).await;
        match result {
            // If this is not recorded, the job restarts and finds the finished manifest.
            Ok(manifest) => drop(self.record_completion(transaction, &manifest, coordinator.archive.url()).await),
            Err(error) => self.progress.fail_job(transaction, error).await,
        }
    }

    async fn record_completion(&self, transaction: u64, manifest: &Manifest, url: &str) -> Result<()> {
        let catalog = self.context.catalog();
        for saved in &manifest.databases {
            let id = saved.slice.database.id;
            let problem = describe_partial_backup(saved, url);
            if problem.is_some() || catalog.partial_backups.contains_key(&id) {
                self.router.apply_recovery_change(RecoveryChange::BackupLacks(id, url.to_owned(), problem)).await?;
            }
        }
        self.router.apply_recovery_change(completion_change(transaction, manifest, url)).await.map(drop)
    }

    /// Renews the lease of a running backup.
    pub(super) async fn keep_lease_alive(&self, archive: &Archive, backup: &str) -> ! {
        loop {
            tokio::time::sleep(LEASE_RENEW_INTERVAL).await;
            // Ignore errors. If a delete removes blobs in the meantime, completing the backup fails.
            let _ = archive.begin_backup(backup, self.context.wall_clock_ms()).await;
        }
    }

    /// Opens the object store of a backup, and fails if this cluster's marker object is missing from it.
    ///
    /// The dnode that started the backup has just seen the marker. A dnode that cannot see it is probably using a
    /// different folder, so the error is not retried.
    async fn open_shared_store(&self, url: &str) -> Result<Archive> {
        let archive = self.stores.open_store(url)?;
        if archive.lacks_marker().await == Ok(true) {
            return Err(error!(
                ObjectNotInPrerequisiteState,
                "{url} is missing or empty on dnode {}",
                self.context.dnode().0
            )
            .with_hint("All dnodes must see the same object store: backup_dir must be a mounted, shared folder"));
        }
        Ok(archive)
    }
}

/// Logs and returns the notice of a finished backup.
pub(super) fn report_size(manifest: &Manifest) -> String {
    let note = format!("backup {}: {} bytes, of which {} were new", manifest.id, manifest.bytes(), manifest.new_bytes);
    tracing::info!("{note}");
    note
}

fn describe_partial_backup(saved: &DatabaseBackup, url: &str) -> Option<String> {
    Some(format!(
        "the last backup in {url} lacks {}, which cannot be read from cold storage. Put the objects back, or DELETE \
         that time range (in a hypertable, with drop_chunks), and back up again",
        saved.describe_lost_rows()?
    ))
}

fn completion_change(transaction: u64, manifest: &Manifest, url: &str) -> RecoveryChange {
    let mut notes = vec![report_size(manifest)];
    for saved in manifest.databases.iter().filter(|saved| !saved.cold_runs.is_empty()) {
        notes.extend(describe_partial_backup(saved, url).map(|problem| format!("{WARNING_PREFIX}{problem}")));
        let note = format!(
            "this store is the cold storage of database \"{}\", so the backup is no second copy of its old rows",
            saved.name()
        );
        notes.extend(saved.cold.as_ref().filter(|cold| cold.url == url).map(|_| note));
    }
    if manifest.whole && manifest.users.is_none() {
        notes.push("the backup does not include users: set backup_key_file, or use WITH (USERS = 'plain')".to_owned());
    }
    let databases =
        manifest.databases.iter().map(|saved| (saved.slice.database.id, saved.link.map(|link| link.timeline)));
    RecoveryChange::BackedUp { transaction, time_ms: manifest.moment.ended_ms, databases: databases.collect(), notes }
}

impl BackupCoordinator<'_> {
    async fn try_backup(&self) -> Result<Manifest> {
        let Self { service, backup, .. } = self;
        let archive = service.stores.open_backup_store(&backup.options.url).await?;
        archive.begin_backup(&backup.id, service.context.wall_clock_ms()).await?;
        // An earlier attempt, perhaps by another leader, may already have written the manifest.
        let found = archive.list_backups(Vec::new()).await?;
        if let Some(manifest) =
            found.iter().filter_map(ListedBackup::complete).find(|manifest| manifest.id == backup.id)
        {
            return Ok(manifest.clone());
        }

        let catalog = service.router.refresh().await?;
        let rank = BackupRank::after(&found, catalog.cluster_id);
        let before = self.last_vgroup_backups(found, &catalog);
        let databases = resolve_databases(&catalog, &backup.databases)?;
        let vgroups: Vec<VgroupId> = databases.iter().flat_map(|database| database.vgroups.clone()).collect();

        let mut shares: BTreeMap<DnodeId, BTreeSet<VgroupId>> = BTreeMap::new();
        for vgroup in &vgroups {
            shares.entry(self.choose_uploader(&catalog, *vgroup, before.get(vgroup))?).or_default().insert(*vgroup);
        }

        // Set the files aside before the point is chosen, so that they contain nothing that was written after it.
        let attempt = BackupAttempt { transaction: self.transaction, number: service.context.world.randomness.id() };
        self.dispatch_tasks(&shares, |share| RecoveryTask::Export(attempt, share.iter().copied().collect())).await?;
        let first = service.tasks.collect_log_positions(vgroups.iter().map(|vgroup| (*vgroup, None)).collect()).await?;
        let consistent = service.tasks.choose_consistent_point(&first).await?;

        let saved = databases.iter().map(|database| self.describe_database(database.id, &catalog, &consistent.catalog));
        let mut saved = saved.collect::<Result<Vec<_>>>()?;
        let damaged = service.stores.damage.recheck(&archive).await;
        for database in &mut saved {
            database.lost_runs.clone_from(&damaged);
            if !self.archive_continues_from(&archive, database).await? {
                database.link = None;
            }
        }

        let upload = |share: &BTreeSet<VgroupId>| {
            let bounds = consistent.bounds.iter().filter(|bound| share.contains(&bound.vgroup)).copied();
            let runs = share.iter().filter_map(|vgroup| before.get(vgroup)).flat_map(|part| part.runs.clone());
            RecoveryTask::Upload(attempt, bounds.collect(), runs.collect())
        };
        let reports = self.dispatch_tasks(&shares, upload).await?;
        archive.finish_backup(self.build_manifest(&consistent, rank, saved, reports)?).await
    }

    /// Returns the most recent backup of each vgroup in the object store.
    fn last_vgroup_backups(&self, found: Vec<ListedBackup>, catalog: &Catalog) -> BTreeMap<VgroupId, VgroupBackup> {
        let manifests = found.into_iter().filter_map(|found| found.manifest?.ok());
        let usable = manifests.filter(|manifest| {
            manifest.cluster == catalog.cluster_id && manifest.encrypted == self.archive.is_encrypted()
        });
        usable
            .flat_map(|manifest| manifest.databases)
            .flat_map(|saved| saved.parts)
            .map(|part| (part.vgroup, part))
            .collect()
    }

    /// Chooses the dnode that uploads a vgroup. Prefers the dnode of the previous backup, because other replicas store
    /// the same rows in different files. Otherwise prefers a follower.
    fn choose_uploader(&self, catalog: &Catalog, vgroup: VgroupId, before: Option<&VgroupBackup>) -> Result<DnodeId> {
        let absences = self.unreachable_counts.lock();
        let has_vnode = |dnode: &DnodeId| catalog.vgroups[&vgroup].vnodes().any(|replica| replica.dnode == *dnode);
        let rank = |dnode: &DnodeId| {
            (
                catalog.work.unreachable.contains_key(dnode),
                absences.get(dnode).copied(),
                before.is_none_or(|part| part.dnode != *dnode),
            )
        };
        self.service
            .tasks
            .vnode_hosts(vgroup)
            .into_iter()
            .rev()
            .filter(has_vnode)
            .min_by_key(rank)
            .ok_or_else(|| vgroup_gone_error(vgroup))
    }

    /// Sends each dnode the task for its vgroups, and collects the reports.
    async fn dispatch_tasks<S>(
        &self,
        shares: &BTreeMap<DnodeId, S>,
        task: impl Fn(&S) -> RecoveryTask,
    ) -> Result<Vec<TaskResponse>> {
        let tasks: Vec<(DnodeId, RecoveryTask)> = shares.iter().map(|(dnode, share)| (*dnode, task(share))).collect();
        let assign = |(dnode, task)| async move {
            let report = self.service.tasks.run_on_dnode(dnode, task).await;
            if report.as_ref().is_err_and(is_unavailable) {
                *self.unreachable_counts.lock().entry(dnode).or_default() += 1;
            }
            report
        };
        try_join_all(tasks.into_iter().map(assign)).await
    }

    /// Builds the manifest entry of a database, without its vgroups' files. `before` is the catalog at the start of the
    /// backup, and `after` is the catalog once the backup's end position in each log has been chosen.
    fn describe_database(&self, id: DatabaseId, before: &Catalog, after: &Catalog) -> Result<DatabaseBackup> {
        let link = |catalog: &Catalog| {
            let state = catalog.recovery.archives.get(&id).filter(|state| state.url == self.archive.url())?;
            Some(TimelinePosition {
                timeline: state.timeline,
                cut: state.segments.checked_sub(1)?,
                edited: state.edited,
            })
        };
        let link = match (link(before), link(after)) {
            (_, None) => None,
            (Some(before), Some(after)) if before.timeline == after.timeline => {
                Some(TimelinePosition { cut: before.cut, ..after })
            }
            _ => fail!(SerializationFailure, "the database's WAL archive started over while the backup was running"),
        };
        let database = resolve_databases(after, &[id])?[0];
        let saved = describe_definitions(after, Database::clone(database), self.includes_users());
        super::check_definition_size(&saved.slice)?;
        Ok(DatabaseBackup { link, cold: after.cold.databases.get(&id).cloned(), ..saved })
    }

    /// Returns whether a restore can replay the stored WAL archive on top of the backup `saved`.
    ///
    /// Returns `false` if the archive is lost. Fails if it has segments of a copy that renews no token, as in 1.0.0.
    async fn archive_continues_from(&self, archive: &Archive, saved: &DatabaseBackup) -> Result<bool> {
        let Some(link) = saved.link else { return Ok(false) };
        let last = *archive.segments_after(link).await?.end();
        // Read the catalog after the listing, so that it knows the author of every listed segment that this cluster has
        // written but not yet recorded.
        let catalog = self.service.router.refresh().await?;
        let state =
            catalog.recovery.archives.get(&saved.slice.database.id).filter(|state| state.timeline == link.timeline);
        let Some(state) = state else { return Ok(true) };
        let is_own = |segment: &ArchiveSegment| {
            segment.number < state.segments
                || state.authors.contains(&segment.author)
                || catalog.archival.is_stop_author(segment.author)
        };
        for number in state.segments.min(last)..=last {
            match archive.read_segment(link.timeline, number).await {
                Ok(segment) if is_own(&segment) => {}
                Ok(_) => return self.service.stores.ownership.yield_to_copy(archive.url()).await.map(|()| false),
                Err(error) if error.state() != SqlState::DataCorrupted => return Err(error),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    fn includes_users(&self) -> bool {
        self.archive.is_encrypted() || self.backup.options.plain_users
    }

    fn build_manifest(
        &self,
        consistent: &ConsistentBounds,
        rank: BackupRank,
        mut databases: Vec<DatabaseBackup>,
        reports: Vec<TaskResponse>,
    ) -> Result<Manifest> {
        let mut parts = BTreeMap::new();
        let mut cold_runs = Vec::new();
        let mut new_bytes = 0;
        for report in reports {
            let (uploaded, bytes, cold) = match report {
                TaskResponse::Uploaded(uploaded, bytes) => (uploaded, bytes, Vec::new()),
                TaskResponse::UploadedWithCold(uploaded, bytes, cold) => (uploaded, bytes, cold),
                other => return Err(unexpected_report(&other)),
            };
            cold_runs.extend(cold);
            parts.extend(uploaded.into_iter().map(|part| (part.vgroup, part)));
            new_bytes += bytes;
        }

        for saved in &mut databases {
            let own_parts = saved.slice.vgroups.iter().map(|vgroup| parts.remove(&vgroup.id)).collect::<Option<_>>();
            saved.parts = own_parts.ok_or_else(|| Error::internal("a vgroup was not uploaded"))?;
            // The halves of a split vgroup share runs.
            let own_runs = cold_runs.iter().filter(|(vgroup, _)| saved.slice.database.vgroups.contains(vgroup));
            saved.cold_runs =
                own_runs.map(|(_, run)| (run.id, run.clone())).collect::<BTreeMap<_, _>>().into_values().collect();
        }

        let catalog = &consistent.catalog;
        let encrypted = self.archive.is_encrypted();
        Ok(Manifest {
            id: self.backup.id.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: catalog.cluster_id,
            index: catalog.index.max(rank.index),
            catalog_index: catalog.index,
            order_ms: consistent.point.ended_ms.max(rank.order_ms),
            // A database may have been created during the backup.
            whole: self.backup.databases.is_empty() && databases.len() == catalog.databases.len(),
            encrypted,
            moment: consistent.point,
            databases,
            users: self.includes_users().then(|| catalog.users.values().cloned().collect()),
            new_bytes,
            tables: Vec::new(),
        })
    }
}
