//! The way between dnodes of different processes: gRPC, whose messages are our own bytes.
//!
//! [`client`] asks and [`server`] answers; both speak of [`Envelope`]s, scans travel as [`frames`], and [`heartbeats`] together. Each
//! [`Lane`] to a peer is an HTTP/2 connection, made again when it breaks: flow control, keep-alive and many requests at a time
//! are its business. With certificates both sides of a connection have shown theirs before. Start reading at [`WireNetwork`].

mod client;
mod frames;
mod heartbeats;
mod local_user;
mod server;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes};
use model::VgroupId;
use model::scan::{RowStream, ScanRequest};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;

use super::lanes::{Lane, Lanes};
use super::{Caller, Heartbeat, Network, Reached, Request, Response, Service, Unreachable};
use crate::identity::Identity;
use crate::tls::PeerTls;

pub use server::serve;

/// The version of what dnodes say to each other in a cluster of level 0; each level makes it one more. A dnode answers all
/// that need no newer level than it knows.
const PROTOCOL: u16 = 1;

/// Most bytes of one message: a batch of log entries, each of at most 8 MiB.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// Where a request goes.
const CALL: &str = "/marigraph.Peer/Call";
/// Where a scan goes.
const SCAN: &str = "/marigraph.Peer/Scan";
/// Where a scan goes that says what the replica must have reached.
const SCAN_NEAR: &str = "/marigraph.Peer/ScanNear";

/// A request or a scan, and who asks. The newest level that the caller knows stands behind it; the first release says nothing
/// there, and reads nothing.
#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    protocol: u16,
    caller: Identity,
    body: T,
}

/// What is known of a peer.
struct Heard {
    last: Instant,
    silent: bool,
}

/// Without an answer for so long a peer is called silent: one slow answer is none.
const SILENCE: Duration = Duration::from_secs(3);

/// The network of one dnode.
pub struct WireNetwork {
    /// For tasks that outlast a call.
    myself: Weak<Self>,
    /// Its own endpoint: what goes there needs no wire.
    own: String,
    /// None: nothing is encrypted.
    tls: Option<Arc<PeerTls>>,
    caller: RwLock<Caller>,
    service: RwLock<Option<Weak<dyn Service>>>,
    channels: Mutex<HashMap<(String, Lane), Channel>>,
    lanes: Lanes,
    /// When each peer last answered, and whether the operator was told that it does not.
    heard: Mutex<HashMap<String, Heard>>,
    /// Heartbeats that wait for others, by where they go.
    gathered: Mutex<HashMap<String, Vec<heartbeats::Waiting>>>,
}

impl WireNetwork {
    /// The network of the dnode that others reach at `own`. Without `tls` that must be a loopback address.
    #[must_use]
    pub fn new(own: &str, tls: Option<Arc<PeerTls>>) -> Arc<Self> {
        Arc::new_cyclic(|myself| Self {
            myself: myself.clone(),
            own: own.to_owned(),
            tls,
            caller: RwLock::default(),
            service: RwLock::new(None),
            channels: Mutex::new(HashMap::new()),
            lanes: Lanes::default(),
            heard: Mutex::new(HashMap::new()),
            gathered: Mutex::new(HashMap::new()),
        })
    }

    /// Tells the operator when a peer falls silent and when it is back: once each, and not of every message.
    fn heard(&self, endpoint: &str, answer: Result<(), &Unreachable>) {
        let mut heard = self.heard.lock();
        let Some(peer) = heard.get_mut(endpoint) else {
            heard.insert(endpoint.to_owned(), Heard { last: Instant::now(), silent: false });
            return;
        };
        match answer {
            Ok(()) => {
                peer.last = Instant::now();
                if std::mem::take(&mut peer.silent) {
                    tracing::warn!(endpoint, "a dnode answers again");
                }
            }
            Err(unreachable) => {
                if !peer.silent && peer.last.elapsed() > SILENCE {
                    peer.silent = true;
                    tracing::warn!(endpoint, why = unreachable.why, "a dnode does not answer");
                }
            }
        }
    }

    fn service(&self) -> Option<Arc<dyn Service>> {
        self.service.read().as_ref().and_then(Weak::upgrade)
    }

    fn envelope<T>(&self, body: T) -> (Envelope<T>, u32) {
        let Caller { identity, knows, speaks } = *self.caller.read();
        let protocol = PROTOCOL.saturating_add(u16::try_from(speaks).unwrap_or(u16::MAX));
        (Envelope { protocol, caller: identity, body }, knows)
    }
}

#[async_trait]
impl Network for WireNetwork {
    async fn call(&self, endpoint: &str, request: Request) -> Result<Response, Unreachable> {
        if endpoint == self.own {
            let caller = *self.caller.read();
            return match self.service() {
                Some(service) => Ok(service.answer(&caller, request).await),
                None => Err(unreachable(endpoint, "this dnode is not up", false)),
            };
        }
        let answer = self.lanes.ask(self, endpoint, request).await;
        self.heard(endpoint, answer.as_ref().map(|_| ()));
        answer
    }

    async fn beat(&self, endpoint: &str, heartbeat: Heartbeat) -> Result<Response, Unreachable> {
        self.gather(endpoint, heartbeat).await
    }

    async fn scan(
        &self,
        endpoint: &str,
        vgroup: VgroupId,
        reached: Option<Reached>,
        request: ScanRequest,
    ) -> Result<model::Result<RowStream>, Unreachable> {
        if endpoint == self.own {
            let caller = *self.caller.read();
            return match self.service() {
                Some(service) => Ok(service.scan(&caller, vgroup, reached, request).await),
                None => Err(unreachable(endpoint, "this dnode is not up", false)),
            };
        }
        self.ask_rows(endpoint, vgroup, reached, request).await
    }

    fn serve(&self, _endpoint: &str, service: Weak<dyn Service>) {
        *self.service.write() = Some(service);
    }

    fn introduce(&self, caller: Caller) {
        *self.caller.write() = caller;
    }
}

fn unreachable(endpoint: &str, why: impl std::fmt::Display, sent: bool) -> Unreachable {
    Unreachable { endpoint: endpoint.to_owned(), why: why.to_string(), sent }
}

/// Messages as they are: tonic's framing around our bytes.
#[derive(Clone, Copy, Default)]
struct Raw;

impl Codec for Raw {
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

impl Encoder for Raw {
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

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(512, 64 << 10)
    }
}
