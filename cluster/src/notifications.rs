//! Delivers the notifications of NOTIFY to the listening sessions of every dnode.
//!
//! Notifications are kept only in memory. Each peer has an [`Outbox`], which a task sends in order and retries until
//! the peer acknowledges it. Sequence numbers let the peer skip what it has received before.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use model::DnodeId;
use model::notification::{Inbox, Notification, NotificationBus, QUEUE_BYTES_MAX};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::context::DnodeContext;
use crate::peer_status::joined_peers;
use crate::peers::{NotificationBatch, Request};

/// The longest time for which a COMMIT waits for a peer's acknowledgement.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a batch is sent again.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of notifications in one request.
const BATCH_LENGTH_MAX: usize = 256;

/// The [`NotificationBus`] of one dnode.
pub(crate) struct NotificationService {
    state: Mutex<ServiceState>,
    context: Arc<DnodeContext>,
}

#[derive(Default)]
struct ServiceState {
    inboxes: Vec<Weak<Inbox>>,
    outboxes: BTreeMap<DnodeId, watch::Sender<Outbox>>,
    /// The next sequence number that is expected from each process, by its writer id.
    expected: BTreeMap<u128, u64>,
}

/// The notifications that one peer has not acknowledged.
#[derive(Default)]
struct Outbox {
    queue: VecDeque<Arc<Notification>>,
    bytes: usize,
    /// The sequence number of the first notification in `queue`.
    first: u64,
    /// The peer has acknowledged the numbers below this one. It is less than `first` after an overflow.
    acknowledged: u64,
    /// Whether the peer has failed to answer, so that commits do not wait for it.
    is_unreachable: bool,
}

impl Outbox {
    fn end(&self) -> u64 {
        self.first + self.queue.len() as u64
    }

    /// Appends notifications, and discards the oldest ones beyond the limit.
    fn push(&mut self, notifications: &[Arc<Notification>]) {
        self.bytes += notifications.iter().map(|notification| notification.bytes()).sum::<usize>();
        self.queue.extend(notifications.iter().cloned());
        while self.bytes > QUEUE_BYTES_MAX {
            self.pop();
        }
    }

    fn acknowledge(&mut self, end: u64) {
        (self.acknowledged, self.is_unreachable) = (end, false);
        while self.first < end {
            self.pop();
        }
    }

    fn pop(&mut self) {
        self.bytes -= self.queue.pop_front().map_or(0, |notification| notification.bytes());
        self.first += 1;
    }
}

impl NotificationService {
    pub(crate) fn new(context: &Arc<DnodeContext>) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), context: Arc::clone(context) })
    }

    /// Delivers a peer's notifications to the sessions of this dnode.
    pub(crate) fn receive(&self, batch: NotificationBatch) {
        let NotificationBatch { writer, acknowledged, first, notifications } = batch;
        let mut state = self.state.lock();
        let expected = state.expected.get(&writer).copied().unwrap_or(acknowledged);
        state.expected.insert(writer, expected.max(first + notifications.len() as u64));
        let new: Vec<_> =
            notifications.into_iter().skip(expected.saturating_sub(first) as usize).map(Arc::new).collect();
        for inbox in state.inboxes.iter().filter_map(Weak::upgrade) {
            if first > expected {
                inbox.report_loss("Another dnode could not reach this one.");
            }
            inbox.deliver(&new);
        }
    }

    /// Creates the outbox of a peer and starts the task that sends it.
    fn open_outbox(&self, peer: DnodeId) -> watch::Sender<Outbox> {
        let outbox = watch::Sender::new(Outbox::default());
        self.context.spawn_service("notifications", send_outbox(Arc::clone(&self.context), peer, outbox.clone()));
        outbox
    }
}

impl NotificationBus for NotificationService {
    fn subscribe(&self, inbox: &Arc<Inbox>) {
        let mut state = self.state.lock();
        state.inboxes.retain(|inbox| inbox.strong_count() > 0);
        state.inboxes.push(Arc::downgrade(inbox));
    }

    fn publish(&self, notifications: Vec<Arc<Notification>>) -> BoxFuture<'static, Vec<String>> {
        let mut state = self.state.lock();
        let catalog = self.context.catalog();
        state.inboxes.iter().filter_map(Weak::upgrade).for_each(|inbox| inbox.deliver(&notifications));
        state.outboxes.retain(|peer, _| catalog.dnodes.contains_key(peer));
        let mut deliveries = Vec::new();
        for peer in joined_peers(&catalog, self.context.dnode()) {
            let outbox = state.outboxes.entry(peer.id).or_insert_with(|| self.open_outbox(peer.id));
            outbox.send_modify(|outbox| outbox.push(&notifications));
            deliveries.push(await_acknowledgement(peer.id, outbox.clone(), outbox.borrow().end()));
        }
        Box::pin(async move { join_all(deliveries).await.into_iter().flatten().collect() })
    }
}

/// Waits until `peer` has the notifications before number `end`. Returns a warning if it does not answer.
async fn await_acknowledgement(peer: DnodeId, outbox: watch::Sender<Outbox>, end: u64) -> Option<String> {
    let mut changes = outbox.subscribe();
    let settled = changes.wait_for(|outbox| outbox.acknowledged >= end || outbox.is_unreachable);
    if tokio::time::timeout(ACKNOWLEDGEMENT_TIMEOUT, settled).await.is_err() {
        outbox.send_modify(|outbox| outbox.is_unreachable = true);
    }
    let is_delayed = outbox.borrow().acknowledged < end;
    is_delayed
        .then(|| format!("notifications for the sessions of dnode {} are delayed, because it is unreachable", peer.0))
}

/// Sends the contents of an outbox for as long as its peer belongs to the cluster.
async fn send_outbox(context: Arc<DnodeContext>, peer: DnodeId, outbox: watch::Sender<Outbox>) {
    let writer = context.next_write_id().0;
    let mut changes = outbox.subscribe();
    while context.catalog().dnodes.contains_key(&peer) {
        let batch = changes.wait_for(|outbox| !outbox.queue.is_empty()).await.map(|outbox| NotificationBatch {
            writer,
            acknowledged: outbox.acknowledged,
            first: outbox.first,
            notifications: outbox
                .queue
                .iter()
                .take(BATCH_LENGTH_MAX)
                .map(|queued| Notification::clone(queued))
                .collect(),
        });
        let Ok(batch) = batch else { return };
        let end = batch.first + batch.notifications.len() as u64;
        if context.request_maintenance(&context.catalog(), peer, Request::Notify(batch)).await.is_ok() {
            outbox.send_modify(|outbox| outbox.acknowledge(end));
        } else {
            outbox.send_modify(|outbox| outbox.is_unreachable = true);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
