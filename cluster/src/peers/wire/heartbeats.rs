//! Batches the heartbeats of many vgroups into one message per dnode.
//!
//! Each leader sends several heartbeats per second to each follower. Without batching, two hundred vgroups would send a
//! thousand nearly empty messages per second.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::{WireNetwork, unreachable_error};
use crate::peers::{Heartbeat, Network, Request, Response, Unreachable};

/// The time that a heartbeat waits for others to the same dnode.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// A queued heartbeat and the channel for its response.
pub(super) struct QueuedHeartbeat {
    heartbeat: Heartbeat,
    reply: oneshot::Sender<Result<Response, Unreachable>>,
}

impl WireNetwork {
    /// Adds a heartbeat to the next batch for `endpoint`, and waits for its response.
    pub(super) async fn enqueue_heartbeat(
        &self,
        endpoint: &str,
        heartbeat: Heartbeat,
    ) -> Result<Response, Unreachable> {
        let (answer, answered) = oneshot::channel();
        let waiting = QueuedHeartbeat { heartbeat, reply: answer };
        let is_first = {
            let mut queues = self.queued_heartbeats.lock();
            match queues.get_mut(endpoint) {
                Some(others) => {
                    others.push(waiting);
                    false
                }
                None => {
                    queues.insert(endpoint.to_owned(), vec![waiting]);
                    true
                }
            }
        };

        // The first heartbeat of a batch starts the task that sends it.
        if is_first && let Some(network) = self.weak_self.upgrade() {
            tokio::spawn(supervisor::run_critical("heartbeats", network.send_heartbeat_batch(endpoint.to_owned())));
        }
        answered.await.unwrap_or_else(|_| Err(unreachable_error(endpoint, "this dnode is shutting down", false)))
    }

    async fn send_heartbeat_batch(self: Arc<Self>, endpoint: String) {
        tokio::time::sleep(BATCH_DELAY).await;
        let waiting = self.queued_heartbeats.lock().remove(&endpoint).unwrap_or_default();
        let (heartbeats, askers): (Vec<_>, Vec<_>) =
            waiting.into_iter().map(|queued| (queued.heartbeat, queued.reply)).unzip();
        let answers = match self.call(&endpoint, Request::Heartbeats(heartbeats)).await {
            Ok(Response::Heartbeats(answers)) if answers.len() == askers.len() => answers.into_iter().map(Ok).collect(),
            // The dnode rejected the whole batch or is unreachable.
            other => vec![other; askers.len()],
        };
        for (asker, answer) in askers.into_iter().zip(answers) {
            // The caller may have stopped waiting.
            let _ = asker.send(answer);
        }
    }
}
