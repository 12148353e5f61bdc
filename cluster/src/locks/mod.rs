//! Cluster-wide locks. [`LockService`] routes the requests of this dnode's sessions to the leaders of the vgroups, and
//! serves those for the vgroups that this dnode leads. [`holder`] is the client side.

mod failover;
mod holder;
mod shards;

use std::sync::Arc;
use std::time::Duration;

use model::lock::{LeaseId, Lock, LockHolder, LockMode, LockScope, LockTarget, WaitPolicy};
use model::{Error, Result, VgroupId};
use storage::vnode::Vnode;
use tokio::time::Instant;

use crate::context::DnodeContext;
use crate::peers::locks::{LockAction, LockOutcome, LockOwner, LockReply, LockRequest};
use crate::peers::{Request, Response};
use crate::raft::group::ProposeError;
use crate::routing::Router;
use crate::vgroup::Replica;
use crate::vgroup::lock_table::{Admission, LockTable};
use crate::vgroup::replica::ReplicaError;
use crate::vnodes::VnodeManager;
use crate::world::{run_blocking, spawn_critical};

/// The interval at which an owner renews its leases, and so notices that they are lost.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(400);
/// The longest wait of one request. After it, the owner asks again, which renews its lease.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which a leader with waiting requests confirms its leadership, and looks for crashed owners.
const WATCH_INTERVAL: Duration = Duration::from_millis(150);
/// The most rows whose versions are checked without a blocking thread, if their blocks are cached.
const INLINE_ROWS_MAX: usize = 64;

/// Sends and serves lock requests.
pub(crate) struct LockService {
    pub(crate) failover: failover::LockFailover,
    new_holders: holder::NewHolders,
    router: Arc<Router>,
    vnodes: Arc<VnodeManager>,
    context: Arc<DnodeContext>,
}

impl LockService {
    pub(crate) fn new(context: &Arc<DnodeContext>, vnodes: &Arc<VnodeManager>, router: &Arc<Router>) -> Arc<Self> {
        let router = Arc::clone(router);
        let vnodes = Arc::clone(vnodes);
        let context = Arc::clone(context);
        let failover = failover::LockFailover::new(&context);
        Arc::new(Self { failover, new_holders: Default::default(), router, vnodes, context })
    }

    /// Creates a holder without locks for the session with this backend id.
    pub(crate) fn create_holder(self: &Arc<Self>, session: i32, scope: LockScope) -> Arc<dyn LockHolder> {
        let (writer, number) = self.context.next_write_id();
        let owner = LockOwner { session: (writer as u64, session), number, scope };
        Arc::new(holder::LeasedLocks::new(Arc::clone(self), owner))
    }

    /// Makes the new leader of a vgroup fetch its locks now, while the previous one is still running.
    pub(crate) async fn prompt_handover(self: &Arc<Self>, vgroup: VgroupId) -> Result<()> {
        let (writer, number) = self.context.next_write_id();
        let owner = LockOwner { session: (writer as u64, 0), number, scope: LockScope::Session };
        let request =
            LockRequest { owner, lease: None, released: Vec::new(), catalog_index: 0, action: LockAction::Close };
        self.send(vgroup, &request).await.map(drop)
    }

