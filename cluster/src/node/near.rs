//! What a dnode answers to those who read near replicas (`plane/near.rs`): marks as a leader, names and rows as any replica.

use std::sync::Arc;
use std::time::Duration;

use model::VgroupId;
use model::catalog::is_witness;

use super::Node;
use crate::peers::{Mark, Reached};
use crate::raft::group::Lost;
use crate::vgroup::Replica;
use crate::vgroup::replica::NotWritten;

/// Entries that a replica may lack and still keep up: many are on their way to another region at any time.
const LAG_ENTRIES_MAX: u64 = 1024;

const NOT_HERE: NotWritten = NotWritten::Lost(Lost::NotLeader(None));

impl Node {
    /// Where a vgroup that is led here stands.
    pub(super) async fn mark(&self, vgroup: VgroupId) -> Result<Mark, NotWritten> {
        let replica = self.replica(vgroup).ok_or(NOT_HERE)?;
        let group = &replica.group;
        let index = group.barrier().await.map_err(NotWritten::Lost)?;
        // Behind a split rows are acknowledged that this log does not have.
        replica.current().await?;
        let up = group.caught_up(LAG_ENTRIES_MAX);
        let keeps_up = |voter: &u64| !is_witness(*voter) && (*voter == group.replica || up.contains(voter));
        Ok(Mark { index, replicas: group.voters().into_iter().filter(keeps_up).collect() })
    }

    /// The replica here, if it may be read: as the leader once it has all, or as any that has `reached` an index. That is waited
    /// for until the next heartbeat would have told of it.
    pub(super) async fn readable(
        &self,
        vgroup: VgroupId,
        reached: Option<Reached>,
    ) -> Result<Arc<Replica>, NotWritten> {
        let replica = self.replica(vgroup).ok_or(NOT_HERE)?;
        let Some(Reached { replica: id, index }) = reached else { return replica.current().await.map(|()| replica) };
        let group = &replica.group;
        let sound = group.replica == id && matches!(group.role(), "leader" | "follower" | "candidate");
        let has = sound && group.applied(index, Duration::from_millis(self.settings.heartbeat_ms)).await;
        if has { Ok(replica) } else { Err(NOT_HERE) }
    }
}
