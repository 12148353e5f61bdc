//! Chooses the lane and the timeout for each request to another dnode. The real network and the simulation share this
//! logic, and only supply the transport ([`Transport`]). Start reading at [`Lanes::send`].
//!
//! Short requests, such as heartbeats, votes and status queries, have their own lane, so that a saturated link does not
//! cause elections. They have fixed timeouts. Large transfers (log entries, snapshots and rows) have no timeout. They
//! fail only when the dnode also stops responding to liveness probes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::links::{Links, Route};
use super::locks::{LockAction, LockRequest};
use super::recovery::RecoveryTask;
use super::{RaftCall, Request, Response, Unreachable};

/// The maximum bytes in flight to one dnode across all groups, for log entries and for snapshots. A larger window would
/// add latency without adding throughput.
const WINDOW_BYTES: usize = 8 << 20;

/// Messages up to this size do not count toward [`WINDOW_BYTES`], so that a small write does not wait for a vgroup that
/// is catching up.
const SMALL_BYTES: usize = 64 << 10;

/// The longest time for which an unanswered message counts toward the limit on bytes in flight ([`WINDOW_BYTES`]). This
/// keeps one stuck Raft group from blocking the others.
const WINDOW_HOLD_MAX: Duration = Duration::from_secs(10);

/// An append of at most this size has few or no entries, and is treated as a heartbeat.
const HEARTBEAT_BYTES_MAX: usize = 104;

/// The interval between liveness probes to a dnode while a long request to it is pending.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time within which a dnode must answer a liveness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of consecutive failed liveness probes after which a pending request to that dnode fails.
const PROBE_FAILURES_MAX: u32 = 2;

/// A request with a longer timeout than this is not given up for a better route, because it may not be repeatable.
const REROUTED_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// A channel to another dnode. Traffic on one lane does not delay the other lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Lane {
    /// The connection for short requests, such as heartbeats, votes and status queries.
    Calls,
    /// The connection for replicating Raft log entries.
    Log,
    /// The connection for large transfers, such as snapshots and rows to be written.
    Bulk,
    /// The connection for the rows of scans and of query stages. It is separate because a slow reader may stall it.
    Scans,
    /// The connection for the checks of [`Links`]. It is separate because a lost large packet blocks a connection.
    Probes,
}

/// Delivers requests to other dnodes and returns their responses. A transport applies no timeouts.
pub(crate) trait Transport: Send + Sync {
    /// Sends a request on `lane` along `route` and waits for the response.
    fn send_request<'a>(
        &'a self,
        route: &'a Route<'a>,
        lane: Lane,
        request: Request,
    ) -> BoxFuture<'a, Result<Response, Unreachable>>;

    /// Returns the state of the links to the other dnodes.
    fn links(&self) -> &Links;

    /// Returns the endpoints of the dnodes whose links are checked.
    fn list_peers(&self) -> Vec<String>;

    /// Discards the connections to an unresponsive dnode, so that requests do not wait on them when it returns.
    fn disconnect(&self, _endpoint: &str) {
        // Only the real network has connections.
    }
}

/// Returns the lane and the timeout for a request. `None` means to wait as long as the dnode responds to liveness
/// probes.
fn lane_and_timeout(request: &Request) -> (Lane, Option<Duration>) {
    let seconds = match request {
        Request::Raft { call: RaftCall::Append(append), .. } if append.len() > HEARTBEAT_BYTES_MAX => {
            return (Lane::Log, None);
        }
        Request::Raft { call: RaftCall::SnapshotPart(_) | RaftCall::SnapshotOffer { .. }, .. }
        | Request::Write { .. }
        | Request::GuardedWrite { .. }
        | Request::ExpiringWrite { .. }
        | Request::Lock(_, LockRequest { action: LockAction::Acquire { .. } | LockAction::Reclaim(_), .. })
        | Request::TakeLocks(..)
        | Request::Notify(_)
        | Request::CheckToken
        | Request::Lookup { .. }
        | Request::LookupNear { .. } => {
            return (Lane::Bulk, None);
        }
        Request::Raft { call: RaftCall::SnapshotInstall { .. }, .. } => 600,
        Request::Raft { .. }
        | Request::Heartbeats(_)
        | Request::QuietHeartbeats(_)
        | Request::Barrier(_)
        | Request::Mark(_)
        | Request::Status
        | Request::Report
        | Request::Announce(_)
        | Request::KillCompact(_)
        | Request::Moving
        | Request::HandOver { .. }
        | Request::Connections
        | Request::Stop { .. }
        | Request::Invite { .. }
        | Request::Hello
        | Request::AgreedTime
        | Request::WriterId
        | Request::StatusOf(_)
        | Request::FreeSeries
        | Request::Lock(..)
        | Request::Recovery(RecoveryTask::Progress) => 2,
        Request::Recovery(RecoveryTask::InspectLog(..) | RecoveryTask::AckReader(..) | RecoveryTask::Refresh) => 5,
        Request::Statistics(_) | Request::PolicyRuns => return (Lane::Bulk, Some(Duration::from_secs(4))),
        Request::Probe(_) => return (Lane::Probes, None),
        Request::Recovery(_) => return (Lane::Bulk, None),
        Request::Define(_) | Request::Join { .. } => 20,
        Request::Maintain { .. } | Request::Compact { .. } => 24 * 3600,
    };
    (Lane::Calls, Some(Duration::from_secs(seconds)))
}

