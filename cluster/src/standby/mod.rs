//! Coordinates a standby from the leader of its mnode group. Each database is restored once, and then replays each new
//! archive segment.
//!
//! The segments may not continue a database, because of a gap, a split, or a deleted or damaged log. The database is
//! then restored again in the background, and replaces the old one when it is complete. After each step, the reasons
//! why the standby is stuck or lagging are recorded in the catalog.

mod promotion;
mod replay;
mod successor;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use archive::CatalogVersion;
use archive::{
    Archive, ArchiveSegment, BackupCriteria, DatabaseBackup, ListedBackup, Manifest, RestorePlan, choose_base_backups,
    format_time_ms,
};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use model::access::DatabaseAccess;
use model::access::transfer::ClusterAccess;
use model::catalog::presets::SavedPresets;
use model::catalog::{Database, User};
use model::recovery::archival::ArchivalChange;
use model::recovery::{RecoveryChange, ReplayState, Standby, TimelinePosition};
use model::{Catalog, DatabaseId, Result, SqlState, error, fail};
use tokio::time::{Instant, timeout};

use crate::catalog::ROOT;
use crate::catalog::passwords::convert_user;
use crate::catalog::recovery::access::standby_access;
use crate::catalog::recovery::{DEFAULT_ARCHIVE_INTERVAL_S, restores, standby};
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::object_stores::ObjectStores;
use crate::peers::recovery::RecoveryTask;
use crate::restore;
use crate::restore::{RestoreService, restore_change, should_restore};
use crate::routing::Router;
use crate::tasks::TaskClient;
use crate::vnodes::VnodeManager;
use crate::wal_archive::{LAG_TOLERANCE_MS, WalArchiver};
use successor::{check_new_owner, check_no_successor, find_new_owner};

/// The maximum number of archive segments that a standby replays per database in one poll of the object store.
const SEGMENTS_PER_STEP_MAX: usize = 64;

/// The delay before a failed restore is started again.
const RESTORE_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The state that a standby keeps between two polls of its source's object store.
#[derive(Default)]
pub(crate) struct StandbyCache {
    backups: Vec<ListedBackup>,
    /// The last restore of each database, by name: its transaction id, and the time when it was last seen running. The
    /// delay before a failed restore is retried counts from that time.
    restores: BTreeMap<String, (u64, Instant)>,
    /// The ids of the WAL archive timelines that end with a DROP DATABASE, so that the standby does not try to restore
    /// those databases again.
    dropped: BTreeSet<u64>,
    /// The last segment that was replayed for each database.
    last_segments: BTreeMap<DatabaseId, ReplayedSegment>,
}

/// A summary of the last archive segment that a standby replayed for a database. Lag reports use it to tell whether the
/// archive has ended, and how often new segments should arrive.
#[derive(Clone, Copy)]
struct ReplayedSegment {
    number: u64,
    ended: bool,
    interval_s: u32,
    catalog_index: u64,
}

impl From<&ArchiveSegment> for ReplayedSegment {
    fn from(segment: &ArchiveSegment) -> Self {
        let interval_s = if segment.interval_s == 0 { DEFAULT_ARCHIVE_INTERVAL_S } else { segment.interval_s };
        Self { number: segment.number, ended: segment.ended, interval_s, catalog_index: segment.catalog_index }
    }
}

/// Keeps a standby cluster up to date with its source's WAL archive.
pub(crate) struct StandbyFollower {
    pub(crate) follower: tokio::sync::Mutex<StandbyCache>,
    pub(crate) restores: Arc<RestoreService>,
    pub(crate) archiver: Arc<WalArchiver>,
    pub(crate) stores: Arc<ObjectStores>,
    pub(crate) tasks: Arc<TaskClient>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) storage: Arc<LocalStorage>,
    pub(crate) context: Arc<DnodeContext>,
}

impl StandbyFollower {
    /// Keeps a standby up to date by polling its source's object store and replaying new data, until the job is
    /// cancelled. Records a problem in the catalog if one pass takes too long.
    pub(crate) async fn run_standby(&self) {
        loop {
            let mut step = pin!(self.advance_standby());
            let patience = self.stores.store_timeout();
            if timeout(patience, &mut step).await.is_err() {
                let slow = format!("replaying the next archive segments is taking more than {} s", patience.as_secs());
                // The step reports its own failure.
                let _ = tokio::join!(self.record_standby_problems(vec![slow]), step);
            }
            tokio::time::sleep(self.context.job_interval()).await;
        }
    }

