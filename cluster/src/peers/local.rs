//! An in-process network for tests, which can simulate network partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use model::scan::{RowStream, ScanRequest};
use model::{Result, VgroupId};
use parking_lot::RwLock;

use super::{Caller, Network, RaftCall, Reached, Request, Response, Service, Unreachable};
use crate::codec::{decode, encode};
use crate::raft::network::brings_entries;
use crate::{Settings, World};

/// A network that connects dnodes within one process. Clones share the same network.
#[derive(Clone, Default)]
pub struct LocalNetwork(Arc<RwLock<Links>>);

/// The dnodes of a [`LocalNetwork`] and the faults that are injected into it.
#[derive(Default)]
struct Links {
    services: BTreeMap<String, Weak<dyn Service>>,
    /// Endpoints that are partitioned from all others.
    cut: BTreeSet<String>,
    /// Partitioned endpoints whose callers hang instead of receiving an error.
    hanging: BTreeSet<String>,
    /// Endpoints whose vnodes receive heartbeats but no log entries.
    starved: BTreeSet<String>,
}

impl LocalNetwork {
    /// Creates a network without dnodes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the network interface for the dnode at `endpoint`.
    #[must_use]
    pub fn at(&self, endpoint: &str) -> Arc<dyn Network> {
        Arc::new(View { network: self.clone(), own: endpoint.to_owned(), caller: RwLock::default() })
    }

    /// Returns a [`World`] with the real disk, clock and randomness, and this network.
    #[must_use]
    pub fn world(&self, settings: &Settings) -> World {
        World::real(self.at(&settings.endpoint))
    }

    /// Partitions a dnode from all others.
    pub fn cut(&self, endpoint: &str) {
        self.0.write().cut.insert(endpoint.to_owned());
    }

    /// Partitions a dnode, and makes calls to it hang until the partition is healed.
    pub fn hang(&self, endpoint: &str) {
        self.0.write().hanging.insert(endpoint.to_owned());
        self.cut(endpoint);
    }

    /// Undoes [`LocalNetwork::cut`] and [`LocalNetwork::hang`].
    pub fn heal(&self, endpoint: &str) {
        let mut links = self.0.write();
        links.cut.remove(endpoint);
        links.hanging.remove(endpoint);
    }

    /// Drops the log entries sent to a dnode's vnodes, while the dnode still responds. Pass `false` to undo this.
    pub fn starve(&self, endpoint: &str, starved: bool) {
        let mut links = self.0.write();
        if starved {
            links.starved.insert(endpoint.to_owned());
        } else {
            links.starved.remove(endpoint);
        }
    }
}

/// Returns whether a request contains log entries of a vgroup.
fn holds_entries(request: &Request) -> bool {
    let Request::Raft { group, call: RaftCall::Append(append), .. } = request else { return false };
    *group != VgroupId::MNODE && brings_entries(append)
}

/// One dnode's interface to a [`LocalNetwork`].
struct View {
    network: LocalNetwork,
    own: String,
    caller: RwLock<Caller>,
}

impl View {
    async fn while_it_hangs(&self, endpoint: &str) {
        while endpoint != self.own && self.network.0.read().hanging.contains(endpoint) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    }

    fn reach(&self, endpoint: &str) -> std::result::Result<Arc<dyn Service>, Unreachable> {
        let unreachable = |why: &str| Unreachable { endpoint: endpoint.to_owned(), why: why.to_owned(), sent: false };
        let links = self.network.0.read();
        if endpoint != self.own && (links.cut.contains(endpoint) || links.cut.contains(&self.own)) {
            return Err(unreachable("the network is partitioned"));
        }
        let service = links.services.get(endpoint).ok_or_else(|| unreachable("no such dnode"))?;
        service.upgrade().ok_or_else(|| unreachable("the dnode is down"))
    }
}

#[async_trait]
impl Network for View {
    async fn call(&self, endpoint: &str, request: Request) -> std::result::Result<Response, Unreachable> {
        let failed =
            |why: std::io::Error| Unreachable { endpoint: endpoint.to_owned(), why: why.to_string(), sent: true };
        self.while_it_hangs(endpoint).await;
        let service = self.reach(endpoint)?;
        if self.network.0.read().starved.contains(endpoint) && holds_entries(&request) {
            return Err(failed(std::io::ErrorKind::TimedOut.into()));
        }
        let request: Request = decode(&encode(&request)).map_err(failed)?;
        let caller = *self.caller.read();
        let response = service.answer(&caller, request).await;
        // A partition may have started while the peer was handling the request.
        self.reach(endpoint).map_err(|lost| Unreachable { sent: true, ..lost })?;
        decode(&encode(&response)).map_err(failed)
    }

    async fn scan(
        &self,
        endpoint: &str,
        vgroup: VgroupId,
        reached: Option<Reached>,
        request: ScanRequest,
    ) -> std::result::Result<Result<RowStream>, Unreachable> {
        let caller = *self.caller.read();
        self.while_it_hangs(endpoint).await;
        Ok(self.reach(endpoint)?.scan(&caller, vgroup, reached, request).await)
    }

    fn serve(&self, endpoint: &str, service: Weak<dyn Service>) {
        self.network.0.write().services.insert(endpoint.to_owned(), service);
    }

    fn introduce(&self, caller: Caller) {
        *self.caller.write() = caller;
    }
}
