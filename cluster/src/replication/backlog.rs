//! Bounds the deletes and drops that a vgroup keeps for the partner cluster.
//!
//! A replication link needs them to make both sides equal. A link that retains too many and makes no progress is
//! therefore abandoned, as PostgreSQL invalidates a replication slot, and both clusters report that. A large delete on
//! a working link does not cause this.

use model::replication::ReplicationChange;
use model::replication::pair::Direction;
use model::{Catalog, Result, VgroupId};
use storage::vnode::Cursor;

use super::format_error_line;
use super::source::ReplicationSource;
use crate::catalog::replication::abandoned;
use crate::catalog::split::vgroup_gone_error;
use crate::vgroup::{Replica, halt_to_error};

/// The number of maintenance rounds for which a replication link may make no progress while too many deletes are
/// retained for it. The link is then abandoned. This is a minute by default.
const STALLED_ROUNDS_MAX: u32 = 60;

/// The progress of a replication link for which a vnode must still retain deletes. Two equal samples mean that the link
/// has stalled.
#[derive(PartialEq)]
struct LinkProgressSample {
    link: u64,
    reached: u64,
    /// The paging cursor in the sink's last request for changes. During a long transfer, the cursor advances while
    /// `reached` stays the same.
    cursor: Option<Cursor>,
}

impl ReplicationSource {
    /// Returns whether a vgroup retains more deletes for the partner cluster than `replica_deletes_max` allows.
    pub(super) fn is_backlogged(&self, replica: &Replica) -> bool {
        let limit = usize::try_from(self.context.settings.replica_deletes_max).unwrap_or(usize::MAX);
        replica.shard.vnode().is_ok_and(|vnode| vnode.backlog_exceeds(limit))
    }

    /// Abandons the stalled replication links of a vgroup that retains too many deletes for them. A link is stalled if
    /// it makes no progress while this waits [`STALLED_ROUNDS_MAX`] maintenance rounds.
    pub(super) async fn limit_backlog(&self, vgroup: VgroupId) -> Result<()> {
        let before = self.lagging_links(vgroup)?;
        tokio::time::sleep(self.context.job_interval() * STALLED_ROUNDS_MAX).await;
        for position in self.lagging_links(vgroup)?.into_iter().filter(|position| before.contains(position)) {
            tracing::warn!(%vgroup, "abandoning a replication link: too many deletes are retained for it");
            self.changes.change_replication(ReplicationChange::Abandon(position.link)).await?;
        }
        Ok(())
    }

    fn lagging_links(&self, id: VgroupId) -> Result<Vec<LinkProgressSample>> {
        let catalog = self.context.catalog();
        let vgroup = catalog.vgroups.get(&id).ok_or_else(|| vgroup_gone_error(id))?;
        let Some(pairing) = self.vnodes.require_replica(id)?.shard.vnode().map_err(halt_to_error)?.pairing() else {
            return Ok(Vec::new());
        };
        let position = |direction, cursor| {
            let flow = pairing.link(direction)?;
            let reached = flow.reached_version(vgroup.hashes());
            (reached <= pairing.horizon).then_some(LinkProgressSample { link: flow.link, reached, cursor })
        };
        let is_down =
            catalog.inbound(vgroup.database).is_some_and(|inbound| inbound.stopped || !inbound.notes.is_empty());
        let inbound = position(Direction::In, None).filter(|_| is_down);
        let outbound = position(Direction::Out, self.cursors.lock().get(&id).cloned());
        Ok(inbound.into_iter().chain(outbound).collect())
    }
}

/// Returns an alert message for each outbound replication link that was abandoned.
pub(super) fn abandoned_subscribers(catalog: &Catalog) -> impl Iterator<Item = String> {
    catalog.databases.values().filter_map(|database| {
        let error = abandoned::check(catalog, catalog.outbound(database.id)?.link).err()?;
        Some(format!("the subscriber of \"{}\" is interrupted: {}", database.name, format_error_line(&error)))
    })
}
