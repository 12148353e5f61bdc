//! The notifications of LISTEN and NOTIFY, and the queue in which they wait for a listening session.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::{DatabaseId, Error, Result, error};

/// The maximum bytes of notifications that wait for one session or one dnode.
pub const QUEUE_BYTES_MAX: usize = 16 << 20;

/// A notification channel. Each database has its own.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Channel {
    /// The database, or `None` for a session that is in a system schema.
    pub database: Option<DatabaseId>,
    /// The name of the channel.
    pub name: String,
}

/// One notification.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notification {
    /// The channel on which it was sent.
    pub channel: Channel,
    /// The sender's text, which may be empty.
    pub payload: String,
    /// The backend process id of the sending session.
    pub backend: i32,
}

impl Notification {
    /// Returns the approximate memory that the notification takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.channel.name.len() + self.payload.len()
    }
}

/// Carries notifications between the sessions of a cluster.
pub trait NotificationBus: Send + Sync {
    /// Delivers all later notifications to `inbox`, until it is dropped.
    fn subscribe(&self, inbox: &Arc<Inbox>);

    /// Sends notifications to all dnodes, whether or not the result is awaited. The future ends once the reachable
    /// dnodes have them, and returns a warning for each other dnode.
    fn publish(&self, notifications: Vec<Arc<Notification>>) -> BoxFuture<'static, Vec<String>>;
}

/// The channels on which a session listens, and the notifications that its client has yet to receive.
#[derive(Default)]
pub struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    channels: BTreeSet<Channel>,
    queue: VecDeque<Arc<Notification>>,
    bytes: usize,
    /// Set once a notification was lost. Nothing is queued afterwards.
    failure: Option<Error>,
    reader: Option<Waker>,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, InboxState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads or changes the channels.
    pub fn with_channels<T>(&self, access: impl FnOnce(&mut BTreeSet<Channel>) -> T) -> T {
        access(&mut self.lock().channels)
    }

    /// Queues those of `notifications` that were sent on one of the channels.
    pub fn deliver(&self, notifications: &[Arc<Notification>]) {
        let state = &mut *self.lock();
        for notification in notifications.iter().filter(|notification| state.channels.contains(&notification.channel)) {
            if state.failure.is_some() || state.bytes + notification.bytes() > QUEUE_BYTES_MAX {
                state.failure.get_or_insert_with(|| {
                    loss_error("The session was in a transaction, or did not read its connection.")
                });
                break;
            }
            state.bytes += notification.bytes();
            state.queue.push_back(Arc::clone(notification));
            state.reader.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Records that notifications of unknown channels were lost. `detail` gives the cause.
    pub fn report_loss(&self, detail: &str) {
        let mut state = self.lock();
        if !state.channels.is_empty() {
            state.failure = Some(loss_error(detail));
            state.reader.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Waits until [`Self::take`] has something to return.
    pub async fn wait(&self) {
        let poll = std::future::poll_fn(|context| {
            let mut state = self.lock();
            state.reader = Some(context.waker().clone());
            if state.queue.is_empty() && state.failure.is_none() { Poll::Pending } else { Poll::Ready(()) }
        });
        poll.await;
    }

    /// Removes and returns the queued notifications, oldest first.
    ///
    /// # Errors
    ///
    /// 54000 if the next notification was lost. The session must then end, so that its client notices.
    pub fn take(&self) -> Result<VecDeque<Arc<Notification>>> {
        let state = &mut *self.lock();
        if let Some(failure) = state.failure.as_ref().filter(|_| state.queue.is_empty()) {
            return Err(failure.clone());
        }
        state.bytes = 0;
        let mut queue = std::mem::take(&mut state.queue);
        queue.retain(|notification| state.channels.contains(&notification.channel));
        Ok(queue)
    }
}

fn loss_error(detail: &str) -> Error {
    error!(ProgramLimitExceeded, "terminating connection because a queue of notifications overflowed")
        .with_detail(detail)
        .with_hint("Reconnect, run LISTEN again, and read the current state from the tables.")
}
