//! Runs backup, restore and archive statements on the dnode that received them.
//!
//! A statement that cannot succeed is rejected at once. Any other is recorded in the catalog, and continues even if the
//! client or this dnode goes away.

use model::backup::Order;
use model::plane::Reply;
use model::{Result, level};

use super::JobRunner;

impl JobRunner {
    /// Executes a backup, restore or archive command, and returns the reply for the client.
    pub(crate) async fn carry_out(&self, order: Order) -> Result<Reply> {
        let notes = match order {
            Order::List(url) => {
                let archive = self.stores.archive(&url)?;
                let found = archive.backups(Vec::new()).await?;
                return Ok(Reply::Backups(archive.statuses(found, Some(&*self.context.catalog())).await));
            }
            Order::ListDdl(filter) => return self.archiver.list_archived_ddl(&filter).await.map(Reply::ArchivedDdl),
            _ if self.context.catalog().level < level::BACKUPS => {
                return Err(level::too_low("does not support backups"));
            }
            Order::Progress => return Ok(Reply::Progress(self.progress.cluster_progress().await)),
            Order::Probe(url) => {
                let archive = self.stores.store_for_archive(&url).await?;
                return archive.probe(self.context.world.randomness.id()).await.map(|()| Reply::Done);
            }
            Order::NewStore(url) => return self.stores.mark_store(&url).await.map(|_| Reply::Done),
            Order::ProbeRemote(url) => return self.remote_wal.probe_remote(&url).await.map(|_| Reply::Done),
            Order::Remote { database, url, linger_ms } => self.remote_wal.order_remote(database, url, linger_ms).await,
            Order::BackUp { databases, options } => self.backups.order_backup(databases, options).await,
            Order::Restore(order) => self.noting_protection(self.restores.restore_databases(order)).await,
            Order::Rename(wanted) => self.backups.rename_database(wanted).await,
            Order::Schedule(change) => self.backups.define_schedule(change).await,
            Order::Archive { database, url, interval_s } => {
                self.archiver.order_archive(database, url, interval_s).await
            }
            Order::ArchiveCluster { url, interval_s } => self.archiver.order_cluster_archive(url, interval_s).await,
            Order::Promote { force } => self.standby.promote(force).await,
        };
        notes.map(Reply::Notes)
    }

    /// Runs a restore, and adds a notice for each restored database that is not archived.
    async fn noting_protection(&self, restore: impl Future<Output = Result<Vec<String>>>) -> Result<Vec<String>> {
        let first = self.context.catalog().next.database;
        let mut notes = restore.await?;
        let restored: Vec<_> =
            self.context.catalog().presets.restored_ms.keys().copied().filter(|id| *id >= first).collect();
        notes.extend(self.archiver.protection_notes(&restored).await);
        Ok(notes)
    }
}
