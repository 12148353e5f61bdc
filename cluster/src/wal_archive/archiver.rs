//! Coordinates the WAL archive of one database from the leader of the mnode group.
//!
//! Each round chooses a consistent point, lets replicas upload the entries up to it, and writes a segment that refers
//! to them. It then records the segment in the catalog and notifies the vgroups, which may purge their logs.
//!
//! A new leader continues from the last segment. If that is impossible, it starts a new timeline with a new base
//! backup.

use std::sync::Arc;
use std::time::Duration;

use archive::{Archive, ArchiveSegment, LogRange, backup_id};
use futures::future::{join_all, try_join_all};
use model::catalog::{User, Vgroup};
use model::command::{LogConsumer, Position, ReaderAck};
use model::recovery::backup::BackupOptions;
use model::recovery::{ArchiveEvent, ArchiveHealth, ArchiveState, Backup, RecoveryChange};
use model::{Catalog, DatabaseId, Error, Result, SqlState, VgroupId};
use tokio::time::{Instant, timeout};

use super::WalArchiver;
use super::remote::RemoteWal;
use crate::catalog::recovery::{BACKUPS_MAX, backups};
use crate::catalog::split::vgroup_gone_error;
use crate::object_stores::is_same_failure;
use crate::peers::recovery::{LogBound, RecoveryTask, TaskResponse};
use crate::tasks::consistent_point::LogPositions;
use crate::tasks::{is_unavailable, unexpected_report};
use crate::vnodes::files::INITIAL_POSITION;

/// The interval between two base backups, in milliseconds.
pub(crate) const BASE_BACKUP_INTERVAL_MS: i64 = 86_400_000;

/// The delay before a failed base backup is retried.
const BASE_BACKUP_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The maximum time that a statement waits for a base backup.
const BASE_BACKUP_WAIT: Duration = Duration::from_secs(5);

/// The last archive segment that this process has seen for a database, as (timeline id, segment). The mutex around this
/// value also serves as the lock for writing the next segment.
pub(super) type CachedSegment = Option<(u64, ArchiveSegment)>;

/// The base backup that the archiver last started, with the WAL archive's state at that time. It is used to report a
/// failure and to delay the retry.
pub(super) struct BaseBackupAttempt {
    transaction: u64,
    timeline: u64,
    bases_ms: Option<(i64, i64)>,
    started_at: Instant,
}

impl BaseBackupAttempt {
    /// Returns the error of this base backup, if it has failed and left the WAL archive without any base backup. The
    /// archive is then reported as failing. Returns `None` once the retry delay has passed.
    fn failure(&self, catalog: &Catalog, own: &ArchiveState) -> Option<Error> {
        let is_awaited = self.timeline == own.timeline
            && own.bases_ms.is_none()
            && self.started_at.elapsed() < BASE_BACKUP_RETRY_DELAY;
        let error = catalog.recovery.outcome(self.transaction).filter(|_| is_awaited)?.err()?;
        Some(Error::new(error.state(), format!("the base backup failed: {error}")))
    }
}

/// Why the archiver is checking a database, which determines whether it writes a new archive segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentTrigger {
    /// A routine check between intervals. Write a segment only if the unarchived WAL is growing large, or for the first
    /// change after an idle period.
    Backlog,
    /// A caller is waiting, so write a segment if there are any changes.
    Request,
    /// The archive interval has passed. Write a segment if there are changes, and otherwise record that the database is
    /// idle.
    Interval,
    /// Write a segment even if nothing has changed.
    Forced,
}

/// The reason why an archiving round did not complete.
enum RoundError {
    Failed(Error),
    /// The catalog changed during this attempt to write a segment. Another attempt may succeed.
    Retry,
    /// The archive cannot continue from its last segment, for the given reason. It must start over with a new timeline
    /// and base backup.
    Gap(String),
}

