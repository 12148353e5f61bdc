//! Runs FLUSH, TRIM and COMPACT DATABASE on every replica of a database, and KILL COMPACT.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use model::catalog::Catalog;
use model::plane::Reply;
use model::{DatabaseId, DnodeId, Error, Result, SqlState, VgroupId, error};
use tokio::time::Instant;

use super::MaintenanceService;
use crate::peers::{Maintenance, Request};
use crate::routing::find_database;
use crate::vgroup::Replica;
use crate::vnodes::compaction::already_compacting;

impl MaintenanceService {
    /// Runs FLUSH or TRIM on this dnode's replica of a vgroup, or the last step of COMPACT.
    pub(crate) async fn maintain(&self, vgroup: VgroupId, work: Maintenance) -> Result<()> {
        if let Maintenance::Erase(database) = work {
            return Box::pin(self.erase(database)).await;
        }
        let Some(replica) = self.vnodes.await_caught_up_replica(vgroup).await else { return Ok(()) };
        let deadline = self.context.deadline();
        let may_pass = |error: &Error| {
            error.state() == SqlState::CannotConnectNow && replica.group.is_running() && Instant::now() < deadline
        };
        loop {
            match self.maintain_once(&replica, work).await {
                // Retry if the leader is changing or a snapshot is replacing the vnode. A flush on the leader can cause
                // such a snapshot.
                Err(error) if may_pass(&error) => tokio::time::sleep(Duration::from_millis(20)).await,
                result => return result,
            }
        }
    }

    async fn maintain_once(&self, replica: &Replica, work: Maintenance) -> Result<()> {
        if work == Maintenance::Trim {
            self.retention.trim(replica).await?;
        }
        // Deleted rows are removed from disk after the flush.
        replica.flush().await
    }

    /// Stops COMPACT `id` on this dnode and on `dnodes`. If one of them is unreachable, returns an error but still
    /// stops the others.
    pub(crate) async fn kill_compact(&self, id: u64, dnodes: &BTreeSet<DnodeId>) -> Result<()> {
        self.vnodes.compactions.kill(id);
        let catalog = self.context.catalog();
        // Skip dropped dnodes, whose compactions ended with them.
        let others =
            dnodes.iter().filter(|dnode| **dnode != self.context.dnode() && catalog.dnodes.contains_key(dnode));
        let requests = others.map(|dnode| self.context.request_maintenance(&catalog, *dnode, Request::KillCompact(id)));
        join_all(requests).await.into_iter().collect()
    }

    /// Runs FLUSH or TRIM by sending a request to every replica of a database.
    pub(crate) async fn maintain_database(&self, id: DatabaseId, work: Maintenance) -> Result<Reply> {
        let catalog = self.context.catalog();
        let database = find_database(&catalog, id)?;
        for vgroup in &database.vgroups {
            for replica in catalog.vgroups[vgroup].vnodes() {
                self.maintain_replica(&catalog, *vgroup, replica.dnode, work).await?;
            }
        }
        Ok(Reply::Done)
    }

    /// Runs COMPACT DATABASE, one vgroup at a time. Dropping the future stops it.
    pub(crate) async fn compact_database(&self, id: DatabaseId, range: model::TimeRange) -> Result<Reply> {
        let catalog = self.context.catalog();
        let database = find_database(&catalog, id)?;
        let running = self.status.cluster_status().await.compacts;
        if let Some(other) = running.iter().find(|other| other.database == id) {
            return Err(already_compacting(other.id));
        }

        // Register the local vnodes now, so that SHOW COMPACTS lists them before their turn comes.
        let local_dnode = self.context.dnode();
        let now_ms = self.context.world.clock.now_ms();
        let number = self.vnodes.compactions.next_id(local_dnode);
        let mut guards = Vec::new();
        for vgroup in &database.vgroups {
            if catalog.vgroups[vgroup].vnodes().any(|replica| replica.dnode == local_dnode) {
                guards.push(self.vnodes.compactions.register((number, *vgroup), id, range, now_ms)?);
            }
        }

        // The replicas of a vgroup work at the same time. In turn, each would also rewrite all rows that had arrived
        // while it waited.
        let catalog = &catalog;
        let compact_replica = |vgroup: VgroupId, dnode: DnodeId| async move {
            if dnode == local_dnode {
                return self.vnodes.compact(number, vgroup, range).await;
            }
            self.context.request_maintenance(catalog, dnode, Request::Compact { id: number, vgroup, range }).await
        };
        for vgroup in &database.vgroups {
            let replicas = catalog.vgroups[vgroup].vnodes();
            let compactions: Vec<_> = replicas.map(|replica| compact_replica(*vgroup, replica.dnode)).collect();
            join_all(compactions).await.into_iter().collect::<Result<()>>()?;
        }
        Ok(Reply::Done)
    }

    /// Runs KILL COMPACT: finds the dnodes that work on compaction `id` and stops it there. Fails if it is not running.
    pub(crate) async fn kill_compaction(&self, id: u64) -> Result<Reply> {
        let running = self.status.cluster_status().await.compacts;
        let dnodes: std::collections::BTreeSet<_> =
            running.iter().filter(|part| part.id == id).map(|part| part.dnode).collect();
        if dnodes.is_empty() {
            return Err(error!(UndefinedObject, "compaction {id} does not exist")
                .with_hint("SHOW COMPACTS lists the running compactions"));
        }
        self.kill_compact(id, &dnodes).await.map(|()| Reply::Done)
    }

    async fn maintain_replica(
        &self,
        catalog: &Catalog,
        vgroup: VgroupId,
        dnode: model::DnodeId,
        work: Maintenance,
    ) -> Result<()> {
        if dnode == self.context.dnode() {
            return self.maintain(vgroup, work).await;
        }
        self.context.request_maintenance(catalog, dnode, Request::Maintain { vgroup, work }).await
    }
}
