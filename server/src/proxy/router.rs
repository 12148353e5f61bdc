//! Chooses the server for a session, and decides when to fail over.
//!
//! All sessions use one site, so that they see each other's writes. The proxy fails over when none of that site's
//! servers has been available for all retries, or when the site is a standby and the other one accepts writes. It does
//! not fail back automatically unless configured to: a primary that returns may lack rows, or its standby may have been
//! promoted.
//!
//! Start reading at [`Router::connect`].

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use model::{Error, Result, SqlState, error};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ProxyArgs;
use super::host::Host;
use super::login::Login;
use super::server::ServerConnection;
use super::state::SessionState;
use crate::client::probe::PROBE_INTERVAL;
use crate::client::{ClientConfig, ClientError};

/// One of the proxy's two sites: the preferred one, or the one that it fails over to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Site {
    Primary,
    Secondary,
}

/// Chooses among the servers of both sites, and tracks which site is in use.
pub(super) struct Router {
    /// The servers of both sites, those of the primary first.
    hosts: Vec<Arc<Host>>,
    interval: Duration,
    retries: u32,
    failback_after: Option<Duration>,
    /// The site (primary or secondary) to which sessions are routed, and the time at which it was selected.
    current: Mutex<(Site, Instant)>,
}

impl Site {
    fn other(self) -> Self {
        match self {
            Self::Primary => Self::Secondary,
            Self::Secondary => Self::Primary,
        }
    }
}

impl Router {
    /// Creates a router from the command line. Fails if the servers of a site are invalid.
    pub(super) fn new(options: &ProxyArgs) -> Result<Self, String> {
        let mut hosts = Vec::new();
        let timeout = Duration::from_millis(options.server_timeout_ms.into());
        let secondary = options.secondary.as_ref().map(|servers| (Site::Secondary, "--secondary", servers));
        for (site, flag, servers) in [(Site::Primary, "--primary", &options.primary)].into_iter().chain(secondary) {
            let ClientConfig { addresses, tls, .. } =
                parse_site(servers).map_err(|reason| format!("{flag}: {reason}"))?;
            for address in addresses {
                if address.is_unix() {
                    return Err(format!("{flag}: Unix sockets are not supported"));
                }
                if address.to_string() == options.listen.to_string() {
                    return Err(format!("{flag}: {address} is the proxy's own address"));
                }
                hosts.push(Arc::new(Host::new(address, tls.clone(), site, timeout)));
            }
        }
        Ok(Self {
            hosts,
            interval: Duration::from_millis(options.reconnect_interval_ms),
            retries: options.reconnect_retry_count,
            failback_after: options.failback_after_ms.map(Duration::from_millis),
            current: Mutex::new((Site::Primary, Instant::now())),
        })
    }

    /// Returns the servers of both sites, those of the primary first.
    pub(super) fn hosts(&self) -> &[Arc<Host>] {
        &self.hosts
    }

    fn hosts_of(&self, site: Site) -> impl Iterator<Item = &Arc<Host>> {
        self.hosts.iter().filter(move |host| host.site == site)
    }

    fn current(&self) -> Site {
        self.current.lock().0
    }

    /// Logs in to a server and restores the session `state` there. Retries in two phases, each with the configured
    /// number of retries. The first phase waits for the current site (primary or secondary) to become available. The
    /// second may also fail over to the other site.
    ///
    /// # Errors
    ///
    /// 57P03 if no server is available. Otherwise the error with which an available server rejected the login, such as
    /// a wrong password.
    pub(super) async fn connect(&self, login: &Login, state: &SessionState) -> Result<ServerConnection> {
        let mut attempts = 0_u32;
        let mut attempts_everywhere = 0_u32;
        loop {
            let may_switch = attempts >= self.retries || self.is_exhausted(self.current());
            let error = match self.try_sites(login, state, may_switch).await {
                Err(error) if error.state() == SqlState::CannotConnectNow => error,
                outcome => return outcome,
            };
            if may_switch && attempts_everywhere == self.retries {
                return Err(error);
            }
            attempts = attempts.saturating_add(1);
            attempts_everywhere += u32::from(may_switch);
            tokio::time::sleep(self.interval).await;
        }
    }

    /// Returns whether to skip the retries on `site` that normally precede a failover. They are skipped if there is no
    /// other site. They are also skipped if every server of `site` has been failing for as long as they would take.
    fn is_exhausted(&self, site: Site) -> bool {
        let patience = self.interval.saturating_mul(self.retries);
        let has_failed =
            |host: &Arc<Host>| host.health().failing_since.is_some_and(|since| since.elapsed() >= patience);
        self.hosts_of(site.other()).next().is_none() || self.hosts_of(site).all(has_failed)
    }

