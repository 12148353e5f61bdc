//! Plans the restore of a database: chooses the base backup and the archive segments to replay, and computes the
//! resulting metadata.

use std::collections::{BTreeMap, BTreeSet};

use futures::{Stream, StreamExt, TryStreamExt};
use model::access::transfer::SavedAccess;
use model::catalog::counter::{Counter, CounterKey};
use model::catalog::presets::SavedPresets;
use model::catalog::{User, Vgroup};
use model::recovery::{DatabaseMetadata, ReplayState, RestorePoint, TimelinePosition};
use model::{Error, Result, SqlState, error};

use crate::manifest::sort_newest_first;
use crate::{
    Archive, ArchiveSegment, Blob, ClockSetback, ConsistentPoint, DatabaseBackup, ListedBackup, Manifest, ReplayTarget,
    VgroupBackup, format_time_ms,
};

/// The criteria for choosing base backups.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupCriteria<'a> {
    /// The name of the database. `None` means all databases of one cluster.
    pub database: Option<&'a str>,
    /// The id of the backup to use, if a specific one is requested.
    pub backup: Option<&'a str>,
    /// The id of the cluster whose backups are considered. `None` means the cluster that made the newest backup.
    pub cluster: Option<u64>,
    /// Backups that are newer than this time are ignored.
    pub time_ms: Option<i64>,
}

/// Returns the newest base backup of each database that matches `choice`.
///
/// # Errors
///
/// 42704 if there is none. If a backup that may be newer is unreadable, returns the error from reading it.
/// 55000 if a wrong clock hides whether the newest one precedes the target time.
pub fn choose_base_backups<'a>(
    backups: &'a [ListedBackup],
    choice: BackupCriteria<'_>,
) -> Result<Vec<(&'a Manifest, &'a DatabaseBackup)>> {
    let candidates = || backups.iter().filter(|found| choice.backup.is_none_or(|id| found.id == id));
    let is_requested = |saved: &&DatabaseBackup| choice.database.is_none_or(|name| saved.name() == name);
    let is_early_enough = |manifest: &&Manifest| choice.time_ms.is_none_or(|time| manifest.moment.ended_ms <= time);
    let mut usable: Vec<&Manifest> = candidates().filter_map(ListedBackup::complete).filter(is_early_enough).collect();
    sort_newest_first(&mut usable);

    let mut chosen = BTreeMap::new();
    let mut cluster = choice.cluster;
    // A database that was renamed counts once, under its newest name.
    let mut seen = BTreeSet::new();
    for &manifest in &usable {
        for saved in &manifest.databases {
            if !is_requested(&saved) {
                // With a target time, the name must be the one in use at that time. Do not choose an older backup of
                // this database by a former name.
                seen.extend(choice.time_ms.map(|_| manifest.database_key(saved)));
                continue;
            }
            if *cluster.get_or_insert(manifest.cluster) == manifest.cluster && seen.insert(manifest.database_key(saved))
            {
                chosen.entry(saved.name()).or_insert((manifest, saved));
            }
        }
        // This backup covers the whole cluster, so databases found only in older backups had been dropped by then.
        if manifest.whole && cluster == Some(manifest.cluster) && choice.database.is_none() {
            break;
        }
    }

    if let Some(time_ms) = choice.time_ms {
        chosen.values().try_for_each(|(manifest, saved)| check_clock_order(manifest, saved, &usable, time_ms))?;
    }

    // Backup ids sort by time, so this finds the unreadable backups that started after the oldest chosen one.
    let oldest = chosen.values().map(|(manifest, _)| &manifest.id).min();
    if let Some(error) = candidates().filter(|backup| Some(&backup.id) > oldest).find_map(ListedBackup::error) {
        return Err(error.clone().with_detail(
            "The unreadable backup may be the newest one to restore. Use WITH (BACKUP = 'id') to choose another.",
        ));
    }

    if chosen.is_empty() {
        let id = choice.backup.map(|id| format!(" {id}")).unwrap_or_default();
        let database = choice.database.map(|name| format!(" of database \"{name}\"")).unwrap_or_default();
        let before = choice.time_ms.map(|ms| format!(" from before {}", format_time_ms(ms))).unwrap_or_default();
        let is_former_name = |manifest: &Manifest| {
            manifest.databases.iter().any(|saved| is_requested(&saved) && seen.contains(&manifest.database_key(saved)))
        };
        let was_renamed = candidates().filter_map(ListedBackup::complete).filter(is_early_enough).any(is_former_name);
        let why = if was_renamed { ": the database with this name was renamed before that time" } else { "" };
        return Err(error!(UndefinedObject, "the object store has no complete backup{id}{database}{before}{why}")
            .with_hint("Run SHOW BACKUPS FROM 'url' to list the available backups"));
    }
    Ok(chosen.into_values().collect())
}

