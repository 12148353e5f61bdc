//! Tracks whether the mnode group has a leader with a quorum.
//!
//! Each dnode checks periodically, so that `/health` and logins get the answer without waiting. Local Raft state is not
//! enough: a partitioned leader still believes that it leads, and so do the followers that can reach it.

use std::sync::Arc;
use std::time::Duration;

use model::{Error, VgroupId, error};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Router;
use crate::peers::{Request, Response};
use crate::raft::group::ProposeError;

/// The interval between two health checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for the leader's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which checks may fail before the problem is reported. An election takes a second or two.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The result of the recent health checks of the mnode group.
pub(super) struct MetaHealth {
    last_success: Mutex<Instant>,
    /// The reason why there is no leader, once that has lasted longer than the grace period.
    error: Mutex<Option<Error>>,
}

impl Default for MetaHealth {
    fn default() -> Self {
        Self { last_success: Mutex::new(Instant::now()), error: Mutex::default() }
    }
}

impl Router {
    /// Checks the health of the mnode group periodically until shutdown.
    pub(crate) async fn monitor_mnode(self: Arc<Self>) {
        loop {
            self.check_mnode().await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn check_mnode(&self) {
        let contact = &self.meta_health;
        let index = tokio::time::timeout(RESPONSE_TIMEOUT, self.fetch_mnode_index()).await.ok().flatten();
        // A leader is of no use to a dnode that can ask it, but does not receive its log.
        if let Some(index) = index
            && self.context.mnode.wait_applied(index, RESPONSE_TIMEOUT).await
        {
            *contact.last_success.lock() = Instant::now();
            if contact.error.lock().take().is_some() {
                tracing::info!("the mnode group has a leader again");
            }
        } else if contact.last_success.lock().elapsed() > GRACE_PERIOD {
            let why = match index {
                Some(_) => error!(CannotConnectNow, "this dnode does not receive the changes of the metadata")
                    .with_hint("Connect to another dnode. Check this one's disk, and that the others can reach it"),
                None => self.no_leader_error(VgroupId::MNODE).await,
            };
            if contact.error.lock().replace(why.clone()).is_none() {
                tracing::error!(%why, "the mnode group has no leader: DDL fails and only superusers can log in");
            }
        }
    }

    /// Returns the index of the newest catalog, if a leader confirms it.
    async fn fetch_mnode_index(&self) -> Option<u64> {
        match self.context.mnode.read_barrier().await {
            Ok(index) => Some(index),
            Err(ProposeError::NotLeader(Some(leader))) if leader.dnode != self.context.dnode() => {
                let response =
                    self.context.world.network.call(&leader.endpoint, Request::Barrier(VgroupId::MNODE)).await;
                if let Ok(Response::Index(index)) = response { Some(index) } else { None }
            }
            Err(_) => None,
        }
    }

    /// Returns a 57P03 error if the mnode group has had no leader for several seconds. The local catalog may then be
    /// stale.
    pub(crate) fn mnode_leader_error(&self) -> Option<Error> {
        self.meta_health.error.lock().clone()
    }
}
