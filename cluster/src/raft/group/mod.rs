//! The handle to one replica of a Raft group, through which the rest of the crate proposes, reads and changes
//! membership.

mod calls;
mod proposal;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use model::VgroupId;
use model::catalog::is_witness;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResult;
use openraft::{LinearizerOption, Raft, ServerState};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::catch_up::CatchUp;
use super::config::build_config;
use super::failover::{ReadLease, announced_lease, watch_leader};
use super::log_holds::LogHolds;
use super::log_store::LogStore;
use super::machine::{MachineAdapter, StateMachine};
use super::network::ConnectionFactory;
use super::quiescence::Quiescence;
use super::runtime::SharedTask;
use super::snapshot_sender::SnapshotTransfers;
use super::types::{LogId, Member, Types, Vote};
use super::unreachable_leader::LeaderWatch;
use super::witness_gate::{GateTimeouts, LeaderView, WitnessGate};
use crate::Settings;
use crate::peers::Network;
use crate::raft::snapshot_inbox::SnapshotInbox;
use crate::unsynced_marker::UnsyncedMarker;
use crate::world::spawn_critical;

/// The percentage of a lease for which the leader relies on it. The rest is a margin for clock drift.
const LEASE_PERCENT: u32 = 80;

/// The initial backoff between the election attempts of a new group. Without backoff, each attempt could replace the
/// previous one before a busy machine has responded.
const CAMPAIGN_PAUSE_MIN: Duration = Duration::from_millis(50);
/// The maximum backoff between the election attempts of a new group.
const CAMPAIGN_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The time that each replica of a new group waits after the previous one before it tries to initialize the group
/// itself.
const BOOTSTRAP_STAGGER: Duration = Duration::from_secs(3);

/// The reason why a proposal or a read barrier failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ProposeError {
    /// This replica is not the leader, so nothing happened. Contains the leader, if it is known.
    #[error("this replica is not the leader")]
    NotLeader(Option<Member>),
    /// The entry was proposed, but this replica does not know whether it was committed.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// This replica has stopped because its disk failed or the dnode is shutting down. Nothing happened.
    #[error("this replica has stopped: {0}")]
    Stopped(String),
}

/// A proposal whose result has not arrived yet.
pub(crate) struct PendingProposal(tokio::sync::oneshot::Receiver<ClientWriteResult<Types>>);

/// One replica of a Raft group.
pub(crate) struct Group {
    pub(crate) id: VgroupId,
    pub(crate) replica: u64,
    pub(crate) store: LogStore,
    pub(super) raft: Raft<Types, MachineAdapter>,
    /// The time after a replica's last response for which this leader counts it as reachable.
    pub(super) lease: Duration,
    /// The time after a quorum's last response for which this leader serves reads without asking again.
    read_period: Duration,
    pub(super) read_lease: ReadLease,
    pub(super) leader_watch: LeaderWatch,
    pub(super) network: Arc<dyn Network>,
    pub(crate) quiescence: Arc<Quiescence>,
    /// In a group with several replicas, no vote is granted before this time, because a previous leader may still hold
    /// its lease.
    votes_from: Instant,
    pub(super) unsynced: Arc<UnsyncedMarker>,
    /// Restricts voting while this replica may have lost log entries, as after a power failure. With `Some(end)` it
    /// votes only for candidates whose log reaches `end`, and with `None` for nobody.
    vote_floor: Mutex<Option<Option<LogId>>>,
    pub(super) holds: Arc<LogHolds>,
    pub(crate) inbox: Arc<SnapshotInbox>,
    /// The snapshots that are being sent to other replicas.
    pub(crate) transfers: Arc<SnapshotTransfers>,
    role_ms: AtomicI64,
    catch_up: Mutex<CatchUp>,
    /// Set when shutdown begins. Messages are then rejected, because openraft would log an error for each one.
    stopping: AtomicBool,
    #[cfg(test)]
    gate: Arc<WitnessGate>,
}

