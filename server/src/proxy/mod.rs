//! `marigraph proxy`: a failover proxy that keeps an application's connections open when the servers behind them fail.
//!
//! Each client has one [`session`] and at most one connection to a [`server`]. The session relays messages unchanged,
//! and tracks what a failover must restore ([`state`]) and what was in flight ([`batch`], using [`action`]). The
//! [`router`] chooses a server by the health of each [`host`]. [`login`] checks clients against the [`Passfile`], and
//! [`cancel`] relays cancel requests.
//!
//! Start reading at [`session::Session::run`].

mod action;
mod batch;
mod cancel;
mod host;
mod login;
mod router;
mod server;
mod session;
mod state;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::client::passfile::Passfile;
use crate::wire::pre_auth::PreAuthPool;
use crate::wire::throttle::LoginThrottle;
use crate::{process, stdio};
use cancel::CancelRegistry;
use router::Router;

/// How long running statements and open transactions may take to finish after SIGTERM.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before accepting connections again after `accept` fails, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The flags of `marigraph proxy`.
#[derive(Args, Debug)]
pub(crate) struct ProxyArgs {
    /// The servers of the preferred site: host:port[,host:port…], or a URL with sslmode and sslrootcert.
    #[arg(long, value_name = "SERVERS")]
    primary: String,
    /// The servers of the failover site: a standby, or the other cluster of an active-active pair.
    #[arg(long, value_name = "SERVERS")]
    secondary: Option<String>,
    /// The address to listen on for clients. Client connections are not encrypted.
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:6433")]
    listen: SocketAddr,
    /// The delay between two retries to connect to a site.
    #[arg(long, value_name = "MS", default_value_t = 2000)]
    reconnect_interval_ms: u64,
    /// The number of retries for a site before the proxy fails over to the other site or reports an error.
    #[arg(long, value_name = "N", default_value_t = 3)]
    reconnect_retry_count: u32,
    /// The health check timeout: a server that does not respond to a probe within this time counts as failed. It does
    /// not limit the duration of statements.
    #[arg(long, value_name = "MS", default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..))]
    server_timeout_ms: u32,
    /// Fail back to the primary once it has been healthy for this long. Use it only with an active-active pair. Without
    /// it, the proxy leaves a writable secondary only on SIGUSR1 or when that fails.
    #[arg(long, value_name = "MS", requires = "secondary")]
    failback_after_ms: Option<u64>,
    /// A password file in the format of .pgpass, used both to authenticate clients and to log in to servers. Without
    /// it, only users without a password can connect, and only from loopback.
    #[arg(long, value_name = "FILE", env = "PGPASSFILE")]
    passfile: Option<PathBuf>,
    /// The filter for log messages on stderr, in the syntax of RUST_LOG.
    #[arg(long, value_name = "FILTER", default_value = "info")]
    pub(crate) log: String,
    /// The format of log messages.
    #[arg(long, value_name = "FORMAT", default_value = "text", value_parser = crate::logging::FORMATS)]
    pub(crate) log_format: String,
}

/// The state that all sessions share.
struct Proxy {
    router: Router,
    passfile: Passfile,
    throttle: LoginThrottle,
    cancels: CancelRegistry,
    /// True once the process has received a stop signal.
    stopping: watch::Sender<bool>,
}

/// Runs the proxy until SIGINT or SIGTERM.
///
/// # Errors
///
/// If the proxy cannot start.
pub(crate) async fn run(options: ProxyArgs) -> Result<(), String> {
    let listen_for = |kind| signal(kind).map_err(|fault| format!("cannot handle signals: {fault}"));
    let mut interrupt = listen_for(SignalKind::interrupt())?;
    let mut terminate = listen_for(SignalKind::terminate())?;
    let mut fail_back = listen_for(SignalKind::user_defined1())?;
    if options.passfile.is_none() && !options.listen.ip().is_loopback() {
        return Err(format!("--listen {} is not a loopback address, so --passfile is required", options.listen));
    }
    let proxy = Arc::new(Proxy {
        router: Router::new(&options)?,
        passfile: Passfile::open(options.passfile.clone())?,
        throttle: LoginThrottle::default(),
        cancels: CancelRegistry::default(),
        stopping: watch::Sender::new(false),
    });
    let listener = process::listen(options.listen, "clients", "--listen").map_err(|fault| fault.to_string())?;
    stdio::print_status(format_args!(
        "marigraph proxy is ready on {}",
        listener.local_addr().unwrap_or(options.listen)
    ));

    let mut sessions = JoinSet::new();
    let follow_operator = async {
        while fail_back.recv().await.is_some() {
            proxy.router.fail_back("the operator sent SIGUSR1");
        }
    };
    tokio::select! {
        () = accept_clients(listener, &proxy, &mut sessions) => {}
        () = proxy.router.monitor() => {}
        () = follow_operator => {}
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    proxy.stopping.send_replace(true);
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, sessions.join_all()).await;
    Ok(())
}

/// Accepts clients and starts a task for each. As in a server, a pre-authentication pool limits the connections that
/// have not logged in.
async fn accept_clients(listener: TcpListener, proxy: &Arc<Proxy>, sessions: &mut JoinSet<()>) {
    let lobby = PreAuthPool::new(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX));
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                let guest = lobby.acquire(&stream).await;
                sessions.spawn(login::serve(Arc::clone(proxy), stream, address, guest));
            }
            Err(fault) => {
                tracing::warn!(%fault, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
        while sessions.try_join_next().is_some() {}
    }
}
