//! Stops the Raft timers of an idle group, which makes it *quiescent*, and restarts them on demand
//! (`docs/decisions/0014-idle-vgroups-are-quiet.md`).
//!
//! A quiescent leader sends [`QuiescentHeartbeat`]s, which never reach openraft. They postpone elections but grant no
//! lease, so a mistake here can cost time, but cannot cause a stale read or a second leader. Start reading at
//! [`Quiescence::poll`].
//!
//! Where both locks are held, openraft's metrics are borrowed before the state is locked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Raft, RaftMetrics};
use parking_lot::Mutex;
use storage::wal::Position;
use tokio::time::Instant;

use super::machine::MachineAdapter;
use super::types::{Member, Types, position};
use crate::Settings;
#[cfg(doc)]
use crate::peers::QuiescentHeartbeat;
use crate::world::spawn_critical;

/// A group stops its Raft timers (becomes quiescent) after it has been idle for this multiple of `election_max_ms`.
const IDLE_ELECTION_TIMEOUTS: u32 = 3;

/// Whether a replica's Raft timers are running, and if not, why.
#[derive(Clone, Copy)]
enum TimerMode {
    /// The replica has just started, and [`Quiescence::poll`] has not been called yet. The Raft timers must keep
    /// running in this mode, because nothing would restart them.
    Starting,
    /// Normal operation: Raft's heartbeat and election timers run.
    Awake,
    /// The replica is the leader and the only member, so it needs no timers even while it is in use.
    SoleMember,
    /// The timers are stopped, and the replica leads an idle group in which every log ends at `last`.
    Leading { last: Position },
    /// The timers are stopped, and the replica follows an idle leader whose last heartbeat arrived at `heard`. They
    /// restart if no other arrives within `timeout`.
    Following { last: Position, heard: Instant, timeout: Duration },
}

/// The mutable state of a [`Quiescence`].
struct State {
    mode: TimerMode,
    /// When the replica entered its current timer mode.
    since: Instant,
    /// When the replica was last seen in use.
    last_active: Instant,
    /// Whether the replica was used since the last poll.
    used: bool,
    /// Whether the replica may campaign while its timers run.
    may_campaign: bool,
    /// For each follower, when this leader sent the latest idle-mode (quiescent) heartbeat that the follower accepted.
    accepted: BTreeMap<u64, Instant>,
}

/// Stops a replica's Raft heartbeat and election timers while its group is idle, to save CPU, and restarts them on
/// demand.
pub(crate) struct Quiescence {
    raft: Raft<Types, MachineAdapter>,
    metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    heartbeat: Duration,
    election_min: Duration,
    election_max: Duration,
    lease: Duration,
    /// Set while a previously quiescent leader renews its lease. Its connections then send heartbeats without batching.
    waking: Arc<AtomicBool>,
    state: Mutex<State>,
}

impl Quiescence {
    pub(super) fn new(
        raft: Raft<Types, MachineAdapter>,
        settings: &Settings,
        lease: Duration,
        waking: Arc<AtomicBool>,
    ) -> Self {
        let now = Instant::now();
        let state = State {
            mode: TimerMode::Starting,
            since: now,
            last_active: now,
            used: false,
            may_campaign: raft.runtime_config().is_elect_enabled(),
            accepted: BTreeMap::new(),
        };
        Self {
            metrics: raft.metrics(),
            raft,
            heartbeat: Duration::from_millis(settings.heartbeat_ms),
            election_min: Duration::from_millis(settings.election_min_ms),
            election_max: Duration::from_millis(settings.election_max_ms),
            lease,
            waking,
            state: Mutex::new(state),
        }
    }