impl From<Error> for RoundError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl WalArchiver {
    /// Archives a database periodically and takes its base backups, until archiving is turned off for it.
    pub(crate) async fn run_archiver(&self, database: DatabaseId, remote_wal: &RemoteWal) {
        self.await_archive_options(database).await;
        let mut made = None::<Instant>;
        let mut based = None;
        loop {
            remote_wal.run_group_commit(database).await;
            let begun = Instant::now();
            let catalog = self.context.catalog();
            let Some(own) = catalog.recovery.archives.get(&database) else { return };
            let due = made.is_none_or(|made| made.elapsed() >= Duration::from_secs(own.interval_s.into()));
            let when = if due { SegmentTrigger::Interval } else { SegmentTrigger::Backlog };
            if let Some(error) = based.as_ref().and_then(|base: &BaseBackupAttempt| base.failure(&catalog, own)) {
                self.record_archive_failure(own, &error).await;
            } else if self.monitor_round(own, self.archive_wal(database, when)).await.is_ok() {
                made = if due { Some(begun) } else { made };
                self.start_base_backup_if_due(database, &mut based).await;
            }
            tokio::time::sleep_until(begun + self.context.job_interval()).await;
        }
    }

    /// Briefly delays the archiving of a new database. The database starts out with the cluster's default object store,
    /// but its CREATE DATABASE may be about to set another one. The wait ends early once the store changes or a first
    /// segment is written.
    async fn await_archive_options(&self, database: DatabaseId) {
        let is_decided = |catalog: &Catalog| {
            let own = catalog.recovery.archives.get(&database).zip(catalog.database_by_id(database));
            let cluster_url = catalog.archival.cluster.as_ref().map(|setting| &setting.url);
            own.is_none_or(|(own, of)| {
                own.segments > 0 || own.until_ms != of.created_ms || Some(&own.url) != cluster_url
            })
        };
        let _ = timeout(BASE_BACKUP_WAIT, self.context.await_catalog(is_decided)).await;
    }

    /// Writes a segment that contains every write acknowledged before the call.
    pub(crate) async fn force_segment(&self, database: DatabaseId) -> Result<()> {
        self.archive_wal(database, SegmentTrigger::Forced).await
    }

    /// Archives a database's new writes as one segment, if the condition `when` calls for it. Retries after concurrent
    /// catalog changes. If the archive cannot continue from its last segment, records a gap and starts a new timeline.
    pub(super) async fn archive_wal(&self, database: DatabaseId, when: SegmentTrigger) -> Result<()> {
        let last = Arc::clone(self.last_segments.lock().entry(database).or_default());
        let mut last = last.lock().await;
        loop {
            let began_ms = self.context.wall_clock_ms() - 1;
            let catalog = self.router.refresh().await?;
            let Some(own) = catalog.recovery.archives.get(&database) else { return Ok(()) };
            let round = ArchiveRound { archiver: self, catalog: &catalog, database, archiving: own, began_ms };
            match round.run(&mut last, when).await {
                Ok(()) => return Ok(()),
                Err(RoundError::Retry) => {}
                // A vgroup was split during the round.
                Err(RoundError::Failed(error)) if error.state() == SqlState::SerializationFailure => {}
                Err(RoundError::Gap(reason)) => {
                    self.reject_older_copy(database, own, &reason).await?;
                    self.record_divergence(own, &reason).await?;
                    tracing::error!(%database, reason, "the WAL archive has a gap; starting a new timeline");
                    round
                        .record_event(ArchiveEvent::Gap { reason, timeline: self.context.world.randomness.id() })
                        .await?;
                }
                Err(RoundError::Failed(error)) => {
                    round.record_health(ArchiveHealth::Failing(error.to_string())).await?;
                    return Err(error);
                }
            }
        }
    }

