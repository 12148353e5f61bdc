//! Handles the requests that other dnodes send to this one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use model::catalog::{CatalogChange, CatalogOutcome};
use model::lock::LeaseId;
use model::scan::{RowStream, ScanRequest};
use model::{Error, Result, VgroupId, error};
use tokio::time::Instant;
use tracing::{Instrument, Span};

use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::identity::Identity;
use crate::jobs::JobRunner;
use crate::local_storage::LocalStorage;
use crate::locks::LockService;
use crate::maintenance::MaintenanceService;
use crate::membership::MembershipService;
use crate::moves::ReplicaMover;
use crate::notifications::NotificationService;
use crate::peer_status::PeerMonitor;
use crate::peers::locks::LockRequest;
use crate::peers::recovery::RecoveryTask;
use crate::peers::{Caller, FollowerReadTarget, Heartbeat, RaftCall, Request, Response, Service, WriteOutcome};
use crate::raft::group::ProposeError;
use crate::routing::Router;
use crate::sessions::SessionRegistry;
use crate::status::StatusReporter;
use crate::vgroup::entry_batch::EntryBatch;
use crate::vgroup::replica::{ReplicaError, WriteRules, into_applied};
use crate::vnodes::VnodeManager;
use crate::wal_archive::drop_database::DropCoordinator;

/// The timeout for handling one heartbeat of a batch.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(50);

/// Authenticates the requests of other dnodes and passes each to the service that handles it.
pub(crate) struct PeerService {
    pub(crate) sessions: Arc<SessionRegistry>,
    pub(crate) notifications: Arc<NotificationService>,
    pub(crate) membership: Arc<MembershipService>,
    pub(crate) maintenance: Arc<MaintenanceService>,
    pub(crate) status: Arc<StatusReporter>,
    pub(crate) mover: Arc<ReplicaMover>,
    pub(crate) jobs: Arc<JobRunner>,
    pub(crate) drops: Arc<DropCoordinator>,
    pub(crate) locks: Arc<LockService>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) peers: Arc<PeerMonitor>,
    pub(crate) storage: Arc<LocalStorage>,
    pub(crate) context: Arc<DnodeContext>,
}

impl Service for PeerService {
    fn handle_request<'a>(&'a self, caller: &'a Caller, request: Request) -> BoxFuture<'a, Response> {
        let span = request_span(caller, &request);
        Box::pin(self.dispatch_request(caller, request).instrument(span))
    }

    fn find_dnode(&self, endpoint: &str) -> Option<model::DnodeId> {
        let catalog = self.context.catalog();
        match catalog.dnodes.values().find(|dnode| dnode.endpoint == endpoint) {
            Some(dnode) => catalog.has_joined(dnode.id).then_some(dnode.id),
            // At a start, the log knows more members than the catalog.
            None => Some(self.context.mnode.other_members().iter().find(|member| member.endpoint == endpoint)?.dnode),
        }
    }

    fn list_peers(&self) -> Vec<String> {
        let catalog = self.context.catalog();
        // At a start, the log knows more members than the catalog.
        let members = self.context.mnode.other_members();
        members.iter().map(|member| self.context.addresses.redirect(&catalog, &member.endpoint).to_owned()).collect()
    }

    fn authorize(&self, caller: &Caller) -> Result<()> {
        self.peers.check_version(caller)?;
        self.membership.authorize_peer(caller)
    }

    fn scan<'a>(
        &'a self,
        caller: &'a Caller,
        vgroup: VgroupId,
        reached: Option<FollowerReadTarget>,
        request: ScanRequest,
    ) -> BoxFuture<'a, Result<RowStream>> {
        Box::pin(async move {
            self.authorize(caller)?;
            let not_here = || error!(CannotConnectNow, "this dnode is not the leader of vgroup {}", vgroup.0);
            let rows = async { self.vnodes.readable_replica(vgroup, reached).await?.scan_applied(request).await };
            rows.instrument(peer_span(caller, "scan", Some(vgroup))).await.map_err(|error| match error {
                ReplicaError::Rejected(error) => error,
                ReplicaError::Unavailable(_) => not_here(),
            })
        })
    }
}

