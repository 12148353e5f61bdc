//! Reports what a starting dnode is waiting for, both on request and periodically in the log.
//!
//! Startup has no timeout, because dnodes that start together, in any order, must each wait for the others.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The minimum interval between two log messages about the wait.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The reason why a dnode's startup is currently waiting. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct StartupStatus(Arc<Mutex<Option<(String, Instant)>>>);

impl StartupStatus {
    /// Returns what startup is waiting for, or `None` if it is not waiting.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        self.0.lock().as_ref().map(|(why, _)| why.clone())
    }

    /// Records that startup is waiting because of `why`, and logs that periodically.
    pub(super) fn set_reason(&self, why: String) {
        let mut reason = self.0.lock();
        let logged_at =
            reason.as_ref().map(|(_, logged_at)| *logged_at).filter(|logged_at| logged_at.elapsed() < LOG_INTERVAL);
        if logged_at.is_none() {
            tracing::warn!(why, "waiting to start");
        }
        *reason = Some((why, logged_at.unwrap_or_else(Instant::now)));
    }

    /// Records that startup is no longer waiting.
    pub(super) fn clear(&self) {
        if self.0.lock().take().is_some() {
            tracing::info!("continuing startup");
        }
    }
}
