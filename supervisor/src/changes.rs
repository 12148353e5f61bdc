//! Tracks whether a statement has passed its point of no return, so that no interruption or error hides a change.
//!
//! A statement is stopped by dropping its future. That is harmless until one of its changes may have reached a log. The
//! code that proposes changes says when that is, with [`PendingChange`] and [`record_change`]. It finds the statement's
//! [`ChangeTracker`] in a task-local variable, so the layers in between know nothing of it. Outside
//! [`ChangeTracker::track`], these calls do nothing.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// How long an interrupted statement may go on without applying a change. An ordinary failover is shorter.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

tokio::task_local! {
    static TRACKER: Option<ChangeTracker>;
}

/// The changes that one statement has made so far. Clones share the same state.
#[derive(Clone, Default)]
pub struct ChangeTracker(Arc<Mutex<Progress>>);

#[derive(Default)]
struct Progress {
    /// The number of changes whose outcome is awaited.
    pending: usize,
    /// Whether a change of the current step was applied, or may have been.
    has_changed: bool,
    /// Whether the same is true of an earlier step.
    has_earlier_changes: bool,
    /// The rows that were written or deleted, or `None` if no change is known to be applied.
    applied_rows: Option<u64>,
    /// Whether the transaction has made a change that its rollback does not undo.
    has_side_effects: bool,
    /// When the last change was applied, or else when the first one was proposed.
    last_advance: Option<Instant>,
}

impl Progress {
    /// Returns until when an interruption must wait, or `None` if it need not.
    fn stall_deadline(&self) -> Option<Instant> {
        let is_committed = self.pending > 0 || self.has_changed;
        self.last_advance.filter(|_| is_committed).map(|time| time + STALL_TIMEOUT)
    }
}

/// The changes that a failed or interrupted statement leaves behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remains {
    /// It has changed nothing.
    Nothing,
    /// Some of its changes stay applied, and have written or deleted this number of rows.
    Applied(u64),
    /// It is past its point of no return, and has changed at least this number of rows.
    Unknown(u64),
}

impl ChangeTracker {
    /// Runs `work`, and records the changes that it makes on this task.
    pub fn track<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        TRACKER.scope(Some(self.clone()), work)
    }

    /// Forgets all changes except side effects, because the next statement begins.
    pub fn reset(&self) {
        let mut progress = self.0.lock();
        *progress =
            Progress { pending: progress.pending, has_side_effects: progress.has_side_effects, ..Progress::default() };
    }

    /// Returns whether [`record_side_effect`] was called, and forgets that. Call it when a transaction fails or ends.
    pub fn take_side_effects(&self) -> bool {
        std::mem::take(&mut self.0.lock().has_side_effects)
    }

    /// Returns what the statement leaves behind if it is dropped now.
    #[must_use]
    pub fn remains(&self) -> Remains {
        let progress = self.0.lock();
        let rows = progress.applied_rows.unwrap_or(0);
        match progress.stall_deadline() {
            Some(_) => Remains::Unknown(rows),
            None if progress.has_earlier_changes => Remains::Applied(rows),
            None => Remains::Nothing,
        }
    }

    /// Returns what a statement leaves behind that has failed by itself. If the outcome of a change is still unknown
    /// then, its error says so already.
    #[must_use]
    pub fn remains_of_failure(&self) -> Remains {
        self.0.lock().applied_rows.map_or(Remains::Nothing, Remains::Applied)
    }

    /// Continues the tracked `work` after an interruption, for as long as it is past its point of no return and makes
    /// progress. Returns `None` if it has not ended by then. Pass a reference, and ask for [`Self::remains`] before you
    /// drop the work itself.
    pub async fn finish<F: Future>(&self, work: F) -> Option<F::Output> {
        let mut work = pin!(work);
        let mut stalled = pin!(sleep_until(self.0.lock().stall_deadline()?));
        std::future::poll_fn(|context| {
            if let Poll::Ready(output) = work.as_mut().poll(context) {
                return Poll::Ready(Some(output));
            }
            // Only `work` changes the state, so it is enough to look after each poll.
            let Some(deadline) = self.0.lock().stall_deadline() else { return Poll::Ready(None) };
            stalled.as_mut().reset(deadline);
            stalled.as_mut().poll(context).map(|()| None)
        })
        .await
    }
}

fn find_tracker() -> Option<ChangeTracker> {
    TRACKER.try_with(Clone::clone).ok().flatten()
}

/// A change that is on its way to a log. The statement is past its point of no return while this value exists.
#[must_use = "dropping it says that the change has its outcome"]
pub struct PendingChange(Option<ChangeTracker>);

