//! Serves follower reads. The leader of a vgroup provides a read index, and any replica that has applied that index can
//! serve lookups and scans.

use std::sync::Arc;
use std::time::Duration;

use model::VgroupId;
use model::catalog::is_witness;

use super::VnodeManager;
use crate::peers::{Mark, Reached};
use crate::raft::group::Lost;
use crate::vgroup::Replica;
use crate::vgroup::replica::NotWritten;

/// The number of entries that a replica may lack and still count as keeping up. Many entries are in flight to a remote
/// region at any time.
const LAG_ENTRIES_MAX: u64 = 1024;

const NOT_HERE: NotWritten = NotWritten::Lost(Lost::NotLeader(None));

impl VnodeManager {
    /// Returns the read index of a vgroup that this dnode leads, with the replicas that are keeping up.
    pub(crate) async fn mark(&self, vgroup: VgroupId) -> Result<Mark, NotWritten> {
        let replica = self.replica(vgroup).ok_or(NOT_HERE)?;
        let group = &replica.group;
        let index = group.barrier().await.map_err(NotWritten::Lost)?;
        // Fail after a split, because new writes are then acknowledged in other logs.
        replica.current().await?;
        let up = group.caught_up(LAG_ENTRIES_MAX);
        let keeps_up = |voter: &u64| !is_witness(*voter) && (*voter == group.replica || up.contains(voter));
        Ok(Mark { index, replicas: group.voters().into_iter().filter(keeps_up).collect() })
    }

    /// Returns the local replica if it may serve a read. Without `reached`, it must be an up-to-date leader. With
    /// `reached`, it must have applied that index, for which this waits up to one heartbeat interval.
    pub(crate) async fn readable(
        &self,
        vgroup: VgroupId,
        reached: Option<Reached>,
    ) -> Result<Arc<Replica>, NotWritten> {
        let replica = self.replica(vgroup).ok_or(NOT_HERE)?;
        let Some(Reached { replica: id, index }) = reached else { return replica.current().await.map(|()| replica) };
        let group = &replica.group;
        let sound = group.replica == id && matches!(group.role(), "leader" | "follower" | "candidate");
        let has = sound && group.applied(index, Duration::from_millis(self.context.settings.heartbeat_ms)).await;
        if has { Ok(replica) } else { Err(NOT_HERE) }
    }
}
