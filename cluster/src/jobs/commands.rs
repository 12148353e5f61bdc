//! Runs backup, restore and archive statements on the dnode that received them.
//!
//! A statement that cannot succeed is rejected at once. Any other is recorded in the catalog, and continues even if the
//! client or this dnode goes away.

use model::Result;
use model::plane::Reply;
use model::recovery::backup::BackupCommand;

use super::JobRunner;

impl JobRunner {
    /// Executes a backup, restore or archive command, and returns the reply for the client.
    pub(crate) async fn execute_backup_command(&self, order: BackupCommand) -> Result<Reply> {
        let notes = match order {
            BackupCommand::List(url) => {
                let archive = self.stores.open_store(&url)?;
                let found = archive.list_backups(Vec::new()).await?;
                return Ok(Reply::Backups(archive.statuses(found, Some(&*self.context.catalog())).await));
            }
            BackupCommand::ListDdl(filter) => {
                return self.archiver.list_archived_ddl(&filter).await.map(Reply::ArchivedDdl);
            }
            BackupCommand::Progress => return Ok(Reply::Progress(self.progress.cluster_progress().await)),
            BackupCommand::Probe(url) => {
                let archive = self.archiver.open_archive_store(&url).await?;
                return archive.probe(self.context.world.randomness.id()).await.map(|()| Reply::Done);
            }
            BackupCommand::NewStore(url) => return self.archiver.start_over(&url).await.map(|_| Reply::Done),
            BackupCommand::ProbeRemote(url, topic) => {
                self.remote_wal.probe_topic(&url, topic.as_deref()).await?;
                return self.remote_wal.probe_remote_wal(&url).await.map(|_| Reply::Done);
            }
            BackupCommand::Remote { database, url, topic, linger_ms } => {
                self.remote_wal.set_remote_wal(database, url, topic, linger_ms).await
            }
            BackupCommand::BackUp { databases, options } => self.backups.execute_backup(databases, options).await,
            BackupCommand::Restore(order) => self.with_protection_notices(self.restores.execute_restore(order)).await,
            BackupCommand::BackUpTables(names, options) => Box::pin(self.backups.back_up_tables(names, options)).await,
            BackupCommand::Rename(wanted) => self.backups.rename_database(wanted).await,
            BackupCommand::Schedule(change) => self.backups.define_schedule(change).await,
            BackupCommand::Archive { database, url, interval_s } => {
                self.archiver.set_database_archive(database, url, interval_s).await
            }
            BackupCommand::ArchiveCluster { url, interval_s } => {
                self.archiver.set_cluster_archive(url, interval_s).await
            }
            BackupCommand::Claim(url) => self.archiver.claim_stores(url.as_deref()).await,
            BackupCommand::Promote { force } => self.standby.promote_standby(force).await,
        };
        notes.map(Reply::Notices)
    }

    /// Runs a restore, and adds a notice for each restored database that is not archived.
    async fn with_protection_notices(&self, restore: impl Future<Output = Result<Vec<String>>>) -> Result<Vec<String>> {
        let first = self.context.catalog().next.database;
        let mut notes = restore.await?;
        let restored: Vec<_> =
            self.context.catalog().presets.restored_ms.keys().copied().filter(|id| *id >= first).collect();
        notes.extend(self.archiver.protection_notices(&restored).await);
        Ok(notes)
    }
}