impl PeerService {
    /// Checks that the caller may send this request now.
    fn admit(&self, caller: &Caller, request: &Request) -> Result<()> {
        // Raft traffic is still served during shutdown, so that leader transfers can finish.
        let is_raft_traffic = matches!(request, Request::Raft { .. } | Request::Heartbeats(_) | Request::TakeLocks(..));
        if self.context.stopping.load(Ordering::Acquire) && !is_raft_traffic {
            return Err(error!(AdminShutdown, "the dnode is shutting down"));
        }
        if matches!(request, Request::Join { .. }) { self.peers.check_version(caller) } else { self.authorize(caller) }
    }

    async fn dispatch_request(&self, caller: &Caller, request: Request) -> Response {
        if let Err(error) = self.admit(caller, &request) {
            self.peers.record_foreign_call(caller);
            return Response::Failed(error.into());
        }

        match request {
            Request::Raft { group, replica, call } => self.handle_raft(group, replica, call).await,
            Request::Heartbeats(batch) => {
                Response::Heartbeats(join_all(batch.into_iter().map(|beat| self.handle_heartbeat(beat))).await)
            }
            Request::QuietHeartbeats(batch) => self.vnodes.handle_heartbeats(&batch),
            Request::Define(change) => match self.context.propose_change(change).await {
                Ok((defined, index)) => Response::Defined(defined.map(|defined| (defined, index)).map_err(Into::into)),
                Err(error) => self.propose_error_response(error),
            },
            Request::Barrier(group) => self.handle_barrier(group).await,
            Request::Mark(vgroup) => {
                self.vnodes.read_index(vgroup).await.map_or_else(|why| self.read_error_response(why), Response::Mark)
            }
            Request::Lookup { vgroup, names } => self.answer_lookup(vgroup, None, &names).await,
            Request::LookupNear { vgroup, reached, names } => self.answer_lookup(vgroup, Some(reached), &names).await,
            Request::Write { vgroup, share } => self.write_forwarded(vgroup, &share, None, None).await,
            Request::GuardedWrite { vgroup, share, lease } => {
                self.write_forwarded(vgroup, &share, Some(lease), None).await
            }
            Request::ExpiringWrite { vgroup, share, lease, expiry } => {
                self.write_forwarded(vgroup, &share, lease, Some(self.context.process_clocks.to_instant(expiry))).await
            }
            Request::Lock(vgroup, request) => self.answer_lock_request(caller, vgroup, &request).await,
            Request::TakeLocks(vgroup, term) => {
                Response::Locks(self.vnodes.replica(vgroup).and_then(|replica| replica.hand_over_locks(term)))
            }
            Request::WriterId => Response::Index(self.context.writer_id()),
            Request::Maintain { vgroup, work } => acknowledge(self.maintenance.maintain(vgroup, work).await),
            Request::Compact { id, vgroup, range } => acknowledge(self.vnodes.compact(id, vgroup, range).await),
            Request::KillCompact(id) => {
                self.vnodes.compactions.kill(id);
                Response::Maintained
            }
            Request::Status => Response::Status(self.status.local_status().into()),
            Request::Report => Response::Report(self.status.local_status().into(), self.status.local_report()),
            Request::Announce(index) => self.router.receive_announcement(index).await,
            Request::StatusOf(dnode) => self.status.relay_status(dnode).await,
            Request::FreeSeries => Response::Index(self.storage.series.count_free()),
            Request::Probe(padding) => Response::Probe(padding),
            Request::Hello => Response::Hello(self.peers.hello()),
            Request::AgreedTime => Response::Index(self.clock.agreed_ms().unwrap_or(0).unsigned_abs()),
            Request::CheckToken => acknowledge(self.membership.check_token(caller)),
            Request::Moving => Response::Moving(self.mover.move_statuses()),
            Request::HandOver { vgroup, replica } => acknowledge(self.mover.transfer_leadership(vgroup, replica).await),
            Request::Notify(batch) => {
                self.notifications.receive(batch);
                Response::Maintained
            }
            Request::Statistics(request) => Response::Statistics(self.sessions.local_statistics(request)),
            Request::PolicyRuns => Response::PolicyRuns(self.sessions.policy_runs.lock().clone()),
            Request::Connections => Response::Connections(self.sessions.local_connections()),
            Request::Stop { backend, what } => Response::Stopped(self.sessions.cancel_local_backend(backend, what)),
            Request::Recovery(task) => self.answer_task(task).await,
            // The inviting dnode passed authorization, so this arbitrator already belongs to its cluster.
            Request::Invite { .. } => Response::Maintained,
            Request::Join { endpoint, support_vnodes, uuid, token } => {
                match self.membership.authorize_join(&endpoint, &token) {
                    Ok(()) => self.handle_join(endpoint, support_vnodes, uuid).await,
                    Err(error) => Response::Failed(error.into()),
                }
            }
        }
    }