    /// Sends a request to the leader of a vgroup. Returns `None` if the lease or the vgroup has ended.
    async fn send(self: &Arc<Self>, vgroup: VgroupId, request: &LockRequest) -> Result<Option<LockReply>> {
        let serve_locally = || async {
            match self.serve(vgroup, request).await {
                Ok(reply) => Some(Ok(Response::Lock(reply))),
                Err(ReplicaError::Rejected(error)) => Some(Err(error)),
                Err(ReplicaError::Unavailable(_)) => None,
            }
        };
        let message = Request::Lock(vgroup, request.clone());
        match self.router.run_on_leader(vgroup, &message, self.context.deadline(), serve_locally).await {
            Ok(Response::Lock(reply)) => Ok(reply),
            Ok(other) => Err(Error::internal(format!("unexpected response to a lock request: {other:?}"))),
            Err(_) if self.router.check_vgroup_exists(vgroup).is_err() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Serves a request if this dnode leads the vgroup. Returns `None` if the lease has ended.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        vgroup: VgroupId,
        request: &LockRequest,
    ) -> Result<Option<LockReply>, ReplicaError> {
        let replica = self.vnodes.replica(vgroup).ok_or(ReplicaError::Unavailable(ProposeError::NotLeader(None)))?;
        if let Some(error) = replica.sole_voter_error() {
            return Err(ReplicaError::Rejected(error));
        }
        let table = replica.lock_table().await?;
        let handover = async { Box::pin(self.failover.fetch_locks(&replica.group, table.term)).await };
        table.inherit(handover, || LeaseId(self.context.world.randomness.id())).await;
        let Some(mut reply) = self.execute(&table, &replica, request).await? else { return Ok(None) };
        if locks_table(&request.action) {
            reply.catalog_index = match table.catalog_index() {
                Some(index) => index,
                None => {
                    let index = self.router.sync_catalog().await.map_err(ReplicaError::Rejected)?.index;
                    table.set_catalog_index(index);
                    index
                }
            };
        }
        // The leadership may have ended during the wait, and the clock may then include writes under other locks.
        Ok(is_current(&replica, &table).then_some(reply))
    }

    async fn execute(
        self: &Arc<Self>,
        table: &Arc<LockTable>,
        replica: &Replica,
        request: &LockRequest,
    ) -> Result<Option<LockReply>, ReplicaError> {
        let owner = request.owner;
        let new_lease = || LeaseId(self.context.world.randomness.id());
        let Some(lease) = table.renew(request, new_lease) else { return Ok(None) };
        let granter = LockGranter { service: self, table, replica, owner };
        let outcome = match &request.action {
            LockAction::Renew => LockOutcome::Granted { chosen: None, is_stale: false },
            LockAction::Acquire { number, lock, policy, yields } => {
                if *yields && table.reclaim_deadline() > Instant::now() {
                    tokio::time::sleep_until(table.reclaim_deadline()).await;
                }
                granter.acquire(*number, lock, *policy).await?
            }
            LockAction::Reclaim(locks) => granter.reclaim(locks).await?,
            LockAction::Close => {
                table.close(owner, request.catalog_index);
                return Ok(None);
            }
        };
        let clock = replica.shard.vnode()?.clock();
        Ok(table.has_lease(owner, lease).then_some(LockReply { lease, clock, catalog_index: 0, outcome }))
    }

    /// Does once for all waiting requests of a vgroup what each would otherwise have to poll for. Ends with the last.
    async fn watch_waiters(self: Arc<Self>, vgroup: VgroupId, table: Arc<LockTable>) {
        let watch_leadership = async {
            while self.context.check_running().is_ok() && table.continue_watch() {
                tokio::time::sleep(WATCH_INTERVAL).await;
                let is_leading = match self.vnodes.replica(vgroup) {
                    Some(replica) => replica.read_barrier().await.is_ok() && is_current(&replica, &table),
                    None => false,
                };
                // The owners must find the next leader in time to reclaim their locks.
                if !is_leading {
                    table.interrupt_waits();
                }
            }
        };
        tokio::select! {
            biased;
            () = watch_leadership => {}
            never = self.failover.expire_crashed_owners(&table) => never,
        }
    }
}

/// Returns whether a replica still grants the locks of `table`.
fn is_current(replica: &Replica, table: &Arc<LockTable>) -> bool {
    replica.current_locks().is_some_and(|current| Arc::ptr_eq(&current, table))
}

/// Returns whether an action takes a table lock, after which the owner relies on the table's definition.
fn locks_table(action: &LockAction) -> bool {
    let is_table = |lock: &Lock| matches!(lock.target, LockTarget::Table(_));
    match action {
        LockAction::Acquire { lock, .. } => is_table(lock),
        LockAction::Reclaim(locks) => locks.iter().any(|(_, lock)| is_table(lock)),
        LockAction::Renew | LockAction::Close => false,
    }
}

/// Grants locks to one owner, and compares locked rows with the vnode.
struct LockGranter<'a> {
    service: &'a Arc<LockService>,
    table: &'a Arc<LockTable>,
    /// The leader's replica.
    replica: &'a Replica,
    owner: LockOwner,
}

