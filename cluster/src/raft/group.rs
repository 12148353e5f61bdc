//! One replica of one Raft group, as the rest of the room uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use model::VgroupId;
use model::catalog::is_witness;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::{AppendEntriesRequest, ClientWriteResult, VoteRequest, VoteResponse};
use openraft::{Config, LinearizerOption, Raft, ServerState, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::gate::{Gate, Patience, View};
use super::log_store::LogStore;
use super::machine::{Described, Machine, StateMachine};
use super::network::{Links, Received, Snapshot, Transfers};
use super::quiet::Quiescence;
use super::types::{Answer, Command, LogId, Member, SnapshotMeta, Types, Vote, decode, encode};
use crate::Settings;
use crate::peers::{Network, RaftCall};
use crate::raft::inbox::Inbox;
use crate::suspect::Suspicion;

/// Part of an election timeout that a lease may be used for: the rest is for clocks that drift.
const LEASE_PERCENT: u64 = 80;

/// Between the first two campaigns of a new group, and between its later ones: a busy machine answers none in time if the
/// next one always takes its place.
const CAMPAIGN_PAUSE_MIN: Duration = Duration::from_millis(50);
const CAMPAIGN_PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long a founder waits for each one before it.
const FOUND_LATER: Duration = Duration::from_secs(3);

/// Why a group did not do what it was asked.
#[derive(Clone, Debug)]
pub(crate) enum Lost {
    /// Nothing happened: somebody else leads, or nobody does.
    NotLeader(Option<Member>),
    /// It was proposed, and nobody here knows what became of it.
    Unknown(String),
    /// This replica has stopped: its disk failed, or the dnode is going down. Nothing happened.
    Stopped(String),
}

/// The answer to a proposal, once it is there.
pub(crate) struct Pending(tokio::sync::oneshot::Receiver<ClientWriteResult<Types>>);

/// One replica of one group.
pub(crate) struct Group {
    pub(crate) id: VgroupId,
    pub(crate) replica: u64,
    pub(crate) store: LogStore,
    pub(super) raft: Raft<Types, Machine>,
    pub(super) lease: Duration,
    pub(crate) quiescence: Arc<Quiescence>,
    /// No vote is granted before this in a group larger than one: an old leader may still use its lease.
    votes_from: Instant,
    pub(super) suspicion: Arc<Suspicion>,
    /// Where a candidate's log must end at least to get the vote of this suspect; None: it votes for nobody.
    votes_for: Mutex<Option<Option<LogId>>>,
    inbox: Inbox,
    /// Snapshots that are on their way to other replicas.
    pub(crate) transfers: Arc<Transfers>,
    role_ms: AtomicI64,
    /// It has begun to stop: openraft would log an error for each message that still comes.
    stopping: AtomicBool,
    #[cfg(test)]
    gate: Arc<Gate>,
}

/// Who is in a group, as of one entry of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Members {
    /// The entry that says so.
    pub(crate) at: Option<LogId>,
    pub(crate) voters: BTreeSet<u64>,
    /// With or without a vote.
    pub(crate) all: BTreeSet<u64>,
    /// A change of the voters is half done, and whoever made it may be gone: then nobody else ends it.
    pub(crate) joint: bool,
}

/// A change of the members of a group.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// These follow, without a vote.
    Follow(BTreeMap<u64, Member>),
    /// These, who follow, have a vote too.
    AddVoters(BTreeSet<u64>),
    /// These vote, and nobody else; who loses the vote is no longer of the group.
    Voters(BTreeSet<u64>),
    /// These only follow from now on.
    FollowersOnly(BTreeSet<u64>),
    /// These, who have no vote, are no longer of the group.
    Forget(BTreeSet<u64>),
    /// These are at other endpoints than the members know.
    Rename(BTreeMap<u64, Member>),
    /// End a change that is half done. Who loses the vote is no longer of the group.
    Finish,
}