    async fn answer_task(&self, task: RecoveryTask) -> Response {
        self.jobs.answer_task(task).await.map_or_else(|error| Response::Failed(error.into()), Response::Recovery)
    }

    /// Adds a new dnode to the cluster, if this dnode leads the mnode group. A repeated request gets the same response.
    async fn handle_join(&self, endpoint: String, support_vnodes: u32, uuid: u128) -> Response {
        let cluster_id = self.context.identity().cluster_id;
        match self.context.propose_change(CatalogChange::Join { endpoint, support_vnodes, uuid }).await {
            Ok((Ok(CatalogOutcome::Dnode(dnode)), _)) => Response::Joined(Identity { cluster_id, dnode, uuid }),
            Ok((Ok(other), _)) => {
                Response::Failed(Error::internal(format!("unexpected join result: {other:?}")).into())
            }
            Ok((Err(error), _)) => Response::Failed(error.into()),
            Err(error) => self.propose_error_response(error),
        }
    }

    /// Handles one heartbeat of a batch, with a timeout so that a busy group does not delay the responses of the
    /// others.
    async fn handle_heartbeat(&self, heartbeat: Heartbeat) -> Response {
        let answer = self.handle_raft(heartbeat.group, heartbeat.replica, RaftCall::Append(heartbeat.append));
        match tokio::time::timeout(HEARTBEAT_TIMEOUT, answer).await {
            Ok(answer) => answer,
            Err(_) => Response::Failed(Error::internal("the replica is busy").into()),
        }
    }

    async fn handle_raft(&self, group: VgroupId, replica: u64, call: RaftCall) -> Response {
        let refused = |why: String| Response::Failed(Error::internal(why).into());
        let response = if group == VgroupId::MNODE {
            if self.context.mnode.replica != replica {
                return refused(format!(
                    "the mnode on this dnode is replica {}, not {replica}",
                    self.context.mnode.replica
                ));
            }
            self.context.mnode.handle_call(call).await
        } else {
            match (self.vnodes.replica(group), self.vnodes.witness(group)) {
                (Some(vnode), _) if vnode.group.replica == replica => vnode.group.handle_call(call).await,
                (_, Some(witness)) if witness.group.replica == replica => witness.group.handle_call(call).await,
                _ => return refused(format!("replica {replica} of {group} is not open on this dnode")),
            }
        };
        match response {
            Ok(bytes) => Response::Raft(bytes),
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                Response::Failed(error!(DiskFull, "{error}").into())
            }
            Err(error) => refused(error.to_string()),
        }
    }

    async fn handle_barrier(&self, group: VgroupId) -> Response {
        let barrier = match (group, self.vnodes.replica(group)) {
            (VgroupId::MNODE, _) => self.context.mnode.read_barrier().await,
            (_, Some(replica)) => replica.group.read_barrier().await,
            (_, None) => return Response::NotLeader(None),
        };
        barrier.map_or_else(|error| self.propose_error_response(error), Response::Index)
    }

    async fn answer_lookup(&self, vgroup: VgroupId, reached: Option<FollowerReadTarget>, names: &[String]) -> Response {
        let found = async { self.vnodes.readable_replica(vgroup, reached).await?.lookup_applied(names).await }.await;
        found.map_or_else(|why| self.read_error_response(why), Response::Found)
    }

    async fn answer_lock_request(&self, caller: &Caller, vgroup: VgroupId, request: &LockRequest) -> Response {
        self.locks.failover.record_dnode(request.owner, caller.identity.dnode);
        self.locks.serve(vgroup, request).await.map_or_else(|why| self.read_error_response(why), Response::Lock)
    }

    fn read_error_response(&self, why: ReplicaError) -> Response {
        match why {
            ReplicaError::Unavailable(error) => self.propose_error_response(error),
            ReplicaError::Rejected(error) => Response::Failed(error.into()),
        }
    }

    /// Proposes an entry batch that another dnode has forwarded, unless `expiry` has passed, and waits for its outcome.
    async fn write_forwarded(
        &self,
        vgroup: VgroupId,
        share: &[u8],
        lease: Option<LeaseId>,
        expiry: Option<Instant>,
    ) -> Response {
        let Some(replica) = self.vnodes.replica(vgroup) else { return Response::NotLeader(None) };
        let part = match EntryBatch::decode(share) {
            Ok(part) => EntryBatch { lease, ..part },
            Err(error) => return Response::Failed(Error::internal(error).into()),
        };

        // The sender has reserved no memtable space, because the rows fill this dnode's memtables.
        let reservation = match self.storage.check_disk_space(&part.steps) {
            Ok(()) => self.storage.reserve_memtable(share.len() as u64, self.context.deadline()).await,
            Err(error) => Err(error),
        };
        let reservation = match reservation {
            Ok(reservation) => reservation,
            Err(error) => return Response::Written(WriteOutcome::Refused(error.into())),
        };

        let proposed = match replica.propose(&part, WriteRules { expiry, ..self.router.write_rules(&part) }).await {
            Ok(proposed) => proposed,
            Err(ReplicaError::Rejected(error)) => return Response::Written(WriteOutcome::Refused(error.into())),
            Err(ReplicaError::Unavailable(ProposeError::Unknown(why))) => {
                return Response::Written(WriteOutcome::Unknown(why));
            }
            Err(ReplicaError::Unavailable(_)) if expiry.is_some_and(|expiry| Instant::now() >= expiry) => {
                return Response::Written(WriteOutcome::Expired);
            }
            Err(ReplicaError::Unavailable(error)) => return self.propose_error_response(error),
        };
        let answer = replica.group.await_proposal(proposed, self.context.deadline()).await;
        drop(reservation);

        // The requesting dnode may not have seen a concurrent DROP DATABASE yet.
        if answer.is_ok()
            && let Err(error) = self.drops.confirm_not_dropped(part.database).await
        {
            return Response::Written(WriteOutcome::Unknown(error.to_string()));
        }
        match answer {
            Ok((_, answer)) => match into_applied(answer) {
                Ok(applied) => Response::Written(WriteOutcome::Applied(applied)),
                Err(error) => Response::Written(WriteOutcome::Refused(error.into())),
            },
            Err(ProposeError::Unknown(why) | ProposeError::Stopped(why)) => {
                Response::Written(WriteOutcome::Unknown(why))
            }
            Err(ProposeError::NotLeader(leader)) => Response::NotLeader(leader.map(|leader| leader.endpoint)),
        }
    }

    fn propose_error_response(&self, error: ProposeError) -> Response {
        match error {
            ProposeError::NotLeader(leader) => Response::NotLeader(leader.map(|leader| leader.endpoint)),
            ProposeError::Unknown(why) => {
                Response::Failed(error!(StatementCompletionUnknown, "the request's outcome is unknown: {why}").into())
            }
            ProposeError::Stopped(why) => {
                Response::Failed(error!(CannotConnectNow, "the contacted Raft replica has stopped: {why}").into())
            }
        }
    }
}

