//! The recovery election: finds a leader when too many replicas are marked unsynced for a normal election, as after a
//! power loss on all machines.
//!
//! A replica with the unsynced marker (`crate::unsynced_marker`) does not vote, because its log may have lost
//! acknowledged entries that a candidate lacks too. If those entries still exist, they are in another replica's log. So
//! each unsynced replica asks **all** replicas where their logs end.
//!
//! By Raft's election rule, the log with the greatest end has every committed entry that is in any of the logs. A
//! candidate whose log reaches that end therefore has all surviving entries that the unsynced replica had acknowledged,
//! and gets its vote. The replica with the greatest end campaigns. The others catch up from it as from any leader, and
//! then clear their markers.
//!
//! The group waits for any replica that does not respond, because it may be the one that has the rows. If it never
//! returns, an operator can run RESTORE VGROUP … ACCEPT DATA LOSS. Entries that are in no log any more are lost, as the
//! database's WAL_LEVEL permits. Witnesses must respond too, but their log ends are ignored, because they store the ids
//! of entries whose rows may no longer exist. A learner cannot campaign, so only the entries that it has applied count.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use model::VgroupId;
use model::catalog::is_witness;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use storage::wal::{GroupState, Position};

use super::group::Group;
use super::messages::{Encoded, encode_vote_request};
use super::types::{LogId, Member, Types, Vote, log_id, position};
use crate::codec::{decode, encode};
use crate::peers::{Network, RaftCall, Request, Response};

/// A replica's report of whether it is the leader and where its log ends.
pub(super) type LogStatus = (bool, Option<Position>);

/// Extracts the end of a replica's log from its encoded response to [`RaftCall::Standing`].
pub(crate) fn decode_log_end(standing: &[u8]) -> io::Result<Option<LogId>> {
    decode::<LogStatus>(standing).map(|(_, end)| end.map(log_id))
}

impl Group {
    /// Encodes the response to [`RaftCall::Standing`]: a [`LogStatus`], followed by [`Self::required_position`].
    pub(super) fn encode_log_status(&self) -> Vec<u8> {
        let standing: LogStatus = (self.is_leader(), self.last_position());
        encode(&(standing, self.required_position())).to_vec()
    }

    /// Returns the last entry of this replica that the winner of a recovery election must have. No commit has relied
    /// on a learner, so its later entries may be replaced.
    fn required_position(&self) -> Option<Position> {
        if self.voters().contains(&self.replica) {
            return self.last_position();
        }
        self.raft.metrics().borrow_watched().last_applied.as_ref().map(position)
    }

    /// Makes one attempt to recover this replica if it may have lost acknowledged entries, as after a power failure.
    ///
    /// If the group has a leader, the replica catches up with it. Otherwise the replica helps to elect the member with
    /// the most complete log. The callback `carriers` lists the group's replicas according to the catalog.
    ///
    /// Returns the unreachable replicas that the recovery is waiting for. The caller retries by calling again.
    pub(crate) async fn recover_unsynced(
        &self,
        network: &Arc<dyn Network>,
        carriers: impl FnOnce() -> BTreeMap<u64, Member> + Send,
        loss_accepted: bool,
    ) -> Vec<Member> {
        if !self.is_unsynced() {
            return Vec::new();
        }
        let ended = match self.catch_up_with_leader(network).await {
            Ok(false) => self.run_recovery_election(network, carriers(), loss_accepted).await,
            other => other.map(|_| Vec::new()),
        };
        ended.unwrap_or_else(|error| {
            tracing::warn!(group = %self.id, %error, "could not yet recover a replica that may have lost unsynced \
                entries");
            Vec::new()
        })
    }

    /// Waits until this replica has the leader's current log and has synced it to disk. On success, clears the
    /// `unsynced` marker, so that the replica votes normally again. Returns `false` if no leader can be reached.
    async fn catch_up_with_leader(&self, network: &Arc<dyn Network>) -> io::Result<bool> {
        if !self.unsynced.is_set() {
            return Ok(true);
        }
        if self.is_leader() {
            // A leader that a quorum follows has all surviving entries.
            if self.read_barrier().await.is_ok() {
                self.store.sync().await?;
                self.clear_unsynced_marker()?;
            }
            return Ok(true);
        }
        let Some((leader, member)) = self.leader_id() else { return Ok(false) };
        let request = Request::Raft { group: self.id, replica: leader, call: RaftCall::LastLogId };
        let Ok(Response::Raft(bytes)) = network.call(&member.endpoint, request).await else {
            return Ok(false);
        };
        let Some(barrier) = decode::<Option<Position>>(&bytes)? else { return Ok(false) };
        if self.applied_index() == 0 {
            // The replica is being rebuilt. Do not wait here for the leader's snapshot.
            return Ok(true);
        }
        let limit = self.lease * 10;
        if self.wait_applied(barrier.index, limit).await {
            self.store.sync_until(barrier).await?;
            self.clear_unsynced_marker()?;
        }
        Ok(true)
    }

    fn clear_unsynced_marker(&self) -> io::Result<()> {
        self.unsynced.clear()?;
        self.allow_campaigns();
        Ok(())
    }

