//! Group commit for the remote WAL. The leader of the mnode group writes one segment at a time, and each covers all
//! writers that were waiting when its round began.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use archive::Owner;
use model::recovery::{Archived, Archiving, Health, LINGER_MS_MAX, Link, RecoveryChange};
use model::{DatabaseId, Error, Result, SqlState, error};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{PAUSE, dropped};
use crate::node::Node;
use crate::node::recovery::archiver::When;
use crate::node::recovery::log::LOST;
use crate::node::recovery::tasks::not_leading;

/// The state of the commit rounds of one database in this process.
pub(in crate::node::recovery) struct Rounds {
    /// The number of rounds that have started.
    begun: AtomicU64,
    /// Notified when a writer waits for a round that has not started yet.
    wanted: Notify,
    /// The number and the result of the last finished round.
    ended: watch::Sender<(u64, Result<()>)>,
}

impl Node {
    fn rounds(&self, database: DatabaseId) -> Arc<Rounds> {
        let new = || Rounds { begun: AtomicU64::new(0), wanted: Notify::new(), ended: watch::Sender::new((0, Ok(()))) };
        Arc::clone(self.recovery.rounds.lock().entry(database).or_insert_with(|| Arc::new(new())))
    }

    /// Waits for a commit round that starts after this call, and returns its result.
    pub(in crate::node::recovery) async fn await_round(self: &Arc<Self>, database: DatabaseId) -> Result<()> {
        let (rounds, asked) = (self.rounds(database), Instant::now());
        let (next, mut ended) = (rounds.begun.load(Ordering::Acquire) + 1, rounds.ended.subscribe());
        rounds.wanted.notify_one();
        loop {
            if let Ok(Ok(last)) = timeout(PAUSE, ended.wait_for(|(number, _)| *number >= next)).await {
                return last.1.clone().and_then(|()| self.check_exists(database));
            }
            if !self.mnode.is_leader() {
                return Err(not_leading(()));
            }
            if !self.is_remote(database) && !self.plane().refresh().await?.remote_logs.contains_key(&database) {
                return self.check_exists(database);
            }
            // The requester has timed out by now.
            if asked.elapsed() > self.store_patience() + Duration::from_millis(LINGER_MS_MAX.into()) {
                return Err(error!(IoError, "the object store is not responding"));
            }
        }
    }

    /// Fails if the database was dropped. A round then has nothing to do, which does not mean that the remote WAL has
    /// everything.
    pub(super) fn check_exists(&self, database: DatabaseId) -> Result<()> {
        self.catalog().database_by_id(database).map(drop).ok_or_else(dropped)
    }

    /// Runs commit rounds for as long as a database has a remote WAL.
    pub(in crate::node::recovery) async fn keep_remote(self: &Arc<Self>, database: DatabaseId) {
        let (rounds, mut owner, mut based) = (self.rounds(database), None, None);
        // Periodic rounds also run without a waiting writer. They store changes that no client made, or write an idle
        // note.
        let mut due = Instant::now();
        while self.is_remote(database) {
            let asked = timeout_at(due, rounds.wanted.notified()).await.is_ok();
            let (number, begun) = (rounds.begun.fetch_add(1, Ordering::AcqRel) + 1, Instant::now());
            let catalog = self.catalog();
            let Some(own) = catalog.recovery.archives.get(&database) else { return };
            let rested = asked && !matches!(own.health, Health::Failing(_));
            let round = self.remote_round(database, own, &mut owner, if rested { When::Asked } else { When::Written });
            let made = self.watched(own, round).await;
            let outcome = made.clone().and_then(|()| self.leads_on(database, own));
            let linger = Duration::from_millis(catalog.remote_logs.get(&database).copied().unwrap_or(0).into());
            due = begun + if outcome.is_ok() { Duration::from_secs(own.interval_s.into()) } else { self.tick() };
            let pause = if outcome.is_ok() { linger } else { linger.max(PAUSE) };
            rounds.ended.send_modify(|last| *last = (number, outcome));
            if made.is_ok() {
                self.begin_base(database, &mut based).await;
            }
            sleep_until(begun + pause).await;
        }
    }

