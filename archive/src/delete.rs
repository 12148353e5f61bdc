//! Deletes old backups, together with the blobs and archive segments that no remaining backup needs.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

use futures::future::try_join_all;
use model::cold::{ColdObjects, ColdRunId};
use model::{Result, SqlState, error};

use crate::lease::{EXPIRY, Lease};
use crate::manifest::{DatabaseKey, backup_lease_name, manifest_name, sort_newest_first};
use crate::{Archive, BlobIndex, DatabaseBackup, ListedBackup, Manifest, VgroupBackup, timeline};

/// The name of the lock object (lease) that tells other processes that old backups are being deleted from the store.
pub(crate) const DELETE_LEASE: &str = "deleting";

/// The number of objects that are removed concurrently.
const CONCURRENT_DELETES: usize = 64;

/// The retention policy for backups. It applies separately to each database of each cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionPolicy {
    /// The number of most recent backups to keep. At least one is always kept.
    pub newest: usize,
    /// Also keeps the backups needed to restore to any time within this many days.
    pub days: u32,
}

/// The time by which a deletion measures ages.
#[derive(Clone, Copy, Debug)]
pub struct DeletionTime {
    /// The wall clock, by which leases are written.
    pub now_ms: i64,
    /// The time that has certainly been reached. Without one, nothing is deleted for its age.
    pub proven_ms: Option<i64>,
}

impl DeletionTime {
    /// Returns a time that an operator vouches for, by asking for the deletion.
    #[must_use]
    pub const fn trusted(now_ms: i64) -> Self {
        Self { now_ms, proven_ms: Some(now_ms) }
    }
}

/// The databases whose backups a delete may remove. A backup that also contains other databases is kept.
#[derive(Clone, Copy, Debug)]
pub struct DeleteScope<'a> {
    /// The id of the cluster that the databases belong to.
    pub cluster: u64,
    /// Selects the databases whose old backups may be deleted; empty means all of the cluster. A renamed database is
    /// matched by the name in its newest backup.
    pub databases: &'a [String],
}

impl DeleteScope<'_> {
    fn includes(self, backup: &Manifest, saved: &DatabaseBackup) -> bool {
        let is_named = self.databases.is_empty() || self.databases.iter().any(|name| name == saved.name());
        backup.cluster == self.cluster && is_named
    }
}

/// A summary of one database's intact backups seen so far, while backups are visited from newest to oldest. It
/// determines whether the next older backup is still needed.
#[derive(Default)]
struct NewerBackups {
    count: usize,
    /// The times of the newest and the oldest intact backup of the database seen so far.
    times_ms: Option<(i64, i64)>,
    /// The WAL archive timelines that can be replayed on top of one of the newer backups seen so far.
    timelines: BTreeSet<u64>,
}

/// The backups of one database that were visited so far.
#[derive(Default)]
struct BackupHistory {
    /// The time, the timeline and the missing cold runs of those that have all their blobs.
    visited: Vec<(i64, Option<u64>, BTreeSet<ColdRunId>)>,
    /// Whether all backups of the database are kept because it is outside the [`DeleteScope`]. `None` until its newest
    /// backup, which decides this, has been examined.
    exempt: Option<bool>,
}

impl BackupHistory {
    /// Summarizes the backups that can replace an older one, because they lack no cold runs but its `missing` ones.
    fn find_replacements(&self, missing: &BTreeSet<ColdRunId>) -> NewerBackups {
        let mut newer = NewerBackups::default();
        for &(time_ms, timeline, _) in self.visited.iter().filter(|(.., lacked)| lacked.is_subset(missing)) {
            newer.count += 1;
            newer.times_ms = Some((newer.times_ms.map_or(time_ms, |(newest_ms, _)| newest_ms), time_ms));
            newer.timelines.extend(timeline);
        }
        newer
    }
}

impl RetentionPolicy {
    /// Returns whether the policy requires keeping the backup of a database that was taken at `time_ms`.
    fn requires(self, saved: &DatabaseBackup, time_ms: i64, newer: &NewerBackups, time: DeletionTime) -> bool {
        let next_ms = newer.times_ms.filter(|_| saved.link.is_some()).map(|(_, next_ms)| next_ms);
        let serves_until_ms = next_ms.map_or(time_ms, |next_ms| next_ms.max(time_ms));
        newer.count < self.newest.max(1)
            || self.days > 0
                && time.proven_ms.is_none_or(|now_ms| serves_until_ms > now_ms - i64::from(self.days) * 86_400_000)
    }
}

