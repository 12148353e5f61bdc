//! Executes DDL: applies a change to the catalog, and then does the related work in the vgroups.

use model::catalog::relations::RelationEdit;
use model::catalog::{CatalogChange, CatalogOutcome, User};
use model::schema::{RelationKind, Table};
use model::write::{Change, NewTable, WriteBatch};
use model::{DatabaseId, Result, Suid, fail};
use supervisor::UndoPoint;

use super::ChangeExecutor;
use crate::catalog::passwords;
use crate::catalog::recovery::standby;
use crate::routing::catalog::outcome_unknown;
use crate::routing::find_database;

impl ChangeExecutor {
    /// Commits a DDL change to the catalog and then does the related work in the vgroups: it waits for a new database's
    /// leaders, creates the storage of a new normal or plain table, or deletes the data of a dropped relation. Returns
    /// `NotReady` if a database was created but has no leaders yet.
    pub(super) async fn execute_ddl(&self, mut change: CatalogChange) -> Result<CatalogOutcome> {
        passwords::convert_change(&mut change)?;
        if crate::catalog::access::enforces_privileges(&change) {
            self.peers.check_shared_token().await?;
        }

        match change.split_creator().1 {
            CatalogChange::CreateDatabase { name, options, .. } => {
                self.storage.check_vnode_capacity(options.vgroups)?;
                let outcome = self.router.commit_change(change.clone()).await?;
                match self.router.wait_for_leaders(name).await {
                    // The database exists, and an error would tell the client that the statement had no effect.
                    Err(error) if outcome == CatalogOutcome::Done => Ok(CatalogOutcome::NotReady(error.to_string())),
                    waited => waited.map(|()| outcome),
                }
            }
            CatalogChange::CreateRelation { database, name, kind, .. } => {
                self.check_no_child_named(*database, name).await?;
                let start = UndoPoint::now();
                let outcome = self.router.commit_change(change.clone()).await?;
                if let (CatalogOutcome::Relation(suid), RelationKind::Normal | RelationKind::Plain) = (&outcome, kind) {
                    self.create_series(*database, *suid, name, Some(start)).await?;
                }
                Ok(outcome)
            }
            CatalogChange::CreateView { database, name, .. } => {
                self.check_no_child_named(*database, name).await?;
                self.router.commit_change(change).await
            }
            CatalogChange::DropRelation { suid } => {
                let database = self.context.catalog().relation(*suid).map(|(database, _)| database.id);
                let suid = *suid;
                let outcome = self.router.commit_change(change).await?;
                self.announce_drop().await;
                self.drop_series(database, suid).await;
                Ok(outcome)
            }
            CatalogChange::PutRelations { database, edit } => {
                Box::pin(self.put_relations(*database, edit, &change)).await
            }
            CatalogChange::DropDatabase { database } => {
                Box::pin(self.drops.archive_and_drop(*database, self.router.commit_change(change.clone()))).await
            }
            CatalogChange::PutUser { user: User { name, .. }, .. }
            | CatalogChange::AlterUser { name, .. }
            | CatalogChange::DropUser { name } => {
                standby::check_user_change(&self.context.catalog(), name)?;
                self.router.commit_change(change).await
            }
            CatalogChange::CreateDnode { endpoint, .. } => {
                self.wait_for_dropped_dnode(endpoint).await?;
                self.router.commit_change(change).await
            }
            CatalogChange::AcceptLoss(vgroup) => self.restore_vgroup(*vgroup).await,
            _ => self.router.commit_change(change).await,
        }
    }

    /// Waits until a running DROP DNODE has freed `endpoint`.
    async fn wait_for_dropped_dnode(&self, endpoint: &str) -> Result<()> {
        let is_free = |catalog: &model::Catalog| {
            !catalog
                .dnodes
                .values()
                .any(|old| old.endpoint == endpoint && catalog.work.drain_transaction(old.id).is_some())
        };
        tokio::time::timeout_at(self.context.deadline(), self.context.await_catalog(is_free)).await.map(drop).map_err(
            |_| {
                model::error!(DuplicateObject, "dnode \"{endpoint}\" is still being dropped")
                    .with_hint("Retry when SHOW TRANSACTIONS no longer lists the drop")
            },
        )
    }

