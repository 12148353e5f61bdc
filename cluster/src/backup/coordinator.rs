//! Coordinates a backup from the leader of the mnode group.
//!
//! One replica of each vgroup sets its files aside, and a consistent point is chosen. Each of these replicas uploads
//! its files and its log up to that point. Writing the manifest completes the backup.
//!
//! After any failure the whole backup is retried, and reuses the blobs that are already in the object store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use archive::{Archive, BackupRank, Cut, Found, Manifest, Part, Saved, bytes_of};
use futures::future::try_join_all;
use model::catalog::Database;
use model::recovery::{Backup, Link, RecoveryChange, Slice};
use model::{Catalog, DatabaseId, DnodeId, Error, Result, SqlState, VgroupId, error, fail};
use parking_lot::Mutex;

use super::BackupService;
use crate::catalog::recovery::backups;
use crate::catalog::split::gone;
use crate::peers::recovery::{Attempt, Report, Task};
use crate::tasks::consistent_point::Fixed;
use crate::tasks::{is_away, unexpected};

/// The interval at which a running backup renews its lease in the object store.
const HEARTBEAT: Duration = Duration::from_secs(60);

/// The coordinator of one backup, which assigns the uploads to dnodes and writes the manifest.
struct Director<'a> {
    service: &'a BackupService,
    transaction: u64,
    backup: &'a Backup,
    archive: Archive,
    /// The number of times that each dnode was unreachable during this backup.
    absences: Mutex<BTreeMap<DnodeId, u32>>,
}

/// Returns the databases with the ids in `named`, or all databases if `named` is empty.
pub(crate) fn databases<'a>(catalog: &'a Catalog, named: &[DatabaseId]) -> Result<Vec<&'a Arc<Database>>> {
    let dropped = || error!(InvalidCatalogName, "a database was dropped during the backup");
    match named {
        [] => Ok(catalog.databases.values().collect()),
        named => named.iter().map(|id| catalog.database_by_id(*id).ok_or_else(dropped)).collect(),
    }
}

impl BackupService {
    /// Runs the backup of a transaction to its end, with retries, and records the outcome in the catalog.
    pub(crate) async fn back_up(&self, transaction: u64) {
        let catalog = self.context.catalog();
        let Some((_, backup)) = backups(&catalog).find(|(id, _)| *id == transaction) else { return };
        let archive = match self.shared_store(&backup.options.url).await {
            Ok(archive) => archive,
            Err(error) => return self.progress.give_up(transaction, error).await,
        };
        let director = Director { service: self, transaction, backup, archive, absences: Mutex::default() };
        let made = tokio::select! {
            biased;
            made = self.progress.while_open(transaction, self.progress.persist(transaction, || director.attempt())) => made,
            never = director.stay_alive() => never,
        };
        director.archive.abandon(&backup.id).await;
        match made {
            // If this is not recorded, the job restarts and finds the finished manifest.
            Ok(manifest) => drop(self.router.record(completed(transaction, &manifest)).await),
            Err(error) => self.progress.give_up(transaction, error).await,
        }
    }