/// The membership of a group as of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Members {
    /// The log entry that established this membership.
    pub(crate) at: Option<LogId>,
    pub(crate) voters: BTreeSet<u64>,
    /// All members, both voters and learners.
    pub(crate) all: BTreeSet<u64>,
    /// Whether a change of voters is half done (joint consensus). If the leader that started it is gone, the change
    /// does not finish by itself.
    pub(crate) joint: bool,
}

/// A change to the membership of a group.
#[derive(Clone, Debug)]
pub(crate) enum MembershipChange {
    /// Adds these replicas as learners, which do not vote.
    AddLearners(BTreeMap<u64, Member>),
    /// Promotes these learners to voters.
    AddVoters(BTreeSet<u64>),
    /// Replaces the set of voters. Former voters leave the group.
    SetVoters(BTreeSet<u64>),
    /// Demotes these voters to learners.
    DemoteVoters(BTreeSet<u64>),
    /// Removes these learners from the group.
    RemoveLearners(BTreeSet<u64>),
    /// Updates the endpoints of these members.
    SetEndpoints(BTreeMap<u64, Member>),
    /// Completes a half-done change of voters. Former voters leave the group.
    FinishJoint,
}

/// The components from which a [`Group`] is started.
pub(crate) struct GroupParts {
    pub(crate) id: VgroupId,
    pub(crate) replica: u64,
    pub(crate) store: LogStore,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) unsynced: Arc<UnsyncedMarker>,
    pub(crate) inbox: SnapshotInbox,
}

impl Group {
    /// Starts a replica. A sole voter campaigns immediately, because no other replica can be the leader.
    pub(crate) async fn start(parts: GroupParts, settings: &Settings) -> io::Result<Arc<Self>> {
        let GroupParts { id, replica, store, machine, network, unsynced, inbox } = parts;
        let config = build_config(settings, id, replica).map_err(io::Error::other)?;

        // A replica that has never voted has not granted any lease.
        let state = store.log().state();
        let lease_ms = if state.vote.is_none() { 0 } else { settings.election_max_ms };
        let holds = Arc::new(LogHolds::new(state.purged.map_or(0, |purged| purged.index + 1)));
        // A dnode cannot start without the catalog, so that is never slowed down.
        let bytes_per_second = if id == VgroupId::MNODE { 0 } else { settings.move_bytes_per_second };
        let transfers = Arc::new(SnapshotTransfers::new(bytes_per_second));

        let lease = Duration::from_millis(settings.election_max_ms) * LEASE_PERCENT / 100;
        let gate = Arc::new(WitnessGate::new(
            replica,
            GateTimeouts {
                first_response: Duration::from_millis(settings.heartbeat_ms),
                no_response: lease,
                no_progress: Duration::from_millis(settings.leader_wait_ms / 2),
            },
        ));

        let log = store.log().clone();
        let waking = Arc::new(AtomicBool::new(false));
        let connections = ConnectionFactory {
            group: id,
            network: network.clone(),
            read_lease: announced_lease(settings),
            transfers: transfers.clone(),
            holds: holds.clone(),
            gate: gate.clone(),
            log,
            waking: waking.clone(),
        };
        let start = Box::pin(Raft::new(replica, config, connections, store.clone(), MachineAdapter(machine)));
        let raft = SharedTask::start().adopt_spawns(start).await.map_err(io::Error::other)?;

        // The gate reads the leader's progress from openraft, which could only be created after the gate.
        let quiescence = Arc::new(Quiescence::new(raft.clone(), settings, lease, waking));
        let metrics = raft.metrics();
        let weak_quiescence = Arc::downgrade(&quiescence);
        gate.set_view_source(Box::new(move || {
            weak_quiescence
                .upgrade()
                .and_then(|quiescence| LeaderView::from_metrics(&metrics.borrow_watched(), &quiescence))
        }));

        let group = Arc::new(Self {
            id,
            replica,
            store,
            raft,
            lease,
            read_period: announced_lease(settings) * LEASE_PERCENT / 100,
            read_lease: ReadLease::new(settings),
            leader_watch: LeaderWatch::default(),
            network: network.clone(),
            quiescence,
            votes_from: Instant::now() + Duration::from_millis(lease_ms),
            unsynced,
            vote_floor: Mutex::new(None),
            holds,
            inbox: Arc::new(inbox),
            transfers,
            role_ms: AtomicI64::new(0),
            catch_up: Mutex::default(),
            stopping: AtomicBool::new(false),
            #[cfg(test)]
            gate,
        });

        group.campaign_if_sole_voter().await?;
        group.wait_for_old_leases();
        spawn_critical("failover", watch_leader(Arc::downgrade(&group), network, group.read_lease.subscribe()));
        Ok(group)
    }