/// What a group is made of.
pub(crate) struct Parts {
    pub(crate) id: VgroupId,
    pub(crate) replica: u64,
    pub(crate) store: LogStore,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) suspicion: Arc<Suspicion>,
    pub(crate) inbox: Inbox,
}

/// How openraft is set up, the same for every group. A witness never campaigns: it has nothing to serve.
fn config(settings: &Settings, replica: u64) -> Result<Arc<Config>, String> {
    let config = Config {
        cluster_name: "marigraph".to_owned(),
        heartbeat_interval: settings.heartbeat_ms,
        election_timeout_min: settings.election_min_ms,
        election_timeout_max: settings.election_max_ms,
        install_snapshot_timeout: 600_000,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        max_payload_entries: 64,
        enable_elect: !is_witness(replica),
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(restores_leaders()),
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| error.to_string())
}

/// Whether a leader that starts again leads at once. Never: after a power loss it would give the ids of entries that it has
/// lost to other ones, and replicas would differ without anybody noticing.
fn restores_leaders() -> bool {
    #[cfg(test)]
    return crate::tests::simulation::rules::Rule::LeadersStartAsFollowers.is_broken();
    #[cfg(not(test))]
    false
}

impl Group {
    /// Starts a replica. A single voter campaigns at once: nobody else could be leading.
    pub(crate) async fn start(parts: Parts, settings: &Settings) -> io::Result<Arc<Self>> {
        let Parts { id, replica, store, machine, network, suspicion, inbox } = parts;
        let config = config(settings, replica).map_err(io::Error::other)?;
        // A replica without a past has promised nobody a lease.
        let state = store.log().state();
        let lease_ms = if state.vote.is_none() { 0 } else { settings.election_max_ms };
        let transfers = Arc::new(Transfers::new(settings.move_bytes_per_second));
        let lease = Duration::from_millis(settings.election_max_ms * LEASE_PERCENT / 100);
        let gate = Arc::new(Gate::new(
            replica,
            Patience {
                first: Duration::from_millis(settings.heartbeat_ms),
                silence: lease,
                standstill: Duration::from_millis(settings.leader_wait_ms / 2),
            },
        ));
        let (log, waking) = (store.log().clone(), Arc::new(AtomicBool::new(false)));
        let links =
            Links { group: id, network, transfers: transfers.clone(), gate: gate.clone(), log, waking: waking.clone() };
        let raft =
            Raft::new(replica, config, links, store.clone(), Machine(machine)).await.map_err(io::Error::other)?;
        let quiescence = Arc::new(Quiescence::new(raft.clone(), settings, lease, waking));
        let (metrics, weak) = (raft.metrics(), Arc::downgrade(&quiescence));
        gate.watch_by(Box::new(move || weak.upgrade().and_then(|quiet| View::of(&metrics.borrow_watched(), &quiet))));
        let group = Arc::new(Self {
            id,
            replica,
            store,
            raft,
            lease,
            quiescence,
            votes_from: Instant::now() + Duration::from_millis(lease_ms),
            suspicion,
            votes_for: Mutex::new(None),
            inbox,
            transfers,
            role_ms: AtomicI64::new(0),
            stopping: AtomicBool::new(false),
            #[cfg(test)]
            gate,
        });
        group.campaign_if_alone().await?;
        group.wait_for_old_leases();
        Ok(group)
    }

    /// In a group larger than one it does not vote for itself either, while an old leader may use its lease.
    fn wait_for_old_leases(self: &Arc<Self>) {
        if self.alone() || self.votes_from <= Instant::now() {
            return;
        }
        self.raft.runtime_config().elect(false);
        let (group, until) = (Arc::downgrade(self), self.votes_from);
        tokio::spawn(async move {
            tokio::time::sleep_until(until).await;
            if let Some(group) = group.upgrade()
                && !group.suspicion.is_suspect()
            {
                group.allow_campaigns();
            }
        });
    }

    pub(super) fn allow_campaigns(&self) {
        self.raft.runtime_config().elect(!is_witness(self.replica));
    }

