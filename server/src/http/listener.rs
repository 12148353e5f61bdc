//! Accepts HTTP connections, with or without TLS, and limits their number and their idle time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use cluster::tls::ServerTls;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;

use crate::wire::ACCEPT_PAUSE;
use crate::wire::local_account::LocalAccount;
use crate::wire::pre_auth::{PendingConnection, PreAuthPool};

/// The maximum number of connections. A low open file limit reduces it.
const CONNECTIONS_MAX: u64 = 1024;
const HEADER_BYTES_MAX: usize = 16 << 10;
/// The maximum size of a connection's read buffer.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// The time within which a new connection must send the headers of a request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for later requests. Clients close idle connections sooner, so that no request meets a closing one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(330);
/// The time for which the rest of a refused request is discarded. Closing at once could destroy the response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// The other end of a request. Its connection counts as busy as long as a clone of this exists.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    pub(super) is_encrypted: bool,
    server_address: Option<SocketAddr>,
    account: Arc<tokio::sync::OnceCell<LocalAccount>>,
    /// Never has a new value. Its sender is dropped when the connection ends.
    busy: watch::Receiver<()>,
}

impl Peer {
    /// Waits until the connection has ended.
    pub(super) async fn until_disconnected(&mut self) {
        let _ = self.busy.changed().await;
    }

    /// Returns the account of a client on this machine. It is looked up once for each connection.
    pub(super) async fn find_account(&self) -> LocalAccount {
        *self.account.get_or_init(|| LocalAccount::find(self.address, self.server_address)).await
    }
}

/// Serves connections until the task is dropped. At the limit, a new connection replaces the one that is idle longest.
pub(super) async fn serve(listener: TcpListener, tls: Option<Arc<ServerTls>>, router: Router) {
    let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let slots = PreAuthPool::with_slots((files_max / 4).clamp(1, CONNECTIONS_MAX) as usize);
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                let connection = HttpConnection {
                    slot: slots.acquire_slot().await,
                    server_address: stream.local_addr().ok(),
                    address,
                    router: router.clone(),
                };
                while connections.try_join_next().is_some() {}
                connections.spawn(connection.negotiate_tls(stream, tls.clone()));
            }
            Err(fault) => {
                tracing::warn!(%fault, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

struct HttpConnection {
    slot: PendingConnection,
    address: SocketAddr,
    server_address: Option<SocketAddr>,
    router: Router,
}

impl HttpConnection {
    /// Waits for the client. Returns `None` after `limit`, or if a new connection needs the slot.
    async fn await_client<T>(&self, limit: Duration, event: impl Future<Output = T>) -> Option<T> {
        timeout(limit, self.slot.await_client(event)).await.ok()?.ok()
    }

    async fn negotiate_tls(self, stream: TcpStream, tls: Option<Arc<ServerTls>>) {
        let (mut first, _) = ([0], stream.set_nodelay(true));
        if self.await_client(FIRST_REQUEST_TIMEOUT, stream.peek(&mut first)).await.is_none() {
            return;
        }
        let Some(tls) = tls.filter(|_| first == [TLS_HANDSHAKE]) else {
            return self.serve_requests(stream, false).await;
        };
        match self.await_client(FIRST_REQUEST_TIMEOUT, Box::pin(tls.accept(stream))).await {
            Some(Ok((stream, _))) => self.serve_requests(Box::new(stream), true).await,
            Some(Err(fault)) => tracing::info!(peer = %self.address, %fault, "could not negotiate TLS for HTTP"),
            None => {}
        }
    }

    async fn serve_requests(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin + Send, is_encrypted: bool) {
        let busy = watch::Sender::new(());
        let started = tokio::sync::Notify::new();
        let router = TowerToHyperService::new(self.router.clone());
        let account = Arc::default();
        let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
            let peer = Peer {
                address: self.address,
                server_address: self.server_address,
                account: Arc::clone(&account),
                is_encrypted,
                busy: busy.subscribe(),
            };
            started.notify_one();
            request.extensions_mut().insert(peer.clone());
            // A disconnect drops this future, but must not stop a write halfway. The request's guard decides that.
            let handling = tokio::spawn(router.call(request));
            async move {
                let Ok(response) = handling.await?;
                drop(peer);
                metrics::counter!("marigraph_http_requests_total", "status" => response.status().as_str().to_owned())
                    .increment(1);
                Ok::<_, JoinError>(response)
            }
        });

        // Every request holds a receiver of `busy`, so the idle time counts only while none is running.
        let until_idle = async {
            let mut limit = FIRST_REQUEST_TIMEOUT;
            while self.await_client(limit, started.notified()).await.is_some() {
                busy.closed().await;
                limit = IDLE_TIMEOUT;
            }
        };

        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.max_buf_size(BUFFER_BYTES_MAX).max_header_size(HEADER_BYTES_MAX);
        tokio::select! {
            biased;
            _ = builder.serve_connection(TokioIo::new(&mut stream), service) => {}
            () = until_idle => return,
        }

        // Dropping the sender tells the requests that are still running that the connection has ended.
        drop(busy);
        let linger = async {
            let _ = stream.shutdown().await;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        self.await_client(LINGER_TIMEOUT, linger).await;
    }
}
