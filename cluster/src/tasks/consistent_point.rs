//! Finds a consistent point across the logs of many vgroups, without writing a log entry or blocking writers.
//!
//! All leaders are asked twice for their log positions, and a time is chosen between the two requests. Each log is
//! included up to that time, but at least to the first position and at most to the second. Every write that was
//! acknowledged earlier is therefore included, whatever the clocks say. If the clocks agree, a write is included only
//! together with all writes that were acknowledged before it began.

use std::sync::Arc;
use std::time::Duration;

use archive::Moment;
use futures::future::try_join_all;
use model::command::Position;
use model::{Catalog, Result, VgroupId};

use super::{TaskClient, unexpected};
use crate::catalog::split::gone;
use crate::peers::recovery::{Reach, Report, Seen, Task};

/// The log positions that the leaders of some vgroups reported in one round of requests.
pub(crate) struct Glance {
    began_ms: i64,
    pub(crate) seen: Vec<(VgroupId, Seen)>,
}

/// A consistent point, its bound in each vgroup's log, and a catalog that contains every relation in those logs.
pub(crate) struct Fixed {
    pub(crate) moment: Moment,
    pub(crate) reaches: Vec<Reach>,
    pub(crate) catalog: Arc<Catalog>,
}

impl TaskClient {
    /// Asks the leader of each vgroup for its log position, and whether it has new entries after the given one.
    pub(crate) async fn glance(&self, vgroups: Vec<(VgroupId, Option<Position>)>) -> Result<Glance> {
        // The current millisecond is not over yet, so later writes may still fall into it.
        let began_ms = self.context.time_ms() - 1;
        let look = |(vgroup, after)| async move {
            match self.assign_to_leader(vgroup, Task::Look(vgroup, after)).await? {
                Report::Seen(seen) => Ok((vgroup, seen)),
                other => Err(unexpected(&other)),
            }
        };
        Ok(Glance { began_ms, seen: try_join_all(vgroups.into_iter().map(look)).await? })
    }

    /// Chooses the consistent point by collecting the log positions a second time. Fails with 40001 if a vgroup no
    /// longer exists.
    pub(crate) async fn fix(&self, first: &Glance) -> Result<Fixed> {
        let time_ms = self.context.time_ms();
        tokio::time::sleep(Duration::from_millis(2)).await;
        let second = self.glance(first.seen.iter().map(|(vgroup, _)| (*vgroup, None)).collect()).await?;
        let catalog = self.router.refresh().await?;
        let mut reaches = Vec::with_capacity(first.seen.len());
        for ((vgroup, first), (_, second)) in first.seen.iter().zip(second.seen) {
            catalog.vgroups.get(vgroup).ok_or_else(|| gone(*vgroup))?;
            reaches.push(Reach { vgroup: *vgroup, least: first.position.index, most: second.position, time_ms });
        }
        Ok(Fixed { moment: Moment { began_ms: first.began_ms, ended_ms: self.context.time_ms() }, reaches, catalog })
    }
}
