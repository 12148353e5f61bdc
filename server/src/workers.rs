//! Connects the query worker of this dnode to those of the other dnodes.

use std::sync::Arc;

use cluster::Node;
use cluster::peers::wire::WireNetwork;
use futures::FutureExt;
use futures::future::BoxFuture;
use model::{DnodeId, Result, VgroupId};
use sql_query::plan::Planner;
use sql_query::plan::distributed::{HttpRequest, HttpResponse, Peers};

/// Lets `planner` run stages on other dnodes, and serves theirs.
pub(crate) fn connect(planner: &mut Planner, node: &Arc<Node>, network: &Arc<WireNetwork>) {
    let worker = planner.connect_peers(Arc::new(ClusterPeers { node: Arc::clone(node), network: Arc::clone(network) }));
    network.serve_workers(Arc::new(move |request| Arc::clone(&worker).handle(request)));
}

struct ClusterPeers {
    node: Arc<Node>,
    network: Arc<WireNetwork>,
}

impl Peers for ClusterPeers {
    fn local_dnode(&self) -> DnodeId {
        self.node.dnode_id()
    }

    fn find_leader(&self, vgroup: VgroupId) -> BoxFuture<'_, Result<Option<DnodeId>>> {
        self.node.find_leader(vgroup)
    }

    fn send(&self, dnode: DnodeId, is_bulk: bool, request: HttpRequest) -> BoxFuture<'static, HttpResponse> {
        // A dropped dnode has no endpoint, and so cannot be reached.
        let endpoint =
            self.node.plane().catalog().dnodes.get(&dnode).map(|record| record.endpoint.clone()).unwrap_or_default();
        let network = Arc::clone(&self.network);
        async move { network.call_worker(&endpoint, is_bulk, request).await }.boxed()
    }
}
