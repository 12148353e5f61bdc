//! The network between dnodes in different processes: gRPC with Marigraph's own message encoding.
//!
//! [`client`] sends requests and [`server`] handles them. Each request is wrapped in an [`Envelope`], scan results are
//! streamed as [`frames`], and [`heartbeats`] are batched. Each [`Lane`] to a peer is one HTTP/2 connection, which
//! provides flow control, keep-alive and multiplexing, and is reopened when it breaks. If certificates are configured,
//! both sides authenticate with them. A third dnode can [`relay`] the requests on a link that fails. Start reading at
//! [`WireNetwork`].

mod addressee;
mod client;
mod frames;
mod heartbeats;
pub mod local_user;
mod relay;
mod resolver;
mod server;
mod workers;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};
use futures::future::BoxFuture;
use model::VgroupId;
use model::scan::{RowStream, ScanRequest};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;

use super::lanes::{Lane, Lanes};
use super::links::{LinkFaults, Links};
use super::{Caller, FollowerReadTarget, Heartbeat, Network, Request, Response, Service, TokenDigest, Unreachable};
use crate::identity::Identity;
use crate::tls::PeerTls;

pub use server::serve;
pub use workers::WorkerHandler;

/// The version of the protocol between dnodes at feature level 0. The version in a request is the sum of this number
/// and the cluster's feature level. A dnode rejects requests whose version is too new for it.
const BASE_PROTOCOL_VERSION: u16 = 1;

/// The maximum size of a message. The largest messages are batches of log entries, each of at most 8 MiB.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// The start of the paths below. All other paths belong to the query [`workers`].
const PEER_SERVICE: &str = "/marigraph.Peer/";
/// The gRPC path for requests.
const CALL_PATH: &str = "/marigraph.Peer/Call";
/// The gRPC path for scans on a leader.
const SCAN_PATH: &str = "/marigraph.Peer/Scan";
/// The gRPC path for follower scans, which specify the index that the replica must have applied.
const FOLLOWER_SCAN_PATH: &str = "/marigraph.Peer/ScanNear";

/// A request or scan together with the caller's identity.
///
/// On the wire, the newest feature level that the caller supports is appended after this struct, followed by the
/// digest of the caller's `join_token`. A caller that lacks them is still decoded, to tell it that it is too old.
#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    protocol: u16,
    caller: Identity,
    body: T,
}

/// The reachability of a peer, used for logging.
struct Reachability {
    last_response: Instant,
    is_unreachable: bool,
}

/// The time without a response after which a peer is logged as unreachable. One slow response must not be enough.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

/// A dnode's gRPC connections to the other dnodes.
pub struct WireNetwork {
    /// A handle to this network, for tasks that outlive a call.
    weak_self: Weak<Self>,
    /// This dnode's endpoint. Requests to it bypass the network.
    own_endpoint: String,
    /// The TLS configuration, or `None` for unencrypted connections.
    tls: Option<Arc<PeerTls>>,
    resolver: Arc<resolver::Resolver>,
    caller: RwLock<Caller>,
    service: RwLock<Option<Weak<dyn Service>>>,
    worker: RwLock<Option<WorkerHandler>>,
    channels: Mutex<HashMap<(String, Lane), Channel>>,
    lanes: Lanes,
    links: Links,
    /// For each peer, when it last responded and whether it has been logged as unreachable.
    reachability: Mutex<HashMap<String, Reachability>>,
    /// The heartbeats that wait to be sent as a batch, by endpoint.
    queued_heartbeats: Mutex<HashMap<String, Vec<heartbeats::QueuedHeartbeat>>>,
}

impl WireNetwork {
    /// Creates the network for the dnode at `own_endpoint`. Without `tls`, that must be a loopback address.
    #[must_use]
    pub fn new(own_endpoint: &str, tls: Option<Arc<PeerTls>>) -> Arc<Self> {
        Arc::new_cyclic(|myself| Self {
            weak_self: myself.clone(),
            own_endpoint: own_endpoint.to_owned(),
            tls,
            resolver: Arc::default(),
            caller: RwLock::default(),
            service: RwLock::new(None),
            worker: RwLock::new(None),
            channels: Mutex::new(HashMap::new()),
            lanes: Lanes::default(),
            links: Links::default(),
            reachability: Mutex::new(HashMap::new()),
            queued_heartbeats: Mutex::new(HashMap::new()),
        })
    }

