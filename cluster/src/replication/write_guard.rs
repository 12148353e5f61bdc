//! Keeps clients from writing to a plain table that the partner cluster owns, including while its ownership changes.

use std::collections::BTreeMap;

use model::replication::Mode;
use model::replication::partner::{Ownership, TableRole};
use model::write::{Change, WriteBatch};
use model::{Catalog, DatabaseId, Result, Suid, error};
use supervisor::untracked;

use super::links::LinkManager;
use super::takeover::PlainTableOwnership;
use crate::catalog::replication::ownership::is_disputed;

/// Checks that this cluster owns the plain tables that a write touches. Of two replicating clusters, only the owner may
/// write to a plain table. The check runs before and after the write, because the owner can change.
pub(super) struct OwnershipGuard {
    database: DatabaseId,
    /// The relations that the write touches. The value is `true` if the write only deletes rows from that relation.
    relations: BTreeMap<Suid, bool>,
}

impl OwnershipGuard {
    /// Creates the guard for a write. Returns `None` if the database has never had a replication link.
    pub(crate) fn new(catalog: &Catalog, batch: &WriteBatch) -> Option<Self> {
        let database = batch.database;
        let mut relations = BTreeMap::new();
        if catalog.partner(database).is_none() && catalog.inbound(database).is_none() {
            return None;
        }
        for change in &batch.changes {
            let deletes = matches!(change, Change::DeleteRange { .. } | Change::DeleteKeys { .. });
            *relations.entry(change.suid()).or_insert(true) &= deletes;
        }
        Some(Self { database, relations })
    }

    /// Rejects a write to a plain table that the partner cluster owns. If the replication link was removed, takes
    /// ownership of the table instead.
    pub(crate) async fn check_before_write(&self, manager: &LinkManager) -> Result<()> {
        let catalog = manager.context.catalog();
        for (suid, only_deletes) in &self.relations {
            match catalog.ownership(self.database, *suid).role {
                TableRole::Original => catalog.check_writable(self.database, *suid)?,
                _ if catalog.inbound(self.database).is_none() => {
                    drop(untracked(Box::pin(PlainTableOwnership::new(manager, self.database).claim(*suid))).await?)
                }
                // Deletes are allowed, because they are how an operator discards the diverged rows.
                TableRole::Unchecked | TableRole::Diverged if *only_deletes => {}
                _ => catalog.check_writable(self.database, *suid)?,
            }
        }
        Ok(())
    }

    /// Checks that an applied write may be acknowledged to the client.
    ///
    /// Fails with 40003 if the partner cluster took over a plain table during the write. The local table is then marked
    /// to be overwritten with the partner's copy.
    ///
    /// In `sync` mode, also fails if the sink is ignoring changes to one of the written tables. The sink would confirm
    /// such a write without storing it.
    pub(crate) async fn check_after_write(&self, manager: &LinkManager) -> Result<()> {
        let catalog = manager.context.catalog();
        let mut outcome = Ok(());
        for (suid, only_deletes) in &self.relations {
            let from = catalog.ownership(self.database, *suid);
            if matches!(from.role, TableRole::Copy | TableRole::Stale(_)) {
                // The link copies only the partner's changes, so it would never remove this write from the table.
                let to =
                    Ownership { role: super::refill::stale_role(manager.context.world.randomness.id(), 0), ..from };
                if let Err(error) =
                    Box::pin(PlainTableOwnership::new(manager, self.database).transfer(*suid, from, to)).await
                {
                    tracing::warn!(%suid, %error, "could not mark a plain table for recopying after a takeover");
                }
            }

            if from.role == TableRole::Diverged && from.inherited.is_some() && *only_deletes {
                // The operator has seen the divergence. From now on, only rows that the owner lacks prevent replacing
                // the table.
                let to = Ownership { inherited: None, ..from };
                outcome = outcome
                    .and(Box::pin(PlainTableOwnership::new(manager, self.database).transfer(*suid, from, to)).await);
            }

            let is_kept = match from.role {
                TableRole::Original => true,
                TableRole::Copy | TableRole::Offered => false,
                TableRole::Unchecked | TableRole::Diverged | TableRole::Stale(_) => *only_deletes,
            };
            if !is_kept {
                outcome = Err(error!(
                    StatementCompletionUnknown,
                    "the other cluster took over a plain table during the write"
                )
                .with_hint("Query the table in that cluster to see whether the write arrived"));
            }
        }

        let is_sync = catalog.outbound(self.database).is_some_and(|outbound| outbound.mode == Mode::Sync)
            && !catalog.is_sync_suspended(self.database);
        if is_sync && self.relations.keys().any(|suid| is_disputed(&catalog, self.database, *suid)) {
            return Err(error!(
                StatementCompletionUnknown,
                "the write was applied in this cluster, but the other cluster ignores it because its copy of the \
                 plain table has diverged"
            )
            .with_hint("See SHOW REPLICAS, or run TAKE OVER FORCE here to stop waiting for the other cluster"));
        }
        outcome
    }
}
