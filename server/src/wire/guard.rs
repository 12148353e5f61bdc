//! Interrupts running statements on a cancel request, `statement_timeout`, a client disconnect, a shutdown or a panic.
//! A statement is stopped by dropping its future.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures::FutureExt;
use model::{Error, error};
use tokio::io::AsyncRead;
use tokio::sync::watch;
use tokio::time::Instant;

use super::frame::{Disconnected, Input};
use super::registry::CancelSignal;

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
    pub(crate) phase: watch::Receiver<ServerPhase>,
    /// The time at which the running statement times out.
    pub(crate) deadline: Option<Instant>,
}

/// Returns the error that a client gets when the server shuts down.
pub(crate) fn shutting_down() -> Error {
    error!(AdminShutdown, "terminating connection due to administrator command")
}

impl StatementGuard {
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
        let done = std::panic::catch_unwind(AssertUnwindSafe(work));
        let done = done.unwrap_or_else(|panic| Some(Err(panic_to_error(&*panic))))?;
        Some(done.map_err(WireError::Statement))
    }

    /// Runs `work` until it finishes or is interrupted. Meanwhile the client's input is read ahead, so that a
    /// disconnect is noticed.
    pub(crate) async fn run<T, E: Into<WireError>, R: AsyncRead + Unpin>(
        &mut self,
        input: &mut Input<R>,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, WireError> {
        let work = async {
            tokio::select! {
                biased;
                done = work => done.map_err(Into::into),
                _ = input.until_disconnected() => Err(WireError::Disconnected),
            }
        };
        self.run_with_io(work).await
    }

    /// Runs `work`, which does its own I/O with the client, until it finishes or is interrupted.
    pub(crate) async fn run_with_io<T>(
        &mut self,
        work: impl Future<Output = Result<T, WireError>>,
    ) -> Result<T, WireError> {
        let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
        let told = |done: std::thread::Result<Result<T, WireError>>| {
            done.unwrap_or_else(|panic| Err(WireError::Statement(panic_to_error(&*panic))))
        };
        // Most work completes at the first poll, and needs no timer or watchers.
        if self.is_uninterrupted()
            && let Poll::Ready(done) = futures::poll!(&mut work)
        {
            return told(done);
        }
        let deadline = self.deadline;
        let timeout = async move {
            match deadline {
                Some(deadline) => tokio::time::sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        let cancel = Arc::clone(&self.cancel);
        tokio::select! {
            biased;
            () = cancel.until_requested() => {
                cancel.clear();
                Err(WireError::Statement(error!(QueryCanceled, "canceling statement due to user request")))
            }
            () = timeout => Err(WireError::Statement(error!(QueryCanceled, "canceling statement due to statement \
                timeout"))),
            () = self.until_phase_or_terminated(ServerPhase::Stopping) =>
                Err(WireError::Fatal(cancel.termination_error())),
            done = work => told(done),
        }
    }
}

/// Logs a panic and converts it to an internal error for the client. The session continues.
pub(crate) fn panic_to_error(panic: &(dyn std::any::Any + Send)) -> Error {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
    tracing::error!(panic = %text, "a statement panicked");
    error!(InternalError, "internal error: {text}")
        .with_hint("This is a bug in the server. See the server log for details.")
}