    /// Delays this replica's own campaigns while a previous leader may still hold its lease. A sole voter does not
    /// wait.
    fn wait_for_old_leases(self: &Arc<Self>) {
        if self.is_sole_voter() || self.votes_from <= Instant::now() {
            return;
        }
        self.quiescence.set_may_campaign(false);
        let group = Arc::downgrade(self);
        let until = self.votes_from;
        spawn_critical("election", async move {
            tokio::time::sleep_until(until).await;
            if let Some(group) = group.upgrade()
                && !group.unsynced.is_set()
            {
                group.allow_campaigns();
            }
        });
    }

    /// Enables elections on this replica, unless it is a witness.
    pub(super) fn allow_campaigns(&self) {
        self.quiescence.set_may_campaign(!is_witness(self.replica));
    }

    /// Initializes the membership of a new group. The replicas try one after another. `before` is the number of
    /// replicas ahead of this one.
    ///
    /// The first replica initializes immediately. The others wait for their turn, and skip it if they have received a
    /// log entry by then. Initializing starts an election, which would needlessly depose an existing leader.
    pub(crate) async fn bootstrap(self: &Arc<Self>, members: BTreeMap<u64, Member>, before: u32) -> io::Result<()> {
        if self.store.log().state().vote.is_some() {
            return self.initialize(members).await;
        }
        if before == 0 {
            self.initialize(members).await?;
            if !self.is_sole_voter() {
                self.campaign_first();
            }
            return Ok(());
        }
        let group = Arc::downgrade(self);
        spawn_critical("election", async move {
            tokio::time::sleep(BOOTSTRAP_STAGGER * before).await;
            if let Some(group) = group.upgrade()
                && group.last_position().is_none()
                && let Err(error) = group.initialize(members).await
            {
                tracing::warn!(group = %group.id, %error, "could not initialize a new Raft group on this dnode");
            }
        });
        Ok(())
    }

