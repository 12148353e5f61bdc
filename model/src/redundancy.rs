//! Computes how many failures each Raft group survives, and whether a dnode can be stopped.

use std::collections::BTreeMap;

use crate::{DnodeId, VgroupId};

/// The maximum number of groups that a message names.
const NAMED_GROUPS_MAX: usize = 10;

/// The state of all dnodes and Raft groups, as one dnode sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Redundancy {
    /// The status of each dnode that has joined: `ready`, `stopping`, `stalled` or `offline`.
    pub dnodes: BTreeMap<DnodeId, String>,
    /// The mnode group and the vgroups.
    pub groups: Vec<GroupRedundancy>,
    /// The dnodes that could not start again, each with the reason.
    pub restart_obstacles: BTreeMap<DnodeId, String>,
}

/// The voters of one Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRedundancy {
    /// The group.
    pub id: VgroupId,
    /// The number of replicas that the group should have, without a witness.
    pub replicas_wanted: usize,
    /// Whether a leader has responded.
    pub has_leader: bool,
    /// The voters.
    pub voters: Vec<Voter>,
    /// The dnodes that take part in a running move or split, and so may be needed for the next quorum.
    pub changing: Vec<DnodeId>,
}

/// A voting member of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voter {
    /// The dnode that hosts it.
    pub dnode: DnodeId,
    /// Whether it stores no rows.
    pub is_witness: bool,
    /// Whether it is running and has caught up.
    pub is_ready: bool,
}

impl GroupRedundancy {
    /// Returns the number of replicas that are ready, without a witness.
    #[must_use]
    pub fn replicas_ready(&self) -> usize {
        self.voters.iter().filter(|voter| voter.is_ready && !voter.is_witness).count()
    }

    /// Returns the number of voters that are missing, down or catching up.
    #[must_use]
    pub fn missing_voters(&self) -> usize {
        let witnesses = self.voters.iter().filter(|voter| voter.is_witness && !voter.is_ready).count();
        self.replicas_wanted.saturating_sub(self.replicas_ready()) + witnesses
    }

    /// Returns how many further dnodes may fail, whichever they are, or -1 if the group cannot serve now.
    #[must_use]
    pub fn failures_tolerated(&self) -> i64 {
        let mut votes: BTreeMap<DnodeId, usize> = BTreeMap::new();
        self.voters.iter().filter(|voter| voter.is_ready).for_each(|voter| *votes.entry(voter.dnode).or_default() += 1);
        // A dnode may host both a replica and the witness.
        let mut worst_first: Vec<DnodeId> = votes.keys().copied().collect();
        worst_first.sort_by_key(|dnode| std::cmp::Reverse(votes[dnode]));
        (0..worst_first.len()).take_while(|count| self.survives(&worst_first[..*count])).count() as i64 - 1
    }

    fn survives(&self, failed: &[DnodeId]) -> bool {
        let left = self.voters.iter().filter(|voter| voter.is_ready && !failed.contains(&voter.dnode));
        self.has_leader && 2 * left.count() > self.voters.len()
    }

    fn has_voter_on(&self, dnode: DnodeId) -> bool {
        self.voters.iter().any(|voter| voter.dnode == dnode)
    }
}

impl Redundancy {
    /// Returns the reason why stopping a dnode now could interrupt reads or writes, or why it could not start
    /// again. Returns `None` if it is safe.
    #[must_use]
    pub fn explain_unsafe_stop(&self, dnode: DnodeId) -> Option<String> {
        let needs = |group: &GroupRedundancy| group.has_voter_on(dnode) && !group.survives(&[dnode]);
        let reasons = [
            ("it has the only replica of", self.name_groups(|group| needs(group) && group.voters.len() == 1)),
            ("too few other replicas are ready in", self.name_groups(|group| needs(group) && group.voters.len() > 1)),
            ("it takes part in a move or split of", self.name_groups(|group| group.changing.contains(&dnode))),
        ];
        let mut reasons: Vec<String> =
            reasons.into_iter().filter_map(|(why, names)| Some(format!("{why} {}", names?))).collect();
        reasons.extend(self.restart_obstacles.get(&dnode).cloned());

        let is_running = self.dnodes.get(&dnode).is_some_and(|status| status != "offline");
        if is_running && self.groups.iter().any(|group| group.id == VgroupId::MNODE && !group.survives(&[])) {
            reasons.push("no dnode can start while the mnodes have no quorum".to_owned());
        }
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// Lists the groups that match, for a message. Returns `None` if there are none.
    pub fn name_groups(&self, matches: impl Fn(&GroupRedundancy) -> bool) -> Option<String> {
        name_groups(self.groups.iter().filter(|group| matches(group)).map(|group| group.id))
    }
}

/// Lists groups for a message, as in "the mnodes, vgroup 2, and 30 more". Returns `None` if there are none.
pub fn name_groups(mut groups: impl Iterator<Item = VgroupId>) -> Option<String> {
    let name = |id: VgroupId| if id == VgroupId::MNODE { "the mnodes".to_owned() } else { format!("vgroup {}", id.0) };
    let mut names: Vec<String> = groups.by_ref().take(NAMED_GROUPS_MAX).map(name).collect();
    if let others @ 1.. = groups.count() {
        names.push(format!("and {others} more"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is the number of a dnode, with `w` for a witness and `-` if it is not ready.
    fn parse_group(replicas_wanted: usize, voters: &str) -> GroupRedundancy {
        let parse = |word: &str| Voter {
            dnode: DnodeId(word[..1].parse().unwrap()),
            is_witness: word.contains('w'),
            is_ready: !word.contains('-'),
        };
        let voters = voters.split(' ').map(parse).collect();
        GroupRedundancy { id: VgroupId(2), replicas_wanted, has_leader: true, voters, changing: Vec::new() }
    }

    #[test]
    fn only_ready_voters_count() {
        for (wanted, voters, tolerated, missing, stoppable) in [
            (1, "1", 0, 0, &[2, 3][..]),
            (3, "1 2 3", 1, 0, &[1, 2, 3]),
            (3, "1 2 3-", 0, 1, &[3]),
            (3, "1 2- 3-", -1, 2, &[]),
            (3, "1 2", 0, 1, &[3]),
            (2, "1 2 3w", 1, 0, &[1, 2, 3]),
            (2, "1 2 3w-", 0, 1, &[3]),
            (2, "1 2 2w", 0, 0, &[1, 3]),
            (5, "1 2 3 4 5", 2, 0, &[1, 2, 3]),
        ] {
            let group = parse_group(wanted, voters);
            assert_eq!((group.failures_tolerated(), group.missing_voters()), (tolerated, missing), "{voters}");
            let all = Redundancy { groups: vec![group], ..Redundancy::default() };
            let safe: Vec<u32> = (1..=3).filter(|dnode| all.explain_unsafe_stop(DnodeId(*dnode)).is_none()).collect();
            assert_eq!(safe, stoppable, "{voters}");
        }
    }
}
