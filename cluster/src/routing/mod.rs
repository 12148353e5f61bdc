//! Routes each request to the leader of its Raft group, on this dnode or another, and retries it if the leadership has
//! moved.

pub(crate) mod catalog;
mod leaders;
mod meta_health;
mod read;
pub(crate) mod read_index;
mod sharding;
mod write;
mod write_check;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::catalog::{Catalog, Database};
use model::{DatabaseId, DnodeId, Error, Result, VgroupId, error};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::catalog::split::vgroup_gone_error;
use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::local_storage::LocalStorage;
use crate::peers::{Request, Response, Unreachable};
use crate::raft::types::Member;
use crate::vnodes::VnodeManager;
use leaders::LeaderCache;
use meta_health::MetaHealth;

/// The timeout for the status request that checks whether a dnode is reachable, for example to name it in a "no leader"
/// error.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The delay between two attempts to find a leader.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The interval at which a pending request checks whether its recipient is still the leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Sends catalog changes, writes, lookups and scans to the leader of the Raft group that they concern.
pub(crate) struct Router {
    /// The cached leaders of the vgroups that have no replica on this dnode.
    leaders: LeaderCache,
    /// Vgroups on which a write is waiting for a split to finish, with their databases.
    splitting: Mutex<BTreeMap<VgroupId, DatabaseId>>,
    /// Tracks whether the mnode group has a leader.
    meta_health: MetaHealth,
    vnodes: Arc<VnodeManager>,
    clock: Arc<ClusterClock>,
    storage: Arc<LocalStorage>,
    context: Arc<DnodeContext>,
}

impl Router {
    pub(crate) fn new(
        context: &Arc<DnodeContext>,
        storage: &Arc<LocalStorage>,
        clock: &Arc<ClusterClock>,
        vnodes: &Arc<VnodeManager>,
    ) -> Arc<Self> {
        Arc::new(Self {
            leaders: LeaderCache::default(),
            splitting: Mutex::default(),
            meta_health: MetaHealth::default(),
            vnodes: Arc::clone(vnodes),
            clock: Arc::clone(clock),
            storage: Arc::clone(storage),
            context: Arc::clone(context),
        })
    }

    /// Returns those of `dnodes` that are unreachable, and whether any reachable replica of `group` may have lost
    /// unsynced entries.
    pub(crate) async fn find_unreachable(&self, dnodes: &[Member], group: VgroupId) -> (Vec<Member>, bool) {
        let others: Vec<&Member> = dnodes.iter().filter(|peer| peer.dnode != self.context.dnode()).collect();
        let probes = others.iter().map(|peer| {
            let answer = self.context.world.network.call(&peer.endpoint, Request::Status);
            tokio::time::timeout(PROBE_TIMEOUT, answer)
        });

        let mut is_in_doubt = self.vnodes.replica(group).is_some_and(|replica| replica.group.role() == "unsynced");
        let mut absent = Vec::new();
        for (peer, answer) in others.iter().zip(join_all(probes).await) {
            match answer {
                Ok(Ok(Response::Status(status))) => {
                    is_in_doubt |= status.vnodes.iter().any(|vnode| vnode.vgroup == group && vnode.role == "unsynced");
                }
                Ok(Ok(_)) => {}
                _ => absent.push((*peer).clone()),
            }
        }
        (absent, is_in_doubt)
    }

    /// Fails if a vgroup is no longer in the catalog, because it will then never have a leader.
    pub(crate) fn check_vgroup_exists(&self, vgroup: VgroupId) -> Result<()> {
        let exists = vgroup == VgroupId::MNODE || self.context.catalog().vgroups.contains_key(&vgroup);
        if exists { Ok(()) } else { Err(vgroup_gone_error(vgroup)) }
    }

    /// Returns the 57P03 error for a group without a leader. Probes its replicas, so that the message can name the
    /// unreachable dnodes.
    pub(crate) async fn no_leader_error(&self, group: VgroupId) -> Error {
        if let Some(fault) = self.vnodes.vnode_fault(group) {
            let error = error!(CannotConnectNow, "vgroup {} is not open on this dnode", group.0);
            return error.with_detail(fault.reason).with_hint(fault.hint);
        }

        let dnodes = match group {
            VgroupId::MNODE => self.context.mnode().voting_members(),
            _ => self.context.replica_hosts(group).into_values().collect(),
        };
        let group_name =
            if group == VgroupId::MNODE { "the mnode group".to_owned() } else { format!("vgroup {}", group.0) };
        let format_dnodes = |dnodes: &[Member]| dnodes.iter().map(Member::to_string).collect::<Vec<_>>().join(", ");
        let (absent, is_in_doubt) = self.find_unreachable(&dnodes, group).await;

        let verb = if absent.len() == 1 { "is" } else { "are" };
        let cause = match absent.is_empty() {
            true => String::new(),
            false => format!(": {} {verb} unreachable", format_dnodes(&absent)),
        };
        let error = match is_in_doubt && !absent.is_empty() {
            true => {
                error!(CannotConnectNow, "{group_name} is waiting for all its replicas after a power failure{cause}")
            }
            false => error!(CannotConnectNow, "{group_name} has no leader right now{cause}"),
        };

        // A majority is normally enough to elect a leader. After a power failure, all replicas are needed.
        let hint = match group {
            _ if !is_in_doubt && absent.len() * 2 < dnodes.len() => {
                "Retry. If the error persists, check SHOW DNODES for offline dnodes".to_owned()
            }
            VgroupId::MNODE => {
                "Start the unreachable dnodes. If they are permanently lost, see `marigraph restore --help`".to_owned()
            }
            _ if absent.len() == dnodes.len() => "Start the unreachable dnodes. If they are permanently lost, no \
                replica is left: use RESTORE DATABASE to restore a backup"
                .to_owned(),
            _ => format!(
                "Start the unreachable dnodes. If they are permanently lost, run RESTORE VGROUP {} ACCEPT DATA \
                 LOSS to continue without them",
                group.0
            ),
        };
        error.with_detail(format!("Its replicas are on {}", format_dnodes(&dnodes))).with_hint(hint)
    }

