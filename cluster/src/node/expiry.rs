//! What has had its time goes: rows by KEEP, tables by TTL. The time is that of [`super::clocks`].

use std::collections::BTreeMap;
use std::sync::Arc;

use model::catalog::{CatalogChange, Database};
use model::command::Operation;
use model::presets::Lifetime;
use model::schema::Relation;
use model::{Catalog, DatabaseId, Result, SqlState, Suid};
use tokio::time::Instant;

use super::Node;
use crate::peers::{Maintenance, Request};
use crate::raft::group::Lost;
use crate::vgroup::Replica;
use crate::vgroup::part::Part;

/// A database in which things end by this cluster's time. A standby gets deletes and drops from its source.
fn expiring(catalog: &Catalog, id: DatabaseId) -> Option<&Arc<Database>> {
    catalog.database_by_id(id).filter(|_| !catalog.is_standby())
}

/// The normal and plain tables of a database whose TTL has ended.
pub(super) fn ended(catalog: &Catalog, id: DatabaseId, now_ms: i64) -> Vec<Suid> {
    let Some(database) = expiring(catalog, id).filter(|_| !catalog.presets.spares(id, now_ms)) else {
        return Vec::new();
    };
    let has_ended = |of: &&Arc<Relation>| matches!(catalog.presets.lifetime(id, of.suid), Some(Lifetime::Ttl(ttl)) if ttl.has_ended(of.created_ms, now_ms));
    database.relations.values().filter(has_ended).map(|relation| relation.suid).collect()
}

impl Node {
    /// Returns the oldest key that queries see of each time series from which `part` deletes a range.
    pub(crate) fn keep_floors(&self, part: &Part) -> BTreeMap<Suid, i64> {
        let floors = part.steps.iter().filter_map(|step| {
            let Operation::DeleteRange { suid, .. } = step.operation else { return None };
            let catalog = self.catalog();
            let database = catalog.database_by_id(part.database)?;
            let is_series = database.relations.get_by_suid(suid).is_some_and(|relation| relation.is_time_series());
            is_series.then(|| (suid, catalog.keep_floor(database, suid, self.world.clock.now_ms() - self.ahead_ms())))
        });
        floors.collect()
    }

    /// Deletes the rows that have ended at `now_ms`, if the replica leads its vgroup.
    pub(super) async fn expire(&self, replica: &Replica, now_ms: i64) -> Result<()> {
        let catalog = self.catalog();
        let database = catalog.vgroups.get(&replica.id()).and_then(|own| expiring(&catalog, own.database));
        let Some(database) = database else { return Ok(()) };
        replica.expire(database.id, None, database.options.keep_floor(now_ms), self.deadline()).await?;
        if catalog.presets.spares(database.id, now_ms) {
            return Ok(());
        }
        for (suid, lifetime) in catalog.presets.saved(database.id, false).database.lifetimes {
            if let Lifetime::KeepMinutes(_) = lifetime {
                replica
                    .expire(database.id, Some(suid), catalog.keep_floor(database, suid, now_ms), self.deadline())
                    .await?;
            }
        }
        Ok(())
    }

    /// Drops the children that have ended at `now_ms`, if the replica leads its vgroup. It may wait for another cluster.
    pub(super) async fn drop_ended_children(&self, replica: &Replica, now_ms: i64) -> Result<()> {
        let catalog = self.catalog();
        let database = catalog.vgroups.get(&replica.id()).and_then(|own| expiring(&catalog, own.database));
        let Some(id) = database.map(|own| own.id).filter(|id| !catalog.presets.spares(*id, now_ms)) else {
            return Ok(());
        };
        let names = self.confirm_ended_children(replica, id, replica.ended_children(now_ms).await?).await;
        replica.drop_ended(id, &names, now_ms, &|| self.next_seq(), self.deadline()).await
    }

    /// Has the leader of a replica's vgroup expire what has ended by now. 57P03 if that changes meanwhile.
    pub(super) async fn trim(&self, replica: &Replica) -> Result<()> {
        if let Some(leader) = replica.group.leader().filter(|leader| leader.dnode != self.dnode()) {
            // It asks on only if it knows of a later term, so nobody is asked in a circle.
            let request = Request::Maintain { vgroup: replica.id(), work: Maintenance::Trim };
            return self.maintain_there(&self.catalog(), leader.dnode, request).await;
        }
        let term = replica.ready().await.map_err(|lost| replica.changing(&lost))?;
        let now_ms = self.agreed_time().await?;
        // Only rows on disk are looked at.
        replica.flush().await?;
        self.expire(replica, now_ms).await?;
        self.drop_ended_children(replica, now_ms).await?;
        match replica.group.leading_term() == Some(term) {
            true => Ok(()),
            false => Err(replica.changing(&Lost::NotLeader(replica.group.leader()))),
        }
    }

    /// Drops what [`ended`] finds.
    pub(crate) async fn drop_ended(self: &Arc<Self>, database: DatabaseId) -> Result<()> {
        let plane = self.plane();
        let suids = ended(&self.catalog(), database, self.clocks.now_ms(Instant::now()));
        for suid in self.confirm_ended_relations(database, suids).await {
            // It may have been given more time, of which this dnode has not heard yet.
            if ended(&*plane.refresh().await?, database, self.agreed_time().await?).contains(&suid) {
                tracing::info!(%database, %suid, "dropping a table whose TTL has ended");
                match plane.define(CatalogChange::DropRelation { suid }).await {
                    Err(error) if error.state() != SqlState::UndefinedTable => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}
