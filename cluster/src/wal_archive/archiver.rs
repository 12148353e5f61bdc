//! Coordinates the WAL archive of one database from the leader of the mnode group.
//!
//! Each round chooses a consistent point, lets replicas upload the entries up to it, and writes a segment that refers
//! to them. It then records the segment in the catalog and notifies the vgroups, which may purge their logs.
//!
//! A new leader continues from the last segment. If that is impossible, it starts a new timeline with a new base
//! backup.

use std::sync::Arc;
use std::time::Duration;

use archive::{Archive, Cut, Stretch, backup_id};
use futures::future::{join_all, try_join_all};
use model::backup::BackupOptions;
use model::catalog::{User, Vgroup};
use model::command::{Heard, Position, Reader};
use model::recovery::{Archived, Archiving, Backup, Health, RecoveryChange};
use model::{Catalog, DatabaseId, Error, Result, SqlState, VgroupId};
use tokio::time::{Instant, timeout};

use super::WalArchiver;
use super::remote::RemoteWal;
use crate::catalog::recovery::{BACKUPS_MAX, backups};
use crate::catalog::split::gone;
use crate::object_stores::is_same_failure;
use crate::peers::recovery::{Reach, Report, Task};
use crate::tasks::consistent_point::Glance;
use crate::tasks::{is_away, unexpected};
use crate::vnodes::files::BEGIN;

/// The interval between two base backups, in milliseconds.
pub(crate) const BASE_MS: i64 = 86_400_000;

/// The delay before a failed base backup is retried.
const BASE_AGAIN: Duration = Duration::from_secs(60);

/// The maximum time that a statement waits for a base backup.
const BASE_WAIT: Duration = Duration::from_secs(5);

/// The last archive segment that this process has seen for a database, with its timeline id. It is kept in a mutex,
/// which a task must hold to write the next segment.
pub(super) type Last = Option<(u64, Cut)>;

/// A base backup that was started, with the state of its timeline at that time.
pub(super) struct BaseBegun {
    transaction: u64,
    timeline: u64,
    bases_ms: Option<(i64, i64)>,
    at: Instant,
}

impl BaseBegun {
    /// Returns the error of this base backup if it failed, the archive has no other base backup, and it is too early to
    /// retry.
    fn failure(&self, catalog: &Catalog, own: &Archiving) -> Option<Error> {
        let is_awaited = self.timeline == own.timeline && own.bases_ms.is_none() && self.at.elapsed() < BASE_AGAIN;
        let error = catalog.recovery.outcome(self.transaction).filter(|_| is_awaited)?.err()?;
        Some(Error::new(error.state(), format!("the base backup failed: {error}")))
    }
}

/// The condition under which a round writes a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    /// Write a segment only if the unarchived WAL is growing large, or for the first change after an idle period.
    Pressed,
    /// A caller is waiting, so write a segment if there are any changes.
    Asked,
    /// The archive interval has passed. Write a segment if there are changes, and otherwise record that the database is
    /// idle.
    Written,
    /// Write a segment even if nothing has changed.
    Always,
}

/// The reason why an archiving round did not complete.
enum Setback {
    Failed(Error),
    /// The catalog has changed, so a new round may succeed.
    Again,
    /// The timeline cannot be continued, for the given reason.
    Gap(String),
}

impl From<Error> for Setback {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl WalArchiver {
    /// Archives a database periodically and takes its base backups, until archiving is turned off for it.
    pub(crate) async fn keep_archiving(&self, database: DatabaseId, remote_wal: &RemoteWal) {
        self.await_own_options(database).await;
        let (mut made, mut based) = (None::<Instant>, None);
        loop {
            remote_wal.keep_remote(database).await;
            let (begun, catalog) = (Instant::now(), self.context.catalog());
            let Some(own) = catalog.recovery.archives.get(&database) else { return };
            let due = made.is_none_or(|made| made.elapsed() >= Duration::from_secs(own.interval_s.into()));
            let when = if due { When::Written } else { When::Pressed };
            if let Some(error) = based.as_ref().and_then(|base: &BaseBegun| base.failure(&catalog, own)) {
                self.say_failing(own, &error).await;
            } else if self.watched(own, self.archive_log(database, when)).await.is_ok() {
                made = if due { Some(begun) } else { made };
                self.begin_base(database, &mut based).await;
            }
            tokio::time::sleep_until(begun + self.context.tick()).await;
        }
    }

