//! The server side of the peer protocol: accepts connections from other dnodes and handles their requests.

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
use model::feature_level;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tonic::body::Body;
use tonic::codegen::http;
use tonic::codegen::{BoxFuture, Service as HttpService};
use tonic::server::{Grpc, ServerStreamingService, UnaryService};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use super::relay::RELAY_HEADER;
use super::{
    BASE_PROTOCOL_VERSION, BytesCodec, CALL_PATH, Envelope, FOLLOWER_SCAN_PATH, MESSAGE_BYTES_MAX, PEER_SERVICE,
    SCAN_PATH, WireNetwork, frames, local_user,
};
use crate::codec::{decode, decode_prefix, encode};
use crate::peers::{Caller, Service};

/// The interval between keep-alive pings on an idle connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of a keep-alive ping. It is long because the reply may be queued after bulk data on a slow network.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The HTTP/2 flow control window for one incoming request.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// The HTTP/2 flow control window for a whole connection: the largest that the protocol allows.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// The most requests of a connection that may be cancelled before they are read. A query with stages cancels hundreds
/// at once, and the default of 20 would then close the connection that other queries use too.
const EARLY_CANCELLATIONS_MAX: usize = 1 << 14;
/// The maximum number of concurrent handshakes. Further connections wait.
const HANDSHAKES_MAX: usize = 256;
/// The minimum time between two log messages about connections refused from the same address for the same reason.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of refused connections that are remembered in order to suppress repeated log messages.
const REJECTIONS_MAX: usize = 256;

/// Serves other dnodes on `listener` until `stop` completes. Requests that arrive before the dnode has started are
/// rejected. Without certificates, `only_user` restricts connections to the processes of one operating-system user.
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
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_pending_accept_reset_streams(Some(EARLY_CANCELLATIONS_MAX))
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT));
    let Some(tls) = network.tls.clone() else {
        let incoming = filter_connections(incoming, move |stream| check_user(stream, only_user));
        return server.serve_with_incoming_shutdown(Routes(network), incoming, stop).await.map_err(io::Error::other);
    };
    let incoming = filter_connections(incoming, move |stream| {
        let tls = Arc::clone(&tls);
        async move { tls.accept(stream).await }
    });
    server.serve_with_incoming_shutdown(Routes(network), incoming, stop).await.map_err(io::Error::other)
}

/// Returns the connections that pass `check`. The others are logged and closed before any request is read.
fn filter_connections<T, F: Future<Output = io::Result<T>>>(
    incoming: TcpIncoming,
    check: impl Fn(TcpStream) -> F,
) -> impl Stream<Item = io::Result<T>> {
    let refusals = Arc::new(RejectionLog::default());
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
                    refusals.record(peer.ip(), fault.to_string());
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
    let client = stream.peer_addr()?;
    let server = stream.local_addr()?;
    let owner = match tokio::task::spawn_blocking(move || local_user::find_owner(client, server)).await? {
        Ok(owner) if owner == allowed => return Ok(stream),
        Ok(owner) => format!("the connection comes from operating-system user {owner}"),
        Err(error) => format!("the operating-system user of the connection is unknown ({error})"),
    };
    Err(io::Error::other(format!(
        "{owner}; without join_token or rpc_tls_dir, only user {allowed}, who runs this server, may connect"
    )))
}

/// Rate-limits the logging of refused connections, because a refused peer retries immediately.
#[derive(Default)]
struct RejectionLog(Mutex<HashMap<(IpAddr, String), Instant>>);

impl RejectionLog {
    fn record(&self, peer: IpAddr, why: String) {
        let mut logged_at = self.0.lock();
        let key = (peer, why);
        if logged_at.get(&key).is_some_and(|last| last.elapsed() < REJECTION_LOG_INTERVAL) {
            return;
        }
        if logged_at.len() >= REJECTIONS_MAX {
            logged_at.clear();
        }
        tracing::warn!(%peer, why = key.1, "refused a connection to the peer port");
        logged_at.insert(key, Instant::now());
    }
}

/// Routes gRPC requests to their handlers.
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
            if request.headers().contains_key(RELAY_HEADER) {
                return Ok(network.relay(request).await.unwrap_or_else(Status::into_http));
            }
            if let Err(refusal) = network.check_addressee(request.headers()) {
                return Ok(refusal.into_http());
            }
            let mut grpc = Grpc::new(BytesCodec)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX);
            Ok(match request.uri().path() {
                CALL_PATH => grpc.unary(CallHandler(network), request).await,
                path @ (SCAN_PATH | FOLLOWER_SCAN_PATH) => {
                    let scans = ScanHandler { network, is_follower_read: path == FOLLOWER_SCAN_PATH };
                    grpc.server_streaming(scans, request).await
                }
                other if other.starts_with(PEER_SERVICE) => {
                    Status::unimplemented(format!("unknown method {other}")).into_http()
                }
                _ => network.answer_worker(request).await.unwrap_or_else(Status::into_http),
            })
        })
    }
}

