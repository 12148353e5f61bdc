//! Tracks whether the mnode group has a leader with a quorum.
//!
//! Each dnode checks periodically, so that `/health` and logins get the answer without waiting. Local Raft state is not
//! enough: a partitioned leader still believes that it leads, and so do the followers that can reach it.

use std::sync::Arc;
use std::time::Duration;

use model::{Error, VgroupId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Node;
use crate::peers::{Request, Response};
use crate::plane::Plane;
use crate::raft::group::Lost;

/// The interval between two health checks.
const LOOK: Duration = Duration::from_secs(1);

/// The timeout for the leader's response.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The time for which checks may fail before the problem is reported. An election takes a second or two.
const PATIENCE: Duration = Duration::from_secs(5);

/// The result of the recent health checks of the mnode group.
pub(super) struct Contact {
    heard: Mutex<Instant>,
    /// The reason why there is no leader, once that has lasted longer than the grace period.
    lost: Mutex<Option<Error>>,
}

impl Default for Contact {
    fn default() -> Self {
        Self { heard: Mutex::new(Instant::now()), lost: Mutex::default() }
    }
}

/// Checks the health of the mnode group periodically until shutdown.
pub(super) async fn run(node: Arc<Node>) {
    let mut stop = node.stop.subscribe();
    let plane = Plane { node: node.clone() };
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = look(&plane) => {}
        }
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}

async fn look(plane: &Plane) {
    let contact = &plane.node.contact;
    if matches!(tokio::time::timeout(ANSWER_MAX, plane.node.is_led()).await, Ok(true)) {
        *contact.heard.lock() = Instant::now();
        if contact.lost.lock().take().is_some() {
            tracing::info!("the mnode group has a leader again");
        }
    } else if contact.heard.lock().elapsed() > PATIENCE {
        let why = plane.no_leader(VgroupId::MNODE).await;
        if contact.lost.lock().replace(why.clone()).is_none() {
            tracing::error!(%why, "the mnode group has no leader: DDL fails and only superusers can log in");
        }
    }
}

impl Node {
    async fn is_led(&self) -> bool {
        match self.mnode.barrier().await {
            Ok(_) => true,
            Err(Lost::NotLeader(Some(leader))) if leader.dnode != self.dnode() => {
                let asked = self.world.network.call(&leader.endpoint, Request::Barrier(VgroupId::MNODE)).await;
                matches!(asked, Ok(Response::Index(_)))
            }
            Err(_) => false,
        }
    }

    /// Returns a 57P03 error if the mnode group has had no leader for several seconds. The local catalog may then be
    /// stale.
    pub(crate) fn leaderless(&self) -> Option<Error> {
        self.contact.lost.lock().clone()
    }
}
