//! Keeps the vgroups' replication links in line with the catalog, on both source and sink. Client writes pass through
//! here for the ownership check on plain tables and the wait for a synchronous sink.

use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use model::catalog::{CatalogChange, CatalogOutcome, Vgroup};
use model::command::Operation;
use model::lock::WriteGuard;
use model::replication::pair::{Direction, ReplicationOp};
use model::replication::{Mode, ReplicationChange};
use model::write::{Outcome, WriteBatch};
use model::{Catalog, DatabaseId, Error, Result, VgroupId, error};
use storage::entry::Item;
use storage::vnode::ReplicationState;

use super::definition_acks::{DefinitionAcks, find_replicated_database};
use super::format_error_line;
use super::link_owners::LinkOwners;
use super::protocol::{LogHead, PartnerClient};
use super::schema::SchemaSync;
use super::write_guard::OwnershipGuard;
use crate::catalog::replication::link_ended_error;
use crate::catalog::split::vgroup_gone_error;
use crate::changes::ChangeExecutor;
use crate::clock::ClusterClock;
use crate::context::DnodeContext;
use crate::peers::recovery::{RecoveryTask, TaskResponse};
use crate::routing::Router;
use crate::tasks::{TaskClient, not_leader_error, unexpected_report};
use crate::vgroup::{Replica, halt_to_error};
use crate::vnodes::VnodeManager;

/// Starts and ends replication links in the vgroups as the catalog directs.
///
/// Client writes also pass through it. It rejects writes to plain tables that the partner cluster owns. If replication
/// is synchronous, it waits for the sink to confirm each write.
pub(crate) struct LinkManager {
    pub(crate) definition_acks: DefinitionAcks,
    pub(crate) owners: LinkOwners,
    pub(crate) schemas: Arc<SchemaSync>,
    pub(crate) partner: Arc<PartnerClient>,
    pub(crate) changes: Arc<ChangeExecutor>,
    pub(crate) tasks: Arc<TaskClient>,
    pub(crate) router: Arc<Router>,
    pub(crate) vnodes: Arc<VnodeManager>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) context: Arc<DnodeContext>,
}

impl LinkManager {
    /// Prepares a vgroup that this dnode leads for replication work, and returns its local replica. Waits until all
    /// acknowledged writes are applied, and then starts or ends its replication links to match the catalog.
    pub(super) async fn reconcile_links(&self, vgroup: VgroupId) -> Result<Arc<Replica>> {
        let replica = self.vnodes.require_replica(vgroup)?;
        replica.read_barrier().await.map_err(not_leader_error)?;
        if !pending_link_changes(&self.context.catalog(), &replica).is_empty() {
            // Refresh the catalog first. An ended link cannot be resumed, so a stale catalog must not end one.
            let catalog = self.router.refresh().await?;
            let operations: Vec<Operation> =
                pending_link_changes(&catalog, &replica).into_iter().map(Operation::Replication).collect();
            self.write_link_entry(&replica, &operations.iter().map(Item::Other).collect::<Vec<_>>(), 0).await?;
        }
        Ok(replica)
    }