    /// Makes the group's first membership, if it has none: the first founder at once, the others one after the other if by
    /// then they have heard of none. They all say the same, but each campaigns for it with a first entry of its own, and who
    /// comes late would only depose the leader.
    pub(crate) async fn found(self: &Arc<Self>, members: BTreeMap<u64, Member>, before: u32) -> io::Result<()> {
        if self.store.log().state().vote.is_some() {
            return self.initialize(members).await;
        }
        if before == 0 {
            self.initialize(members).await?;
            if !self.alone() {
                self.campaign_first();
            }
            return Ok(());
        }
        let group = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::time::sleep(FOUND_LATER * before).await;
            if let Some(group) = group.upgrade()
                && group.last().is_none()
                && let Err(error) = group.initialize(members).await
            {
                tracing::warn!(group = %group.id, %error, "a new group was not founded here");
            }
        });
        Ok(())
    }

    /// Makes the group's first membership, if it has none. Every first member may do so: they say the same.
    pub(crate) async fn initialize(&self, members: BTreeMap<u64, Member>) -> io::Result<()> {
        match self.raft.initialize(members).await {
            Ok(()) => {}
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
        self.campaign_if_alone().await
    }

    async fn campaign_if_alone(&self) -> io::Result<()> {
        if self.alone() {
            self.raft.runtime_config().elect(true);
            return self.raft.trigger().elect(false).await.map_err(io::Error::other);
        }
        if self.suspicion.is_suspect() {
            self.raft.runtime_config().elect(false);
        }
        Ok(())
    }

    /// Campaigns at once, and again until somebody leads: a new group need not wait for the silence of a leader that it has
    /// never had. For the replica that can win; the others may not be open yet.
    pub(crate) fn campaign_first(self: &Arc<Self>) {
        let group = Arc::downgrade(self);
        tokio::spawn(async move {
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

    /// Whether this replica is the only voter.
    pub(crate) fn alone(&self) -> bool {
        self.raft.voter_ids().eq([self.replica])
    }

    /// Wakes a quiet leader and waits for its lease, without which openraft refuses new entries.
    async fn wake_for_write(&self) -> Result<(), Lost> {
        self.quiescence.wake_leader();
        if self.quiescence.awaits_lease() {
            Box::pin(self.barrier()).await?;
        }
        Ok(())
    }

    /// Puts an entry at the end of the log. Proposals of one caller keep their order. `Err` means that nothing was
    /// proposed.
    pub(crate) async fn propose(&self, command: Bytes) -> Result<Pending, Lost> {
        self.wake_for_write().await?;
        let (responder, answer) = ProgressResponder::complete_only();
        match self.raft.client_write_ff(Command(command), Some(responder)).await {
            Ok(()) => Ok(Pending(answer)),
            Err(fatal) => Err(Lost::Stopped(fatal.to_string())),
        }
    }

    /// Waits for the answer to what this replica proposed. What is slow is waited for; but a leader that no majority
    /// answers may wait for ever: from `deadline` on it is [`Lost::Unknown`] what became of the proposal.
    pub(crate) async fn answer_to(&self, pending: Pending, deadline: Instant) -> Result<(u64, Answer), Lost> {
        let mut answer = std::pin::pin!(pending.answer());
        let mut look = deadline;
        loop {
            match tokio::time::timeout_at(look, &mut answer).await {
                // The stop cut of an archive has only what was applied before the stop.
                Ok(Ok(_)) if self.stopping.load(Ordering::Acquire) => {
                    return Err(Lost::Unknown("the replica has stopped".to_owned()));
                }
                Ok(answer) => return answer,
                Err(_) if self.is_heard() => look = Instant::now() + self.lease,
                Err(_) => return Err(Lost::Unknown("no majority of the replicas answers".to_owned())),
            }
        }
    }

    /// Whether this replica leads and a majority has answered it lately.
    fn is_heard(&self) -> bool {
        let metrics = self.raft.metrics();
        let acked = metrics.borrow_watched().last_quorum_acked;
        self.alone() || acked.is_some_and(|acked| openraft::Instant::elapsed(&*acked) < self.lease * 2)
    }

    /// Returns when everything that was committed before the call is applied here. Only a leader can know.
    pub(crate) async fn barrier(&self) -> Result<u64, Lost> {
        self.quiescence.wake_leader();
        let option = LinearizerOption::new(Some(self.lease), true).with_wait_timeout(self.lease);
        match self.raft.ensure_linearizable(option).await {
            Ok(read) => Ok(read.index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(Lost::NotLeader(forward.leader_node))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(Lost::NotLeader(None)),
            Err(RaftError::Fatal(fatal)) => Err(Lost::Stopped(fatal.to_string())),
        }
    }

    /// Returns when `index` is applied here, or `false` after `limit`.
    pub(crate) async fn applied(&self, index: u64, limit: Duration) -> bool {
        self.raft.wait(Some(limit)).applied_index_at_least(Some(index), "applied").await.is_ok()
    }

    /// Whether this replica leads, to its own knowledge.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// Whether the replica is alive: not stopped, and not halted by its disk.
    pub(crate) fn running(&self) -> bool {
        self.raft.metrics().borrow_watched().running_state.is_ok()
    }

    /// Why the replica has stopped by itself, and whether openraft could not make sense of what it found.
    pub(crate) fn fatal(&self) -> Option<(String, bool)> {
        let state = self.raft.metrics().borrow_watched().running_state.clone();
        state.err().map(|fatal| (fatal.to_string(), matches!(fatal, openraft::errors::Fatal::Panicked)))
    }

    /// Where the leader is, to this replica's knowledge.
    pub(crate) fn leader(&self) -> Option<Member> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        metrics.membership_config.membership().get_node(&leader).cloned()
    }

    /// leader, follower, candidate or learner; `arb` of a witness; `unsynced` while it is suspect.
    pub(crate) fn role(&self) -> &'static str {
        if !self.running() {
            return "offline";
        }
        if self.suspicion.is_suspect() && !self.alone() {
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

    /// Index of the last applied entry.
    pub(crate) fn applied_index(&self) -> u64 {
        self.raft.data_metrics().borrow_watched().last_applied.as_ref().map_or(0, |id| id.index)
    }

    /// Milliseconds since the epoch of the last change of role.
    pub(crate) fn role_ms(&self) -> i64 {
        self.role_ms.load(Ordering::Relaxed)
    }

    /// Notes that the role has just changed.
    pub(crate) fn role_changed(&self, now_ms: i64) {
        self.role_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Tells openraft that the state machine has a new state on disk, so that the log before it may be purged.
    pub(crate) async fn flushed(&self) -> io::Result<()> {
        self.raft.trigger().snapshot().await.map_err(io::Error::other)
    }

    /// Stops the replica. Proposals that are under way end as unknown.
    pub(crate) async fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = %self.id, %error, "a Raft group did not stop in order");
        }
    }

    /// Changes the members if they are still those that were `seen`. Only a leader can. A change of voters is first
    /// one to both sets, then to the new one: [`Members::joint`] says that it is half done.
    pub(crate) async fn change(&self, change: Change, seen: &Members) -> io::Result<()> {
        use openraft::ChangeMembers;
        let (change, retain) = match change {
            Change::Follow(members) => (ChangeMembers::AddNodes(members), false),
            Change::AddVoters(voters) => (ChangeMembers::AddVoterIds(voters), true),
            Change::Voters(voters) => (ChangeMembers::ReplaceAllVoters(voters), false),
            Change::FollowersOnly(voters) => (ChangeMembers::RemoveVoters(voters), true),
            Change::Rename(moved) => (ChangeMembers::SetNodes(moved), true),
            Change::Forget(gone) => (ChangeMembers::RemoveNodes(gone), false),
            Change::Finish => (ChangeMembers::AddVoterIds(BTreeSet::new()), false),
        };
        self.wake_for_write().await.map_err(|lost| io::Error::other(format!("{lost:?}")))?;
        let still = openraft::Precondition::LastMembershipLogId { last_membership_log_id: seen.at };
        self.raft.change_membership_if(change, retain, [still]).await.map(drop).map_err(io::Error::other)
    }

    /// Who is in the group, to this replica's knowledge.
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

    /// Where all replicas are.
    pub(crate) fn members(&self) -> BTreeMap<u64, Member> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, member)| (*id, member.clone())).collect()
    }

    /// Where those are that have a vote.
    pub(crate) fn voting(&self) -> Vec<Member> {
        let voters = self.voters();
        self.members().into_iter().filter(|(id, _)| voters.contains(id)).map(|(_, member)| member).collect()
    }

    /// Where the other replicas are.
    pub(crate) fn others(&self) -> Vec<Member> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.filter(|(replica, _)| **replica != self.replica).map(|(_, member)| member.clone()).collect()
    }

    /// Who has a vote.
    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.raft.voter_ids().collect()
    }

    /// Entries that each other replica lacks, to the knowledge of this one, which leads.
    pub(crate) fn lags(&self) -> BTreeMap<u64, u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let lag = |matched: &Option<LogId>| last.saturating_sub(matched.as_ref().map_or(0, |matched| matched.index));
        metrics.replication.iter().flatten().map(|(replica, matched)| (*replica, lag(matched))).collect()
    }

    /// How long ago each other replica was heard, to the knowledge of this one, which leads.
    pub(crate) fn heard(&self) -> BTreeMap<u64, Duration> {
        self.quiescence.contact_ages(&self.raft.metrics().borrow_watched())
    }

    /// The replicas that answer and have at most `entries` entries less than this one, which leads. A witness has what it is to
    /// have.
    pub(crate) fn caught_up(&self, entries: u64) -> BTreeSet<u64> {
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

    /// Answers a message of another replica.
    pub(crate) async fn answer(&self, call: RaftCall) -> io::Result<Vec<u8>> {
        if self.stopping.load(Ordering::Acquire) {
            return Err(io::Error::other("the replica stops"));
        }
        let failed = |error: RaftError<Types>| io::Error::other(error);
        let bytes = match call {
            RaftCall::Append(rpc) => {
                let response = self.raft.append_entries(decode(&rpc)?).await.map_err(failed)?;
                encode(&response)
            }
            RaftCall::Vote(rpc) => encode(&self.vote(decode(&rpc)?, false).await?),
            RaftCall::PreVote(rpc) => encode(&self.vote(decode(&rpc)?, true).await?),
            RaftCall::Transfer(_) if self.suspicion.is_suspect() || is_witness(self.replica) => {
                return Err(io::Error::other("a suspect replica does not lead, nor does a witness"));
            }
            RaftCall::Transfer(rpc) => {
                let answer = self.raft.handle_transfer_leader(decode(&rpc)?).await.map_err(io::Error::other)?;
                encode(&answer)
            }
            RaftCall::SnapshotPart(part) => {
                self.inbox.take(&part)?;
                encode(&())
            }
            RaftCall::SnapshotInstall { transfer, vote, meta, parts } => {
                let (vote, meta): (Vote, SnapshotMeta) = (decode(&vote)?, decode(&meta)?);
                let snapshot = match parts {
                    0 => Snapshot::Ids,
                    _ => Snapshot::Received(Received::new(self.inbox.complete(transfer, parts)?, self.store.clone())),
                };
                self.give_way_to(vote, meta.last_log_id).await?;
                let snapshot = Described { meta, snapshot };
                let response = self.raft.install_full_snapshot(vote, snapshot).await.map_err(io::Error::other)?;
                encode(&response.vote)
            }
            RaftCall::Standing => return Ok(self.standing()),
            RaftCall::LastLogId => encode(&self.raft.is_leader().then(|| self.store.log().state().last).flatten()),
        };
        Ok(bytes.to_vec())
    }

    /// Truncates the log from the entry on that stands where a snapshot ends and is another one. openraft would truncate it from the
    /// last entry on that this replica knows to be committed, which after a start are few: a crash before the snapshot is
    /// in place would forget entries that this replica has acknowledged. A leader that says what stands there does no such harm.
    async fn give_way_to(&self, vote: Vote, last: Option<LogId>) -> io::Result<()> {
        let says = AppendEntriesRequest { vote, prev_log_id: last, entries: Vec::new(), leader_commit: None };
        self.raft.append_entries(says).await.map(drop).map_err(io::Error::other)
    }

    /// Has this replica, though suspect, vote for candidates whose log ends no earlier than `end`.
    pub(super) fn vote_from(&self, end: Option<LogId>) {
        *self.votes_for.lock() = Some(end);
    }

    /// Stands for election if a majority would vote for it.
    pub(super) async fn campaign(&self) -> io::Result<()> {
        self.raft.trigger().elect(true).await.map_err(io::Error::other)
    }

    /// Grants or refuses a vote. A replica that has just started refuses, and so does a suspect that does not know what it
    /// has lost (see `parley.rs`); alone it is never asked.
    async fn vote(&self, request: VoteRequest<Types>, before: bool) -> io::Result<VoteResponse<Types>> {
        let lacks = || self.votes_for.lock().is_none_or(|end| request.last_log_id < end);
        let is_led = !request.leadership_transfer && self.quiescence.has_live_leader();
        if is_led || (self.suspicion.is_suspect() && lacks()) || Instant::now() < self.votes_from {
            let vote = self.raft.metrics().borrow_watched().vote;
            return Ok(VoteResponse::new(vote, None, false));
        }
        let end = request.last_log_id;
        let answer = if before { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        let answer = answer.map_err(io::Error::other)?;
        // Who asks cannot win, and this replica may: it would waste the time in which nobody leads to wait for its own turn. It does
        // nothing while it hears the leader.
        if before && end < answer.last_log_id && !is_witness(self.replica) && !self.suspicion.is_suspect() {
            self.campaign().await?;
        }
        Ok(answer)
    }

    /// Whether this replica may have lost what it had acknowledged.
    pub(crate) fn is_suspect(&self) -> bool {
        self.suspicion.is_suspect()
    }

    pub(super) fn leader_id(&self) -> Option<(u64, Member)> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&leader).cloned()?;
        (leader != self.replica).then_some((leader, member))
    }

    /// Calls `changed` with each change of leadership, until the replica stops.
    pub(crate) fn on_role_change<F, Fut>(&self, changed: F)
    where
        F: Fn() -> Fut + Send + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let mut watch = self.raft.server_metrics();
        tokio::spawn(async move {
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

    /// The term of which this replica is the leader.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        self.is_leader().then(|| self.raft.metrics().borrow_watched().current_term)
    }

    /// The newest term that this replica knows of.
    pub(crate) fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// The last entry in the log.
    pub(crate) fn last(&self) -> Option<storage::wal::Position> {
        self.store.log().state().last
    }

    /// Tells witnesses everything at any time from now on, which is wrong.
    #[cfg(test)]
    pub(crate) fn remove_gate(&self) {
        self.gate.gone.store(true, Ordering::Release);
    }

    /// Where the log was purged to.
    #[cfg(test)]
    pub(crate) fn purged(&self) -> Option<storage::wal::Position> {
        self.raft.metrics().borrow_watched().purged.as_ref().map(super::types::position)
    }
}

impl Pending {
    /// Waits for the answer.
    pub(crate) async fn answer(self) -> Result<(u64, Answer), Lost> {
        match self.0.await {
            Ok(Ok(response)) => Ok((response.log_id.index, response.data)),
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => Err(Lost::NotLeader(forward.leader_node)),
            Ok(Err(error)) => Err(Lost::Unknown(error.to_string())),
            Err(_) => Err(Lost::Unknown("the replica stopped before the entry was applied".to_owned())),
        }
    }
}
