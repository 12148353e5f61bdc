//! Reads the progress of streams and consumer groups from the vnodes. It does not ask the runners, so one that is stuck
//! or missing shows as lag.

use std::sync::Arc;
use std::time::Duration;

use model::replication::pair::HashRange;
use model::stream::{Stream, Topic, Trigger};
use model::watch::{PollOptions, RunnerFailure, WatcherSummary};
use model::{DataPlane, Error, Result, VgroupId, error};

/// A stream with more lag than this needs attention.
const LAG_MS_MAX: i64 = 5 * 60_000;
/// The timeout for fetching a status from vgroups.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a stream. `docs/streams.md` explains each state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StreamState {
    /// The stream keeps up with its source.
    Running,
    /// A vgroup has not begun the current epoch yet.
    Starting,
    /// A change has waited too long.
    Lagging,
    /// The runner has reported an error, and has not recovered.
    Failing,
    /// A user has paused the stream.
    Paused,
    /// The stream runs only on REFRESH.
    Manual,
    /// The cluster is a standby, or the other site of a pair runs the stream.
    Standby,
    /// The source cannot be used.
    Suspended,
    /// A vgroup does not report its progress.
    Unavailable,
}

impl StreamState {
    /// Returns the state as the system tables print it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Starting => "starting",
            Self::Lagging => "lagging",
            Self::Failing => "failing",
            Self::Paused => "paused",
            Self::Manual => "manual",
            Self::Standby => "standby",
            Self::Suspended => "suspended",
            Self::Unavailable => "unavailable",
        }
    }

    /// Returns whether the state raises an alert.
    pub const fn needs_attention(self) -> bool {
        matches!(self, Self::Lagging | Self::Failing | Self::Suspended | Self::Unavailable)
    }
}

/// The progress of a stream.
pub struct StreamStatus {
    /// The summary for operators.
    pub state: StreamState,
    /// The age of the oldest change that is due.
    pub lag_ms: Option<i64>,
    /// The oldest time with an unprocessed change, in ticks.
    pub oldest_pending: Option<i64>,
    /// The last error of the runner.
    pub failure: Option<RunnerFailure>,
}

impl StreamStatus {
    /// Asks the vnodes for the status of each stream, concurrently.
    pub async fn fetch_all(plane: &Arc<dyn DataPlane>, streams: &[Stream], now_ms: i64) -> Vec<Self> {
        let mut fetches = Vec::new();
        for stream in streams {
            fetches.push(Self::fetch(plane, stream, now_ms));
        }
        futures::future::join_all(fetches).await
    }

    async fn fetch(plane: &Arc<dyn DataPlane>, stream: &Stream, now_ms: i64) -> Self {
        let unknown = |state, error: Option<Error>| {
            let failure = error.map(|error| RunnerFailure { error: error.into(), time_ms: now_ms, is_resolved: false });
            Self { state, lag_ms: None, oldest_pending: None, failure }
        };
        if plane.catalog().is_standby() {
            return unknown(StreamState::Standby, None);
        }
        if stream.definition.is_passive() {
            let failure = plane.catalog().link_failure(stream.database.id).map(|_| {
                error!(
                    ObjectNotInPrerequisiteState,
                    "no results arrive from the other site; TAKE OVER or RESUME runs the stream here"
                )
            });
            return unknown(if failure.is_some() { StreamState::Suspended } else { StreamState::Standby }, failure);
        }
        if let Err(error) = stream.check_source(&plane.catalog()) {
            return unknown(StreamState::Suspended, Some(error));
        }
        let status = tokio::time::timeout(FETCH_TIMEOUT, Self::ask_vnodes(plane, stream, now_ms)).await;
        let status = status.unwrap_or_else(|_| Err(error!(CannotConnectNow, "a vgroup of the stream does not answer")));
        status.unwrap_or_else(|error| unknown(StreamState::Unavailable, Some(error)))
    }

    async fn ask_vnodes(plane: &Arc<dyn DataPlane>, stream: &Stream, now_ms: i64) -> Result<Self> {
        let definition = &stream.definition;
        let closing_delay = definition
            .window
            .length
            .saturating_add(stream.database.options.precision.ms_to_ticks(definition.watermark_ms));
        let (delay, allowed_ms) = match definition.trigger {
            Trigger::WindowClose => (Some(closing_delay), 0),
            Trigger::MaxDelay(delay_ms) => (None, delay_ms),
            Trigger::AtOnce | Trigger::Manual => (None, 0),
        };
        let vgroups = stream.source_client(plane)?.poll(HashRange::ALL, PollOptions { delay, slice: None }).await?;

        // A stream also counts as failing if one of the streams whose results it reads is stuck.
        let mut failure = stream.last_failure(plane).await?;
        let upstream: Vec<Stream> = stream.chain(&plane.catalog()).skip(1).collect();
        for source in upstream {
            let is_stuck = source.check_source(&plane.catalog()).is_err()
                || source.last_failure(plane).await?.is_some_and(|failure| !failure.is_resolved);
            if is_stuck && failure.as_ref().is_none_or(|failure| failure.is_resolved) {
                let error = error!(
                    ObjectNotInPrerequisiteState,
                    "it reads the results of {}, which is failing or suspended",
                    source.describe()
                );
                failure = Some(RunnerFailure { error: error.into(), time_ms: now_ms, is_resolved: false });
            }
        }

        let started_states: Vec<_> = vgroups
            .iter()
            .filter_map(|(_, state)| state.as_ref())
            .filter(|state| state.epoch >= definition.epoch)
            .collect();
        // An epoch is the time at which it began.
        let start_lag_ms = (started_states.len() < vgroups.len()).then_some((now_ms - definition.epoch).max(0));
        let lag_ms = started_states.iter().map(|state| lag_ms(state, now_ms - allowed_ms)).chain(start_lag_ms).max();

        let state = match definition.trigger {
            _ if definition.is_paused => StreamState::Paused,
            _ if failure.as_ref().is_some_and(|failure| !failure.is_resolved) => StreamState::Failing,
            Trigger::Manual => StreamState::Manual,
            _ if lag_ms > Some(LAG_MS_MAX) => StreamState::Lagging,
            _ if start_lag_ms.is_some() => StreamState::Starting,
            _ => StreamState::Running,
        };
        Ok(Self {
            state,
            lag_ms,
            oldest_pending: started_states.iter().filter_map(|state| state.oldest).min(),
            failure,
        })
    }
}

/// Returns how long the oldest due change of a watcher has waited in one vgroup.
pub fn lag_ms(watcher: &WatcherSummary, now_ms: i64) -> i64 {
    watcher.due_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms).max(0))
}

/// Returns the state of a topic's consumer groups in each vgroup.
pub async fn list_groups(plane: &Arc<dyn DataPlane>, topic: &Topic) -> Result<Vec<(VgroupId, WatcherSummary)>> {
    // The groups have ended with the source.
    let Ok(client) = topic.group_client(plane, "") else { return Ok(Vec::new()) };
    let groups = client
        .list()
        .await?
        .into_iter()
        .flat_map(|(vgroup, watchers)| watchers.into_iter().map(move |watcher| (vgroup.id, watcher)));
    Ok(groups.filter(|(_, watcher)| watcher.id.owner == topic.record.suid).collect())
}
