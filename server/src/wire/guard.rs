//! Interrupts running statements on a cancel request, `statement_timeout`, a client disconnect, a shutdown or a panic.
//!
//! A statement is stopped by dropping its future. Once it has proposed a change, it is allowed to finish instead, so
//! that an error never hides a write. [`ChangeTracker`] knows that point. If the statement fails there by itself,
//! [`describe_remains`] adds what it has applied to its error.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use model::error::sqlstate::Retry;
use model::{Error, SqlState, error};
use supervisor::{ChangeTracker, Remains};
use tokio::io::AsyncRead;
use tokio::sync::watch;
use tokio::time::Instant;

use super::frame::{Disconnected, Input};
use super::registry::CancelSignal;

const CHECK_HINT: &str = "Check what the statement has changed before you retry it.";
const SIDE_EFFECTS_DETAIL: &str = "New child tables and DDL that took effect at once are not rolled back";

/// The shutdown phase of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServerPhase {
    /// The server is running normally.
    Serving,
    /// The server is about to stop. It fails its health check, but still serves all clients.
    Leaving,
    /// Running statements may finish, but no new ones start.
    Draining,
    /// Running statements are cancelled.
    Stopping,
}

/// The reason why a client's message could not be handled.
#[derive(Debug)]
pub(crate) enum WireError {
    /// The statement failed, and the session continues.
    Statement(Error),
    /// The connection ends with this message.
    Fatal(Error),
    /// The client has disconnected.
    Disconnected,
}

impl From<Error> for WireError {
    fn from(error: Error) -> Self {
        Self::Statement(error)
    }
}

impl From<Disconnected> for WireError {
    fn from(_: Disconnected) -> Self {
        Self::Disconnected
    }
}

/// Watches the statements of one connection, and interrupts them on a cancel request, a timeout or a shutdown.
pub(crate) struct StatementGuard {
    pub(crate) cancel: Arc<CancelSignal>,
    phase: watch::Receiver<ServerPhase>,
    /// The time at which the running statement times out.
    deadline: Option<Instant>,
    changes: ChangeTracker,
}

/// The reason why a statement should stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Interruption {
    Cancel,
    Timeout,
    Disconnect,
    /// The connection is terminated, or the process stops.
    Termination,
}

/// Returns the error that a client gets when the server shuts down.
pub(crate) fn shutting_down() -> Error {
    error!(AdminShutdown, "terminating connection due to administrator command")
}

impl StatementGuard {
    pub(crate) fn new(cancel: Arc<CancelSignal>, phase: watch::Receiver<ServerPhase>) -> Self {
        Self { cancel, phase, deadline: None, changes: ChangeTracker::default() }
    }

    /// Prepares for a new statement, which may run for `timeout` and has changed nothing yet.
    pub(crate) fn begin_statement(&mut self, timeout: Option<Duration>) {
        self.set_timeout(timeout);
        self.changes.reset();
    }

    /// Lets the running statement go on for `timeout` from now.
    pub(crate) fn set_timeout(&mut self, timeout: Option<Duration>) {
        self.deadline = timeout.map(|timeout| Instant::now() + timeout);
    }

    /// Waits until the shutdown has reached `phase`.
    pub(crate) async fn until_phase(&mut self, phase: ServerPhase) {
        // An error means that the sender was dropped, in which case the process is ending too.
        let _ = self.phase.wait_for(|now| *now >= phase).await;
    }

    /// Waits until the shutdown has reached `phase`, or this connection is terminated.
    pub(crate) async fn until_phase_or_terminated(&mut self, phase: ServerPhase) {
        let cancel = Arc::clone(&self.cancel);
        tokio::select! {
            () = cancel.until_terminated() => {}
            () = self.until_phase(phase) => {}
        }
    }

    /// Returns whether no cancel request, timeout or shutdown is pending.
    fn is_uninterrupted(&self) -> bool {
        let in_time = self.deadline.is_none_or(|deadline| Instant::now() < deadline);
        in_time && !self.cancel.is_requested() && *self.phase.borrow() < ServerPhase::Stopping
    }

    /// Runs short synchronous `work`, and turns a panic into an error.
    ///
    /// Returns `None` if the caller must use [`Self::run`] instead. That is the case if `work` returns `None`. It is
    /// also the case if a cancel request, timeout or shutdown is pending, and `work` is then not run.
    pub(crate) fn run_sync<T>(&self, work: impl FnOnce() -> Option<Result<T, Error>>) -> Option<Result<T, WireError>> {
        if !self.is_uninterrupted() {
            return None;
        }
        let result = std::panic::catch_unwind(AssertUnwindSafe(work));
        let result = result.unwrap_or_else(|panic| Some(Err(panic_to_error(&*panic))))?;
        Some(result.map_err(WireError::Statement))
    }

