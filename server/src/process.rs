//! The lifecycle of a server. It binds its ports, starts the dnode, the SQL engine and the PostgreSQL listener, and
//! shuts them down cleanly after a signal.
//!
//! Start reading at [`run`].

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::peers::wire::WireNetwork;
use cluster::tls::{CERTIFICATE, KEY, PeerTls, ServerTls, authority};
use cluster::{Node, World};
use futures::future::LocalBoxFuture;
use sql::statement::{Engine, EngineSettings};
use sql_context::memory::{PlannerSettings, TempFiles};
use sql_query::plan::Planner;
use supervisor::run_critical;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::Handle;
use tokio::signal::unix::SignalKind;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::audit::AuditLog;
use crate::budget::MemoryBudget;
use crate::config::Config;
use crate::signals::Signals;
use crate::size::percent_of;
use crate::wire::registry::SessionRegistry;
use crate::wire::{self, Encryption, EngineBackend, ServerPhase, WireState};
use crate::{background, http, prometheus, restart_check, stdio, workers};
use syntax::pgvalue::tzdata;

/// The signals that stop a server.
const STOP_SIGNALS: [SignalKind; 2] = [SignalKind::interrupt(), SignalKind::terminate()];
/// The maximum time from the stop signal to the end of the process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(9);
/// The part of the shutdown time that is reserved for the dnode to flush.
const FLUSH_MIN: Duration = Duration::from_secs(2);
/// The maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 1024;
/// The minimum and the maximum number of rows in a query's batches.
const BATCH_ROWS: (usize, usize) = (256, 8192);
/// The time that connections get to report to their clients that their statements were cancelled at shutdown.
const CANCEL_GRACE: Duration = Duration::from_secs(1);

/// The reason why a server could not start or had to stop. It is printed for the operator, and the exit code is 2.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// A port cannot be bound.
    #[error("cannot listen on {address} for {what}: {source}{hint}")]
    Listen {
        /// The address on which the server tried to listen.
        address: SocketAddr,
        /// The purpose of the port.
        what: &'static str,
        /// The error from the operating system.
        source: std::io::Error,
        /// Advice on how to fix the problem.
        hint: String,
    },
    /// The dnode did not start.
    #[error(transparent)]
    Node(#[from] cluster::StartError),
    /// Any other failure.
    #[error("{0}")]
    Other(String),
}

/// The listening sockets of a server.
struct Listeners {
    pg: TcpListener,
    http: TcpListener,
    /// The socket on which other dnodes connect to this one.
    rpc: TcpListener,
}

/// Binds a listener with TCP keep-alive, so that a connection whose peer has vanished eventually closes and stops
/// counting toward the connection limit.
fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds a listener. If that fails, the error describes the port as `what` and advises changing `setting`.
pub(crate) fn listen(address: SocketAddr, what: &'static str, setting: &str) -> Result<TcpListener, StartError> {
    bind(address).map_err(|source| {
        let hint = match source.kind() {
            std::io::ErrorKind::AddrInUse => format!("; stop the process that is using this address, or set {setting}"),
            _ => format!("; to use a different address, set {setting}"),
        };
        StartError::Listen { address, what, source, hint }
    })
}

impl Listeners {
    fn bind(config: &Config) -> Result<Self, StartError> {
        Ok(Self {
            pg: listen(config.pg_listen, "PostgreSQL clients", "pg_listen")?,
            rpc: listen(config.rpc_listen, "other dnodes", "rpc_listen")?,
            http: listen(config.http_listen, "HTTP", "http_listen")?,
        })
    }
}

/// Runs a server until it receives SIGINT or SIGTERM, its WAL fails, or it is removed from its cluster. Queries run on
/// the Tokio runtime `queries`.
///
/// # Errors
///
/// If the server cannot start, or cannot continue.
pub(crate) async fn run(config: Config, data_mode: Option<u32>, queries: Handle) -> Result<(), StartError> {
    let began = Instant::now();
    let signals = Signals::catch(&STOP_SIGNALS).map_err(StartError::Other)?;
    let announce: ReadyTask = Box::new(move |config, pg, http| {
        announce_ready(config, pg, http, began.elapsed());
        Box::pin(std::future::pending())
    });
    run_with_task(config, data_mode, queries, signals, announce).await
}

/// A task that starts when a server accepts clients. It gets the addresses for PostgreSQL clients and for HTTP.
pub(crate) type ReadyTask =
    Box<dyn FnOnce(&Config, SocketAddr, SocketAddr) -> LocalBoxFuture<'static, Result<(), String>>>;

