//! Lets an ordinary query read only the rows of one batch of a consumer group.

use std::fmt;

use futures::StreamExt;
use futures::future::BoxFuture;
use model::replication::pair::HashRange;
use model::scan::{RowStream, ScanRequest};
use model::snapshot::SnapshotId;
use model::watch::{Round, TakenRowsRequest, WatchClient};
use model::{DataPlane, Result, VgroupId, fail};

/// Identifies a batch, which is one round in one vgroup. Clients see it as `_batch`.
#[derive(Clone, Copy)]
pub(super) struct BatchId {
    pub(super) hashes: HashRange,
    pub(super) round: Round,
}

impl BatchId {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let bits = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32)?;
        let hashes = HashRange { first: (bits >> 96) as u32, last: (bits >> 64) as u32 };
        (hashes.first <= hashes.last).then_some(Self { hashes, round: Round { generation: 0, number: bits as u64 } })
    }
}

impl fmt::Display for BatchId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{:08x}{:016x}", self.hashes.first, self.hashes.last, self.round.number)
    }
}

/// A view of the cluster for queries, in which the topic's table has only the rows of one batch.
pub(super) struct TakenRowsPlane {
    pub(super) group: WatchClient,
    pub(super) batch: BatchId,
}

impl DataPlane for TakenRowsPlane {
    fn inner(&self) -> Option<&dyn DataPlane> {
        Some(&*self.group.plane)
    }

    /// The rows of a batch cannot be read at a snapshot.
    fn new_snapshot_id(&self) -> Option<SnapshotId> {
        None
    }

    fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> BoxFuture<'_, Result<RowStream>> {
        Box::pin(async move {
            // Hashes decide, because both halves of a split vgroup have the round.
            let is_outside = self
                .catalog()
                .vgroups
                .get(&vgroup)
                .is_some_and(|record| record.hashes().intersect(self.batch.hashes).is_none());
            let request = match request {
                _ if is_outside => return Ok(futures::stream::empty().boxed()),
                ScanRequest::Rows(rows) | ScanRequest::AnyOf(rows, _) => ScanRequest::Taken(TakenRowsRequest {
                    rows,
                    watcher: self.group.watcher.clone(),
                    round: self.batch.round,
                }),
                ScanRequest::Tags(_) | ScanRequest::TagLookup(..) | ScanRequest::Statistics(_) => request,
                _ => fail!(InternalError, "the query of a topic must read plain rows"),
            };
            self.group.plane.scan(vgroup, request).await
        })
    }
}
