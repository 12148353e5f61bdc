//! Protects a cluster from a partner whose clock is ahead, and lets an operator accept the future versions that such a
//! clock has left behind.

use model::command::{COUNTER_BITS, Operation};
use model::replication::pair::ReplicationOp;
use model::{Result, VgroupId, error};
use storage::entry::Item;
use storage::vnode::ReplicationState;

use super::link_requests::{ClusterHandle, DatabaseRequest, LinkState};
use super::links::LinkManager;
use crate::catalog::replication::inbound_links;

/// The time by which the partner cluster's clock may be ahead of the local one before replication pauses. The later
/// timestamp wins a conflict, so a write from a fast clock overrides local writes made up to this much later.
const CLOCK_LEAD_MAX_MS: i64 = 60_000;

const fn version_ms(version: u64) -> i64 {
    (version >> COUNTER_BITS) as i64
}

impl LinkManager {
    /// Fails if `version`, the timestamp of a change in the partner cluster, is too far in the future.
    ///
    /// The limit is the local time plus [`CLOCK_LEAD_MAX_MS`]. If the vnode's own latest timestamp already exceeds that
    /// limit, it takes the place of the local time. `role` ("source" or "sink") names the cluster in the error message.
    pub(super) fn check_clock_lead(&self, version: u64, state: &ReplicationState, role: &str) -> Result<()> {
        let now_ms = self.context.wall_clock_ms() - self.clock.ahead_ms().min(0);
        let local_ms = version_ms(state.latest);
        let limit_ms = if local_ms > now_ms + CLOCK_LEAD_MAX_MS { local_ms } else { now_ms } + CLOCK_LEAD_MAX_MS;
        if version_ms(version) <= limit_ms {
            return Ok(());
        }
        let seconds = CLOCK_LEAD_MAX_MS / 1_000;
        Err(error!(
            ObjectNotInPrerequisiteState,
            "cannot replicate: the {role}'s changes are dated more than {seconds} s ahead of the other cluster's clock"
        )
        .with_hint("Correct the clocks and wait until they reach that date, or run ALTER REPLICA … ACCEPT CLOCK LEAD"))
    }

    /// Runs ALTER REPLICA … ACCEPT CLOCK LEAD, which resumes replication after a wrong clock gave changes future
    /// timestamps. It advances the logical clocks of all vgroups in both clusters to the highest of them. Returns the
    /// notices for the client.
    pub(super) async fn accept_clock_lead(&self, replica: &str) -> Result<Vec<String>> {
        let catalog = self.context.catalog();
        let mut notes = Vec::new();
        let databases: Vec<_> =
            inbound_links(&catalog, replica).filter_map(|(id, _)| catalog.database_by_id(id)).collect();
        for database in databases {
            let clusters = ClusterHandle::local_and_source(self, database.id).await?;
            let mut version = 0;
            for cluster in &clusters {
                let state: LinkState = cluster.request(DatabaseRequest::Links).await?;
                version = state.vgroups.iter().map(|vgroup| vgroup.clock).fold(version, u64::max);
            }

            let name = &database.name;
            let lead_ms = version_ms(version) - self.context.wall_clock_ms();
            if lead_ms <= CLOCK_LEAD_MAX_MS {
                notes.push(format!("database \"{name}\" is not ahead of this cluster's clock"));
                continue;
            }

            for cluster in &clusters {
                cluster.request::<()>(DatabaseRequest::AcceptLead(version)).await?;
            }
            notes.push(format!("both clusters accepted a clock lead of {} s for database \"{name}\"", lead_ms / 1_000));
        }
        Ok(notes)
    }

    /// Advances the logical clock of a vgroup that this dnode leads, so that later writes get timestamps above
    /// `version`.
    pub(crate) async fn advance_vgroup_clock(&self, vgroup: VgroupId, version: u64) -> Result<()> {
        let replica = self.reconcile_links(vgroup).await?;
        self.write_link_entry(
            &replica,
            &[Item::Other(&Operation::Replication(ReplicationOp::AcceptClockLead(version)))],
            version,
        )
        .await
    }
}