/// Fails if an older backup of the database among `usable` has a later time. The clock has then gone back, and `saved`
/// may have been taken after `time_ms`.
fn check_clock_order(manifest: &Manifest, saved: &DatabaseBackup, usable: &[&Manifest], time_ms: i64) -> Result<()> {
    let is_older_but_later = |other: &&&Manifest| {
        other.catalog_index < manifest.catalog_index
            && manifest.moment.precedes(other.moment.began_ms)
            && other.databases.iter().any(|theirs| other.database_key(theirs) == manifest.database_key(saved))
    };
    let Some(older) = usable.iter().find(is_older_but_later) else { return Ok(()) };
    let time = format_time_ms(time_ms);
    Err(error!(ObjectNotInPrerequisiteState, "cannot tell whether backup {} was made by {time}", manifest.id)
        .with_detail("A clock of the archived cluster went back, so an older backup has a later time.")
        .with_hint(format!("Name the backup to start from. The older one is WITH (BACKUP = '{}').", older.id)))
}

/// Orders the saved states of one cluster's catalog, whatever its clock has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CatalogVersion {
    /// The log index, or 0 if an older version has not recorded it.
    pub index: u64,
    /// The time.
    pub time_ms: i64,
}

impl From<&Manifest> for CatalogVersion {
    fn from(manifest: &Manifest) -> Self {
        let index = if manifest.catalog_index == 0 { manifest.index } else { manifest.catalog_index };
        Self { index, time_ms: manifest.moment.ended_ms }
    }
}

impl From<&ArchiveSegment> for CatalogVersion {
    fn from(segment: &ArchiveSegment) -> Self {
        Self { index: segment.catalog_index, time_ms: segment.moment.ended_ms }
    }
}

/// The plan for restoring one database: a base backup and the archive segments to replay after it.
#[derive(Clone, Debug)]
pub struct RestorePlan {
    backup: String,
    moment: ConsistentPoint,
    /// The [`Manifest::catalog_index`] and [`Manifest::index`] of the base backup. The second is never lower.
    indexes: (u64, u64),
    users: Option<Vec<User>>,
    base: DatabaseBackup,
    segments: Vec<ArchiveSegment>,
    time_ms: Option<i64>,
    /// The time until which the database is known to have had no writes after its last archive segment. The restored
    /// data is therefore current up to this time.
    idle_ms: Option<i64>,
    /// The error for the missing or damaged segment that ends the plan early, if there is one.
    pub damage: Option<Error>,
}

/// A range of one vgroup's log entries that a restore replays.
#[derive(Clone, Copy, Debug)]
pub struct ReplayRange<'a> {
    /// The vgroup that logged the entries. Consecutive ranges have the same vgroup unless it was split between them.
    pub vgroup: &'a Vgroup,
    /// The blobs that hold the log entries to replay. They may begin with entries that the backup or an earlier range
    /// already includes.
    pub log: &'a [Blob],
    /// Where replay stops, unless the range is replayed in full.
    pub target: Option<ReplayTarget>,
    /// Set if the clock was behind when the range was archived. An entry after the target time then fails the restore.
    pub setback: Option<ClockSetback>,
    /// The time that the restore has reached before it replays this range. If the range is damaged, the writes after
    /// this time are reported as lost.
    pub since_ms: i64,
}

impl RestorePlan {
    /// Creates a plan that restores only the base backup. [`Archive::extend_plan`] adds the archive segments.
    #[must_use]
    pub fn new(manifest: &Manifest, base: &DatabaseBackup, time_ms: Option<i64>) -> Self {
        let backup = manifest.id.clone();
        let moment = manifest.moment;
        let users = manifest.users.clone();
        Self {
            backup,
            moment,
            users,
            indexes: (manifest.catalog_index, manifest.index),
            base: base.clone(),
            segments: Vec::new(),
            time_ms,
            idle_ms: None,
            damage: None,
        }
    }

