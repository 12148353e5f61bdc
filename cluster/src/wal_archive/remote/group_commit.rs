//! Group commit for the remote WAL. The leader of the mnode group writes one segment at a time, and each covers all
//! writers that were waiting when its round began.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use archive::OwnerRecord;
use model::recovery::{ArchiveHealth, ArchiveState, LINGER_MS_MAX};
use model::{DatabaseId, Result, error};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{RemoteWal, STORE_RETRY_DELAY, database_dropped_error};
use crate::tasks::not_leader_error;
use crate::wal_archive::archiver::SegmentTrigger;

/// Lets concurrent writes to a database share one upload to its remote WAL. Each such upload is called a commit round.
pub(super) struct GroupCommit {
    /// The number of commit rounds (uploads to the remote WAL) started so far. A write waits for the round after these.
    started: AtomicU64,
    /// Wakes the upload task when a write is waiting for the next upload to the remote WAL.
    requested: Notify,
    /// The sequence number and result of the last finished upload to the remote WAL, which waiting writes watch.
    finished: watch::Sender<(u64, Result<()>)>,
}

impl RemoteWal {
    fn group_commit(&self, database: DatabaseId) -> Arc<GroupCommit> {
        let new = || GroupCommit {
            started: AtomicU64::new(0),
            requested: Notify::new(),
            finished: watch::Sender::new((0, Ok(()))),
        };
        Arc::clone(self.rounds.lock().entry(database).or_insert_with(|| Arc::new(new())))
    }

    /// Waits for an upload to the remote WAL that starts after this call, and so covers all writes applied before it.
    /// Returns the upload's result.
    pub(crate) async fn await_commit_round(&self, database: DatabaseId) -> Result<()> {
        let rounds = self.group_commit(database);
        let requested_at = Instant::now();
        let next_round = rounds.started.load(Ordering::Acquire) + 1;
        let mut finished = rounds.finished.subscribe();
        rounds.requested.notify_one();

        loop {
            if let Ok(Ok(last)) =
                timeout(STORE_RETRY_DELAY, finished.wait_for(|(number, _)| *number >= next_round)).await
            {
                return last.1.clone().and_then(|()| self.check_database_exists(database));
            }
            if !self.context.mnode.is_leader() {
                return Err(not_leader_error(()));
            }
            if !self.archiver.has_remote_wal(database)
                && !self.router.refresh().await?.remote_wals.contains_key(&database)
            {
                return self.check_database_exists(database);
            }
            // The requester has timed out by now.
            if requested_at.elapsed() > self.stores.store_timeout() + Duration::from_millis(LINGER_MS_MAX.into()) {
                return Err(error!(IoError, "the object store is not responding"));
            }
        }
    }

    /// Fails if the database was dropped. Check this before acknowledging a write: for a dropped database, an upload to
    /// the remote WAL reports success but stores nothing.
    pub(super) fn check_database_exists(&self, database: DatabaseId) -> Result<()> {
        self.context.catalog().database_by_id(database).map(drop).ok_or_else(database_dropped_error)
    }

    /// Uploads batches of writes to a database's remote WAL and wakes the writers that wait for them, until the remote
    /// WAL is turned off.
    pub(crate) async fn run_group_commit(&self, database: DatabaseId) {
        let rounds = self.group_commit(database);
        let mut owner = None;
        let mut base_backup_attempt = None;
        // Periodic rounds also run without a waiting writer. They store changes that no client made, or write an idle
        // note.
        let mut next_periodic_round = Instant::now();
        while self.archiver.has_remote_wal(database) {
            let is_requested = timeout_at(next_periodic_round, rounds.requested.notified()).await.is_ok();
            // Count the round before it reads anything. A writer that arrives from now on waits for the next one.
            let number = rounds.started.fetch_add(1, Ordering::AcqRel) + 1;
            let started_at = Instant::now();

            let catalog = self.context.catalog();
            let Some(state) = catalog.recovery.archives.get(&database) else { return };
            // Without changes, only an `Interval` round writes to the store and so can clear a failure.
            let is_failing = matches!(state.health, ArchiveHealth::Failing(_));
            let trigger = if is_requested && !is_failing { SegmentTrigger::Request } else { SegmentTrigger::Interval };
            let round = self.run_commit_round(database, state, &mut owner, trigger);
            let upload = self.archiver.monitor_round(state, round).await;
            let outcome = upload.clone().and_then(|()| self.check_restorable(database, state));

            let linger = Duration::from_millis(catalog.remote_wals.get(&database).copied().unwrap_or(0).into());
            let (period, pause) = if outcome.is_ok() {
                (Duration::from_secs(state.interval_s.into()), linger)
            } else {
                (self.context.job_interval(), linger.max(STORE_RETRY_DELAY))
            };
            next_periodic_round = started_at + period;
            rounds.finished.send_modify(|last| *last = (number, outcome));

            // This depends on the upload and not on the outcome, which is an error until there is a base backup.
            if upload.is_ok() {
                self.archiver.start_base_backup_if_due(database, &mut base_backup_attempt).await;
            }
            sleep_until(started_at + pause).await;
        }
    }

    /// Uploads pending writes to the remote WAL as one segment, and checks that no other cluster has taken it over.
    /// `cached_owner` caches this cluster's ownership record between calls, and is cleared on failure.
    async fn run_commit_round(
        &self,
        database: DatabaseId,
        state: &ArchiveState,
        cached_owner: &mut Option<OwnerRecord>,
        trigger: SegmentTrigger,
    ) -> Result<()> {
        let archive = self.stores.open_store(&state.url)?;
        let owner = match cached_owner.take() {
            Some(owner) => owner,
            None => self.stores.check_store_owner(&archive).await?,
        };
        let (is_owner, upload) =
            tokio::join!(archive.is_current_owner(owner), self.archiver.archive_wal(database, trigger));
        // A new owner writes its record before it fences the timeline, so check for one and prefer that error.
        let owner = if is_owner? && upload.is_ok() { owner } else { self.stores.check_store_owner(&archive).await? };
        upload.map(|()| *cached_owner = Some(owner))
    }

    /// Checks that a restore could use the segment that was just uploaded to the remote WAL. `before` is the archive's
    /// state before the upload. The archive must have had a base backup then, and no gap since.
    fn check_restorable(&self, database: DatabaseId, before: &ArchiveState) -> Result<()> {
        let catalog = self.context.catalog();
        let now = catalog.recovery.archives.get(&database);
        if before.bases_ms.is_some() && now.is_none_or(|now| now.timeline == before.timeline) {
            return Ok(());
        }
        Err(error!(CannotConnectNow, "the remote WAL cannot protect writes until its next base backup is complete")
            .with_hint("See SHOW TRANSACTIONS for the progress of the base backup"))
    }
}