    /// Writes a segment and checks that this cluster still owns the object store. `known` caches its owner record, and
    /// is cleared by a failed round.
    async fn remote_round(
        self: &Arc<Self>,
        database: DatabaseId,
        own: &Archiving,
        known: &mut Option<Owner>,
        when: When,
    ) -> Result<()> {
        let archive = self.archive(&own.url)?;
        let owner = match known.take() {
            Some(owner) => owner,
            None => self.ownership(&archive).await?,
        };
        let (is_last, cut) = tokio::join!(archive.is_last(owner), self.archive_log(database, when));
        // A new owner writes its record before it fences the timeline, so check for one and prefer that error.
        let owner = if is_last? && cut.is_ok() { owner } else { self.ownership(&archive).await? };
        cut.map(|()| *known = Some(owner))
    }

    /// Fails unless the round's segment can be restored from a base backup that already existed `before` the round.
    fn leads_on(&self, database: DatabaseId, before: &Archiving) -> Result<()> {
        let catalog = self.catalog();
        let now = catalog.recovery.archives.get(&database);
        if before.bases_ms.is_some() && now.is_none_or(|now| now.timeline == before.timeline) {
            return Ok(());
        }
        Err(error!(CannotConnectNow, "the remote WAL has a gap until its next base backup")
            .with_hint("See SHOW TRANSACTIONS for the progress of the base backup"))
    }

    /// Refuses to start a new timeline for a remote WAL if the object store is ahead of this cluster. A new base backup
    /// would lack acknowledged rows.
    pub(in crate::node::recovery) async fn refuse_older_copy(
        &self,
        database: DatabaseId,
        own: &Archiving,
        gap: &str,
    ) -> Result<()> {
        if !self.is_remote(database) {
            return Ok(());
        }
        // One unrecorded segment may be this cluster's own, and the first segment may refer to entries that were never
        // synced.
        let next = Link { timeline: own.timeline, cut: own.cuts, edited: 0 };
        if self.archive(&own.url)?.behind(next).await?.is_empty() && !(gap.ends_with(LOST) && own.cuts > 1) {
            return Ok(());
        }
        Err(error!(ObjectInUse, "{} is ahead of this cluster, which runs on an older copy of its data", own.url)
            .with_hint("Run `marigraph serve --recover-from` with an empty data directory to recover all data"))
    }

    /// Runs an archiving round, and records in the catalog if it fails or hangs. A slow round is not cancelled, because
    /// the next one would have even more to do.
    pub(in crate::node::recovery) async fn watched(
        self: &Arc<Self>,
        own: &Archiving,
        round: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let (mut round, patience) = (pin!(round), self.store_patience());
        let made = match timeout(patience, &mut round).await {
            Ok(made) => made,
            Err(_) => {
                self.say_failing(
                    own,
                    &error!(IoError, "writing an archive segment is taking more than {} s", patience.as_secs()),
                )
                .await;
                round.await
            }
        };
        if let Err(error) = &made {
            self.say_failing(own, error).await;
        }
        made
    }

    /// Records in the catalog that an archive is failing. The first error is kept, unless a later one reports that
    /// another cluster uses the object store.
    pub(in crate::node::recovery) async fn say_failing(self: &Arc<Self>, own: &Archiving, error: &Error) {
        let health = Health::Failing(error.to_string());
        let replaces = error.state() == SqlState::ObjectInUse && own.health != health;
        if replaces || !matches!(own.health, Health::Failing(_)) {
            // If this fails, it is recorded after the next round.
            let _ = self.record(RecoveryChange::Archived(own.timeline, Archived::Health(health))).await;
        }
    }
}
