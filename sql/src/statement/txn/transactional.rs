//! DDL in transactions. Changes to plain tables, views and schemas, and all drops, take effect at COMMIT.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::access::AccessChange;
use model::catalog::CatalogChange;
use model::catalog::integrity::IntegrityChange;
use model::catalog::relations::RelationEdit;
use model::write::{Change, WriteBatch};
use model::{Result, Suid, fail};

use super::overlay::SchemaOverlay;
use super::series_drops::{check_drops, commit_drops};
use crate::statement::StatementContext;
use sql_context::plain_table::PlainTable;

/// The uncommitted DDL of a transaction. Dropping it rolls the DDL back.
pub(crate) struct PendingDdl(pub(crate) Arc<SchemaOverlay>);

impl Drop for PendingDdl {
    fn drop(&mut self) {
        self.0.discard();
    }
}

impl PendingDdl {
    /// Writes the transaction's rows of the tables that it has defined, and then commits the definitions. Leaves the
    /// other rows in `batches`, so that a crash cannot keep the record of a migration without the migration.
    pub(crate) async fn commit(self, context: &mut StatementContext, batches: &mut Vec<WriteBatch>) -> Result<()> {
        let edits = self.0.prepare_commit().await?;
        Box::pin(check_drops(&*context.engine.plane, &self.0)).await?;
        let catalog = context.plane().catalog();
        let is_edited = |suid| {
            edits.values().any(|edit| edit.dropped.contains(&suid) || edit.relations.iter().any(|new| new.suid == suid))
        };
        let written: BTreeSet<Suid> = batches.iter().flat_map(|batch| &batch.changes).map(Change::suid).collect();
        let written_last = written.into_iter().filter(|suid| !is_edited(*suid));
        let written_last = written_last.filter_map(|suid| PlainTable::find(&catalog, suid)).collect();
        context.planner.lock_commit(context.login.backend, written_last).await?;

        context.announce_edits(&edits.values().collect::<Vec<_>>()).await?;
        for WriteBatch { database, changes } in batches.iter_mut() {
            let Some(edit) = edits.get(database) else { continue };
            changes.retain(|change| !edit.dropped.contains(&change.suid()));
            let defined: BTreeSet<Suid> = edit.relations.iter().map(|relation| relation.suid).collect();
            let changes: Vec<_> = changes.extract_if(.., |change| defined.contains(&change.suid())).collect();
            if changes.is_empty() {
                continue;
            }

            // Nobody sees the rows of a new table unless its definition commits.
            let is_hidden = changes.iter().all(|change| self.0.has_created(change.suid()));
            let write = context.write_under_locks(WriteBatch { database: *database, changes }, false);
            if is_hidden {
                supervisor::untracked(write).await?
            } else {
                write.await?
            };
        }

        batches.retain(|batch| !batch.changes.is_empty());
        for (database, edit) in edits {
            self.0.commit(database, edit).await?;
        }
        commit_drops(context, &self.0, batches).await?;
        self.0.commit_access().await
    }
}

impl StatementContext {
    /// Returns whether DDL of plain tables waits for COMMIT.
    pub(crate) fn defers_ddl(&self) -> bool {
        self.pending_ddl.is_some() || self.transaction.is_open()
    }

    /// Returns whether the open transaction has created this table, which no other session can see yet.
    pub(crate) fn has_created(&self, suid: Suid) -> bool {
        self.pending_ddl.as_ref().is_some_and(|pending| pending.0.has_created(suid))
    }

    /// Changes grants, memberships and owners, either now or at COMMIT.
    pub(crate) async fn change_access(&mut self, changes: Vec<AccessChange>) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        if !self.defers_ddl() {
            return self.engine.plane.change_catalog(CatalogChange::Access(changes)).await.map(drop);
        }
        self.open_overlay().await?.stage_access(changes, self.transaction.savepoint_count())
    }

    pub(crate) async fn open_overlay(&mut self) -> Result<Arc<SchemaOverlay>> {
        let owner = self.owner().await?;
        let begin = || PendingDdl(Arc::new(SchemaOverlay::new(Arc::clone(&self.engine.plane), owner)));
        Ok(Arc::clone(&self.pending_ddl.get_or_insert_with(begin).0))
    }

    /// Makes sure that `edits` commit only if no other session has written to their locked tables. If the locks were
    /// interrupted, this fails with 40001. If they are lost later, the next writer finds the announcement.
    pub(crate) async fn announce_edits(&self, edits: &[&RelationEdit]) -> Result<()> {
        if !self.locks.is_in_use() {
            return Ok(());
        }
        let plane = &self.engine.plane;
        let is_visible = |suid| plane.catalog().relation(suid).is_some_and(|(_, stored)| !stored.is_hidden());
        let tables: BTreeMap<Suid, u32> = edits
            .iter()
            .flat_map(|edit| &edit.relations)
            .filter(|table| self.locks.holds_exclusively(table.suid) && is_visible(table.suid))
            .map(|table| (table.suid, table.version))
            .collect();

        if !tables.is_empty() {
            plane.change_catalog(CatalogChange::Integrity(IntegrityChange::AnnounceEdits(tables))).await?;
        }
        self.locks.verify().await?;
        if self.locks.guards()?.1 {
            fail!(SerializationFailure, "a failover interrupted the schema change: run it again");
        }
        Ok(())
    }
}