    /// Appends a replication entry to the log of a vgroup that this dnode leads, and waits until it is applied. The
    /// entry gets a timestamp after `latest`, a timestamp from the partner cluster. Pass 0 if there is none.
    pub(super) async fn write_link_entry(&self, replica: &Replica, items: &[Item<'_>], latest: u64) -> Result<()> {
        let catalog = self.context.catalog();
        let vgroup = catalog.vgroups.get(&replica.id()).ok_or_else(|| vgroup_gone_error(replica.id()))?;
        replica.propose_replication(vgroup, items, latest, self.context.deadline()).await
    }

    /// Records in the catalog why replication into a vgroup is failing, or clears the reason if `error` is `None`. Does
    /// nothing if the catalog already says so.
    pub(super) async fn record_link_error(
        &self,
        database: DatabaseId,
        link: u64,
        vgroup: VgroupId,
        error: Option<&Error>,
    ) {
        let note = error.map(format_error_line);
        if self
            .context
            .catalog()
            .inbound(database)
            .is_some_and(|inbound| inbound.link == link && inbound.notes.get(&vgroup) != note.as_ref())
        {
            // If this fails, it is recorded after the next attempt.
            let _ = self.changes.change_replication(ReplicationChange::Note(link, vgroup, note)).await;
        }
    }

    /// Asks the leader of a vgroup for its last log index and the version of its last client write.
    pub(super) async fn fetch_log_head(&self, vgroup: &model::catalog::Vgroup) -> Result<LogHead> {
        match self.tasks.run_on_leader(vgroup.id, RecoveryTask::Head(vgroup.id)).await? {
            TaskResponse::Head { index, written } => {
                Ok(LogHead { vgroup: vgroup.id, hashes: vgroup.hashes(), index, written })
            }
            other => Err(unexpected_report(&other)),
        }
    }

    /// Waits until the sink cluster has received a write that was just applied. Does nothing in [`Mode::Async`].
    ///
    /// If the sink does not confirm a vgroup's part of the write, that part of `outcome` becomes an error, but only in
    /// [`Mode::Sync`]. `before` is the catalog that was used to route the write.
    async fn await_sink(&self, before: &Catalog, database: DatabaseId, outcome: &mut Outcome) {
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::SyncWritesAwaitTheSink.is_broken() {
            return;
        }
        let catalog = self.context.catalog();
        let outbound = catalog.outbound(database).filter(|_| !catalog.is_sync_suspended(database));
        let Some(outbound) = outbound.filter(|outbound| outbound.mode != Mode::Async) else { return };

        let applied = outcome.shards.iter_mut().filter(|share| share.result.is_ok());
        let awaited = applied.map(|share| async {
            // The vgroup may have been split in the meantime.
            let hashes = before.vgroups.get(&share.vgroup).map(model::catalog::Vgroup::hashes);
            let heirs = catalog.vgroups.values().filter(|vgroup| {
                vgroup.database == database && hashes.is_none_or(|hashes| hashes.covers(vgroup.hashes()))
            });
            let waits = heirs.map(|vgroup| self.tasks.run_on_leader(vgroup.id, RecoveryTask::AwaitSink(vgroup.id)));
            if let Err(error) = try_join_all(waits).await
                && outbound.mode == Mode::Sync
            {
                share.result = Err(unconfirmed_write_error(&outbound.sink, &error));
            }
        });

        tokio::select! {
            biased;
            _ = join_all(awaited) => {}
            _ = self.context.await_catalog(|now| now.is_sync_suspended(database)) => {}
        }
    }

    /// Returns the replicated vgroups that this dnode leads, with the names of their databases.
    pub(super) fn led_replicated_vgroups<'a>(&self, catalog: &'a Catalog) -> Vec<(&'a str, &'a Vgroup, Arc<Replica>)> {
        let paired = catalog.databases.values().filter(|database| catalog.replication.pairs.contains_key(&database.id));
        let vgroups = paired
            .flat_map(|database| database.vgroups.iter().map(|id| (database.name.as_str(), &catalog.vgroups[id])));
        vgroups
            .filter_map(|(name, vgroup)| {
                Some((name, vgroup, self.vnodes.replica(vgroup.id).filter(|replica| replica.group.is_leader())?))
            })
            .collect()
    }

    /// Executes a client's catalog change, and waits for the sink if the link is synchronous.
    pub(crate) async fn define(&self, change: CatalogChange) -> Result<CatalogOutcome> {
        let database = find_replicated_database(&self.context.catalog(), &change);
        let outcome = self.changes.define(change).await?;
        if let Some(database) = database {
            self.definition_acks.await_sink(database).await?;
        }
        Ok(outcome)
    }

