//! Shortens the waits for locks after a leader has changed, or the dnode of an owner has crashed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use model::DnodeId;
use parking_lot::Mutex;

use super::{RENEWAL_INTERVAL, WATCH_INTERVAL};
use crate::context::DnodeContext;
use crate::peers::locks::{LockHandover, LockOwner};
use crate::peers::{Request, Response};
use crate::raft::group::Group;
use crate::vgroup::lock_table::LockTable;

/// The time that a new leader waits for the locks of its predecessor, which may hang.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(250);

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

    /// Keeps ending the leases of owners whose process is gone. A mistake is safe, because a write without its lease is
    /// refused.
    pub(super) async fn expire_crashed_owners(&self, table: &LockTable) -> ! {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            let silent = table.find_silent_owners(2 * RENEWAL_INTERVAL);
            let mut checks = Vec::new();
            for owners in silent.chunk_by(is_same_process) {
                checks.push(async move {
                    if self.has_crashed(owners[0].session.0).await {
                        owners.iter().for_each(|owner| table.expire(*owner));
                    }
                });
            }
            join_all(checks).await;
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

fn is_same_process(left: &LockOwner, right: &LockOwner) -> bool {
    left.session.0 == right.session.0
}
