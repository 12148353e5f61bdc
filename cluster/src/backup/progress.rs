//! Manages backups and restores as catalog transactions: retries transient failures, tracks progress, and records or
//! awaits the outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use model::recovery::RecoveryChange;
use model::recovery::backup::BackupProgress;
use model::{Catalog, Error, Result, SqlState, error};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::transaction_has_ended;
use crate::context::DnodeContext;
use crate::peers::recovery::{RecoveryTask, TaskResponse};
use crate::routing::Router;
use crate::tasks::{TaskClient, is_unavailable};

/// The time for which a job is retried while an object store or a dnode is unreachable.
pub(crate) const JOB_RETRY_TIMEOUT: Duration = Duration::from_secs(300);

/// The minimum and maximum delay between two attempts. The delay doubles each time.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// The progress of this dnode's part of a backup or restore.
#[derive(Default)]
pub(crate) struct JobProgress {
    total_bytes: AtomicU64,
    pub(crate) done_bytes: AtomicU64,
    /// The data files (runs) that earlier attempts of this backup have uploaded, so that a retry can skip them.
    pub(super) uploaded: Mutex<Vec<archive::RunBackup>>,
    failures: Mutex<(u32, Option<String>)>,
    /// The time of the last failure. It is cleared when an attempt succeeds.
    failed_at: Mutex<Option<Instant>>,
}

impl JobProgress {
    /// Records that `done` of `bytes` bytes have been processed.
    pub(crate) fn set(&self, done: u64, bytes: u64) {
        self.done_bytes.store(done, Ordering::Relaxed);
        self.total_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Adds `done` to the number of bytes processed.
    pub(crate) fn add(&self, done: u64) {
        self.done_bytes.fetch_add(done, Ordering::Relaxed);
    }

    fn record_failure(&self, error: &Error) {
        let mut failures = self.failures.lock();
        *failures = (failures.0 + 1, Some(error.to_string()));
        *self.failed_at.lock() = Some(Instant::now());
    }
}

/// Returns whether an error may be transient, so that a retry could succeed.
pub(crate) fn is_transient(error: &Error) -> bool {
    use SqlState::{IoError, ObjectInUse, SerializationFailure, StatementCompletionUnknown};
    is_unavailable(error)
        || matches!(error.state(), IoError | ObjectInUse | SerializationFailure | StatementCompletionUnknown)
}

/// Tracks the progress and failures of backups and restores on this dnode, and retries their steps.
pub(crate) struct ProgressTracker {
    /// The progress of each backup and restore, by transaction.
    jobs: Mutex<BTreeMap<u64, Arc<JobProgress>>>,
    tasks: Arc<TaskClient>,
    router: Arc<Router>,
    context: Arc<DnodeContext>,
}

impl ProgressTracker {
    pub(crate) fn new(context: &Arc<DnodeContext>, router: &Arc<Router>, tasks: &Arc<TaskClient>) -> Arc<Self> {
        Arc::new(Self {
            jobs: Mutex::default(),
            tasks: Arc::clone(tasks),
            router: Arc::clone(router),
            context: Arc::clone(context),
        })
    }

    /// Returns this dnode's progress record for a transaction, creating it if needed.
    pub(crate) fn job_progress(&self, transaction: u64) -> Arc<JobProgress> {
        Arc::clone(self.jobs.lock().entry(transaction).or_default())
    }

    /// Returns the progress of all backups and restores on this dnode.
    pub(crate) fn local_progress(&self) -> Vec<BackupProgress> {
        let progress = |(transaction, tally): (&u64, &Arc<JobProgress>)| {
            let bytes = tally.total_bytes.load(Ordering::Relaxed);
            let (failures, failure) = tally.failures.lock().clone();
            BackupProgress {
                transaction: *transaction,
                bytes,
                done: tally.done_bytes.load(Ordering::Relaxed).min(bytes),
                failures,
                failure,
            }
        };
        self.jobs.lock().iter().map(progress).collect()
    }