    /// Opens the object store of a backup, and fails if it lacks the marker object that this cluster wrote there. The
    /// dnode that started the backup has just seen the marker, so this dnode probably sees a different folder and a
    /// retry would not help.
    async fn shared_store(&self, url: &str) -> Result<Archive> {
        let archive = self.stores.archive(url)?;
        if archive.lacks_mark().await == Ok(true) {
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

fn completed(transaction: u64, manifest: &Manifest) -> RecoveryChange {
    let Manifest { id, new_bytes, .. } = manifest;
    let mut notes = vec![format!("backup {id}: {} bytes, of which {new_bytes} were new", bytes_of(manifest.pieces()))];
    tracing::info!("{}", notes[0]);
    if manifest.whole && manifest.users.is_none() {
        notes.push("the backup does not include users: set backup_key_file, or use WITH (USERS = 'plain')".to_owned());
    }
    let databases = manifest.databases.iter().map(|of| (of.slice.database.id, of.link.map(|link| link.timeline)));
    RecoveryChange::BackedUp { transaction, time_ms: manifest.moment.ended_ms, databases: databases.collect(), notes }
}

impl Director<'_> {
    async fn stay_alive(&self) -> ! {
        loop {
            tokio::time::sleep(HEARTBEAT).await;
            // Ignore errors. If a delete removes blobs in the meantime, completing the backup fails.
            let _ = self.archive.begin(&self.backup.id, self.service.context.time_ms()).await;
        }
    }

    async fn attempt(&self) -> Result<Manifest> {
        let Self { service, backup, .. } = self;
        let archive = service.stores.writable_store(&backup.options.url).await?;
        archive.begin(&backup.id, service.context.time_ms()).await?;
        let found = archive.backups(Vec::new()).await?;
        if let Some(made) = found.iter().filter_map(Found::complete).find(|of| of.id == backup.id) {
            return Ok(made.clone());
        }
        let catalog = service.router.refresh().await?;
        let rank = BackupRank::after(&found, catalog.cluster_id);
        let before = self.last_parts(found, &catalog);
        let databases = databases(&catalog, &backup.databases)?;
        let vgroups: Vec<VgroupId> = databases.iter().flat_map(|database| database.vgroups.clone()).collect();
        let mut shares: BTreeMap<DnodeId, BTreeSet<VgroupId>> = BTreeMap::new();
        for vgroup in &vgroups {
            shares.entry(self.worker(&catalog, *vgroup, before.get(vgroup))?).or_default().insert(*vgroup);
        }
        let attempt = Attempt { transaction: self.transaction, number: service.context.world.randomness.id() };
        self.assign(&shares, |own| Task::Export(attempt, own.iter().copied().collect())).await?;
        let first = service.tasks.glance(vgroups.iter().map(|vgroup| (*vgroup, None)).collect()).await?;
        let fixed = service.tasks.fix(&first).await?;
        let saved = databases.iter().map(|database| self.describe(database.id, &catalog, &fixed.catalog));
        let mut saved = saved.collect::<Result<Vec<_>>>()?;
        for database in &mut saved {
            if !self.continues_in_store(&archive, database).await? {
                database.link = None;
            }
        }
        let upload = |own: &BTreeSet<VgroupId>| {
            let reaches = fixed.reaches.iter().filter(|reach| own.contains(&reach.vgroup)).copied();
            let runs = own.iter().filter_map(|vgroup| before.get(vgroup)).flat_map(|part| part.runs.clone());
            Task::Upload(attempt, reaches.collect(), runs.collect())
        };
        let reports = self.assign(&shares, upload).await?;
        archive.finish(self.manifest(&fixed, rank, saved, reports)?).await
    }

    /// Returns the most recent backup of each vgroup in the object store.
    fn last_parts(&self, found: Vec<Found>, catalog: &Catalog) -> BTreeMap<VgroupId, Part> {
        let manifests = found.into_iter().filter_map(|found| found.manifest?.ok());
        let own =
            manifests.filter(|of| of.cluster == catalog.cluster_id && of.encrypted == self.archive.is_encrypted());
        own.flat_map(|of| of.databases).flat_map(|saved| saved.parts).map(|part| (part.vgroup, part)).collect()
    }

    /// Chooses the dnode that uploads a vgroup. Prefers the dnode of the previous backup, because other replicas store
    /// the same rows in different files. Otherwise prefers a follower.
    fn worker(&self, catalog: &Catalog, vgroup: VgroupId, before: Option<&Part>) -> Result<DnodeId> {
        let absences = self.absences.lock();
        let has_it = |dnode: &DnodeId| catalog.vgroups[&vgroup].vnodes().any(|replica| replica.dnode == *dnode);
        let rank = |dnode: &DnodeId| {
            (
                catalog.work.silent.contains_key(dnode),
                absences.get(dnode).copied(),
                before.is_none_or(|of| of.dnode != *dnode),
            )
        };
        self.service.tasks.holders(vgroup).into_iter().rev().filter(has_it).min_by_key(rank).ok_or_else(|| gone(vgroup))
    }

    /// Sends each dnode the task for its vgroups, and collects the reports.
    async fn assign<S>(&self, shares: &BTreeMap<DnodeId, S>, task: impl Fn(&S) -> Task) -> Result<Vec<Report>> {
        let tasks: Vec<(DnodeId, Task)> = shares.iter().map(|(dnode, share)| (*dnode, task(share))).collect();
        let assign = |(dnode, task)| async move {
            let report = self.service.tasks.assign(dnode, task).await;
            if report.as_ref().is_err_and(is_away) {
                *self.absences.lock().entry(dnode).or_default() += 1;
            }
            report
        };
        try_join_all(tasks.into_iter().map(assign)).await
    }

    /// Builds the manifest entry of a database, without its vgroups' files. `before` is the catalog from before the
    /// files were set aside, and `after` the one from after the consistent point.
    fn describe(&self, id: DatabaseId, before: &Catalog, after: &Catalog) -> Result<Saved> {
        let link = |catalog: &Catalog| {
            let own = catalog.recovery.archives.get(&id).filter(|own| own.url == self.archive.url())?;
            Some(Link { timeline: own.timeline, cut: own.cuts.checked_sub(1)?, edited: own.edited })
        };
        let link = match (link(before), link(after)) {
            (_, None) => None,
            (Some(before), Some(after)) if before.timeline == after.timeline => Some(Link { cut: before.cut, ..after }),
            _ => fail!(SerializationFailure, "the WAL archive started a new timeline during the backup"),
        };
        let database = databases(after, &[id])?[0];
        let vgroups = database.vgroups.iter().map(|vgroup| after.vgroups[vgroup].clone()).collect();
        let slice = Slice { database: Database::clone(database), vgroups, numbers: after.numbers(database) };
        super::check_size(&slice)?;
        Ok(Saved { slice, parts: Vec::new(), link, presets: after.presets.saved(id, self.takes_users()) })
    }

    /// Returns whether the WAL archive in the object store continues from this backup of a database. It does not if the
    /// archive is lost or has diverged from this cluster's history. That happens with a copy of the cluster, or after
    /// an older data directory was put back.
    async fn continues_in_store(&self, archive: &Archive, saved: &Saved) -> Result<bool> {
        let Some(link) = saved.link else { return Ok(false) };
        let last = *archive.behind(link).await?.end();
        // Read the catalog after the listing, so that it knows the author of every listed segment that this cluster has
        // written but not yet recorded.
        let catalog = self.service.router.refresh().await?;
        let own = catalog.recovery.archives.get(&saved.slice.database.id).filter(|own| own.timeline == link.timeline);
        let Some(own) = own else { return Ok(true) };
        let is_own = |cut: &Cut| {
            cut.number < own.cuts || own.authors.contains(&cut.author) || catalog.archival.is_stop_author(cut.author)
        };
        for number in own.cuts.min(last)..=last {
            match archive.cut(link.timeline, number).await {
                Ok(cut) if is_own(&cut) => {}
                Err(error) if error.state() != SqlState::DataCorrupted => return Err(error),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    fn takes_users(&self) -> bool {
        self.archive.is_encrypted() || self.backup.options.plain_users
    }

    fn manifest(
        &self,
        fixed: &Fixed,
        rank: BackupRank,
        mut databases: Vec<Saved>,
        reports: Vec<Report>,
    ) -> Result<Manifest> {
        let (mut parts, mut new_bytes) = (BTreeMap::new(), 0);
        for report in reports {
            let Report::Uploaded(some, bytes) = report else { return Err(unexpected(&report)) };
            parts.extend(some.into_iter().map(|part| (part.vgroup, part)));
            new_bytes += bytes;
        }
        for saved in &mut databases {
            let own = saved.slice.vgroups.iter().map(|vgroup| parts.remove(&vgroup.id)).collect::<Option<_>>();
            saved.parts = own.ok_or_else(|| Error::internal("a vgroup was not uploaded"))?;
        }
        let (catalog, encrypted) = (&fixed.catalog, self.archive.is_encrypted());
        Ok(Manifest {
            id: self.backup.id.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: catalog.cluster_id,
            index: catalog.index.max(rank.index),
            order_ms: fixed.moment.ended_ms.max(rank.order_ms),
            // A database may have been created during the backup.
            whole: self.backup.databases.is_empty() && databases.len() == catalog.databases.len(),
            encrypted,
            moment: fixed.moment,
            databases,
            users: self.takes_users().then(|| catalog.users.values().cloned().collect()),
            new_bytes,
        })
    }
}
