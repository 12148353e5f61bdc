//! Relays cancel requests. A client keeps the cancel key that it got at login, even when its session moves to another
//! server.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::server::BackendKey;

/// Maps the key in a client's cancel request (process ID and secret) to the proxy session that it cancels.
#[derive(Default)]
pub(super) struct CancelRegistry(Mutex<HashMap<(i32, i32), Weak<CancelTarget>>>);

/// The cancellation state of one session: its client's key, its current server, and any pending cancel request.
pub(super) struct CancelTarget {
    pub(super) key: (i32, i32),
    /// The key with which a cancel request is forwarded to the session's current server.
    backend: Mutex<BackendKey>,
    /// Whether the client has asked to cancel the requests that are currently in flight.
    requested: watch::Sender<bool>,
}

impl CancelRegistry {
    /// Gives a session a cancel key, which is valid until [`CancelRegistry::remove`]. The key consists of the backend
    /// process ID from the session's first server and a new random secret.
    pub(super) fn register(&self, backend: &BackendKey) -> Arc<CancelTarget> {
        let mut sessions = self.0.lock();
        let mut key = (backend.pid, rand::random());
        while sessions.contains_key(&key) {
            key.1 = rand::random();
        }
        let target =
            Arc::new(CancelTarget { key, backend: Mutex::new(backend.clone()), requested: watch::Sender::new(false) });
        sessions.insert(key, Arc::downgrade(&target));
        target
    }

    /// Unregisters a session.
    pub(super) fn remove(&self, target: &CancelTarget) {
        self.0.lock().remove(&target.key);
    }

    /// Cancels the running statement of the session with this key, if there is one.
    pub(super) async fn cancel(&self, key: (i32, i32)) {
        let Some(target) = self.0.lock().get(&key).and_then(Weak::upgrade) else { return };
        target.requested.send_replace(true);
        let backend = target.backend.lock().clone();
        backend.cancel().await;
    }
}

impl CancelTarget {
    /// Directs future cancel requests to the session's new server.
    pub(super) fn move_to(&self, backend: &BackendKey) {
        *self.backend.lock() = backend.clone();
    }

    /// Discards a cancel request that arrived while nothing was running.
    pub(super) fn clear(&self) {
        self.requested.send_replace(false);
    }

    /// Waits until a cancel request arrives.
    pub(super) async fn until_requested(&self) {
        let _ = self.requested.subscribe().wait_for(|requested| *requested).await;
    }
}