    /// Delays archiving a new database to the cluster's default object store, until its CREATE DATABASE has requested a
    /// segment or chosen another object store.
    async fn await_own_options(&self, database: DatabaseId) {
        let is_decided = |catalog: &Catalog| {
            let own = catalog.recovery.archives.get(&database).zip(catalog.database_by_id(database));
            let cluster_url = catalog.archival.cluster.as_ref().map(|setting| &setting.url);
            own.is_none_or(|(own, of)| own.cuts > 0 || own.until_ms != of.created_ms || Some(&own.url) != cluster_url)
        };
        let _ = timeout(BASE_WAIT, self.context.catalog_when(is_decided)).await;
    }

    /// Writes a segment that contains every write acknowledged before the call.
    pub(crate) async fn cut_now(&self, database: DatabaseId) -> Result<()> {
        self.archive_log(database, When::Always).await
    }

    /// Runs archiving rounds for a database until one completes or fails. `when` decides whether a segment is written.
    /// If the timeline cannot be continued, records a gap and starts a new one.
    pub(super) async fn archive_log(&self, database: DatabaseId, when: When) -> Result<()> {
        let last = Arc::clone(self.archivers.lock().entry(database).or_default());
        let mut last = last.lock().await;
        loop {
            let began_ms = self.context.time_ms() - 1;
            let catalog = self.router.refresh().await?;
            let Some(own) = catalog.recovery.archives.get(&database) else { return Ok(()) };
            let round = Round { archiver: self, catalog: &catalog, database, own, began_ms };
            match round.run(&mut last, when).await {
                Ok(()) => return Ok(()),
                Err(Setback::Again) => {}
                // A vgroup was split during the round.
                Err(Setback::Failed(error)) if error.state() == SqlState::SerializationFailure => {}
                Err(Setback::Gap(reason)) => {
                    self.refuse_older_copy(database, own, &reason).await?;
                    tracing::error!(%database, reason, "the WAL archive has a gap; starting a new timeline");
                    round.say(Archived::Gap { reason, timeline: self.context.world.randomness.id() }).await?;
                }
                Err(Setback::Failed(error)) => {
                    round.report(Health::Failing(error.to_string())).await?;
                    return Err(error);
                }
            }
        }
    }

    /// Starts a base backup if one is due. `last` tracks the previous attempt.
    pub(super) async fn begin_base(&self, database: DatabaseId, last: &mut Option<BaseBegun>) {
        let (catalog, now_ms) = (self.context.catalog(), self.context.time_ms());
        let Some(own) = catalog.recovery.archives.get(&database) else { return };
        // A remote WAL has many more segments to replay, so it needs base backups more often.
        let remote = catalog.remote_logs.contains_key(&database);
        let is_long = |ms: i64| {
            remote && u64::try_from(ms / 1_000).is_ok_and(|s| s >= self.context.settings.remote_base_s.max(1))
        };
        let is_old =
            |(_, newest_ms): (i64, i64)| (now_ms - newest_ms).abs() >= BASE_MS || is_long(own.until_ms - newest_ms);
        let due = own.cuts > 0 && own.bases_ms.is_none_or(is_old);
        let tried = last.as_ref().is_some_and(|of| {
            (of.timeline, of.bases_ms) == (own.timeline, own.bases_ms) && of.at.elapsed() < BASE_AGAIN
        });
        let under_way = backups(&catalog).any(|(_, of)| of.options.url == own.url && of.databases.contains(&database));
        // Leave most of the backup slots to BACKUP statements.
        if !due || tried || under_way || backups(&catalog).count() >= BACKUPS_MAX / 4 {
            return;
        }
        let options = BackupOptions { url: own.url.clone(), ..BackupOptions::default() };
        let base =
            Backup { id: backup_id(now_ms, self.context.world.randomness.id()), databases: vec![database], options };
        if let Ok(transaction) = self.router.begin_transaction(RecoveryChange::BackUp(base)).await {
            *last = Some(BaseBegun { transaction, timeline: own.timeline, bases_ms: own.bases_ms, at: Instant::now() });
        }
    }