    /// Returns a short reference to this plan. Another dnode passes it to [`Archive::load_plan`] to get the same plan.
    #[must_use]
    pub fn point(&self) -> RestorePoint {
        let database = self.base.name().to_owned();
        let number = self.segments.last().map(|segment| segment.number);
        RestorePoint { backup: self.backup.clone(), database, cut: number, time_ms: self.time_ms }
    }

    /// Returns the time that the plan restores to. It is earlier than the requested time if the WAL archive ends before
    /// that.
    #[must_use]
    pub fn reached_ms(&self) -> i64 {
        let end = self
            .segments
            .last()
            .map(|segment| segment.moment.began_ms)
            .max(self.idle_ms)
            .unwrap_or(0)
            .max(self.moment.ended_ms);
        self.time_ms.map_or(end, |time| time.min(end))
    }

    /// Returns whether the plan ends with the database being dropped.
    #[must_use]
    pub fn is_dropped(&self) -> bool {
        self.segments.last().is_some_and(|segment| segment.dropped)
    }

    /// Returns whether writes after the end of this plan went unarchived, if there were any. That is so if the backup
    /// has no WAL archive, or if archiving was turned off at the plan's last segment.
    #[must_use]
    pub fn is_unarchived(&self) -> bool {
        self.base.link.is_none() || self.segments.last().is_some_and(|segment| segment.ended)
    }

    /// Returns the user accounts to restore: those in the last fully replayed archive segment, or else those in the
    /// backup. `None` if neither has any.
    #[must_use]
    pub fn users(&self) -> Option<&Vec<User>> {
        self.last_full_segment().and_then(|segment| segment.users.as_ref()).or(self.users.as_ref())
    }

    /// Returns the session defaults and the TTL and KEEP settings to restore: those in the last fully replayed archive
    /// segment, or else those in the backup.
    #[must_use]
    pub fn presets(&self) -> SavedPresets {
        let presets_at =
            |segment: Option<&ArchiveSegment>| segment.map_or(&self.base.presets, |segment| &segment.presets).clone();
        SavedPresets {
            users: presets_at(self.last_full_segment().filter(|segment| segment.users.is_some())).users,
            ..presets_at(self.last_full_segment())
        }
    }

    /// Returns the privileges to restore: those in the last fully replayed archive segment, or else in the backup.
    /// Objects that were created after that have the privileges of the next segment.
    #[must_use]
    pub fn access(&self) -> SavedAccess {
        let full = self.last_full_segment();
        let mut access = full.map_or(&self.base.access, |segment| &segment.access).clone();
        if self.users.is_some() && full.is_some_and(|segment| segment.users.is_none()) {
            // The accounts come from the backup, and include those that were dropped since.
            access.cluster.restrict(self.base.access.cluster.restricted_users());
        }
        if let Some(partial) = self.segments.iter().find(|segment| !self.is_fully_replayed(segment)) {
            let first_new = full.map_or(self.base.slice.numbers.suid, |segment| segment.numbers.suid);
            let mut added = partial.access.database.acls.clone();
            added.retain(|object, _| object.translate(|suid| (suid < first_new).then_some(suid)).is_none());
            std::sync::Arc::make_mut(&mut access.database).acls.extend(added);
        }
        access
    }

    /// Returns the cold storage options that the database had, and the cold runs of the base backup.
    #[must_use]
    pub fn cold(&self) -> (Option<&model::cold::ColdOptions>, &[model::cold::ColdObjects]) {
        (self.last_full_segment().map_or(&self.base.cold, |segment| &segment.cold).as_ref(), &self.base.cold_runs)
    }

    /// Returns the last segment that is newer than the base backup and is replayed in full.
    fn last_full_segment(&self) -> Option<&ArchiveSegment> {
        let is_newer = |segment: &ArchiveSegment| match self.indexes {
            (0, bound) => segment.catalog_index > bound || segment.moment.ended_ms > self.moment.ended_ms,
            _ if segment.catalog_index == 0 => segment.moment.ended_ms > self.moment.ended_ms,
            (index, _) => segment.catalog_index >= index,
        };
        self.segments.iter().rfind(|segment| self.is_fully_replayed(segment) && is_newer(segment))
    }