    /// Makes one attempt to log in, starting with the current site (primary or secondary). If that site is a read-only
    /// standby, the other site is tried too. If the current site is unavailable, the other is tried only with
    /// `may_switch`. A login at the other site may cause a failover.
    ///
    /// A rejected login never causes a failover: one user's wrong password must not move all sessions.
    pub(super) async fn try_sites(
        &self,
        login: &Login,
        state: &SessionState,
        may_switch: bool,
    ) -> Result<ServerConnection> {
        let current = self.current();
        let mut reasons = Vec::new();
        let standby = match self.try_site(current, login, state, &mut reasons).await? {
            Some(server) if !server.is_standby() => return Ok(server),
            None if !may_switch => return Err(unavailable(&reasons)),
            standby => standby,
        };
        let other = match self.try_site(current.other(), login, state, &mut reasons).await {
            Err(refusal) if standby.is_none() => return Err(refusal),
            other => other.ok().flatten(),
        };
        match (standby, other) {
            (None, Some(server)) => {
                self.switch_to(current.other(), "the previous site is unavailable");
                Ok(server)
            }
            (Some(_), Some(server)) if !server.is_standby() => {
                self.switch_to(current.other(), "the previous site is a standby");
                Ok(server)
            }
            (Some(standby), _) => Ok(standby),
            (None, None) => Err(unavailable(&reasons)),
        }
    }

    /// Tries each server of a site once, the healthy ones first. Returns `None` if none is available, and an error if
    /// one rejects the login.
    async fn try_site(
        &self,
        site: Site,
        login: &Login,
        state: &SessionState,
        reasons: &mut Vec<String>,
    ) -> Result<Option<ServerConnection>> {
        let mut hosts = self.hosts_of(site).collect::<Vec<_>>();
        let mut refusal = None;
        hosts.sort_by_cached_key(|host| (host.health().failing_since.is_some(), host.health().cut_off_at));
        for host in hosts {
            let (available, reason) = match ServerConnection::connect(host, login, state).await {
                Ok(server) => {
                    host.record_login(true);
                    return Ok(Some(server));
                }
                Err(ClientError::Connection(reason)) => (false, reason),
                Err(ClientError::Rejected(error)) => {
                    let available = !matches!(error.state(), SqlState::CannotConnectNow | SqlState::AdminShutdown);
                    refusal = refusal.or(available.then(|| error.clone()));
                    (available, error.to_string())
                }
            };
            host.record_login(available);
            reasons.push(format!("{}: {reason}", host.address));
        }
        refusal.map_or(Ok(None), Err)
    }

    /// Returns whether a session should try to move away from `server`: either the proxy has switched to the other
    /// site, or `server` is a read-only standby and the other site is reachable.
    pub(super) fn prefers_other_than(&self, server: &ServerConnection) -> bool {
        let site = server.host().site;
        site != self.current()
            || (server.is_standby() && self.hosts_of(site.other()).any(|host| host.health().responsive))
    }

    /// Makes the primary the current site. Sessions move there between their transactions.
    pub(super) fn fail_back(&self, reason: &str) {
        self.switch_to(Site::Primary, reason);
    }

    fn switch_to(&self, site: Site, reason: &str) {
        let mut current = self.current.lock();
        if current.0 != site {
            *current = (site, Instant::now());
            tracing::warn!(?site, reason, "failover: switched sites");
        }
    }

    /// Probes all servers continuously, and fails back if that is configured. Never returns.
    pub(super) async fn monitor(&self) {
        let fail_back = async {
            let Some(delay) = self.failback_after else { return };
            loop {
                tokio::time::sleep(PROBE_INTERVAL).await;
                let is_stable =
                    |host: &Arc<Host>| host.health().responsive && host.health().last_failure.elapsed() >= delay;
                let switched = self.current.lock().1;
                if switched.elapsed() >= delay && self.hosts_of(Site::Primary).any(is_stable) {
                    self.fail_back("the primary has been healthy for --failback-after-ms");
                }
            }
        };
        join(join_all(self.hosts.iter().map(|host| host.monitor())), fail_back).await;
    }
}

fn parse_site(servers: &str) -> Result<ClientConfig, String> {
    let config = ClientConfig::parse(servers).map_err(|error| match &error.fields().hint {
        Some(hint) => format!("{error}. {hint}"),
        None => error.to_string(),
    })?;
    if config.has_login_parameters() {
        return Err("only hosts, ports, sslmode and sslrootcert are allowed; \
            each client names its user and database, and passwords belong in --passfile"
            .to_owned());
    }
    config.tls.connector()?;
    Ok(config)
}

fn unavailable(reasons: &[String]) -> Error {
    error!(CannotConnectNow, "the proxy cannot reach any server")
        .with_detail(reasons.join("\n"))
        .with_hint("Nothing was changed. Retry later.")
}
