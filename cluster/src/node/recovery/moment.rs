//! One moment in the logs of many vgroups, found without an entry and without holding up a writer.
//!
//! All leaders are asked twice how far their logs are. Between the two a time is chosen, and each log counts up to that time, but
//! no less than the first answer and no more than the second. So all that was acknowledged before is in, whatever clocks say; and
//! where they agree no write is in without those that were acknowledged before it began.

use std::sync::Arc;
use std::time::Duration;

use archive::Moment;
use futures::future::try_join_all;
use model::command::Position;
use model::{Catalog, Result, VgroupId};

use super::tasks::unexpected;
use crate::catalog::split::gone;
use crate::node::Node;
use crate::peers::recovery::{Reach, Report, Seen, Task};

/// The first answers.
pub(super) struct Glance {
    began_ms: i64,
    pub(super) seen: Vec<(VgroupId, Seen)>,
}

/// A moment, where it lies in each log, and a catalog that knows every relation in them.
pub(super) struct Fixed {
    pub(super) moment: Moment,
    pub(super) reaches: Vec<Reach>,
    pub(super) catalog: Arc<Catalog>,
}

impl Node {
    /// Asks the leaders of vgroups, each for what it has behind an entry.
    pub(super) async fn glance(self: &Arc<Self>, vgroups: Vec<(VgroupId, Option<Position>)>) -> Result<Glance> {
        // This millisecond is not over.
        let began_ms = self.time_ms() - 1;
        let look = |(vgroup, after)| async move {
            match self.assign_to_leader(vgroup, Task::Look(vgroup, after)).await? {
                Report::Seen(seen) => Ok((vgroup, seen)),
                other => Err(unexpected(&other)),
            }
        };
        Ok(Glance { began_ms, seen: try_join_all(vgroups.into_iter().map(look)).await? })
    }

    /// Asks again. 40001 if a vgroup has gone since.
    pub(super) async fn fix(self: &Arc<Self>, first: &Glance) -> Result<Fixed> {
        let time_ms = self.time_ms();
        tokio::time::sleep(Duration::from_millis(2)).await;
        let second = self.glance(first.seen.iter().map(|(vgroup, _)| (*vgroup, None)).collect()).await?;
        let catalog = self.plane().refresh().await?;
        let mut reaches = Vec::with_capacity(first.seen.len());
        for ((vgroup, first), (_, second)) in first.seen.iter().zip(second.seen) {
            catalog.vgroups.get(vgroup).ok_or_else(|| gone(*vgroup))?;
            reaches.push(Reach { vgroup: *vgroup, least: first.position.index, most: second.position, time_ms });
        }
        Ok(Fixed { moment: Moment { began_ms: first.began_ms, ended_ms: self.time_ms() }, reaches, catalog })
    }
}