/// Returns the span for the log messages of a request. Heartbeats and appends are too frequent to have one.
fn request_span(caller: &Caller, request: &Request) -> Span {
    let (kind, vgroup) = match *request {
        Request::Raft { call: RaftCall::Append(_), .. }
        | Request::Heartbeats(_)
        | Request::QuietHeartbeats(_)
        | Request::Probe(_) => {
            return Span::none();
        }
        Request::Raft { group, .. } => ("raft", Some(group)),
        Request::Write { vgroup, .. }
        | Request::GuardedWrite { vgroup, .. }
        | Request::ExpiringWrite { vgroup, .. } => ("write", Some(vgroup)),
        Request::Lookup { vgroup, .. } | Request::LookupNear { vgroup, .. } => ("lookup", Some(vgroup)),
        Request::Lock(vgroup, _) | Request::TakeLocks(vgroup, _) => ("lock", Some(vgroup)),
        Request::Maintain { vgroup, .. } | Request::Compact { vgroup, .. } => ("maintenance", Some(vgroup)),
        Request::Define(_) | Request::Join { .. } => ("catalog", None),
        Request::Recovery(_) => ("recovery", None),
        _ => ("control", None),
    };
    peer_span(caller, kind, vgroup)
}

fn peer_span(caller: &Caller, kind: &str, vgroup: Option<VgroupId>) -> Span {
    tracing::warn_span!("peer_request", dnode = caller.identity.dnode.0, kind, vgroup = vgroup.map(|vgroup| vgroup.0))
}

/// Returns the response to a request that has no result.
fn acknowledge(outcome: Result<()>) -> Response {
    outcome.map_or_else(|error| Response::Failed(error.into()), |()| Response::Maintained)
}