    /// Returns the version of the users and privileges that the plan restores.
    #[must_use]
    pub fn catalog_version(&self) -> CatalogVersion {
        let base = if self.indexes.0 == 0 { self.indexes.1 } else { self.indexes.0 };
        CatalogVersion {
            index: self
                .last_full_segment()
                .map_or(base, |segment| if segment.catalog_index == 0 { base } else { segment.catalog_index }),
            time_ms: self.reached_ms(),
        }
    }

    /// Estimates the oldest row timestamp in the restored database, in the database's precision. Rows that are only in
    /// the archived log are not examined, and are assumed to be no older than the backup.
    #[must_use]
    pub fn oldest_tick(&self) -> i64 {
        let options = self.metadata().database.options;
        let times = self.base.parts.iter().flat_map(|part| &part.runs).filter_map(|run| run.times);
        let base = self.moment.began_ms.saturating_mul(options.precision.ticks_per_second() / 1_000);
        let times = times.chain(self.base.cold_runs.iter().map(|run| run.times).filter(|times| !times.is_empty()));
        times.map(|times| times.min).fold(base, i64::min).max(options.retention_cutoff(self.reached_ms()))
    }

    /// Returns whether all of `segment` is replayed, because it ends at or before the target time, or was written while
    /// a clock was ahead and is followed by one that the target time has reached.
    ///
    /// The timestamps of such a segment's entries are not checked. After a clock has run ahead, entry timestamps can
    /// stay too high for a long time.
    fn is_fully_replayed(&self, segment: &ArchiveSegment) -> bool {
        let Some(time_ms) = self.time_ms.filter(|time_ms| *time_ms < segment.moment.ended_ms) else { return true };
        let mut later = self.segments.iter().rev().take_while(|later| later.number > segment.number);
        later.any(|later| later.moment.began_ms <= time_ms && later.moment.precedes(segment.moment.began_ms))
    }

    /// Returns the target time with the last segment, if that segment begins after it.
    fn last_target(&self) -> Option<ReplayTarget> {
        let (last, earlier) = self.segments.split_last()?;
        self.target_in(last, earlier.last()).filter(|target| target.time_ms < last.moment.began_ms)
    }

    /// Returns the target time with `segment`, unless that is replayed in full.
    fn target_in(&self, segment: &ArchiveSegment, previous: Option<&ArchiveSegment>) -> Option<ReplayTarget> {
        let time_ms = self.time_ms.filter(|_| !self.is_fully_replayed(segment))?;
        let earlier_ms = previous.map_or(0, |previous| previous.moment.began_ms).max(self.moment.ended_ms);
        Some(ReplayTarget { time_ms, moment: segment.moment, earlier_ms })
    }

    /// Yields the segments that the target time has reached, each with its setback if the clock had gone back.
    fn list_reached_segments(&self) -> impl Iterator<Item = (&ArchiveSegment, Option<ClockSetback>)> {
        let mut latest_ms = 0;
        self.segments.iter().filter_map(move |segment| {
            let ConsistentPoint { began_ms, ended_ms } = segment.moment;
            let time_ms = self.time_ms.filter(|time_ms| ended_ms <= *time_ms || began_ms == *time_ms)?;
            // The first segments may be older than the base backup.
            let base_ms = if segment.catalog_index > self.indexes.1 { self.moment.ended_ms } else { 0 };
            latest_ms = latest_ms.max(base_ms).max(began_ms);
            Some((segment, segment.moment.precedes(latest_ms).then_some(ClockSetback { time_ms, latest_ms })))
        })
    }

    /// Fails if the clock was still behind in the last segment before the target time, or had passed that time before
    /// it went back.
    fn check_setbacks(&self) -> Result<()> {
        let before_late_edit = self.list_reached_segments().find_map(|(segment, setback)| {
            setback.filter(|setback| segment.edits.iter().any(|edit| edit.time_ms > setback.time_ms))
        });
        let last = self.list_reached_segments().last().and_then(|(_, setback)| setback);
        before_late_edit.or(last).map_or(Ok(()), |setback| Err(setback.refusal()))
    }