    /// Polls the source's object store once, and restores each database or replays its next archive segments. Returns
    /// `true` if the standby now has everything that was stored when the call began.
    pub(crate) async fn advance_standby(&self) -> Result<bool> {
        let mut follower = self.follower.lock().await;
        let mut problems = Vec::new();
        let outcome = self.run_standby_step(&mut follower, &mut problems).await;
        if let Some(error) = outcome.as_ref().err().map(ToString::to_string)
            && !problems.iter().any(|known| known.ends_with(&error))
        {
            problems.insert(0, error);
        }
        self.record_standby_problems(problems).await;
        outcome
    }

    async fn run_standby_step(&self, follower: &mut StandbyCache, problems: &mut Vec<String>) -> Result<bool> {
        let StandbyCache { backups, restores, dropped, last_segments } = follower;
        let catalog = self.router.refresh().await?;
        let standby = catalog.recovery.standby.as_ref().ok_or_else(standby::not_standby_error)?;
        let archive = self.stores.open_store(&standby.options.url)?;
        // Look for a new owner before listing the backups. A takeover is complete only once the new owner has its base
        // backups.
        let heir = find_new_owner(&archive, standby).await;
        let promoted = archive.find_promotion(standby.cluster).await?.filter(|other| *other != catalog.cluster_id);
        *backups = archive.list_backups(std::mem::take(backups)).await?;
        last_segments.retain(|id, _| catalog.database_by_id(*id).is_some());
        let mut step = StandbyStep {
            service: self,
            catalog: &catalog,
            standby,
            archive,
            restores,
            dropped,
            last_segments,
            problems,
            catalog_index: 0,
        };
        match (step.run(backups).await, heir?) {
            (Ok(false), _) => Ok(false),
            // The standby has everything from the old source, or the object store no longer has it.
            (_, Some(heir)) => {
                check_new_owner(&self.context.catalog(), backups, heir)?;
                tracing::info!("the standby follows cluster {heir:016x}, which has taken over from its source");
                self.router.apply_recovery_change(ArchivalChange::FollowSuccessor(heir).into()).await.map(|_| false)
            }
            (outcome, None) => {
                outcome.and_then(|_| check_no_successor(&self.context.catalog(), backups, promoted)).map(|()| true)
            }
        }
    }

    async fn record_standby_problems(&self, problems: Vec<String>) {
        let message = (!problems.is_empty()).then(|| problems.join("; "));
        if self.context.catalog().recovery.standby.as_ref().is_some_and(|standby| standby.error != message) {
            // If this fails, it is recorded after the next step. PROMOTE STANDBY does not count it as a change.
            let _ =
                supervisor::untracked(self.router.apply_recovery_change(RecoveryChange::StandbyError(message))).await;
        }
    }
}

/// The state of one pass in which a standby polls the object store, and restores each database or replays its new
/// archive segments.
struct StandbyStep<'a> {
    service: &'a StandbyFollower,
    catalog: &'a Catalog,
    standby: &'a Standby,
    archive: Archive,
    restores: &'a mut BTreeMap<String, (u64, Instant)>,
    dropped: &'a mut BTreeSet<u64>,
    last_segments: &'a mut BTreeMap<DatabaseId, ReplayedSegment>,
    /// The reasons why databases are stuck or lagging, collected for alerts. They do not block PROMOTE STANDBY. Only an
    /// error returned by this poll of the object store does.
    problems: &'a mut Vec<String>,
    /// The newest catalog of the source that a base backup or a replayed segment has.
    catalog_index: u64,
}

