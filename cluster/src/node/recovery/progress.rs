//! Backups and restores as transactions: tried again while that may help, counted, waited for, and given up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use model::backup::Progress;
use model::recovery::RecoveryChange;
use model::{Error, Result, SqlState, error};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::tasks::is_away;
use crate::node::Node;
use crate::peers::recovery::{Report, Task};

/// How long a store or a dnode may be away.
pub(super) const PATIENCE: Duration = Duration::from_secs(300);

/// Between two tries: twice as long each time, from the first to the last of these.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));

/// This dnode's share of a transaction.
#[derive(Default)]
pub(super) struct Tally {
    bytes: AtomicU64,
    pub(super) done: AtomicU64,
    /// What earlier tries at a backup have stored: it is not read again.
    pub(super) uploaded: Mutex<Vec<archive::Run>>,
    failures: Mutex<(u32, Option<String>)>,
    /// The time of the last failure, until a try succeeds.
    failed_at: Mutex<Option<Instant>>,
}

impl Tally {
    /// So many of so many bytes are done.
    pub(super) fn set(&self, done: u64, bytes: u64) {
        self.done.store(done, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn add(&self, done: u64) {
        self.done.fetch_add(done, Ordering::Relaxed);
    }

    fn fail(&self, error: &Error) {
        let mut failures = self.failures.lock();
        *failures = (failures.0 + 1, Some(error.to_string()));
        *self.failed_at.lock() = Some(Instant::now());
    }
}

pub(super) fn may_pass(error: &Error) -> bool {
    use SqlState::{IoError, ObjectInUse, SerializationFailure, StatementCompletionUnknown};
    is_away(error) || matches!(error.state(), IoError | ObjectInUse | SerializationFailure | StatementCompletionUnknown)
}

impl Node {
    pub(super) fn tally(&self, transaction: u64) -> Arc<Tally> {
        Arc::clone(self.recovery.tallies.lock().entry(transaction).or_default())
    }

    pub(super) fn own_progress(&self) -> Vec<Progress> {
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
        self.recovery.tallies.lock().iter().map(progress).collect()
    }

    /// Returns the reason why this dnode's share of a transaction is being retried. A try that has lasted long is making progress.
    pub(super) fn current_failure(&self, transaction: u64) -> Option<String> {
        let tally = self.recovery.tallies.lock().get(&transaction).cloned()?;
        let is_recent = tally.failed_at.lock().is_some_and(|at| at.elapsed() < PATIENCE / 2);
        tally.failures.lock().1.clone().filter(|_| is_recent)
    }

    /// Of all dnodes that answer.
    pub(super) async fn cluster_progress(self: &Arc<Self>) -> Vec<Progress> {
        let catalog = self.catalog();
        let alive = catalog.dnodes.keys().filter(|dnode| !catalog.work.silent.contains_key(dnode));
        let asked: Vec<_> = alive.map(|dnode| self.assign(*dnode, Task::Progress)).collect();
        let reports = join_all(asked).await;
        reports
            .into_iter()
            .flat_map(|report| if let Ok(Report::Progress(all)) = report { all } else { Vec::new() })
            .collect()
    }

    /// Tries until it works, fails for good, or has failed for too long.
    pub(super) async fn persist<T, F: Future<Output = Result<T>>>(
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
            // One that has lasted so long has got on.
            since = since.filter(|_| begun.elapsed() < PATIENCE / 2);
            if since.get_or_insert_with(Instant::now).elapsed() > PATIENCE {
                return Err(error);
            }
            tracing::warn!(transaction, %error, "a backup or restore is tried again");
            self.tally(transaction).fail(&error);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSES.1);
        }
    }

    /// Ends a transaction with an error. If the catalog does not hear of it, the job begins again.
    pub(super) async fn give_up(self: &Arc<Self>, transaction: u64, error: Error) {
        tracing::error!(transaction, %error, "a backup or restore is given up");
        let _ = self.record(RecoveryChange::Failed(transaction, self.dnode(), error.into())).await;
    }

    /// Waits for the end of a transaction that this dnode knows of.
    pub(super) async fn outcome(&self, transaction: u64) -> Result<Vec<String>> {
        let catalog = self.catalog_when(|catalog| !catalog.work.transactions.contains_key(&transaction)).await;
        let forgotten =
            || Err(error!(StatementCompletionUnknown, "it is not known how transaction {transaction} has ended"));
        catalog.recovery.outcome(transaction).unwrap_or_else(forgotten)
    }

    /// Does some work, unless its transaction ends first.
    pub(super) async fn while_open<T>(&self, transaction: u64, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            done = work => done,
            _ = self.outcome(transaction) => Err(error!(QueryCanceled, "transaction {transaction} has ended")),
        }
    }
}