    /// Waits briefly for a database's WAL archive to have a base backup. Returns `false` if it still lacks one.
    pub(super) async fn await_base(&self, database: DatabaseId) -> bool {
        let has = |catalog: &Catalog| catalog.recovery.archives.get(&database).is_none_or(|own| own.bases_ms.is_some());
        timeout(BASE_WAIT, self.context.catalog_when(has)).await.is_ok()
    }

    /// Asks the mnode leader to write a segment, if the database is archived. Any dnode may call this.
    pub(crate) async fn ask_for_cut(&self, database: DatabaseId) -> Result<()> {
        if self.context.catalog().recovery.archives.contains_key(&database) {
            self.tasks.assign_to_leader(VgroupId::MNODE, Task::Cut(database)).await?;
        }
        Ok(())
    }

    /// Tries to archive the log of a vgroup that is about to be split or moved. Gives up after the timeout `patience`.
    pub(crate) async fn cut_before_leaving(&self, vgroup: VgroupId, patience: Duration) {
        let Some(database) = self.context.catalog().vgroups.get(&vgroup).map(|own| own.database) else { return };
        let made = async {
            while self.ask_for_cut(database).await.is_err() {
                tokio::time::sleep(self.context.tick() / 4).await;
            }
        };
        if timeout(patience, made).await.is_err() {
            tracing::warn!(%vgroup, "timed out archiving the WAL before a split or move; the archive may get a gap");
        }
    }
}

/// One attempt to write the next archive segment.
struct Round<'a> {
    archiver: &'a WalArchiver,
    catalog: &'a Catalog,
    database: DatabaseId,
    own: &'a Archiving,
    /// A time from just before `catalog` was read.
    began_ms: i64,
}

/// Returns the position of a vgroup's last archived entry, or the reason why the timeline cannot continue its log.
pub(super) fn start(last: &Cut, vgroup: &Vgroup) -> Result<Position, String> {
    match last.following(VgroupId::MNODE, vgroup.hash_begin) {
        Some(before) if before.vgroup.id == vgroup.id => Ok(before.end),
        Some(before) if before.heirs.contains(&vgroup.id) => Ok(BEGIN),
        _ => Err(format!("vgroup {} was split from a vgroup whose WAL was not archived in time", vgroup.id.0)),
    }
}

/// Returns a segment that has only the metadata of an archived database filled in.
pub(super) fn metadata(archive: &Archive, catalog: &Catalog, database: DatabaseId) -> Cut {
    let own = &catalog.recovery.archives[&database];
    Cut {
        edits: own.edits.clone(),
        erasures: crate::catalog::recovery::erasures::pending(catalog, database),
        edited: own.edited,
        numbers: catalog.database_by_id(database).map(|database| catalog.numbers(database)).unwrap_or_default(),
        users: users(archive, catalog),
        presets: catalog.presets.saved(database, archive.is_encrypted()),
        linger_ms: catalog.remote_logs.get(&database).copied(),
        interval_s: own.interval_s,
        catalog_index: catalog.index,
        ..Cut::default()
    }
}

/// Returns whether the metadata of an archived database has changed since the segment `last`.
pub(super) fn has_new_metadata(archive: &Archive, catalog: &Catalog, database: DatabaseId, last: &Cut) -> bool {
    let own = &catalog.recovery.archives[&database];
    (last.edited, last.interval_s) != (own.edited, own.interval_s)
        || last.linger_ms.as_ref() != catalog.remote_logs.get(&database)
        || last.users != users(archive, catalog)
        || last.presets != catalog.presets.saved(database, archive.is_encrypted())
}

fn users(archive: &Archive, catalog: &Catalog) -> Option<Vec<User>> {
    archive.is_encrypted().then(|| catalog.users.values().cloned().collect())
}

