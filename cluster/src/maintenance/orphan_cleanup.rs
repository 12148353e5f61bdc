//! Lets the current leader of a vgroup remove orphaned data that earlier leaders left behind and that no statement can
//! reach.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use model::catalog::Vgroup;
use model::command::{Operation, Stamp};
use model::schema::{Relation, RelationKind};
use model::watch::{WatchAction, WatchOp};
use model::{Sid, Suid, VgroupId};
use tokio::time::Instant;

use super::MaintenanceService;
use crate::vgroup::Replica;
use crate::vgroup::entry_batch::{BatchStep, ENTRY_BATCH_BYTES_MAX, EntryBatch, split_into_entries};
use crate::world::{run_blocking, spawn_critical};

/// Remembers when each vgroup that this dnode leads was last searched for leftover data, such as rows of dropped
/// tables, so that the search is not repeated needlessly.
#[derive(Default)]
pub(super) struct CleanupProgress {
    /// For each vgroup, the Raft term and catalog log index at which it was last found to hold no data of dropped
    /// relations.
    relations: BTreeMap<VgroupId, (u64, u64)>,
    /// The term in which each vgroup's plain tables were last searched for incomplete rows. See
    /// [`MaintenanceService::delete_torn_rows`].
    rows: BTreeMap<VgroupId, u64>,
}

impl CleanupProgress {
    /// Deletes orphaned data from a vgroup that this dnode leads. First waits until the entries of earlier Raft terms
    /// are applied.
    ///
    /// The search for data of dropped relations is repeated whenever the term or the catalog changes. The search for
    /// incomplete rows ([`MaintenanceService::delete_torn_rows`]) runs once per term.
    pub(super) async fn clean_vgroup(&mut self, service: &Arc<MaintenanceService>, replica: &Arc<Replica>) {
        let catalog = service.context.catalog();
        let id = replica.id();
        // On a standby, only entries from the source may change tables.
        let Some(term) = replica.group.leading_term().filter(|_| !catalog.is_standby()) else { return };
        let compared = self.relations.get(&id) == Some(&(term, catalog.index));
        let searched = self.rows.get(&id) == Some(&term);
        if (compared && searched) || replica.wait_term_ready().await.is_err() {
            return;
        }
        let Some(vgroup) = catalog.vgroups.get(&id) else { return };
        if !compared
            && service.drop_orphan_relations(replica, vgroup).await
            && service.end_orphan_watchers(replica, vgroup).await
        {
            self.relations.insert(id, (term, catalog.index));
        }
        if !searched {
            self.rows.insert(id, term);
            // This may read a lot of data, so it must not block flushes.
            let service = Arc::clone(service);
            let replica = Arc::clone(replica);
            let vgroup = vgroup.clone();
            spawn_critical("orphan cleanup", async move {
                if let Err(error) = service.delete_torn_rows(&replica, &vgroup).await {
                    tracing::warn!(vgroup = %vgroup.id, %error, "could not delete incomplete rows of plain tables");
                }
            });
        }
    }
}

impl MaintenanceService {
    /// Removes the watchers of dropped streams and topics. Returns `true` if there were none.
    async fn end_orphan_watchers(&self, replica: &Replica, vgroup: &Vgroup) -> bool {
        let Ok(mut watchers) = replica.shard.vnode().map(|vnode| vnode.list_watchers()) else { return false };
        if watchers.iter().all(|(id, _)| self.context.catalog().has_watcher(id)) {
            return true;
        }
        // The stream may be newer than this dnode's catalog.
        let Ok(catalog) = self.router.refresh().await else { return false };
        watchers.retain(|(id, _)| !catalog.has_watcher(id));
        for (watcher, epoch) in watchers {
            let end = Operation::Watch(WatchOp { watcher, hashes: vgroup.hashes(), action: WatchAction::End(epoch) });
            if let Err(error) = self.propose_cleanup(replica, vgroup, vec![BatchStep::new(end, Vec::new())]).await {
                tracing::warn!(vgroup = %replica.id(), %error, "could not remove an orphaned watcher");
            }
        }
        false
    }

