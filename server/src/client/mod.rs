//! A PostgreSQL client, used by the command line and by dnodes that replicate from another cluster.
//!
//! The hosts of a connection string are tried in turn, each with its own timeout. Start reading at [`log_in`].

pub(crate) mod channel;
mod config;
mod handshake;
pub(crate) mod message;
pub(crate) mod passfile;
pub(crate) mod probe;
pub(crate) mod raw;
mod source;
pub(crate) mod stream;
pub(crate) mod transfer;

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use model::{Error, Result, SqlState, error};
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio_postgres::config::LoadBalanceHosts;
use tokio_postgres::{AsyncMessage, Client};

pub(crate) use config::{Address, ClientConfig, TlsConfig};
use probe::ProbeError;
pub(crate) use source::PgSourceConnector;

/// How long one host may take for a login, unless `connect_timeout` is given.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a host may take to answer a liveness probe before the client gives up on that host.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout of liveness probes while a command-line statement runs. It is longer than [`PROBE_TIMEOUT`], because
/// giving up leaves the statement's outcome unknown.
const COMMAND_PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// The failure of a login or a statement: an error from the server, or a broken connection.
#[derive(Clone, Debug)]
pub(crate) enum ClientError {
    /// The server sent this error.
    Rejected(Error),
    /// The connection failed for this reason.
    Connection(String),
}

impl From<&tokio_postgres::Error> for ClientError {
    fn from(fault: &tokio_postgres::Error) -> Self {
        let Some(server_error) = fault.as_db_error() else {
            return Self::Connection(
                fault.source().map_or_else(|| fault.to_string(), |cause| format!("{fault}: {cause}")),
            );
        };
        let state = SqlState::from_code(server_error.code().code()).unwrap_or(SqlState::InternalError);
        let error =
            server_error.detail().into_iter().fold(Error::new(state, server_error.message()), Error::with_detail);
        Self::Rejected(server_error.hint().into_iter().fold(error, Error::with_hint))
    }
}

impl From<&Self> for ClientError {
    fn from(fault: &Self) -> Self {
        fault.clone()
    }
}

/// Returns the error for a connection that failed for `reason`.
pub(crate) fn connection_error(reason: impl std::fmt::Display) -> ClientError {
    ClientError::Connection(reason.to_string())
}

/// Returns the error that the server sent. For a failed connection, returns the error that `otherwise` builds from the
/// reason.
pub(crate) fn server_error_or(fault: impl Into<ClientError>, otherwise: impl FnOnce(String) -> Error) -> Error {
    match fault.into() {
        ClientError::Rejected(error) => error,
        ClientError::Connection(reason) => otherwise(reason),
    }
}

/// Returns the error for a command that could not log in.
fn explain_login_failure(fault: ClientError) -> Error {
    server_error_or(fault, |reason| {
        error!(CannotConnectNow, "{reason}")
            .with_hint("Check that the server is running, or specify another with --server host:port.")
    })
}

/// Parses a connection string. The user defaults to `root` and the database to `postgres`. The password may come from
/// PGPASSWORD.
pub(crate) fn parse_config(server: &str) -> Result<ClientConfig> {
    let mut config = parse_with_defaults(server)?;
    if let (None, Ok(password)) = (config.login.get_password(), std::env::var("PGPASSWORD")) {
        config.login.password(password);
    }
    Ok(config)
}

/// Parses a connection string like [`parse_config`], but ignores PGPASSWORD.
fn parse_with_defaults(server: &str) -> Result<ClientConfig> {
    let mut config = ClientConfig::parse(server)?;
    let login = &mut config.login;
    if login.get_user().is_none() {
        login.user(cluster::catalog::ROOT);
    }
    if login.get_dbname().is_none() {
        login.dbname("postgres");
    }
    Ok(config)
}

/// Lists the hosts of a configuration, without its password.
pub(crate) fn format_hosts(config: &ClientConfig) -> String {
    config.addresses.iter().map(Address::to_string).collect::<Vec<_>>().join(",")
}

/// Opens a connection for a command-line statement. The connection is closed if its server stops answering probes.
pub(crate) async fn connect(config: &ClientConfig, notices: Sender<String>) -> Result<Client, ClientError> {
    let Session { client, address, driver, .. } = log_in(config, &notices, &FailedHosts::default()).await?;
    tokio::spawn(async move {
        let abort = driver.abort_handle();
        tokio::select! {
            _ = driver => {}
            _ = address.until_probe_timeout(COMMAND_PROBE_TIMEOUT) => abort.abort(),
        }
    });
    Ok(client)
}

/// A logged-in PostgreSQL connection to one server.
struct Session {
    client: Client,
    address: Address,
    /// The task that reads and writes the socket.
    driver: tokio::task::JoinHandle<()>,
    /// Whether the session is read-only although its cluster is not a standby. This happens on a dnode that has lost
    /// contact with the other dnodes.
    degraded: bool,
}

/// The time of each host's last failure.
#[derive(Clone, Default)]
struct FailedHosts(Arc<Mutex<HashMap<Address, Instant>>>);

impl FailedHosts {
    fn record(&self, address: &Address) {
        self.0.lock().insert(address.clone(), Instant::now());
    }