    /// Initializes the group's membership, unless it already has one. Any initial member may call this, because all
    /// pass the same members.
    pub(crate) async fn initialize(&self, members: BTreeMap<u64, Member>) -> io::Result<()> {
        match self.raft.initialize(members).await {
            Ok(()) => {}
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
        self.campaign_if_sole_voter().await
    }

    async fn campaign_if_sole_voter(&self) -> io::Result<()> {
        if self.is_sole_voter() {
            self.quiescence.set_may_campaign(true);
            return self.raft.trigger().elect(false).await.map_err(io::Error::other);
        }
        if self.unsynced.is_set() {
            self.quiescence.set_may_campaign(false);
        }
        Ok(())
    }

    /// Starts elections until a new group has a leader, instead of waiting for an election timeout. Call this on a
    /// replica that can win. It retries because the other replicas may not be open yet.
    pub(crate) fn campaign_first(self: &Arc<Self>) {
        let group = Arc::downgrade(self);
        spawn_critical("election", async move {
            let mut pause = CAMPAIGN_PAUSE_MIN;
            loop {
                let Some(group) = group.upgrade() else { return };
                if group.leader().is_some() || group.raft.trigger().elect(true).await.is_err() {
                    return;
                }
                drop(group);
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(CAMPAIGN_PAUSE_MAX);
            }
        });
    }

    /// Returns whether this replica is the only voter.
    pub(crate) fn is_sole_voter(&self) -> bool {
        // Every request asks this, and openraft builds several sets to list the voters.
        let membership = Arc::clone(&self.raft.metrics().borrow_watched().membership_config);
        membership.nodes().map(|(replica, _)| *replica).eq([self.replica]) || membership.voter_ids().eq([self.replica])
    }

    /// Wakes a leader whose timers were stopped because the group was idle, and waits until it has renewed its lease.
    /// openraft rejects new entries without one.
    async fn wake_for_write(&self) -> Result<(), ProposeError> {
        self.quiescence.wake_leader();
        if self.quiescence.awaits_lease() {
            Box::pin(self.read_barrier()).await?;
        }
        Ok(())
    }

    /// Waits until this replica has applied everything that was committed before the call, and returns that read index.
    /// Fails unless this replica is the leader.
    pub(crate) async fn read_barrier(&self) -> Result<u64, ProposeError> {
        // A follower does not ask openraft, which may be waiting for a full disk.
        if !self.is_leader() && self.is_running() {
            return Err(ProposeError::NotLeader(self.leader()));
        }
        self.quiescence.wake_leader();
        let period = self.read_period;
        #[cfg(test)]
        let period = match crate::tests::simulation::rules::SafetyRule::ReadsEndWithTheLease.is_broken() {
            true => self.lease,
            false => period,
        };
        let option = LinearizerOption::new(Some(period), true).with_wait_timeout(self.lease);
        // While the lease lasts, this needs no message to openraft's task.
        let confirm = async { Ok(self.raft.get_local_read_linearizer(option).await?.await_ready(&self.raft).await?) };
        match confirm.await {
            Ok(read) => Ok(read.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ProposeError::NotLeader(forward.leader_node))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ProposeError::NotLeader(None)),
            Err(RaftError::Fatal(fatal)) => Err(ProposeError::Stopped(fatal.to_string())),
        }
    }

    /// Waits until this replica has applied `index`. Returns `false` if that takes longer than `limit`.
    pub(crate) async fn wait_applied(&self, index: u64, limit: Duration) -> bool {
        self.raft.wait(Some(limit)).applied_index_at_least(Some(index), "applied").await.is_ok()
    }

    /// Returns whether this replica believes that it is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// Returns whether the replica is running, which means neither stopped nor halted by a disk failure.
    pub(crate) fn is_running(&self) -> bool {
        self.raft.metrics().borrow_watched().running_state.is_ok()
    }

    /// Returns the fatal error that stopped the replica, if any, and whether it was a panic in openraft.
    pub(crate) fn fatal_error(&self) -> Option<(String, bool)> {
        let state = self.raft.metrics().borrow_watched().running_state.clone();
        state.err().map(|fatal| (fatal.to_string(), matches!(fatal, openraft::errors::Fatal::Panicked)))
    }

