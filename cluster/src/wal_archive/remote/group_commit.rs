//! Group commit for the remote WAL. The leader of the mnode group writes one segment at a time, and each covers all
//! writers that were waiting when its round began.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use archive::Owner;
use model::recovery::{Archiving, Health, LINGER_MS_MAX};
use model::{DatabaseId, Result, error};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{PAUSE, RemoteWal, dropped};
use crate::tasks::not_leading;
use crate::wal_archive::archiver::When;

/// The state of the commit rounds of one database in this process.
pub(super) struct Rounds {
    /// The number of rounds that have started.
    begun: AtomicU64,
    /// Notified when a writer waits for a round that has not started yet.
    wanted: Notify,
    /// The number and the result of the last finished round.
    ended: watch::Sender<(u64, Result<()>)>,
}

impl RemoteWal {
    fn rounds(&self, database: DatabaseId) -> Arc<Rounds> {
        let new = || Rounds { begun: AtomicU64::new(0), wanted: Notify::new(), ended: watch::Sender::new((0, Ok(()))) };
        Arc::clone(self.rounds.lock().entry(database).or_insert_with(|| Arc::new(new())))
    }

    /// Waits for a commit round that starts after this call, and returns its result.
    pub(crate) async fn await_round(&self, database: DatabaseId) -> Result<()> {
        let (rounds, asked) = (self.rounds(database), Instant::now());
        let (next, mut ended) = (rounds.begun.load(Ordering::Acquire) + 1, rounds.ended.subscribe());
        rounds.wanted.notify_one();
        loop {
            if let Ok(Ok(last)) = timeout(PAUSE, ended.wait_for(|(number, _)| *number >= next)).await {
                return last.1.clone().and_then(|()| self.check_exists(database));
            }
            if !self.context.mnode.is_leader() {
                return Err(not_leading(()));
            }
            if !self.archiver.is_remote(database) && !self.router.refresh().await?.remote_logs.contains_key(&database) {
                return self.check_exists(database);
            }
            // The requester has timed out by now.
            if asked.elapsed() > self.stores.store_patience() + Duration::from_millis(LINGER_MS_MAX.into()) {
                return Err(error!(IoError, "the object store is not responding"));
            }
        }
    }

    /// Fails if the database was dropped. A round then has nothing to do, which does not mean that the remote WAL has
    /// everything.
    pub(super) fn check_exists(&self, database: DatabaseId) -> Result<()> {
        self.context.catalog().database_by_id(database).map(drop).ok_or_else(dropped)
    }

    /// Runs commit rounds for as long as a database has a remote WAL.
    pub(crate) async fn keep_remote(&self, database: DatabaseId) {
        let (rounds, mut owner, mut based) = (self.rounds(database), None, None);
        // Periodic rounds also run without a waiting writer. They store changes that no client made, or write an idle
        // note.
        let mut due = Instant::now();
        while self.archiver.is_remote(database) {
            let asked = timeout_at(due, rounds.wanted.notified()).await.is_ok();
            let (number, begun) = (rounds.begun.fetch_add(1, Ordering::AcqRel) + 1, Instant::now());
            let catalog = self.context.catalog();
            let Some(own) = catalog.recovery.archives.get(&database) else { return };
            let rested = asked && !matches!(own.health, Health::Failing(_));
            let round = self.remote_round(database, own, &mut owner, if rested { When::Asked } else { When::Written });
            let made = self.archiver.watched(own, round).await;
            let outcome = made.clone().and_then(|()| self.leads_on(database, own));
            let linger = Duration::from_millis(catalog.remote_logs.get(&database).copied().unwrap_or(0).into());
            due =
                begun + if outcome.is_ok() { Duration::from_secs(own.interval_s.into()) } else { self.context.tick() };
            let pause = if outcome.is_ok() { linger } else { linger.max(PAUSE) };
            rounds.ended.send_modify(|last| *last = (number, outcome));
            if made.is_ok() {
                self.archiver.begin_base(database, &mut based).await;
            }
            sleep_until(begun + pause).await;
        }
    }

    /// Writes a segment and checks that this cluster still owns the object store. `known` caches its owner record, and
    /// is cleared by a failed round.
    async fn remote_round(
        &self,
        database: DatabaseId,
        own: &Archiving,
        known: &mut Option<Owner>,
        when: When,
    ) -> Result<()> {
        let archive = self.stores.archive(&own.url)?;
        let owner = match known.take() {
            Some(owner) => owner,
            None => self.stores.ownership(&archive).await?,
        };
        let (is_last, cut) = tokio::join!(archive.is_last(owner), self.archiver.archive_log(database, when));
        // A new owner writes its record before it fences the timeline, so check for one and prefer that error.
        let owner = if is_last? && cut.is_ok() { owner } else { self.stores.ownership(&archive).await? };
        cut.map(|()| *known = Some(owner))
    }

    /// Fails unless the round's segment can be restored from a base backup that already existed `before` the round.
    fn leads_on(&self, database: DatabaseId, before: &Archiving) -> Result<()> {
        let catalog = self.context.catalog();
        let now = catalog.recovery.archives.get(&database);
        if before.bases_ms.is_some() && now.is_none_or(|now| now.timeline == before.timeline) {
            return Ok(());
        }
        Err(error!(CannotConnectNow, "the remote WAL has a gap until its next base backup")
            .with_hint("See SHOW TRANSACTIONS for the progress of the base backup"))
    }
}
