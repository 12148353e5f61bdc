//! Delays the response to a statement until the remote WAL has its changes. This runs on the dnode that received the
//! statement, which holds no memtable space while it waits.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use model::catalog::CatalogOutcome;
use model::recovery::ArchiveHealth;
use model::{DatabaseId, Error, Result, SqlState, VgroupId, error};
use tokio::time::{Instant, timeout};

use super::{RemoteWal, STORE_RETRY_DELAY};
use crate::catalog::recovery::remote_wal::AffectedArchives;
use crate::peers::recovery::RecoveryTask;

/// The longest time that a change of privileges waits for WAL archives that are not remote WALs.
const SEGMENT_WAIT: Duration = Duration::from_secs(5);

/// Adds the reason why the remote WAL failed to `error`, as its detail and hint.
fn with_cause(error: Error, why: &Error) -> Error {
    let hint = why.fields().hint.clone().unwrap_or_else(|| "See SHOW WAL ARCHIVE".into());
    error.with_detail(why.to_string()).with_hint(hint)
}

impl RemoteWal {
    /// Runs the write `work`. If the database has a remote WAL, then waits until the write is stored there.
    /// `has_changed` tells from the result whether anything changed. If nothing did, there is no wait.
    ///
    /// If the database has any kind of WAL archive, the write also waits for a concurrent DROP DATABASE to end.
    pub(crate) async fn write_with_commit_wait<T>(
        &self,
        database: DatabaseId,
        work: impl Future<Output = Result<T>>,
        has_changed: impl FnOnce(&T) -> bool,
    ) -> Result<T> {
        let is_archived = || self.context.catalog().recovery.archives.contains_key(&database);
        let was_archived = is_archived();

        // Box these futures, because every write passes through here and few of them wait.
        if was_archived {
            Box::pin(self.drops.await_drop_unlocked(database)).await?;
        }
        if self.archiver.has_remote_wal(database) {
            Box::pin(self.reject_if_remote_failing(database)).await?;
        }

        let output = work.await?;
        // Archiving may have been turned on or off while the write ran.
        if (was_archived || is_archived()) && has_changed(&output) {
            match self.archiver.has_remote_wal(database) {
                true => Box::pin(self.await_remote_commit(database)).await?,
                false => Box::pin(self.drops.confirm_not_dropped(database)).await?,
            }
        }
        Ok(output)
    }

    /// Runs the DDL statement `work`, and waits until the affected remote WALs have stored the change. `affected` says
    /// which those are.
    pub(crate) async fn define_with_commit_wait(
        &self,
        affected: AffectedArchives,
        work: impl Future<Output = Result<CatalogOutcome>>,
    ) -> Result<CatalogOutcome> {
        match affected {
            AffectedArchives::Database(database) => self.write_with_commit_wait(database, work, |_| true).await,
            // Never reject this up front. Locking a user out must work even if an object store is failing.
            AffectedArchives::Users if self.stores.has_key() => {
                let outcome = work.await?;
                self.await_all_remote_commits().await.map(|()| outcome)
            }
            AffectedArchives::Access => {
                // A table is restored with the privileges at the end of the segment that creates it.
                self.request_segments(|has_new_ddl| has_new_ddl).await;
                let outcome = work.await?;
                self.request_segments(|_| true).await;
                self.await_all_remote_commits().await.map(|()| outcome)
            }
            AffectedArchives::Users | AffectedArchives::None => work.await,
        }
    }

    async fn await_all_remote_commits(&self) -> Result<()> {
        let await_commit = |database| async move {
            let result = self.await_remote_commit(database).await;
            if self.check_database_exists(database).is_ok() { result } else { Ok(()) }
        };
        try_join_all(self.context.catalog().remote_wals.keys().copied().map(await_commit)).await?;
        Ok(())
    }

    /// Ends the current segment of the selected WAL archives, except failing ones and remote WALs. Privileges are
    /// stored once per segment, so a restore to a time just after a REVOKE would otherwise miss it.
    async fn request_segments(&self, is_selected: fn(has_new_ddl: bool) -> bool) {
        let catalog = self.context.catalog();
        let archives = catalog.recovery.archives.iter().filter(|(id, state)| {
            is_selected(!state.edits.is_empty())
                && !catalog.remote_wals.contains_key(id)
                && !matches!(state.health, ArchiveHealth::Failing(_))
        });
        // After a failure, the next periodic segment has the change.
        let _ = timeout(
            SEGMENT_WAIT,
            join_all(archives.map(|(id, _)| self.archiver.request_segment(*id)).collect::<Vec<_>>()),
        )
        .await;
    }

    /// Rejects a write while the remote WAL is failing, so that changes do not pile up that cannot be uploaded. Tries
    /// one upload first, so that writes succeed as soon as the object store is back.
    async fn reject_if_remote_failing(&self, database: DatabaseId) -> Result<()> {
        let catalog = self.context.catalog();
        let state = catalog.recovery.archives.get(&database);
        state.map_or(Ok(()), |state| catalog.store_ownership.check(&state.url))?;
        if state.is_none_or(|state| state.bases_ms.is_some() && !matches!(state.health, ArchiveHealth::Failing(_))) {
            return Ok(());
        }

        self.request_commit_round(database, Duration::from_millis(self.context.settings.leader_wait_ms)).await.map_err(
            |why| {
                let known = Some(why.state()).filter(|code| *code != SqlState::StatementCompletionUnknown);
                let code = known.unwrap_or(SqlState::CannotConnectNow);
                with_cause(Error::new(code, "nothing was changed because the remote WAL is unavailable"), &why)
            },
        )
    }

    /// Waits until the remote WAL has every change that was applied before the call. Fails with 40003 on a timeout,
    /// because the changes may still be stored later.
    pub(super) async fn await_remote_commit(&self, database: DatabaseId) -> Result<()> {
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::RemoteWritesAwaitTheStore.is_broken() {
            return Ok(());
        }
        let deadline = self.context.deadline();
        while let Err(why) = self.request_commit_round(database, self.stores.store_timeout()).await {
            let is_final =
                Instant::now() > deadline || matches!(why.state(), SqlState::ObjectInUse | SqlState::AdminShutdown);
            if !is_final {
                tokio::time::sleep(STORE_RETRY_DELAY).await;
            }
            // If the remote WAL was turned off in the meantime, the failed round still counts as a failure.
            if is_final || !self.archiver.has_remote_wal(database) {
                let unknown = "the change was applied, but may be missing from the remote WAL";
                return Err(with_cause(Error::new(SqlState::StatementCompletionUnknown, unknown), &why));
            }
        }
        Ok(())
    }

    async fn request_commit_round(&self, database: DatabaseId, patience: Duration) -> Result<()> {
        let Some(linger_ms) = self.context.catalog().remote_wals.get(&database).copied() else {
            return self.check_database_exists(database);
        };
        let patience = patience + Duration::from_millis(linger_ms.into());
        let response =
            timeout(patience, self.tasks.run_on_leader(VgroupId::MNODE, RecoveryTask::AwaitRemoteWal(database))).await;
        response.map_err(|_| error!(IoError, "remote WAL upload timed out after {} s", patience.as_secs()))?.map(drop)
    }
}