    /// Starts a base backup if one is due. `last` tracks the previous attempt.
    pub(super) async fn start_base_backup_if_due(&self, database: DatabaseId, last: &mut Option<BaseBackupAttempt>) {
        let catalog = self.context.catalog();
        let now_ms = self.context.wall_clock_ms();
        let Some(own) = catalog.recovery.archives.get(&database) else { return };
        // A remote WAL has many more segments to replay, so it needs base backups more often.
        let remote = catalog.remote_wals.contains_key(&database);
        let is_long = |ms: i64| {
            remote && u64::try_from(ms / 1_000).is_ok_and(|s| s >= self.context.settings.remote_base_s.max(1))
        };
        let is_old = |(_, newest_ms): (i64, i64)| {
            (now_ms - newest_ms).abs() >= BASE_BACKUP_INTERVAL_MS || is_long(own.until_ms - newest_ms)
        };
        let due = own.segments > 0 && own.bases_ms.is_none_or(is_old) && catalog.successors.is_empty();
        let tried = last.as_ref().is_some_and(|of| {
            (of.timeline, of.bases_ms) == (own.timeline, own.bases_ms)
                && of.started_at.elapsed() < BASE_BACKUP_RETRY_DELAY
        });
        let under_way = backups(&catalog).any(|(_, of)| of.options.url == own.url && of.databases.contains(&database));
        // Leave most of the backup slots to BACKUP statements.
        if !due || tried || under_way || backups(&catalog).count() >= BACKUPS_MAX / 4 {
            return;
        }
        if let Ok(transaction) = self.start_base_backup(database, &own.url).await {
            *last = Some(BaseBackupAttempt {
                transaction,
                timeline: own.timeline,
                bases_ms: own.bases_ms,
                started_at: Instant::now(),
            });
        }
    }

    /// Starts a backup of one database, and returns its transaction.
    pub(super) async fn start_base_backup(&self, database: DatabaseId, url: &str) -> Result<u64> {
        let options = BackupOptions { url: url.to_owned(), ..BackupOptions::default() };
        let id = backup_id(self.context.wall_clock_ms(), self.context.world.randomness.id());
        self.router.begin_transaction(RecoveryChange::BackUp(Backup { id, databases: vec![database], options })).await
    }

    /// Waits briefly for a database's WAL archive to have a base backup. Returns `false` if it still lacks one.
    pub(super) async fn await_base_backup(&self, database: DatabaseId) -> bool {
        let has = |catalog: &Catalog| catalog.recovery.archives.get(&database).is_none_or(|own| own.bases_ms.is_some());
        timeout(BASE_BACKUP_WAIT, self.context.await_catalog(has)).await.is_ok()
    }

    /// Asks the mnode leader to write a segment, if the database is archived. Any dnode may call this.
    pub(crate) async fn request_segment(&self, database: DatabaseId) -> Result<()> {
        if self.context.catalog().recovery.archives.contains_key(&database) {
            self.tasks.run_on_leader(VgroupId::MNODE, RecoveryTask::WriteSegment(database)).await?;
        }
        Ok(())
    }

    /// Tries to archive the log of a vgroup that is about to be split or moved. Gives up after the timeout `patience`.
    pub(crate) async fn archive_before_move(&self, vgroup: VgroupId, patience: Duration) {
        let Some(database) = self.context.catalog().vgroups.get(&vgroup).map(|own| own.database) else { return };
        let made = async {
            while self.request_segment(database).await.is_err() {
                tokio::time::sleep(self.context.job_interval() / 4).await;
            }
        };
        if timeout(patience, made).await.is_err() {
            tracing::warn!(%vgroup, "timed out archiving the WAL before a split or move; the archive may get a gap");
        }
    }
}

/// One attempt to write the next archive segment.
struct ArchiveRound<'a> {
    archiver: &'a WalArchiver,
    catalog: &'a Catalog,
    database: DatabaseId,
    archiving: &'a ArchiveState,
    /// The time just before this attempt read the catalog. If there is nothing to archive, the database is recorded as
    /// idle up to this time.
    began_ms: i64,
}

