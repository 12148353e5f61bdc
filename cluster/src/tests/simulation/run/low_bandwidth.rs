//! Simulates a dnode that catches up over a low-bandwidth link, where the transfer takes longer than a normal request
//! timeout. Both the data and the bandwidth (at most 1 Mbit/s) are scaled down from a real network.

use std::collections::BTreeMap;
use std::time::Duration;

use model::schema::RelationKind;
use model::{DnodeId, VgroupId};
use rand::RngExt;
use storage::wal::Position;

use super::{Driver, SimResult, Simulation, TIMEOUT_MS};
use crate::tests::dnode::{create, rows, write};
use crate::tests::simulation::ledger::DATABASE;
use crate::tests::simulation::system;

/// The link bandwidths, in bytes per millisecond. At the first, one write takes longer than the timeout of a short
/// request; at the second, several writes do.
const BANDWIDTHS: [u64; 2] = [40, 125];

/// The number of writes that the dnode misses, and the rows in each (160 KB).
const WRITES: i64 = 6;
const ROWS: i64 = 48_000;

/// The time for which the dnode is down, and the longest time without a response from it after it returns.
const DOWNTIME_MS: u64 = 4_000;
const CONTACT_GAP_MAX: Duration = Duration::from_secs(2);

impl Simulation {
    /// Restarts a dnode on a narrow link. It must eventually catch up, and must keep responding to its leaders
    /// throughout.
    pub(super) fn run_low_bandwidth_scenario(&mut self, leader: usize, away: usize) -> SimResult {
        self.crash_for(away, false, DOWNTIME_MS);
        self.run_for(DOWNTIME_MS / 2)?;
        self.run_on(leader, "a dnode that is away lacks much", |node| async move {
            let plane = node.plane();
            let database = plane.catalog().database(DATABASE).expect("there").id;
            let relation = create(&*plane, database, "long", RelationKind::Super).await;
            for number in 0..WRITES {
                let table = format!("l{number}");
                // The outcome does not matter, because the entry is in the log either way.
                let _ = write(&*plane, database, rows(&relation, &[&table], 0, ROWS)).await;
            }
        })?;
        let width = BANDWIDTHS[self.rng.random_range(0..BANDWIDTHS.len())];
        self.network.limit_bandwidth(width);
        self.trace.note("network", format!("takes {width} bytes in a millisecond"));
        let lacks = self.catch_up_targets(away);
        let end = system::now_ms() + 2 * TIMEOUT_MS;
        let mut heard = BTreeMap::new();
        while lacks.iter().any(|(vgroup, last)| self.last_applied(away, *vgroup) < Some(*last)) {
            self.step()?;
            self.check_leader_contact(away, &mut heard)?;
            if system::now_ms() > end {
                return Err(format!("d{} does not catch up over a narrow link", away + 1));
            }
        }
        self.note(away, "has caught up");
        self.network.heal();
        Ok(())
    }

    /// Returns the last entry that other dnodes have applied, for each vgroup of dnode `away`.
    fn catch_up_targets(&self, away: usize) -> BTreeMap<VgroupId, Position> {
        let carried = self.vgroups().into_iter().filter(|(_, places)| places.contains(&away));
        let end = |(vgroup, places): (VgroupId, Vec<usize>)| {
            let applied = places.into_iter().filter(|at| *at != away).filter_map(|at| self.last_applied(at, vgroup));
            Some((vgroup, applied.max()?))
        };
        carried.filter_map(end).collect()
    }

    /// Fails if a leader loses contact with dnode `away` after having had it.
    fn check_leader_contact(&self, away: usize, heard: &mut BTreeMap<VgroupId, bool>) -> SimResult {
        for (vgroup, places) in self.vgroups() {
            let Some(leader) = places.iter().copied().find(|at| self.is_leader(*at, vgroup)) else { continue };
            let Some(node) = self.dnodes[leader].node() else { continue };
            let replicas = &node.catalog().vgroups[&vgroup].replicas;
            let Some(replica) = replicas.iter().find(|replica| replica.dnode == DnodeId(away as u32 + 1)) else {
                continue;
            };
            let ages = node.replica(vgroup).map(|replica| replica.group.contact_ages()).unwrap_or_default();
            let Some(age) = ages.get(&replica.id) else { continue };
            let known = heard.entry(vgroup).or_default();
            if *known && *age > CONTACT_GAP_MAX {
                return Err(format!("d{} is not heard by vgroup {} over a full link", away + 1, vgroup.0));
            }
            *known |= *age < CONTACT_GAP_MAX / 4;
        }
        Ok(())
    }
}
