//! Runs backup schedules on the leader of the mnode group. Each run takes a backup and then deletes old ones.
//!
//! The state of a run is kept in the catalog, so a new leader finishes a run that was started, and no run happens
//! twice.

use std::time::Duration;

use archive::{DeleteScope, RetentionPolicy, backup_id};
use model::catalog::CatalogOutcome;
use model::recovery::schedule::{Retention, Schedule, ScheduleChange, ScheduleStatus};
use model::recovery::{Backup, RecoveryChange};
use model::{Catalog, Error, Result, SqlState, error};
use tokio::time::Instant;

use super::BackupService;

/// The maximum time that the deletion of old backups waits for other backups and deletes in the object store.
const BUSY_STORE_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns a message for each schedule whose last run failed.
pub(crate) fn schedule_failures(catalog: &Catalog) -> Vec<String> {
    let describe = |(name, schedule): (&String, &Schedule)| {
        Some(format!("backup schedule \"{name}\" is failing: {}", schedule.status.failure.as_ref()?))
    };
    catalog.backup_schedules.iter().filter_map(describe).collect()
}

impl BackupService {
    /// Runs CREATE or DROP BACKUP SCHEDULE. Returns its notices.
    pub(crate) async fn define_schedule(&self, mut change: ScheduleChange) -> Result<Vec<String>> {
        let skipped = match &mut change {
            ScheduleChange::Create { name, schedule, .. } => {
                let archive = self.stores.open_writable_store(&schedule.options.url).await?;
                let id = self.context.world.randomness.id();
                // Test the object store now, so that a problem is reported by this statement and not by the first run.
                let trial = backup_id(self.context.wall_clock_ms(), id);
                match archive.begin_backup(&trial, self.context.wall_clock_ms()).await {
                    Err(error) if error.state() != SqlState::ObjectInUse => return Err(error),
                    _ => archive.abandon_backup(&trial).await,
                }
                (schedule.id, schedule.options.url) = (id, archive.url().to_owned());
                format!("backup schedule \"{name}\" already exists, skipping")
            }
            ScheduleChange::Drop { name, .. } => format!("backup schedule \"{name}\" does not exist, skipping"),
            ScheduleChange::Advance { .. } => {
                return Err(Error::internal("a statement cannot advance a backup schedule"));
            }
        };
        let defined = self.router.apply_recovery_change(RecoveryChange::Schedule(change)).await?;
        Ok((defined == CatalogOutcome::Existed).then_some(skipped).into_iter().collect())
    }

    /// Runs the backup schedule `id` until it is dropped.
    pub(crate) async fn run_schedule(&self, id: u64) {
        loop {
            let catalog = self.context.catalog();
            let Some((name, schedule)) = catalog.backup_schedules.iter().find(|(_, schedule)| schedule.id == id) else {
                return;
            };
            let run = ScheduledRun { service: self, catalog: &catalog, name, schedule };
            let now_ms = self.context.wall_clock_ms();
            let recorded = match schedule.status.transaction {
                Some(transaction) if catalog.work.transactions.contains_key(&transaction) => {
                    run.record_retry_error(transaction).await
                }
                Some(transaction) => run.finish(transaction).await,
                None if schedule.next_run_ms(now_ms) <= now_ms => run.start(now_ms).await,
                None => Ok(()),
            };
            if let Err(error) = recorded {
                tracing::warn!(schedule = name.as_str(), %error, "the state of a backup schedule could not be \
                    recorded");
            }
            tokio::time::sleep(self.context.job_interval()).await;
        }
    }
}

/// A backup schedule as of one catalog version, with the methods that start and finish a scheduled backup.
struct ScheduledRun<'a> {
    service: &'a BackupService,
    catalog: &'a Catalog,
    name: &'a str,
    schedule: &'a Schedule,
}