    /// Commits the `change` with `edit`, creates the series of its new tables, and deletes the rows of the dropped
    /// ones.
    async fn put_relations(
        &self,
        database: DatabaseId,
        edit: &RelationEdit,
        change: &CatalogChange,
    ) -> Result<CatalogOutcome> {
        let catalog = self.context.catalog();

        for name in edit.relations.iter().map(|relation| &relation.name).chain(edit.views.iter().map(|view| &view.name))
        {
            self.check_no_child_named(database, name).await?;
        }
        let start = (edit.relations.len() + edit.views.len() + edit.dropped.len() == 1).then(UndoPoint::now);
        let defined = self.router.commit_change(change.clone()).await?;
        if !edit.dropped.is_empty() {
            self.announce_drop().await;
        }
        for suid in edit.dropped.iter().filter(|suid| catalog.relation(**suid).is_some()) {
            self.drop_series(Some(database), *suid).await;
        }
        if let CatalogOutcome::Relation(first) = defined {
            let created = edit.relations.iter().filter(|relation| relation.suid == Suid::NEW);
            // A new relation without a series name has no rows of its own.
            for (relation, suid) in created.zip(first.0..).filter(|(relation, _)| relation.series() != relation.name) {
                self.drop_previous_holder(database, Suid(suid), relation).await;
                self.create_series(database, Suid(suid), relation.series(), start).await?;
            }
        }
        Ok(defined)
    }

    /// Tells all dnodes of a DROP before its rows are deleted. Their queries would otherwise find an empty table.
    async fn announce_drop(&self) {
        self.router.announce_definitions(&self.peers.unreachable_dnodes()).await;
    }

    /// Finishes the DROP of a table that had the series name of the new table `suid`, if it is still in progress.
    async fn drop_previous_holder(&self, database: DatabaseId, suid: Suid, table: &model::schema::Relation) {
        let catalog = self.context.catalog();
        let Some(definition) = catalog.database_by_id(database) else { return };
        for vgroup in catalog.list_vgroups(definition, table) {
            let found = self.router.look_up_on_leader(vgroup, catalog.list_series_in(definition, table, vgroup)).await;
            if let Some(holder) = found.ok().and_then(|mut found| found.pop().flatten())
                && holder.suid < suid
                && catalog.relation(holder.suid).is_none()
            {
                self.drop_series(Some(database), holder.suid).await;
            }
        }
    }

    /// Rejects a new relation or view that has the name of a child table, because it would hide that table.
    async fn check_no_child_named(&self, id: DatabaseId, name: &str) -> Result<()> {
        let catalog = self.context.catalog();
        let database = find_database(&catalog, id)?;
        if database.relations.contains_key(name) || database.views.contains_key(name) {
            // Leave this case to the mnode group, which also handles IF NOT EXISTS.
            return Ok(());
        }
        match self
            .router
            .resolve_tables(id, &[name.to_owned()], |vgroup, names| self.router.look_up_on_leader(vgroup, names))
            .await?
            .pop()
        {
            Some(Some(Table::Child(_))) => fail!(DuplicateTable, "table \"{name}\" already exists"),
            _ => Ok(()),
        }
    }

    /// Creates a new normal or plain table in the vgroup that will store its rows. If that fails, removes the table
    /// from the catalog again. `start` is the moment to which that returns, unless the edit has changed more.
    async fn create_series(
        &self,
        database: DatabaseId,
        suid: Suid,
        name: &str,
        start: Option<UndoPoint>,
    ) -> Result<()> {
        let tables = vec![NewTable { name: name.to_owned(), tags: Vec::new() }];
        let change = Change::CreateTables { suid, tables, if_not_exists: true };
        let created = match self.router.execute_write(WriteBatch { database, changes: vec![change] }).await {
            Ok(outcome) => outcome.total(),
            Err(error) => Err(error),
        };
        match created {
            Ok(_) => Ok(()),
            Err(error) => {
                if let Err(drop_error) = self.router.commit_change(CatalogChange::DropRelation { suid }).await {
                    tracing::warn!(table = name, error = %drop_error, "could not roll back a failed CREATE TABLE");
                    return Err(outcome_unknown(&format!(
                        "{error}; dropping the incomplete table also failed: {drop_error}"
                    )));
                }
                start.into_iter().for_each(UndoPoint::record_undo);
                Err(error)
            }
        }
    }

    /// Deletes the stored tables and rows of the dropped relation `suid`, which belonged to the database `owner`. If a
    /// vgroup is unreachable now, its leader deletes them later in the background.
    async fn drop_series(&self, owner: Option<DatabaseId>, suid: Suid) {
        let Some(database) = owner else { return };
        let batch = WriteBatch { database, changes: vec![Change::DropRelation { suid }] };
        let dropped = match self.router.execute_write(batch).await {
            Ok(outcome) => outcome.total().map(|_| ()),
            Err(error) => Err(error),
        };
        if let Err(error) = dropped {
            tracing::warn!(%suid, %error, "could not delete the rows of a dropped table yet");
        }
    }
}