impl PendingChange {
    /// Call it before the change is sent. Unless the change was certainly not applied, call [`record_change`] when you
    /// drop the result.
    pub fn begin() -> Self {
        let tracker = find_tracker();
        if let Some(mut progress) = tracker.as_ref().map(|tracker| tracker.0.lock()) {
            if progress.stall_deadline().is_none() {
                progress.last_advance = Some(Instant::now());
            }
            progress.pending += 1;
        }
        Self(tracker)
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        if let Some(tracker) = &self.0 {
            tracker.0.lock().pending -= 1;
        }
    }
}

/// The outcome of a change that cannot be ruled out.
#[derive(Clone, Copy, Debug)]
pub enum ChangeOutcome {
    /// It was applied, and has written or deleted this number of rows.
    Applied(u64),
    /// It may have been applied.
    Unknown,
}

/// Records that the running statement has passed its point of no return for good.
pub fn record_change(outcome: ChangeOutcome) {
    let Some(tracker) = find_tracker() else { return };
    let mut progress = tracker.0.lock();
    progress.has_changed = true;
    if let ChangeOutcome::Applied(rows) = outcome {
        *progress.applied_rows.get_or_insert(0) += rows;
        progress.last_advance = Some(Instant::now());
    }
}

/// Records a change that outlasts a failure of its transaction, but does not keep that from being run again.
pub fn record_side_effect() {
    if let Some(tracker) = find_tracker() {
        tracker.0.lock().has_side_effects = true;
    }
}

/// Returns whether a change of the running statement is known to be applied, so that it must not run again.
#[must_use]
pub fn has_applied_changes() -> bool {
    find_tracker().is_some_and(|tracker| tracker.remains_of_failure() != Remains::Nothing)
}

/// A moment of the running statement, for DDL that removes its own object again if a later step fails.
#[derive(Clone, Copy)]
pub struct UndoPoint(Option<u64>);

impl UndoPoint {
    /// Returns the present moment.
    #[must_use]
    pub fn now() -> Self {
        Self(find_tracker().and_then(|tracker| tracker.0.lock().applied_rows))
    }

    /// Records that all changes since this moment were undone.
    pub fn record_undo(self) {
        if let Some(tracker) = find_tracker() {
            tracker.0.lock().applied_rows = self.0;
        }
    }
}

/// Records that the changes so far are complete by themselves. The statement can be interrupted again until it proposes
/// its next change.
pub fn complete_step() {
    let Some(tracker) = find_tracker() else { return };
    let mut progress = tracker.0.lock();
    progress.has_earlier_changes |= std::mem::take(&mut progress.has_changed);
}

/// Runs `work` without tracking its changes. Use it for those that may outlast a canceled statement: because nobody
/// sees them, or because the manual says so.
pub fn untracked<F: Future>(work: F) -> impl Future<Output = F::Output> {
    TRACKER.scope(None, work)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Interrupts `work` at its first wait. Returns what remains of it unless it ends, and the time that this took.
    async fn interrupt(work: impl Future<Output = ()>) -> (Option<Remains>, Duration) {
        let tracker = ChangeTracker::default();
        let started = Instant::now();
        let mut work = pin!(tracker.track(work));
        assert!(futures::poll!(&mut work).is_pending());
        let output = tracker.finish(&mut work).await;
        (output.is_none().then(|| tracker.remains()), started.elapsed())
    }

    async fn write(duration: Duration) {
        let _change = PendingChange::begin();
        sleep(duration).await;
        record_change(ChangeOutcome::Applied(10));
    }

    #[tokio::test(start_paused = true)]
    async fn interruption_waits_only_for_changes_that_advance() {
        assert_eq!(interrupt(sleep(SECOND)).await, (Some(Remains::Nothing), Duration::ZERO));
        assert_eq!(interrupt(untracked(write(SECOND))).await, (Some(Remains::Nothing), Duration::ZERO));

        let many_writes = async {
            for _ in 0..20 {
                write(SECOND).await;
            }
        };
        assert_eq!(interrupt(many_writes).await, (None, 20 * SECOND));

        let stalled = async {
            write(SECOND).await;
            write(60 * SECOND).await;
        };
        assert_eq!(interrupt(stalled).await, (Some(Remains::Unknown(10)), SECOND + STALL_TIMEOUT));
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_or_complete_step_ends_the_wait() {
        let refused = async {
            let change = PendingChange::begin();
            sleep(SECOND).await;
            drop(change);
            sleep(SECOND).await;
        };
        assert_eq!(interrupt(refused).await, (Some(Remains::Nothing), SECOND));

        let two_steps = async {
            write(SECOND).await;
            complete_step();
            sleep(SECOND).await;
        };
        assert_eq!(interrupt(two_steps).await, (Some(Remains::Applied(10)), SECOND));
    }
}
