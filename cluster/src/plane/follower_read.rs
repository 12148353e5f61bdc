//! Follower reads: queries with `max_staleness` may miss recent writes, and are served by the nearest replica that has
//! all older ones.
//!
//! The leader of a vgroup is periodically asked for a read index ([`ReadIndex`]), which covers every entry that was
//! acknowledged when the request was sent. A replica that has applied this index has every write older than the
//! request.
//!
//! Only this dnode's clock measures the age of a read index, and a replica's own view of its role is ignored. A
//! partitioned or deposed replica is therefore read until the read indexes are too old. Start reading at
//! [`ReadIndexCache::eligible_replicas`](crate::routing::read_index::ReadIndexCache::eligible_replicas).

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use model::catalog::Replica as Place;
use model::scan::{RowStream, ScanRequest};
use model::schema::Table;
use model::{DataPlane, DatabaseId, DnodeId, Result, VgroupId};
use parking_lot::Mutex;

use super::Plane;
use crate::peers::{FoundTable, Request, Response};

/// A data plane that serves lookups and scans as follower reads, for queries that tolerate some staleness.
pub(super) struct FollowerReadPlane {
    plane: Plane,
    staleness: Duration,
    served_by: Mutex<BTreeMap<VgroupId, DnodeId>>,
}

impl FollowerReadPlane {
    /// Creates a data plane whose reads may be up to `staleness` out of date.
    pub(super) fn new(plane: Plane, staleness: Duration) -> Self {
        Self { plane, staleness, served_by: Mutex::default() }
    }

    fn endpoint(&self, place: Place) -> Option<String> {
        Some(self.plane.catalog().dnodes.get(&place.dnode)?.endpoint.clone())
    }

    /// Returns the staleness that a scan can tolerate. A replica must have the values with which the last ALTER TABLE
    /// has filled its columns.
    fn limit_staleness(&self, vgroup: VgroupId) -> Duration {
        let catalog = self.plane.catalog();
        let database = catalog.vgroups.get(&vgroup).and_then(|vgroup| catalog.database_by_id(vgroup.database));
        let tables = database.into_iter().flat_map(|database| database.tables());
        let altered = tables.filter(|table| !table.is_time_series() && table.version > 1);
        let Some(altered_ms) = altered.map(|table| table.altered_ms).max() else { return self.staleness };
        let age_ms = self.plane.context.world.clock.now_ms() - altered_ms;
        self.staleness.min(Duration::from_millis(age_ms.try_into().unwrap_or(0)))
    }

    /// Looks up table names in the nearest replica of a vgroup, and falls back to the leader.
    pub(super) async fn look_up_in_vgroup(
        &self,
        vgroup: VgroupId,
        names: Vec<String>,
    ) -> Result<Vec<Option<FoundTable>>> {
        for (place, target) in self.plane.read_indexes.eligible_replicas(vgroup, self.staleness).await? {
            let Some(endpoint) = self.endpoint(place) else { continue };
            let request = Request::LookupNear { vgroup, reached: target, names: names.clone() };
            match self.plane.context.world.network.call(&endpoint, request).await {
                Ok(Response::Found(found)) => return Ok(found),
                Ok(_) | Err(_) => self.plane.read_indexes.exclude_replica(vgroup, place),
            }
        }
        self.plane.router.look_up_on_leader(vgroup, names).await
    }
}

impl DataPlane for FollowerReadPlane {
    fn inner(&self) -> Option<&dyn DataPlane> {
        Some(&self.plane)
    }

    fn lookup<'a>(&'a self, database: DatabaseId, names: &'a [String]) -> BoxFuture<'a, Result<Vec<Option<Table>>>> {
        Box::pin(async move {
            self.plane.context.check_running()?;
            let found = self
                .plane
                .router
                .resolve_tables(database, names, |vgroup, names| self.look_up_in_vgroup(vgroup, names))
                .await?;
            // A missing table causes an error, so only the leader may decide that it does not exist.
            if found.iter().all(Option::is_some) { Ok(found) } else { self.plane.lookup(database, names).await }
        })
    }

    fn scan(&self, vgroup: VgroupId, request: ScanRequest) -> BoxFuture<'_, Result<RowStream>> {
        Box::pin(async move {
            self.plane.context.check_running()?;
            let staleness = self.limit_staleness(vgroup);
            for (place, target) in self.plane.read_indexes.eligible_replicas(vgroup, staleness).await? {
                let Some(endpoint) = self.endpoint(place) else { continue };
                // Ignore errors. If the request itself is invalid, the leader reports that too.
                if let Ok(Ok(rows)) =
                    self.plane.context.world.network.scan(&endpoint, vgroup, Some(target), request.clone()).await
                {
                    self.plane.read_indexes.count_follower_scan();
                    self.served_by.lock().insert(vgroup, place.dnode);
                    return Ok(rows);
                }
                self.plane.read_indexes.exclude_replica(vgroup, place);
            }

            self.served_by.lock().remove(&vgroup);
            self.plane.scan(vgroup, request).await
        })
    }

    fn follower_read_dnodes(&self) -> BTreeMap<VgroupId, DnodeId> {
        self.served_by.lock().clone()
    }
}
