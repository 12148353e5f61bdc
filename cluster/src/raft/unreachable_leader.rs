//! Replaces a leader whose heartbeats arrive although nobody can reach it, as behind a firewall that blocks its port,
//! or on a network that loses large packets (`docs/decisions/0038-half-broken-links.md`).
//!
//! Such a leader may not know of the fault, so its followers act. They ignore its messages, and an ordinary election
//! follows. To Raft this is a loss of messages, which is always safe.

use std::time::Duration;

use model::catalog::is_witness;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::group::Group;
use super::types::Vote;
use crate::peers::links::{LinkFault, LinkFaults};

/// The number of leader leases for which a leader is ignored. If no other replica is elected, the leader then gets
/// twice that time to bring its followers up to date.
const IGNORED_LEASES: u32 = 6;

/// A follower's observations of its leader.
#[derive(Default)]
pub(super) struct LeaderWatch(Mutex<Option<WatchedLeader>>);

struct WatchedLeader {
    vote: Vote,
    first_heard_at: Instant,
    unreachable_since: Option<Instant>,
}

impl WatchedLeader {
    /// Returns how far this replica is into its cycle, which has one `period` of ignoring and two of listening.
    fn find_phase(&self, period: Duration) -> Option<Duration> {
        let millis = self.unreachable_since?.elapsed().as_millis() % (3 * period).as_millis();
        Some(Duration::from_millis(millis as u64))
    }

    /// Starts a new cycle, so that this replica ignores the leader at the same time as a candidate.
    ///
    /// A replica that can campaign listens for one period first. Two of them could otherwise take turns forever.
    fn align_with_candidate(&mut self, period: Duration, can_campaign: bool) {
        let earliest_phase = if can_campaign { 2 * period } else { period };
        if self.find_phase(period).is_some_and(|phase| phase >= earliest_phase) {
            self.unreachable_since = Some(Instant::now());
        }
    }
}

impl Group {
    /// Returns whether this replica ignores a message from the leader that has this vote.
    pub(super) fn ignores_leader(&self, vote: Vote) -> bool {
        let faults = self.network.link_faults();
        let mut watched = self.leader_watch.0.lock();
        if watched.as_ref().is_none_or(|leader| leader.vote < vote) {
            *watched = Some(WatchedLeader { vote, first_heard_at: Instant::now(), unreachable_since: None });
        }

        // A replaced leader is not ignored, because the response tells it of the new term.
        let Some(leader) = watched.as_mut().filter(|leader| leader.vote == vote) else { return false };
        if faults.is_empty() || !self.can_replace(leader, &faults) {
            leader.unreachable_since = None;
            return false;
        }
        leader.unreachable_since.get_or_insert_with(|| {
            tracing::warn!(group = %self.id, "the leader cannot be reached: electing another");
            Instant::now()
        });

        // The witness goes first, or the leader could commit entries with it that the only successor lacks.
        let awaits_witness = !is_witness(self.replica) && self.voters().into_iter().any(is_witness);
        let delay = if awaits_witness { self.lease } else { Duration::ZERO };
        let period = self.lease * IGNORED_LEASES;
        leader.find_phase(period).is_some_and(|phase| (delay..period).contains(&phase))
    }

    /// Notes that `candidate` wants to replace the leader.
    ///
    /// Replicas notice a fault at different times. Their periods of ignoring the leader might then never overlap.
    pub(super) fn note_candidate(&self, candidate: u64) {
        let mut watched = self.leader_watch.0.lock();
        if let Some(leader) = watched.as_mut().filter(|leader| leader.vote.leader_id.node_id != candidate) {
            leader.align_with_candidate(self.lease * IGNORED_LEASES, !is_witness(self.replica));
        }
    }

    /// Returns whether this replica refuses its vote to `candidate`, because it is the leader that it ignores.
    pub(super) fn ignores_candidate(&self, candidate: u64) -> bool {
        let leader = self.leader_watch.0.lock().as_ref().map(|leader| leader.vote);
        leader.is_some_and(|leader| leader.leader_id.node_id == candidate && self.ignores_leader(leader))
    }

    /// Returns whether probes time out on the links to so many voters that this replica could not lead. Its requests
    /// for votes are small, so they may still pass.
    pub(super) fn is_cut_off(&self) -> bool {
        let faults = self.network.link_faults();
        let members = self.members();
        let is_silent = |voter: &&u64| {
            let fault = members.get(*voter).and_then(|member| faults.get(&member.endpoint));
            matches!(fault, Some(LinkFault::Unreachable { is_silent: true, .. }))
        };
        let voters = self.voters();
        2 * voters.iter().filter(is_silent).count() >= voters.len()
    }

    /// Returns whether the leader is unreachable, and this replica reaches enough voters to elect another. A check from
    /// before it was elected does not count, because its dnode may have been down then.
    fn can_replace(&self, leader: &WatchedLeader, faults: &LinkFaults) -> bool {
        let members = self.members();
        let find_failed_check = |replica: &u64| match faults.get(&members.get(replica)?.endpoint)? {
            LinkFault::Unreachable { checked_at, .. } => Some(*checked_at),
            LinkFault::Relayed(_) => None,
        };
        let voters = self.voters();
        let reachable = voters.iter().filter(|voter| find_failed_check(voter).is_none()).count();

        find_failed_check(&leader.vote.leader_id.node_id) > Some(leader.first_heard_at)
            && voters.contains(&self.replica)
            && 2 * reachable > voters.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listening_replica_joins_a_candidate() {
        let period = Duration::from_secs(4 * 60);
        let cases = [(3, false, 3), (5, false, 0), (5, true, 5), (9, true, 0), (13, true, 1)];
        for (minutes, can_campaign, expected) in cases {
            let since = Instant::now() - Duration::from_secs(minutes * 60);
            let vote = Vote::new_committed(1, 1);
            let mut leader = WatchedLeader { vote, first_heard_at: since, unreachable_since: Some(since) };

            leader.align_with_candidate(period, can_campaign);
            assert_eq!(leader.find_phase(period).unwrap().as_secs() / 60, expected, "after {minutes} minutes");
        }
    }
}
