//! The client side of the peer protocol: sends requests and scans to other dnodes.

use std::io;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use hyper_util::rt::TokioIo;
use model::scan::{RowStream, ScanRequest};
use model::{Error, Result, VgroupId};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::client::Grpc;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, ConnectError, Status};

use super::frames::{self, Frame, FrameDecoder};
use super::resolver::Resolver;
use super::{BytesCodec, CALL_PATH, FOLLOWER_SCAN_PATH, MESSAGE_BYTES_MAX, SCAN_PATH, WireNetwork, unreachable_error};
use crate::codec::{decode, encode};
use crate::peers::lanes::{Lane, Transport, await_while_alive};
use crate::peers::links::{Links, Route};
use crate::peers::{FollowerReadTarget, Request, Response, Unreachable};
use crate::tls::PeerTls;

/// Used both as the interval between keep-alive pings and as the timeout of each ping, so a hung peer is detected after
/// twice this time.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The timeout of a keep-alive ping on connections that carry bulk data, where the ping may be queued for seconds on a
/// slow network.
const BULK_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The HTTP/2 flow control window for the response to one request other than a scan.
const CALL_WINDOW_BYTES: u32 = 8 << 20;
/// The HTTP/2 flow control window for the results of one scan.
const SCAN_WINDOW_BYTES: u32 = 1 << 20;
/// The HTTP/2 flow control window for a whole connection. It is effectively unlimited, because otherwise a few stalled
/// scans would block all others.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// A connection to a dnode, with or without TLS.
trait PeerStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> PeerStream for T {}

/// Opens the connections of a gRPC channel.
#[derive(Clone)]
struct PeerConnector {
    endpoint: String,
    resolver: Arc<Resolver>,
    tls: Option<Arc<PeerTls>>,
}

impl Service<Uri> for PeerConnector {
    type Response = TokioIo<Box<dyn PeerStream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { endpoint, resolver, tls } = self.clone();
        Box::pin(async move {
            let stream = resolver.connect(&endpoint).await?;
            let stream: Box<dyn PeerStream> = match tls {
                Some(tls) => Box::new(tls.connect(&endpoint, stream).await?),
                None => Box::new(stream),
            };
            Ok(TokioIo::new(stream))
        })
    }
}

impl Transport for WireNetwork {
    fn send_request<'a>(
        &'a self,
        route: &'a Route<'a>,
        lane: Lane,
        request: Request,
    ) -> BoxFuture<'a, std::result::Result<Response, Unreachable>> {
        Box::pin(async move {
            let endpoint = route.endpoint;
            let message = self.address(route, lane, encode(&self.envelope(request)));
            let mut grpc = self.client(route.first_hop(), lane).await?;
            let answer = grpc.unary(message, PathAndQuery::from_static(CALL_PATH), BytesCodec).await;
            let answer = answer
                .inspect_err(|status| self.reconnect_if_misdirected(endpoint, status))
                .map_err(|status| status_to_unreachable(endpoint, &status))?
                .into_inner();
            decode(&answer).map_err(|error| unreachable_error(endpoint, error, true))
        })
    }

    fn links(&self) -> &Links {
        &self.links
    }

    fn list_peers(&self) -> Vec<String> {
        self.service().map(|service| service.list_peers()).unwrap_or_default()
    }

    fn disconnect(&self, endpoint: &str) {
        self.channels.lock().retain(|(to, lane), _| to != endpoint || matches!(lane, Lane::Calls | Lane::Probes));
    }
}

impl WireNetwork {
    pub(super) fn channel(&self, endpoint: &str, lane: Lane) -> std::result::Result<Channel, Unreachable> {
        let mut channels = self.channels.lock();
        let key = (endpoint.to_owned(), lane);
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let to = Endpoint::from_shared(format!("http://{endpoint}"));
        let to = to.map_err(|error| unreachable_error(endpoint, format!("invalid address: {error}"), false))?;
        let to = to
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(match lane {
                Lane::Calls | Lane::Probes => KEEP_ALIVE,
                Lane::Log | Lane::Bulk | Lane::Scans => BULK_KEEP_ALIVE_TIMEOUT,
            })
            .keep_alive_while_idle(true)
            .initial_stream_window_size(match lane {
                Lane::Calls | Lane::Log | Lane::Bulk | Lane::Probes => CALL_WINDOW_BYTES,
                Lane::Scans => SCAN_WINDOW_BYTES,
            })
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let resolver = Arc::clone(&self.resolver);
        let tls = self.tls.clone();
        let channel = to.connect_with_connector_lazy(PeerConnector { endpoint: endpoint.to_owned(), resolver, tls });
        channels.insert(key, channel.clone());
        Ok(channel)
    }

