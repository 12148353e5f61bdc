//! One server and its health, as the probes and the logins of all sessions have found it.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::router::Site;
use crate::client::probe::{PROBE_INTERVAL, ProbeError};
use crate::client::{Address, Tls};

/// A server that stops refuses connections while it finishes its statements, for less than this. After that, connections that still
/// look open are dead.
const STOP_MAX: Duration = Duration::from_secs(15);

/// A server.
pub(super) struct Host {
    pub(super) address: Address,
    pub(super) tls: Tls,
    pub(super) site: Site,
    /// How long it may take to answer a probe.
    pub(super) timeout: Duration,
    health: watch::Sender<Health>,
}

#[derive(Clone, Copy)]
pub(super) struct Health {
    /// The start of the current run of failed probes and logins.
    pub(super) failing_since: Option<Instant>,
    /// The time of the last failure, or the start of the proxy.
    pub(super) last_failure: Instant,
    /// The last probe was answered.
    pub(super) answers: bool,
    /// The last probe timed out.
    silent: bool,
    /// No probe has been answered for [`STOP_MAX`].
    stopped: bool,
}

impl Host {
    pub(super) fn new(address: Address, tls: Tls, site: Site, timeout: Duration) -> Self {
        Self { address, tls, site, timeout, health: watch::Sender::new(Health::new(Instant::now())) }
    }

    pub(super) fn health(&self) -> Health {
        *self.health.borrow()
    }

    /// Records whether the server was available for a login.
    pub(super) fn record_login(&self, available: bool) {
        self.update(|health| if available { health.failing_since = None } else { health.fail(Instant::now()) });
    }

    /// Probes the server for ever.
    pub(super) async fn monitor(&self) {
        let mut unanswered_since = None;
        loop {
            let (began, answered_before) = (Instant::now(), self.health().answers);
            match self.address.probe(self.timeout).await {
                Ok(()) if answered_before => {}
                Ok(()) => {
                    tracing::info!(server = %self.address, "the server answers again");
                    unanswered_since = None;
                    self.update(|health| *health = Health::new(health.last_failure));
                }
                Err(reason) => {
                    if answered_before {
                        tracing::warn!(server = %self.address, %reason, "the server does not answer");
                    }
                    let stopped = unanswered_since.get_or_insert(began).elapsed() > STOP_MAX;
                    let silent = matches!(reason, ProbeError::Silent(_));
                    self.update(|health| {
                        health.fail(began);
                        (health.answers, health.silent, health.stopped) = (false, silent, stopped);
                    });
                }
            }
            tokio::time::sleep(PROBE_INTERVAL.min(self.timeout)).await;
        }
    }

    /// Waits until a probe has timed out.
    pub(super) async fn until_silent(&self) {
        let _ = self.health.subscribe().wait_for(|health| health.silent).await;
    }

    /// Waits until a connection that last received data at `heard` is dead, although it may look open. A server that is too busy for
    /// probes but still sends results keeps its connection.
    pub(super) async fn until_dead(&self, heard: Instant) {
        let is_dead = |health: &Health| health.silent || health.stopped;
        let mut health = self.health.subscribe();
        loop {
            let _ = health.wait_for(is_dead).await;
            tokio::time::sleep_until(heard + self.timeout).await;
            if is_dead(&self.health()) {
                return;
            }
        }
    }

    /// Describes why the server counts as silent.
    pub(super) fn silence(&self) -> String {
        ProbeError::Silent(self.timeout).to_string()
    }

    /// Changes the health, and wakes the sessions only if they have to act.
    fn update(&self, change: impl FnOnce(&mut Health)) {
        self.health.send_if_modified(|health| {
            let before = (health.silent, health.stopped);
            change(health);
            (health.silent, health.stopped) != before
        });
    }
}

impl Health {
    fn new(last_failure: Instant) -> Self {
        Self { failing_since: None, last_failure, answers: true, silent: false, stopped: false }
    }

    fn fail(&mut self, since: Instant) {
        self.failing_since.get_or_insert(since);
        self.last_failure = Instant::now();
    }
}
