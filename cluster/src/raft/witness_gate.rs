//! Limits the entries that a vgroup's leader sends to the witness, so that two replicas and a witness are as safe as
//! three replicas.
//!
//! A witness is an ordinary voter, except that it stores only the ids of entries and not their contents. Raft's
//! guarantee therefore always holds: no replica is elected that lacks an entry which the witness has acknowledged. But
//! that alone could lose rows in a single failure. Suppose that A is the leader, B a follower and W the witness, and
//! that W receives every entry immediately. Then A and W can commit a write that the slower B does not have yet. If A's
//! disk fails now, the row is lost, and W can never vote for B because B lacks the entry.
//!
//! So the leader delays the witness. **While the replicas that keep up form a quorum without the witness, the witness
//! receives no entry that one of them lacks.** This has two consequences:
//! 1. W receives each entry last, so it never decides a commit. With two replicas, both have every acknowledged write.
//! 2. Each of these replicas has every entry that W has. Whichever survives has a log that is at least as long as W's,
//!    and gets W's vote.
//!
//! When a replica is down, W receives all entries, so that A and W form a quorum and writes continue. From then on only
//! A has the new rows. If A fails too, W refuses to vote for B, and the vgroup waits for A. When B is back and has
//! nearly caught up, the gate closes again. The next acknowledged write is then on both A and B, as are all entries
//! before it.
//!
//! Whether the gate is open or closed, W receives no entry before A has stored it under the fsync policy. Raft lets a
//! leader send an entry while it is still writing it. If A then lost power, only W would have the entry, and would
//! never vote for A again.
//!
//! While the gate is closed, W periodically receives the entries that all replicas have. Otherwise it would be so far
//! behind when it is needed that writes would wait for it, and the leader could not purge its log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::catalog::is_witness;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::quiescence::Quiescence;
use super::types::Types;
use crate::peers::links::LinkFault;

/// The interval between checks of whether entries may be sent to a witness.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The interval between checks while only the leader's own write is missing. A commit may be waiting, so it is short.
const OWN_WRITE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The interval at which a witness (a voter without rows) is sent log entries while the data replicas form a quorum
/// without it.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);

/// A data replica that fell behind counts as healthy again once it lags by at most this many entries. Commits then wait
/// for it instead of relying on the witness, so this bounds how long writes pause.
const LAG_ENTRIES_MAX: u64 = 1024;

/// The time from the start of a failed link check until the link to the witness has been checked too.
const WITNESS_CHECK_TIME: Duration = Duration::from_millis(2_200);

/// The leader's view of the replication progress of its group.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderView {
    pub(super) term: u64,
    /// The index of the last log entry.
    pub(super) last: u64,
    /// The voter sets. There are two during a membership change.
    pub(super) configs: Vec<BTreeSet<u64>>,
    /// The last log index that each replica is known to have.
    pub(super) matched: BTreeMap<u64, u64>,
    /// The time since each replica last responded in this term.
    pub(super) contact_ages: BTreeMap<u64, Duration>,
}

impl LeaderView {
    /// Builds the view from openraft's metrics. Returns `None` if this replica is not the leader.
    pub(super) fn from_metrics(metrics: &RaftMetrics<Types>, quiescence: &Quiescence) -> Option<Self> {
        let matched = metrics.replication.iter().flatten();
        (metrics.state == ServerState::Leader).then(|| Self {
            term: metrics.current_term,
            last: metrics.last_log_index.unwrap_or(0),
            configs: metrics.membership_config.membership().get_joint_config().clone(),
            matched: matched.filter_map(|(replica, id)| Some((*replica, id.as_ref()?.index))).collect(),
            contact_ages: quiescence.contact_ages(metrics),
        })
    }

    /// Returns whether `replica` is a voter that has not yet stored the entry at `index`.
    fn voter_lacks(&self, replica: u64, index: u64) -> bool {
        self.configs.iter().any(|voters| voters.contains(&replica))
            && self.matched.get(&replica).copied().unwrap_or(0) < index
    }
}

/// A function that returns the current [`LeaderView`], or `None` if this replica is not the leader.
pub(super) type ViewSource = Box<dyn Fn() -> Option<LeaderView> + Send + Sync>;

/// The timeouts after which the leader stops waiting for a replica and relies on the witness instead.
#[derive(Clone, Copy, Debug)]
pub(super) struct GateTimeouts {
    /// The time that a new leader waits for a data replica's first response before it commits with the witness instead.
    pub(super) first_response: Duration,
    /// The time that a data replica may be silent before the leader commits with the witness instead.
    pub(super) no_response: Duration,
    /// The time that a data replica that still responds may fail to catch up before the leader commits with the witness
    /// instead.
    pub(super) no_progress: Duration,
}

