//! Sends the steps of disaster recovery jobs to the dnodes that must perform them.

pub(crate) mod consistent_point;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use model::{DnodeId, Error, Result, SqlState, VgroupId, error};
use tokio::time::Instant;

use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::peers::recovery::{RecoveryTask, TaskResponse};
use crate::peers::{Request, Response};
use crate::routing::Router;
use crate::vnodes::VnodeManager;

/// The delay between two attempts to find a leader.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Performs the steps of backup, archive, standby and replication jobs that are sent to this dnode.
pub(crate) trait TaskHandler: Send + Sync {
    /// Performs one task. The future is boxed because a task may send further tasks.
    fn perform(&self, task: RecoveryTask) -> BoxFuture<'_, Result<TaskResponse>>;
}

/// Returns whether an error means that the contacted dnode is unavailable, so that another dnode may succeed.
pub(crate) fn is_unavailable(error: &Error) -> bool {
    matches!(error.state(), SqlState::CannotConnectNow | SqlState::AdminShutdown)
}

/// Returns the 57P03 error for a task that was sent to a dnode that is not the leader. Ignores its argument, so that it
/// can be passed to `map_err`.
pub(crate) fn not_leader_error<T>(_why: T) -> Error {
    error!(CannotConnectNow, "this dnode is not the leader")
}

/// Returns the internal error for a dnode's response whose variant does not match the task that was sent.
pub(crate) fn unexpected_report(report: &TaskResponse) -> Error {
    Error::internal(format!("unexpected response from a dnode: {report:?}"))
}

/// Sends a [`RecoveryTask`] to the dnode that must perform it, which may be this one.
pub(crate) struct TaskClient {
    /// Performs the tasks that this dnode sends to itself. It is set after construction, because the handler is built
    /// from services that need this client.
    handler: OnceLock<Weak<dyn TaskHandler>>,
    router: Arc<Router>,
    vnodes: Arc<VnodeManager>,
    pub(crate) clock: Arc<ClusterClock>,
    context: Arc<DnodeContext>,
}

impl TaskClient {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        clock: &Arc<ClusterClock>,
        vnodes: &Arc<VnodeManager>,
        router: &Arc<Router>,
    ) -> Arc<Self> {
        Arc::new(Self {
            handler: OnceLock::default(),
            router: Arc::clone(router),
            vnodes: Arc::clone(vnodes),
            clock: Arc::clone(clock),
            context: Arc::clone(context),
        })
    }

    /// Runs a task on `dnode`, locally or through a peer request, and returns its report.
    pub(crate) async fn run_on_dnode(&self, dnode: DnodeId, task: RecoveryTask) -> Result<TaskResponse> {
        if dnode == self.context.dnode() {
            let handler = self.handler.get().and_then(Weak::upgrade);
            let handler = handler.ok_or_else(|| error!(AdminShutdown, "dnode {} is shutting down", dnode.0))?;
            return handler.perform(task).await;
        }
        let catalog = self.context.catalog();
        let peer =
            catalog.dnodes.get(&dnode).ok_or_else(|| error!(CannotConnectNow, "dnode {} was dropped", dnode.0))?;
        match self.context.world.network.call(&peer.endpoint, Request::Recovery(task)).await {
            Ok(Response::Recovery(report)) => Ok(report),
            Ok(Response::Failed(refusal)) => match Error::from(refusal) {
                error if error.fields().detail.is_some() => Err(error),
                error => Err(error.with_detail(format!("Reported by dnode {}.", dnode.0))),
            },
            Ok(other) => Err(Error::internal(format!("unexpected response from {}: {other:?}", peer.endpoint))),
            Err(unreachable) => Err(error!(CannotConnectNow, "dnode {}: {unreachable}", dnode.0)),
        }
    }

    /// Returns the dnodes that store or are about to store the rows of a vgroup. The leader comes first if it is known,
    /// and unreachable dnodes come last.
    pub(crate) fn vnode_hosts(&self, vgroup: VgroupId) -> Vec<DnodeId> {
        let catalog = self.context.catalog();
        let leader = self.vnodes.replica(vgroup).and_then(|replica| replica.group.leader());
        let carriers =
            self.context.replica_hosts(vgroup).into_iter().filter(|(replica, _)| !model::catalog::is_witness(*replica));
        let mut dnodes: Vec<DnodeId> = carriers.map(|(_, member)| member.dnode).collect();
        dnodes.sort_by_key(|dnode| {
            (catalog.work.unreachable.contains_key(dnode), leader.as_ref().is_none_or(|leader| leader.dnode != *dnode))
        });
        dnodes
    }

    /// Runs a task on the leader of a group. Tries each possible leader in turn, and retries until `leader_wait_ms` has
    /// passed.
    pub(crate) async fn run_on_leader(&self, group: VgroupId, task: RecoveryTask) -> Result<TaskResponse> {
        let deadline = self.context.deadline();
        // Keep the last error, because the mnode leader may have failed while waiting for another group's leader.
        let mut last_error = None;
        while Instant::now() < deadline {
            let dnodes = match group {
                VgroupId::MNODE => self.context.mnode.leader().map(|leader| leader.dnode).into_iter().collect(),
                vgroup => self.vnode_hosts(vgroup),
            };
            for dnode in dnodes {
                match self.run_on_dnode(dnode, task.clone()).await {
                    Err(error) if is_unavailable(&error) => last_error = Some(error),
                    report => return report,
                }
            }
            self.context.check_running()?;
            self.router.check_vgroup_exists(group)?;
            tokio::time::sleep(LEADER_RETRY_DELAY).await;
        }
        match last_error.filter(|_| group == VgroupId::MNODE) {
            Some(error) => Err(error),
            None => Err(self.router.no_leader_error(group).await),
        }
    }

    /// Sets the handler of the tasks that this dnode sends to itself. Only the first call has an effect.
    pub(crate) fn set_handler(&self, handler: Weak<dyn TaskHandler>) {
        self.handler.get_or_init(|| handler);
    }
}