    /// Returns the error that last made this dnode retry its part of a backup or restore. Returns `None` if an attempt
    /// has since succeeded, or has run long enough to count as making progress.
    pub(crate) fn current_failure(&self, transaction: u64) -> Option<String> {
        let tally = self.jobs.lock().get(&transaction).cloned()?;
        let is_recent = tally.failed_at.lock().is_some_and(|at| at.elapsed() < JOB_RETRY_TIMEOUT / 2);
        tally.failures.lock().1.clone().filter(|_| is_recent)
    }

    /// Collects the progress of backups and restores from all reachable dnodes.
    pub(crate) async fn cluster_progress(&self) -> Vec<BackupProgress> {
        let catalog = self.context.catalog();
        let alive = catalog.dnodes.keys().filter(|dnode| !catalog.work.unreachable.contains_key(dnode));
        let asked: Vec<_> = alive.map(|dnode| self.tasks.run_on_dnode(*dnode, RecoveryTask::Progress)).collect();
        let reports = join_all(asked).await;
        reports
            .into_iter()
            .flat_map(|report| if let Ok(TaskResponse::Progress(all)) = report { all } else { Vec::new() })
            .collect()
    }

    /// Retries `attempt` until it succeeds, fails permanently, or has been failing for too long.
    pub(crate) async fn retry_transient<T, F: Future<Output = Result<T>>>(
        &self,
        transaction: u64,
        attempt: impl Fn() -> F,
    ) -> Result<T> {
        let mut since = None;
        let mut pause = RETRY_BACKOFF.0;
        loop {
            let begun = Instant::now();
            let error = match attempt().await {
                Err(error) if is_transient(&error) => error,
                done => {
                    *self.job_progress(transaction).failed_at.lock() = None;
                    return done;
                }
            };
            // An attempt that ran for a long time made progress, so restart the timeout.
            since = since.filter(|_| begun.elapsed() < JOB_RETRY_TIMEOUT / 2);
            if since.get_or_insert_with(Instant::now).elapsed() > JOB_RETRY_TIMEOUT {
                return Err(error);
            }
            tracing::warn!(transaction, %error, "a backup or restore attempt failed; retrying");
            self.job_progress(transaction).record_failure(&error);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_BACKOFF.1);
        }
    }

    /// Records in the catalog that a backup or restore has failed for good. If that update is lost, the job still
    /// counts as running and is started again.
    pub(crate) async fn fail_job(&self, transaction: u64, error: Error) {
        tracing::error!(transaction, %error, "a backup or restore failed and will not be retried");
        let _ = self
            .router
            .apply_recovery_change(RecoveryChange::Failed(transaction, self.context.dnode(), error.into()))
            .await;
    }

    /// Waits for a backup or restore to end, and returns its notices or its error. The local catalog must already show
    /// that `transaction` has started.
    pub(crate) async fn await_job_outcome(&self, transaction: u64) -> Result<Vec<String>> {
        let catalog = self.context.await_catalog(|catalog| !catalog.work.transactions.contains_key(&transaction)).await;
        let forgotten =
            || Err(error!(StatementCompletionUnknown, "transaction {transaction} ended, but its result is unknown"));
        catalog.recovery.outcome(transaction).unwrap_or_else(forgotten)
    }

    /// Runs `work` for a backup or restore, and cancels it with 57014 if that job ends first, for example because it is
    /// killed.
    pub(crate) async fn while_transaction_open<T>(
        &self,
        transaction: u64,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            done = work => done,
            _ = self.await_job_outcome(transaction) => Err(error!(QueryCanceled, "transaction {transaction} has \
                ended")),
        }
    }

    /// Discards the progress of the backups and restores that have ended.
    pub(crate) fn forget_ended(&self, catalog: &Catalog) {
        self.jobs.lock().retain(|id, _| !transaction_has_ended(catalog, *id));
    }
}
