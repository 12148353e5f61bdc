//! The steps by which a runner keeps a stream's target correct while former runners and their writes are still around.

use std::sync::Arc;

use super::{PollOptions, Round, RunnerFailure, SliceLimits, TableChange, WatchAction, WatchClient};
use crate::replication::pair::HashRange;
use crate::stream::Stream;
use crate::write::Change;
use crate::{DataPlane, Error, Result, TimeRange, error};

impl Stream {
    /// Returns a client for the vgroups of the source, which record the changes.
    ///
    /// # Errors
    ///
    /// As [`Self::source`].
    pub fn source_client(&self, plane: &Arc<dyn DataPlane>) -> Result<WatchClient> {
        Ok(WatchClient { database: self.source(&plane.catalog())?.0.id, ..self.target_client(plane) })
    }

    /// Returns a client for the vgroups of the target, which fence its writers.
    #[must_use]
    pub fn target_client(&self, plane: &Arc<dyn DataPlane>) -> WatchClient {
        WatchClient { plane: Arc::clone(plane), database: self.database.id, watcher: self.watcher() }
    }

    /// Makes sure that all vgroups of source and target have the stream's watcher in the current epoch. Returns a
    /// client for each of their databases, the source's first.
    ///
    /// # Errors
    ///
    /// As [`Self::source`] and [`DataPlane::write`].
    pub async fn begin(&self, plane: &Arc<dyn DataPlane>) -> Result<Vec<WatchClient>> {
        let mut clients = vec![self.source_client(plane)?, self.target_client(plane)];
        clients.dedup_by_key(|client| client.database);
        let epoch = self.definition.epoch;
        let window = self.definition.window;
        for (client, has_history) in clients.iter().zip([self.definition.fills_history, false]) {
            client.send(&[HashRange::ALL], WatchAction::Begin { epoch, window, has_history }).await?;
        }
        Ok(clients)
    }

    fn home_hashes(&self) -> HashRange {
        let hash = crate::hash::table_hash(&self.definition.name);
        HashRange { first: hash, last: hash }
    }

    /// Stores the runner's error where every dnode can read it. `None` marks the last one as resolved.
    ///
    /// # Errors
    ///
    /// As [`WatchClient::send`].
    pub async fn report(&self, plane: &Arc<dyn DataPlane>, error: Option<Error>) -> Result<()> {
        self.target_client(plane).send(&[self.home_hashes()], WatchAction::Report(error.map(Into::into))).await
    }

    /// Returns the last error that a runner has reported.
    ///
    /// # Errors
    ///
    /// As [`DataPlane::scan`].
    pub async fn last_failure(&self, plane: &Arc<dyn DataPlane>) -> Result<Option<RunnerFailure>> {
        let mut home = self.target_client(plane).poll(self.home_hashes(), PollOptions::default()).await?;
        Ok(home.pop().and_then(|(_, summary)| summary?.failure))
    }
}

/// The changes of a stream that are due.
#[derive(Debug)]
pub struct Backlog {
    /// The part of the due times that the next round should take.
    pub slice: TimeRange,
    /// Whether a REFRESH is waiting.
    pub is_requested: bool,
    /// The number of tables in the source.
    pub tables: u64,
    /// The oldest time with a change.
    pub oldest: i64,
    vgroups: Vec<HashRange>,
}

/// The exclusive right to run a stream.
///
/// A round calls [`Self::poll`], [`Self::take`], [`Self::write`] and [`Self::confirm`]. After any error the claim must
/// be dropped: a write with an unknown outcome may still arrive, and only a new generation stops it.
pub struct StreamClaim {
    source: WatchClient,
    target: WatchClient,
    round: Round,
}

impl StreamClaim {
    /// Fences all earlier runners. The source is claimed too, or one of them could confirm a change that a write of
    /// this runner then undoes.
    ///
    /// # Errors
    ///
    /// 40001 if another runner was faster or the stream has changed, or as [`Stream::begin`].
    pub async fn acquire(plane: &Arc<dyn DataPlane>, stream: &Stream, now_ms: i64) -> Result<Self> {
        let clients = stream.begin(plane).await?;
        // The clock keeps generations unique when a watcher is created again.
        let mut generation = now_ms.unsigned_abs();
        for client in &clients {
            for (_, summary) in client.poll(HashRange::ALL, PollOptions::default()).await? {
                generation = generation.max(summary.map_or(0, |summary| summary.round.generation) + 1);
            }
        }
        for client in &clients {
            client.send(&[HashRange::ALL], WatchAction::Claim(generation)).await?;
        }
        // A runner with an outdated definition must not write after fencing its successor.
        stream.check_current(&*plane.refresh().await?)?;
        let source = stream.source_client(plane)?;
        let target = stream.target_client(plane);
        Ok(Self { source, target, round: Round { generation, number: 0 } })
    }

    /// Returns the due changes, if there are any. It writes nothing.
    ///
    /// # Errors
    ///
    /// 40001 if the claim was lost, or as [`DataPlane::scan`].
    pub async fn poll(&self, limits: SliceLimits) -> Result<Option<Backlog>> {
        let mut backlog =
            Backlog { slice: limits.due, is_requested: false, tables: 0, oldest: i64::MAX, vgroups: Vec::new() };
        let options = PollOptions { delay: None, slice: Some(limits) };
        for (vgroup, summary) in self.source.poll(HashRange::ALL, options).await? {
            let summary = summary.filter(|summary| summary.round.generation == self.round.generation);
            let summary = summary.ok_or_else(|| error!(SerializationFailure, "another runner has taken over"))?;
            backlog.tables += summary.tables;
            backlog.oldest = backlog.oldest.min(summary.oldest.unwrap_or(i64::MAX));
            backlog.is_requested |= summary.oldest_requested.is_some_and(|time| time <= limits.due.max);
            if let Some(slice) = summary.slice {
                backlog.slice = backlog.slice.intersect(slice);
                backlog.vgroups.push(vgroup.hashes());
            }
        }
        Ok((!backlog.vgroups.is_empty()).then_some(backlog))
    }

    /// Starts a round and returns its changes. The source must be read only afterwards. Whatever changes later is
    /// pending again, so that read needs no snapshot.
    ///
    /// # Errors
    ///
    /// As [`WatchClient::send`].
    pub async fn take(&mut self, backlog: &Backlog) -> Result<Vec<TableChange>> {
        self.round.number += 1;
        let action = WatchAction::Take { round: self.round, slice: backlog.slice, lease_ms: 0 };
        self.source.send(&backlog.vgroups, action).await?;
        self.source.read_taken(&backlog.vgroups, self.round).await
    }

    /// Changes the target, unless another runner has taken over.
    ///
    /// # Errors
    ///
    /// As [`WatchClient::send`].
    pub async fn write(&self, change: Change) -> Result<()> {
        let fence = self.target.change(HashRange::ALL, WatchAction::Fence(self.round.generation));
        self.target.write(vec![fence, change]).await
    }

    /// Ends the round. All its writes must have been acknowledged.
    ///
    /// # Errors
    ///
    /// As [`WatchClient::send`].
    pub async fn confirm(&self, backlog: &Backlog) -> Result<()> {
        self.source.send(&backlog.vgroups, WatchAction::Confirm(self.round)).await
    }
}
