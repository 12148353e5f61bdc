//! Serves the requests about read snapshots, and keeps them out of commits that take several log entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, RecordBatch, UInt64Array};
use model::scan::RowStream;
use model::snapshot::{SnapshotAction, SnapshotId};
use parking_lot::Mutex;
use storage::Halt;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::time::Instant;

use super::halt_to_error;
use super::shard::Shard;

/// The time after which the writer of an unfinished commit is presumed dead.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The snapshot service of one replica.
#[derive(Default)]
pub(super) struct SnapshotGate {
    /// Shared by large commits, and exclusive while a snapshot is taken. It is fair, so neither side starves.
    lock: Arc<RwLock<()>>,
    commits: Mutex<BTreeMap<SnapshotId, OwnedRwLockReadGuard<()>>>,
}

impl SnapshotGate {
    /// Runs an action when the returned stream is read, since the router gives up on a replica that is slow to start
    /// one.
    pub(super) fn serve(self: Arc<Self>, shard: Arc<Shard>, id: SnapshotId, action: SnapshotAction) -> RowStream {
        Box::pin(futures::stream::once(async move {
            let clock = self.execute(&shard, id, action).await.map_err(halt_to_error)??;
            RecordBatch::try_from_iter([("clock", Arc::new(UInt64Array::from(vec![clock])) as ArrayRef)])
                .map_err(model::Error::internal)
        }))
    }

    async fn execute(
        self: Arc<Self>,
        shard: &Shard,
        id: SnapshotId,
        action: SnapshotAction,
    ) -> Result<model::Result<u64>, Halt> {
        match action {
            SnapshotAction::Open { relations, has_plain_tables } => {
                let _between_commits = if has_plain_tables { Some(self.lock.write().await) } else { None };
                return Ok(Ok(shard.vnode()?.open_snapshot(id, &relations, Instant::now().into_std())));
            }
            SnapshotAction::Extend { relation, children } => {
                return Ok(shard.vnode()?.extend_snapshot(id, relation, &children)?.map(|()| 0));
            }
            SnapshotAction::Renew => drop(shard.vnode()?.snapshots().find(id, Instant::now().into_std())),
            SnapshotAction::Close => shard.vnode()?.snapshots().close(id),
            SnapshotAction::BeginCommit => {
                let guard = Arc::clone(&self.lock).read_owned().await;
                self.commits.lock().insert(id, guard);
                tokio::spawn(async move {
                    tokio::time::sleep(COMMIT_TIMEOUT).await;
                    self.commits.lock().remove(&id);
                });
            }
            SnapshotAction::EndCommit => drop(self.commits.lock().remove(&id)),
        }
        Ok(Ok(0))
    }
}
