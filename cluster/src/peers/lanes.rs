//! Which way a request goes to another dnode, and how long its answer is waited for. It is the same over a wire and in a
//! simulation; both only carry ([`Carrier`]). Start reading at [`Lanes::ask`].
//!
//! What is short has a lane of its own, so that a full link causes no elections: heartbeats, votes, questions. An answer to
//! these that takes long counts as lost. What may be long (log entries, snapshots, rows) takes as long as the link takes,
//! and is given up only when the dnode does not answer what is short either.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::recovery::Task;
use super::{RaftCall, Request, Response, Unreachable};

/// Bytes of log entries, and of snapshots, that are under way to one dnode, of all groups. More would not arrive sooner, and
/// each would arrive later.
const WINDOW_BYTES: usize = 8 << 20;

/// Messages up to this size do not wait for that: a row need not stand behind a vgroup that catches up.
const SMALL_BYTES: usize = 64 << 10;

/// How long a message counts as under way at most. Its group may be stuck, which must not stop the others.
const UNDER_WAY_MAX: Duration = Duration::from_secs(10);

/// An append of so many bytes brings no entries, or next to nothing.
const HEARTBEAT_BYTES_MAX: usize = 96;

/// How long a dnode may take for a long answer before it is asked whether it is there, how long it may take to say so, and
/// how often it may be silent.
const ASK_AFTER: Duration = Duration::from_secs(1);
const ANSWER_MAX: Duration = Duration::from_secs(2);
const SILENT_MAX: u32 = 2;

/// A way to another dnode. What is under way on one of them does not hold up the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    /// For what is short.
    Calls,
    /// For log entries.
    Log,
    /// For snapshots, and rows to be written.
    Bulk,
    /// For rows that are read, and that their reader may let wait.
    Scans,
}

/// Takes requests to other dnodes and answers back, and knows nothing of time.
#[async_trait]
pub(crate) trait Carrier: Send + Sync {
    /// Asks the dnode at `endpoint`.
    async fn carry(&self, endpoint: &str, lane: Lane, request: Request) -> Result<Response, Unreachable>;

    /// The dnode at `endpoint` has fallen silent: a connection that it had is not waited for when it is back.
    fn give_up(&self, _endpoint: &str) {
        // Only a wire has connections.
    }
}

/// Which way a request goes, and how long its answer may take; none: as long as the dnode answers others.
fn way(request: &Request) -> (Lane, Option<Duration>) {
    let seconds = match request {
        Request::Raft { call: RaftCall::Append(append), .. } if append.len() > HEARTBEAT_BYTES_MAX => {
            return (Lane::Log, None);
        }
        Request::Raft { call: RaftCall::SnapshotPart(_), .. }
        | Request::Write { .. }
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
        | Request::KillCompact(_)
        | Request::Moving
        | Request::HandOver { .. }
        | Request::Connections
        | Request::Stop { .. }
        | Request::Invite { .. }
        | Request::Hello
        | Request::Recovery(Task::Progress) => 2,
        Request::Recovery(Task::Look(..) | Task::Hear(..) | Task::Refresh) => 5,
        Request::Recovery(_) => return (Lane::Bulk, None),
        Request::Define(_) | Request::Join { .. } => 20,
        Request::Maintain { .. } | Request::Compact { .. } => 24 * 3600,
    };
    (Lane::Calls, Some(Duration::from_secs(seconds)))
}

/// What is under way from one dnode to the others.
#[derive(Default)]
pub(crate) struct Lanes {
    windows: Mutex<HashMap<(String, Lane), Arc<Semaphore>>>,
}

impl Lanes {
    /// Asks the dnode at `endpoint`, and waits as long as is right for such a request.
    pub(crate) async fn ask(
        &self,
        carrier: &dyn Carrier,
        endpoint: &str,
        request: Request,
    ) -> Result<Response, Unreachable> {
        let (lane, patience) = way(&request);
        if let Some(limit) = patience {
            let answer = timeout(limit, carrier.carry(endpoint, lane, request)).await;
            return answer.unwrap_or_else(|_| Err(silent(endpoint, format!("no answer for {} s", limit.as_secs()))));
        }
        let passage = self.passage(endpoint, lane, &request).await;
        let asked = async {
            let mut asked = carrier.carry(endpoint, lane, request);
            if let Ok(answer) = timeout(UNDER_WAY_MAX, &mut asked).await {
                return answer;
            }
            drop(passage);
            asked.await
        };
        let answer = while_it_answers(carrier, endpoint, asked);
        #[cfg(test)]
        if crate::tests::simulation::rules::Rule::SlowIsNotLost.is_broken() {
            let answer = timeout(Duration::from_secs(2), answer).await;
            return answer.unwrap_or_else(|_| Err(silent(endpoint, "it is slow".to_owned())));
        }
        answer.await
    }

    /// Waits until a message may be sent beside the others that are under way. First come, first served; a group has one of
    /// them at a time, so all get on alike.
    async fn passage(&self, endpoint: &str, lane: Lane, request: &Request) -> Option<OwnedSemaphorePermit> {
        let bytes = match request {
            Request::Raft { call: RaftCall::Append(append), .. } => append.len(),
            Request::Raft { call: RaftCall::SnapshotPart(part), .. } => part.bytes.len(),
            // Their senders bound them together (`Admission::pass`).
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
        // It is never closed.
        window.acquire_many_owned(bytes.min(WINDOW_BYTES) as u32).await.ok()
    }
}

/// Waits for `asked` as long as the dnode at `endpoint` answers what is short.
pub(crate) async fn while_it_answers<T>(
    carrier: &dyn Carrier,
    endpoint: &str,
    asked: impl Future<Output = Result<T, Unreachable>>,
) -> Result<T, Unreachable> {
    let gone = async {
        let mut missed = 0;
        loop {
            sleep(ASK_AFTER).await;
            // No heartbeats at all: every dnode answers that, and it costs nothing.
            let question = Request::Heartbeats(Vec::new());
            match timeout(ANSWER_MAX, carrier.carry(endpoint, Lane::Calls, question)).await {
                Ok(Ok(_)) => missed = 0,
                Ok(Err(_)) | Err(_) => missed += 1,
            }
            if missed == SILENT_MAX {
                return carrier.give_up(endpoint);
            }
        }
    };
    tokio::select! {
        biased;
        answer = asked => answer,
        () = gone => Err(silent(endpoint, "it answers nothing any more".to_owned())),
    }
}

fn silent(endpoint: &str, why: String) -> Unreachable {
    Unreachable { endpoint: endpoint.to_owned(), why, sent: true }
}