/// The manifests to rewrite and the objects to remove when old backups are deleted. The fields are processed in order.
#[derive(Default)]
struct DeletePlan {
    /// The cold runs that the successor of an expired backup has in addition to it.
    replacements: BTreeMap<ColdRunId, ColdObjects>,
    /// The manifests to rewrite. These backups are kept, but the archived WAL of some of their databases is deleted, so
    /// the references to it are removed.
    unlinked: Vec<Manifest>,
    /// The backups to delete, oldest first.
    expired: Vec<Manifest>,
    /// The names and sizes of the blobs, archive segments and expired leases that no remaining backup needs.
    unneeded: Vec<(String, u64)>,
}

impl DeletePlan {
    /// `newer` has the oldest backup last.
    fn add_replacements(&mut self, expired: &Manifest, newer: &[Manifest]) {
        for old in &expired.databases {
            let known = BTreeSet::from_iter(old.cold_runs.iter().map(|run| run.id));
            let key = expired.database_key(old);
            let Some(next) = newer
                .iter()
                .rev()
                .find_map(|backup| backup.databases.iter().find(|saved| backup.database_key(saved) == key))
            else {
                continue;
            };
            let added =
                next.cold_runs.iter().filter(|run| !known.contains(&run.id) && !next.lost_runs.contains(&run.id));
            self.replacements.extend(added.map(|run| (run.id, run.clone())));
        }
    }

    fn summary(self) -> (Vec<String>, u64) {
        (self.expired.into_iter().map(|backup| backup.id).collect(), self.unneeded.iter().map(|(_, bytes)| bytes).sum())
    }
}

impl Archive {
    /// Deletes all backups except those that `kept` retains and those being restored. Returns the ids of the deleted
    /// backups and the bytes freed. If it is interrupted, every backup that is still listed is intact.
    ///
    /// # Errors
    ///
    /// 55006 while a backup to this object store is in progress. Also fails if a manifest is unreadable, because the
    /// blobs that it needs are then unknown.
    pub async fn delete(&self, kept: RetentionPolicy, now_ms: impl Fn() -> i64) -> Result<(Vec<String>, u64)> {
        self.delete_until(kept, now_ms(), std::future::pending()).await
    }

    /// Deletes old backups like [`Archive::delete`], but can be cancelled. When `cancelled` completes, it releases its
    /// lock on the object store and fails with 57014 (query canceled).
    pub async fn delete_until(
        &self,
        kept: RetentionPolicy,
        now_ms: i64,
        cancelled: impl Future<Output = ()>,
    ) -> Result<(Vec<String>, u64)> {
        self.lock_and_delete(kept, None, DeletionTime::trusted(now_ms), cancelled).await
    }

    /// Deletes backups like [`Archive::delete`], but only in `scope`. Backups and logs of other databases and clusters
    /// are kept.
    pub async fn delete_within(
        &self,
        kept: RetentionPolicy,
        scope: DeleteScope<'_>,
        time: DeletionTime,
    ) -> Result<(Vec<String>, u64)> {
        self.lock_and_delete(kept, Some(scope), time, std::future::pending()).await
    }

    async fn lock_and_delete(
        &self,
        kept: RetentionPolicy,
        scope: Option<DeleteScope<'_>>,
        time: DeletionTime,
        cancelled: impl Future<Output = ()>,
    ) -> Result<(Vec<String>, u64)> {
        let mut cancelled = std::pin::pin!(cancelled);
        tokio::select! {
        biased;
        () = &mut cancelled => return Err(error!(QueryCanceled, "the deletion of old backups was cancelled")),
        verified = self.verify_replacements(kept, scope, time) => verified?,
        }
        let deletion = async {
            let removed = self.acquire_delete_lease(kept, scope, time).await?;
            let plan = self.plan_delete(kept, scope, time, removed).await?;
            self.execute_delete(&plan).await.map(|()| plan.summary())
        };
        self.run_deletion(deletion, time.now_ms, cancelled).await
    }

