//! Checks that a dnode reports a cut link to a leader, and that the other dnodes stay healthy.

use super::{DNODES, Driver, SimResult, Simulation};

impl Simulation {
    /// Cuts the link between the leader of a vgroup and a dnode that has none of its rows.
    pub(super) fn test_cut_link(&mut self) -> SimResult {
        let (vgroup, places) = self.vgroups().pop_first().expect("a database has vgroups");
        let leader =
            places.iter().copied().find(|at| self.is_leader(*at, vgroup)).ok_or("a new vgroup has no leader")?;
        let outsider = (0..DNODES).find(|at| !places.contains(at)).expect("there are more dnodes than replicas");
        let reports =
            |own: &Self, at: usize| own.dnodes[at].node().is_some_and(|node| node.gauges().partition.is_some());
        self.partition(leader, &[outsider]);
        self.run_until("the cut link is reported", |own| reports(own, outsider))?;
        if (0..DNODES).any(|at| at != leader && at != outsider && reports(self, at)) {
            return Err("a dnode with working links reports a partition".to_owned());
        }
        self.network.heal();
        self.run_until("the link is healthy again", |own| !reports(own, outsider))?;
        self.run_for(2_000)
    }
}