impl ScheduledRun<'_> {
    async fn record_status(&self, to: ScheduleStatus, backup: Option<Backup>) -> Result<()> {
        let id = self.schedule.id;
        let from = self.schedule.status.clone();
        self.service
            .router
            .apply_recovery_change(RecoveryChange::Schedule(ScheduleChange::Advance { id, from, to, backup }))
            .await
            .map(drop)
    }

    /// Fails if a database of the schedule was dropped or renamed.
    fn check_databases(&self) -> Result<()> {
        match self.schedule.databases.iter().find(|name| self.catalog.database(name).is_none()) {
            Some(name) => Err(error!(InvalidCatalogName, "database \"{name}\" does not exist, so it was skipped")),
            None => Ok(()),
        }
    }

    /// Starts the scheduled backup that is due, or records in the schedule's status why it could not be started.
    async fn start(&self, now_ms: i64) -> Result<()> {
        let started = ScheduleStatus { started_ms: Some(now_ms), ..self.schedule.status.clone() };
        let Err(error) = self.begin_backup(started.clone(), now_ms).await else { return Ok(()) };
        self.record_status(ScheduleStatus { failure: Some(error.to_string()), ..started }, None).await
    }

    async fn begin_backup(&self, started: ScheduleStatus, now_ms: i64) -> Result<()> {
        let Schedule { databases, options, .. } = self.schedule;
        let databases: Vec<_> = databases.iter().filter_map(|name| Some(self.catalog.database(name)?.id)).collect();
        // An empty list would mean the whole cluster.
        if databases.is_empty() {
            self.check_databases()?;
        }
        let archive = self.service.stores.open_writable_store(&options.url).await?;
        let id = backup_id(now_ms, self.service.context.world.randomness.id());
        // Probe the object store, so that an unreachable one fails the run now and not after five minutes of retries.
        // The backup writes its own lease later.
        archive.begin_backup(&id, now_ms).await?;
        archive.abandon_backup(&id).await;
        self.record_status(started, Some(Backup { id, databases, options: options.clone() })).await
    }

    /// Records the error of a backup that is being retried, without waiting for it to fail permanently.
    async fn record_retry_error(&self, transaction: u64) -> Result<()> {
        let status = &self.schedule.status;
        let failure = self.service.progress.current_failure(transaction);
        if failure.is_none() || status.failure.is_some() {
            return Ok(());
        }
        self.record_status(ScheduleStatus { failure, ..status.clone() }, None).await
    }

    /// Records the outcome of a scheduled backup that has ended. If it succeeded, first deletes the old backups that
    /// the schedule no longer keeps.
    async fn finish(&self, transaction: u64) -> Result<()> {
        let mut status = ScheduleStatus { transaction: None, ..self.schedule.status.clone() };
        let mut outcome = self.service.progress.await_job_outcome(transaction).await.map(drop);
        if outcome.is_ok() {
            status.succeeded_ms = status.started_ms;
            if let Some(retention) = self.schedule.retention {
                let failed = |error: Error| Error::new(error.state(), format!("could not delete old backups: {error}"));
                outcome = self.delete_old_backups(retention).await.map_err(failed);
            }
        }
        status.failure = outcome.and_then(|()| self.check_databases()).err().map(|error| error.to_string());
        self.record_status(status, None).await
    }

    /// Applies retention to this cluster's backups of the schedule's databases.
    async fn delete_old_backups(&self, Retention { backups, days }: Retention) -> Result<()> {
        let kept = RetentionPolicy { newest: backups as usize, days };
        let begun = Instant::now();
        let scope = DeleteScope { cluster: self.catalog.cluster_id, databases: &self.schedule.databases };
        let archive = self.service.stores.open_store(&self.schedule.options.url)?;
        loop {
            match archive.delete_within(kept, scope, self.service.clock.deletion_time()).await {
                Ok((ids, bytes)) => {
                    tracing::info!(schedule = self.name, backups = ids.len(), bytes, "deleted old backups");
                    return Ok(());
                }
                Err(error) if error.state() == SqlState::ObjectInUse && begun.elapsed() < BUSY_STORE_TIMEOUT => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(self.service.context.job_interval()).await;
        }
    }
}
