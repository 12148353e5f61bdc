//! An in-process network for tests, which can simulate network partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use model::scan::{RowStream, ScanRequest};
use model::{Result, VgroupId};
use parking_lot::RwLock;

use super::{Caller, FollowerReadTarget, Network, RaftCall, Request, Response, Service, Unreachable};
use crate::codec::{decode, encode};
use crate::raft::network::append_has_entries;
use crate::{Settings, World};

/// A network that connects dnodes within one process. Clones share the same network.
#[derive(Clone, Default)]
pub struct LocalNetwork(Arc<RwLock<NetworkState>>);

/// The dnodes of a [`LocalNetwork`] and the faults that are injected into it.
#[derive(Default)]
struct NetworkState {
    services: BTreeMap<String, Weak<dyn Service>>,
    /// Endpoints that are partitioned from all others.
    partitioned: BTreeSet<String>,
    /// Partitioned endpoints whose callers hang instead of receiving an error.
    hanging: BTreeSet<String>,
    /// Endpoints whose vnodes receive heartbeats but no log entries.
    starved: BTreeSet<String>,
    /// Endpoints whose mnode receives heartbeats but no log entries.
    outdated: BTreeSet<String>,
    /// The writes that are stuck on their way, each with its receiver and caller. `None` while writes pass.
    held_writes: Option<Vec<(String, Caller, Request)>>,
}

impl LocalNetwork {
    /// Creates a network without dnodes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the network interface for the dnode at `endpoint`.
    #[must_use]
    pub fn interface(&self, endpoint: &str) -> Arc<dyn Network> {
        Arc::new(LocalInterface { network: self.clone(), own_endpoint: endpoint.to_owned(), caller: RwLock::default() })
    }

    /// Returns a [`World`] with the real disk, clock and randomness, and this network.
    #[must_use]
    pub fn world(&self, settings: &Settings) -> World {
        World::real(self.interface(&settings.endpoint))
    }

    /// Partitions a dnode from all others.
    pub fn partition(&self, endpoint: &str) {
        self.0.write().partitioned.insert(endpoint.to_owned());
    }

    /// Partitions a dnode, and makes calls to it hang until the partition is healed.
    pub fn hang(&self, endpoint: &str) {
        self.0.write().hanging.insert(endpoint.to_owned());
        self.partition(endpoint);
    }

    /// Undoes [`LocalNetwork::partition`], [`LocalNetwork::hang`] and [`LocalNetwork::withhold_catalog`].
    pub fn heal(&self, endpoint: &str) {
        let mut links = self.0.write();
        links.partitioned.remove(endpoint);
        links.hanging.remove(endpoint);
        links.outdated.remove(endpoint);
    }

    /// Drops the log entries sent to a dnode's vnodes, while the dnode still responds. Pass `false` to undo this.
    pub fn set_starved(&self, endpoint: &str, starved: bool) {
        let mut links = self.0.write();
        if starved {
            links.starved.insert(endpoint.to_owned());
        } else {
            links.starved.remove(endpoint);
        }
    }

    /// Holds back all forwarded writes, whose senders get a timeout.
    pub fn hold_writes(&self) {
        self.0.write().held_writes = Some(Vec::new());
    }

    /// Returns whether a write is being held back.
    pub fn has_held_writes(&self) -> bool {
        self.0.read().held_writes.as_ref().is_some_and(|writes| !writes.is_empty())
    }

    /// Delivers the writes that were held back, and lets later ones pass. Returns their number.
    pub async fn release_writes(&self) -> usize {
        let writes = self.0.write().held_writes.take().unwrap_or_default();
        for (endpoint, caller, request) in &writes {
            let service = self.0.read().services[endpoint].upgrade().expect("the dnode runs");
            service.handle_request(caller, request.clone()).await;
        }
        writes.len()
    }

    /// Undoes only [`LocalNetwork::partition`].
    pub fn reconnect(&self, endpoint: &str) {
        self.0.write().partitioned.remove(endpoint);
    }

    /// Drops the changes of the catalog that are sent to a dnode, until it is healed.
    pub fn withhold_catalog(&self, endpoint: &str) {
        self.0.write().outdated.insert(endpoint.to_owned());
    }
}

impl NetworkState {
    /// Returns whether a request has log entries that must not reach `endpoint`.
    fn drops_entries(&self, endpoint: &str, request: &Request) -> bool {
        let Request::Raft { group, call: RaftCall::Append(append), .. } = request else { return false };
        let endpoints = if *group == VgroupId::MNODE { &self.outdated } else { &self.starved };
        endpoints.contains(endpoint) && append_has_entries(append)
    }
}

/// One dnode's interface to a [`LocalNetwork`].
struct LocalInterface {
    network: LocalNetwork,
    own_endpoint: String,
    caller: RwLock<Caller>,
}

impl LocalInterface {
    async fn wait_while_hanging(&self, endpoint: &str) {
        while endpoint != self.own_endpoint && self.network.0.read().hanging.contains(endpoint) {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    }

    fn find_service(&self, endpoint: &str) -> std::result::Result<Arc<dyn Service>, Unreachable> {
        let unreachable = |why: &str| Unreachable { endpoint: endpoint.to_owned(), why: why.to_owned(), sent: false };
        let links = self.network.0.read();
        if endpoint != self.own_endpoint
            && (links.partitioned.contains(endpoint) || links.partitioned.contains(&self.own_endpoint))
        {
            return Err(unreachable("the network is partitioned"));
        }
        let service = links.services.get(endpoint).ok_or_else(|| unreachable("no such dnode"))?;
        service.upgrade().ok_or_else(|| unreachable("the dnode is down"))
    }
}

impl Network for LocalInterface {
    fn call<'a>(
        &'a self,
        endpoint: &'a str,
        request: Request,
    ) -> BoxFuture<'a, std::result::Result<Response, Unreachable>> {
        Box::pin(async move {
            let failed =
                |why: std::io::Error| Unreachable { endpoint: endpoint.to_owned(), why: why.to_string(), sent: true };
            self.wait_while_hanging(endpoint).await;
            let service = self.find_service(endpoint)?;
            if self.network.0.read().drops_entries(endpoint, &request) {
                return Err(failed(std::io::ErrorKind::TimedOut.into()));
            }
            let request: Request = decode(&encode(&request)).map_err(failed)?;
            let caller = *self.caller.read();
            if matches!(request, Request::Write { .. } | Request::ExpiringWrite { .. })
                && let Some(held) = &mut self.network.0.write().held_writes
            {
                held.push((endpoint.to_owned(), caller, request));
                return Err(failed(std::io::ErrorKind::TimedOut.into()));
            }
            let response = service.handle_request(&caller, request).await;
            // A partition may have started while the peer was handling the request.
            self.find_service(endpoint).map_err(|lost| Unreachable { sent: true, ..lost })?;
            decode(&encode(&response)).map_err(failed)
        })
    }

    fn scan<'a>(
        &'a self,
        endpoint: &'a str,
        vgroup: VgroupId,
        reached: Option<FollowerReadTarget>,
        request: ScanRequest,
    ) -> BoxFuture<'a, std::result::Result<Result<RowStream>, Unreachable>> {
        Box::pin(async move {
            let caller = *self.caller.read();
            self.wait_while_hanging(endpoint).await;
            Ok(self.find_service(endpoint)?.scan(&caller, vgroup, reached, request).await)
        })
    }

    fn serve(&self, endpoint: &str, service: Weak<dyn Service>) {
        self.network.0.write().services.insert(endpoint.to_owned(), service);
    }

    fn set_caller(&self, caller: Caller) {
        *self.caller.write() = caller;
    }
}
