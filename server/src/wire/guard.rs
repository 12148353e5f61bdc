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

use super::frame::{Gone, Input};
use super::registry::Cancel;

/// The shutdown phase of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The server is running normally.
    Serving,
    /// Running statements may finish, but no new ones start.
    Draining,
    /// Running statements are cancelled.
    Stopping,
}

/// The reason why a client's message could not be handled.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The statement failed, and the session continues.
    Error(Error),
    /// The connection ends with this message.
    Fatal(Error),
    /// The client has disconnected.
    Gone,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

impl From<Gone> for Stop {
    fn from(_: Gone) -> Self {
        Self::Gone
    }
}

/// Watches the statements of one connection, and interrupts them on a cancel request, a timeout or a shutdown.
pub(crate) struct Guard {
    pub(crate) cancel: Arc<Cancel>,
    pub(crate) phase: watch::Receiver<Phase>,
    /// The time at which the running statement times out.
    pub(crate) deadline: Option<Instant>,
}

/// Returns the error that a client gets when the server shuts down.
pub(crate) fn shutting_down() -> Error {
    error!(AdminShutdown, "terminating connection due to administrator command")
}

impl Guard {
    /// Waits until the shutdown has reached `phase`.
    pub(crate) async fn reached(&mut self, phase: Phase) {
        // An error means that the sender was dropped, in which case the process is ending too.
        let _ = self.phase.wait_for(|now| *now >= phase).await;
    }

    /// Waits until the shutdown has reached `phase`, or this connection is terminated.
    pub(crate) async fn ended(&mut self, phase: Phase) {
        let cancel = Arc::clone(&self.cancel);
        tokio::select! {
            () = cancel.terminated() => {}
            () = self.reached(phase) => {}
        }
    }

    /// Returns whether no cancel request, timeout or shutdown is pending.
    fn is_quiet(&self) -> bool {
        let in_time = self.deadline.is_none_or(|deadline| Instant::now() < deadline);
        in_time && !self.cancel.is_asked() && *self.phase.borrow() < Phase::Stopping
    }

    /// Runs short synchronous `work`, and turns a panic into an error. Returns `None` if an interruption is pending, or
    /// if `work` returns `None`.
    pub(crate) fn at_once<T>(&self, work: impl FnOnce() -> Option<Result<T, Error>>) -> Option<Result<T, Stop>> {
        if !self.is_quiet() {
            return None;
        }
        let done = std::panic::catch_unwind(AssertUnwindSafe(work));
        let done = done.unwrap_or_else(|panic| Some(Err(of_panic(&*panic))))?;
        Some(done.map_err(Stop::Error))
    }

    /// Runs `work` until it finishes or is interrupted. Meanwhile the client's input is read ahead, so that a
    /// disconnect is noticed.
    pub(crate) async fn run<T, E: Into<Stop>, R: AsyncRead + Unpin>(
        &mut self,
        input: &mut Input<R>,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Stop> {
        let work = async {
            tokio::select! {
                biased;
                done = work => done.map_err(Into::into),
                _ = input.until_gone() => Err(Stop::Gone),
            }
        };
        self.watch(work).await
    }

    /// Runs `work`, which does its own I/O with the client, until it finishes or is interrupted.
    pub(crate) async fn watch<T>(&mut self, work: impl Future<Output = Result<T, Stop>>) -> Result<T, Stop> {
        let mut work = pin!(AssertUnwindSafe(work).catch_unwind());
        let told = |done: std::thread::Result<Result<T, Stop>>| {
            done.unwrap_or_else(|panic| Err(Stop::Error(of_panic(&*panic))))
        };
        // Most work completes at the first poll, and needs no timer or watchers.
        if self.is_quiet()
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
            () = cancel.asked() => {
                cancel.clear();
                Err(Stop::Error(error!(QueryCanceled, "canceling statement due to user request")))
            }
            () = timeout => Err(Stop::Error(error!(QueryCanceled, "canceling statement due to statement timeout"))),
            () = self.ended(Phase::Stopping) => Err(Stop::Fatal(cancel.termination_error())),
            done = work => told(done),
        }
    }
}

/// Logs a panic and converts it to an internal error for the client. The session continues.
pub(crate) fn of_panic(panic: &(dyn std::any::Any + Send)) -> Error {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
    tracing::error!(panic = %text, "a statement panicked");
    error!(InternalError, "internal error: {text}")
        .with_hint("This is a bug in the server. See the server log for details.")
}
