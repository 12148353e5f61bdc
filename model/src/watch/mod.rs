//! The protocol by which streams and consumer groups learn what has changed.
//!
//! For each such *watcher*, every vnode of the source records the changed time ranges of each table. A *round* takes
//! some of these pending changes, processes them and confirms them. Changes that were taken but not confirmed become
//! pending again. A vnode may report too much, but never too little.
//!
//! Start reading at [`StreamClaim`].

mod claim;
mod client;

use serde::{Deserialize, Serialize};

use crate::error::remote_error::RemoteError;
use crate::replication::pair::HashRange;
use crate::scan::RowsRequest;
use crate::stream::WindowExtent;
use crate::{ColumnId, Error, Suid, TimeRange, Value};
pub use claim::{Backlog, StreamClaim};
pub use client::{WatchClient, encode_items};

const SET_ASIDE_PREFIX: &str = "Everything that is set aside lies between the ticks ";

/// Identifies a stream or a consumer group in the vnodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WatcherId {
    /// The watched relation.
    pub source: Suid,
    /// The stream's target, or the topic.
    pub owner: Suid,
    /// The name of a consumer group. Groups watch only written rows.
    pub group: Option<String>,
}

/// A logged operation on a watcher.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WatchOp {
    /// The watcher.
    pub watcher: WatcherId,
    /// The vgroups that it is sent to. Unlike their ids, this stays valid through a split.
    pub hashes: HashRange,
    /// The action to apply.
    pub action: WatchAction,
}

/// Identifies a round of a watcher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// The generation of the stream's runner, or 0 for a consumer group.
    pub generation: u64,
    /// A number that is not used twice in a generation.
    pub number: u64,
}

/// The action of a [`WatchOp`]. An entry is rejected as a whole if the condition of an action does not hold.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WatchAction {
    /// Creates the watcher, or moves it to a later epoch. Repeating it changes nothing.
    Begin {
        /// The epoch of the stream, or 0 for a consumer group.
        epoch: i64,
        /// The window extent used to record changes.
        window: WindowExtent,
        /// Whether all stored rows become pending.
        has_history: bool,
    },
    /// Starts a generation, which must be higher than the last, and so fences all earlier runners.
    Claim(u64),
    /// Only checks the generation. It is the first operation of every entry with results.
    Fence(u64),
    /// Starts a round. The last one must be over, or its lease must have expired.
    Take {
        /// The new round, in the current generation.
        round: Round,
        /// The times whose pending changes it takes.
        slice: TimeRange,
        /// The duration of the lease, during which no other round may start.
        lease_ms: i64,
    },
    /// Ends the current round and forgets its changes.
    Confirm(Round),
    /// Ends the current round and makes its changes pending again.
    Release(Round),
    /// Records a change of all tables.
    Invalidate(TimeRange),
    /// Marks the recorded changes as awaited by a REFRESH.
    Request,
    /// Records that the runner has failed, or that it works again.
    Report(Option<RemoteError>),
    /// Removes the watcher, unless it has a later epoch than this.
    End(i64),
    /// Does not record the next tag change of this entry, if the watcher has this epoch.
    IgnoreTagChange(i64),
}

/// A read of the watchers of one vnode.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WatchQuery {
    /// Returns a [`WatcherSummary`] for each watcher of a relation.
    List(Suid),
    /// Returns the [`WatcherSummary`] of one watcher, if it exists.
    Poll(WatcherId, PollOptions),
    /// Returns the [`TableChange`] items of a round. If it is over, there are none, and it cannot be confirmed.
    Taken(WatcherId, Round),
    /// Returns a [`TimeRange`] that covers the changes which KEEP has overtaken, if any. Needs `RELEASE_2_0`.
    Expired {
        /// The stream.
        watcher: WatcherId,
        /// The last time whose changes can no longer be processed.
        last_expired: i64,
        /// The present time.
        now_ms: i64,
    },
}

/// The parameters of a poll.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct PollOptions {
    /// The delay in ticks from a row's timestamp until it is due. `None` means at once.
    pub delay: Option<i64>,
    /// The slice to propose for the next round.
    pub slice: Option<SliceLimits>,
}

/// The limits of one round's work.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SliceLimits {
    /// The times that may be processed now.
    pub due: TimeRange,
    /// About how many rows a round reads from each vnode.
    pub rows: u64,
    /// Whether a change of one table makes the round read all tables.
    pub reads_all_tables: bool,
    /// Whether the slice is at the newest end of `due`, instead of the oldest.
    pub is_newest_first: bool,
}

/// The last failure of a stream's runner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunnerFailure {
    /// The error.
    pub error: RemoteError,
    /// When it was reported.
    pub time_ms: i64,
    /// Whether the runner has worked since.
    pub is_resolved: bool,
}

impl RunnerFailure {
    /// Adds the times that were skipped because of bad values to an error. Only the stored error remembers them.
    #[must_use]
    pub fn attach_set_aside(error: Error, times: TimeRange) -> Error {
        error.with_detail(format!("{SET_ASIDE_PREFIX}{} and {}.", times.min, times.max))
    }

    /// Returns the times that were skipped, unless the failure is resolved.
    #[must_use]
    pub fn set_aside(&self) -> Option<TimeRange> {
        let detail = Error::from(self.error.clone()).fields().detail.clone().filter(|_| !self.is_resolved)?;
        let (min, max) = detail.strip_prefix(SET_ASIDE_PREFIX)?.strip_suffix('.')?.split_once(" and ")?;
        Some(TimeRange { min: min.parse().ok()?, max: max.parse().ok()? })
    }
}

/// The state of a watcher in one vnode. It covers pending and taken changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WatcherSummary {
    /// The watcher.
    pub id: WatcherId,
    /// Its epoch.
    pub epoch: i64,
    /// The latest round.
    pub round: Round,
    /// The end of that round's lease, or 0 if the round is over.
    pub lease_end_ms: i64,
    /// The oldest time with a change.
    pub oldest: Option<i64>,
    /// The oldest time with a change that a REFRESH awaits.
    pub oldest_requested: Option<i64>,
    /// When the first of the changes became due, or will.
    pub due_since_ms: Option<i64>,
    /// The proposed slice, if any change is due.
    pub slice: Option<TimeRange>,
    /// The number of tables that the source has in this vnode.
    pub tables: u64,
    /// The last failure that was reported to this vnode.
    pub failure: Option<RunnerFailure>,
}

/// The changes of one table in a round. A table whose tags were set appears with the old and with the new ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableChange {
    /// The table's name, or `None` for all tables.
    pub name: Option<String>,
    /// Its tags that are not NULL.
    pub tags: Vec<(ColumnId, Value)>,
    /// The changed times.
    pub ranges: Vec<TimeRange>,
}

/// A scan that returns only rows that a round has taken.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TakenRowsRequest {
    /// The scan.
    pub rows: RowsRequest,
    /// The consumer group.
    pub watcher: WatcherId,
    /// The round.
    pub round: Round,
}