/// Returns the dnode's request handler, or an error if the dnode has not started.
pub(super) fn service(network: &WireNetwork) -> Result<Arc<dyn Service>, Status> {
    // The status is `aborted` rather than `unavailable`, so that the caller knows that the request had no effect.
    network.service().ok_or_else(|| Status::aborted("the dnode has not started yet"))
}

/// Decodes an envelope into the caller and the request. Rejects a protocol version that is too new.
pub(super) fn decode_envelope<T: for<'de> serde::Deserialize<'de>>(bytes: &[u8]) -> Result<(Caller, T), Status> {
    let damaged = |error: io::Error| Status::invalid_argument(error.to_string());
    // The version comes first, so that a newer message is reported as such and not as corrupt.
    let (protocol,): (u16,) = decode(bytes).map_err(damaged)?;
    let speaks = u32::from(protocol.saturating_sub(BASE_PROTOCOL_VERSION));
    if speaks > feature_level::NEWEST {
        return Err(Status::failed_precondition(format!(
            "the cluster is at feature level {speaks}, but this dnode supports only up to {}: install a \
                 newer marigraph on it",
            feature_level::NEWEST
        )));
    }
    let (Envelope { caller: identity, body, .. }, rest) = decode_prefix(bytes).map_err(damaged)?;
    let (knows, rest) =
        if rest.is_empty() { (feature_level::FIRST, rest) } else { decode_prefix(rest).map_err(damaged)? };
    let token = if rest.is_empty() { None } else { decode(rest).map_err(damaged)? };
    Ok((Caller { identity, supported_level: knows, cluster_level: speaks, token }, body))
}

/// The gRPC handler for requests with a single response.
struct CallHandler(Arc<WireNetwork>);

impl UnaryService<Bytes> for CallHandler {
    type Response = Bytes;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Bytes>, Status>> + Send>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let network = Arc::clone(&self.0);
        Box::pin(async move {
            let (caller, body) = decode_envelope::<crate::peers::Request>(request.get_ref())?;
            let answer = service(&network)?.handle_request(&caller, body).await;
            Ok(Response::new(encode(&answer)))
        })
    }
}

/// The gRPC handler for scans, which respond with a stream of frames.
struct ScanHandler {
    network: Arc<WireNetwork>,
    /// Whether this is a follower scan, whose request starts with the index that the replica must have applied.
    is_follower_read: bool,
}

impl ServerStreamingService<Bytes> for ScanHandler {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Self::ResponseStream>, Status>> + Send>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        let network = Arc::clone(&self.network);
        let near = self.is_follower_read;
        Box::pin(async move {
            let (caller, reached, body) = match near {
                true => {
                    decode_envelope(request.get_ref()).map(|(caller, (reached, body))| (caller, Some(reached), body))?
                }
                false => decode_envelope(request.get_ref()).map(|(caller, body)| (caller, None, body))?,
            };
            let (vgroup, request) =
                frames::unpack(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
            let rows = service(&network)?.scan(&caller, vgroup, reached, request).await;
            Ok(Response::new(frames::encode_stream(rows).map(Ok).boxed()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Identity;
    use crate::peers::{Network, Request};

    /// A dnode of the first release sends nothing after the envelope, and must be told that it is too old.
    #[test]
    fn envelope_tells_the_levels_of_older_and_newer_callers() {
        let network = WireNetwork::new("a:1", None);
        let identity = Identity { cluster_id: 7, dnode: model::DnodeId(2), uuid: 9 };
        let first = encode(&Envelope { protocol: 1, caller: identity, body: Request::Status });
        let (caller, body) = decode_envelope::<Request>(&first).expect("is understood");
        assert_eq!(caller, Caller { identity, supported_level: 0, cluster_level: 0, token: None });
        assert!(matches!(body, Request::Status), "{body:?}");

        let mut sender =
            Caller { identity, supported_level: feature_level::NEWEST, cluster_level: 0, token: Some([5; 32]) };
        network.set_caller(sender);
        let message = encode(&network.envelope(Request::Status));
        assert_eq!(message[..first.len()], first[..], "the first release reads so far");
        assert_eq!(decode_envelope::<Request>(&message).expect("is understood").0, sender);

        sender.cluster_level = feature_level::NEWEST + 1;
        network.set_caller(sender);
        let refused =
            decode_envelope::<Request>(&encode(&network.envelope(Request::Status))).expect_err("needs a newer version");
        assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
        assert!(refused.message().contains("install a newer marigraph"), "{refused}");
    }
}