    /// Stops the Raft timers if the group has become idle, and restarts them when they are needed. Must be called once
    /// per heartbeat interval.
    ///
    /// A group with several members stops them only if `allowed` is true. While they are stopped, the leader calls
    /// `send` for each follower, to send it a lightweight heartbeat with the position of the last log entry.
    pub(crate) fn poll(self: &Arc<Self>, now: Instant, allowed: bool, mut send: impl FnMut(u64, &Member, Position)) {
        let metrics = self.metrics.borrow_watched();
        let state = &mut *self.state.lock();
        let is_leader = metrics.state.is_leader();
        let stable_end = stable_log_end(&metrics);
        let is_sole_member = is_leader && followers(&metrics).next().is_none();
        if std::mem::take(&mut state.used) || !is_leader || stable_end.is_none() {
            state.last_active = now;
        }

        match state.mode {
            TimerMode::Starting | TimerMode::Awake if is_sole_member => self.set_mode(state, TimerMode::SoleMember),
            TimerMode::Awake => {
                if self.has_lease(&metrics) || now - state.since > self.lease {
                    self.waking.store(false, Ordering::Release);
                }
                let is_idle = allowed && now - state.last_active >= self.election_max * IDLE_ELECTION_TIMEOUTS;
                if let Some(last) = stable_end.filter(|_| is_idle && self.followers_keep_up(&metrics)) {
                    state.accepted.clear();
                    self.set_mode(state, TimerMode::Leading { last });
                }
            }
            TimerMode::SoleMember if is_sole_member => {}
            TimerMode::Leading { last } if is_leader && stable_end == Some(last) => {
                let last_response = |replica| state.accepted.get(replica).copied().unwrap_or(state.since);
                // If a follower has not answered for a whole lease, go back to Raft's own heartbeats.
                if followers(&metrics).any(|(replica, _)| now - last_response(replica) > self.lease) {
                    self.set_mode(state, TimerMode::Awake);
                }
            }
            TimerMode::Following { last, heard, timeout } if stable_end == Some(last) => {
                // The timeout ends before the next poll, so wait for the exact moment in a task.
                if heard + timeout < now + self.heartbeat {
                    spawn_critical("quiescence", Arc::clone(self).wake_on_timeout(heard + timeout));
                }
            }
            _ => self.set_mode(state, TimerMode::Awake),
        }

        if let TimerMode::Leading { last } = state.mode {
            followers(&metrics).for_each(|(replica, member)| send(*replica, member, last));
        }
    }

    fn set_mode(&self, state: &mut State, mode: TimerMode) {
        let now = Instant::now();
        self.waking.store(matches!(state.mode, TimerMode::Leading { .. }), Ordering::Release);
        (state.mode, state.since, state.last_active) = (mode, now, now);
        self.raft.runtime_config().tick(matches!(mode, TimerMode::Awake));
        self.update_election_timer(state);
    }

    /// Allows or forbids this replica to campaign after an election timeout.
    pub(super) fn set_may_campaign(&self, may_campaign: bool) {
        let state = &mut *self.state.lock();
        state.may_campaign = may_campaign;
        self.update_election_timer(state);
    }

    fn update_election_timer(&self, state: &State) {
        self.raft.runtime_config().elect(state.may_campaign && !matches!(state.mode, TimerMode::Following { .. }));
    }

    /// Restarts an idle follower's Raft timers at `deadline`, unless the leader sends a heartbeat first. openraft's
    /// election timeout has long expired by then, so the follower starts an election right away.
    async fn wake_on_timeout(self: Arc<Self>, deadline: Instant) {
        tokio::time::sleep_until(deadline).await;
        let state = &mut *self.state.lock();
        if matches!(state.mode, TimerMode::Following { heard, timeout, .. } if heard + timeout <= deadline) {
            self.set_mode(state, TimerMode::Awake);
        }
    }

    /// Returns whether every follower has the whole log and has recently answered an ordinary (not quiescent)
    /// heartbeat.
    fn followers_keep_up(&self, metrics: &RaftMetrics<Types>) -> bool {
        let ages = heartbeat_ages(metrics);
        followers(metrics).all(|(replica, _)| {
            metrics.replication.as_ref().and_then(|matched| matched.get(replica)) == Some(&metrics.last_applied)
                && ages.get(replica).is_some_and(|age| *age < self.lease)
        })
    }

    fn has_lease(&self, metrics: &RaftMetrics<Types>) -> bool {
        metrics.last_quorum_acked.is_some_and(|acked| openraft::Instant::elapsed(&*acked) < self.lease)
    }

    /// Records that the group is in use, and restarts the timers of a quiescent leader.
    pub(crate) fn wake_leader(&self) {
        let state = &mut *self.state.lock();
        state.used = true;
        if matches!(state.mode, TimerMode::Leading { .. }) {
            self.set_mode(state, TimerMode::Awake);
        }
    }