/// Runs a server like [`run`], until one of `signals` arrives or `task` ends.
pub(crate) async fn run_with_task(
    config: Config,
    data_mode: Option<u32>,
    queries: Handle,
    mut signals: Signals,
    task: ReadyTask,
) -> Result<(), StartError> {
    let start_error = |fault: String| StartError::Other(fault);
    ensure_writable(&config.data_dir)?;
    let ports = Listeners::bind(&config)?;
    let metrics = prometheus::install_recorder().map_err(|fault| start_error(fault.to_string()))?;
    let budget = MemoryBudget::for_this_machine(&config).map_err(start_error)?;
    let settings = dnode_settings(&config, &budget, &ports.rpc);
    let endpoint = settings.endpoint.clone();
    let certificates = load_peer_tls(&config, &endpoint)?;
    let encryption = load_client_tls(&config)?;

    // Listen for other dnodes before this one has started, because a new dnode learns about its cluster from them.
    let network = WireNetwork::new(&endpoint, certificates);
    let peers = tokio::spawn(serve_peers(Arc::clone(&network), ports.rpc, required_peer_uid(&config)));
    let pg_address = ports.pg.local_addr().unwrap_or(config.pg_listen);
    let http_address = ports.http.local_addr().unwrap_or(config.http_listen);
    let (site, http_task) = http::spawn(ports.http, &config).map_err(start_error)?;
    let environment = production_environment(&config, Arc::clone(&network))?;

    let node = tokio::select! {
        node = Node::start_with_status(environment, settings, site.startup.clone()) => node?,
        never = wire::reject_during_startup(&ports.pg, &site.startup) => never,
        never = report_wait_for_peers(&site.startup) => never,
        () = signals.receive() => return Ok(()),
    };

    let plane = node.plane();
    let planner_config = planner_settings(&config, &budget, queries)?;
    let mut planner =
        Planner::new(Arc::clone(&plane), &planner_config).map_err(|error| start_error(error.to_string()))?;
    workers::connect(&mut planner, &node, &network);
    let registry =
        Arc::new(SessionRegistry::new(config.pg_connections_max, config.pg_connections_reserve, config.slow_ms));
    let engine = Engine::new(plane, planner, wire::derive_verifier, engine_settings(&config, data_mode, &registry));
    let (phase, phase_receiver) = watch::channel(ServerPhase::Serving);
    let audit = AuditLog::start(&config, &node).map_err(|fault| start_error(format!("audit log: {fault}")))?;
    let backend = EngineBackend { engine: Arc::clone(&engine), node: Arc::clone(&node), audit: audit.clone() };
    let shared = WireState::new(backend, registry, encryption);

    let reset = crate::password::apply_reset(&config.data_dir, &*node.plane(), audit.as_deref()).await;
    if let Err(why) = reset.and_then(|()| shared.check_file_limit()) {
        let _ = node.shutdown(SHUTDOWN_TIMEOUT).await;
        return Err(start_error(why));
    }

    node.register_sessions(Arc::clone(&shared.registry) as Arc<dyn model::connection::Connections>);
    let mut tasks = background::spawn_tasks(&engine, &shared.registry, &node, &budget);
    tasks.spawn(restart_check::watch_files(Arc::clone(&node), config.clone(), endpoint));
    site.set_running(http::ServerComponents {
        node: Arc::clone(&node),
        engine: Arc::clone(&engine),
        budget: Arc::new(budget),
        metrics,
        wire: Arc::clone(&shared),
        phase: phase_receiver.clone(),
    });
    let serving = tokio::spawn(run_critical("PostgreSQL listener", wire::serve(ports.pg, shared, phase_receiver)));

    let outcome = tokio::select! {
        ended = task(&config, pg_address, http_address) => ended.map_err(start_error),
        why = node.wait_until_removed() => Err(start_error(why)),
        // Only a restart can fix this, and a supervisor notices the failure only if the process exits.
        why = node.wait_until_failed() => Err(start_error(why)),
        () = signals.receive() => Ok(()),
    };

    drop(tasks);
    // A second signal skips the clean shutdown. No acknowledged write is lost, because the log is replayed at the next
    // start.
    let stopped = tokio::select! {
        stopped = shut_down(&config, &node, &phase, serving, audit, Instant::now()) => stopped,
        () = signals.receive() => Err(start_error("clean shutdown aborted by a second signal".to_owned())),
    };
    http_task.abort();
    peers.abort();
    outcome.and(stopped)
}

/// Returns the settings of the dnode. Its endpoint defaults to the address of `rpc`.
fn dnode_settings(config: &Config, budget: &MemoryBudget, rpc: &TcpListener) -> cluster::Settings {
    let mut settings = config.dnode_settings(budget);
    if config.endpoint.is_empty()
        && let Ok(bound) = rpc.local_addr()
    {
        settings.endpoint = bound.to_string();
    }
    settings
}

