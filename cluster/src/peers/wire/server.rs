//! Answering other dnodes.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use model::level;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tonic::body::Body;
use tonic::codegen::http;
use tonic::codegen::{BoxFuture, Service as HttpService};
use tonic::server::{Grpc, ServerStreamingService, UnaryService};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use super::{CALL, Envelope, MESSAGE_BYTES_MAX, PROTOCOL, Raw, SCAN, SCAN_NEAR, WireNetwork, frames, local_user};
use crate::peers::{Caller, Service};
use crate::raft::types::{decode, decode_first, encode};

/// Between two probes of a silent connection, and until an unanswered one ends it: its answer may stand behind much that is
/// sent over a slow link.
const PROBE: Duration = Duration::from_secs(5);
const PROBE_BEHIND_BULK: Duration = Duration::from_secs(30);
/// Bytes that a peer may send ahead, for each request and for all of a connection.
const AHEAD_BYTES: u32 = 8 << 20;
const CONNECTION_AHEAD_BYTES: u32 = (1 << 31) - 1;
/// Handshakes at a time; who connects beyond them waits.
const HANDSHAKES_MAX: usize = 256;
/// Until the operator hears of the same refusal again, and of how many it is remembered.
const TELL_AGAIN: Duration = Duration::from_secs(60);
const REFUSALS_MAX: usize = 256;
/// Between two looks at how long this dnode's certificate lasts.
const LOOK_AT_END: Duration = Duration::from_secs(24 * 3600);

/// Answers other dnodes on `listener` until `stop` is there. What is asked before the dnode is up is refused as unavailable.
/// Without certificates, `only_user` names the one operating-system user whose processes are served.
///
/// # Errors
///
/// If the listener fails.
pub async fn serve(
    network: Arc<WireNetwork>,
    listener: TcpListener,
    only_user: Option<u32>,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let server = Server::builder()
        .initial_stream_window_size(AHEAD_BYTES)
        .initial_connection_window_size(CONNECTION_AHEAD_BYTES)
        .http2_keepalive_interval(Some(PROBE))
        .http2_keepalive_timeout(Some(PROBE_BEHIND_BULK));
    let Some(tls) = network.tls.clone() else {
        let incoming = admit(incoming, move |stream| check_user(stream, only_user));
        return server.serve_with_incoming_shutdown(Routes(network), incoming, stop).await.map_err(io::Error::other);
    };
    let acceptor = Arc::clone(&tls);
    let incoming = admit(incoming, move |stream| {
        let tls = Arc::clone(&acceptor);
        async move { tls.accept(stream).await }
    });
    let serving = server.serve_with_incoming_shutdown(Routes(network), incoming, stop);
    let looking = async {
        loop {
            tokio::time::sleep(LOOK_AT_END).await;
            tls.warn_of_end();
        }
    };
    tokio::select! {
        served = serving => served.map_err(io::Error::other),
        () = looking => Ok(()),
    }
}

/// Returns the connections that pass `check`, and logs the others. No request of those is read.
fn admit<T, F: Future<Output = io::Result<T>>>(
    incoming: TcpIncoming,
    check: impl Fn(TcpStream) -> F,
) -> impl Stream<Item = io::Result<T>> {
    let refusals = Arc::new(Refusals::default());
    let checks = incoming.map(move |accepted| {
        let refusals = Arc::clone(&refusals);
        let checking = accepted.map(|stream| (stream.peer_addr(), check(stream)));
        async move {
            let (peer, checking) = match checking {
                Ok(checking) => checking,
                Err(fault) => return Some(Err(fault)),
            };
            match (checking.await, peer) {
                (Ok(stream), _) => Some(Ok(stream)),
                (Err(fault), Ok(peer)) => {
                    refusals.tell(peer.ip(), fault.to_string());
                    None
                }
                (Err(_), Err(_)) => None,
            }
        }
    });
    checks.buffer_unordered(HANDSHAKES_MAX).filter_map(std::future::ready)
}

/// Refuses a connection that does not come from a process of `only_user`.
async fn check_user(stream: TcpStream, only_user: Option<u32>) -> io::Result<TcpStream> {
    let Some(allowed) = only_user else { return Ok(stream) };
    let (client, server) = (stream.peer_addr()?, stream.local_addr()?);
    let owner = match tokio::task::spawn_blocking(move || local_user::find_owner(client, server)).await? {
        Ok(owner) if owner == allowed => return Ok(stream),
        Ok(owner) => format!("it comes from operating-system user {owner}"),
        Err(error) => format!("its operating-system user is unknown ({error})"),
    };
    Err(io::Error::other(format!(
        "{owner}; without join_token or rpc_tls_dir only user {allowed}, who runs this server, is served"
    )))
}

/// What the operator was told of connections that were refused: whoever is refused comes again at once.
#[derive(Default)]
struct Refusals(Mutex<HashMap<(IpAddr, String), Instant>>);