    /// Makes the checks of [`Self::write`] that need no log entry.
    pub(crate) async fn check_write(&self, batch: &WriteBatch) -> Result<()> {
        let catalog = self.changes.writable_catalog()?;
        if let Some(guard) = OwnershipGuard::new(&catalog, batch) {
            guard.check_before_write(self).await?;
        }
        self.router.check_write(&catalog, batch).await
    }

    /// Executes a client's write. In a replicated database, also checks that this cluster owns the plain tables
    /// involved, and waits for the sink if the link is synchronous.
    pub(crate) async fn write(&self, batch: WriteBatch) -> Result<Outcome> {
        self.write_guarded(batch, &[]).await
    }

    /// Executes a write like [`Self::write`], but only if the locks of `guards` are still held.
    pub(crate) async fn write_guarded(&self, batch: WriteBatch, guards: &[WriteGuard]) -> Result<Outcome> {
        let catalog = self.changes.writable_catalog()?;
        let database = batch.database;
        let guard = OwnershipGuard::new(&catalog, &batch);
        if let Some(guard) = &guard {
            guard.check_before_write(self).await?;
        }

        let mut outcome = self.changes.write(&catalog, batch, guards).await?;
        if let Some(guard) = &guard {
            guard.check_after_write(self).await?;
        }

        let count_failures = |outcome: &Outcome| outcome.shards.iter().filter(|shard| shard.result.is_err()).count();
        let failures = count_failures(&outcome);
        self.await_sink(&catalog, database, &mut outcome).await;
        if count_failures(&outcome) > failures {
            // Sending the refused part again would hide that the sink has not confirmed the rest.
            outcome.refused = None;
        }
        Ok(outcome)
    }
}

/// Returns the operations that make the replication links of a vnode match the catalog.
pub(super) fn pending_link_changes(catalog: &Catalog, replica: &Replica) -> Vec<ReplicationOp> {
    // A standby replays the log of its source, including the entries for links.
    let Some(vgroup) = catalog.vgroups.get(&replica.id()).filter(|_| !catalog.is_standby()) else { return Vec::new() };
    let (id, Ok(vnode)) = (vgroup.database, replica.shard.vnode()) else { return Vec::new() };
    let pairing = vnode.pairing();

    let mut ends = Vec::new();
    let mut begins = Vec::new();
    let catalog_links =
        [catalog.inbound(id).map(|inbound| inbound.link), catalog.outbound(id).map(|outbound| outbound.link)];
    for (direction, catalog_link) in [Direction::In, Direction::Out].into_iter().zip(catalog_links) {
        let vnode_link = pairing.as_ref().and_then(|pairing| pairing.link(direction)).map(|flow| flow.link);
        let catalog_link = catalog_link.filter(|link| !catalog.abandoned_links.contains(link));
        if vnode_link != catalog_link {
            ends.extend(vnode_link.map(ReplicationOp::End));
            begins.extend(catalog_link.zip(catalog.site(id)).map(|(link, site)| ReplicationOp::Begin {
                direction,
                link,
                site,
            }));
        }
    }
    [ends, begins].concat()
}

/// Returns a vnode's overall replication state, and its state for the link with the id `link`. Fails if the vnode does
/// not have that link.
pub(super) fn read_link_state(
    replica: &Replica,
    direction: Direction,
    link: u64,
) -> Result<(ReplicationState, storage::vnode::VnodeLink)> {
    let pairing = replica.shard.vnode().map_err(halt_to_error)?.pairing().ok_or_else(link_ended_error)?;
    let flow = pairing.link(direction).filter(|flow| flow.link == link).cloned().ok_or_else(link_ended_error)?;
    Ok((pairing, flow))
}

/// Returns the 40003 error for a write that was applied locally but may not have reached the sink.
pub(super) fn unconfirmed_write_error(sink: &str, why: &Error) -> Error {
    error!(StatementCompletionUnknown, "the write was applied in this cluster, but may not have reached {sink}")
        .with_detail(format_error_line(why))
        .with_hint("It is replicated when the link recovers. If the sink is lost, run TAKE OVER FORCE to stop waiting")
}