/// Collects what the SQL engine needs to know about this process.
fn engine_settings(config: &Config, data_mode: Option<u32>, registry: &Arc<SessionRegistry>) -> EngineSettings {
    let mode = data_mode.map(|mode| ("data_directory_mode", format!("{mode:04o}")));
    let connections_max = ("max_connections", config.pg_connections_max.to_string());
    EngineSettings {
        password_length_min: config.password_length_min,
        backup_urls: config.backup_role_urls(),
        server_settings: mode.into_iter().chain([connections_max]).collect(),
        variables: Some(config.variables()),
        observer: Some(Arc::clone(registry) as _),
    }
}

/// Loads the certificates for mutual TLS between dnodes, if `rpc_tls_dir` is set.
pub(crate) fn load_peer_tls(config: &Config, endpoint: &str) -> Result<Option<Arc<PeerTls>>, StartError> {
    if config.rpc_tls_dir.is_empty() {
        return Ok(None);
    }
    let opened = PeerTls::open(Path::new(&config.rpc_tls_dir), endpoint);
    opened.map(Some).map_err(|fault| StartError::Other(format!("rpc_tls_dir: {fault}")))
}

/// Loads the TLS configuration for PostgreSQL clients. A server that other machines can reach always has one: without
/// `pg_tls_cert`, it signs a certificate itself.
pub(crate) fn load_client_tls(config: &Config) -> Result<Option<Encryption>, StartError> {
    let opened = if !config.pg_tls_cert.is_empty() {
        ServerTls::open(config.pg_tls_cert.clone().into(), config.pg_tls_key.clone().into(), "postgresql")
            .map_err(|fault| format!("pg_tls_cert, pg_tls_key: {fault}"))
    } else if config.pg_listen.ip().to_canonical().is_loopback() {
        return Ok(None);
    } else {
        let folder = config.data_dir.join("tls");
        authority::ensure_self_signed(&folder)
            .and_then(|()| ServerTls::open(folder.join(CERTIFICATE), folder.join(KEY), "postgresql"))
            .map_err(|fault| format!("the self-signed certificate in {}: {fault}", folder.display()))
    };
    let tls = opened.map_err(StartError::Other)?;
    Ok(Some(Encryption { tls, required: config.pg_tls == "required" }))
}

/// Runs an arbitrator until it receives SIGINT or SIGTERM, or its cluster drops it.
///
/// # Errors
///
/// If the arbitrator cannot start, or cannot continue.
pub(crate) async fn run_arbitrator(config: Config) -> Result<(), StartError> {
    let other = |fault: String| StartError::Other(fault);
    let mut signals = Signals::catch(&STOP_SIGNALS).map_err(other)?;
    ensure_writable(&config.data_dir)?;
    let rpc = listen(config.rpc_listen, "dnodes", "another port with -p")?;
    let budget = MemoryBudget::for_this_machine(&config).map_err(other)?;
    let settings = dnode_settings(&config, &budget, &rpc);
    let version = env!("CARGO_PKG_VERSION");
    let data = absolute_path(&config.data_dir);
    let endpoint = settings.endpoint.clone();
    stdio::print_status(format_args!(
        "marigraph {version} arbitrator is listening: start the dnodes with --set arbitrator={endpoint}   \
             [data in {}]",
        data.display()
    ));
    let network = WireNetwork::new(&endpoint, load_peer_tls(&config, &endpoint)?);
    let peers = tokio::spawn(serve_peers(Arc::clone(&network), rpc, required_peer_uid(&config)));
    let node = tokio::select! {
        node = Node::start(production_environment(&config, network)?, settings) => node?,
        () = signals.receive() => return Ok(()),
    };
    stdio::print_status(format_args!("the arbitrator belongs to cluster {:016x}", node.plane().catalog().cluster_id));
    let ended = tokio::select! {
        why = node.wait_until_removed() => Err(other(why)),
        why = node.wait_until_failed() => Err(other(why)),
        () = restart_check::watch_files(Arc::clone(&node), config, endpoint) => Ok(()),
        () = signals.receive() => Ok(()),
    };
    let stopped = node.shutdown(SHUTDOWN_TIMEOUT).await;
    peers.abort();
    ended.and(stopped.map_err(|fault| other(format!("could not sync the write-ahead log at shutdown: {fault}"))))
}

