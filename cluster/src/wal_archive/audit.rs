//! Checks that the object store still holds the data that the catalog considers restorable. An expiry rule or an
//! operator may have removed it.
//!
//! If an archive has lost all or part of its base backup, a gap is recorded and a new base backup is taken.

use std::time::Duration;

use archive::{Archive, Manifest};
use model::recovery::{ArchiveEvent, ArchiveHealth, ArchiveState, RecoveryChange};
use model::{DatabaseId, Result, SqlState};
use tokio::time::Instant;

use super::WalArchiver;

/// The minimum and maximum seconds between two checks that an archive's base backup still exists. The check runs once
/// per archive interval, clamped to this range.
const QUICK_CHECK_INTERVAL_S: (u32, u32) = (5, 60);

/// The interval between checks of every blob and segment.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);

/// The periodic check that one database's WAL archive can still be restored.
pub(crate) struct ArchiveAudit<'a> {
    archiver: &'a WalArchiver,
    database: DatabaseId,
    /// The archive's timeline id and the id of its newest base backup, as found by the last check. A quick check then
    /// only has to confirm that this backup still exists.
    last_base_backup: Option<(u64, String)>,
}

impl<'a> ArchiveAudit<'a> {
    /// Creates the audit of a database's WAL archive.
    pub(crate) const fn new(archiver: &'a WalArchiver, database: DatabaseId) -> Self {
        Self { archiver, database, last_base_backup: None }
    }

    /// Checks the archive periodically for as long as the database is archived.
    pub(crate) async fn run(mut self) {
        let archiver = self.archiver;
        let database = self.database;
        let mut last_full_check = Instant::now();
        let current_state = || archiver.context.catalog().recovery.archives.get(&database).cloned();
        while let Some(interval_s) = current_state().map(|state| state.interval_s) {
            tokio::time::sleep(Duration::from_secs(
                interval_s.clamp(QUICK_CHECK_INTERVAL_S.0, QUICK_CHECK_INTERVAL_S.1).into(),
            ))
            .await;
            let working = current_state()
                .filter(|state| state.bases_ms.is_some() && !matches!(state.health, ArchiveHealth::Failing(_)));
            let Some(state) = working else { continue };

            let is_thorough = last_full_check.elapsed() >= FULL_CHECK_INTERVAL;
            // Ignore errors, because the archiver reports a failing object store.
            if self.check(&state, is_thorough).await.is_ok() && is_thorough {
                last_full_check = Instant::now();
            }
        }
    }

    /// Checks that the object store has what is needed to restore the latest archived state. If not, records a gap,
    /// which triggers a new base backup, and returns the reason. Unless `is_thorough` is set, only looks for a base
    /// backup's manifest.
    pub(super) async fn check(&mut self, state: &ArchiveState, is_thorough: bool) -> Result<Option<String>> {
        let archive = self.archiver.stores.open_store(&state.url)?;
        if let Some((_, id)) =
            self.last_base_backup.as_ref().filter(|(timeline, _)| *timeline == state.timeline && !is_thorough)
            && archive.has_manifest(id).await?
        {
            return Ok(None);
        }

        // An unmounted object store looks empty. Treat that as an error, not as a reason for a new base backup.
        let last_segment = state.segments.saturating_sub(1);
        archive.join_timeline(state.timeline, last_segment).await?;

        let base = newest_base_backup(&archive, state.timeline).await?;
        self.last_base_backup = base.as_ref().map(|base| (state.timeline, base.id.clone()));
        let damage = match &base {
            None => Some(format!("{} no longer has a base backup for this WAL archive", state.url)),
            Some(base) if is_thorough => {
                let mut local = base.clone();
                // Cold runs are checked separately, because the loss of one does not end the timeline.
                local.databases[0].cold_runs.clear();
                match archive.verify(&[&local], false, |_, _| ()).await?.into_iter().next() {
                    None => return self.check_cold_runs(&archive, base.clone()).await,
                    damage => damage,
                }
            }
            Some(_) => None,
        };

        let Some(reason) = damage else { return Ok(None) };
        // The store may have been unmounted during the check.
        archive.join_timeline(state.timeline, last_segment).await?;
        tracing::error!(database = %self.database, reason, "the WAL archive is damaged; taking a new base backup");
        let gap = ArchiveEvent::Gap { reason: reason.clone(), timeline: self.archiver.context.world.randomness.id() };
        self.archiver.router.apply_recovery_change(RecoveryChange::Archived(state.timeline, gap)).await?;
        Ok(Some(reason))
    }

    /// Starts another base backup if `base` has lost a cold run, and returns the reason. The timeline goes on, because
    /// that backup may be unable to replace the run.
    async fn check_cold_runs(&self, archive: &Archive, mut base: Manifest) -> Result<Option<String>> {
        let saved = &mut base.databases[0];
        let mut damage = Vec::new();
        saved.cold_runs.retain(|run| !saved.lost_runs.contains(&run.id));
        archive.verify_cold_runs(&[&base], false, &mut damage).await?;
        if !damage.is_empty() {
            self.archiver.start_base_backup(self.database, archive.url()).await?;
        }
        Ok(damage.into_iter().next())
    }
}

/// Returns the manifest of a timeline's newest base backup, with all other databases removed from it.
async fn newest_base_backup(archive: &Archive, timeline: u64) -> Result<Option<Manifest>> {
    let mut bases = Vec::new();
    let mut unreadable = None;
    for manifest in archive.list_backups(Vec::new()).await?.into_iter().filter_map(|found| found.manifest) {
        match manifest {
            Ok(mut manifest) => {
                manifest.databases.retain(|saved| saved.link.is_some_and(|link| link.timeline == timeline));
                bases.extend(Some(manifest).filter(|manifest| !manifest.databases.is_empty()));
            }
            Err(error) if error.state() == SqlState::InsufficientPrivilege => unreadable = Some(error),
            Err(_) => {}
        }
    }
    let newest = bases.into_iter().max_by_key(|base| (base.databases[0].link.map(|link| link.cut), base.index));
    match unreadable {
        Some(error) if newest.is_none() => Err(error),
        _ => Ok(newest),
    }
}