    fn address(&self, route: &Route<'_>, lane: Lane, message: Bytes) -> tonic::Request<Bytes> {
        let mut request = tonic::Request::new(message);
        self.add_route_headers(route, lane, request.metadata_mut());
        request
    }

    async fn client(&self, endpoint: &str, lane: Lane) -> std::result::Result<Grpc<Channel>, Unreachable> {
        let grpc = Grpc::new(self.channel(endpoint, lane)?);
        let mut grpc = grpc.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX);
        grpc.ready().await.map_err(|error| unreachable_error(endpoint, error, false))?;
        Ok(grpc)
    }

    /// Starts a scan on the dnode at `endpoint` and returns its rows. The outer error is a network failure, and the
    /// inner one comes from the dnode.
    pub(super) async fn start_scan(
        &self,
        endpoint: &str,
        vgroup: VgroupId,
        reached: Option<FollowerReadTarget>,
        request: ScanRequest,
    ) -> std::result::Result<Result<RowStream>, Unreachable> {
        let body = frames::pack(vgroup, request).map_err(|error| unreachable_error(endpoint, error, false))?;
        let (path, message) = match reached {
            None => (SCAN_PATH, encode(&self.envelope(body))),
            Some(reached) => (FOLLOWER_SCAN_PATH, encode(&self.envelope((reached, body)))),
        };

        let route = self.links.choose_route(endpoint);
        let mut grpc = self.client(route.first_hop(), Lane::Scans).await?;
        let path = PathAndQuery::from_static(path);
        let opening = async {
            let answer = grpc.server_streaming(self.address(&route, Lane::Scans, message), path, BytesCodec).await;
            let stream = answer
                .inspect_err(|status| self.reconnect_if_misdirected(endpoint, status))
                .map_err(|status| status_to_unreachable(endpoint, &status))?
                .into_inner();
            let mut frames = FrameDecoder::new(stream.boxed());
            let first = frames.next().await;
            Ok((first, frames))
        };
        let (first, frames) = await_while_alive(self, &route, opening).await?;

        // The first frame reports whether the scan has started. An error before that is an error of the request.
        match first {
            Some(Ok(Frame::Started)) => Ok(Ok(into_row_stream(frames, route, self.weak_self.clone()))),
            Some(Ok(Frame::Failed(error))) => Ok(Err(error)),
            Some(Ok(Frame::Rows(_))) => {
                Err(unreachable_error(endpoint, "received rows before the start of the scan", true))
            }
            Some(Err(error)) => Err(unreachable_error(endpoint, error, true)),
            None => Err(unreachable_error(endpoint, "the stream ended before the scan started", true)),
        }
    }
}

/// Returns the batches of a started scan. An interrupted stream yields an error, so that it is never mistaken for the
/// end.
fn into_row_stream(
    frames: FrameDecoder<BoxStream<'static, std::result::Result<Bytes, Status>>>,
    route: Route<'_>,
    network: Weak<WireNetwork>,
) -> RowStream {
    let source = (route.endpoint.to_owned(), route.relay, network);
    let broken = |endpoint: &str, why: String| -> Error { Error::interrupted_scan(endpoint).with_detail(why) };
    Box::pin(futures::stream::unfold(Some((frames, source)), move |state| async move {
        let (mut frames, source) = state?;
        let (endpoint, relay, network) = &source;
        let next = async { Ok(frames.next().await) };
        let next = match network.upgrade() {
            Some(network) => await_while_alive(&*network, &Route { endpoint, relay: relay.clone() }, next).await,
            None => next.await,
        };
        match next {
            Ok(None) => None,
            Ok(Some(Ok(Frame::Rows(batch)))) => Some((Ok(batch), Some((frames, source)))),
            Ok(Some(Ok(Frame::Failed(error)))) => Some((Err(error), None)),
            Ok(Some(Ok(Frame::Started))) => {
                Some((Err(broken(endpoint, "received the start of the scan twice".to_owned())), None))
            }
            Ok(Some(Err(why))) => Some((Err(broken(endpoint, why)), None)),
            Err(unreachable) => Some((Err(broken(endpoint, unreachable.why)), None)),
        }
    }))
}

/// Converts a gRPC failure to [`Unreachable`]. The request counts as not sent if no connection was made, or if the
/// status shows that the peer rejected it.
pub(super) fn status_to_unreachable(endpoint: &str, status: &Status) -> Unreachable {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = std::error::Error::source(status);
    let mut connected = true;
    let mut why = status.message().to_owned();
    while let Some(error) = cause {
        connected &= !error.is::<ConnectError>();
        // Keep only the innermost cause. The outer errors add no information.
        why = error.to_string();
        cause = error.source();
    }
    let refused =
        matches!(status.code(), Code::Aborted | Code::InvalidArgument | Code::FailedPrecondition | Code::Unimplemented);
    unreachable_error(endpoint, why, connected && !refused)
}
