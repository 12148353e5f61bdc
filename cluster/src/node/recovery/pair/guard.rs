//! Keeps clients from writing a plain table that the other cluster writes, also while it changes hands.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::partner::{Ownership, Role};
use model::replication::Mode;
use model::write::{Change, WriteBatch};
use model::{Catalog, DatabaseId, Result, Suid, error};

use super::takeover::PlainTables;
use crate::catalog::pairs::ownership::is_disputed;
use crate::node::Node;

/// A write to a database that is or was paired.
pub(crate) struct WriteGuard {
    database: DatabaseId,
    /// Its relations, each with whether rows are only deleted.
    relations: BTreeMap<Suid, bool>,
}

impl WriteGuard {
    /// Returns None for a database that was never paired.
    pub(crate) fn new(catalog: &Catalog, batch: &WriteBatch) -> Option<Self> {
        let (database, mut relations) = (batch.database, BTreeMap::new());
        if catalog.partner(database).is_none() && catalog.inbound(database).is_none() {
            return None;
        }
        for change in &batch.changes {
            let deletes = matches!(change, Change::DeleteRange { .. } | Change::DeleteKeys { .. });
            *relations.entry(change.suid()).or_insert(true) &= deletes;
        }
        Some(Self { database, relations })
    }

    /// Refuses a write to a copy. A copy whose replica was removed becomes the original instead.
    pub(crate) async fn admit(&self, node: &Arc<Node>) -> Result<()> {
        let catalog = node.catalog();
        for (suid, only_deletes) in &self.relations {
            match catalog.ownership(self.database, *suid).role {
                Role::Original => catalog.check_writable(self.database, *suid)?,
                _ if catalog.inbound(self.database).is_none() => {
                    drop(Box::pin(PlainTables::new(node, self.database).claim(*suid)).await?)
                }
                // That is how an operator gives its rows up.
                Role::Unchecked | Role::Diverged if *only_deletes => {}
                _ => catalog.check_writable(self.database, *suid)?,
            }
        }
        Ok(())
    }

    /// Fails with 40003 if a table has gone to the other cluster during the write, and has the table replaced by that one's.
    /// So it does in `sync` mode if the sink discards the changes of a table: the sink's position would pass over the write.
    pub(crate) async fn confirm(&self, node: &Arc<Node>) -> Result<()> {
        let (catalog, mut outcome) = (node.catalog(), Ok(()));
        for (suid, only_deletes) in &self.relations {
            let from = catalog.ownership(self.database, *suid);
            if matches!(from.role, Role::Copy | Role::Stale(_)) {
                let to = Ownership { role: Role::Stale(node.world.randomness.id()), ..from };
                if let Err(error) = Box::pin(PlainTables::new(node, self.database).transfer(*suid, from, to)).await {
                    tracing::warn!(%suid, %error, "a plain table was written during its handover, and may differ from the original");
                }
            }
            if from.role == Role::Diverged && from.inherited.is_some() && *only_deletes {
                // The operator has seen the divergence. From now on only rows that the original lacks keep the table.
                let to = Ownership { inherited: None, ..from };
                outcome = outcome.and(Box::pin(PlainTables::new(node, self.database).transfer(*suid, from, to)).await);
            }
            let is_kept = match from.role {
                Role::Original => true,
                Role::Copy | Role::Offered => false,
                Role::Unchecked | Role::Diverged | Role::Stale(_) => *only_deletes,
            };
            if !is_kept {
                outcome = Err(error!(
                    StatementCompletionUnknown,
                    "the other cluster has taken over a plain table during the write"
                )
                .with_hint("Read it there to see whether the write has arrived"));
            }
        }
        let is_sync = catalog.outbound(self.database).is_some_and(|outbound| outbound.mode == Mode::Sync)
            && !catalog.is_sync_suspended(self.database);
        if is_sync && self.relations.keys().any(|suid| is_disputed(&catalog, self.database, *suid)) {
            return Err(error!(
                StatementCompletionUnknown,
                "the write is in this cluster, but the other one keeps its own rows of the plain table"
            )
            .with_hint("SHOW REPLICAS says what to do. TAKE OVER FORCE here ends the waiting for the other cluster"));
        }
        outcome
    }
}