    /// Records the outcome of a request. Logs once when a peer becomes unreachable, and once when it recovers.
    fn record_outcome(&self, endpoint: &str, answer: Result<(), &Unreachable>) {
        let mut reachability = self.reachability.lock();
        let Some(peer) = reachability.get_mut(endpoint) else {
            reachability
                .insert(endpoint.to_owned(), Reachability { last_response: Instant::now(), is_unreachable: false });
            return;
        };
        match answer {
            Ok(()) => {
                peer.last_response = Instant::now();
                if std::mem::take(&mut peer.is_unreachable) {
                    tracing::warn!(endpoint, "peer dnode is reachable again");
                }
            }
            Err(unreachable) => {
                if !peer.is_unreachable && peer.last_response.elapsed() > UNREACHABLE_AFTER {
                    peer.is_unreachable = true;
                    tracing::warn!(endpoint, why = unreachable.why, "peer dnode is unreachable");
                }
            }
        }
    }

    fn service(&self) -> Option<Arc<dyn Service>> {
        self.service.read().as_ref().and_then(Weak::upgrade)
    }

    fn envelope<T>(&self, body: T) -> (Envelope<T>, u32, Option<TokenDigest>) {
        let Caller { identity, supported_level: knows, cluster_level: speaks, token } = *self.caller.read();
        let protocol = BASE_PROTOCOL_VERSION.saturating_add(u16::try_from(speaks).unwrap_or(u16::MAX));
        (Envelope { protocol, caller: identity, body }, knows, token)
    }
}

impl Network for WireNetwork {
    fn is_listening<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move { tokio::net::TcpStream::connect(endpoint).await.is_ok() })
    }

    fn call<'a>(&'a self, endpoint: &'a str, request: Request) -> BoxFuture<'a, Result<Response, Unreachable>> {
        Box::pin(async move {
            if endpoint == self.own_endpoint {
                let caller = *self.caller.read();
                return match self.service() {
                    Some(service) => Ok(service.handle_request(&caller, request).await),
                    None => Err(unreachable_error(endpoint, "this dnode is not running", false)),
                };
            }
            let answer = self.lanes.send(self, endpoint, request).await;
            self.record_outcome(endpoint, answer.as_ref().map(|_| ()));
            answer
        })
    }

    fn send_heartbeat<'a>(
        &'a self,
        endpoint: &'a str,
        heartbeat: Heartbeat,
    ) -> BoxFuture<'a, Result<Response, Unreachable>> {
        Box::pin(self.enqueue_heartbeat(endpoint, heartbeat))
    }

    fn scan<'a>(
        &'a self,
        endpoint: &'a str,
        vgroup: VgroupId,
        reached: Option<FollowerReadTarget>,
        request: ScanRequest,
    ) -> BoxFuture<'a, Result<model::Result<RowStream>, Unreachable>> {
        Box::pin(async move {
            if endpoint == self.own_endpoint {
                let caller = *self.caller.read();
                return match self.service() {
                    Some(service) => Ok(service.scan(&caller, vgroup, reached, request).await),
                    None => Err(unreachable_error(endpoint, "this dnode is not running", false)),
                };
            }
            self.start_scan(endpoint, vgroup, reached, request).await
        })
    }

    fn serve(&self, _endpoint: &str, service: Weak<dyn Service>) {
        *self.service.write() = Some(service);
    }

    fn set_caller(&self, caller: Caller) {
        *self.caller.write() = caller;
    }

    fn monitor_links(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.links.monitor(self))
    }

    fn link_faults(&self) -> LinkFaults {
        self.links.faults()
    }
}

fn unreachable_error(endpoint: &str, why: impl std::fmt::Display, sent: bool) -> Unreachable {
    Unreachable { endpoint: endpoint.to_owned(), why: why.to_string(), sent }
}

/// A tonic codec that passes already encoded bytes through unchanged.
#[derive(Clone, Copy, Default)]
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.reserve(item.len());
        to.put(item);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(512, 64 << 10)
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(512, 64 << 10)
    }
}
