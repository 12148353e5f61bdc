//! Shortens the waits for locks after a leader has changed, or the dnode of an owner has crashed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use model::DnodeId;
use model::lock::Lock;
use parking_lot::Mutex;

use super::RENEWAL_INTERVAL;
use crate::context::DnodeContext;
use crate::peers::locks::{LockHandover, LockOwner};
use crate::peers::{Request, Response};
use crate::raft::group::Group;
use crate::vgroup::lock_table::LockTable;

/// The time that a new leader waits for the locks of its predecessor, which may hang.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(250);
/// The interval at which a waiting request looks for crashed owners.
const CHECK_INTERVAL: Duration = Duration::from_millis(150);

/// Asks other dnodes about locks and their holders.
pub(crate) struct LockFailover {
    /// The dnode of each process that has requested locks here, by writer id.
    dnodes: Mutex<BTreeMap<u64, DnodeId>>,
    context: Arc<DnodeContext>,
}

impl LockFailover {
    pub(super) fn new(context: &Arc<DnodeContext>) -> Self {
        Self { dnodes: Mutex::default(), context: Arc::clone(context) }
    }

    /// Records the dnode on which an owner's session runs.
    pub(crate) fn record_dnode(&self, owner: LockOwner, dnode: DnodeId) {
        self.dnodes.lock().insert(owner.session.0, dnode);
    }

    /// Fetches the locks of the term before `term` from the replica that has them.
    pub(super) async fn fetch_locks(&self, group: &Group, term: u64) -> Option<LockHandover> {
        let members = group.other_members();
        let deadline = tokio::time::Instant::now() + HANDOVER_TIMEOUT;
        let mut responses = FuturesUnordered::new();
        for member in &members {
            responses.push(self.context.world.network.call(&member.endpoint, Request::TakeLocks(group.id, term)));
        }
        loop {
            if let Ok(Response::Locks(Some(handover))) =
                tokio::time::timeout_at(deadline, responses.next()).await.ok()??
            {
                return Some(handover);
            }
        }
    }

    /// Keeps ending the leases of owners that stand between `waiter` and `lock`, and whose process is gone. A mistake
    /// is safe, because a write without its lease is refused.
    pub(super) async fn expire_crashed_blockers(&self, table: &LockTable, waiter: LockOwner, lock: &Lock) -> ! {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            for blocker in table.find_silent_blockers(waiter, lock, 2 * RENEWAL_INTERVAL) {
                if self.has_crashed(blocker.session.0).await {
                    table.expire(blocker);
                }
            }
        }
    }

    /// Returns whether the dnode of a process refuses connections or has restarted.
    async fn has_crashed(&self, writer: u64) -> bool {
        let catalog = self.context.catalog();
        let dnode = self.dnodes.lock().get(&writer).copied();
        let Some(dnode) = dnode.and_then(|dnode| catalog.dnodes.get(&dnode)) else { return false };
        match self.context.world.network.call(&dnode.endpoint, Request::WriterId).await {
            Ok(Response::Index(current)) => current != writer,
            Ok(_) => false,
            Err(unreachable) => !unreachable.sent,
        }
    }
}
