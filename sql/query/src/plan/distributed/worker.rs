//! The part of a dnode that runs stages, for its own queries and for those of other dnodes.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

use datafusion::execution::SessionStateBuilder;
use datafusion_distributed::grpc::BoxCloneSyncChannel;
use datafusion_distributed::{DistributedExt, WorkerQueryContext};
use futures::FutureExt;
use futures::future::BoxFuture;
use model::{DataPlane, DnodeId, Result, VgroupId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::body::Body;
use tonic::codegen::http;
use tower::ServiceExt;

use super::codec::PlanCodec;
use super::codec::functions::FunctionTable;
use super::lease::{self, LEASE_PATH};
use super::task::{LocalQuery, QueryId, TaskCodec};
use crate::plan::Planner;
use crate::plan::shared_states::SharedStates;
use sql_context::memory::SqlMemory;

/// The size limit of a task. Its lists of tables take up to five bytes for each.
const TASK_BYTES_MAX: usize = 256 << 20;

/// A gRPC request to a [`Worker`].
pub type HttpRequest = http::Request<Body>;
/// The response of a [`Worker`]. A failure is a gRPC status in it.
pub type HttpResponse = http::Response<Body>;

/// The way from one dnode's worker to the others.
pub trait Peers: Send + Sync {
    /// Returns the id of this dnode.
    fn local_dnode(&self) -> DnodeId;

    /// Returns the dnode that leads a vgroup, or `None` during an election.
    fn find_leader(&self, vgroup: VgroupId) -> BoxFuture<'_, Result<Option<DnodeId>>>;

    /// Passes a request to [`Worker::handle`] on `dnode`, if that belongs to this cluster and runs the same build.
    /// Requests that are not `is_bulk` do not wait behind rows, and their streams fail soon if the dnode hangs.
    fn send(&self, dnode: DnodeId, is_bulk: bool, request: HttpRequest) -> BoxFuture<'static, HttpResponse>;
}

/// Runs the tasks of queries on one dnode.
pub struct Worker {
    pub(super) peers: Arc<dyn Peers>,
    pub(super) plane: Arc<dyn DataPlane>,
    pub(super) memory: SqlMemory,
    pub(super) states: Arc<SharedStates>,
    pub(super) threads: Handle,
    /// The library's worker, which receives tasks and serves their rows.
    pub(super) engine: datafusion_distributed::Worker,
    /// The queries that this dnode coordinates or has granted a lease to.
    pub(super) queries: Mutex<HashMap<QueryId, Weak<LocalQuery>>>,
    functions: OnceLock<Arc<FunctionTable>>,
}

impl Planner {
    /// Lets the planner run large queries on other dnodes. The result must be given their requests.
    pub fn connect_peers(&mut self, peers: Arc<dyn Peers>) -> Arc<Worker> {
        let worker = Arc::new_cyclic(|worker: &Weak<Worker>| {
            let worker = worker.clone();
            let create_session = move |mut task: WorkerQueryContext| {
                let config = task.builder.config().take().unwrap_or_default();
                let config = config.with_distributed_user_codec(TaskCodec(worker.clone()));
                std::future::ready(Ok(SessionStateBuilder::new().with_config(config).build()))
            };
            Worker {
                peers,
                plane: Arc::clone(&self.plane),
                memory: self.memory.clone(),
                states: Arc::clone(&self.states),
                threads: self.threads.clone().unwrap_or_else(Handle::current),
                engine: datafusion_distributed::Worker::from_session_builder(create_session),
                queries: Mutex::default(),
                functions: OnceLock::new(),
            }
        });
        Arc::clone(self.worker.insert(worker))
    }
}

impl Worker {
    /// Serves a request of another dnode, which the caller has authenticated.
    pub fn handle(self: Arc<Self>, request: HttpRequest) -> BoxFuture<'static, HttpResponse> {
        if request.uri().path() == LEASE_PATH {
            return lease::serve(self, request).boxed();
        }
        let service = self.engine.clone().into_worker_server().max_decoding_message_size(TASK_BYTES_MAX);
        service.oneshot(request).map(|Ok(response)| response).boxed()
    }

    /// Returns a gRPC channel to the worker of another dnode; see [`Peers::send`].
    pub(super) fn connect(&self, dnode: DnodeId, is_bulk: bool) -> BoxCloneSyncChannel {
        let peers = Arc::clone(&self.peers);
        BoxCloneSyncChannel::new(tower::service_fn(move |request| peers.send(dnode, is_bulk, request).map(Ok)))
    }

    pub(super) fn create_codec(&self) -> PlanCodec {
        PlanCodec::new(self.functions.get_or_init(|| Arc::new(FunctionTable::new(self.states.registry()))), &self.plane)
    }
}
