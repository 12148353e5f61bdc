//! Manages backups and restores as catalog transactions: retries transient failures, tracks progress, and records or
//! awaits the outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use model::backup::Progress;
use model::recovery::RecoveryChange;
use model::{Catalog, Error, Result, SqlState, error};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::transaction_has_ended;
use crate::context::DnodeContext;
use crate::peers::recovery::{Report, Task};
use crate::routing::Router;
use crate::tasks::{TaskClient, is_away};

/// The time for which a job is retried while an object store or a dnode is unreachable.
pub(crate) const PATIENCE: Duration = Duration::from_secs(300);

/// The minimum and maximum delay between two attempts. The delay doubles each time.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// The progress of this dnode's part of a backup or restore.
#[derive(Default)]
pub(crate) struct Tally {
    bytes: AtomicU64,
    pub(crate) done: AtomicU64,
    /// The runs that earlier attempts of a backup have uploaded. They are not read again.
    pub(super) uploaded: Mutex<Vec<archive::Run>>,
    failures: Mutex<(u32, Option<String>)>,
    /// The time of the last failure. It is cleared when an attempt succeeds.
    failed_at: Mutex<Option<Instant>>,
}

impl Tally {
    /// Records that `done` of `bytes` bytes have been processed.
    pub(crate) fn set(&self, done: u64, bytes: u64) {
        self.done.store(done, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Adds `done` to the number of bytes processed.
    pub(crate) fn add(&self, done: u64) {
        self.done.fetch_add(done, Ordering::Relaxed);
    }

    fn fail(&self, error: &Error) {
        let mut failures = self.failures.lock();
        *failures = (failures.0 + 1, Some(error.to_string()));
        *self.failed_at.lock() = Some(Instant::now());
    }
}

/// Returns whether an error may be transient, so that a retry could succeed.
pub(crate) fn may_pass(error: &Error) -> bool {
    use SqlState::{IoError, ObjectInUse, SerializationFailure, StatementCompletionUnknown};
    is_away(error) || matches!(error.state(), IoError | ObjectInUse | SerializationFailure | StatementCompletionUnknown)
}

/// Tracks the progress and failures of backups and restores on this dnode, and retries their steps.
pub(crate) struct ProgressTracker {
    /// The progress of each backup and restore, by transaction.
    tallies: Mutex<BTreeMap<u64, Arc<Tally>>>,
    tasks: Arc<TaskClient>,
    router: Arc<Router>,
    context: Arc<DnodeContext>,
}

impl ProgressTracker {
    pub(crate) fn new(context: &Arc<DnodeContext>, router: &Arc<Router>, tasks: &Arc<TaskClient>) -> Arc<Self> {
        Arc::new(Self {
            tallies: Mutex::default(),
            tasks: Arc::clone(tasks),
            router: Arc::clone(router),
            context: Arc::clone(context),
        })
    }

    /// Returns this dnode's progress record for a transaction, creating it if needed.
    pub(crate) fn tally(&self, transaction: u64) -> Arc<Tally> {
        Arc::clone(self.tallies.lock().entry(transaction).or_default())
    }

    /// Returns the progress of all backups and restores on this dnode.
    pub(crate) fn own_progress(&self) -> Vec<Progress> {
        let progress = |(transaction, tally): (&u64, &Arc<Tally>)| {
            let (bytes, (failures, failure)) = (tally.bytes.load(Ordering::Relaxed), tally.failures.lock().clone());
            Progress {
                transaction: *transaction,
                bytes,
                done: tally.done.load(Ordering::Relaxed).min(bytes),
                failures,
                failure,
            }
        };
        self.tallies.lock().iter().map(progress).collect()
    }

    /// Returns the error for which this dnode's part of a transaction is being retried. Returns `None` if the current
    /// attempt has run for a long time, because it is then making progress.
    pub(crate) fn current_failure(&self, transaction: u64) -> Option<String> {
        let tally = self.tallies.lock().get(&transaction).cloned()?;
        let is_recent = tally.failed_at.lock().is_some_and(|at| at.elapsed() < PATIENCE / 2);
        tally.failures.lock().1.clone().filter(|_| is_recent)
    }

    /// Collects the progress of backups and restores from all reachable dnodes.
    pub(crate) async fn cluster_progress(&self) -> Vec<Progress> {
        let catalog = self.context.catalog();
        let alive = catalog.dnodes.keys().filter(|dnode| !catalog.work.silent.contains_key(dnode));
        let asked: Vec<_> = alive.map(|dnode| self.tasks.assign(*dnode, Task::Progress)).collect();
        let reports = join_all(asked).await;
        reports
            .into_iter()
            .flat_map(|report| if let Ok(Report::Progress(all)) = report { all } else { Vec::new() })
            .collect()
    }

    /// Retries `attempt` until it succeeds, fails permanently, or has been failing for too long.
    pub(crate) async fn persist<T, F: Future<Output = Result<T>>>(
        &self,
        transaction: u64,
        attempt: impl Fn() -> F,
    ) -> Result<T> {
        let (mut since, mut pause) = (None, PAUSES.0);
        loop {
            let begun = Instant::now();
            let error = match attempt().await {
                Err(error) if may_pass(&error) => error,
                done => {
                    *self.tally(transaction).failed_at.lock() = None;
                    return done;
                }
            };
            // An attempt that ran for a long time made progress, so restart the timeout.
            since = since.filter(|_| begun.elapsed() < PATIENCE / 2);
            if since.get_or_insert_with(Instant::now).elapsed() > PATIENCE {
                return Err(error);
            }
            tracing::warn!(transaction, %error, "a backup or restore attempt failed; retrying");
            self.tally(transaction).fail(&error);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSES.1);
        }
    }

    /// Fails a transaction with `error`. If the catalog does not record that, the job starts again.
    pub(crate) async fn give_up(&self, transaction: u64, error: Error) {
        tracing::error!(transaction, %error, "a backup or restore failed and will not be retried");
        let _ = self.router.record(RecoveryChange::Failed(transaction, self.context.dnode(), error.into())).await;
    }

    /// Waits for a transaction to end and returns its notices or its error. The transaction must already be in the
    /// local catalog.
    pub(crate) async fn outcome(&self, transaction: u64) -> Result<Vec<String>> {
        let catalog = self.context.catalog_when(|catalog| !catalog.work.transactions.contains_key(&transaction)).await;
        let forgotten =
            || Err(error!(StatementCompletionUnknown, "the outcome of transaction {transaction} is unknown"));
        catalog.recovery.outcome(transaction).unwrap_or_else(forgotten)
    }

    /// Runs `work`, but cancels it with 57014 if its transaction ends first.
    pub(crate) async fn while_open<T>(&self, transaction: u64, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            done = work => done,
            _ = self.outcome(transaction) => Err(error!(QueryCanceled, "transaction {transaction} has ended")),
        }
    }

    /// Discards the progress of the backups and restores that have ended.
    pub(crate) fn forget_ended(&self, catalog: &Catalog) {
        self.tallies.lock().retain(|id, _| !transaction_has_ended(catalog, *id));
    }
}