impl Round<'_> {
    async fn say(&self, news: Archived) -> Result<()> {
        self.archiver.router.record(RecoveryChange::Archived(self.own.timeline, news)).await.map(drop)
    }

    /// Records the archive's health in the catalog if it has changed. Failures that differ only in times and numbers
    /// count as unchanged.
    async fn report(&self, health: Health) -> Result<()> {
        let known = match (&health, &self.own.health) {
            (Health::Failing(new), Health::Failing(old)) => is_same_failure(new, old),
            (new, old) => std::mem::discriminant(new) == std::mem::discriminant(old),
        };
        if known { Ok(()) } else { self.say(Archived::Health(health)).await }
    }

    async fn hear(&self, vgroup: VgroupId, index: u64) -> Result<Report> {
        let heard = Heard { reader: Reader::Archive(self.own.number), index, mark: 0 };
        self.archiver.tasks.assign_to_leader(vgroup, Task::Hear(vgroup, heard)).await
    }

    async fn run(&self, known: &mut Last, when: When) -> Result<(), Setback> {
        let Self { archiver, catalog, own, .. } = *self;
        let archive = archiver.stores.writable_store(&own.url).await?;
        let last = self.last(&archive, known).await?;
        let mut starts = Vec::new();
        for vgroup in &catalog.database_by_id(self.database).ok_or(Setback::Again)?.vgroups {
            let after = last.map(|last| start(last, &catalog.vgroups[vgroup])).transpose();
            starts.push((*vgroup, after.map_err(Setback::Gap)?));
        }
        if last.is_none() {
            try_join_all(starts.iter().map(|(vgroup, _)| self.hear(*vgroup, 0))).await?;
        }
        let first = archiver.tasks.glance(starts.clone()).await?;
        if let Some(last) = last.filter(|_| when != When::Always && first.seen.iter().all(|(_, of)| !of.pressing)) {
            let defined = has_new_metadata(&archive, catalog, self.database, last);
            if !defined && first.seen.iter().all(|(_, seen)| !seen.news) {
                if when == When::Written {
                    archive.note_idle(own.timeline, last.number, self.began_ms).await?;
                    self.report(Health::Idle).await?;
                }
                return Ok(());
            }
            // Archive the first write after an idle period at once, so that the idle period is not reported as lag.
            if when == When::Pressed && own.health == Health::Busy {
                return Ok(());
            }
        }
        let author = *archiver.author.get_or_init(|| archiver.context.world.randomness.id());
        if !own.authors.contains(&author) {
            self.say(Archived::Author(author)).await?;
            return Err(Setback::Again);
        }
        let offered = Cut { author, ..self.gather(&archive, &first, &starts, last).await? };
        let cut = archive.offer(own.timeline, offered.clone()).await?;
        #[cfg(test)]
        let cut =
            if crate::tests::simulation::rules::Rule::TheFirstCutCounts.is_broken() { offered.clone() } else { cut };
        self.commit(&cut, author).await?;
        // A segment that another writer stored first may end before this round began, so run another round.
        let is_own = cut == offered;
        *known = Some((own.timeline, cut));
        if is_own { Ok(()) } else { Err(Setback::Again) }
    }

    /// Returns the last segment that the catalog records, reading it from the object store unless it is cached.
    async fn last<'k>(&self, archive: &Archive, known: &'k mut Last) -> Result<Option<&'k Cut>, Setback> {
        let (timeline, Some(number)) = (self.own.timeline, self.own.cuts.checked_sub(1)) else { return Ok(None) };
        // After a failure, the contents of the object store may differ from the cached segment.
        let doubtful = matches!(self.own.health, Health::Failing(_));
        if doubtful || known.as_ref().is_none_or(|(of, cut)| (*of, cut.number) != (timeline, number)) {
            *known = Some((timeline, archive.resume(timeline, number).await?.map_err(Setback::Gap)?));
        }
        Ok(known.as_ref().map(|(_, cut)| cut))
    }

    /// Chooses a consistent point, uploads the entries up to it, and returns the segment that refers to them.
    async fn gather(
        &self,
        archive: &Archive,
        first: &Glance,
        starts: &[(VgroupId, Option<Position>)],
        last: Option<&Cut>,
    ) -> Result<Cut, Setback> {
        let fixed = self.archiver.tasks.fix(first).await?;
        let catalog = &fixed.catalog;
        let now = catalog.recovery.archives.get(&self.database);
        let now =
            now.filter(|now| (now.timeline, now.cuts) == (self.own.timeline, self.own.cuts)).ok_or(Setback::Again)?;
        if last.is_some_and(|last| last.edited + now.edits.len() as u64 != now.edited) {
            return Err(Setback::Gap("too much DDL ran while the object store was unreachable".to_owned()));
        }
        let stretch = |at: usize| {
            let ((id, after), (_, seen), reach) = (starts[at], first.seen[at], fixed.reaches[at]);
            async move {
                let (log, end) = match after {
                    Some(after) if after != reach.most => self.ship(after, reach).await?,
                    _ => (Vec::new(), after.unwrap_or(seen.position)),
                };
                let split = self.catalog.split_of(id).filter(|_| seen.epoch > self.catalog.vgroups[&id].epoch);
                let heirs = split.iter().flat_map(|(_, split)| &split.parts).map(|part| part.id).collect();
                Ok::<_, Setback>(Stretch {
                    vgroup: Vgroup { replicas: Vec::new(), ..catalog.vgroups[&id] },
                    log,
                    end,
                    heirs,
                })
            }
        };
        Ok(Cut {
            number: now.cuts,
            moment: fixed.moment,
            stretches: try_join_all((0..starts.len()).map(stretch)).await?,
            ..metadata(archive, catalog, self.database)
        })
    }

    /// Asks the replicas of a vgroup in turn to upload a range of entries. A leader that was built from a snapshot may
    /// not have them.
    async fn ship(&self, after: Position, reach: Reach) -> Result<(Vec<archive::Piece>, Position), Setback> {
        let Archiving { url, timeline, cuts, .. } = self.own;
        let task = Task::Ship { url: url.clone(), timeline: *timeline, cut: *cuts, after, reach };
        let (mut lacks, mut awaited) = (None, None);
        for dnode in self.archiver.tasks.holders(reach.vgroup) {
            match self.archiver.tasks.assign(dnode, task.clone()).await {
                Ok(Report::Shipped(log, end)) => return Ok((log, end)),
                Ok(other) => return Err(unexpected(&other).into()),
                Err(error) if matches!(error.state(), SqlState::SerializationFailure | SqlState::DataCorrupted) => {
                    lacks = Some(Setback::Gap(error.to_string()));
                }
                // Accept a gap instead of waiting for a dnode that may never return.
                Err(error) if is_away(&error) && lacks.is_some() && self.catalog.work.silent.contains_key(&dnode) => {}
                Err(error) if is_away(&error) => awaited = Some(error.into()),
                Err(error) => return Err(error.into()),
            }
        }
        Err(awaited.or(lacks).unwrap_or_else(|| gone(reach.vgroup).into()))
    }

    /// Records a stored segment in the catalog, and then notifies the vgroups.
    async fn commit(&self, cut: &Cut, author: u64) -> Result<(), Setback> {
        if !self.own.authors.contains(&cut.author)
            && !self.archiver.context.catalog().archival.is_stop_author(cut.author)
        {
            let catalog = self.archiver.router.refresh().await?;
            let now = catalog.recovery.archives.get(&self.database);
            if now.is_none_or(|now| (now.cuts, &now.authors) != (self.own.cuts, &self.own.authors)) {
                return Err(Setback::Again);
            }
            let why = "a copy of this cluster writes to the same WAL archive: stop one of them, \
                       then set WAL_ARCHIVE to '' and back";
            return Err(Error::new(SqlState::ObjectInUse, why).into());
        }
        self.say(Archived::Cut { number: cut.number, until_ms: cut.moment.began_ms, edited: cut.edited, author })
            .await?;
        // A vgroup that misses this only retains more log than necessary until the next segment.
        join_all(cut.stretches.iter().map(|stretch| self.hear(stretch.vgroup.id, stretch.end.index))).await;
        Ok(())
    }
}