    /// Returns the current leader, if this replica knows it.
    pub(crate) fn leader(&self) -> Option<Member> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        metrics.membership_config.membership().get_node(&leader).cloned()
    }

    /// Returns the replica's role for display: `leader`, `follower`, `candidate`, `learner`, `offline`, `arb` for a
    /// witness, or `unsynced` if it may have lost acknowledged entries.
    pub(crate) fn role(&self) -> &'static str {
        if !self.is_running() {
            return "offline";
        }
        if self.unsynced.is_set() && !self.is_sole_voter() {
            return "unsynced";
        }
        if is_witness(self.replica) {
            return "arb";
        }
        match self.raft.server_metrics().borrow_watched().state {
            ServerState::Leader => "leader",
            ServerState::Candidate => "candidate",
            ServerState::Learner => "learner",
            ServerState::Follower => "follower",
            ServerState::Shutdown => "offline",
        }
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied_index(&self) -> u64 {
        self.raft.data_metrics().borrow_watched().last_applied.as_ref().map_or(0, |id| id.index)
    }

    /// Returns whether this replica leads, or has applied what its leader had committed a moment ago.
    pub(crate) fn has_caught_up(&self) -> bool {
        let applied = self.applied_index();
        self.is_leader() || self.catch_up.lock().is_current(applied, Instant::now())
    }

    /// Returns whether a quorum has recently responded to this leader, through either kind of heartbeat.
    pub(crate) fn reaches_quorum(&self) -> bool {
        let ages = self.contact_ages();
        let voters = self.voters();
        let responds =
            |voter: &&u64| **voter == self.replica || ages.get(voter).is_some_and(|age| *age < self.lease * 4);
        2 * voters.iter().filter(responds).count() > voters.len()
    }

    /// Returns the time of the last role change, in milliseconds since the epoch.
    pub(crate) fn role_ms(&self) -> i64 {
        self.role_ms.load(Ordering::Relaxed)
    }

    /// Records `now_ms` as the time of the last role change.
    pub(crate) fn record_role_change(&self, now_ms: i64) {
        self.role_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Notifies openraft that the state machine has flushed to disk, which allows a purge up to that state.
    pub(crate) async fn notify_flushed(&self) -> io::Result<()> {
        self.raft.trigger().snapshot().await.map_err(io::Error::other)
    }

    /// Stops the replica. Proposals in progress end with an unknown outcome.
    pub(crate) async fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = %self.id, %error, "Raft group did not shut down cleanly");
        }
        self.inbox.close();
    }

    /// Changes the membership, provided that it still equals `seen`. Fails unless this replica is the leader.
    ///
    /// A change of voters goes through joint consensus, during which [`Members::joint`] is true.
    pub(crate) async fn change_membership(&self, change: MembershipChange, seen: &Members) -> io::Result<()> {
        use openraft::ChangeMembers;
        let (change, retain) = match change {
            MembershipChange::AddLearners(members) => (ChangeMembers::AddNodes(members), false),
            MembershipChange::AddVoters(voters) => (ChangeMembers::AddVoterIds(voters), true),
            MembershipChange::SetVoters(voters) => (ChangeMembers::ReplaceAllVoters(voters), false),
            MembershipChange::DemoteVoters(voters) => (ChangeMembers::RemoveVoters(voters), true),
            MembershipChange::SetEndpoints(moved) => (ChangeMembers::SetNodes(moved), true),
            MembershipChange::RemoveLearners(gone) => (ChangeMembers::RemoveNodes(gone), false),
            MembershipChange::FinishJoint => (ChangeMembers::AddVoterIds(BTreeSet::new()), false),
        };
        self.wake_for_write().await.map_err(io::Error::other)?;
        let precondition = openraft::Precondition::LastMembershipLogId { last_membership_log_id: seen.at };
        self.raft.change_membership_if(change, retain, [precondition]).await.map(drop).map_err(io::Error::other)
    }

    /// Returns the membership that this replica knows.
    pub(crate) fn membership(&self) -> Members {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        let membership = stored.membership();
        Members {
            at: *stored.log_id(),
            voters: membership.voter_ids().collect(),
            all: membership.nodes().map(|(replica, _)| *replica).collect(),
            joint: membership.get_joint_config().len() > 1,
        }
    }

    /// Returns the dnode and endpoint of every member, by replica id.
    pub(crate) fn members(&self) -> BTreeMap<u64, Member> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, member)| (*id, member.clone())).collect()
    }

    /// Returns the dnodes and endpoints of the voters.
    pub(crate) fn voting_members(&self) -> Vec<Member> {
        let voters = self.voters();
        self.members().into_iter().filter(|(id, _)| voters.contains(id)).map(|(_, member)| member).collect()
    }

    /// Returns the dnodes and endpoints of all other replicas.
    pub(crate) fn other_members(&self) -> Vec<Member> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.filter(|(replica, _)| **replica != self.replica).map(|(_, member)| member.clone()).collect()
    }

    /// Returns the replica ids of the voters.
    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.raft.voter_ids().collect()
    }

    /// Returns the number of entries that each replica lacks. Only the leader has this information.
    pub(crate) fn lags(&self) -> BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let lag = |matched: &Option<LogId>| last.saturating_sub(matched.as_ref().map_or(0, |matched| matched.index));
        metrics.replication.iter().flatten().map(|(replica, matched)| (*replica, lag(matched))).collect()
    }

    /// Returns the time since each replica last responded. Only the leader has this information.
    pub(crate) fn contact_ages(&self) -> BTreeMap<u64, Duration> {
        self.quiescence.contact_ages(&self.raft.metrics().borrow_watched())
    }

    /// Returns the replicas that have responded recently and are at most `entries` entries behind this leader. A
    /// witness only needs to have responded, because the leader holds entries back from it on purpose.
    pub(crate) fn caught_up_replicas(&self, entries: u64) -> BTreeSet<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let reached = |(replica, matched): &(&u64, &Option<LogId>)| {
            is_witness(**replica) || matched.as_ref().is_some_and(|matched| matched.index + entries >= last)
        };
        let ages = self.quiescence.contact_ages(&metrics);
        let answers = |replica: &u64| ages.get(replica).is_some_and(|age| *age < self.lease * 2);
        let near = metrics.replication.iter().flatten().filter(reached).map(|(replica, _)| *replica);
        near.filter(answers).collect()
    }

    /// Lets a replica that may have lost log entries vote again, but only for candidates whose log reaches `end`.
    pub(super) fn set_vote_floor(&self, end: Option<LogId>) {
        *self.vote_floor.lock() = Some(end);
    }

    /// Starts an election if a pre-vote shows that a quorum would vote for this replica.
    pub(super) async fn campaign(&self) -> io::Result<()> {
        let Some(_order) = self.read_lease.lock_if_expired().await else { return Ok(()) };
        self.raft.trigger().elect(true).await.map_err(io::Error::other)
    }

    /// Returns whether this replica may have lost unsynced entries that it had acknowledged.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.unsynced.is_set()
    }

    /// Returns whether this replica is running and follows the leader that has this vote.
    pub(super) fn follows(&self, leader: Vote) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_running = !self.stopping.load(Ordering::Acquire) && metrics.running_state.is_ok();
        is_running && metrics.vote == leader && metrics.current_leader == Some(leader.leader_id.node_id)
    }

    /// Returns the id and location of the leader, if it is known and is another replica.
    pub(crate) fn leader_id(&self) -> Option<(u64, Member)> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&leader).cloned()?;
        (leader != self.replica).then_some((leader, member))
    }

    /// Calls `changed` whenever the replica's Raft role changes, until the replica stops.
    pub(crate) fn on_role_change<F, Fut>(&self, changed: F)
    where
        F: Fn() -> Fut + Send + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let mut watch = self.raft.server_metrics();
        spawn_critical("role changes", async move {
            let mut state = watch.borrow_watched().state;
            while watch.changed().await.is_ok() {
                let now = watch.borrow_watched().state;
                if now != state {
                    state = now;
                    changed().await;
                }
            }
        });
    }

    /// Returns the current term if this replica is the leader.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        self.is_leader().then(|| self.raft.metrics().borrow_watched().current_term)
    }

    /// Returns the newest term that this replica knows.
    pub(crate) fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// Returns the position of the last entry in the log.
    pub(crate) fn last_position(&self) -> Option<storage::wal::Position> {
        self.store.log().state().last
    }

    /// Makes the leader send entries to the witness without waiting for the data replicas, so that tests can show that
    /// this is unsafe.
    #[cfg(test)]
    pub(crate) fn disable_witness_gate(&self) {
        self.gate.disabled.store(true, Ordering::Release);
    }

    /// Returns the position of the last purged entry.
    #[cfg(test)]
    pub(crate) fn last_purged(&self) -> Option<storage::wal::Position> {
        self.raft.metrics().borrow_watched().purged.as_ref().map(super::types::position)
    }
}
