//! Moves the dnodes of a cluster to new addresses.
//!
//! Endpoints are stored in the catalog and in the Raft memberships, which only a running cluster can change. So
//! `marigraph readdress` leaves an [`AddressPlan`] in each data directory. The dnodes find each other through a
//! [`RedirectedNetwork`], and then commit the new endpoints as ordinary changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use model::catalog::{Catalog, CatalogChange};
use model::scan::{RowStream, ScanRequest};
use model::{DnodeId, VgroupId};
use serde::{Deserialize, Serialize};
use storage::files::{LogFiles, read_small, write_durably};
use tokio::sync::watch;

use crate::peers::{Caller, FollowerReadTarget, Heartbeat, Network, Request, Response, Service, Unreachable};

const FILE_NAME: &str = "addresses.json";

/// The new and the former endpoints of the dnodes. It is empty unless the cluster has moved.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct AddressPlan {
    current: BTreeMap<DnodeId, String>,
    former: BTreeMap<String, DnodeId>,
    /// Whether the data directory was copied, so that the original cluster may still run.
    is_copy: bool,
}

impl AddressPlan {
    /// Reads the plan from the `boot` folder.
    pub(crate) fn load(files: &dyn LogFiles) -> io::Result<Self> {
        read_small(files, FILE_NAME)?.map_or_else(|| Ok(Self::default()), |bytes| Ok(serde_json::from_slice(&bytes)?))
    }

    pub(crate) fn store(&self, files: &dyn LogFiles) -> io::Result<()> {
        write_durably(files, FILE_NAME, &serde_json::to_vec_pretty(self)?)
    }

    /// Returns the plan that moves the dnodes of `catalog` to `endpoints`, or the reason why that is refused.
    pub(crate) fn revise(
        mut self,
        catalog: &Catalog,
        endpoints: &[(DnodeId, String)],
        is_copy: bool,
    ) -> Result<Self, String> {
        let current: BTreeMap<DnodeId, String> = endpoints.iter().cloned().collect();
        let members: Vec<_> = catalog.dnodes.values().filter(|dnode| catalog.has_joined(dnode.id)).collect();
        if current.len() < endpoints.len() || !current.keys().eq(members.iter().map(|dnode| &dnode.id)) {
            let flags: String =
                members.iter().map(|dnode| format!(" --dnode {}={}", dnode.id.0, dnode.endpoint)).collect();
            return Err(format!("name each dnode once, even if it keeps its address. They are now at{flags}"));
        }
        let mut seen = BTreeSet::new();
        for (dnode, endpoint) in &current {
            if !seen.insert(endpoint) {
                return Err(format!("{endpoint} is given to two dnodes"));
            }
            if let Some(other) = catalog.dnodes.values().find(|other| other.endpoint == *endpoint && other.id != *dnode)
            {
                return Err(format!(
                    "{endpoint} still belongs to dnode {}: move that to a free address first",
                    other.id.0
                ));
            }
        }
        self.former.extend(self.current.into_iter().map(|(dnode, endpoint)| (endpoint, dnode)));
        self.former.extend(members.iter().map(|dnode| (dnode.endpoint.clone(), dnode.id)));
        self.former.retain(|endpoint, _| !seen.contains(endpoint));
        Ok(Self { current, former: self.former, is_copy })
    }

    /// Returns where the dnode that was at `endpoint` is now, unless a new dnode has taken that address since.
    pub(crate) fn redirect<'a>(&'a self, catalog: &Catalog, endpoint: &'a str) -> &'a str {
        let is_reused =
            |moved: DnodeId| catalog.dnodes.values().any(|dnode| dnode.endpoint == endpoint && dnode.id > moved);
        let moved = self.former.get(endpoint).filter(|moved| !is_reused(**moved));
        moved.and_then(|moved| self.current.get(moved)).map_or(endpoint, String::as_str)
    }

    /// Returns the change that records the new endpoints, if the catalog lacks them.
    pub(crate) fn pending_change(&self, catalog: &Catalog) -> Option<CatalogChange> {
        let mut endpoints = self.current.clone();
        endpoints
            .retain(|id, _| catalog.dnodes.get(id).is_some_and(|dnode| self.former.get(&dnode.endpoint) == Some(id)));
        // A single dnode records its own endpoint when it starts.
        let is_due = !endpoints.is_empty() && catalog.dnodes.len() > 1;
        is_due.then_some(CatalogChange::SetEndpoints { endpoints, is_copy: self.is_copy })
    }

    /// Returns a network that follows this plan.
    pub(crate) fn wrap(&self, inner: Arc<dyn Network>, catalog: watch::Receiver<Arc<Catalog>>) -> Arc<dyn Network> {
        if self.former.is_empty() { inner } else { Arc::new(RedirectedNetwork { inner, plan: self.clone(), catalog }) }
    }
}

/// Sends the requests for former endpoints to the current ones.
struct RedirectedNetwork {
    inner: Arc<dyn Network>,
    plan: AddressPlan,
    catalog: watch::Receiver<Arc<Catalog>>,
}

impl RedirectedNetwork {
    fn redirect<'a>(&'a self, endpoint: &'a str) -> &'a str {
        self.plan.redirect(&self.catalog.borrow(), endpoint)
    }
}

impl Network for RedirectedNetwork {
    fn call<'a>(&'a self, endpoint: &'a str, request: Request) -> BoxFuture<'a, Result<Response, Unreachable>> {
        self.inner.call(self.redirect(endpoint), request)
    }

    fn is_listening<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, bool> {
        self.inner.is_listening(self.redirect(endpoint))
    }

    fn send_heartbeat<'a>(
        &'a self,
        endpoint: &'a str,
        heartbeat: Heartbeat,
    ) -> BoxFuture<'a, Result<Response, Unreachable>> {
        self.inner.send_heartbeat(self.redirect(endpoint), heartbeat)
    }

    fn scan<'a>(
        &'a self,
        endpoint: &'a str,
        vgroup: VgroupId,
        reached: Option<FollowerReadTarget>,
        request: ScanRequest,
    ) -> BoxFuture<'a, Result<model::Result<RowStream>, Unreachable>> {
        self.inner.scan(self.redirect(endpoint), vgroup, reached, request)
    }

    fn serve(&self, endpoint: &str, service: Weak<dyn Service>) {
        self.inner.serve(endpoint, service);
    }

    fn set_caller(&self, caller: Caller) {
        self.inner.set_caller(caller);
    }

    fn monitor_links(&self) -> BoxFuture<'_, ()> {
        self.inner.monitor_links()
    }

    fn link_faults(&self) -> crate::peers::links::LinkFaults {
        self.inner.link_faults()
    }
}