    /// Checks whether the last segment begins after the target time only because a clock was ahead. If so, adds the
    /// segments up to the one in which the clock has gone back, and returns `true`.
    ///
    /// It reads on for as long as the clock may have jumped, which is normally one interval.
    async fn pass_clock_jump(
        &mut self,
        following: &mut (impl Stream<Item = Result<ArchiveSegment>> + Unpin),
    ) -> Result<bool> {
        let Some(target) = self.last_target() else { return Ok(false) };
        let ConsistentPoint { began_ms, ended_ms } = target.moment;
        let mut passed = Vec::new();
        while let Some(segment) = following.next().await {
            let segment = match segment {
                Err(error) if error.state() == SqlState::DataCorrupted => break,
                segment => segment?,
            };
            let moment = segment.moment;
            passed.push(segment);
            if moment.precedes(target.earlier_ms) {
                // The clock has gone back further than it can have jumped, so it is now behind.
                break;
            }
            if moment.precedes(began_ms) && moment.ended_ms >= target.earlier_ms {
                if moment.began_ms > target.time_ms {
                    return Err(ReplayTarget { moment, ..target }.refusal());
                }
                self.segments.append(&mut passed);
                return Ok(true);
            }
            if moment.began_ms - ended_ms > began_ms - target.earlier_ms {
                break;
            }
        }
        Ok(false)
    }

    /// Returns the schema and vgroups that the restored database will have: those in the backup, with the archived
    /// changes up to the target time applied.
    #[must_use]
    pub fn metadata(&self) -> DatabaseMetadata {
        let mut slice = self.base.slice.clone();
        let edited = self.base.link.map_or(0, |link| link.edited);
        let edits = self.segments.iter().flat_map(|segment| segment.edits.iter().map(move |edit| (segment, edit)));
        let due = edits.take_while(|(segment, edit)| {
            Some(edit.time_ms) <= self.time_ms
                || self.is_fully_replayed(segment)
                || segment.moment.precedes(edit.time_ms)
        });
        due.filter(|(_, edit)| edit.number > edited).for_each(|(_, edit)| edit.apply(&mut slice.database));
        if let Some(last) = self.segments.last() {
            // The last segment may be older than the base backup.
            if last.stretches.len() >= slice.vgroups.len() {
                slice.vgroups = last.stretches.iter().map(|stretch| stretch.vgroup.clone()).collect();
            }
            slice.numbers.suid = slice.numbers.suid.max(last.numbers.suid);
            slice.numbers.serials =
                self.counters().into_iter().flat_map(|(key, counter)| counter.entries(key)).collect();
        }
        let epoch = slice.vgroups.iter().chain(&self.base.slice.vgroups).map(|vgroup| vgroup.epoch).max();
        slice.vgroups.iter_mut().for_each(|vgroup| vgroup.epoch = epoch.unwrap_or(vgroup.epoch));
        slice
    }

    /// Returns the counters of the restored sequences. A segment that ends after the target time can only move them
    /// forward, because a restart in it may have come after that time.
    fn counters(&self) -> std::collections::BTreeMap<CounterKey, Counter> {
        let mut counters = Counter::load_all(&self.base.slice.numbers.serials);
        let full_count = self.segments.iter().take_while(|segment| self.is_fully_replayed(segment)).count();
        for segment in &self.segments[full_count.saturating_sub(1)..] {
            for (key, later) in Counter::load_all(&segment.numbers.serials) {
                let known = counters.entry(key).or_insert(later);
                if later.is_newer_than(*known) {
                    *known = if self.is_fully_replayed(segment) { later } else { later.skip_past(*known) };
                }
            }
        }
        counters
    }

    /// Returns the position from which a standby continues after it has restored this plan.
    #[must_use]
    pub fn replay_state(&self) -> ReplayState {
        let advance = |link: TimelinePosition| match self.segments.last() {
            Some(last) => TimelinePosition { cut: last.number, edited: last.edited.max(link.edited), ..link },
            None => link,
        };
        let sources = self.metadata().vgroups.iter().map(|vgroup| vgroup.id).collect();
        ReplayState {
            backup: self.backup.clone(),
            link: self.base.link.map(advance),
            sources,
            until_ms: self.reached_ms(),
        }
    }