    /// Asks every other replica where its log ends, and starts an election if this replica's log is the most up to
    /// date. The replicas asked are the Raft members plus `carriers`, which come from the catalog.
    ///
    /// Normally all must respond. If some do not, this returns them and starts no election. If the operator has
    /// accepted data loss (`loss_accepted`), responses from a quorum are enough.
    async fn run_recovery_election(
        &self,
        network: &Arc<dyn Network>,
        carriers: BTreeMap<u64, Member>,
        loss_accepted: bool,
    ) -> io::Result<Vec<Member>> {
        let mut others = carriers;
        others.extend(self.members());
        others.remove(&self.replica);

        let mut ends = BTreeMap::from([(self.replica, self.required_position().map(log_id))]);
        let mut missing = Vec::new();
        for (replica, member) in others {
            let request = Request::Raft { group: self.id, replica, call: RaftCall::Standing };
            let Ok(Response::Raft(standing)) = network.call(&member.endpoint, request).await else {
                missing.extend((!loss_accepted).then_some(member));
                continue;
            };
            let ((is_leader, _), end) = decode::<(LogStatus, Option<Position>)>(&standing)?;
            if is_leader {
                return Ok(Vec::new());
            }
            ends.insert(replica, end.map(log_id));
        }
        if !missing.is_empty() {
            return Ok(missing);
        }

        // Witnesses have no rows, so their logs do not count. Among equal logs, the lowest replica id campaigns.
        ends.retain(|replica, _| !is_witness(*replica));
        let greatest_end = ends.values().max().copied().flatten();
        self.set_vote_floor(greatest_end);
        let candidate = ends.iter().find(|(_, end)| **end == greatest_end).map(|(replica, _)| *replica);
        if candidate == Some(self.replica) {
            tracing::info!(group = %self.id, end = ?greatest_end, loss_accepted, "recovery election: no reachable \
                replica has a longer log, campaigning");
            self.campaign().await?;
        }
        Ok(Vec::new())
    }
}

/// Sends a Raft call to a replica and decodes the response. Returns `None` if the replica does not respond.
async fn call_replica<T: for<'de> serde::Deserialize<'de>>(
    network: &Arc<dyn Network>,
    group: VgroupId,
    (replica, member): (u64, &Member),
    call: RaftCall,
) -> io::Result<Option<T>> {
    match network.call(&member.endpoint, Request::Raft { group, replica, call }).await {
        Ok(Response::Raft(bytes)) => decode(&bytes).map(Some),
        _ => Ok(None),
    }
}

/// The leader from which a replica that has lost its state can be rebuilt.
pub(crate) struct RebuildSource {
    /// The leader's endpoint.
    pub(crate) endpoint: String,
    /// The encoded Raft vote that the rebuilt replica must start with. It is at least as new as any vote cast before
    /// the loss, so the replica cannot vote twice in a term.
    pub(crate) vote: Option<Bytes>,
}

/// Finds a leader among `others` from which to rebuild a replica that has lost its data. `lost` is that replica's id.
/// Returns `None` unless the leader is known to have every entry that the replica has acknowledged.
///
/// This needs the replica's last entry and last vote. They are read from `log` if the log has survived. Otherwise all
/// other replicas must respond, and the newest entry and vote among them are used instead.
pub(crate) async fn find_rebuild_source(
    network: &Arc<dyn Network>,
    group: VgroupId,
    (lost, log): (u64, Option<GroupState>),
    others: &BTreeMap<u64, Member>,
) -> io::Result<Option<RebuildSource>> {
    let mut required_end = log.as_ref().and_then(|log| log.last);
    let mut vote = log.as_ref().and_then(|log| log.vote.clone());
    let mut leader: Option<(Option<Position>, &Member)> = None;
    let mut newest_vote: Option<Vote> = None;
    for (replica, member) in others {
        let Some((is_leader, end)) =
            call_replica::<LogStatus>(network, group, (*replica, member), RaftCall::Standing).await?
        else {
            if log.is_none() {
                return Ok(None);
            }
            continue;
        };
        // A deposed leader may not know that yet, so prefer the one with the longer log.
        if is_leader && leader.is_none_or(|(other, _)| other < end) {
            leader = Some((end, member));
        }
        if log.is_none() {
            required_end = required_end.max(end);
            // A pre-vote for term 0 cannot succeed, but its response contains the replica's vote.
            let request = VoteRequest::<Types>::new(Vote::new(0, lost), None);
            let call = RaftCall::PreVote(encode_vote_request(&request));
            let Some(layout) = call_replica(network, group, (*replica, member), call).await? else {
                return Ok(None);
            };
            let response = VoteResponse::<Types>::from_layout(layout)?;
            if newest_vote.as_ref().is_none_or(|other| *other < response.vote) {
                newest_vote = Some(response.vote);
            }
        }
    }

    vote = vote.or_else(|| newest_vote.map(|vote| vote.encode().into()));
    let leader = leader.filter(|(end, _)| *end >= required_end);
    Ok(leader.map(|(_, member)| RebuildSource { endpoint: member.endpoint.clone(), vote }))
}
