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
    fn failure(&self, catalog: &Catalog, state: &ArchiveState) -> Option<Error> {
        let is_awaited = self.timeline == state.timeline
            && state.bases_ms.is_none()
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
        let mut last_interval_round = None::<Instant>;
        let mut base_backup_attempt = None;
        loop {
            // While the database has a remote WAL, the group commit writes its segments, and this call does not return.
            remote_wal.run_group_commit(database).await;

            let started_at = Instant::now();
            let catalog = self.context.catalog();
            let Some(state) = catalog.recovery.archives.get(&database) else { return };
            let is_due = last_interval_round
                .is_none_or(|started_at| started_at.elapsed() >= Duration::from_secs(state.interval_s.into()));
            let trigger = if is_due { SegmentTrigger::Interval } else { SegmentTrigger::Backlog };
            if let Some(error) =
                base_backup_attempt.as_ref().and_then(|attempt: &BaseBackupAttempt| attempt.failure(&catalog, state))
            {
                self.record_archive_failure(state, &error).await;
            } else if self.monitor_round(state, self.archive_wal(database, trigger)).await.is_ok() {
                last_interval_round = if is_due { Some(started_at) } else { last_interval_round };
                self.start_base_backup_if_due(database, &mut base_backup_attempt).await;
            }

            tokio::time::sleep_until(started_at + self.context.job_interval()).await;
        }
    }

    /// Briefly delays the archiving of a new database. The database starts out with the cluster's default object store,
    /// but its CREATE DATABASE may be about to set another one. The wait ends early once the store changes or a first
    /// segment is written.
    async fn await_archive_options(&self, database: DatabaseId) {
        let is_decided = |catalog: &Catalog| {
            let archived = catalog.recovery.archives.get(&database).zip(catalog.database_by_id(database));
            let cluster_url = catalog.archival.cluster.as_ref().map(|setting| &setting.url);
            archived.is_none_or(|(state, database)| {
                state.segments > 0 || state.until_ms != database.created_ms || Some(&state.url) != cluster_url
            })
        };
        let _ = timeout(BASE_BACKUP_WAIT, self.context.await_catalog(is_decided)).await;
    }

    /// Writes a segment that contains every write acknowledged before the call.
    pub(crate) async fn force_segment(&self, database: DatabaseId) -> Result<()> {
        self.archive_wal(database, SegmentTrigger::Forced).await
    }

    /// Archives a database's new writes as one segment, if the condition `trigger` calls for it. Retries after
    /// concurrent catalog changes. If the archive cannot continue from its last segment, records a gap and starts a new
    /// timeline.
    pub(super) async fn archive_wal(&self, database: DatabaseId, trigger: SegmentTrigger) -> Result<()> {
        let last = Arc::clone(self.last_segments.lock().entry(database).or_default());
        let mut last = last.lock().await;
        loop {
            // The current millisecond is not over yet, so later writes may still fall into it.
            let began_ms = self.tasks.clock.archive_time_ms() - 1;
            let catalog = self.router.refresh().await?;
            let Some(state) = catalog.recovery.archives.get(&database) else { return Ok(()) };

            let round = ArchiveRound { archiver: self, catalog: &catalog, database, archiving: state, began_ms };
            match round.run(&mut last, trigger).await {
                Ok(()) => return Ok(()),
                Err(RoundError::Retry) => {}
                // A vgroup was split during the round.
                Err(RoundError::Failed(error)) if error.state() == SqlState::SerializationFailure => {}
                Err(RoundError::Gap(reason)) => {
                    self.reject_older_copy(database, state, &reason).await?;
                    self.record_divergence(state, &reason).await?;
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
        let now_ms = self.tasks.clock.archive_time_ms();
        let Some(state) = catalog.recovery.archives.get(&database) else { return };

        // A remote WAL has many more segments to replay, so it needs base backups more often.
        let has_remote_wal = catalog.remote_wals.contains_key(&database);
        let is_long = |ms: i64| {
            has_remote_wal && u64::try_from(ms / 1_000).is_ok_and(|s| s >= self.context.settings.remote_base_s.max(1))
        };
        let is_old = |(_, newest_ms): (i64, i64)| {
            (now_ms - newest_ms).abs() >= BASE_BACKUP_INTERVAL_MS || is_long(state.until_ms - newest_ms)
        };
        let is_due = state.segments > 0 && state.bases_ms.is_none_or(is_old) && catalog.successors.is_empty();
        let was_just_tried = last.as_ref().is_some_and(|attempt| {
            (attempt.timeline, attempt.bases_ms) == (state.timeline, state.bases_ms)
                && attempt.started_at.elapsed() < BASE_BACKUP_RETRY_DELAY
        });
        let is_under_way = backups(&catalog)
            .any(|(_, backup)| backup.options.url == state.url && backup.databases.contains(&database));

        // Leave most of the backup slots to BACKUP statements.
        if !is_due || was_just_tried || is_under_way || backups(&catalog).count() >= BACKUPS_MAX / 4 {
            return;
        }
        if let Ok(transaction) = self.start_base_backup(database, &state.url).await {
            *last = Some(BaseBackupAttempt {
                transaction,
                timeline: state.timeline,
                bases_ms: state.bases_ms,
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
        let has_base_backup =
            |catalog: &Catalog| catalog.recovery.archives.get(&database).is_none_or(|state| state.bases_ms.is_some());
        timeout(BASE_BACKUP_WAIT, self.context.await_catalog(has_base_backup)).await.is_ok()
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
        let Some(database) = self.context.catalog().vgroups.get(&vgroup).map(|vgroup| vgroup.database) else { return };
        let archiving = async {
            while self.request_segment(database).await.is_err() {
                tokio::time::sleep(self.context.job_interval() / 4).await;
            }
        };
        if timeout(patience, archiving).await.is_err() {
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
        Some(range) if range.vgroup.id == vgroup.id => Ok(range.end),
        Some(range) if range.heirs.contains(&vgroup.id) => Ok(INITIAL_POSITION),
        _ => Err(format!("vgroup {} was split from a vgroup whose WAL was not archived in time", vgroup.id.0)),
    }
}

/// Returns a new archive segment with a database's pending DDL, its settings and, if the archive is encrypted, the
/// users. The caller adds the segment number and the log entries.
pub(super) fn metadata_segment(archive: &Archive, catalog: &Catalog, database: DatabaseId) -> ArchiveSegment {
    let state = &catalog.recovery.archives[&database];
    ArchiveSegment {
        edits: state.edits.clone(),
        erasures: crate::catalog::recovery::erasures::pending(catalog, database),
        edited: state.edited,
        numbers: catalog.database_by_id(database).map(|database| catalog.id_counters(database)).unwrap_or_default(),
        users: archived_users(archive, catalog),
        access: catalog.access.for_backup(database),
        presets: catalog.presets.for_backup(database, archive.is_encrypted()),
        linger_ms: catalog.remote_wals.get(&database).copied(),
        interval_s: state.interval_s,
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
    let state = &catalog.recovery.archives[&database];
    (last.edited, last.interval_s) != (state.edited, state.interval_s)
        || last.linger_ms.as_ref() != catalog.remote_wals.get(&database)
        || catalog
            .database_by_id(database)
            .is_some_and(|database| last.numbers.serials != catalog.id_counters(database).serials)
        || last.cold.as_ref() != catalog.cold.databases.get(&database)
        || last.users != archived_users(archive, catalog)
        || last.access != catalog.access.for_backup(database)
        || last.presets != catalog.presets.for_backup(database, archive.is_encrypted())
}

fn archived_users(archive: &Archive, catalog: &Catalog) -> Option<Vec<User>> {
    archive.is_encrypted().then(|| catalog.users.values().cloned().collect())
}

impl ArchiveRound<'_> {
    async fn record_event(&self, event: ArchiveEvent) -> Result<()> {
        self.archiver
            .router
            .apply_recovery_change(RecoveryChange::Archived(self.archiving.timeline, event))
            .await
            .map(drop)
    }

    /// Records the archive's health in the catalog if it has changed. Failures that differ only in times and numbers
    /// count as unchanged.
    async fn record_health(&self, health: ArchiveHealth) -> Result<()> {
        let is_unchanged = match (&health, &self.archiving.health) {
            (ArchiveHealth::Failing(new), ArchiveHealth::Failing(old)) => is_same_failure(new, old),
            (new, old) => std::mem::discriminant(new) == std::mem::discriminant(old),
        };
        if is_unchanged { Ok(()) } else { self.record_event(ArchiveEvent::Health(health)).await }
    }

    async fn ack_archived(&self, vgroup: VgroupId, index: u64) -> Result<TaskResponse> {
        let ack = ReaderAck { reader: LogConsumer::Archive(self.archiving.number), index, mark: 0 };
        self.archiver.tasks.run_on_leader(vgroup, RecoveryTask::AckReader(vgroup, ack)).await
    }

    async fn run(&self, cached: &mut CachedSegment, trigger: SegmentTrigger) -> Result<(), RoundError> {
        let Self { archiver, catalog, archiving: state, .. } = *self;
        let archive = archiver.stores.open_writable_store(&state.url).await?;
        let last = self.load_last_segment(&archive, cached).await?;

        // Find the position up to which each vgroup's log is archived.
        let mut starts = Vec::new();
        for vgroup in &catalog.database_by_id(self.database).ok_or(RoundError::Retry)?.vgroups {
            let after = last.map(|last| archived_position(last, &catalog.vgroups[vgroup])).transpose();
            starts.push((*vgroup, after.map_err(RoundError::Gap)?));
        }
        // The first segment of a timeline registers the archive with the vgroups, so that they retain their logs.
        if last.is_none() {
            try_join_all(starts.iter().map(|(vgroup, _)| self.ack_archived(*vgroup, 0))).await?;
        }

        // Skip this round if there is nothing to archive, or if the changes can wait for the next interval.
        let first_positions = archiver.tasks.collect_log_positions(starts.clone()).await?;
        let is_urgent = first_positions.positions.iter().any(|(_, summary)| summary.is_urgent);
        if let Some(last) = last.filter(|_| trigger != SegmentTrigger::Forced && !is_urgent) {
            let is_metadata_new = has_new_metadata(&archive, catalog, self.database, last);
            if !is_metadata_new && first_positions.positions.iter().all(|(_, summary)| !summary.has_changes) {
                if trigger == SegmentTrigger::Interval {
                    archive.write_idle_note(state.timeline, last.number, self.began_ms).await?;
                    self.record_health(ArchiveHealth::Idle).await?;
                }
                return Ok(());
            }
            // Archive the first write after an idle period at once, so that the idle period is not reported as lag.
            if trigger == SegmentTrigger::Backlog && state.health == ArchiveHealth::Busy {
                return Ok(());
            }
        }

        // The catalog must know this author first. Otherwise, after a crash, the next leader would take the segment for
        // the work of a copy of the cluster.
        let author = *archiver.author.get_or_init(|| archiver.context.world.randomness.id());
        if !state.authors.contains(&author) {
            self.record_event(ArchiveEvent::Author(author)).await?;
            return Err(RoundError::Retry);
        }

        let offered = ArchiveSegment { author, ..self.build_segment(&archive, &first_positions, &starts, last).await? };
        let segment = archive.create_segment(state.timeline, offered.clone()).await?;
        #[cfg(test)]
        let segment = if crate::tests::simulation::rules::SafetyRule::FirstSegmentWins.is_broken() {
            offered.clone()
        } else {
            segment
        };
        self.commit(&segment, author).await?;

        // A segment that another writer stored first may end before this round began, so run another round.
        let is_own = segment == offered;
        *cached = Some((state.timeline, segment));
        if is_own { Ok(()) } else { Err(RoundError::Retry) }
    }

    /// Returns the last segment that the catalog records, reading it from the object store unless it is cached.
    async fn load_last_segment<'k>(
        &self,
        archive: &Archive,
        cached: &'k mut CachedSegment,
    ) -> Result<Option<&'k ArchiveSegment>, RoundError> {
        let (timeline, Some(number)) = (self.archiving.timeline, self.archiving.segments.checked_sub(1)) else {
            return Ok(None);
        };
        // After a failure, the contents of the object store may differ from the cached segment.
        let is_cache_doubtful = matches!(self.archiving.health, ArchiveHealth::Failing(_));
        if is_cache_doubtful
            || cached
                .as_ref()
                .is_none_or(|(cached_timeline, segment)| (*cached_timeline, segment.number) != (timeline, number))
        {
            *cached = Some((timeline, archive.resume_timeline(timeline, number).await?.map_err(RoundError::Gap)?));
        }
        Ok(cached.as_ref().map(|(_, segment)| segment))
    }

    /// Chooses a consistent point, uploads the entries up to it, and returns the segment that refers to them.
    async fn build_segment(
        &self,
        archive: &Archive,
        first_positions: &LogPositions,
        starts: &[(VgroupId, Option<Position>)],
        last: Option<&ArchiveSegment>,
    ) -> Result<ArchiveSegment, RoundError> {
        let consistent = self.archiver.tasks.choose_consistent_point(first_positions).await?;
        let catalog = &consistent.catalog;

        // Choosing the point has refreshed the catalog. Start again if the archive has moved on in the meantime.
        let latest_state = catalog.recovery.archives.get(&self.database);
        let latest_state = latest_state
            .filter(|state| (state.timeline, state.segments) == (self.archiving.timeline, self.archiving.segments))
            .ok_or(RoundError::Retry)?;
        // The catalog keeps a limited number of DDL changes, and discards the oldest.
        if last.is_some_and(|last| last.edited + latest_state.edits.len() as u64 != latest_state.edited) {
            return Err(RoundError::Gap("too many DDL changes to buffer during an object store outage".to_owned()));
        }

        let build_range = |at: usize| {
            let (id, after) = starts[at];
            let (_, summary) = first_positions.positions[at];
            let bound = consistent.bounds[at];
            async move {
                let (log, end) = match after {
                    Some(after) if after != bound.upper => self.upload_range(after, bound).await?,
                    _ => (Vec::new(), after.unwrap_or(summary.position)),
                };
                // If the log is already in a later epoch than the catalog, the vgroup is frozen for a split.
                let split = self.catalog.split_of(id).filter(|_| summary.epoch > self.catalog.vgroups[&id].epoch);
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
            number: latest_state.segments,
            moment: consistent.point,
            stretches: try_join_all((0..starts.len()).map(build_range)).await?,
            ..metadata_segment(archive, catalog, self.database)
        })
    }

    /// Asks a replica to upload its vgroup's log entries from `after` to `bound`. Returns the uploaded blobs and the
    /// position of the last entry.
    ///
    /// Tries each replica in turn. A replica built from a snapshot may lack the entries, even if it is the leader.
    async fn upload_range(
        &self,
        after: Position,
        bound: LogBound,
    ) -> Result<(Vec<archive::Blob>, Position), RoundError> {
        let ArchiveState { url, timeline, segments: number, .. } = self.archiving;
        let task = RecoveryTask::UploadLog { url: url.clone(), timeline: *timeline, cut: *number, after, reach: bound };
        let mut gap = None;
        let mut outage = None;
        for dnode in self.archiver.tasks.vnode_hosts(bound.vgroup) {
            match self.archiver.tasks.run_on_dnode(dnode, task.clone()).await {
                Ok(TaskResponse::Shipped(log, end)) => return Ok((log, end)),
                Ok(other) => return Err(unexpected_report(&other).into()),
                Err(error) if matches!(error.state(), SqlState::SerializationFailure | SqlState::DataCorrupted) => {
                    gap = Some(RoundError::Gap(error.to_string()));
                }
                // Accept a gap instead of waiting for a dnode that may never return.
                Err(error)
                    if is_unavailable(&error)
                        && gap.is_some()
                        && self.catalog.work.unreachable.contains_key(&dnode) => {}
                Err(error) if is_unavailable(&error) => outage = Some(error.into()),
                Err(error) => return Err(error.into()),
            }
        }
        // A replica that is unavailable for now may still have the entries, so its error comes before a gap.
        Err(outage.or(gap).unwrap_or_else(|| vgroup_gone_error(bound.vgroup).into()))
    }

    /// Records an uploaded archive segment in the catalog, and tells the vgroups that they may purge the archived
    /// entries. Fails if a copy of this cluster wrote the segment.
    async fn commit(&self, segment: &ArchiveSegment, author: u64) -> Result<(), RoundError> {
        if !self.archiving.authors.contains(&segment.author)
            && !self.archiver.context.catalog().archival.is_stop_author(segment.author)
        {
            // An unknown author is a copy of the cluster only if this round has seen the latest state of the archive.
            let catalog = self.archiver.router.refresh().await?;
            let latest_state = catalog.recovery.archives.get(&self.database);
            if latest_state.is_none_or(|state| {
                (state.segments, &state.authors) != (self.archiving.segments, &self.archiving.authors)
            }) {
                return Err(RoundError::Retry);
            }
            self.archiver.stores.ownership.yield_to_copy(&self.archiving.url).await?;
            let why = "a copy of this cluster writes to the same WAL archive: stop one of them, \
                       then restart archiving by setting WAL_ARCHIVE to '' and then to its URL";
            return Err(Error::new(SqlState::ObjectInUse, why).into());
        }

        self.record_event(ArchiveEvent::Segment {
            number: segment.number,
            until_ms: segment.moment.began_ms,
            edited: segment.edited,
            author,
        })
        .await?;
        // A vgroup that misses this only retains more log than necessary until the next segment.
        join_all(segment.stretches.iter().map(|stretch| self.ack_archived(stretch.vgroup.id, stretch.end.index))).await;
        Ok(())
    }
}
