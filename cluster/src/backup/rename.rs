//! Runs ALTER DATABASE … RENAME TO on the dnode that received it, and makes the new name known in the database's WAL
//! archive.

use archive::backup_id;
use model::backup::DatabaseRename;
use model::catalog::Defined;
use model::recovery::RecoveryChange;
use model::{Catalog, Result, error, level};

use super::BackupService;
use crate::catalog::recovery::rename::{backup_under_way, check};

impl BackupService {
    /// Renames a database, and waits until its WAL archive has a base backup under the new name. Returns the notices for
    /// the client.
    pub(crate) async fn rename_database(&self, rename: DatabaseRename) -> Result<Vec<String>> {
        let (catalog, database, new) = (self.router.refresh().await?, rename.database, rename.name.clone());
        if catalog.level < level::RESTORES {
            return Err(level::too_low("cannot rename a database"));
        }
        check(&catalog, &rename)?;
        let old = catalog.database_by_id(database).map(|of| of.name.clone()).unwrap_or_default();
        self.archiver.await_cut(database).await.map_err(|why| {
            error!(ObjectNotInPrerequisiteState, "cannot rename database \"{old}\" because its WAL archive is failing")
                .with_detail(why.to_string())
                .with_hint("See SHOW WAL ARCHIVE and try again")
        })?;
        self.context.catalog_when(|catalog| backup_under_way(catalog, database).is_none()).await;
        let base = backup_id(self.context.time_ms(), self.context.world.randomness.id());
        let defined = self.router.record(RecoveryChange::Rename(rename, base)).await?;
        tracing::info!(from = old, to = new, "renamed a database");
        let mut notes = named_elsewhere(&catalog, &old);
        if catalog.recovery.backed_up.contains_key(&database) {
            notes.push(format!("to restore to a time before this rename, use the old name \"{old}\""));
        }
        if let Defined::Transaction(base) = defined
            && let Err(why) = self.progress.outcome(base).await
        {
            let stale = format!("the database was renamed, but is archived as \"{old}\" until the next base backup");
            if catalog.remote_logs.contains_key(&database) {
                return Err(error!(StatementCompletionUnknown, "{stale}")
                    .with_detail(why.to_string())
                    .with_hint("Run BACKUP DATABASE to the URL of the remote WAL to take a base backup"));
            }
            notes.push(format!("{stale}: {why}"));
        }
        Ok(notes)
    }
}

/// Returns a notice for each backup schedule that lists the old name. Such a schedule applies to whichever database has
/// that name.
fn named_elsewhere(catalog: &Catalog, old: &str) -> Vec<String> {
    let naming = catalog.backup_schedules.iter().filter(|(_, of)| of.databases.iter().any(|name| name == old));
    naming.map(|(name, _)| format!("backup schedule \"{name}\" still refers to the old name \"{old}\"")).collect()
}