/// Sends requests to other dnodes, and limits the bytes in flight to each.
#[derive(Default)]
pub(crate) struct Lanes {
    windows: Mutex<HashMap<(String, Lane), Arc<Semaphore>>>,
}

impl Lanes {
    /// Sends a request to the dnode at `endpoint`, on the lane and with the timeout that suit the request.
    pub(crate) async fn send(
        &self,
        carrier: &dyn Transport,
        endpoint: &str,
        request: Request,
    ) -> Result<Response, Unreachable> {
        let answer = self.send_along(carrier, &carrier.links().choose_route(endpoint), request).await;
        answer.inspect_err(|_| carrier.links().suspect(endpoint))
    }

    async fn send_along(
        &self,
        carrier: &dyn Transport,
        route: &Route<'_>,
        request: Request,
    ) -> Result<Response, Unreachable> {
        let endpoint = route.endpoint;
        let (lane, time_limit) = lane_and_timeout(&request);
        if let Some(limit) = time_limit {
            let late = |_| Err(unreachable_error(endpoint, format!("no response within {} s", limit.as_secs())));
            return tokio::select! {
                biased;
                answer = timeout(limit, carrier.send_request(route, lane, request)) => answer.unwrap_or_else(late),
                error = watch_route(carrier, route), if limit <= REROUTED_TIMEOUT_MAX => Err(error),
            };
        }

        let inflight_permit = self.reserve_inflight(endpoint, lane, &request).await;
        let exchange = async {
            let mut response = carrier.send_request(route, lane, request);
            if let Ok(answer) = timeout(WINDOW_HOLD_MAX, &mut response).await {
                return answer;
            }
            drop(inflight_permit);
            response.await
        };
        let answer = await_while_alive(carrier, route, exchange);
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::SlowIsNotLost.is_broken() {
            let answer = timeout(Duration::from_secs(2), answer).await;
            return answer.unwrap_or_else(|_| Err(unreachable_error(endpoint, "the response is too slow".to_owned())));
        }
        answer.await
    }

    /// Waits until the message fits into the in-flight window. Waiters are served in arrival order, and each group has
    /// one message in flight at a time, so all groups progress equally.
    async fn reserve_inflight(&self, endpoint: &str, lane: Lane, request: &Request) -> Option<OwnedSemaphorePermit> {
        let bytes = match request {
            Request::Raft { call: RaftCall::Append(append), .. } => append.len(),
            Request::Raft { call: RaftCall::SnapshotPart(part), .. } => part.bytes.len(),
            // Other requests are limited by their senders (`Admission::reserve_inflight`).
            _ => return None,
        };
        if bytes <= SMALL_BYTES {
            return None;
        }
        let window = {
            let mut windows = self.windows.lock();
            let window = windows.entry((endpoint.to_owned(), lane));
            Arc::clone(window.or_insert_with(|| Arc::new(Semaphore::new(WINDOW_BYTES))))
        };
        // The semaphore is never closed.
        window.acquire_many_owned(bytes.min(WINDOW_BYTES) as u32).await.ok()
    }
}

/// Awaits `response` without a fixed timeout. Fails if `route` breaks meanwhile, or if the
/// dnode stops answering liveness probes.
pub(crate) async fn await_while_alive<T>(
    carrier: &dyn Transport,
    route: &Route<'_>,
    response: impl Future<Output = Result<T, Unreachable>>,
) -> Result<T, Unreachable> {
    let endpoint = route.endpoint;
    let disconnection = async {
        let mut missed = 0;
        loop {
            sleep(PROBE_INTERVAL).await;
            // The probe is an empty batch of heartbeats, which is cheap and which every dnode answers.
            let probe = Request::Heartbeats(Vec::new());
            match timeout(PROBE_TIMEOUT, carrier.send_request(route, Lane::Calls, probe)).await {
                Ok(Ok(_)) => missed = 0,
                Ok(Err(_)) | Err(_) => missed += 1,
            }
            if missed == PROBE_FAILURES_MAX {
                return carrier.disconnect(endpoint);
            }
        }
    };

    tokio::select! {
        biased;
        answer = response => answer,
        error = watch_route(carrier, route) => Err(error),
        () = disconnection => Err(unreachable_error(endpoint, "it stopped responding to liveness probes".to_owned())),
    }
}

/// Returns the error for a pending request once its route is known to be broken.
async fn watch_route(carrier: &dyn Transport, route: &Route<'_>) -> Unreachable {
    carrier.links().wait_until_broken(route).await;
    unreachable_error(route.endpoint, "the link has failed its check".to_owned())
}

fn unreachable_error(endpoint: &str, why: String) -> Unreachable {
    Unreachable { endpoint: endpoint.to_owned(), why, sent: true }
}
