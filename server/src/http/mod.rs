//! The HTTP port: monitoring, schemaless writes, TDengine's REST interface and the console.
//!
//! [`listener`] accepts connections. A handler that needs a user takes a [`login::Client`], opens a
//! [`session::HttpSession`] for it, and only then reads its [`body`]. Start reading at [`build_router`].
//!
//! That session is registered, audited and timed like a connection's. A `PointSource` yields the points of line
//! protocol, Prometheus or OTLP, and `PointWriter` extends the schema and writes them. `Spool` holds the answer of a
//! remote read in a temporary file until it is sent. The console's JavaScript is embedded as written, and only sends
//! SQL. Its imports go through [`crate::import`], like those of the command line.

mod assets;
mod body;
mod console;
mod error;
mod import;
mod ingest;
mod listener;
mod login;
mod monitoring;
mod passwords;
mod response;
mod rest;
mod session;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::http::StatusCode;
use cluster::tls::ServerTls;
use cluster::{Node, StartupStatus};
use metrics_exporter_prometheus::PrometheusHandle;
use model::Result;
use sql::statement::Engine;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

#[cfg(test)]
pub(crate) use monitoring::gauge_descriptions;

use crate::budget::MemoryBudget;
use crate::config::Config;
use crate::wire::pre_auth::PreAuthPool;
use crate::wire::{EngineBackend, ServerPhase, WireState};
use error::HttpError;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The components of a running server that the handlers use.
pub(crate) struct ServerComponents {
    pub(crate) node: Arc<Node>,
    pub(crate) engine: Arc<Engine>,
    /// Has the users, the sessions and the audit log, which both protocols share.
    pub(crate) wire: Arc<WireState<EngineBackend>>,
    pub(crate) budget: Arc<MemoryBudget>,
    pub(crate) metrics: PrometheusHandle,
    pub(crate) phase: watch::Receiver<ServerPhase>,
}

/// The state of the HTTP handlers. Clones share the same state.
#[derive(Clone)]
pub(crate) struct HttpState {
    /// Empty until the dnode has started.
    components: Arc<OnceLock<Arc<ServerComponents>>>,
    /// The reason why startup is waiting, reported until the dnode has started.
    pub(crate) startup: StartupStatus,
    config: Arc<Config>,
    passwords: Arc<passwords::PasswordChecker>,
    /// The slots of the requests in progress.
    requests: Arc<PreAuthPool>,
}

impl HttpState {
    /// Switches the handlers from reporting startup to serving requests.
    pub(crate) fn set_running(&self, components: ServerComponents) {
        // A process starts only one dnode, so this cannot fail.
        let _ = self.components.set(Arc::new(components));
    }

    fn require_started(&self) -> Result<&Arc<ServerComponents>> {
        self.components.get().ok_or_else(|| model::error!(CannotConnectNow, "the server is starting"))
    }
}

/// Loads the TLS configuration for HTTP, if `http_tls_cert` is set.
pub(crate) fn load_tls(config: &Config) -> Result<Option<ServerTls>, String> {
    let open_tls = || ServerTls::open((&config.http_tls_cert).into(), (&config.http_tls_key).into(), "http/1.1");
    let tls = (!config.http_tls_cert.is_empty()).then(open_tls).transpose();
    tls.map_err(|fault| format!("http_tls_cert, http_tls_key: {fault}"))
}

/// Starts a task that serves HTTP until it is aborted. Fails if the TLS certificate cannot be loaded.
pub(crate) fn spawn(socket: TcpListener, config: &Config) -> Result<(HttpState, JoinHandle<()>), String> {
    let tls = load_tls(config)?;
    let state = HttpState {
        components: Arc::default(),
        startup: StartupStatus::default(),
        config: Arc::new(config.clone()),
        passwords: Arc::new(passwords::PasswordChecker::new()),
        requests: PreAuthPool::with_slots(config.http_requests_max),
    };
    let serving = listener::serve(socket, tls.map(Arc::new), build_router(state.clone()));
    Ok((state, tokio::spawn(supervisor::run_critical("HTTP listener", serving))))
}

fn build_router(state: HttpState) -> Router {
    let mut router = monitoring::routes().merge(ingest::routes()).merge(rest::routes());
    if state.config.console == 1 {
        router = router.merge(assets::routes()).merge(console::routes()).merge(import::routes());
    }
    let not_found =
        async || HttpError::new(StatusCode::NOT_FOUND, model::error!(UndefinedObject, "this path does not exist"));
    router.fallback(not_found).with_state(state)
}