    /// Returns the configured hosts in the order to try them: those that never failed first, and the most recently
    /// failed one last.
    fn sort_hosts<'a>(&self, config: &'a ClientConfig) -> Vec<&'a Address> {
        let mut addresses: Vec<&Address> = config.addresses.iter().collect();
        if config.login.get_load_balance_hosts() == LoadBalanceHosts::Random {
            addresses.shuffle(&mut rand::rng());
        }
        let failed = self.0.lock();
        addresses.sort_by_key(|address| failed.get(*address).copied());
        addresses
    }
}

async fn log_in(config: &ClientConfig, notices: &Sender<String>, failed: &FailedHosts) -> Result<Session, ClientError> {
    try_hosts(config, failed, |address| log_in_at(config, address, notices.clone()), |session| session.degraded).await
}

/// Logs in at the first host that accepts the login. A dnode that has lost contact with its cluster is used only if no
/// other host works, because statements that repair the cluster must still reach it.
async fn try_hosts<'a, S, F: Future<Output = Result<S, ClientError>>>(
    config: &'a ClientConfig,
    failed: &FailedHosts,
    log_in_at: impl Fn(&'a Address) -> F,
    is_degraded: fn(&S) -> bool,
) -> Result<S, ClientError> {
    let mut degraded = None;
    let mut refusal = None;
    let mut reasons = Vec::new();
    for address in failed.sort_hosts(config) {
        match log_in_at(address).await {
            Ok(session) if !is_degraded(&session) => return Ok(session),
            Ok(session) => degraded = degraded.or(Some(session)),
            // Prefer an error such as a wrong password over the error of a dnode that is still starting.
            Err(ClientError::Rejected(error)) if refusal.is_none() || error.state() != SqlState::CannotConnectNow => {
                refusal = Some(error);
            }
            Err(ClientError::Rejected(_)) => {}
            Err(ClientError::Connection(reason)) => reasons.push(format!("{address}: {reason}")),
        }
        failed.record(address);
    }
    // The text must not depend on the order of the attempts: a link stores it in the catalog whenever it changes.
    reasons.sort();
    degraded.ok_or_else(|| refusal.map_or_else(|| ClientError::Connection(reasons.join("; ")), ClientError::Rejected))
}

async fn log_in_at(config: &ClientConfig, address: &Address, notices: Sender<String>) -> Result<Session, ClientError> {
    let settings = config.for_address(address);
    let tls = config.tls.connector().map_err(ClientError::Connection)?;
    let login = async { settings.connect(tls).await.map_err(|fault| ClientError::from(&fault)) };
    let (client, mut connection) = await_login(config, address, login).await?;
    let is_on = |name| connection.parameter(name) == Some("on");
    let degraded = is_on("default_transaction_read_only") && !is_on("in_hot_standby");
    let driver = tokio::spawn(async move {
        while let Some(Ok(message)) = std::future::poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notice(notice) = message {
                // The caller may have dropped the receiver.
                let _ = notices.send(notice.message().to_owned());
            }
        }
    });
    Ok(Session { client, address: address.clone(), driver, degraded })
}

/// Awaits a login at `address` within the configured timeout.
async fn await_login<T>(
    config: &ClientConfig,
    address: &Address,
    login: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let limit = config.login.get_connect_timeout().copied().unwrap_or(LOGIN_TIMEOUT);
    // A client that has set its own limit is not cut short by a probe.
    let silent_max = config.login.get_connect_timeout().copied().unwrap_or(PROBE_TIMEOUT);
    match await_while_alive(address, limit, silent_max, login).await? {
        // The probe recognizes a wrong port, for which tokio-postgres reports only that it cannot parse the response.
        Err(fault @ ClientError::Connection(_)) => {
            Err(address.probe(PROBE_TIMEOUT).await.err().map_or(fault, connection_error))
        }
        outcome => outcome,
    }
}

/// Awaits `answer`, and meanwhile probes whether the server at `address` is alive. `limit` is the timeout of the whole
/// wait, and `silent_max` is the timeout of each probe. Fails if either expires.
async fn await_while_alive<T>(
    address: &Address,
    limit: Duration,
    silent_max: Duration,
    answer: impl Future<Output = T>,
) -> Result<T, ClientError> {
    tokio::select! {
        biased;
        answer = answer => Ok(answer),
        silent = address.until_probe_timeout(silent_max) => Err(ClientError::Connection(silent.to_string())),
        () = tokio::time::sleep(limit) => Err(ClientError::Connection(ProbeError::TimedOut(limit).to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_shown_without_their_passwords() {
        let shown =
            |server| parse_config(server).map(|config| format_hosts(&config)).map_err(|error| error.to_string());
        assert_eq!(shown("a:1,b:2"), Ok("a:1,b:2".to_owned()));
        assert_eq!(shown("postgresql://u:secret@a:1/d?sslmode=require"), Ok("a:1".to_owned()));
        assert_eq!(shown("host=a,b port=7 password=secret"), Ok("a:7,b:7".to_owned()));
        assert_eq!(shown("postgresql://u:secret@a:x/d"), Err("invalid server address or connection string".to_owned()));
        assert_eq!(shown(""), Err("invalid server address or connection string".to_owned()));
    }
}
