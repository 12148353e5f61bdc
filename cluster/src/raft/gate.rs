//! What a vgroup's leader tells the witness: the rule that makes two replicas and a witness as good as three.
//!
//! A witness is a voter like any other, only that it keeps the ids of entries and not what they say. So whatever it is told
//! and whenever, Raft holds: nobody is elected who lacks an entry that the witness has acknowledged. But that alone would lose
//! rows to a single failure. Let A lead, B follow and W be the witness, and let W hear of every entry at once: then A and W
//! acknowledge a write that B, a little slower, does not have yet. If A's disk dies now, the row is nowhere, and W, who knows
//! that something is missing, can never vote for B.
//!
//! So the leader keeps W behind. **While enough replicas keep up to be a majority without the witness, it hears of no entry
//! that one of them lacks.** Then
//! 1. an entry is committed when a majority has it without W, who is the last to get it and never makes the difference: of two
//!    replicas both have what was acknowledged;
//! 2. what W has, each of them has: whoever of them is left asks for W's vote with a log that is not behind W's, and gets it.
//!
//! Once a replica is down W is told everything, so that A and W are a majority and writes go on. From then on A alone has the
//! new rows: if A dies too, B is refused by W (Raft again) and the vgroup waits for A. When B is back and nearly has what A
//! has, the gate shuts. The next write that is acknowledged is on A and B, and with it all that stands before it in the log.
//!
//! W is told in batches, some time later, what all of them have: else it would lack so much when it is needed that writes had
//! to wait for it, and the leader's log could not be purged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::catalog::is_witness;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::quiet::Quiescence;
use super::types::Types;

/// Between two looks whether a witness may be told something.
const LOOK: Duration = Duration::from_millis(20);

/// Between two times that a witness is told what all replicas have.
const TOLD_EVERY: Duration = Duration::from_secs(1);

/// Entries that a replica may lack and still keep up again. Writes wait for it while it gets them.
const LAG_ENTRIES_MAX: u64 = 1024;

/// What the leader of a group knows of the others.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) term: u64,
    /// Index of the last entry.
    pub(super) last: u64,
    /// The voters; more than one set while they change.
    pub(super) configs: Vec<BTreeSet<u64>>,
    /// The last entry that each is known to have.
    pub(super) matched: BTreeMap<u64, u64>,
    /// How long ago each was heard in this term.
    pub(super) heard: BTreeMap<u64, Duration>,
}

impl View {
    /// None if the replica does not lead.
    pub(super) fn of(metrics: &RaftMetrics<Types>, quiescence: &Quiescence) -> Option<Self> {
        let matched = metrics.replication.iter().flatten();
        (metrics.state == ServerState::Leader).then(|| Self {
            term: metrics.current_term,
            last: metrics.last_log_index.unwrap_or(0),
            configs: metrics.membership_config.membership().get_joint_config().clone(),
            matched: matched.filter_map(|(replica, id)| Some((*replica, id.as_ref()?.index))).collect(),
            heard: quiescence.contact_ages(metrics),
        })
    }
}

/// Looks at the group; none if this replica does not lead.
pub(super) type Look = Box<dyn Fn() -> Option<View> + Send + Sync>;

/// How long the leader is patient.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    /// With a replica that was not heard since the term began.
    pub(super) first: Duration,
    /// With one that falls silent.
    pub(super) silence: Duration,
    /// With one that answers and does not get on.
    pub(super) standstill: Duration,
}

/// The gate of one group. Only its leader's matters.
pub(super) struct Gate {
    own: u64,
    patience: Patience,
    look: std::sync::OnceLock<Look>,
    watch: Mutex<Option<Watch>>,
    /// Lets everything pass at any time: tests show what comes of it.
    #[cfg(test)]
    pub(super) gone: std::sync::atomic::AtomicBool,
}

/// What a leader remembers, as long as it leads.
#[derive(Debug)]
struct Watch {
    term: u64,
    since: Instant,
    replicas: BTreeMap<u64, Progress>,
}

/// Of one replica.
#[derive(Clone, Copy, Debug)]
struct Progress {
    keeps_up: bool,
    /// It was to get this entry from then on.
    wanted: u64,
    since: Instant,
}

/// How far a witness may be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Everything,
    /// What every replica that keeps up has: up to this entry.
    Upto(u64),
}

impl Gate {
    pub(super) fn new(own: u64, patience: Patience) -> Self {
        Self {
            own,
            patience,
            look: std::sync::OnceLock::new(),
            watch: Mutex::new(None),
            #[cfg(test)]
            gone: std::sync::atomic::AtomicBool::new(false),
        }
    }

    /// From now on the group is seen by `look`. Before, nothing passes.
    pub(super) fn watch_by(&self, look: Look) {
        // A group is started once.
        let _ = self.look.set(look);
    }