/// Makes a leader hold back log entries from the witness (a voter without rows) until the healthy data replicas have
/// them. Otherwise the leader and the witness could commit a write that is on only one disk.
pub(super) struct WitnessGate {
    own_replica: u64,
    timeouts: GateTimeouts,
    view_source: std::sync::OnceLock<ViewSource>,
    tracker: Mutex<Option<ProgressWatch>>,
    /// The replicas that have refused the last append. The leader does not wait for their timeouts.
    stopped: Mutex<BTreeSet<u64>>,
    /// The members whose links fail their checks, although heartbeats may pass.
    unreachable: Mutex<BTreeSet<u64>>,
    /// If set, entries are sent to the witness without waiting for the data replicas, so that tests can show that this
    /// is unsafe.
    #[cfg(test)]
    pub(super) disabled: std::sync::atomic::AtomicBool,
}

/// A leader's record, for one term, of which data replicas keep up with its log.
#[derive(Debug)]
struct ProgressWatch {
    term: u64,
    since: Instant,
    replicas: BTreeMap<u64, ReplicaProgress>,
}

/// Tracks whether one data replica keeps up with the leader's log. If it does not, the leader may commit with the
/// witness instead.
#[derive(Clone, Copy, Debug)]
struct ReplicaProgress {
    keeps_up: bool,
    /// The leader's last log index at the time `since`. A replica that takes too long to reach it counts as stalled.
    target_index: u64,
    since: Instant,
}

/// The limit on the log entries that the leader may currently send to the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendLimit {
    Unlimited,
    /// The witness may receive entries only up to this log index, which every healthy data replica has reached.
    UpTo(u64),
}

impl WitnessGate {
    /// Creates the limiter for log entries sent to the witness. `own_replica` is the id of the local replica, and
    /// `timeouts` sets how long it waits, as the leader, for a slow data replica.
    pub(super) fn new(own_replica: u64, timeouts: GateTimeouts) -> Self {
        Self {
            own_replica,
            timeouts,
            view_source: std::sync::OnceLock::new(),
            tracker: Mutex::new(None),
            stopped: Mutex::default(),
            unreachable: Mutex::default(),
            #[cfg(test)]
            disabled: std::sync::atomic::AtomicBool::new(false),
        }
    }

    /// Sets the function that reports how far each replica has replicated the leader's log. Until it is set, no log
    /// entries are sent to the witness.
    pub(super) fn set_view_source(&self, look: ViewSource) {
        // A group is started only once, so this cannot fail.
        let _ = self.view_source.set(look);
    }

    /// Records whether a replica has refused an append because it is not running.
    pub(super) fn set_stopped(&self, replica: u64, is_stopped: bool) {
        let mut stopped = self.stopped.lock();
        if is_stopped {
            stopped.insert(replica);
        } else {
            stopped.remove(&replica);
        }
    }

    /// Records the state of the link to a member.
    pub(super) fn set_link_fault(&self, member: u64, fault: Option<&LinkFault>) {
        let is_unreachable = matches!(fault, Some(LinkFault::Unreachable { checked_at, is_confirmed, .. })
            if is_witness(member) || *is_confirmed || checked_at.elapsed() > WITNESS_CHECK_TIME);
        let mut unreachable = self.unreachable.lock();
        if is_unreachable {
            unreachable.insert(member);
        } else {
            unreachable.remove(&member);
        }
    }