    /// Returns the backup of one vgroup, and the log ranges to replay on top of it. There is at least one range.
    ///
    /// `hash` is a table name hash that selects the vgroup. After a split, the ranges come from the new vgroup that
    /// owns `hash`.
    ///
    /// # Errors
    ///
    /// XX001 if no vgroup of the base backup covers the hash.
    pub fn replay_ranges(&self, hash: u32) -> Result<(&VgroupBackup, Vec<ReplayRange<'_>>)> {
        let mut parts = self.base.slice.vgroups.iter().zip(&self.base.parts);
        let found = parts.find(|(vgroup, _)| hash <= vgroup.hash_end);
        let (vgroup, part) =
            found.ok_or_else(|| error!(DataCorrupted, "a vgroup is missing from backup {}", self.backup))?;
        let mut since_ms = self.moment.began_ms;
        let mut ranges = vec![ReplayRange { vgroup, log: &part.log, target: None, setback: None, since_ms }];
        let setbacks: BTreeMap<_, _> =
            self.list_reached_segments().filter_map(|(segment, setback)| Some((segment.number, setback?))).collect();
        let mut previous = None;
        for segment in &self.segments {
            let target = self.target_in(segment, previous.replace(segment));
            let stretch = segment.range_continuing(vgroup.id, hash);
            ranges.extend(stretch.map(|stretch| ReplayRange {
                vgroup: &stretch.vgroup,
                log: &stretch.log,
                target,
                setback: setbacks.get(&segment.number).copied(),
                since_ms,
            }));
            since_ms = since_ms.max(segment.moment.began_ms);
        }
        Ok((part, ranges))
    }
}

impl Archive {
    /// Adds archive segments to a restore plan. Stops at the plan's target time, at the end of the WAL archive, or at a
    /// damaged segment. Fails with 55000 if a wrong clock hides which of them precede the target time.
    pub async fn extend_plan(&self, plan: &mut RestorePlan) -> Result<()> {
        let Some(link) = plan.base.link else { return Ok(()) };
        let mut segments = match self.segments_after_base(link).await {
            Err(error) if error.state() == SqlState::DataCorrupted => {
                plan.damage = (plan.time_ms != Some(plan.reached_ms())).then_some(error);
                return Ok(());
            }
            numbers => self.read_segments(link.timeline, numbers?),
        };
        while plan.damage.is_none() {
            if plan.time_ms == Some(plan.reached_ms()) {
                if plan.pass_clock_jump(&mut segments).await? {
                    continue;
                }
                break;
            }
            match segments.next().await {
                None => break,
                Some(Err(error)) if error.state() == SqlState::DataCorrupted => plan.damage = Some(error),
                Some(segment) => plan.segments.push(segment?),
            }
        }
        if let Some((target, last)) = plan.last_target().zip(plan.segments.last())
            && last.edits.iter().any(|edit| last.moment.precedes(edit.time_ms))
        {
            return Err(target.refusal());
        }
        plan.check_setbacks()?;
        plan.idle_ms =
            self.idle_until(link.timeline, plan.segments.last().map_or(link.cut, |segment| segment.number)).await?;
        Ok(())
    }

    /// Loads the restore plan that `point` identifies, as another dnode computed it.
    pub async fn load_plan(&self, point: &RestorePoint) -> Result<RestorePlan> {
        let gone = || self.corruption_error(&crate::manifest::manifest_name(&point.backup), "is missing");
        let manifest = self.read_manifest(&point.backup).await?.ok_or_else(gone)?;
        let base = manifest.databases.iter().find(|saved| saved.name() == point.database).ok_or_else(gone)?;
        let mut plan = RestorePlan::new(&manifest, base, point.time_ms);
        if let Some(last) = point.cut {
            let deleted = || error!(DataCorrupted, "the WAL archived after backup {} has been deleted", point.backup);
            let link = base.link.ok_or_else(deleted)?;
            plan.segments = self.read_segments(link.timeline, link.cut + 1..=last).try_collect().await?;
        }
        Ok(plan)
    }
}