    /// Returns when a witness may be told the entries up to `last`: never, if this replica does not lead any more; then
    /// openraft drops the call. `told` is when the witness last had all that it may know.
    pub(super) async fn pass(&self, last: u64, told: &mut Option<Instant>) {
        loop {
            #[cfg(test)]
            if self.gone.load(std::sync::atomic::Ordering::Acquire)
                || crate::tests::simulation::rules::Rule::WitnessesAreKeptBehind.is_broken()
            {
                return;
            }
            let due = told.is_none_or(|told| told.elapsed() >= TOLD_EVERY);
            match self.look.get().and_then(|look| look()).map(|view| self.judge(&view, Instant::now())) {
                Some(Pass::Everything) => return,
                Some(Pass::Upto(limit)) if due && last <= limit => return,
                Some(Pass::Upto(_)) if due => *told = Some(Instant::now()),
                _ => {}
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    fn judge(&self, view: &View, now: Instant) -> Pass {
        let mut watch = self.watch.lock();
        let watch = match &mut *watch {
            Some(watch) if watch.term == view.term => watch,
            other => other.insert(Watch { term: view.term, since: now, replicas: BTreeMap::new() }),
        };
        watch.judge(view, self.own, self.patience, now)
    }
}

impl Watch {
    fn judge(&mut self, view: &View, own: u64, patience: Patience, now: Instant) -> Pass {
        let young = now.duration_since(self.since) < patience.first;
        let voters: BTreeSet<u64> = view.configs.iter().flatten().copied().collect();
        self.replicas.retain(|replica, _| voters.contains(replica));
        let mut limit = view.last;
        let mut keep_up = BTreeSet::from([own]);
        for replica in voters.into_iter().filter(|replica| *replica != own && !is_witness(*replica)) {
            let matched = view.matched.get(&replica).copied().unwrap_or(0);
            let heard = view.heard.get(&replica).is_some_and(|ago| *ago < patience.silence);
            let new = Progress { keeps_up: false, wanted: view.last, since: now };
            let known = self.replicas.entry(replica).or_insert(new);
            if matched >= known.wanted {
                (known.wanted, known.since) = (view.last, now);
            }
            let keeps_up = match known.keeps_up {
                true => heard && now.duration_since(known.since) < patience.standstill,
                false => heard && matched + LAG_ENTRIES_MAX >= view.last,
            };
            if keeps_up && !known.keeps_up {
                (known.wanted, known.since) = (view.last, now);
            }
            known.keeps_up = keeps_up;
            if keeps_up || young {
                keep_up.insert(replica);
                limit = limit.min(matched);
            }
        }
        let enough = |config: &BTreeSet<u64>| config.intersection(&keep_up).count() > config.len() / 2;
        if view.configs.iter().all(enough) { Pass::Upto(limit) } else { Pass::Everything }
    }
}

#[cfg(test)]
mod tests {
    use model::catalog::Replica;

    use super::*;

    const W: u64 = Replica::WITNESS | 9;
    const PATIENCE: Patience = Patience {
        first: Duration::from_millis(150),
        silence: Duration::from_millis(720),
        standstill: Duration::from_secs(5),
    };

    /// Replica 1 leads; the others are given with their last entry and when they were heard, in milliseconds.
    fn view(last: u64, others: &[(u64, u64, u64)]) -> View {
        let voters = others.iter().map(|other| other.0).chain([1, W]).collect();
        View {
            term: 1,
            last,
            configs: vec![voters],
            matched: others.iter().map(|other| (other.0, other.1)).collect(),
            heard: others.iter().map(|other| (other.0, Duration::from_millis(other.2))).collect(),
        }
    }

    #[test]
    fn a_witness_hears_of_everything_only_while_a_replica_is_down() {
        let gate = Gate::new(1, PATIENCE);
        let begin = Instant::now();
        let at = |ms: u64, view: &View| gate.judge(view, begin + Duration::from_millis(ms));
        // Nobody was heard yet: that may take a moment.
        assert_eq!(at(0, &View { heard: BTreeMap::new(), ..view(10, &[(2, 0, 0)]) }), Pass::Upto(0));
        assert_eq!(at(200, &view(10, &[(2, 10, 5)])), Pass::Upto(10));
        // It is behind, as always under load, however far.
        assert_eq!(at(300, &view(5_000, &[(2, 12, 5)])), Pass::Upto(12));
        // Silent: the writes need the witness.
        assert_eq!(at(1_000, &view(5_000, &[(2, 12, 800)])), Pass::Everything);
        // Back, it gets on, and nearly has everything at last.
        assert_eq!(at(1_100, &view(6_000, &[(2, 4_000, 5)])), Pass::Everything);
        assert_eq!(at(1_200, &view(7_000, &[(2, 6_500, 5)])), Pass::Upto(6_500));
        // It answers and gets nothing done.
        assert_eq!(at(6_100, &view(7_001, &[(2, 6_500, 5)])), Pass::Upto(6_500));
        assert_eq!(at(6_300, &view(7_001, &[(2, 6_500, 5)])), Pass::Everything);
        // An idle group is not one that stands still.
        assert_eq!(at(6_400, &view(7_001, &[(2, 7_001, 5)])), Pass::Upto(7_001));
        assert_eq!(at(900_000, &view(7_002, &[(2, 7_001, 5)])), Pass::Upto(7_001));
        // A new term begins anew.
        let next = |view: View| View { term: 2, ..view };
        assert_eq!(at(900_100, &next(view(7_003, &[(2, 0, 10_000)]))), Pass::Upto(0));
        assert_eq!(at(900_300, &next(view(7_003, &[(2, 0, 10_000)]))), Pass::Everything);
    }

    #[test]
    fn four_replicas_need_the_witness_when_two_are_down() {
        let gate = Gate::new(1, PATIENCE);
        let begin = Instant::now();
        let at = |ms: u64, view: &View| gate.judge(view, begin + Duration::from_millis(ms));
        assert_eq!(at(0, &view(10, &[(2, 9, 5), (3, 10, 5), (4, 8, 5)])), Pass::Upto(8));
        assert_eq!(at(900, &view(20, &[(2, 19, 5), (3, 20, 5), (4, 8, 900)])), Pass::Upto(19));
        assert_eq!(at(1_800, &view(30, &[(2, 29, 5), (3, 20, 900), (4, 8, 900)])), Pass::Everything);
        // While voters change, each set needs its majority.
        let joint = View {
            configs: vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3, W])],
            ..view(30, &[(2, 30, 5), (3, 30, 900)])
        };
        assert_eq!(at(1_900, &joint), Pass::Everything);
    }
}