    /// Waits until the log entries up to index `last` may be sent to the witness. That is allowed once the leader has
    /// stored them, and either the healthy data replicas have them too or a quorum needs the witness.
    ///
    /// `held_back_at` is the time at which entries were last held back. Unless a quorum needs the witness, nothing is
    /// sent for [`CATCH_UP_INTERVAL`] after that time.
    ///
    /// Returns `false` if this replica no longer leads in `term`.
    pub(super) async fn wait_until_sendable(&self, term: u64, last: u64, held_back_at: &mut Option<Instant>) -> bool {
        let started = Instant::now();
        loop {
            #[cfg(test)]
            if self.disabled.load(std::sync::atomic::Ordering::Acquire)
                || crate::tests::simulation::rules::SafetyRule::WitnessesAreGated.is_broken()
            {
                return true;
            }
            let is_due = held_back_at.is_none_or(|held_back_at| held_back_at.elapsed() >= CATCH_UP_INTERVAL);
            let view = self.view_source.get().and_then(|source| source()).filter(|view| view.term == term);
            let is_stored = view.as_ref().is_some_and(|view| !view.voter_lacks(self.own_replica, last));
            let mut pause = POLL_INTERVAL;
            match view.map(|view| self.compute_limit(&view, Instant::now())) {
                Some(SendLimit::Unlimited) if is_stored => return true,
                Some(SendLimit::Unlimited) => pause = OWN_WRITE_POLL_INTERVAL,
                Some(SendLimit::UpTo(limit)) if is_due && is_stored && last <= limit => return true,
                Some(SendLimit::UpTo(_)) if is_due => *held_back_at = Some(Instant::now()),
                // The view of a new leader appears shortly after its first append.
                None if started.elapsed() > self.timeouts.no_response => return false,
                _ => {}
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn compute_limit(&self, view: &LeaderView, now: Instant) -> SendLimit {
        let mut watch = self.tracker.lock();
        let watch = match &mut *watch {
            Some(watch) if watch.term == view.term => watch,
            other => other.insert(ProgressWatch { term: view.term, since: now, replicas: BTreeMap::new() }),
        };
        // If the witness fails its check, the fault is probably the leader's. Entries without contents might still pass
        // a wrong MTU, but then no successor would have them, and the leader could never be replaced.
        let unreachable = self.unreachable.lock();
        if unreachable.iter().any(|member| is_witness(*member) && view.matched.contains_key(member)) {
            let replicas = view.configs.iter().flatten().filter(|id| **id != self.own_replica && !is_witness(**id));
            let slowest = replicas.map(|replica| view.matched.get(replica).copied().unwrap_or(0)).min();
            return SendLimit::UpTo(slowest.unwrap_or(view.last));
        }
        let absent = self.stopped.lock().union(&unreachable).copied().collect();
        watch.compute_limit(view, self.own_replica, &absent, self.timeouts, now)
    }
}

impl ProgressWatch {
    fn compute_limit(
        &mut self,
        view: &LeaderView,
        own_replica: u64,
        stopped: &BTreeSet<u64>,
        timeouts: GateTimeouts,
        now: Instant,
    ) -> SendLimit {
        let is_new_leader = now.duration_since(self.since) < timeouts.first_response;
        let voters: BTreeSet<u64> = view.configs.iter().flatten().copied().filter(|id| !stopped.contains(id)).collect();
        self.replicas.retain(|replica, _| voters.contains(replica));

        let mut limit = view.last;
        let mut keep_up = BTreeSet::from([own_replica]);
        for replica in voters.into_iter().filter(|replica| *replica != own_replica && !is_witness(*replica)) {
            let matched = view.matched.get(&replica).copied().unwrap_or(0);
            let has_responded = view.contact_ages.get(&replica).is_some_and(|ago| *ago < timeouts.no_response);
            let new = ReplicaProgress { keeps_up: false, target_index: view.last, since: now };
            let progress = self.replicas.entry(replica).or_insert(new);
            if matched >= progress.target_index {
                (progress.target_index, progress.since) = (view.last, now);
            }

            // A replica that has stalled must advance before commits wait for it again.
            let advances = has_responded && now.duration_since(progress.since) < timeouts.no_progress;
            let keeps_up = advances && (progress.keeps_up || matched + LAG_ENTRIES_MAX >= view.last);
            if keeps_up && !progress.keeps_up {
                (progress.target_index, progress.since) = (view.last, now);
            }
            progress.keeps_up = keeps_up;
            if keeps_up || is_new_leader {
                keep_up.insert(replica);
                limit = limit.min(matched);
            }
        }

        let has_quorum = |config: &BTreeSet<u64>| config.intersection(&keep_up).count() > config.len() / 2;
        if view.configs.iter().all(has_quorum) { SendLimit::UpTo(limit) } else { SendLimit::Unlimited }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use model::catalog::Replica;

    use super::*;

    const W: u64 = Replica::WITNESS | 9;
    const TIMEOUTS: GateTimeouts = GateTimeouts {
        first_response: Duration::from_millis(150),
        no_response: Duration::from_millis(720),
        no_progress: Duration::from_secs(5),
    };

    /// Builds a view in which replica 1 leads. Each other replica is given as its id, its last entry and the
    /// milliseconds since it responded.
    fn view(last: u64, others: &[(u64, u64, u64)]) -> LeaderView {
        let voters = others.iter().map(|other| other.0).chain([1, W]).collect();
        LeaderView {
            term: 1,
            last,
            configs: vec![voters],
            matched: others.iter().map(|other| (other.0, other.1)).collect(),
            contact_ages: others.iter().map(|other| (other.0, Duration::from_millis(other.2))).collect(),
        }
    }

    #[test]
    fn witness_receives_all_entries_only_while_replica_is_down() {
        let gate = WitnessGate::new(1, TIMEOUTS);
        let begin = Instant::now();
        let at = |ms: u64, view: &LeaderView| gate.compute_limit(view, begin + Duration::from_millis(ms));
        // No replica has responded yet, which is normal at the start of a term.
        assert_eq!(at(0, &LeaderView { contact_ages: BTreeMap::new(), ..view(10, &[(2, 0, 0)]) }), SendLimit::UpTo(0));
        assert_eq!(at(200, &view(10, &[(2, 10, 5)])), SendLimit::UpTo(10));
        // The follower lags, as it always does under load. The size of the lag does not matter.
        assert_eq!(at(300, &view(5_000, &[(2, 12, 5)])), SendLimit::UpTo(12));
        // The follower is unreachable, so writes need the witness.
        assert_eq!(at(1_000, &view(5_000, &[(2, 12, 800)])), SendLimit::Unlimited);
        // The follower returns, makes progress and finally nearly catches up.
        assert_eq!(at(1_100, &view(6_000, &[(2, 4_000, 5)])), SendLimit::Unlimited);
        assert_eq!(at(1_200, &view(7_000, &[(2, 6_500, 5)])), SendLimit::UpTo(6_500));
        // The follower responds but makes no progress.
        assert_eq!(at(6_100, &view(7_001, &[(2, 6_500, 5)])), SendLimit::UpTo(6_500));
        assert_eq!(at(6_300, &view(7_001, &[(2, 6_500, 5)])), SendLimit::Unlimited);
        assert_eq!(at(6_350, &view(7_001, &[(2, 6_500, 5)])), SendLimit::Unlimited);
        // An idle group does not count as stalled.
        assert_eq!(at(6_400, &view(7_001, &[(2, 7_001, 5)])), SendLimit::UpTo(7_001));
        assert_eq!(at(900_000, &view(7_002, &[(2, 7_001, 5)])), SendLimit::UpTo(7_001));
        // A new term resets the tracking.
        let next = |view: LeaderView| LeaderView { term: 2, ..view };
        assert_eq!(at(900_100, &next(view(7_003, &[(2, 0, 10_000)]))), SendLimit::UpTo(0));
        assert_eq!(at(900_300, &next(view(7_003, &[(2, 0, 10_000)]))), SendLimit::Unlimited);
    }

    #[tokio::test]
    async fn witness_receives_no_entry_before_the_leader_has_stored_it() {
        for follower in [(2, 10, 5), (2, 0, 10_000)] {
            let gate = WitnessGate::new(1, GateTimeouts { first_response: Duration::ZERO, ..TIMEOUTS });
            gate.set_view_source(Box::new(move || Some(view(10, &[(1, 9, 0), follower]))));
            for (index, expected) in [(9, true), (10, false)] {
                let sent = gate.wait_until_sendable(1, index, &mut None).now_or_never();
                assert_eq!(sent.is_some(), expected, "entry {index}, follower {follower:?}");
            }
        }
    }

    #[test]
    fn witness_stands_in_at_once_for_a_stopped_replica() {
        let gate = WitnessGate::new(1, TIMEOUTS);
        for (is_stopped, limit) in [(true, SendLimit::Unlimited), (false, SendLimit::UpTo(9))] {
            gate.set_stopped(2, is_stopped);
            assert_eq!(gate.compute_limit(&view(10, &[(2, 9, 5)]), Instant::now()), limit);
        }
    }

    #[test]
    fn witness_stands_in_for_an_unreachable_replica_unless_it_is_unreachable_too() {
        let gate = WitnessGate::new(1, TIMEOUTS);
        let view = view(10, &[(2, 8, 5), (W, 8, 5)]);
        let fault = LinkFault::Unreachable { checked_at: Instant::now(), is_confirmed: true, is_silent: true };
        for (member, expected) in [(2, SendLimit::Unlimited), (W, SendLimit::UpTo(8))] {
            gate.set_link_fault(member, Some(&fault));
            assert_eq!(gate.compute_limit(&view, Instant::now()), expected);
        }
        gate.set_stopped(2, true);
        assert_eq!(gate.compute_limit(&view, Instant::now() + 2 * TIMEOUTS.no_progress), SendLimit::UpTo(8));
    }

    #[test]
    fn four_replicas_need_the_witness_when_two_are_down() {
        let gate = WitnessGate::new(1, TIMEOUTS);
        let begin = Instant::now();
        let at = |ms: u64, view: &LeaderView| gate.compute_limit(view, begin + Duration::from_millis(ms));
        assert_eq!(at(0, &view(10, &[(2, 9, 5), (3, 10, 5), (4, 8, 5)])), SendLimit::UpTo(8));
        assert_eq!(at(900, &view(20, &[(2, 19, 5), (3, 20, 5), (4, 8, 900)])), SendLimit::UpTo(19));
        assert_eq!(at(1_800, &view(30, &[(2, 29, 5), (3, 20, 900), (4, 8, 900)])), SendLimit::Unlimited);
        // During a membership change, each voter set needs its own quorum.
        let joint = LeaderView {
            configs: vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3, W])],
            ..view(30, &[(2, 30, 5), (3, 30, 900)])
        };
        assert_eq!(at(1_900, &joint), SendLimit::Unlimited);
    }
}
