//! Waits for any of several Unix signals.

use std::task::Poll;

use futures::FutureExt;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A set of signals that no longer end the process. The default is the empty set.
#[derive(Default)]
pub(crate) struct Signals(Vec<Signal>);

impl Signals {
    /// Installs the handlers. Must be called on a Tokio runtime.
    pub(crate) fn catch(kinds: &[SignalKind]) -> Result<Self, String> {
        let signals = kinds.iter().copied().map(signal).collect::<Result<_, _>>();
        signals.map(Self).map_err(|fault| format!("cannot handle signals: {fault}"))
    }

    /// Waits for a signal. It is cancel-safe, and one that arrived before the call counts.
    pub(crate) async fn receive(&mut self) {
        std::future::poll_fn(|context| {
            let has_arrived = self.0.iter_mut().any(|signal| signal.poll_recv(context).is_ready());
            if has_arrived { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Takes a signal that has already arrived, and returns whether there was one.
    pub(crate) async fn take_pending(&mut self) -> bool {
        // A runtime with one thread delivers signals only while its task yields.
        tokio::task::yield_now().await;
        self.receive().now_or_never().is_some()
    }
}