    /// Restarts the timers of a quiescent follower.
    pub(super) fn wake_follower(&self) {
        let state = &mut *self.state.lock();
        if matches!(state.mode, TimerMode::Following { .. }) {
            self.set_mode(state, TimerMode::Awake);
        }
    }

    /// Returns whether this leader has just restarted its timers after an idle period, and has not renewed its lease
    /// yet.
    pub(super) fn awaits_lease(&self) -> bool {
        self.waking.load(Ordering::Acquire) && !self.has_lease(&self.metrics.borrow_watched())
    }

    /// Handles a heartbeat from an idle leader whose log ends at `last`, and stops this replica's Raft timers. Returns
    /// false and does nothing unless this replica follows that leader and has applied exactly that log.
    pub(super) fn accept_heartbeat(&self, last: Position) -> bool {
        let metrics = self.metrics.borrow_watched();
        if stable_log_end(&metrics) != Some(last) {
            return false;
        }
        let state = &mut *self.state.lock();
        match &mut state.mode {
            TimerMode::Starting | TimerMode::SoleMember | TimerMode::Leading { .. } => return false,
            TimerMode::Following { last: known, heard, .. } => (*known, *heard) = (last, Instant::now()),
            TimerMode::Awake => {
                // As in openraft: the leader's lease, and then a random wait.
                let timeout = self.election_max + rand::random_range(self.election_min..=self.election_max);
                self.set_mode(state, TimerMode::Following { last, heard: Instant::now(), timeout });
            }
        }
        true
    }

    /// Records that a follower has accepted the quiescent heartbeat that was `sent` at that time.
    pub(crate) fn record_acceptance(&self, follower: u64, sent: Instant) {
        let mut state = self.state.lock();
        let newest = state.accepted.entry(follower).or_insert(sent);
        *newest = sent.max(*newest);
    }

    /// Returns whether quiescent heartbeats show that the leader is alive. Votes are then refused, so that one replica
    /// with a broken link cannot depose it.
    pub(super) fn has_live_leader(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let state = self.state.lock();
        let is_recent = |time: &Instant| time.elapsed() < self.election_max;
        match state.mode {
            TimerMode::Following { last, heard, .. } => stable_log_end(&metrics) == Some(last) && is_recent(&heard),
            _ => metrics.state.is_leader() && state.accepted.values().any(is_recent),
        }
    }

    /// Returns the time since each replica last responded to this leader, through either kind of heartbeat.
    pub(super) fn contact_ages(&self, metrics: &RaftMetrics<Types>) -> BTreeMap<u64, Duration> {
        let mut ages = heartbeat_ages(metrics);
        #[cfg(test)]
        if crate::tests::simulation::rules::SafetyRule::QuiescentFollowersAreAlive.is_broken() {
            return ages;
        }
        for (replica, sent) in &self.state.lock().accepted {
            ages.entry(*replica).and_modify(|age| *age = sent.elapsed().min(*age));
        }
        ages
    }

    /// Returns whether the timers are stopped.
    #[cfg(test)]
    pub(crate) fn is_quiescent(&self) -> bool {
        !matches!(self.state.lock().mode, TimerMode::Starting | TimerMode::Awake)
    }
}

/// Returns the position of the last log entry if the replica has nothing left to do: it is running, has applied that
/// entry, and the current leader wrote the entry in the current term. Otherwise returns `None`.
fn stable_log_end(metrics: &RaftMetrics<Types>) -> Option<Position> {
    let last = position(metrics.last_applied.as_ref()?);
    let is_current = metrics.current_term == last.term && metrics.current_leader == Some(last.node);
    (metrics.running_state.is_ok() && is_current && metrics.last_log_index == Some(last.index)).then_some(last)
}

/// Returns the other members of the group, with or without a vote.
fn followers(metrics: &RaftMetrics<Types>) -> impl Iterator<Item = (&u64, &Member)> {
    metrics.membership_config.membership().nodes().filter(|(replica, _)| **replica != metrics.id)
}

/// Returns how long ago each replica answered a Raft message of this leader.
fn heartbeat_ages(metrics: &RaftMetrics<Types>) -> BTreeMap<u64, Duration> {
    let responses = metrics.heartbeat.iter().flatten();
    responses.filter_map(|(replica, at)| Some((*replica, openraft::Instant::elapsed(&**at.as_ref()?)))).collect()
}
