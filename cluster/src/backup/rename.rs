//! Runs ALTER DATABASE … RENAME TO on the dnode that received it, and makes the new name known in the database's WAL
//! archive.

use archive::backup_id;
use model::catalog::CatalogOutcome;
use model::recovery::RecoveryChange;
use model::recovery::backup::DatabaseRename;
use model::{Catalog, Result, error};

use super::BackupService;
use crate::catalog::recovery::rename::{check, running_backup};

impl BackupService {
    /// Renames a database, and waits until its WAL archive has a base backup under the new name. Returns the notices
    /// for the client.
    pub(crate) async fn rename_database(&self, rename: DatabaseRename) -> Result<Vec<String>> {
        let catalog = self.router.refresh().await?;
        let database = rename.database;
        let new = rename.name.clone();
        check(&catalog, &rename)?;
        let old = catalog.database_by_id(database).map(|database| database.name.clone()).unwrap_or_default();
        self.archiver.await_segment(database).await.map_err(|why| {
            error!(ObjectNotInPrerequisiteState, "cannot rename database \"{old}\" because its WAL archive is failing")
                .with_detail(why.to_string())
                .with_hint("See SHOW WAL ARCHIVE and try again")
        })?;
        self.context.await_catalog(|catalog| running_backup(catalog, database).is_none()).await;
        let base = backup_id(self.context.wall_clock_ms(), self.context.world.randomness.id());
        let defined = self.router.apply_recovery_change(RecoveryChange::Rename(rename, base)).await?;
        tracing::info!(from = old, to = new, "renamed a database");
        let mut notes = stale_schedule_notices(&catalog, &old);
        if catalog.recovery.backed_up.contains_key(&database) {
            notes.push(format!("to restore to a time before this rename, use the old name \"{old}\""));
        }
        if let CatalogOutcome::Transaction(base) = defined
            && let Err(why) = self.progress.await_job_outcome(base).await
        {
            let stale = format!("the database was renamed, but is archived as \"{old}\" until the next base backup");
            if catalog.remote_wals.contains_key(&database) {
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
fn stale_schedule_notices(catalog: &Catalog, old: &str) -> Vec<String> {
    let naming =
        catalog.backup_schedules.iter().filter(|(_, schedule)| schedule.databases.iter().any(|name| name == old));
    naming.map(|(name, _)| format!("backup schedule \"{name}\" still refers to the old name \"{old}\"")).collect()
}
