//! Finds a consistent point across the logs of many vgroups, without writing a log entry or blocking writers.
//!
//! All leaders are asked twice for their log positions, and a time is chosen between the two requests. Each log is
//! included up to that time, but at least to the first position and at most to the second. Every write that was
//! acknowledged earlier is therefore included, whatever the clocks say. If the clocks agree, a write is included only
//! together with all writes that were acknowledged before it began.

use std::sync::Arc;
use std::time::Duration;

use archive::ConsistentPoint;
use futures::future::try_join_all;
use model::command::Position;
use model::{Catalog, Result, VgroupId};

use super::{TaskClient, unexpected_report};
use crate::catalog::split::vgroup_gone_error;
use crate::peers::recovery::{LogBound, LogSummary, RecoveryTask, TaskResponse};

/// The log positions that the leaders of some vgroups reported in one round of requests.
pub(crate) struct LogPositions {
    began_ms: i64,
    pub(crate) positions: Vec<(VgroupId, LogSummary)>,
}

/// The end of a backup or an archive segment. `point` is its time, and `bounds` says where each vgroup's log is cut
/// off. `catalog` defines every relation that those logs refer to.
pub(crate) struct ConsistentBounds {
    pub(crate) point: ConsistentPoint,
    pub(crate) bounds: Vec<LogBound>,
    pub(crate) catalog: Arc<Catalog>,
}

impl TaskClient {
    /// Asks the leader of each vgroup for its current log position, and whether any data has changed since the position
    /// given for that vgroup.
    pub(crate) async fn collect_log_positions(
        &self,
        vgroups: Vec<(VgroupId, Option<Position>)>,
    ) -> Result<LogPositions> {
        // The current millisecond is not over yet, so later writes may still fall into it.
        let began_ms = self.clock.archive_time_ms() - 1;
        let look = |(vgroup, after)| async move {
            match self.run_on_leader(vgroup, RecoveryTask::InspectLog(vgroup, after)).await? {
                TaskResponse::Seen(seen) => Ok((vgroup, seen)),
                other => Err(unexpected_report(&other)),
            }
        };
        Ok(LogPositions { began_ms, positions: try_join_all(vgroups.into_iter().map(look)).await? })
    }

    /// Chooses the time at which a backup or archive segment ends in all vgroups.
    ///
    /// `first` holds the log positions that the leaders reported earlier. This function asks them a second time, and
    /// each log is cut off between its two positions. Fails with 40001 if a vgroup no longer exists.
    pub(crate) async fn choose_consistent_point(&self, first: &LogPositions) -> Result<ConsistentBounds> {
        let time_ms = self.clock.archive_time_ms();
        tokio::time::sleep(Duration::from_millis(2)).await;
        let second =
            self.collect_log_positions(first.positions.iter().map(|(vgroup, _)| (*vgroup, None)).collect()).await?;
        let catalog = self.router.refresh().await?;
        let mut reaches = Vec::with_capacity(first.positions.len());
        for ((vgroup, first), (_, second)) in first.positions.iter().zip(second.positions) {
            catalog.vgroups.get(vgroup).ok_or_else(|| vgroup_gone_error(*vgroup))?;
            reaches.push(LogBound { vgroup: *vgroup, lower: first.position.index, upper: second.position, time_ms });
        }
        Ok(ConsistentBounds {
            point: ConsistentPoint { began_ms: first.began_ms, ended_ms: self.clock.archive_time_ms() },
            bounds: reaches,
            catalog,
        })
    }
}