    /// Deletes a vgroup's data of relations that are no longer in the catalog, which remains if a crash interrupted a
    /// DROP. Returns `true` only if it found nothing to delete.
    async fn drop_orphan_relations(&self, replica: &Replica, vgroup: &Vgroup) -> bool {
        let catalog = self.context.catalog();
        let Ok(vnode) = replica.shard.vnode() else { return false };
        let gone = |suid: &Suid| *suid < catalog.next.suid && catalog.relation(*suid).is_none();
        let suids: Vec<Suid> = vnode.relations().into_iter().filter(gone).collect();
        drop(vnode);
        if suids.is_empty() {
            return true;
        }
        tracing::info!(vgroup = %replica.id(), ?suids, "deleting the orphaned data of dropped tables");
        let operations = suids.into_iter().map(|suid| Operation::DropRelation { suid });
        let steps = operations.map(|operation| BatchStep::new(operation, Vec::new())).collect();
        if let Err(error) = self.propose_cleanup(replica, vgroup, steps).await {
            tracing::warn!(vgroup = %replica.id(), %error, "could not delete the data of dropped tables");
        }
        false
    }

    /// Deletes incomplete ("torn") rows from plain tables. A torn row has a NULL in a NOT NULL column, and makes its
    /// table unreadable.
    ///
    /// Such rows were left by UPDATEs that wrote to an already deleted row. This release creates none, because the
    /// leader checks UPDATEs against deletes in progress.
    async fn delete_torn_rows(&self, replica: &Replica, vgroup: &Vgroup) -> io::Result<()> {
        let catalog = self.context.catalog();
        let may_have_torn_rows = |relation: &&Arc<Relation>| {
            relation.kind == RelationKind::Plain
                && relation.has_original_nullability()
                && relation.columns.iter().any(|column| !column.nullable)
        };

        let mut steps = Vec::new();
        let relations = replica.shard.vnode()?.relations();
        for relation in
            relations.into_iter().filter_map(|suid| Some(catalog.relation(suid)?.1)).filter(may_have_torn_rows)
        {
            let vnode = replica.shard.vnode()?;
            let table = Arc::clone(relation);
            let keys = run_blocking(move || vnode.torn_rows(&table)).await.map_err(io::Error::other)??;
            if keys.is_empty() {
                continue;
            }

            // The NULLs are legitimate if the table was altered before or during the search.
            let newest = self.router.refresh().await.map_err(|error| io::Error::other(error.to_string()))?;
            if newest.relation(relation.suid).is_none_or(|(_, current)| current.version != relation.version) {
                continue;
            }

            tracing::warn!(
                table = relation.name,
                rows = keys.len(),
                "deleting incomplete rows left by UPDATEs of deleted rows"
            );
            let operation = Operation::DeleteKeys {
                suid: relation.suid,
                sids: keys.iter().map(|id| Sid(relation.find_shard(*id).into())).collect(),
                keys,
                counted: 0,
                second_keys: Vec::new(),
            };
            steps.push(BatchStep::new(operation, relation.list_series().into_iter().map(Into::into).collect()));
        }

        for steps in split_into_entries(steps, ENTRY_BATCH_BYTES_MAX) {
            self.propose_cleanup(replica, vgroup, steps).await?;
        }
        Ok(())
    }

    async fn propose_cleanup(&self, replica: &Replica, vgroup: &Vgroup, steps: Vec<BatchStep>) -> io::Result<()> {
        let (writer, seq) = self.context.next_write_id();
        let stamp = Stamp { hlc: 0, origin: 0, writer, seq };
        let part = EntryBatch { stamp, database: vgroup.database, epoch: vgroup.epoch, steps, lease: None };
        let pending = replica
            .propose(&part, self.router.write_rules(&part))
            .await
            .map_err(|error| io::Error::other(format!("{error:?}")))?;
        let answer = replica.group.await_proposal(pending, Instant::now()).await;
        answer.map(drop).map_err(io::Error::other)
    }
}
