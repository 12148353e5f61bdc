//! Replicates the TTL and KEEP of relations, and decides which expired tables of a replicated database may be dropped.
//!
//! The partner cluster may have extended a TTL. A sink therefore drops a table only right after it has pulled all
//! changes from its source, and the drop then replicates like any other. If replication is one-way, the sink leaves it
//! to the source to drop the source's tables.

use std::collections::BTreeSet;

use model::catalog::presets::DatedLifetime;
use model::replication::ReplicationChange;
use model::replication::pair::Direction;
use model::{Catalog, DatabaseId, Result, Suid, VgroupId, fail};

use super::link_requests::{CATCH_UP_POLL_INTERVAL, DatabaseRequest};
use super::links::read_link_state;
use super::protocol::{LogHead, SourceClient, SourceRequest};
use super::schema::SchemaSync;
use crate::catalog::replication::{lifetimes, link_ended_error};
use crate::catalog::split::vgroup_gone_error;
use crate::vgroup::Replica;

/// Returns the id of a database's inbound link. Fails if an operator has stopped it.
fn running_link(catalog: &Catalog, database: DatabaseId) -> Result<u64> {
    let inbound = catalog.inbound(database).ok_or_else(link_ended_error)?;
    if inbound.stopped {
        fail!(ObjectNotInPrerequisiteState, "replica {} is stopped", inbound.replica);
    }
    Ok(inbound.link)
}

/// Returns the tables whose TTL expiry was confirmed with the source cluster. If that check failed, logs the error and
/// returns no tables, so that none is dropped.
fn confirmed_or_empty<T>(vgroup: VgroupId, confirmed: Result<Vec<T>>) -> Vec<T> {
    confirmed.unwrap_or_else(|error| {
        tracing::info!(%vgroup, %error, "keeping expired tables until the other cluster confirms their TTL");
        Vec::new()
    })
}

impl SchemaSync {
    /// Fetches the TTL and KEEP of each relation from the source cluster, and applies those that changed later than the
    /// local ones. Returns all fetched settings, mapped to local relation ids.
    pub(super) async fn pull_lifetimes(
        &self,
        client: &SourceClient,
        id: DatabaseId,
        link: u64,
    ) -> Result<Vec<DatedLifetime>> {
        let source_lifetimes: Vec<DatedLifetime> = client.inquire(link, DatabaseRequest::Lifetimes).await?;
        let catalog = self.context.catalog();
        let mappings = &catalog.inbound(id).ok_or_else(link_ended_error)?.mappings;
        let translate = |dated: DatedLifetime| Some(DatedLifetime { suid: mappings.get(&dated.suid)?.local, ..dated });
        let source_lifetimes: Vec<DatedLifetime> = source_lifetimes.into_iter().filter_map(translate).collect();

        let relations = catalog.database_by_id(id).into_iter().flat_map(|database| database.relations.values());
        let suids: BTreeSet<Suid> = relations.map(|relation| relation.suid).collect();
        let is_newer = |dated: &DatedLifetime| suids.contains(&dated.suid) && lifetimes::is_later(&catalog, id, dated);
        let newer: Vec<DatedLifetime> = source_lifetimes.iter().copied().filter(is_newer).collect();
        if !newer.is_empty() {
            self.changes.change_replication(ReplicationChange::Lifetimes(id, newer)).await?;
        }
        Ok(source_lifetimes)
    }

    /// Given normal and plain tables whose TTL has expired locally, returns those that this cluster may drop itself.
    /// First fetches the replication source's TTLs, which may be longer, so the caller must check the expiry again.
    pub(crate) async fn confirm_expired_relations(&self, id: DatabaseId, mut suids: Vec<Suid>) -> Vec<Suid> {
        let catalog = self.context.catalog();
        if suids.is_empty() || catalog.inbound(id).is_none() {
            return suids;
        }
        let confirm = async {
            let link = running_link(&catalog, id)?;
            let source_lifetimes = self.pull_lifetimes(&self.partner.connect_source_of(id).await?, id, link).await?;
            if catalog.outbound(id).is_none() {
                suids.retain(|suid| {
                    !source_lifetimes.iter().any(|dated| dated.suid == *suid && dated.lifetime.is_some())
                });
            }
            Ok(suids)
        };
        confirmed_or_empty(VgroupId::MNODE, confirm.await)
    }

    /// Given child tables whose TTL has expired locally, returns those that this cluster may drop itself. First waits
    /// for the replication source's changes, which may extend a TTL, so the caller must check the expiry again.
    pub(crate) async fn confirm_expired_children(
        &self,
        replica: &Replica,
        id: DatabaseId,
        names: Vec<String>,
    ) -> Vec<String> {
        if names.is_empty() || self.context.catalog().inbound(id).is_none() {
            return names;
        }
        confirmed_or_empty(replica.id(), self.sync_expired_children(replica, id, names).await)
    }

    /// Returns the expired child tables in `names` that this cluster may drop. Before returning, waits until the vgroup
    /// has all current changes of the source cluster.
    ///
    /// In one-way replication, tables that have a TTL at the source are left out, because the source drops them.
    async fn sync_expired_children(
        &self,
        replica: &Replica,
        id: DatabaseId,
        mut names: Vec<String>,
    ) -> Result<Vec<String>> {
        let catalog = self.context.catalog();
        let link = running_link(&catalog, id)?;
        let deadline = self.context.deadline();
        let client = self.partner.connect_source_of(id).await?;

        if catalog.outbound(id).is_none() {
            let has_ttl: Vec<bool> = client.inquire(link, DatabaseRequest::HasTtl(names.clone())).await?;
            let mut has_ttl = has_ttl.into_iter();
            names.retain(|_| !has_ttl.next().unwrap_or(false));
        }

        let local_hashes = catalog.vgroups.get(&replica.id()).ok_or_else(|| vgroup_gone_error(replica.id()))?.hashes();
        for head in client.request::<Vec<LogHead>>(SourceRequest::Heads(link)).await? {
            let Some(hashes) = head.hashes.intersect(local_hashes) else { continue };
            let has_caught_up = || -> Result<bool> {
                let (_, flow) = read_link_state(replica, Direction::In, link)?;
                Ok(flow.position(hashes).is_some_and(|mark| mark.version >= head.written))
            };
            while !has_caught_up()? {
                if tokio::time::Instant::now() > deadline {
                    fail!(ObjectNotInPrerequisiteState, "the replication link has not caught up");
                }
                tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
            }
        }
        Ok(names)
    }
}