impl LockGranter<'_> {
    async fn acquire(&self, number: u64, lock: &Lock, policy: WaitPolicy) -> Result<LockOutcome, ReplicaError> {
        let limit = match policy {
            WaitPolicy::Skip(count) => return self.acquire_unchanged(number, lock.clone(), count).await,
            WaitPolicy::Wait(limit) => Some(limit.map_or(POLL_TIMEOUT, |limit| limit.min(POLL_TIMEOUT))),
            WaitPolicy::NoWait => None,
        };
        match self.table.request(self.owner, number, lock, limit.is_some()) {
            Admission::Granted => {}
            Admission::Refused => return Ok(LockOutcome::Busy),
            Admission::Deadlock => return Ok(LockOutcome::Deadlock),
            Admission::Queued(place) => {
                self.ensure_watch();
                if !self.table.wait(place, limit.unwrap_or_default()).await {
                    return Ok(LockOutcome::Busy);
                }
            }
        }
        let is_stale = !self.find_changed_rows(lock).await?.is_empty();
        Ok(LockOutcome::Granted { chosen: None, is_stale })
    }

    fn ensure_watch(&self) {
        if self.table.begin_watch() {
            let watch = Arc::clone(self.service).watch_waiters(self.replica.id(), Arc::clone(self.table));
            spawn_critical("lock watch", watch);
        }
    }

    /// Locks the first `count` rows of `lock` that are neither locked nor changed.
    async fn acquire_unchanged(&self, number: u64, mut lock: Lock, count: usize) -> Result<LockOutcome, ReplicaError> {
        let mut is_stale = false;
        loop {
            let chosen = Lock { ids: self.table.acquire_free(self.owner, number, &lock, count), ..lock.clone() };
            let changed = self.find_changed_rows(&chosen).await?;
            if changed.is_empty() {
                return Ok(LockOutcome::Granted { chosen: Some(chosen.ids), is_stale });
            }
            is_stale = true;
            self.table.release(self.owner, number..number + 1);
            Arc::make_mut(&mut lock.ids).retain(|id| changed.binary_search(id).is_err());
        }
    }

    async fn reclaim(&self, locks: &[(u64, Lock)]) -> Result<LockOutcome, ReplicaError> {
        if !self.table.reclaim(self.owner, locks) {
            return Ok(LockOutcome::Busy);
        }
        let mut is_stale = false;
        for (_, lock) in locks {
            is_stale |= match lock.target {
                LockTarget::Table(suid) if lock.mode != LockMode::Intent => {
                    self.replica.shard.vnode()?.may_have_changed(suid, lock.read_at)
                }
                _ => !self.find_changed_rows(lock).await?.is_empty(),
            };
        }
        Ok(LockOutcome::Granted { chosen: None, is_stale })
    }

    async fn find_changed_rows(&self, lock: &Lock) -> Result<Vec<i64>, ReplicaError> {
        let LockTarget::Rows(suid) = lock.target else { return Ok(Vec::new()) };
        let vnode = self.replica.shard.vnode()?;
        let lock = lock.clone();
        if vnode.clock() == lock.read_at || lock.ids.is_empty() {
            return Ok(Vec::new());
        }
        if lock.ids.len() <= INLINE_ROWS_MAX
            && let Ok(changed) = Vnode::read_from_cache(|| vnode.find_changed_rows(suid, &lock.ids, lock.read_at))
        {
            return Ok(changed);
        }
        let changed = run_blocking(move || vnode.find_changed_rows(suid, &lock.ids, lock.read_at)).await;
        Ok(changed.map_err(|error| ReplicaError::Rejected(Error::internal(error)))??)
    }
}