    /// Runs `work` until it finishes or is interrupted. Meanwhile the client's input is read ahead, so that a
    /// disconnect is noticed.
    pub(crate) async fn run<T, E: Into<WireError>, R: AsyncRead + Unpin>(
        &mut self,
        input: &mut Input<R>,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, WireError> {
        self.run_until(input.until_disconnected(), async { work.await.map_err(Into::into) }).await
    }

    /// Runs `work`, which does its own I/O with the client, until it finishes or is interrupted.
    pub(crate) async fn run_with_io<T>(
        &mut self,
        work: impl Future<Output = Result<T, WireError>>,
    ) -> Result<T, WireError> {
        self.run_until(std::future::pending::<()>(), work).await
    }

    /// Runs `work` until it finishes or is interrupted. `disconnect` completes when the client has left.
    pub(crate) async fn run_until<T>(
        &mut self,
        disconnect: impl Future,
        work: impl Future<Output = Result<T, WireError>>,
    ) -> Result<T, WireError> {
        let changes = self.changes.clone();
        let mut work = pin!(AssertUnwindSafe(changes.track(work)).catch_unwind());

        // Most work completes at the first poll, and needs no timer or watchers.
        if self.is_uninterrupted()
            && let Poll::Ready(result) = futures::poll!(&mut work)
        {
            return flatten_panic(result);
        }

        let mut interruption = tokio::select! {
            biased;
            interruption = self.until_interrupted() => interruption,
            result = &mut work => return flatten_panic(result),
            _ = disconnect => Interruption::Disconnect,
        };

        // A request that is put off here stays pending for the rest of the message. A shutdown has waited long enough.
        tokio::select! {
            biased;
            () = self.until_phase(ServerPhase::Stopping) => interruption = Interruption::Termination,
            finished = changes.finish(&mut work) => {
                if let Some(result) = finished {
                    return flatten_panic(result);
                }
            }
        }
        Err(self.report(interruption, changes.remains()))
    }

    async fn until_interrupted(&mut self) -> Interruption {
        let deadline = self.deadline;
        let cancel = Arc::clone(&self.cancel);
        let timeout = async move {
            match deadline {
                Some(deadline) => tokio::time::sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = cancel.until_requested() => Interruption::Cancel,
            () = timeout => Interruption::Timeout,
            () = self.until_phase_or_terminated(ServerPhase::Stopping) => Interruption::Termination,
        }
    }

    /// Returns the error of a statement that is dropped now.
    fn report(&self, interruption: Interruption, remains: Remains) -> WireError {
        let error = match interruption {
            Interruption::Cancel => {
                self.cancel.clear();
                error!(QueryCanceled, "canceling statement due to user request")
            }
            Interruption::Timeout => error!(QueryCanceled, "canceling statement due to statement timeout"),
            Interruption::Termination => self.cancel.termination_error(),
            Interruption::Disconnect => return WireError::Disconnected,
        };

        // The changes are reported once.
        self.changes.reset();
        match remains {
            // A terminated connection ends after 40003, when it waits for the next message.
            Remains::Nothing if interruption == Interruption::Termination => WireError::Fatal(error),
            _ => WireError::Statement(describe_remains(error, remains)),
        }
    }

    /// Returns the error that the client gets for the running statement. Every error must pass through here once.
    pub(crate) fn describe_failure(&self, error: Error) -> Error {
        let error = describe_remains(error, self.changes.remains_of_failure());
        if self.changes.take_side_effects() { error.add_detail(SIDE_EFFECTS_DETAIL) } else { error }
    }

    /// Keeps later errors from telling of the changes of a transaction that has ended.
    pub(crate) fn end_transaction(&self) {
        self.changes.take_side_effects();
    }
}

/// Makes an error tell what its statement has changed. No SQLSTATE then promises that a retry is safe.
fn describe_remains(error: Error, remains: Remains) -> Error {
    let rows = match remains {
        Remains::Nothing => return error,
        Remains::Unknown(rows) => return outcome_unknown(&error, rows),
        Remains::Applied(rows) => rows,
    };
    let state = error.state();
    let count = if rows == 0 { String::new() } else { format!(", including {rows} rows") };
    let error = error.add_detail(&format!("The changes that had taken effect stay applied{count}"));
    if state.retry() != Retry::Later {
        return error;
    }
    error
        .with_state(SqlState::StatementCompletionUnknown)
        .add_detail(&format!("The rest failed with SQLSTATE {}", state.code()))
        .with_hint(CHECK_HINT)
}

/// Returns the error of a statement that `cause` has stopped after its point of no return.
fn outcome_unknown(cause: &Error, written_rows: u64) -> Error {
    let cause = &cause.fields().message;
    error!(StatementCompletionUnknown, "the statement was interrupted, and it is not known whether it took effect")
        .with_detail(format!("At least {written_rows} rows were changed. The interruption was: {cause}"))
        .with_hint(CHECK_HINT)
}

fn flatten_panic<T>(result: std::thread::Result<Result<T, WireError>>) -> Result<T, WireError> {
    result.unwrap_or_else(|panic| Err(WireError::Statement(panic_to_error(&*panic))))
}

/// Logs a panic and converts it to an internal error for the client. The session continues.
pub(crate) fn panic_to_error(panic: &(dyn std::any::Any + Send)) -> Error {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
    tracing::error!(panic = %text, "a statement panicked");
    error!(InternalError, "internal error: {text}")
        .with_hint("This is a bug in the server. See the server log for details.")
}