    /// Reads the cold runs that are about to become the only copy of their rows. This takes long, so it holds no lease.
    async fn verify_replacements(
        &self,
        kept: RetentionPolicy,
        scope: Option<DeleteScope<'_>>,
        time: DeletionTime,
    ) -> Result<()> {
        let listing = self.list_cold_runs().await?;
        if listing.list_roots().is_empty() {
            return Ok(());
        }
        for run in self.plan_delete(kept, scope, time, Vec::new()).await?.replacements.values() {
            if self.check_listed(&listing, run).is_ok() {
                self.verify_cold_run(&listing, run, true).await.map_err(|error| {
                    error.with_hint("Nothing was deleted, because an older backup may have these rows")
                })?;
            }
        }
        Ok(())
    }

    /// Deletes the cold runs that no root and no backup needs. Fails with 55006 during a backup or another deletion.
    pub async fn delete_cold_garbage(&self, time: DeletionTime) -> Result<()> {
        let now_ms = time.now_ms;
        let find = || async {
            let (backups, _) = self.complete_backups(now_ms).await?;
            let unneeded = self.find_cold_garbage(&backups, &[], time).await?;
            self.check_all_read(&backups).await.map(|()| DeletePlan { unneeded, ..DeletePlan::default() })
        };
        // The lease keeps backups from starting, so it is taken only if there is work.
        if self.find_cold_garbage(&[], &[], time).await?.is_empty() || find().await?.unneeded.is_empty() {
            return Ok(());
        }
        let deletion = async {
            self.write(DELETE_LEASE, &now_ms).await?;
            self.execute_delete(&find().await?).await
        };
        self.run_deletion(deletion, now_ms, std::future::pending()).await
    }

    /// Runs `deletion`, which must first write the lease. Renews the lease meanwhile, and releases it.
    async fn run_deletion<T>(
        &self,
        deletion: impl Future<Output = Result<T>>,
        now_ms: i64,
        cancelled: impl Future<Output = ()>,
    ) -> Result<T> {
        if self.is_lease_held(DELETE_LEASE, now_ms).await? {
            return Err(in_progress_error("another deletion of old backups"));
        }
        let mut lease = Lease::start(self, DELETE_LEASE, now_ms);
        let outcome = tokio::select! {
            biased;
            () = cancelled => Err(error!(QueryCanceled, "the deletion of old backups was cancelled")
                .with_hint("Run the command again to finish deleting")),
            error = lease.wait_until_lost() => Err(error),
            outcome = deletion => outcome,
        };
        lease.release().await;
        outcome
    }