impl StandbyStep<'_> {
    /// Advances all databases, and returns whether each has everything that the source has archived. A stuck database
    /// does not delay the others.
    async fn run(&mut self, backups: &[ListedBackup]) -> Result<bool> {
        let standby = self.standby;
        if backups.is_empty() {
            fail!(IoError, "the standby's object store {} is missing or empty", standby.options.url);
        }
        let bases = choose_base_backups(
            backups,
            BackupCriteria { cluster: Some(standby.cluster), ..BackupCriteria::default() },
        )?;
        self.load_last_segments().await;
        let replayed = self.last_segments.values().map(|last| last.catalog_index);
        self.catalog_index =
            bases.iter().map(|(manifest, _)| manifest.catalog_index).chain(replayed).max().unwrap_or(0);
        let mut outcomes = Vec::new();
        for (manifest, base) in &bases {
            outcomes.push((base.name(), self.sync_database(manifest, base, backups).await));
        }
        self.drop_missing_databases(&bases).await?;
        for (name, followed) in &standby.databases {
            if bases.iter().all(|(_, base)| base.name() != name) {
                outcomes.push((name, self.replay_without_base_backup(name, followed).await));
            }
        }
        let failed = outcomes.iter().filter_map(|(name, outcome)| Some((name, outcome.as_ref().err()?)));
        self.problems.extend(failed.map(|(name, error)| format!("database \"{name}\": {error}")));
        self.report_lags();
        outcomes.into_iter().try_fold(true, |are_all_current, (_, current)| Ok(current? && are_all_current))
    }

    /// Reads the last replayed segments after a start or a restore. The replay reports those that cannot be read.
    async fn load_last_segments(&mut self) {
        for (name, followed) in &self.standby.databases {
            if let Some((database, link)) = self.catalog.database(name).zip(followed.link)
                && !self.last_segments.contains_key(&database.id)
                && let Ok(last) = self.archive.read_segment(link.timeline, link.cut).await
            {
                self.last_segments.insert(database.id, ReplayedSegment::from(&last));
            }
        }
    }

    /// Reports the databases whose WAL archive has ended, and those that lag by much more than their archive interval.
    fn report_lags(&mut self) {
        let catalog = self.service.context.catalog();
        let now_ms = self.service.context.wall_clock_ms();
        for (name, followed) in catalog.recovery.standby.iter().flat_map(|standby| &standby.databases) {
            let Some(database) = catalog.database(name).filter(|_| followed.link.is_some()) else { continue };
            let last = self.last_segments.get(&database.id);
            let until = format_time_ms(followed.until_ms);
            let interval_ms = i64::from(last.map_or(DEFAULT_ARCHIVE_INTERVAL_S, |last| last.interval_s)) * 1_000;
            if last.is_some_and(|last| last.ended) {
                self.problems.push(format!("the source ended the archive of database \"{name}\" at {until}"));
            } else if followed.lag_ms(now_ms) > interval_ms + LAG_TOLERANCE_MS {
                self.problems
                    .push(format!("database \"{name}\" has received nothing newer than {until} from the source"));
            }
        }
    }

    /// Replays new archive segments for a standby database whose base backups are no longer in the object store.
    /// Returns whether it is caught up.
    async fn replay_without_base_backup(&mut self, name: &str, followed: &ReplayState) -> Result<bool> {
        let catalog = self.service.context.catalog();
        let Some((database, link)) = catalog.database(name).zip(followed.link) else { return Ok(true) };
        let current = self.replay_segments(database, followed, link).await?;
        current.ok_or_else(|| error!(UndefinedObject, "the source split a vgroup, so a new base backup is needed"))
    }

    /// Keeps an idle database from appearing to lag on the standby. While nothing is written, the source records an
    /// "idle until" time instead of a new segment. This marks the standby's database as current up to that time.
    async fn apply_idle_time(
        &mut self,
        database: DatabaseId,
        followed: &ReplayState,
        link: TimelinePosition,
    ) -> Result<()> {
        if self.last_segments.get(&database).is_none_or(|last| last.number != link.cut) {
            self.last_segments
                .insert(database, ReplayedSegment::from(&self.archive.read_segment(link.timeline, link.cut).await?));
        }
        let idle_ms = self.archive.idle_until(link.timeline, link.cut).await?;
        if let Some(until_ms) = idle_ms.filter(|idle_ms| *idle_ms > followed.until_ms) {
            self.service
                .router
                .apply_recovery_change(RecoveryChange::Replayed { database, cut: link.cut, until_ms, dropped: false })
                .await?;
        }
        Ok(())
    }

    /// Brings one standby database closer to its source: replays new archive segments if possible, and otherwise starts
    /// a restore from `base`, its newest base backup. Returns whether it is caught up.
    async fn sync_database(
        &mut self,
        manifest: &Manifest,
        base: &DatabaseBackup,
        backups: &[ListedBackup],
    ) -> Result<bool> {
        let name = base.name();
        if let Some((id, _)) = restores(self.catalog).find(|(_, restore)| restore.slice.database.name == name) {
            self.restores.insert(name.to_owned(), (id, Instant::now()));
            return Ok(false);
        }

        // A running restore has already brought users, which may be newer.
        if CatalogVersion::from(manifest).index >= self.catalog_index && restores(self.catalog).next().is_none() {
            let version = CatalogVersion { index: manifest.catalog_index, ..manifest.into() };
            self.sync_users(manifest.users.as_ref(), &base.presets, &base.access.cluster, version).await?;
        }

        let Some((followed, database)) = self.standby.databases.get(name).zip(self.catalog.database(name)) else {
            return if should_restore(base) { self.start_restore(manifest, base).await } else { Ok(true) };
        };

        // Continue with the archive if the newest base backup belongs to the same timeline.
        match followed.link.zip(base.link).filter(|(replayed, newest)| replayed.timeline == newest.timeline) {
            Some((link, newest)) => match self.replay_segments(database, followed, link).await {
                Ok(Some(current)) => return Ok(current),
                #[cfg(test)]
                Ok(None) if crate::tests::simulation::rules::SafetyRule::StandbysSurviveSplits.is_broken() => {
                    return Ok(true);
                }
                // The source has split a vgroup.
                Ok(None) => {}
                // The newest base backup may lie beyond the damage.
                Err(error) if error.state() == SqlState::DataCorrupted && newest.cut > link.cut => {}
                Err(error) => return Err(error),
            },
            None if followed.backup == manifest.id => return Ok(true),
            None => {
                // Other vgroups mean that an operator has replaced the database.
                let is_same = base.slice.vgroups.iter().any(|vgroup| followed.sources.contains(&vgroup.id));
                if let Some(link) = followed.link.filter(|_| is_same)
                    && self.archive.has_diverged(link).await?
                {
                    self.problems.push(format!(
                        "the source has lost writes to database \"{name}\" that this standby has, so it keeps its copy \
                         and no longer follows: promote it, or save those rows and set up a new standby"
                    ));
                    return self.replay_without_base_backup(name, followed).await;
                }

                // Nothing shows that a backup without an archive has all that a running archive has.
                let has_ended = self.last_segments.get(&database.id).is_some_and(|last| last.ended);
                if is_same && followed.link.is_some() && base.link.is_none() && !has_ended {
                    let is_current = self.replay_without_base_backup(name, followed).await?;
                    return Ok(is_current && !self.last_segments.get(&database.id).is_some_and(|last| last.ended));
                }

                if manifest.id < followed.backup
                    && backups.iter().all(|backup| backup.id != followed.backup)
                    && self.archive.restorable_until(manifest, base).await? < followed.until_ms
                {
                    self.problems.push(format!(
                        "the store has only older backups of database \"{name}\", so the standby keeps its copy"
                    ));
                    return self.replay_without_base_backup(name, followed).await;
                }
            }
        }

        self.start_restore(manifest, base).await
    }

    /// Replays a database's next archive segments. Returns `Some(true)` if it is now caught up, and `Some(false)` if
    /// more remain. Returns `None` without replaying if the source split a vgroup, which requires a new restore.
    async fn replay_segments(
        &mut self,
        local: &Database,
        followed: &ReplayState,
        link: TimelinePosition,
    ) -> Result<Option<bool>> {
        let pending = self.archive.segments_after(link).await?;
        let segments: Vec<ArchiveSegment> = self
            .archive
            .read_segments(link.timeline, pending.clone())
            .take(SEGMENTS_PER_STEP_MAX)
            .try_collect()
            .await?;
        let Some(last) = segments.last() else {
            return self.apply_idle_time(local.id, followed, link).await.map(|()| Some(true));
        };

        let service = self.service;
        let database = local.id;
        self.sync_users(last.users.as_ref(), &last.presets, &last.access.cluster, last.into()).await?;
        if !last.dropped {
            let mut tasks = Vec::new();
            for (&vgroup, &source) in local.vgroups.iter().zip(&followed.sources) {
                let hash = self.catalog.vgroups[&vgroup].hash_begin;
                let stretches: Vec<_> =
                    segments.iter().filter_map(|segment| segment.range_continuing(source, hash)).collect();
                if stretches.iter().any(|stretch| stretch.vgroup.id != source) {
                    return Ok(None);
                }
                let log = stretches.iter().flat_map(|stretch| stretch.log.clone()).collect();
                // These requests are sent only when they are awaited below, after the DDL.
                tasks.push(service.tasks.run_on_leader(vgroup, RecoveryTask::Replay { vgroup, source, log }));
            }

            // While the DDL is replayed, both the old and the new objects need their owners and conditions.
            let mut both = self.catalog.access.for_backup(database).database;
            Arc::make_mut(&mut both).acls.extend(last.access.database.acls.clone());
            self.sync_grants(database, &both).await?;
            self.replay_ddl(local, &segments).await?;
            self.sync_grants(database, &last.access.database).await?;
            let presets = restore::presets_to_restore(last.presets.database.clone(), &self.standby.options);
            if presets != self.catalog.presets.for_backup(database, false).database {
                service.router.apply_recovery_change(RecoveryChange::DatabasePresets(database, presets)).await?;
            }
            try_join_all(tasks).await?;
        }

        let number = last.number;
        let until_ms = last.moment.began_ms;
        let dropped = last.dropped;
        service
            .router
            .apply_recovery_change(RecoveryChange::Replayed { database, cut: number, until_ms, dropped })
            .await?;
        self.last_segments.insert(database, last.into());
        Ok(Some(number == *pending.end()))
    }

    /// Applies the DDL in the given archive segments to the standby's catalog. It must run before their writes are
    /// replayed, so that a promotion at any moment finds a definition for all stored data.
    async fn replay_ddl(&self, database: &Database, segments: &[ArchiveSegment]) -> Result<()> {
        let epoch = segments
            .iter()
            .flat_map(|segment| &segment.stretches)
            .map(|stretch| stretch.vgroup.epoch)
            .max()
            .unwrap_or(0);
        let numbers = segments.last().map(|last| last.numbers.clone()).unwrap_or_default();
        let edits: Vec<_> = segments.iter().flat_map(|segment| segment.edits.clone()).collect();
        // Apply the edits one at a time, so that each fits in a log entry as it did at the source.
        for edit in edits.into_iter().map(Some).chain([None]) {
            self.service
                .router
                .apply_recovery_change(RecoveryChange::ReplayMetadata {
                    database: database.id,
                    edit,
                    numbers: numbers.clone(),
                    epoch,
                })
                .await?;
        }
        Ok(())
    }

    async fn sync_grants(&self, database: DatabaseId, saved: &Arc<DatabaseAccess>) -> Result<()> {
        if self.service.context.catalog().access.for_backup(database).database != *saved {
            self.service
                .router
                .apply_recovery_change(RecoveryChange::DatabaseAccess(database, Arc::clone(saved)))
                .await?;
        }
        Ok(())
    }

    async fn sync_users(
        &mut self,
        users: Option<&Vec<User>>,
        presets: &SavedPresets,
        saved: &ClusterAccess,
        version: CatalogVersion,
    ) -> Result<()> {
        let is_newest = version.index >= self.catalog_index.max(1);
        self.catalog_index = self.catalog_index.max(version.index);

        // Find the users whose settings differ from the standby's.
        let is_not_root = |user: &&User| user.name != ROOT;
        let names = users.into_iter().flatten().filter(is_not_root).map(|user| &user.name);
        let changed = names.filter(|name| presets.users.get(*name) != self.catalog.presets.users.get(*name));
        let changed: BTreeMap<_, _> =
            changed.map(|name| (name.clone(), presets.users.get(name).cloned().unwrap_or_default())).collect();
        let differ = |users: &&Vec<User>| {
            // Always record the first list of users. From then on, users cannot be changed on the standby.
            self.standby.users_ms == 0
                || !changed.is_empty()
                || users.iter().filter(is_not_root).map(convert_user).ne(self
                    .catalog
                    .users
                    .values()
                    .filter(is_not_root)
                    .map(convert_user))
        };

        let newest_ms =
            self.standby.databases.values().map(|followed| followed.until_ms).fold(self.standby.users_ms + 1, i64::max);
        let catalog = self.service.context.catalog();
        // The catalog accepts only a later time, but the source's clock may have been ahead.
        let accepted_ms = catalog
            .recovery
            .standby
            .as_ref()
            .map_or(0, |standby| standby.users_ms)
            .max(catalog.access_times.standby_ms)
            + 1;
        let time_ms = if is_newest { version.time_ms.max(newest_ms).max(accepted_ms) } else { version.time_ms };

        let followed = standby_access(&catalog, saved, users.is_some());
        let has_new_rights = time_ms > catalog.access_times.standby_ms
            && (followed.enforced, &followed.roles) != (catalog.access.enforced, &catalog.access.roles);
        if time_ms >= newest_ms && (has_new_rights || users.as_ref().is_some_and(differ)) {
            let change = RecoveryChange::UsersWithAccess(users.cloned(), saved.clone(), time_ms);
            self.service.restores.changes.define(change.into()).await?;
            if !changed.is_empty() {
                self.service.router.apply_recovery_change(RecoveryChange::UserPresets(changed)).await?;
            }
        }
        Ok(())
    }

    /// Starts restoring a database on the standby from `base` and all later archive segments, and returns `false` (not
    /// caught up). If the source has dropped the database, drops it here instead and returns `true`.
    async fn start_restore(&mut self, manifest: &Manifest, base: &DatabaseBackup) -> Result<bool> {
        let timeline = base.link.map(|link| link.timeline);
        if timeline.is_some_and(|timeline| self.dropped.contains(&timeline)) {
            return Ok(true);
        }
        let recent_restore = self.restores.get(base.name()).filter(|(_, seen)| seen.elapsed() < RESTORE_RETRY_DELAY);
        recent_restore.and_then(|(id, _)| self.catalog.recovery.outcome(*id)).transpose()?;
        let mut plan = RestorePlan::new(manifest, base, None);
        self.archive.extend_plan(&mut plan).await?;
        if plan.is_dropped() {
            self.drop_database(base.name()).await?;
            self.dropped.extend(timeline);
            return Ok(true);
        }
        let replayed = self.standby.databases.get(base.name()).and_then(|followed| followed.link);
        if let Some((damage, (replayed, new))) = plan.damage.clone().zip(replayed.zip(plan.replay_state().link))
            && replayed.timeline == new.timeline
            && new.cut < replayed.cut
        {
            return Err(damage);
        }
        let mut options = self.standby.options.clone();
        // A copy that does not depend on the source's store must stay independent of it.
        options.downloads_cold |= crate::cold::attaches_store(&plan, &options) && self.has_independent_copy(base);
        self.sync_users(plan.users(), &plan.presets(), &plan.access().cluster, plan.catalog_version()).await?;
        let id = self.service.router.begin_transaction(restore_change(&plan, base.name(), &options, true)?).await?;
        self.restores.insert(base.name().to_owned(), (id, Instant::now()));
        Ok(false)
    }

    /// Returns whether the standby has a copy of this database that reads no cold rows from the source's store. After a
    /// rename, that copy still has the old name.
    fn has_independent_copy(&self, base: &DatabaseBackup) -> bool {
        let is_copy = |name: &str, followed: &ReplayState| {
            let timelines = followed.link.zip(base.link);
            name == base.name()
                || timelines.is_some_and(|(replayed, saved)| replayed.timeline == saved.timeline)
                || followed.sources.iter().any(|vgroup| base.slice.database.vgroups.contains(vgroup))
        };
        let names = self.standby.databases.iter().filter(|(name, followed)| is_copy(name, followed));
        names.filter_map(|(name, _)| self.catalog.database(name)).any(|copy| {
            self.catalog.cold.databases.get(&copy.id).is_none_or(|cold| cold.url != self.standby.options.url)
        })
    }

    /// Drops the standby's databases that the source has dropped or renamed. A database counts as dropped if a newer
    /// backup of the whole cluster lacks it. After a rename, the old copy is kept until the standby has restored the
    /// database under its new name.
    async fn drop_missing_databases(&self, bases: &[(&Manifest, &DatabaseBackup)]) -> Result<()> {
        for (name, followed) in &self.standby.databases {
            let timeline = |state: &ReplayState| state.link.map(|link| link.timeline);
            let is_same = |other: &ReplayState| {
                timeline(other) == timeline(followed) && (other.link.is_some() || other.sources == followed.sources)
            };
            let is_renamed = bases.iter().any(|(_, base)| self.standby.databases.get(base.name()).is_some_and(is_same));
            // A clock that was ahead makes an old backup look newer than a database that was created after it.
            let index = self
                .catalog
                .database(name)
                .and_then(|database| self.last_segments.get(&database.id))
                .map_or(0, |last| last.catalog_index);
            let is_newer = |manifest: &Manifest| {
                manifest.whole && followed.until_ms < manifest.moment.began_ms && index <= manifest.index
            };
            if (is_renamed || bases.iter().any(|(manifest, _)| is_newer(manifest)))
                && bases.iter().all(|(_, base)| base.name() != name)
            {
                self.drop_database(name).await?;
            }
        }
        Ok(())
    }

    async fn drop_database(&self, name: &str) -> Result<()> {
        let Some(database) = self.catalog.database(name) else { return Ok(()) };
        self.service
            .router
            .apply_recovery_change(RecoveryChange::Replayed {
                database: database.id,
                cut: 0,
                until_ms: 0,
                dropped: true,
            })
            .await
            .map(drop)
    }
}
