//! Runs backup, restore and archive statements on the dnode that received them.
//!
//! A statement that cannot succeed is rejected at once. Any other is recorded in the catalog, and continues even if the
//! client or this dnode goes away.

use std::sync::Arc;

use archive::{backup_id, time};
use model::backup::{BackupOptions, Order};
use model::plane::Reply;
use model::recovery::{Backup, RecoveryChange, Standby};
use model::{DatabaseId, Result, level};

use super::backup::databases;
use super::{ddl_log, rename, schedule};
use crate::catalog::recovery::{restores, standby};
use crate::node::Node;

impl Node {
    /// Executes a backup, restore or archive command, and returns the reply for the client.
    pub(crate) async fn carry_out(self: &Arc<Self>, order: Order) -> Result<Reply> {
        let notes = match order {
            Order::List(url) => {
                let archive = self.archive(&url)?;
                let found = archive.backups(Vec::new()).await?;
                return Ok(Reply::Backups(archive.statuses(found, Some(&*self.catalog())).await));
            }
            Order::ListDdl(filter) => return ddl_log::list(self, &filter).await.map(Reply::ArchivedDdl),
            _ if self.catalog().level < level::BACKUPS => {
                return Err(level::too_low("does not support backups"));
            }
            Order::Progress => return Ok(Reply::Progress(self.cluster_progress().await)),
            Order::Probe(url) => {
                let archive = self.store_for_archive(&url).await?;
                return archive.probe(self.world.randomness.id()).await.map(|()| Reply::Done);
            }
            Order::NewStore(url) => return self.mark_store(&url).await.map(|_| Reply::Done),
            Order::ProbeRemote(url) => return self.probe_remote(&url).await.map(|_| Reply::Done),
            Order::Remote { database, url, linger_ms } => self.order_remote(database, url, linger_ms).await,
            Order::BackUp { databases, options } => self.order_backup(databases, options).await,
            Order::Restore(order) => self.noting_protection(self.restore_databases(order)).await,
            Order::Rename(wanted) => rename::rename_database(self, wanted).await,
            Order::Schedule(change) => schedule::define(self, change).await,
            Order::Archive { database, url, interval_s } => self.order_archive(database, url, interval_s).await,
            Order::ArchiveCluster { url, interval_s } => self.order_cluster_archive(url, interval_s).await,
            Order::Promote { force } => self.promote(force).await,
        };
        notes.map(Reply::Notes)
    }

    async fn order_backup(self: &Arc<Self>, named: Vec<DatabaseId>, options: BackupOptions) -> Result<Vec<String>> {
        let (catalog, archive) = (self.plane().refresh().await?, self.writable_store(&options.url).await?);
        let vgroups: Vec<_> =
            databases(&catalog, &named)?.iter().flat_map(|of| &of.vgroups).map(|id| (*id, None)).collect();
        self.glance(vgroups).await?;
        let id = backup_id(self.time_ms(), self.world.randomness.id());
        archive.begin(&id, self.time_ms()).await?;
        let options = BackupOptions { url: archive.url().to_owned(), ..options };
        let begun =
            self.begin_transaction(RecoveryChange::BackUp(Backup { id: id.clone(), databases: named, options })).await;
        if begun.is_err() {
            archive.abandon(&id).await;
        }
        self.outcome(begun?).await
    }

    /// Runs a restore, and adds a notice for each restored database that is not archived.
    async fn noting_protection(&self, restore: impl Future<Output = Result<Vec<String>>>) -> Result<Vec<String>> {
        let first = self.catalog().next.database;
        let mut notes = restore.await?;
        let restored: Vec<_> = self.catalog().presets.restored_ms.keys().copied().filter(|id| *id >= first).collect();
        notes.extend(self.protection_notes(&restored).await);
        Ok(notes)
    }

    async fn promote(self: &Arc<Self>, force: bool) -> Result<Vec<String>> {
        let mut catalog = self.plane().refresh().await?;
        if catalog.is_standby() && !force {
            let way_out = "The object store may have newer data. Use PROMOTE STANDBY FORCE to promote without it";
            catalog = self.catch_up().await.map_err(|error| error.with_hint(way_out))?;
        }
        let Standby { databases: followed, trouble, .. } =
            catalog.recovery.standby.as_ref().ok_or_else(standby::none)?;
        self.record(RecoveryChange::Promote).await?;
        let notes = followed.iter().map(|(name, own)| format!("database \"{name}\" as of {}", time(own.until_ms)));
        let missing =
            restores(&catalog).map(|(_, of)| &of.slice.database.name).filter(|name| !followed.contains_key(*name));
        let notes =
            notes.chain(missing.map(|name| format!("database \"{name}\" was not restored yet: run RESTORE DATABASE")));
        let mut notes: Vec<String> = notes.collect();
        notes.extend(trouble.iter().map(|why| format!("the standby may lack writes of its source: {why}")));
        notes.extend(self.protection_notes(&catalog.databases.values().map(|own| own.id).collect::<Vec<_>>()).await);
        if catalog.backup_schedules.is_empty() {
            notes
                .push("this cluster has no backup schedule: a standby does not copy its source's schedules".to_owned());
        }
        notes.push("make sure that the old cluster stays down".to_owned());
        Ok(notes)
    }
}
