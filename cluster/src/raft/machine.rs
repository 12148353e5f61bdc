//! The interface to the state that a Raft group applies its log to: the catalog, a vnode or a witness. Each implements
//! [`StateMachine`].
//!
//! openraft sees a single type for all three, because instantiating it for each would add minutes of compile time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};

use super::network::Snapshot;
use super::runtime::{Place, choose_place};
use super::types::{ApplyResult, LogId, Payload, SnapshotMeta, StoredMembership, Types};

/// A snapshot together with its metadata.
pub(crate) type SnapshotWithMeta = openraft::type_config::alias::SnapshotOf<Types, Snapshot>;

/// The interval between checks of whether a stalled state machine can accept entries again.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The state of one replica, which results from applying its group's log.
pub(crate) trait StateMachine: Send + Sync {
    /// Returns the last applied log id and the membership as of that entry.
    fn applied(&self) -> io::Result<(Option<LogId>, StoredMembership)>;

    /// Returns whether the next command can be applied without blocking on the disk. If not, the caller sleeps and asks
    /// again, so that no shared async runtime thread is blocked.
    fn has_capacity(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Returns whether applying an entry takes so little time that the group's heartbeats can wait for it.
    fn is_quick(&self, _payload: &Payload) -> bool {
        false
    }

    /// Applies the next entry.
    fn apply(&self, id: LogId, payload: Payload) -> io::Result<ApplyResult>;

    /// Returns the newest existing snapshot, if there is one.
    fn snapshot(&self) -> io::Result<Option<SnapshotWithMeta>>;

    /// Returns a snapshot of the applied state, and creates one if necessary.
    fn make_snapshot(&self) -> BoxFuture<'_, io::Result<SnapshotWithMeta>>;

    /// Replaces the state with a snapshot from another replica.
    fn install<'a>(&'a self, meta: &'a SnapshotMeta, snapshot: Snapshot) -> BoxFuture<'a, io::Result<()>>;
}

/// Adapts a [`StateMachine`] to openraft's traits.
#[derive(Clone)]
pub(crate) struct MachineAdapter(pub(crate) Arc<dyn StateMachine>);

impl RaftSnapshotBuilder<Types> for MachineAdapter {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotWithMeta> {
        self.0.make_snapshot().await
    }
}

impl RaftStateMachine<Types> for MachineAdapter {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied()
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            while matches!(entry.payload, EntryPayload::Normal(_)) && !self.0.has_capacity()? {
                tokio::time::sleep(STALL_POLL_INTERVAL).await;
            }
            choose_place(if self.0.is_quick(&entry.payload) { Place::Shared } else { Place::OwnTask }).await;
            let answer = self.0.apply(entry.log_id, entry.payload)?;
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Snapshot) -> io::Result<()> {
        choose_place(Place::OwnTask).await;
        self.0.install(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotWithMeta>> {
        self.0.snapshot()
    }
}