impl Refusals {
    fn tell(&self, peer: IpAddr, why: String) {
        let mut told = self.0.lock();
        let key = (peer, why);
        if told.get(&key).is_some_and(|last| last.elapsed() < TELL_AGAIN) {
            return;
        }
        if told.len() >= REFUSALS_MAX {
            told.clear();
        }
        tracing::warn!(%peer, why = key.1, "a connection to the port for dnodes is refused");
        told.insert(key, Instant::now());
    }
}

/// Takes requests to their methods.
#[derive(Clone)]
struct Routes(Arc<WireNetwork>);

impl HttpService<http::Request<Body>> for Routes {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let network = Arc::clone(&self.0);
        Box::pin(async move {
            let mut grpc = Grpc::new(Raw)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX);
            Ok(match request.uri().path() {
                CALL => grpc.unary(Calls(network), request).await,
                path @ (SCAN | SCAN_NEAR) => {
                    let scans = Scans { network, near: path == SCAN_NEAR };
                    grpc.server_streaming(scans, request).await
                }
                other => Status::unimplemented(format!("no method {other}")).into_http(),
            })
        })
    }
}

/// The dnode that answers, if it is up.
fn service(network: &WireNetwork) -> Result<Arc<dyn Service>, Status> {
    // Aborted and not unavailable: the caller is to know that nothing was done.
    network.service().ok_or_else(|| Status::aborted("the dnode is not up yet"))
}

/// What came and who says it, if we understand it.
fn open<T: for<'de> serde::Deserialize<'de>>(bytes: &[u8]) -> Result<(Caller, T), Status> {
    let damaged = |error: io::Error| Status::invalid_argument(error.to_string());
    // The version stands first, so that a message of a newer one is named and not taken for damage.
    let (protocol,): (u16,) = decode(bytes).map_err(damaged)?;
    let speaks = u32::from(protocol.saturating_sub(PROTOCOL));
    if speaks > level::NEWEST {
        return Err(Status::failed_precondition(format!(
            "the cluster is at level {speaks}, this dnode's version knows up to {}: install a newer marigraph on it",
            level::NEWEST
        )));
    }
    let (Envelope { caller: identity, body, .. }, rest) = decode_first(bytes).map_err(damaged)?;
    let knows = if rest.is_empty() { level::FIRST } else { decode(rest).map_err(damaged)? };
    Ok((Caller { identity, knows, speaks }, body))
}

/// One request, one answer.
struct Calls(Arc<WireNetwork>);

impl UnaryService<Bytes> for Calls {
    type Response = Bytes;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Bytes>, Status>> + Send>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let network = Arc::clone(&self.0);
        Box::pin(async move {
            let (caller, body) = open::<crate::peers::Request>(request.get_ref())?;
            let answer = service(&network)?.answer(&caller, body).await;
            Ok(Response::new(encode(&answer)))
        })
    }
}

/// One request, many frames.
struct Scans {
    network: Arc<WireNetwork>,
    /// The request begins with what the replica must have reached.
    near: bool,
}

impl ServerStreamingService<Bytes> for Scans {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Self::ResponseStream>, Status>> + Send>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let (network, near) = (Arc::clone(&self.network), self.near);
        Box::pin(async move {
            let (caller, reached, body) = match near {
                true => open(request.get_ref()).map(|(caller, (reached, body))| (caller, Some(reached), body))?,
                false => open(request.get_ref()).map(|(caller, body)| (caller, None, body))?,
            };
            let (vgroup, request) =
                frames::unpack(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
            let rows = service(&network)?.scan(&caller, vgroup, reached, request).await;
            Ok(Response::new(frames::send(rows).map(Ok).boxed()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Identity;
    use crate::peers::{Network, Request};

    /// Who is upgraded first speaks with dnodes of the first release, whose envelope had nothing behind it.
    #[test]
    fn the_first_release_is_understood_and_understands_until_the_level_is_raised() {
        let network = WireNetwork::new("a:1", None);
        let identity = Identity { cluster_id: 7, dnode: model::DnodeId(2), uuid: 9 };
        let first = encode(&Envelope { protocol: 1, caller: identity, body: Request::Status });
        let (caller, body) = open::<Request>(&first).expect("is understood");
        assert_eq!(caller, Caller { identity, knows: 0, speaks: 0 });
        assert!(matches!(body, Request::Status), "{body:?}");

        let mut own = Caller { identity, knows: level::NEWEST, speaks: 0 };
        network.introduce(own);
        let said = encode(&network.envelope(Request::Status));
        assert_eq!(said[..first.len()], first[..], "the first release reads so far");
        assert_eq!(open::<Request>(&said).expect("is understood").0, own);

        own.speaks = level::NEWEST + 1;
        network.introduce(own);
        let refused = open::<Request>(&encode(&network.envelope(Request::Status))).expect_err("needs a newer version");
        assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
        assert!(refused.message().contains("install a newer marigraph"), "{refused}");
    }
}