/// Returns the position up to which a vgroup's log is archived, according to the `last` archive segment. Fails if the
/// vgroup was split from another whose log was not archived in time. The error describes that gap.
pub(super) fn archived_position(last: &ArchiveSegment, vgroup: &Vgroup) -> Result<Position, String> {
    match last.range_continuing(VgroupId::MNODE, vgroup.hash_begin) {
        Some(before) if before.vgroup.id == vgroup.id => Ok(before.end),
        Some(before) if before.heirs.contains(&vgroup.id) => Ok(INITIAL_POSITION),
        _ => Err(format!("vgroup {} was split from a vgroup whose WAL was not archived in time", vgroup.id.0)),
    }
}

/// Returns a new archive segment with a database's pending DDL, its settings and, if the archive is encrypted, the
/// users. The caller adds the segment number and the log entries.
pub(super) fn metadata_segment(archive: &Archive, catalog: &Catalog, database: DatabaseId) -> ArchiveSegment {
    let own = &catalog.recovery.archives[&database];
    ArchiveSegment {
        edits: own.edits.clone(),
        erasures: crate::catalog::recovery::erasures::pending(catalog, database),
        edited: own.edited,
        numbers: catalog.database_by_id(database).map(|database| catalog.id_counters(database)).unwrap_or_default(),
        users: archived_users(archive, catalog),
        access: catalog.access.for_backup(database),
        presets: catalog.presets.for_backup(database, archive.is_encrypted()),
        linger_ms: catalog.remote_wals.get(&database).copied(),
        interval_s: own.interval_s,
        catalog_index: catalog.index,
        cold: catalog.cold.databases.get(&database).cloned(),
        ..ArchiveSegment::default()
    }
}

/// Returns whether the metadata of an archived database has changed since the segment `last`.
pub(super) fn has_new_metadata(
    archive: &Archive,
    catalog: &Catalog,
    database: DatabaseId,
    last: &ArchiveSegment,
) -> bool {
    let own = &catalog.recovery.archives[&database];
    (last.edited, last.interval_s) != (own.edited, own.interval_s)
        || last.linger_ms.as_ref() != catalog.remote_wals.get(&database)
        || catalog.database_by_id(database).is_some_and(|own| last.numbers.serials != catalog.id_counters(own).serials)
        || last.cold.as_ref() != catalog.cold.databases.get(&database)
        || last.users != archived_users(archive, catalog)
        || last.access != catalog.access.for_backup(database)
        || last.presets != catalog.presets.for_backup(database, archive.is_encrypted())
}

fn archived_users(archive: &Archive, catalog: &Catalog) -> Option<Vec<User>> {
    archive.is_encrypted().then(|| catalog.users.values().cloned().collect())
}