    /// Writes the lock object (lease) that keeps backups from starting during a deletion.
    ///
    /// If the store is full, this first removes expired backups until there is room for the lock. It returns the
    /// removed backups. Removing them without the lock is safe, because no backup can start in a full store.
    async fn acquire_delete_lease(
        &self,
        kept: RetentionPolicy,
        scope: Option<DeleteScope<'_>>,
        time: DeletionTime,
    ) -> Result<Vec<Manifest>> {
        self.check_writable().await?;
        let now_ms = time.now_ms;
        let try_lock = async || match self.objects.put(DELETE_LEASE, self.encode_json(DELETE_LEASE, &now_ms)).await {
            Err(fault) if matches!(fault.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => Ok(false),
            written => written.map(|()| true).map_err(self.store_error("write to")),
        };
        let mut removed = Vec::new();
        if try_lock().await? {
            return Ok(removed);
        }
        let plan = self.plan_delete(kept, scope, time, Vec::new()).await?;
        let manifests = plan.expired.into_iter().map(|backup| (manifest_name(&backup.id), Some(backup)));
        for (name, backup) in manifests.chain(plan.unneeded.into_iter().map(|(name, _)| (name, None))) {
            if try_lock().await? {
                return Ok(removed);
            }
            self.remove(&name).await?;
            removed.extend(backup);
        }
        self.write(DELETE_LEASE, &now_ms).await.map(|()| removed)
    }

    /// Returns the backup ids and bytes that [`Archive::delete`] would remove, without changing anything.
    pub async fn preview_delete(&self, kept: RetentionPolicy, now_ms: i64) -> Result<(Vec<String>, u64)> {
        self.plan_delete(kept, None, DeletionTime::trusted(now_ms), Vec::new()).await.map(DeletePlan::summary)
    }

    async fn execute_delete(&self, plan: &DeletePlan) -> Result<()> {
        for backup in &plan.unlinked {
            let archive = if backup.encrypted { self.clone() } else { self.unencrypted() };
            archive.with_newest_format(backup.needs_newest_format()).write(&manifest_name(&backup.id), backup).await?;
        }
        for backup in &plan.expired {
            self.remove(&manifest_name(&backup.id)).await?;
        }
        for batch in plan.unneeded.chunks(CONCURRENT_DELETES) {
            try_join_all(batch.iter().map(|(name, _)| self.remove(name))).await?;
        }
        Ok(())
    }

    /// Plans which backups and objects to delete under the retention policy `kept`.
    ///
    /// `removed` lists backups whose manifests were already deleted to free space. The plan also covers their remaining
    /// objects.
    async fn plan_delete(
        &self,
        kept: RetentionPolicy,
        scope: Option<DeleteScope<'_>>,
        time: DeletionTime,
        removed: Vec<Manifest>,
    ) -> Result<DeletePlan> {
        let (mut backups, leftovers) = self.complete_backups(time.now_ms).await?;
        let blobs = self.list_blobs().await?;
        let cold = self.list_cold_runs().await?;
        self.check_all_read(&backups).await?;
        let (pinned, expired_pins) = self.list_pins(time).await?;
        let removed_ids: BTreeSet<String> = removed.iter().map(|backup| backup.id.clone()).collect();
        backups.extend(removed);
        sort_newest_first(&mut backups);

        // For each timeline, the first segment that a retained backup needs, if there is one.
        let mut first_segments: BTreeMap<u64, Option<u64>> = BTreeMap::new();
        let mut history: BTreeMap<(DatabaseKey, Option<BTreeSet<String>>), BackupHistory> = BTreeMap::new();
        let mut plan = DeletePlan::default();
        let mut staying = Vec::new();
        for backup in backups {
            let time_ms = backup.moment.ended_ms;
            let mut stays = false;
            for (saved, tables) in backup.contents().collect::<Vec<_>>() {
                let history = history.entry((backup.database_key(saved), tables.cloned())).or_default();
                let missing = saved
                    .cold_runs
                    .iter()
                    .filter(|run| saved.lost_runs.contains(&run.id) || self.check_listed(&cold, run).is_err());
                let missing = BTreeSet::from_iter(missing.map(|run| run.id));
                let newer = &history.find_replacements(&missing);
                let required = *history
                    .exempt
                    .get_or_insert(scope.is_some_and(|scope| tables.is_some() || !scope.includes(&backup, saved)))
                    || pinned.contains(&backup.id)
                    || kept.requires(saved, time_ms, newer, time)
                    || self.timeline_extends_past(saved, newer).await?;
                if let Some(link) = saved.link {
                    let first = first_segments.entry(link.timeline).or_default();
                    *first = first.iter().copied().chain(required.then_some(link.cut)).min();
                }
                // A backup with missing blobs cannot replace an older one.
                if saved.parts.iter().flat_map(VgroupBackup::blobs).all(|blob| blobs.contains(blob)) {
                    history.visited.push((time_ms, saved.link.map(|link| link.timeline), missing));
                }
                stays |= required;
            }
            if stays && !removed_ids.contains(&backup.id) {
                staying.push(backup)
            } else {
                plan.add_replacements(&backup, &staying);
                plan.expired.push(backup)
            }
        }
        plan.expired.reverse();

        plan.unneeded.extend(leftovers.into_iter().chain(expired_pins).map(|name| (name, 0)));
        plan.unneeded.extend(unneeded_blobs(blobs, &staying));
        plan.unneeded.extend(self.find_cold_garbage(&staying, &plan.expired, time).await?);
        for (timeline, first) in &first_segments {
            // Keep the segment at which a base backup was taken. It may be the last one, from which the archiver
            // continues.
            let is_old = |name: &str| {
                first.is_none_or(|first| timeline::parse_segment_number(name).is_some_and(|number| number < first))
            };
            let objects = self.list(&timeline::folder(*timeline), "").await?;
            plan.unneeded.extend(objects.into_iter().filter(|(name, _)| is_old(name)));
        }
        plan.unlinked =
            staying.into_iter().filter_map(|backup| unlink_deleted_segments(backup, &first_segments)).collect();
        Ok(plan)
    }

    /// Returns the manifests of all complete backups, and the names of the lock objects (leases) that finished or
    /// interrupted backups have left behind. Fails if a backup is in progress.
    async fn complete_backups(&self, now_ms: i64) -> Result<(Vec<Manifest>, Vec<String>)> {
        let mut complete = Vec::new();
        let mut leftovers = Vec::new();
        let unknown = "Old backups cannot be deleted while a manifest is unreadable, because its backup may share \
                       their data. If you no longer need that backup, remove its manifest.";
        for ListedBackup { id, manifest } in self.list_backups(Vec::new()).await? {
            if manifest.is_none() && self.is_lease_held(&backup_lease_name(&id), now_ms).await? {
                return Err(in_progress_error(&format!("backup {id}")));
            }
            // The backup may have completed since it was listed.
            let manifest = match manifest {
                None => self.read_manifest(&id).await,
                listed => listed.transpose(),
            };
            complete.extend(manifest.map_err(|error| error.with_detail(unknown))?);
            leftovers.push(backup_lease_name(&id));
        }
        Ok((complete, leftovers))
    }

    /// Lists the manifests again, and fails if one is missing from `backups`. The first listing can miss manifests if a
    /// network share was briefly unmounted. The blobs of those backups would then be deleted by mistake.
    async fn check_all_read(&self, backups: &[Manifest]) -> Result<()> {
        let read: BTreeSet<String> = backups.iter().map(|backup| manifest_name(&backup.id)).collect();
        let names = self.list("backup", "").await?;
        match names.iter().find(|(name, _)| name.ends_with("/manifest") && !read.contains(name)) {
            Some((name, _)) => Err(error!(
                ObjectInUse,
                "cannot delete old backups: another backup ({}/{name}) appeared while listing them", self.url
            )
            .with_hint("Nothing was deleted. Retry the command")),
            None => Ok(()),
        }
    }

    /// Returns whether the old backup `saved` must be kept so that its WAL archive stays usable. Two things must hold:
    /// the archive ends later than the database's newest backup, and no newer backup can serve as the archive's base.
    async fn timeline_extends_past(&self, saved: &DatabaseBackup, newer: &NewerBackups) -> Result<bool> {
        let Some(link) = saved.link.filter(|link| !newer.timelines.contains(&link.timeline)) else { return Ok(false) };
        match self.timeline_end(link).await {
            Err(error) if error.state() == SqlState::DataCorrupted => Ok(false),
            end => Ok(Some(end?.time_ms) > newer.times_ms.map(|(newest_ms, _)| newest_ms)),
        }
    }
}

fn unneeded_blobs(mut blobs: BlobIndex, staying: &[Manifest]) -> impl Iterator<Item = (String, u64)> + use<> {
    for blob in staying.iter().flat_map(Manifest::blobs) {
        blobs.sizes.remove(&blob.name);
    }
    blobs.sizes.into_iter().collect::<BTreeMap<_, _>>().into_iter()
}

/// Removes a backup's links to archive segments that are about to be deleted. Returns the backup if it changed.
fn unlink_deleted_segments(mut backup: Manifest, first_segments: &BTreeMap<u64, Option<u64>>) -> Option<Manifest> {
    let mut changed = false;
    for saved in &mut backup.databases {
        changed |=
            saved.link.take_if(|link| first_segments[&link.timeline].is_none_or(|first| link.cut < first)).is_some();
    }
    changed.then_some(backup)
}

fn in_progress_error(what: &str) -> model::Error {
    error!(ObjectInUse, "cannot delete old backups: {what} is in progress in the object store")
        .with_hint(format!("Retry when it ends. If it crashed, its lock expires in {} minutes", EXPIRY.as_secs() / 60))
}
