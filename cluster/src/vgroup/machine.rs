//! The Raft state machine of a vgroup, which applies entries to a [`Shard`].

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
use model::command::Operation;

use super::Shard;
use crate::raft::machine::{SnapshotWithMeta, StateMachine};
use crate::raft::messages::Encoded;
use crate::raft::network::Snapshot;
use crate::raft::types::{ApplyResult, LogId, Payload, SnapshotMeta, StoredMembership, log_id, position};
use crate::world::run_blocking;

/// Applies the log of one vgroup to one vnode.
#[derive(Clone)]
pub(crate) struct VnodeMachine {
    shard: Arc<Shard>,
}

impl VnodeMachine {
    pub(crate) fn new(shard: Arc<Shard>) -> Self {
        Self { shard }
    }
}

impl StateMachine for VnodeMachine {
    fn applied(&self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let vnode = self.shard.vnode()?;
        Ok((vnode.applied().map(log_id), Shard::membership(&vnode)?))
    }

    fn has_capacity(&self) -> io::Result<bool> {
        Ok(self.shard.vnode()?.can_apply()?)
    }

    fn is_quick(&self, payload: &Payload) -> bool {
        const QUICK_BYTES_MAX: usize = 8 << 10;
        let Payload::Normal(command) = payload else { return false };
        let changes_rows = |step: &Operation| matches!(step, Operation::Write(_) | Operation::DeleteKeys { .. });
        command.0.len() <= QUICK_BYTES_MAX
            && storage::entry::decode(command.0.clone()).is_ok_and(|entry| entry.operations.iter().all(changes_rows))
    }

    fn apply(&self, id: LogId, payload: Payload) -> io::Result<ApplyResult> {
        let vnode = self.shard.vnode()?;
        let at = position(&id);
        match payload {
            Payload::Blank => {
                vnode.apply_blank(at)?;
                Ok(ApplyResult::Nothing)
            }
            Payload::Membership(membership) => {
                vnode.apply_membership(at, membership.encode().into())?;
                Ok(ApplyResult::Nothing)
            }
            Payload::Normal(command) => {
                let entry = storage::entry::decode(command.0).map_err(io::Error::other)?;
                let applied = vnode.apply(at, &entry)?;
                self.shard.record_applied_hlc(entry.stamp.hlc);
                if entry.operations.iter().any(Operation::is_bookmark) {
                    self.shard.update_reader_watermark(&vnode);
                }
                Ok(ApplyResult::Applied(applied))
            }
        }
    }

    /// Returns a Raft snapshot of the vnode's flushed state, or `None` if nothing has been flushed. The snapshot's
    /// files are created only when it is sent.
    fn snapshot(&self) -> io::Result<Option<SnapshotWithMeta>> {
        let meta = Shard::snapshot_meta(self.shard.vnode()?.durable_snapshot())?;
        Ok(meta.last_log_id.is_some().then(|| SnapshotWithMeta { meta, snapshot: Snapshot::Vnode(self.shard.clone()) }))
    }

    fn make_snapshot(&self) -> BoxFuture<'_, io::Result<SnapshotWithMeta>> {
        Box::pin(async move {
            if let Some(snapshot) = self.snapshot()? {
                return Ok(snapshot);
            }
            // openraft needs a snapshot, but nothing has been flushed yet.
            let flushing = self.clone();
            run_blocking(move || flushing.shard.vnode()?.flush()).await.map_err(io::Error::other)??;
            self.snapshot()?.ok_or_else(|| io::Error::other("cannot create a snapshot: no log entry has been applied"))
        })
    }

    fn install<'a>(&'a self, _meta: &'a SnapshotMeta, snapshot: Snapshot) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let Snapshot::Received(received) = snapshot else {
                return Err(io::Error::other("a vnode can only install a snapshot that consists of received files"));
            };
            let directory = received.sync_and_take_directory().await?;
            Arc::clone(&self.shard).install(directory).await
        })
    }
}