impl ArchiveRound<'_> {
    async fn record_event(&self, news: ArchiveEvent) -> Result<()> {
        self.archiver
            .router
            .apply_recovery_change(RecoveryChange::Archived(self.archiving.timeline, news))
            .await
            .map(drop)
    }

    /// Records the archive's health in the catalog if it has changed. Failures that differ only in times and numbers
    /// count as unchanged.
    async fn record_health(&self, health: ArchiveHealth) -> Result<()> {
        let known = match (&health, &self.archiving.health) {
            (ArchiveHealth::Failing(new), ArchiveHealth::Failing(old)) => is_same_failure(new, old),
            (new, old) => std::mem::discriminant(new) == std::mem::discriminant(old),
        };
        if known { Ok(()) } else { self.record_event(ArchiveEvent::Health(health)).await }
    }

    async fn ack_archived(&self, vgroup: VgroupId, index: u64) -> Result<TaskResponse> {
        let heard = ReaderAck { reader: LogConsumer::Archive(self.archiving.number), index, mark: 0 };
        self.archiver.tasks.run_on_leader(vgroup, RecoveryTask::AckReader(vgroup, heard)).await
    }

    async fn run(&self, known: &mut CachedSegment, when: SegmentTrigger) -> Result<(), RoundError> {
        let Self { archiver, catalog, archiving: own, .. } = *self;
        let archive = archiver.stores.open_writable_store(&own.url).await?;
        let last = self.load_last_segment(&archive, known).await?;
        let mut starts = Vec::new();
        for vgroup in &catalog.database_by_id(self.database).ok_or(RoundError::Retry)?.vgroups {
            let after = last.map(|last| archived_position(last, &catalog.vgroups[vgroup])).transpose();
            starts.push((*vgroup, after.map_err(RoundError::Gap)?));
        }
        if last.is_none() {
            try_join_all(starts.iter().map(|(vgroup, _)| self.ack_archived(*vgroup, 0))).await?;
        }
        let first = archiver.tasks.collect_log_positions(starts.clone()).await?;
        if let Some(last) =
            last.filter(|_| when != SegmentTrigger::Forced && first.positions.iter().all(|(_, of)| !of.is_urgent))
        {
            let defined = has_new_metadata(&archive, catalog, self.database, last);
            if !defined && first.positions.iter().all(|(_, seen)| !seen.has_changes) {
                if when == SegmentTrigger::Interval {
                    archive.write_idle_note(own.timeline, last.number, self.began_ms).await?;
                    self.record_health(ArchiveHealth::Idle).await?;
                }
                return Ok(());
            }
            // Archive the first write after an idle period at once, so that the idle period is not reported as lag.
            if when == SegmentTrigger::Backlog && own.health == ArchiveHealth::Busy {
                return Ok(());
            }
        }
        let author = *archiver.author.get_or_init(|| archiver.context.world.randomness.id());
        if !own.authors.contains(&author) {
            self.record_event(ArchiveEvent::Author(author)).await?;
            return Err(RoundError::Retry);
        }
        let offered = ArchiveSegment { author, ..self.build_segment(&archive, &first, &starts, last).await? };
        let cut = archive.create_segment(own.timeline, offered.clone()).await?;
        #[cfg(test)]
        let cut = if crate::tests::simulation::rules::SafetyRule::FirstSegmentWins.is_broken() {
            offered.clone()
        } else {
            cut
        };
        self.commit(&cut, author).await?;
        // A segment that another writer stored first may end before this round began, so run another round.
        let is_own = cut == offered;
        *known = Some((own.timeline, cut));
        if is_own { Ok(()) } else { Err(RoundError::Retry) }
    }

    /// Returns the last segment that the catalog records, reading it from the object store unless it is cached.
    async fn load_last_segment<'k>(
        &self,
        archive: &Archive,
        known: &'k mut CachedSegment,
    ) -> Result<Option<&'k ArchiveSegment>, RoundError> {
        let (timeline, Some(number)) = (self.archiving.timeline, self.archiving.segments.checked_sub(1)) else {
            return Ok(None);
        };
        // After a failure, the contents of the object store may differ from the cached segment.
        let doubtful = matches!(self.archiving.health, ArchiveHealth::Failing(_));
        if doubtful || known.as_ref().is_none_or(|(of, cut)| (*of, cut.number) != (timeline, number)) {
            *known = Some((timeline, archive.resume_timeline(timeline, number).await?.map_err(RoundError::Gap)?));
        }
        Ok(known.as_ref().map(|(_, cut)| cut))
    }

    /// Chooses a consistent point, uploads the entries up to it, and returns the segment that refers to them.
    async fn build_segment(
        &self,
        archive: &Archive,
        first: &LogPositions,
        starts: &[(VgroupId, Option<Position>)],
        last: Option<&ArchiveSegment>,
    ) -> Result<ArchiveSegment, RoundError> {
        let fixed = self.archiver.tasks.choose_consistent_point(first).await?;
        let catalog = &fixed.catalog;
        let now = catalog.recovery.archives.get(&self.database);
        let now = now
            .filter(|now| (now.timeline, now.segments) == (self.archiving.timeline, self.archiving.segments))
            .ok_or(RoundError::Retry)?;
        if last.is_some_and(|last| last.edited + now.edits.len() as u64 != now.edited) {
            return Err(RoundError::Gap("too many DDL changes to buffer during an object store outage".to_owned()));
        }
        let stretch = |at: usize| {
            let ((id, after), (_, seen), reach) = (starts[at], first.positions[at], fixed.bounds[at]);
            async move {
                let (log, end) = match after {
                    Some(after) if after != reach.upper => self.upload_range(after, reach).await?,
                    _ => (Vec::new(), after.unwrap_or(seen.position)),
                };
                let split = self.catalog.split_of(id).filter(|_| seen.epoch > self.catalog.vgroups[&id].epoch);
                let heirs = split.iter().flat_map(|(_, split)| &split.parts).map(|part| part.id).collect();
                Ok::<_, RoundError>(LogRange {
                    vgroup: Vgroup { replicas: Vec::new(), ..catalog.vgroups[&id] },
                    log,
                    end,
                    heirs,
                })
            }
        };
        Ok(ArchiveSegment {
            number: now.segments,
            moment: fixed.point,
            stretches: try_join_all((0..starts.len()).map(stretch)).await?,
            ..metadata_segment(archive, catalog, self.database)
        })
    }

    /// Asks a replica to upload its vgroup's log entries from `after` to `reach`. Returns the uploaded blobs and the
    /// position of the last entry.
    ///
    /// Tries each replica in turn. A replica built from a snapshot may lack the entries, even if it is the leader.
    async fn upload_range(
        &self,
        after: Position,
        reach: LogBound,
    ) -> Result<(Vec<archive::Blob>, Position), RoundError> {
        let ArchiveState { url, timeline, segments: cuts, .. } = self.archiving;
        let task = RecoveryTask::UploadLog { url: url.clone(), timeline: *timeline, cut: *cuts, after, reach };
        let mut lacks = None;
        let mut awaited = None;
        for dnode in self.archiver.tasks.vnode_hosts(reach.vgroup) {
            match self.archiver.tasks.run_on_dnode(dnode, task.clone()).await {
                Ok(TaskResponse::Shipped(log, end)) => return Ok((log, end)),
                Ok(other) => return Err(unexpected_report(&other).into()),
                Err(error) if matches!(error.state(), SqlState::SerializationFailure | SqlState::DataCorrupted) => {
                    lacks = Some(RoundError::Gap(error.to_string()));
                }
                // Accept a gap instead of waiting for a dnode that may never return.
                Err(error)
                    if is_unavailable(&error)
                        && lacks.is_some()
                        && self.catalog.work.unreachable.contains_key(&dnode) => {}
                Err(error) if is_unavailable(&error) => awaited = Some(error.into()),
                Err(error) => return Err(error.into()),
            }
        }
        Err(awaited.or(lacks).unwrap_or_else(|| vgroup_gone_error(reach.vgroup).into()))
    }

    /// Records an uploaded archive segment in the catalog, and tells the vgroups that they may purge the archived
    /// entries. Fails if a copy of this cluster wrote the segment.
    async fn commit(&self, cut: &ArchiveSegment, author: u64) -> Result<(), RoundError> {
        if !self.archiving.authors.contains(&cut.author)
            && !self.archiver.context.catalog().archival.is_stop_author(cut.author)
        {
            let catalog = self.archiver.router.refresh().await?;
            let now = catalog.recovery.archives.get(&self.database);
            if now.is_none_or(|now| (now.segments, &now.authors) != (self.archiving.segments, &self.archiving.authors))
            {
                return Err(RoundError::Retry);
            }
            self.archiver.stores.ownership.yield_to_copy(&self.archiving.url).await?;
            let why = "a copy of this cluster writes to the same WAL archive: stop one of them, \
                       then restart archiving by setting WAL_ARCHIVE to '' and then to its URL";
            return Err(Error::new(SqlState::ObjectInUse, why).into());
        }
        self.record_event(ArchiveEvent::Segment {
            number: cut.number,
            until_ms: cut.moment.began_ms,
            edited: cut.edited,
            author,
        })
        .await?;
        // A vgroup that misses this only retains more log than necessary until the next segment.
        join_all(cut.stretches.iter().map(|stretch| self.ack_archived(stretch.vgroup.id, stretch.end.index))).await;
        Ok(())
    }
}