    /// Returns the leader of a vgroup as the local replica knows it. Otherwise guesses one of the replicas on other
    /// dnodes, given the number of attempts so far (`tried`).
    fn leader_of(&self, vgroup: VgroupId, tried: usize) -> Option<Member> {
        if let Some(leader) = self.vnodes.replica(vgroup).and_then(|replica| replica.group.leader()) {
            return Some(leader);
        }
        let catalog = self.context.catalog();
        let replicas: Vec<DnodeId> = catalog.vgroups.get(&vgroup)?.vnodes().map(|replica| replica.dnode).collect();
        let dnode = self.guess_leader(vgroup, &replicas, tried)?;
        let endpoint = catalog.dnodes.get(&dnode)?.endpoint.clone();
        (dnode != self.context.dnode()).then_some(Member { dnode, endpoint })
    }

    /// Awaits a response from `member`, but gives up once another dnode is known to lead the vgroup. A leader that
    /// hangs is replaced long before it is detected as unreachable.
    async fn await_while_leader<T>(
        &self,
        vgroup: VgroupId,
        member: &Member,
        response: impl Future<Output = std::result::Result<T, Unreachable>>,
    ) -> std::result::Result<T, Unreachable> {
        let leader_change = async {
            loop {
                tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
                let leader = match (vgroup, self.vnodes.replica(vgroup)) {
                    (VgroupId::MNODE, _) => self.context.mnode().leader(),
                    (_, Some(replica)) => replica.group.leader(),
                    (_, None) => return self.wait_for_other_leader(vgroup, member).await,
                };
                if leader.is_some_and(|leader| leader.dnode != member.dnode) {
                    return;
                }
            }
        };

        tokio::select! {
            biased;
            answer = response => answer,
            () = leader_change => {
                let why = "another dnode has become the leader".to_owned();
                Err(Unreachable { endpoint: member.endpoint.clone(), why, sent: true })
            }
        }
    }

    /// Sends an idempotent request to the leader of a vgroup on another dnode, and retries until `deadline`. Never
    /// returns `NotLeader`. Fails if the leader rejects the request or no leader is reached.
    async fn call_leader(&self, vgroup: VgroupId, request: &Request, deadline: Instant) -> Result<Response> {
        self.run_on_leader(vgroup, request, deadline, || std::future::ready(None)).await
    }

    /// Works like [`Self::call_leader`], but starts each attempt with `run_locally`, which returns `None` unless this
    /// dnode is the leader.
    pub(crate) async fn run_on_leader<F: Future<Output = Option<Result<Response>>>>(
        &self,
        vgroup: VgroupId,
        request: &Request,
        deadline: Instant,
        run_locally: impl Fn() -> F,
    ) -> Result<Response> {
        for tried in 0.. {
            if let Some(response) = run_locally().await {
                return response;
            }
            if let Some(member) = self.leader_of(vgroup, tried) {
                let call = self.context.world.network.call(&member.endpoint, request.clone());
                match self.await_while_leader(vgroup, &member, call).await {
                    Ok(Response::NotLeader(_)) | Err(_) => {}
                    Ok(Response::Failed(refusal)) if refusal.can_retry_elsewhere() || refusal.is_caller_removed() => {}
                    Ok(Response::Failed(refusal)) => return Err(refusal.into()),
                    Ok(response) => return Ok(response),
                }
            }

            self.context.check_running()?;
            self.check_vgroup_exists(vgroup)?;
            if Instant::now() > deadline {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err(self.no_leader_error(vgroup).await)
    }
}

/// Returns the database with this id. Fails with 3D000 if it does not exist.
pub(crate) fn find_database(catalog: &Catalog, id: DatabaseId) -> Result<&Arc<Database>> {
    catalog.database_by_id(id).ok_or_else(|| error!(InvalidCatalogName, "database {id} does not exist"))
}
