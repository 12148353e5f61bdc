//! Tracks the health of one server, based on probes and on the logins of all sessions.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::router::Site;
use crate::client::probe::{PROBE_INTERVAL, ProbeError};
use crate::client::{Address, TlsConfig};

/// The time that a server may refuse new connections before the proxy considers its existing connections dead too. The
/// delay lets a server that is shutting down finish its statements.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);

/// One server that the proxy can connect to, with its current health.
pub(super) struct Host {
    pub(super) address: Address,
    pub(super) tls: TlsConfig,
    pub(super) site: Site,
    /// The maximum time that the server may take to respond to a probe.
    pub(super) timeout: Duration,
    health: watch::Sender<Health>,
}

/// The recent results of probes and logins for one server.
#[derive(Clone, Copy)]
pub(super) struct Health {
    /// The time since which the server has been failing probes or logins, or `None` if it is healthy.
    pub(super) failing_since: Option<Instant>,
    /// The time when a probe or login last failed on this server. If none has, the time when the proxy started.
    pub(super) last_failure: Instant,
    /// The time at which the server last failed a statement because it could not reach a leader.
    pub(super) cut_off_at: Option<Instant>,
    /// Whether the server answered the last liveness probe.
    pub(super) responsive: bool,
    /// Whether the last liveness probe timed out, which suggests a hung server or a broken network.
    timed_out: bool,
    /// Whether probes have been failing for longer than [`SHUTDOWN_TIMEOUT`], so that the server is assumed to have
    /// exited.
    stopped: bool,
}

impl Host {
    pub(super) fn new(address: Address, tls: TlsConfig, site: Site, timeout: Duration) -> Self {
        Self { address, tls, site, timeout, health: watch::Sender::new(Health::new(Instant::now())) }
    }

    /// Returns a snapshot of the server's health.
    pub(super) fn health(&self) -> Health {
        *self.health.borrow()
    }

    /// Records whether the server was available for a login.
    pub(super) fn record_login(&self, available: bool) {
        self.update(
            |health| if available { health.failing_since = None } else { health.record_failure(Instant::now()) },
        );
    }

    /// Records that the server could not reach a leader, so that other servers are preferred from now on.
    pub(super) fn record_cut_off(&self) {
        self.update(|health| health.cut_off_at = Some(Instant::now()));
    }

    /// Probes the server periodically and updates its health. Never returns.
    pub(super) async fn monitor(&self) {
        let mut unanswered_since = None;
        loop {
            let began = Instant::now();
            let answered_before = self.health().responsive;
            match self.address.probe(self.timeout).await {
                Ok(()) if answered_before => {}
                Ok(()) => {
                    tracing::info!(server = %self.address, "the server is reachable again");
                    unanswered_since = None;
                    self.update(|health| *health = Health::new(health.last_failure));
                }
                Err(reason) => {
                    if answered_before {
                        tracing::warn!(server = %self.address, %reason, "the server is unreachable");
                    }
                    let stopped = unanswered_since.get_or_insert(began).elapsed() > SHUTDOWN_TIMEOUT;
                    let silent = matches!(reason, ProbeError::TimedOut(_));
                    self.update(|health| {
                        health.record_failure(began);
                        (health.responsive, health.timed_out, health.stopped) = (false, silent, stopped);
                    });
                }
            }
            tokio::time::sleep(PROBE_INTERVAL.min(self.timeout)).await;
        }
    }

    /// Waits until a probe has timed out.
    pub(super) async fn until_probe_timeout(&self) {
        let _ = self.health.subscribe().wait_for(|health| health.timed_out).await;
    }

    /// Waits until failed probes show that a connection to this server is dead, even if its socket is still open.
    ///
    /// `heard` is when the connection last received data. It counts as alive for one probe timeout after that, because
    /// a busy server may miss probes while it still sends results.
    pub(super) async fn until_dead(&self, heard: Instant) {
        let is_dead = |health: &Health| health.timed_out || health.stopped;
        let mut health = self.health.subscribe();
        loop {
            let _ = health.wait_for(is_dead).await;
            tokio::time::sleep_until(heard + self.timeout).await;
            if is_dead(&self.health()) {
                return;
            }
        }
    }

    /// Returns the message for a server whose probe has timed out.
    pub(super) fn timeout_message(&self) -> String {
        ProbeError::TimedOut(self.timeout).to_string()
    }

    /// Applies `change` to the server's health. Sessions that watch for a dead server are woken only if `timed_out` or
    /// `stopped` changes.
    fn update(&self, change: impl FnOnce(&mut Health)) {
        self.health.send_if_modified(|health| {
            let before = (health.timed_out, health.stopped);
            change(health);
            (health.timed_out, health.stopped) != before
        });
    }
}

impl Health {
    fn new(last_failure: Instant) -> Self {
        Self { failing_since: None, last_failure, cut_off_at: None, responsive: true, timed_out: false, stopped: false }
    }

    fn record_failure(&mut self, since: Instant) {
        self.failing_since.get_or_insert(since);
        self.last_failure = Instant::now();
    }
}
