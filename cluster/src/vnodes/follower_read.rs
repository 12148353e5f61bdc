//! Serves follower reads. The leader of a vgroup provides a read index, and any replica that has applied that index can
//! serve lookups and scans.

use std::sync::Arc;
use std::time::Duration;

use model::VgroupId;
use model::catalog::is_witness;

use super::VnodeManager;
use crate::peers::{FollowerReadTarget, ReadIndex};
use crate::raft::group::ProposeError;
use crate::vgroup::Replica;
use crate::vgroup::replica::ReplicaError;

/// The number of log entries by which a replica may lag and still be offered for follower reads. It is large because
/// many entries are always in flight to a distant region.
const LAG_ENTRIES_MAX: u64 = 1024;

const NOT_LEADER: ReplicaError = ReplicaError::Unavailable(ProposeError::NotLeader(None));

impl VnodeManager {
    /// Returns what a follower read needs from the vgroup's leader, which must be on this dnode: the log index that
    /// covers all acknowledged writes, and the replicas that are nearly caught up.
    pub(crate) async fn read_index(&self, vgroup: VgroupId) -> Result<ReadIndex, ReplicaError> {
        let replica = self.replica(vgroup).ok_or(NOT_LEADER)?;
        let group = &replica.group;
        let index = group.read_barrier().await.map_err(ReplicaError::Unavailable)?;
        // Fail after a split, because new writes are then acknowledged in other logs.
        replica.read_barrier().await?;
        let up = group.caught_up_replicas(LAG_ENTRIES_MAX);
        let keeps_up = |voter: &u64| !is_witness(*voter) && (*voter == group.replica || up.contains(voter));
        Ok(ReadIndex { index, replicas: group.voters().into_iter().filter(keeps_up).collect() })
    }

    /// Returns the local replica if it may serve a read. For a normal read (`reached` is `None`), it must be the
    /// leader. For a follower read, it must apply the log index in `reached` within one heartbeat interval.
    pub(crate) async fn readable_replica(
        &self,
        vgroup: VgroupId,
        reached: Option<FollowerReadTarget>,
    ) -> Result<Arc<Replica>, ReplicaError> {
        let replica = self.replica(vgroup).ok_or(NOT_LEADER)?;
        let Some(FollowerReadTarget { replica: id, index }) = reached else {
            return replica.read_barrier().await.map(|()| replica);
        };
        let group = &replica.group;
        let sound = group.replica == id && matches!(group.role(), "leader" | "follower" | "candidate");
        let has = sound && group.wait_applied(index, Duration::from_millis(self.context.settings.heartbeat_ms)).await;
        if has { Ok(replica) } else { Err(NOT_LEADER) }
    }
}