/// Forces metadata recovery from the stopped dnode that `config` describes. `gone` lists the dnodes that are
/// permanently lost.
///
/// # Errors
///
/// If the configuration is invalid, or the recovery is rejected or fails.
pub(crate) async fn force_metadata_recovery(config: &Config, gone: &[u32]) -> Result<(), StartError> {
    let settings = config.dnode_settings(&MemoryBudget::for_this_machine(config).map_err(StartError::Other)?);
    let network = WireNetwork::new(&settings.endpoint, load_peer_tls(config, &settings.endpoint)?);
    stdio::print_status(cluster::force_metadata_recovery(World::real(network), &settings, gone).await?);
    Ok(())
}

/// Records the new endpoints of all dnodes in the stopped dnode that `config` describes.
pub(crate) async fn readdress(config: &Config, endpoints: &[(model::DnodeId, String)]) -> Result<(), StartError> {
    let settings = config.dnode_settings(&MemoryBudget::for_this_machine(config).map_err(StartError::Other)?);
    let world = World::real(WireNetwork::new(&settings.endpoint, None));
    stdio::print_status(cluster::readdress(world, &settings, endpoints).await?);
    Ok(())
}

/// Returns the dependencies that a dnode uses in production, as opposed to test doubles. It reaches other dnodes over
/// `network`, and replication sources with a PostgreSQL client.
fn production_environment(config: &Config, network: Arc<WireNetwork>) -> Result<World, StartError> {
    let sources = crate::client::PgSourceConnector::new(&config.replica_passfile)
        .map_err(|reason| StartError::Other(format!("replica_passfile: {reason}")))?;
    if !config.tzdata_dir.is_empty() {
        tzdata::load_folder(config.tzdata_dir.as_ref())
            .map_err(|reason| StartError::Other(format!("tzdata_dir: {reason}")))?;
    }
    Ok(World { sources: Some(Arc::new(sources)), tzdata_version: Some(tzdata::version()), ..World::real(network) })
}

/// Returns the settings of the query planner, including its shares of the memory budget. It also deletes old temporary
/// files, so this process must already hold the lock on the data directory.
fn planner_settings(config: &Config, budget: &MemoryBudget, queries: Handle) -> Result<PlannerSettings, StartError> {
    let bytes = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
    Ok(PlannerSettings {
        target_partitions: config.query_partitions,
        // A sort or a join always holds some batches of each partition, so a small budget needs small batches.
        batch_rows: match config.query_batch_rows {
            0 => bytes(budget.queries >> 17).clamp(BATCH_ROWS.0, BATCH_ROWS.1),
            rows => rows,
        },
        memory_bytes: bytes(budget.queries),
        staging_bytes: bytes(budget.staging),
        temp: Some(prepare_temp_dir(config)?),
        threads: Some(queries),
    })
}

/// Creates an empty directory for temporary files, deleting any that a killed process left behind.
fn prepare_temp_dir(config: &Config) -> Result<TempFiles, StartError> {
    let folder = config.data_dir.join("temp");
    let failed = |fault: std::io::Error| {
        StartError::Other(format!("could not clear the directory for temporary files {}: {fault}", folder.display()))
    };
    match std::fs::remove_dir_all(&folder) {
        Err(fault) if fault.kind() != std::io::ErrorKind::NotFound => return Err(failed(fault)),
        _ => std::fs::create_dir_all(&folder).map_err(failed)?,
    }
    let disk = rustix::fs::statvfs(&folder).map_err(|fault| failed(fault.into()))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    Ok(TempFiles { bytes_max: config.temp_bytes.to_bytes(free, percent_of(free, 50)), folder })
}

/// Returns the only Unix user ID that may connect to the internal dnode port: the user that this server runs as.
/// Returns `None` if the user is not checked, because a join token or TLS protects the port or the system is not Linux.
fn required_peer_uid(config: &Config) -> Option<u32> {
    if !config.join_token.is_empty() || !config.rpc_tls_dir.is_empty() {
        return None;
    }
    if !cfg!(target_os = "linux") {
        tracing::warn!("any user of this machine can join the cluster; set join_token to prevent that");
        return None;
    }
    Some(rustix::process::geteuid().as_raw())
}

/// Serves requests from other dnodes until the task is aborted.
async fn serve_peers(network: Arc<WireNetwork>, listener: TcpListener, only_user: Option<u32>) {
    let serving = cluster::peers::wire::serve(network, listener, only_user, std::future::pending());
    if let Err(fault) = run_critical("peer listener", serving).await {
        tracing::error!(%fault, "the listener for other dnodes failed, so they can no longer reach this dnode");
    }
}

