//! A data plane whose scans read one snapshot of each vgroup.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::UInt64Type;
use futures::TryStreamExt;
use futures::future::{BoxFuture, join_all};
use model::scan::{RowStream, ScanRequest};
use model::snapshot::{SnapshotAction, SnapshotId, snapshot_lost};
use model::{DataPlane, Result, SqlState, Suid, VgroupId};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// Returns the request that opens the snapshot in a vgroup, or `None` if it is too late for that.
pub(crate) type Opener = Box<dyn Fn(VgroupId) -> Option<SnapshotAction> + Send + Sync>;

/// Opens the snapshot of a vgroup at its first scan.
pub(crate) struct SnapshotPlane {
    inner: Arc<dyn DataPlane>,
    id: SnapshotId,
    /// `None` if another dnode or session has opened the snapshot.
    opener: Option<Opener>,
    clocks: Mutex<BTreeMap<VgroupId, Arc<OnceCell<u64>>>>,
}

impl SnapshotPlane {
    pub(crate) fn new(inner: &Arc<dyn DataPlane>, id: SnapshotId, opener: Option<Opener>) -> Arc<Self> {
        Arc::new(Self { inner: Arc::clone(inner), id, opener, clocks: Mutex::default() })
    }

    /// Returns the data plane for a stage whose coordinator may have opened a snapshot.
    pub(crate) fn attach(inner: &Arc<dyn DataPlane>, id: Option<SnapshotId>) -> Arc<dyn DataPlane> {
        match id {
            Some(id) => Self::new(inner, id, None),
            None => Arc::clone(inner),
        }
    }

    /// Opens the snapshot in a vgroup if necessary. Returns the vnode's clock at its moment, or 0 if that is unknown.
    pub(crate) async fn open(&self, vgroup: VgroupId) -> Result<u64> {
        let clock = Arc::clone(self.clocks.lock().entry(vgroup).or_default());
        let Some(opener) = &self.opener else { return Ok(0) };
        let open = || async { self.send(vgroup, opener(vgroup).ok_or_else(|| snapshot_lost(vgroup))?).await };
        clock.get_or_try_init(open).await.copied()
    }

    /// Adds `relation` to the snapshot of a vgroup if it is new, and those of `children` that were created since.
    pub(crate) async fn extend(&self, vgroup: VgroupId, relation: Suid, children: Vec<String>) -> Result<()> {
        self.open(vgroup).await?;
        self.send(vgroup, SnapshotAction::Extend { relation, children }).await.map(drop)
    }

    /// Renews or closes the snapshot wherever it is open. Errors are left to the next scan, or to the lease.
    pub(crate) async fn broadcast(&self, action: SnapshotAction) {
        let vgroups: Vec<VgroupId> = self.clocks.lock().keys().copied().collect();
        join_all(vgroups.into_iter().map(|vgroup| self.send(vgroup, action.clone()))).await;
    }

    async fn send(&self, vgroup: VgroupId, action: SnapshotAction) -> Result<u64> {
        let reply =
            self.inner.scan(vgroup, ScanRequest::Snapshot(self.id, action)).await?.try_collect::<Vec<_>>().await;
        if let Err(error) = &reply
            && error.state() == SqlState::SerializationFailure
        {
            return Err(error.clone());
        }
        let clock =
            reply.iter().flatten().find_map(|batch| batch.column(0).as_primitive::<UInt64Type>().values().first());
        clock.copied().ok_or_else(|| snapshot_lost(vgroup))
    }
}

impl DataPlane for SnapshotPlane {
    fn inner(&self) -> Option<&dyn DataPlane> {
        Some(&*self.inner)
    }

    fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> BoxFuture<'_, Result<RowStream>> {
        if matches!(request, ScanRequest::Statistics(_)) {
            return self.inner.scan(vgroup, request);
        }
        Box::pin(async move {
            self.open(vgroup).await?;
            self.inner.scan(vgroup, ScanRequest::AtSnapshot(self.id, Box::new(request))).await
        })
    }

    fn snapshot_id(&self) -> Option<SnapshotId> {
        Some(self.id)
    }
}
