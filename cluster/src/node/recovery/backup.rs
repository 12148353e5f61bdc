//! A backup, as the leader of the mnode group directs it: one replica of each vgroup sets its files aside, a moment is fixed, each
//! uploads files and log up to that moment, and a manifest makes it complete.
//!
//! Whatever fails, all begins again, and finds its pieces in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use archive::{Archive, Found, Manifest, Part, Saved, bytes_of};
use futures::future::try_join_all;
use model::catalog::Database;
use model::recovery::{Backup, Link, RecoveryChange, Slice};
use model::{Catalog, DatabaseId, DnodeId, Error, Result, VgroupId, error, fail};
use parking_lot::Mutex;

use super::moment::Fixed;
use super::tasks::{is_away, unexpected};
use crate::catalog::recovery::backups;
use crate::catalog::split::gone;
use crate::node::Node;
use crate::peers::recovery::{Attempt, Report, Task};

/// Between two words to the store that the backup goes on.
const HEARTBEAT: Duration = Duration::from_secs(60);

struct Director<'a> {
    node: &'a Arc<Node>,
    transaction: u64,
    backup: &'a Backup,
    archive: Archive,
    /// How often each dnode was away.
    absences: Mutex<BTreeMap<DnodeId, u32>>,
}

/// The databases that a backup names, or all.
pub(super) fn databases<'a>(catalog: &'a Catalog, named: &[DatabaseId]) -> Result<Vec<&'a Arc<Database>>> {
    let dropped = || error!(InvalidCatalogName, "a database was dropped while it was backed up");
    match named {
        [] => Ok(catalog.databases.values().collect()),
        named => named.iter().map(|id| catalog.database_by_id(*id).ok_or_else(dropped)).collect(),
    }
}

impl Node {
    pub(super) async fn back_up(self: &Arc<Self>, transaction: u64) {
        let catalog = self.catalog();
        let Some((_, backup)) = backups(&catalog).find(|(id, _)| *id == transaction) else { return };
        let archive = match self.archive(&backup.options.url) {
            Ok(archive) => archive,
            Err(error) => return self.give_up(transaction, error).await,
        };
        let director = Director { node: self, transaction, backup, archive, absences: Mutex::default() };
        let made = tokio::select! {
            biased;
            made = self.while_open(transaction, self.persist(transaction, || director.attempt())) => made,
            never = director.stay_alive() => never,
        };
        director.archive.abandon(&backup.id).await;
        match made {
            // If the catalog does not hear of it, the job begins again and finds the manifest.
            Ok(manifest) => drop(self.record(completed(transaction, &manifest)).await),
            Err(error) => self.give_up(transaction, error).await,
        }
    }
}

fn completed(transaction: u64, manifest: &Manifest) -> RecoveryChange {
    let Manifest { id, new_bytes, .. } = manifest;
    let mut notes = vec![format!("backup {id}: {} bytes, of which {new_bytes} were new", bytes_of(manifest.pieces()))];
    tracing::info!("{}", notes[0]);
    if manifest.whole && manifest.users.is_none() {
        notes.push("users are not in it: that takes backup_key_file, or WITH (USERS = 'plain')".to_owned());
    }
    let databases = manifest.databases.iter().map(|of| (of.slice.database.id, of.link.map(|link| link.timeline)));
    RecoveryChange::BackedUp { transaction, time_ms: manifest.moment.ended_ms, databases: databases.collect(), notes }
}

