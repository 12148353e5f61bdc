//! Lets a replica apply the acknowledged writes before FLUSH, TRIM or COMPACT works on it.

use std::sync::Arc;
use std::time::Duration;

use model::VgroupId;

use super::VnodeManager;
use crate::peers::{Request, Response};
use crate::raft::group::ProposeError;
use crate::vgroup::Replica;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl VnodeManager {
    /// Returns this dnode's replica of a vgroup once it has applied all acknowledged writes. One that is cut off or far
    /// behind is still worth maintaining, so it is returned when [`CATCH_UP_TIMEOUT`] has passed.
    pub(crate) async fn await_caught_up_replica(&self, vgroup: VgroupId) -> Option<Arc<Replica>> {
        let attempts = async {
            while self.should_wait_longer(vgroup).await {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        if tokio::time::timeout(CATCH_UP_TIMEOUT, attempts).await.is_err() {
            tracing::info!(%vgroup, "maintaining a replica that may lack the latest writes");
        }
        self.replica(vgroup)
    }

    /// Makes one attempt to catch up. Returns `true` if the replica has yet to start, or to hear from its leader.
    async fn should_wait_longer(&self, vgroup: VgroupId) -> bool {
        let Some(replica) = self.replica(vgroup) else { return true };
        match replica.group.read_barrier().await {
            Ok(_) => false,
            Err(ProposeError::NotLeader(Some(leader))) => {
                let barrier = self.context.world.network.call(&leader.endpoint, Request::Barrier(vgroup)).await;
                let Ok(Response::Index(index)) = barrier else { return true };
                !replica.group.wait_applied(index, CATCH_UP_TIMEOUT).await
            }
            Err(ProposeError::NotLeader(None)) => true,
            // The maintenance reports a stopped replica itself.
            Err(_) => false,
        }
    }
}