/// Shuts down cleanly: transfers the leaders, drains the client connections, then stops the dnode.
async fn shut_down(
    config: &Config,
    node: &Node,
    phase: &watch::Sender<ServerPhase>,
    mut serving: JoinHandle<()>,
    audit: Option<Arc<AuditLog>>,
    signalled_at: Instant,
) -> Result<(), StartError> {
    tracing::info!("stopping");
    phase.send_replace(ServerPhase::Leaving);
    tokio::join!(node.drain(), tokio::time::sleep(Duration::from_millis(config.stop_delay_ms)));
    phase.send_replace(ServerPhase::Draining);
    let drain_max = (SHUTDOWN_TIMEOUT - FLUSH_MIN - CANCEL_GRACE).saturating_sub(signalled_at.elapsed());
    if tokio::time::timeout(Duration::from_millis(config.drain_ms).min(drain_max), &mut serving).await.is_err() {
        phase.send_replace(ServerPhase::Stopping);
        if tokio::time::timeout(CANCEL_GRACE, &mut serving).await.is_err() {
            tracing::warn!("closing connections that did not finish within the shutdown timeout");
            serving.abort();
        }
    }
    if let Some(audit) = audit {
        audit.close().await;
    }
    let left = SHUTDOWN_TIMEOUT.saturating_sub(signalled_at.elapsed());
    node.shutdown(left)
        .await
        .map_err(|fault| StartError::Other(format!("could not sync the write-ahead log at shutdown: {fault}")))
}

/// Creates the data directory and checks that it is writable, so that the operator gets a clear message if it is not.
fn ensure_writable(directory: &Path) -> Result<(), StartError> {
    let refuse = |fault: std::io::Error| {
        let name = directory.display();
        StartError::Other(format!(
            "the data directory {name} is not writable: {fault}; fix its permissions or change data_dir"
        ))
    };
    if directory.join("dnode").is_dir() {
        let name = directory.display();
        return Err(StartError::Other(format!(
            "the data directory {name} belongs to TDengine: set data_dir to a different directory"
        )));
    }
    std::fs::create_dir_all(directory).map_err(refuse)?;
    let probe = directory.join(format!(".writable-{}", std::process::id()));
    std::fs::write(&probe, b"").and_then(|()| std::fs::remove_file(&probe)).map_err(refuse)
}

/// Returns the absolute path, for messages. A relative path is ambiguous to a reader who does not know the working
/// directory.
fn absolute_path(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns the address at which a client on this machine reaches a listener.
pub(crate) fn connectable_address(bound: SocketAddr) -> SocketAddr {
    if bound.ip().is_unspecified() { SocketAddr::from(([127, 0, 0, 1], bound.port())) } else { bound }
}

/// Prints the line that shows how to connect, and notifies the service manager that the server is ready.
fn announce_ready(config: &Config, pg: SocketAddr, http: SocketAddr, took: Duration) {
    let host = connectable_address(pg).ip();
    stdio::print_status(format_args!(
        "marigraph {} is ready ({:.1} s): psql -h {host} -p {} -U root   [http://{http}/health, data in {}]",
        env!("CARGO_PKG_VERSION"),
        took.as_secs_f64(),
        pg.port(),
        absolute_path(&config.data_dir).display(),
    ));
    if config.console == 1 {
        let address = connectable_address(http);
        stdio::print_status(format_args!("the console is at http://{address}/"));
    }
    notify_service_manager("accepting clients");
}

/// Ends the start of the service while this dnode only waits for others, because a script may start those afterwards.
async fn report_wait_for_peers(startup: &cluster::StartupStatus) -> ! {
    loop {
        notify_service_manager(&startup.next_wait_for_peers().await.replace('\n', " "));
    }
}

/// Sends the notification for which systemd waits if it started the process.
fn notify_service_manager(status: &str) {
    if let Err(fault) = sd_notify::notify(&[sd_notify::NotifyState::Ready, sd_notify::NotifyState::Status(status)]) {
        tracing::warn!(%fault, "could not notify the service manager that the server is ready");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reachable_server_signs_a_certificate_and_keeps_it() {
        let folder = tempfile::tempdir().unwrap();
        let read_certificate = |address: &str| {
            let config =
                Config { data_dir: folder.path().into(), pg_listen: address.parse().unwrap(), ..Config::default() };
            let encryption = load_client_tls(&config).unwrap()?;
            assert!(!encryption.required);
            Some(std::fs::read(folder.path().join("tls").join(CERTIFICATE)).unwrap())
        };
        assert_eq!(read_certificate("127.0.0.1:5433"), None);
        let first = read_certificate("0.0.0.0:5433").expect("other machines get TLS");
        assert_eq!(read_certificate("[::]:5433"), Some(first));
    }
}
