//! Reports what a starting dnode is waiting for, both on request and periodically in the log.
//!
//! Startup has no timeout, because dnodes that start together, in any order, must each wait for the others.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The minimum interval between two log messages about the wait.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The reason why a dnode's startup is currently waiting. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct StartupStatus {
    /// The reason, and the time at which it was last logged.
    reason: Arc<Mutex<Option<(String, Instant)>>>,
    needs_peers: Arc<Notify>,
}

impl StartupStatus {
    /// Returns what startup is waiting for, or `None` if it is not waiting.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        self.reason.lock().as_ref().map(|(why, _)| why.clone())
    }

    /// Records that startup is waiting because of `why`, and logs that periodically.
    pub(super) fn set_reason(&self, why: String) {
        let mut reason = self.reason.lock();
        let logged_at =
            reason.as_ref().map(|(_, logged_at)| *logged_at).filter(|logged_at| logged_at.elapsed() < LOG_INTERVAL);
        if logged_at.is_none() {
            tracing::warn!(why, "waiting to start");
        }
        *reason = Some((why, logged_at.unwrap_or_else(Instant::now)));
    }

    /// Records that startup can only continue with the help of other dnodes.
    pub(super) fn set_awaited_peers(&self, why: String) {
        self.set_reason(why);
        self.needs_peers.notify_one();
    }

    /// Waits until startup reports once more that it needs other dnodes, and returns the reason.
    pub async fn next_wait_for_peers(&self) -> String {
        self.needs_peers.notified().await;
        self.reason().unwrap_or_default()
    }

    /// Records that startup is no longer waiting.
    pub(super) fn clear(&self) {
        if self.reason.lock().take().is_some() {
            tracing::info!("continuing startup");
        }
    }
}