impl Director<'_> {
    async fn stay_alive(&self) -> ! {
        loop {
            tokio::time::sleep(HEARTBEAT).await;
            // If a delete comes in between, the manifest is refused.
            let _ = self.archive.begin(&self.backup.id, self.node.time_ms()).await;
        }
    }

    async fn attempt(&self) -> Result<Manifest> {
        let Self { node, backup, archive, .. } = self;
        archive.begin(&backup.id, node.time_ms()).await?;
        let found = archive.backups(Vec::new()).await?;
        if let Some(made) = found.iter().filter_map(Found::complete).find(|of| of.id == backup.id) {
            return Ok(made.clone());
        }
        let catalog = node.plane().refresh().await?;
        let before = self.last_parts(found, &catalog);
        let databases = databases(&catalog, &backup.databases)?;
        let vgroups: Vec<VgroupId> = databases.iter().flat_map(|database| database.vgroups.clone()).collect();
        let mut shares: BTreeMap<DnodeId, BTreeSet<VgroupId>> = BTreeMap::new();
        for vgroup in &vgroups {
            shares.entry(self.worker(&catalog, *vgroup, before.get(vgroup))?).or_default().insert(*vgroup);
        }
        let attempt = Attempt { transaction: self.transaction, number: node.world.randomness.id() };
        self.assign(&shares, |own| Task::Export(attempt, own.iter().copied().collect())).await?;
        let first = node.glance(vgroups.iter().map(|vgroup| (*vgroup, None)).collect()).await?;
        let fixed = node.fix(&first).await?;
        let saved = databases.iter().map(|database| self.describe(database.id, &catalog, &fixed.catalog));
        let saved = saved.collect::<Result<Vec<_>>>()?;
        let upload = |own: &BTreeSet<VgroupId>| {
            let reaches = fixed.reaches.iter().filter(|reach| own.contains(&reach.vgroup)).copied();
            let runs = own.iter().filter_map(|vgroup| before.get(vgroup)).flat_map(|part| part.runs.clone());
            Task::Upload(attempt, reaches.collect(), runs.collect())
        };
        let reports = self.assign(&shares, upload).await?;
        archive.finish(self.manifest(&fixed, saved, reports)?).await
    }

    /// What the store has got last of each vgroup.
    fn last_parts(&self, found: Vec<Found>, catalog: &Catalog) -> BTreeMap<VgroupId, Part> {
        let manifests = found.into_iter().filter_map(|found| found.manifest?.ok());
        let own =
            manifests.filter(|of| of.cluster == catalog.cluster_id && of.encrypted == self.archive.is_encrypted());
        own.flat_map(|of| of.databases).flat_map(|saved| saved.parts).map(|part| (part.vgroup, part)).collect()
    }

    /// The dnode that saved a vgroup before, since others have other files for the same rows. Else one that does not lead it.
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
        self.node.holders(vgroup).into_iter().rev().filter(has_it).min_by_key(rank).ok_or_else(|| gone(vgroup))
    }

    /// Has each dnode do a task for its share.
    async fn assign<S>(&self, shares: &BTreeMap<DnodeId, S>, task: impl Fn(&S) -> Task) -> Result<Vec<Report>> {
        let tasks: Vec<(DnodeId, Task)> = shares.iter().map(|(dnode, share)| (*dnode, task(share))).collect();
        let assign = |(dnode, task)| async move {
            let report = self.node.assign(dnode, task).await;
            if report.as_ref().is_err_and(is_away) {
                *self.absences.lock().entry(dnode).or_default() += 1;
            }
            report
        };
        try_join_all(tasks.into_iter().map(assign)).await
    }

    /// A database without its parts, by the catalogs from `before` its files were set aside and from `after` the moment.
    fn describe(&self, id: DatabaseId, before: &Catalog, after: &Catalog) -> Result<Saved> {
        let link = |catalog: &Catalog| {
            let own = catalog.recovery.archives.get(&id).filter(|own| own.url == self.archive.url())?;
            Some(Link { timeline: own.timeline, cut: own.cuts.checked_sub(1)?, edited: own.edited })
        };
        let link = match (link(before), link(after)) {
            (_, None) => None,
            (Some(before), Some(after)) if before.timeline == after.timeline => Some(Link { cut: before.cut, ..after }),
            _ => fail!(SerializationFailure, "the archive of the log has begun anew"),
        };
        let database = databases(after, &[id])?[0];
        let vgroups = database.vgroups.iter().map(|vgroup| after.vgroups[vgroup].clone()).collect();
        let slice = Slice { database: Database::clone(database), vgroups, numbers: after.numbers(database) };
        super::restore::check_size(&slice)?;
        Ok(Saved { slice, parts: Vec::new(), link, presets: after.presets.saved(id, self.takes_users()) })
    }

    fn takes_users(&self) -> bool {
        self.archive.is_encrypted() || self.backup.options.plain_users
    }

    fn manifest(&self, fixed: &Fixed, mut databases: Vec<Saved>, reports: Vec<Report>) -> Result<Manifest> {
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
            index: catalog.index,
            // One may have been created meanwhile.
            whole: self.backup.databases.is_empty() && databases.len() == catalog.databases.len(),
            encrypted,
            moment: fixed.moment,
            databases,
            users: self.takes_users().then(|| catalog.users.values().cloned().collect()),
            new_bytes,
        })
    }
}
